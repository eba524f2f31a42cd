// Keeps an upload from repeating the messages that the log has, for the option `post: "new"`. The list begins with a
// marker for the last message on which page and log agree. So it still has all that `turn` can store, and shows all
// that the page has dropped.

import type { UIMessage } from "ai";

import { STORED_PART } from "./markers.js";
import { isSame } from "./messages.js";
import { Loaded, messagesOf, transcriptOf } from "./protocol.js";

/** How many of the newest IDs `turn` needs to tell that a page is current. */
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
  // `turn` switches to the end of another branch, which the page must have seen too.
  const isOnOtherBranch = messagesOf(stored).some(({ id }) => posted.has(id) && !logged.has(id));
  // Older IDs stay out. If the first message was redacted, an older `turn` then rejects the list, and rewinds nothing.
  const firstInLog = log.findIndex(({ id }) => posted.has(id));
  const later = log.slice(firstInLog < 0 ? -1 : firstInLog).flatMap(({ id }) => id || []);
  // Those between the posted messages were dropped on purpose, and the next one tells an edit from a repetition.
  const next = later.map((id) => posted.has(id)).lastIndexOf(true) + 1;
  const seen = [...later.slice(0, next + 2), ...later.slice(-SEEN_MAX)];
  return { messages, seen: [...new Set([...seen, ...unlogged.slice(isOnOtherBranch ? 0 : -SEEN_MAX)])] };
}

/** The position of the page's message that the marker replaces, or -1. */
function startOf(page: UIMessage[], log: UIMessage[]): number {
  // Decisions and results concern only the last message, even if the page has not yet loaded the turn.
  if (page.at(-1)?.role === "assistant") return page.at(-2)?.id ? page.length - 2 : -1;

  const places = new Map(log.map(({ id }, at) => [id, at]));
  const first = page.findIndex(({ id }) => id && places.has(id));
  if (first < 0) return -1;
  const shift = places.get(page[first].id)! - first;
  let end = first;
  while (end < page.length - 1 && page[end].id === log[end + shift]?.id) end++;
  for (let at = end - 1; at >= first; at--) {
    const { id, role, metadata } = log[at + shift];
    // `turn` looks for the newest message that every page has. An interrupted reply is none.
    if (id && role !== "system" && !Object(metadata).interrupted && isSame(page[at], log[at + shift])) return at;
  }
  return -1;
}
