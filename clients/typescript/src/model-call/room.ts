// Reads a window or a summary plan that is fitted to a model's context. The instructions and tools that share the
// context with the messages are too large for a query string, so they are sent in a `POST` body.

import { digest } from "../data/json.js";
import { Http, path } from "../http/transport.js";
import type { Room } from "../types.js";

/** The names of the options in `Room`. */
export const ROOM_OPTIONS = [
  "model",
  "family",
  "old_reasoning",
  "context_tokens",
  "output_tokens",
  "instructions",
  "tools",
  "tool_choice",
  "output_schema",
];
/**
 * Matches the names of Claude and Gemini models, even inside a gateway's or a cloud's longer name. The default
 * estimator counts too few tokens for these models.
 */
const FAMILY = /(claude|gemini)-[a-z0-9.-]+/;

/**
 * Splits the options into two objects: the defined options that describe the model's context (`Room`), such as `model`
 * and `tools`, and all options that are not part of `Room`.
 */
export function splitRoom<Options extends Room>(options: Options): [Room, Omit<Options, keyof Room>] {
  const entries = Object.entries(options);
  const room = entries.filter(([name, value]) => ROOM_OPTIONS.includes(name) && value !== undefined);
  return [
    Object.fromEntries(room),
    Object.fromEntries(entries.filter(([name]) => !ROOM_OPTIONS.includes(name))) as Options,
  ];
}

/** Returns the query parameters that tell the server whether a handle's budget stands for the model's context. */
export function queryFor({ context_tokens }: Room): { messages_only?: true } {
  return context_tokens ? {} : { messages_only: true };
}

export function readFor<T>(
  http: Http,
  id: string,
  route: "/window" | "/compaction",
  { lacks, ...options }: Room & { preamble_id?: string; lacks?: string; input_tokens?: number },
): Promise<T> {
  const [room, query] = splitRoom(options);
  const isPosted = Object.keys(room).some(
    (name) => !["model", "family", "old_reasoning"].includes(name) || query.preamble_id === undefined,
  );
  // Mix `lacks`, the digest of the unavailable excerpts of other chats, into `preamble_id`. Do so only after choosing
  // between `GET` and `POST`, because only the caller's own `preamble_id` may affect that choice.
  const preamble_id = lacks === undefined ? query.preamble_id : digest([query.preamble_id, lacks]);
  const url = path(id, route, { ...(isPosted ? query : options), preamble_id });
  return isPosted ? http.json("POST", url, room) : http.json("GET", url);
}

/**
 * Returns the token estimator for a Claude or Gemini model. For other models, returns `undefined` so that the server
 * chooses, because the server rejects an append with an unknown estimator.
 */
export function estimatorFor(model = ""): string | undefined {
  const [name, family] = FAMILY.exec(model.toLowerCase()) ?? [];
  return name && `${family === "claude" ? "anthropic" : "gemini"}:${name}`;
}
