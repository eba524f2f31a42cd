// Implements `post: "new"`, which avoids uploading stored messages. The posted list begins with a placeholder for the
// last message on which the page and the log agree. From the rest, `turn` can tell what the page has added or removed.

import type { UIMessage } from "ai";

import { STORED_PART } from "./markers.js";
import { idsOf, isSame } from "./messages.js";
import { Loaded, messagesOf, transcriptOf } from "./protocol.js";

/** How many of the newest message IDs are sent in `seen`, so that `turn` can tell that the page is not stale. */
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
  // If the page shows another branch, `turn` switches to its end, and needs all of that branch's IDs in `seen`.
  const isOnOtherBranch = messagesOf(stored).some(({ id }) => posted.has(id) && !logged.has(id));
  // Omit the IDs before the placeholder. If its message was redacted, `turn` of an earlier release then rejects the
  // request, instead of rewinding the omitted messages.
  const firstInLog = log.findIndex(({ id }) => posted.has(id));
  const later = idsOf(log.slice(firstInLog));
  // Include the IDs between the posted messages, to show that the page removed them on purpose. Also include the IDs
  // just after them, by which `turn` tells an edit from a repeated request.
  const next = later.map((id) => posted.has(id)).lastIndexOf(true) + 1;
  const seen = [...later.slice(0, next + 2), ...later.slice(-SEEN_MAX)];
  return { messages, seen: [...new Set([...seen, ...unlogged.slice(isOnOtherBranch ? 0 : -SEEN_MAX)])] };
}

/** Returns the position of the page's message that the placeholder replaces, or -1 to post the whole list. */
function startOf(page: UIMessage[], log: UIMessage[]): number {
  // A request with tool responses needs only the last message, even if no poll has loaded this turn yet.
  if (page.at(-1)?.role === "assistant") return page.at(-2)?.id ? page.length - 2 : -1;

  const places = new Map(log.map(({ id }, at) => [id, at]));
  const first = page.findIndex(({ id }) => id && places.has(id));
  if (first < 0) return -1;
  const shift = places.get(page[first].id)! - first;
  let end = first;
  while (end < page.length - 1 && page[end].id === log[end + shift]?.id) end++;
  for (let at = end - 1; at >= first; at--) {
    const { id, role, metadata } = log[at + shift];
    // Skip system messages and interrupted replies, because `turn` ignores them when it checks for a stale page.
    if (id && role !== "system" && !Object(metadata).interrupted && isSame(page[at], log[at + shift])) return at;
  }
  return -1;
}
