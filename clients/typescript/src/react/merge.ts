// Decides what a page shows once it has loaded its chat again. The page may be ahead of the log: it may show another
// branch, a message whose request has failed, or results that it has not sent yet. So its list is replaced only if
// somebody else has changed the chat, or if the log has overruled the page.

import type { UIMessage } from "ai";

import { contentOf, isSame, lastOf, withResponses } from "./messages.js";
import { cursorOf, Loaded, messagesOf, transcriptOf } from "./protocol.js";

export interface Change<Message> {
  previous: Loaded<Message>;
  stored: Loaded<Message>;
  /** The IDs of the page's messages that were stored, and have left the transcript before any load had them. */
  gone: string[];
  /** What the page has done cannot be stored any more. */
  isOverruled: boolean;
}

export interface Merged<Message> {
  messages: Message[];
  /** `messages` is the transcript, in place of the page's list. */
  isChanged: boolean;
  /** The user messages at the end of the page's list that `messages` lacks, and that were never stored. */
  displaced: Message[];
}

export function merge<Message extends UIMessage>(page: Message[], change: Change<Message>): Merged<Message> {
  const { previous, stored, gone, isOverruled } = change;
  const older = page.slice(0, startIn(page, change));
  const shown = byKey(page.slice(older.length));
  const before = byKey(messagesOf(previous));
  const now = byKey(messagesOf(stored));

  const isKnown = (message: Message, key: string) =>
    isSame(message, before.get(key)) || isSame(withResponses(message, shown.get(key)), shown.get(key));
  const hasNew = [...now].some(([key, message]) => !isKnown(message, key));
  const expected = [...before.keys()].slice(startIn(messagesOf(previous), change));
  const hasLost = [...expected, ...gone].some((key) => !now.has(key));
  // Two streams at once can leave messages out of order, or repeat one.
  const inPageOrder = page.slice(older.length).flatMap(({ id }) => (now.has(id) ? id : []));
  const isDisordered = inPageOrder.join() !== [...now.keys()].filter((key) => shown.get(key)?.id).join();

  const transcript = transcriptOf(stored);
  // `turn` takes no responses to a message that a user message follows.
  const open = isOverruled ? undefined : lastOf(transcript);
  if (!(isOverruled || hasNew || hasLost || isDisordered)) {
    const closed = new Set(transcript.filter((message) => message !== open));
    // The stored copy of a stopped reply says so in its metadata.
    const messages = page.map((message) => {
      const copy = now.get(message.id);
      return copy && isSame(closed.has(copy) ? withResponses(copy, message) : copy, message) ? copy : message;
    });
    return { messages, isChanged: false, displaced: [] };
  }
  const messages = transcript.map((message) => (message === open ? withResponses(open, shown.get(open.id)) : message));
  // What precedes a stored message was stored too, even if it is beyond the `limit` or was redacted.
  const storedCount = page.map(({ id }) => now.has(id) || before.has(id) || gone.includes(id)).lastIndexOf(true) + 1;
  const displaced = page.slice(storedCount).filter(({ id, role }) => role === "user" && id);
  return { messages: [...older, ...messages], isChanged: true, displaced };
}

/** How many messages of a list are older than the range of the new load. */
function startIn(list: UIMessage[], { previous, stored }: Change<UIMessage>): number {
  const firstOf = (load: Loaded<UIMessage>) => list.findIndex(({ id }) => id === messagesOf(load)[0]?.id);
  if (cursorOf(stored) === undefined || firstOf(stored) < 0) return 0;
  // Two loads with the same cursor have the same range, even if its first message was redacted in between.
  return Math.max(0, firstOf(cursorOf(stored) === cursorOf(previous) ? previous : stored));
}

/** A message of another writer may have no ID. */
function byKey<Message extends UIMessage>(messages: Message[]): Map<string, Message> {
  return new Map(messages.map((message) => [message.id ?? contentOf(message), message]));
}
