// Compares the application's settings with the stored settings of an existing conversation.

import { encode } from "./data/json.js";
import type { Endpoints } from "./endpoints.js";
import { path, RetryBudget } from "./http/transport.js";
import type { Conversation, Room, Settings } from "./types.js";

/**
 * The maximum size of `client.checked`, the set that records whose settings were already compared with the server's.
 * The set is cleared at this size, to limit its memory.
 */
const CHECKED_MAX = 10_000;
/**
 * Allows a single attempt for reading a conversation's stored settings. The read is needed only for a warning, so
 * retries must not keep the process alive during an outage.
 */
const ONCE: RetryBudget = { totalMs: 0, attemptMs: 5_000 };
/** The policy of a conversation that was created without one. */
const SERVERS_POLICY = { strategy: "last_n", config: { limit: 400 } };

/** The names of the `Settings`. */
export const SETTINGS = ["token_budget", "trigger_ratio", "policy", "metadata", "expires_in_seconds", "expires_at"];

/**
 * Returns the given settings that differ from the conversation's stored settings. Ignores metadata and an existing
 * expiry date, because they may have been changed on purpose since the conversation was created.
 */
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

/** Whether a stored setting matches the given one. Ignores extra stored fields, because the server adds defaults. */
function has(stored: unknown, given: unknown): boolean {
  if (given === undefined) return true;
  if (typeof given !== "object" || given === null) return given === (stored ?? null);
  if (Array.isArray(given) && given.length !== Object(stored).length) return false;
  return Object.entries(given).every(([name, value]) => has(Object(stored)[name], value));
}

/** Returns the entries of `metadata` whose keys are missing from the conversation's metadata. */
export function missingMetadata({ metadata = {} }: Settings, conversation: Conversation): [string, unknown][] {
  return Object.entries(metadata).filter(([key, value]) => value != null && !Object.hasOwn(conversation.metadata, key));
}

/** Whether the application fits its requests to a model's context, and leaves the policy to this package. */
export function expectsAuto({ policy, context_tokens }: Settings & Pick<Room, "context_tokens">): boolean {
  return policy === undefined && context_tokens !== undefined;
}

/**
 * Warns if the conversation has the server's default policy, because no handle, `create` or `turn` has created it. Any
 * other policy was set on purpose.
 */
export function warnOfDefaultPolicy(client: Endpoints, { policy }: Conversation): void {
  if (!has(SERVERS_POLICY, policy)) return;
  client.http.warnOnce(
    "a conversation has the server's default policy, `last_n`, instead of `auto`. It misses the prompt cache, and " +
      'forgets its first message once it is long. Change it with update({ policy: "auto" }), or pass `policy` to keep it.',
  );
}

/**
 * Warns if a handle's settings have no effect, because the conversation already exists with other settings. The check
 * runs in the background, and is skipped if `client.checked` shows that these settings were already compared.
 */
export function warnOfIgnored(
  client: Endpoints,
  id: string,
  settings: Settings,
  checksPolicy: boolean,
  isNew = false,
): void {
  const key = encode([id, settings, checksPolicy]);
  if ((Object.keys(settings).length === 0 && !checksPolicy) || client.checked.has(key)) return;
  if (client.checked.size === CHECKED_MAX) client.checked.clear();
  client.checked.add(key);
  if (isNew) return;
  const compared = client.http.json<Conversation>("GET", path(id), undefined, { patience: ONCE }).then(
    (conversation) => {
      warnOfDifferences(client, settings, conversation);
      if (checksPolicy) warnOfDefaultPolicy(client, conversation);
    },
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
