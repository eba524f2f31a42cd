// Notices that a function runs tools besides calling the model. Calling it again would run them again.

import { messagesIn } from "../data/messages.js";

/** Matches a field or type name that identifies a tool result, in every format. */
const RESULT = /tool_call_id|tool_use_id|_call_output|functionResponse|toolResult/;

/** Whether an SDK runs one of these tools itself: in `runTools`, in `toolRunner`, or as Gemini's callable tool. */
export function areRunnable(tools: unknown): boolean {
  const isRunnable = (tool: any) =>
    [tool?.function?.function, tool?.$callback, tool?.run, tool?.callTool].some((run) => typeof run === "function");
  return Array.isArray(tools) && tools.some(isRunnable);
}

/** A request as the function got it. */
export interface GivenRequest {
  messages: unknown[];
  /** Whether the function may have run a tool since. */
  hasRunTools(): boolean;
}

export function watched(request: object, tools: unknown): GivenRequest {
  const messages = messagesIn(request);
  const count = messages.length;
  return { messages, hasRunTools: () => areRunnable(tools) || RESULT.test(JSON.stringify(messages.slice(count))) };
}
