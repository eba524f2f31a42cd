// Decides what a page shows once it has loaded its chat again. The page may be ahead of the log: it may show another
// branch, a message whose request has failed, or results that it has not sent yet. So its list is replaced only if
// somebody else has changed the chat.

import type { UIMessage } from "ai";

import type { Loaded } from "../ai-sdk/serve.js";

type Part = UIMessage["parts"][number];
export type Call = Extract<Part, { toolCallId: string }>;

/** The states of a call that awaits a decision or a result from the page. */
const OPEN = ["input-available", "approval-requested", "approval-responded"];
/** Their IDs must fit into a URL. */
const UNLOADED_MAX = 50;

export interface Merged<Message> {
  messages: Message[];
  /** The log had something that the page lacked, so `messages` is the transcript. */
  isChanged: boolean;
  /** The page's user messages that `messages` lacks, and that were never stored. */
  unsent: Message[];
  /** The page ends with a whole, stored reply. */
  isComplete: boolean;
}

/** `gone` names messages of the page that were stored, but that no load has had. */
export function merge<Message extends UIMessage>(
  page: Message[],
  previous: Loaded<Message>,
  stored: Loaded<Message>,
  gone: string[],
): Merged<Message> {
  const transcript = transcriptOf(stored);
  // With a `limit`, the load lacks the older messages.
  const startIn = (list: Message[]) => ("cursor" in stored ? list.findIndex(({ id }) => id === transcript[0]?.id) : 0);
  const older = page.slice(0, Math.max(0, startIn(page)));
  const [shown, before, now] = [page.slice(older.length), messagesOf(previous), messagesOf(stored)].map(byKey);
  const isKnown = (message: Message, key: string) =>
    isSame(message, before.get(key)) || isSame(withResponses(message, shown.get(key)), shown.get(key));
  const isChanged =
    gone.some((id) => !now.has(id)) ||
    [...now].some(([key, message]) => !isKnown(message, key)) ||
    [...before.keys()].slice(Math.max(0, startIn(messagesOf(previous)))).some((key) => !now.has(key));

  const messages = isChanged
    ? [...older, ...transcript.map((message) => withResponses(message, shown.get(message.id)))]
    : // The stored copy of a stopped reply says so in its metadata.
      page.map((message) => (isSame(message, now.get(message.id)) ? now.get(message.id)! : message));
  // What precedes a stored message was stored too, even if it is beyond the `limit` or was redacted.
  const storedCount = page.map(({ id }) => now.has(id) || before.has(id) || gone.includes(id)).lastIndexOf(true) + 1;
  const unsent = isChanged ? page.slice(storedCount).filter(({ id, role }) => role === "user" && id) : [];
  const last = transcript.at(-1);
  const isWhole = last?.role === "assistant" && !Object(last.metadata).interrupted;
  return { messages, isChanged, unsent, isComplete: isWhole && unsent.length === 0 && isSame(last, messages.at(-1)) };
}

/** The IDs of the page's messages after the last one that a load has had. */
export function unloadedIds<Message extends UIMessage>(page: Message[], stored: Loaded<Message>): string[] {
  const loaded = byKey(messagesOf(stored));
  const ids = page.map(({ id }) => id).filter(Boolean);
  return ids.slice(ids.map((id) => loaded.has(id)).lastIndexOf(true) + 1).slice(-UNLOADED_MAX);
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

export function callsOf(message?: UIMessage): Call[] {
  return message?.parts.filter((part): part is Call => "toolCallId" in part && part.state !== "input-streaming") ?? [];
}

/** A message of another writer may have no ID. */
function byKey<Message extends UIMessage>(messages: Message[]): Map<string, Message> {
  return new Map(messages.map((message) => [message.id ?? lookOf(message), message]));
}

/** The stored message with the page's decisions and results for the calls that the log still has open. */
function withResponses<Message extends UIMessage>(stored: Message, shown?: Message): Message {
  const [calls, responses] = [callsOf(stored), callsOf(shown)];
  const parts = stored.parts.map((part) => {
    const call = part as Call;
    // Some providers repeat IDs, so calls are paired by their position.
    const own = responses[calls.indexOf(call)];
    if (own === undefined || own.toolCallId !== call.toolCallId || !OPEN.includes(call.state)) return part;
    return OPEN.includes(own.state) && OPEN.indexOf(own.state) <= OPEN.indexOf(call.state) ? part : own;
  });
  return { ...stored, parts };
}

function isSame(one: UIMessage, other?: UIMessage): boolean {
  return other !== undefined && one.id === other.id && lookOf(one) === lookOf(other);
}

/** Omits what differs between a streamed message and its stored copy, and the signed links of files. */
function lookOf({ parts }: UIMessage): string {
  const look = (part: any) => [part.type, part.text, part.data, part.toolCallId && [part.state, part.output]];
  return JSON.stringify(parts.filter(({ type }) => type !== "step-start").map(look));
}
