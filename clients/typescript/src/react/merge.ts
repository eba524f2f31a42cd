// Decides which messages a page shows after a new load. The page may differ from the log on purpose: it may show
// another branch, a message whose request failed, or tool results that it has not sent yet. So its list is replaced
// only if somebody else has changed the chat, or if the route has responded with 409 or 413.

import type { UIMessage } from "ai";

import { contentOf, isSame, lastOf, withResponses } from "./messages.js";
import { cursorOf, Loaded, messagesOf, transcriptOf } from "./protocol.js";

export interface Change<Message> {
  previous: Loaded<Message>;
  stored: Loaded<Message>;
  /** The IDs of the page's messages that were stored, but were redacted or rewound before any load contained them. */
  gone: string[];
  /** Whether the page's last change can never be stored, so that the transcript must replace it. */
  isOverruled: boolean;
}

export interface Merged<Message> {
  messages: Message[];
  /** Whether the transcript has replaced the page's own list. */
  isChanged: boolean;
  /** The page's last user messages that were never stored, and that the replacement has removed from the list. */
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
  // Check the order of the page's messages, because two concurrent streams can reorder or duplicate messages.
  const inPageOrder = page.slice(older.length).flatMap(({ id }) => (now.has(id) ? id : []));
  const isDisordered = inPageOrder.join() !== [...now.keys()].filter((key) => shown.get(key)?.id).join();

  const transcript = transcriptOf(stored);
  // Keep the page's tool responses only in the last message, because `turn` accepts none for earlier messages.
  const open = isOverruled ? undefined : lastOf(transcript);
  if (!(isOverruled || hasNew || hasLost || isDisordered)) {
    const closed = new Set(transcript.filter((message) => message !== open));
    // Prefer the stored copy of an equal message, because only that copy has `metadata.interrupted`.
    const messages = page.map((message) => {
      const copy = now.get(message.id);
      return copy && isSame(closed.has(copy) ? withResponses(copy, message) : copy, message) ? copy : message;
    });
    return { messages, isChanged: false, displaced: [] };
  }
  const messages = transcript.map((message) => (message === open ? withResponses(open, shown.get(open.id)) : message));
  // Every message before a stored one was stored too, even if it is outside the `limit` or was redacted since.
  const storedCount = page.map(({ id }) => now.has(id) || before.has(id) || gone.includes(id)).lastIndexOf(true) + 1;
  const displaced = page.slice(storedCount).filter(({ id, role }) => role === "user" && id);
  return { messages: [...older, ...messages], isChanged: true, displaced };
}

/** Counts the messages at the start of `list` that are older than the range of the new load. */
function startIn(list: UIMessage[], { previous, stored }: Change<UIMessage>): number {
  const firstOf = (load: Loaded<UIMessage>) => list.findIndex(({ id }) => id === messagesOf(load)[0]?.id);
  if (cursorOf(stored) === undefined || firstOf(stored) < 0) return 0;
  // Two loads with the same cursor have the same range, even if its first message was redacted in between.
  return Math.max(0, firstOf(cursorOf(stored) === cursorOf(previous) ? previous : stored));
}

/** Indexes messages by their ID. A message that another client wrote may have no ID, and is indexed by its content. */
function byKey<Message extends UIMessage>(messages: Message[]): Map<string, Message> {
  return new Map(messages.map((message) => [message.id ?? contentOf(message), message]));
}
