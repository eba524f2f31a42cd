// Detects whether the application's callback runs tools in addition to calling the model. Such a callback must not be
// retried, because its tools would run twice.

import { messagesIn } from "../data/messages.js";

/** Matches a field or type name that identifies a tool result, in each provider's format, but not the AI SDK's. */
const RESULT = /tool_call_id|tool_use_id|_call_output|functionResponse|function_result|toolResult/;

/** Whether an SDK runs one of these tools itself: in `runTools`, in `toolRunner`, or as Gemini's callable tool. */
export function areRunnable(tools: unknown): boolean {
  const isRunnable = (tool: any) =>
    [tool?.function?.function, tool?.$callback, tool?.run, tool?.callTool].some((run) => typeof run === "function");
  return Array.isArray(tools) && tools.some(isRunnable);
}

/** A model request that was passed to the application's callback. */
export interface GivenRequest {
  messages: unknown[];
  /** Whether the callback may have run a tool since it received the request. */
  hasRunTools(): boolean;
}

export function watched(request: object, tools: unknown): GivenRequest {
  const messages = messagesIn(request);
  const count = messages.length;
  return { messages, hasRunTools: () => areRunnable(tools) || RESULT.test(JSON.stringify(messages.slice(count))) };
}
