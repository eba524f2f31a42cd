// Programmatic tool calls: code that the model has written calls the application's tools. The provider passes the
// results to that code, so they are not in the model's context.

import type { ModelMessage } from "ai";

import { ModelPart, partsOf, withEachPart } from "./parts.js";

/** Returns the ID of the code that has made a tool call. Returns `undefined` for other calls and parts. */
export function codeOf(part: ModelPart): string | undefined {
  if (part.type !== "tool-call" || part.providerExecuted) return undefined;
  const callers = Object.values(part.providerOptions ?? {}).map((options: any) => options?.caller);
  return callers.map((caller) => caller?.toolId ?? caller?.callerId).find((id) => id !== undefined);
}

/** Returns a function that tells whether a part is one of the calls that code has made in `messages`, or its result. */
export function forCodeIn(messages: ModelMessage[]): (part: ModelPart) => boolean {
  const idOf = (part: ModelPart) => ("toolCallId" in part ? part.toolCallId : undefined);
  const calls = new Set(messages.flatMap(partsOf).filter(codeOf).map(idOf));
  return (part) => calls.has(idOf(part));
}

/** Returns what the model reads of these messages: all but the calls of code and their results. */
export function withoutCallsOfCode(messages: ModelMessage[]): ModelMessage[] {
  const isForCode = forCodeIn(messages);
  return messages.map((message) => withEachPart(message, (part) => (isForCode(part) ? [] : part)));
}
