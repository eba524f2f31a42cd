// The settings that the code gives: completed for a new conversation, and compared with those of one that exists.

import { encode } from "./data/json.js";
import type { Endpoints } from "./endpoints.js";
import { path, RetryBudget } from "./http/transport.js";
import type { Conversation, Settings } from "./types.js";

/** Bounds the memory of which conversations were compared. */
const CHECKED_MAX = 10_000;
/** A warning must not keep the process alive during an outage. */
const ONCE: RetryBudget = { totalMs: 0, attemptMs: 5_000 };

/**
 * Returns a new conversation's settings. With `context_tokens`, the budget defaults to that size, and the policy to
 * `auto`.
 */
export function withDefaults(settings: Settings, context_tokens?: number): Settings {
  if (context_tokens === undefined) return settings;
  return { ...settings, token_budget: settings.token_budget ?? context_tokens, policy: settings.policy ?? "auto" };
}

/** The settings that the conversation does not have as given. Its metadata and expiry date may have changed since. */
export function differences(settings: Settings, conversation: Conversation): Settings {
  const policy = typeof settings.policy === "string" ? { strategy: settings.policy } : settings.policy;
  const compared = Object.entries({
    ...settings,
    policy,
    metadata: undefined,
    ...(conversation.expires_at && { expires_at: undefined }),
  });
  return Object.fromEntries(compared.filter(([name, value]) => !has(Object(conversation)[name], value)));
}

/** The server fills in defaults, so a stored object may have more fields. */
function has(stored: unknown, given: unknown): boolean {
  if (given === undefined) return true;
  if (typeof given !== "object" || given === null) return given === (stored ?? null);
  if (Array.isArray(given) && given.length !== Object(stored).length) return false;
  return Object.entries(given).every(([name, value]) => has(Object(stored)[name], value));
}

/** The keys of `metadata` that the conversation lacks. */
export function missingMetadata({ metadata = {} }: Settings, conversation: Conversation): [string, unknown][] {
  return Object.entries(metadata).filter(([key, value]) => value != null && !Object.hasOwn(conversation.metadata, key));
}

/** Warns if a handle's settings have no effect. Reads each conversation once, and no model call waits for that. */
export function warnOfIgnored(client: Endpoints, id: string, settings: Settings, isNew = false): void {
  const key = encode([id, settings]);
  if (Object.keys(settings).length === 0 || client.checked.has(key)) return;
  if (client.checked.size === CHECKED_MAX) client.checked.clear();
  client.checked.add(key);
  if (isNew) return;
  const compared = client.http.json<Conversation>("GET", path(id), undefined, { patience: ONCE }).then(
    (conversation) => warnOfDifferences(client, settings, conversation),
    () => client.checked.delete(key),
  );
  client.track(`settings ${key}`, compared);
}

function warnOfDifferences(client: Endpoints, settings: Settings, conversation: Conversation): void {
  const names = [
    ...Object.keys(differences(settings, conversation)),
    ...missingMetadata(settings, conversation).map(([key]) => `metadata.${key}`),
  ];
  if (names.length === 0) return;
  client.http.warnOnce(
    `a conversation exists without the given ${names.join(", ")}. Settings apply only when it is created: change them with update().`,
  );
}
