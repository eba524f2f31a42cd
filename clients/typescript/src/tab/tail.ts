// Implements `post: "new"`, which avoids uploading stored messages. The posted list begins with a placeholder for the
// last message on which the page and the log agree. From the rest, `turn` can tell what the page has added or removed.

import type { UIMessage } from "ai";

import { STORED_PART } from "./markers.js";
import { idsOf, isSame } from "./messages.js";
import { Loaded, messagesOf, transcriptOf } from "./protocol.js";

/**
 * How many of the newest message IDs are included in the body's `seen` field, so that `turn` can tell that the page is
 * not stale. The number applies separately to IDs inside and outside the loaded transcript.
 */
const SEEN_MAX = 20;

export interface Posted<Message> {
  messages: Message[];
  seen: string[];
}

export function tailOf<Message extends UIMessage>(whole: Posted<Message>, stored: Loaded<Message>): Posted<Message> {
  const log = transcriptOf(stored);
  const start = startOf(whole.messages, log);
  if (start < 0) return whole;
  const [first, ...rest] = whole.messages.slice(start);
  const marker = { id: first.id, role: first.role, parts: [{ type: STORED_PART, data: true }] } as unknown as Message;
  const messages = [marker, ...rest];

  const posted = new Set(messages.map(({ id }) => id));
  const logged = new Set(log.map(({ id }) => id));
  const unlogged = whole.seen.filter((id) => !logged.has(id));
  // Detect whether the page shows a branch other than the current transcript. `turn` then switches to that branch, and
  // needs all of the branch's message IDs in `seen`.
  const isOnOtherBranch = messagesOf(stored).some(({ id }) => posted.has(id) && !logged.has(id));
  // Leave the IDs of the messages before the placeholder out of `seen`. This protects those messages if the message
  // that the placeholder stands for was redacted: an older release of `turn` then rejects the request, instead of
  // rewinding the messages that were not uploaded.
  const firstInLog = log.findIndex(({ id }) => posted.has(id));
  const later = idsOf(log.slice(firstInLog));
  // Include in `seen` the IDs of the stored messages between the posted messages, to show that the page removed them on
  // purpose. Also include the two IDs after the last posted message: `turn` distinguishes an edit from a retry by
  // whether the page has seen the reply.
  const next = later.map((id) => posted.has(id)).lastIndexOf(true) + 1;
  const seen = [...later.slice(0, next + 2), ...later.slice(-SEEN_MAX)];
  return { messages, seen: [...new Set([...seen, ...unlogged.slice(isOnOtherBranch ? 0 : -SEEN_MAX)])] };
}

/**
 * Returns the position at which the uploaded list starts, or -1 to upload all of the page's messages. The message at
 * that position is already stored, and is sent as a placeholder.
 */
function startOf(page: UIMessage[], log: UIMessage[]): number {
  // If the page ends with an assistant message, as when it sends approvals or tool results, upload only that message
  // and a placeholder for the message before it. This works even if no poll has loaded these messages yet.
  if (page.at(-1)?.role === "assistant") return page.at(-2)?.id ? page.length - 2 : -1;

  const places = new Map(log.map(({ id }, at) => [id, at]));
  const first = page.findIndex(({ id }) => id && places.has(id));
  if (first < 0) return -1;
  const shift = places.get(page[first].id)! - first;
  let end = first;
  while (end < page.length - 1 && page[end].id === log[end + shift]?.id) end++;
  for (let at = end - 1; at >= first; at--) {
    const { id, role, metadata } = log[at + shift];
    // Do not choose a system message or an interrupted reply as the start of the uploaded list, because `turn` ignores
    // such messages when it checks for a stale page.
    if (id && role !== "system" && !Object(metadata).interrupted && isSame(page[at], log[at + shift])) return at;
  }
  return -1;
}
