// Decides which messages a page shows after a poll has loaded the stored chat. The page may differ from the log on
// purpose: it may show another branch, a message whose request failed, or tool results that it has not sent yet. So the
// page's list is replaced only if the stored chat contains a change that the page does not show, if the page's messages
// are out of order, or if the route has responded with 409 or 413.

import type { UIMessage } from "ai";

import { contentOf, isSame, lastOf, withResponses } from "./messages.js";
import { cursorOf, Loaded, messagesOf, transcriptOf } from "./protocol.js";

export interface Change<Message> {
  previous: Loaded<Message>;
  stored: Loaded<Message>;
  /** The IDs of the page's messages that were stored, but were redacted or rewound before any poll returned them. */
  gone: string[];
  /**
   * Whether the route rejected the page's last request with 409 or 413, so that the stored transcript must replace the
   * page's messages.
   */
  isOverruled: boolean;
}

export interface Merged<Message> {
  messages: Message[];
  /** Whether the page's messages were replaced by the stored transcript. */
  isChanged: boolean;
  /**
   * The unstored user messages at the end of the page's list that were removed when the transcript replaced the list.
   */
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
  // Keep the page's unstored approvals and tool results only in the last message, because `turn` accepts none for
  // earlier messages.
  const open = isOverruled ? undefined : lastOf(transcript);
  if (!(isOverruled || hasNew || hasLost || isDisordered)) {
    const closed = new Set(transcript.filter((message) => message !== open));
    // Replace each of the page's messages with its stored copy if their content is equal, because only the stored copy
    // contains `metadata.interrupted`.
    const messages = page.map((message) => {
      const copy = now.get(message.id);
      return copy && isSame(closed.has(copy) ? withResponses(copy, message) : copy, message) ? copy : message;
    });
    return { messages, isChanged: false, displaced: [] };
  }
  const messages = transcript.map((message) => (message === open ? withResponses(open, shown.get(open.id)) : message));
  // Count the page's messages up to the last one that is known to be stored. All earlier messages count as stored too,
  // even if they are outside the loaded range or have been redacted since.
  const storedCount = page.map(({ id }) => now.has(id) || before.has(id) || gone.includes(id)).lastIndexOf(true) + 1;
  const displaced = page.slice(storedCount).filter(({ id, role }) => role === "user" && id);
  return { messages: [...older, ...messages], isChanged: true, displaced };
}

/** Counts the messages at the start of `list` that are older than the range of messages that was just loaded. */
function startIn(list: UIMessage[], { previous, stored }: Change<UIMessage>): number {
  const firstOf = (load: Loaded<UIMessage>) => list.findIndex(({ id }) => id === messagesOf(load)[0]?.id);
  if (cursorOf(stored) === undefined || firstOf(stored) < 0) return 0;
  // If the cursor is unchanged, locate the start of the range by the previously loaded first message. The range is
  // still the same, but that message may have been redacted, and so be missing from the new result.
  return Math.max(0, firstOf(cursorOf(stored) === cursorOf(previous) ? previous : stored));
}

/** Indexes messages by their ID. A message that another client wrote may have no ID, and is indexed by its content. */
function byKey<Message extends UIMessage>(messages: Message[]): Map<string, Message> {
  return new Map(messages.map((message) => [message.id ?? contentOf(message), message]));
}
