// Defines what the hook and the routes exchange. A page and its routes may run different releases, so each side ignores
// unknown fields and tolerates missing ones.
//
// `serveChat` handles three kinds of `GET` requests:
//
// - A poll sends the `version` and `history` of the page's load, and the load's first seq as `from`. `have` describes
//   the loaded messages (see `delta.ts`), `queued` lists the known queue, and `unloaded` lists message IDs to look up.
//   `wait` asks for a long poll. `streaming` asks only for the progress of an open reply.
// - A request for older messages sends their cursor as `before`.
// - A request to resume a reply sends the `version`, and the ID of the page's `last` message. `requester` asks for a
//   chunk with the token of the request that began the reply.

import type { UIMessage } from "ai";

import type { Branches } from "../ai-sdk/branches.js";
import type { History } from "../ai-sdk/page.js";
import type { Kept } from "./delta.js";
import { lastOf } from "./messages.js";

/** A stored chat as `history` or `branches` returns it. */
export type Loaded<Message> = History<Message> | Branches<Message>;

export interface Queued<Message> {
  queued: number;
  message: Message;
}

/** The response to a poll. */
export interface Update<Message, Stored> {
  /**
   * The newly loaded chat. Absent if the page has already loaded the current version, or if the poll asked only for the
   * progress of a running reply.
   */
  stored?: Stored;
  /** The positions of the unchanged messages that `stored` omits, and that the page copies from its previous result. */
  kept?: Kept[];
  /**
   * The random token that identifies which request produced the last reply in `stored`, and so which tab runs the
   * reply's tools. Set only if that reply contains tool calls.
   */
  requester?: string;
  /**
   * The message IDs that the poll asked about (in its parameter `unloaded`) and that exist in the log, although
   * `stored` does not contain their messages.
   */
  arrived?: string[];
  /** The message IDs that the poll asked about whose messages were stored, but then redacted, removed or rewound. */
  gone?: string[];
  history?: string;
  /** The queued messages. They are absent if the page's queue is current. */
  queued?: Queued<Message>[];
  due?: boolean;
  /** Set if the turn has lost a worker, and goes on with another. The server has dropped the unfinished output. */
  retried?: true;
  replying: boolean;
  /**
   * The last reply's ID, if the reply failed or was abandoned without storing a message. The cause is omitted, because
   * it may be confidential.
   */
  failed?: string;
  /** An opaque value that changes whenever an open reply gains a chunk. */
  progress?: string;
  /** How long the route waits for a change during a long poll. Absent if the route does not offer long polls. */
  wait_seconds?: number;
}

/** Returns the messages of all loaded branches. */
export function messagesOf<Message>(stored: Loaded<Message>): Message[] {
  return "headId" in stored ? stored.messages.map(({ message }) => message) : stored.messages;
}

export function transcriptOf<Message extends UIMessage>(stored: Loaded<Message>): Message[] {
  if (!("headId" in stored)) return stored.messages;
  const nodes = new Map(stored.messages.map((node) => [node.message.id as string | null, node]));
  const transcript: Message[] = [];
  for (let node = nodes.get(stored.headId); node; node = nodes.get(node.parentId)) transcript.push(node.message);
  return transcript.reverse();
}

/**
 * Returns the loaded messages that follow the message `id`, or the whole transcript without an `id`. On another branch
 * than the transcript, follows the newest version of each message.
 */
export function messagesAfter<Message extends UIMessage>(stored: Loaded<Message>, id?: string): Message[] {
  const transcript = transcriptOf(stored);
  const position = transcript.findIndex((message) => message.id === id);
  if (id === undefined) return transcript;
  if (position >= 0) return transcript.slice(position + 1);
  const next = "headId" in stored && stored.messages.filter(({ parentId }) => parentId === id).at(-1)?.message;
  return next ? [next, ...messagesAfter(stored, next.id)] : [];
}

export function endOf<Message extends UIMessage>(stored: Loaded<Message>): Message | undefined {
  return lastOf(transcriptOf(stored));
}

/** Returns the cursor for older messages, or `undefined` if the loaded messages reach back to the chat's start. */
export function cursorOf(stored: Loaded<unknown>): number | undefined {
  return "cursor" in stored ? stored.cursor : undefined;
}

export function numbersOf(queue: Queued<unknown>[]): string {
  return queue.map(({ queued }) => queued).join(".");
}
