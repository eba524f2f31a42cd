// Compares a page's messages with their stored copies.

import type { UIMessage } from "ai";

export type Call = Extract<UIMessage["parts"][number], { toolCallId: string }>;

/** The states of a call that awaits a decision or a result from the page, in the order in which it passes them. */
const OPEN = ["input-available", "approval-requested", "approval-responded"];

/** A system message is no part of a turn, so it is skipped. */
export function lastOf<Message extends UIMessage>(messages: Message[]): Message | undefined {
  return messages.filter(({ role }) => role !== "system").at(-1);
}

export function lastUserMessage<Message extends UIMessage>(messages: Message[]): Message | undefined {
  return messages.filter(({ role }) => role === "user").at(-1);
}

export function callsOf(message?: UIMessage): Call[] {
  return message?.parts.filter((part): part is Call => "toolCallId" in part && part.state !== "input-streaming") ?? [];
}

/** If a route's stream marks no steps, each call may have been one. */
export function countSteps(message?: UIMessage): number {
  return message?.parts.filter(({ type }) => type === "step-start").length || callsOf(message).length;
}

/** Whether the message is a reply that was neither stopped nor has failed. */
export function isWholeReply(message?: UIMessage): boolean {
  return message?.role === "assistant" && !Object(message.metadata).interrupted;
}

/** Whether the call still awaits what a call in this `state` has: a decision or a result. */
export function lacks(call: Call, state: string): boolean {
  return OPEN.includes(call.state) && (!OPEN.includes(state) || OPEN.indexOf(state) > OPEN.indexOf(call.state));
}

/** The stored message with the page's decisions and results for the calls that the log still has open. */
export function withResponses<Message extends UIMessage>(stored: Message, shown?: Message): Message {
  const [calls, responses] = [callsOf(stored), callsOf(shown)];
  const parts = stored.parts.map((part) => {
    const call = part as Call;
    // Some providers repeat IDs, so calls are paired by their position.
    const own = responses[calls.indexOf(call)];
    return own !== undefined && own.toolCallId === call.toolCallId && lacks(call, own.state) ? own : part;
  });
  return { ...stored, parts };
}

export function isSame(one?: UIMessage, other?: UIMessage): boolean {
  if (one === undefined || other === undefined) return false;
  return one === other || (one.id === other.id && contentOf(one) === contentOf(other));
}

/** Omits what differs between a streamed message and its stored copy, and the signed links of files. */
export function contentOf({ parts }: UIMessage): string {
  const content = (part: any) => [part.type, part.text, part.data, part.toolCallId && [part.state, part.output]];
  return JSON.stringify(parts.filter(({ type }) => type !== "step-start").map(content));
}
