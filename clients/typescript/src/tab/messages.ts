// Compares a page's messages with their stored copies.

import type { UIMessage } from "ai";

export type Call = Extract<UIMessage["parts"][number], { toolCallId: string }>;

/** The states of a tool call that has no result yet, in the order in which a call goes through them. */
const OPEN = ["input-available", "approval-requested", "approval-responded"];

/** Returns the messages' IDs. Skips messages without an ID, which other clients may have written. */
export function idsOf(messages: { id?: string }[]): string[] {
  return messages.flatMap(({ id }) => id || []);
}

/** Returns the messages whose IDs do not occur in `others`. */
export function without<Message extends UIMessage>(messages: Message[], others: UIMessage[]): Message[] {
  const ids = new Set(idsOf(others));
  return messages.filter(({ id }) => !ids.has(id));
}

/** Returns the last message that is not a system message. */
export function lastOf<Message extends UIMessage>(messages: Message[]): Message | undefined {
  return messages.filter(({ role }) => role !== "system").at(-1);
}

export function lastUserMessage<Message extends UIMessage>(messages: Message[]): Message | undefined {
  return messages.filter(({ role }) => role === "user").at(-1);
}

/** Returns the messages after the last assistant message. `turn` stores new messages only from this part of a list. */
export function afterLastReply<Message extends UIMessage>(messages: Message[]): Message[] {
  return messages.slice(messages.map(({ role }) => role).lastIndexOf("assistant") + 1);
}

/** Returns the names of the files that an unsent message has lost in a reload. See `ledger.ts`. */
export function lostFilesOf({ parts }: UIMessage): string[] {
  return parts.flatMap((part) => (part.type === "file" && part.url === "" ? (part.filename ?? part.mediaType) : []));
}

export function callsOf(message?: UIMessage): Call[] {
  return message?.parts.filter((part): part is Call => "toolCallId" in part && part.state !== "input-streaming") ?? [];
}

/**
 * Counts the model calls in a message by its `step-start` parts. If the message contains no such parts, assumes one
 * model call for each tool call.
 */
export function countSteps(message?: UIMessage): number {
  return message?.parts.filter(({ type }) => type === "step-start").length || callsOf(message).length;
}

/** Whether the message is an assistant message that was not interrupted, for example by a stop or a failure. */
export function isWholeReply(message?: UIMessage): message is UIMessage & { role: "assistant" } {
  return message?.role === "assistant" && !Object(message.metadata).interrupted;
}

/**
 * Whether a tool call has no result yet and has not reached `state`. If so, an approval or a result with that state
 * still needs to be applied to the call.
 */
export function lacks(call: Call, state: string): boolean {
  return OPEN.includes(call.state) && (!OPEN.includes(state) || OPEN.indexOf(state) > OPEN.indexOf(call.state));
}

/** Returns the stored message, with the page's approvals and results applied to the tool calls that await them. */
export function withResponses<Message extends UIMessage>(stored: Message, shown?: Message): Message {
  const [calls, responses] = [callsOf(stored), callsOf(shown)];
  const parts = stored.parts.map((part) => {
    const call = part as Call;
    // Find the page's copy of this tool call by its position, because some providers reuse call IDs.
    const own = responses[calls.indexOf(call)];
    return own !== undefined && own.toolCallId === call.toolCallId && lacks(call, own.state) ? own : part;
  });
  return { ...stored, parts };
}

export function isSame(one?: UIMessage, other?: UIMessage): boolean {
  if (one === undefined || other === undefined) return false;
  return one === other || (one.id === other.id && contentOf(one) === contentOf(other));
}

/**
 * Serialises a message for comparison. Includes only each part's type, text and data, and each tool call's state and
 * output. Other fields, such as a file's signed URL, may differ between the page's copy and the stored copy.
 */
export function contentOf({ parts }: UIMessage): string {
  const content = (part: any) => [part.type, part.text, part.data, part.toolCallId && [part.state, part.output]];
  return JSON.stringify(parts.filter(({ type }) => type !== "step-start").map(content));
}
