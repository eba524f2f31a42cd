// What the hook and the routes exchange. A page and its routes may be of different releases, so each side ignores what
// it does not know, and works without what the other omits.
//
// `serveChat` takes three kinds of `GET` requests:
//
// - A poll has the `version` and `history` of the page's load, and the seq `from` which that begins. `have` describes
//   its messages (see `delta.ts`), `queued` its queue, and `unloaded` names messages to look up. With `wait`, the route
//   may wait for a change. With `streaming`, the progress of an open reply is enough.
// - A request for older messages has their cursor as `before`.
// - A request to resume a reply has the `version`, and the ID of the page's `last` message. `requester` asks for the
//   chunk that names the reply's token.

import type { UIMessage } from "ai";

import type { Branches } from "../ai-sdk/branches.js";
import type { History } from "../ai-sdk/page.js";
import type { Kept } from "./delta.js";
import { lastOf } from "./messages.js";

/** A chat as a page loads it. */
export type Loaded<Message> = History<Message> | Branches<Message>;

export interface Queued<Message> {
  queued: number;
  message: Message;
}

/** The response to a poll. */
export interface Update<Message, Stored> {
  /** Absent if the page's version is current. */
  stored?: Stored;
  /** The messages that `stored` omits, because the page has them. */
  kept?: Kept[];
  /** With `stored`: the token of the request that has begun its last message. */
  requester?: string;
  /** With `stored`: those `unloaded` messages that are in the log, but not in `stored`. */
  arrived?: string[];
  /** Those of them that have left the transcript. */
  gone?: string[];
  history?: string;
  /** Absent if the page's queue is current. */
  queued?: Queued<Message>[];
  due?: boolean;
  replying: boolean;
  /** Whether the last reply failed before its first token. The cause is omitted, since it may not be meant for users. */
  failed?: boolean;
  /** Changes with each chunk of an open reply. */
  progress?: string;
  /** How long the route lets a poll wait. */
  wait_seconds?: number;
}

/** Those of all branches. */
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

export function endOf<Message extends UIMessage>(stored: Loaded<Message>): Message | undefined {
  return lastOf(transcriptOf(stored));
}

/** Present if the load omits older messages. */
export function cursorOf(stored: Loaded<unknown>): number | undefined {
  return "cursor" in stored ? stored.cursor : undefined;
}

export function numbersOf(queue: Queued<unknown>[]): string {
  return queue.map(({ queued }) => queued).join(".");
}
