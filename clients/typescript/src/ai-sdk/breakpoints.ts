// Continues the server's cache breakpoints through the steps of a run, which the log does not have yet.

import type { ModelMessage } from "ai";

import { withProviderOptions } from "../model-call/instructions.js";
import { partsOf, withEachPart } from "./parts.js";

/** Claude's limit for a request. */
const MARKS_MAX = 4;
/** Claude looks this many blocks back from a breakpoint for a cached prefix. */
const LOOKBACK_BLOCKS = 20;
/** The marks that the server sets, by provider. */
const FIELDS = { anthropic: "cacheControl", bedrock: "cachePoint" };

type Mark = Record<string, object>;
export interface Holder {
  type?: string;
  providerOptions?: ModelMessage["providerOptions"];
}

/**
 * Moves the breakpoint at the end of the window to the end of the messages.
 *
 * @param windowEnd The position of the window's last message.
 * @param previousEnd The position of the previous request's last message.
 * @param others The instructions and tools, whose breakpoints count too.
 */
export function withBreakpoints(
  given: ModelMessage[],
  windowEnd: number,
  previousEnd: number,
  others: Holder[],
): ModelMessage[] {
  const mark = markOf(given[windowEnd]);
  if (mark === undefined) return given;
  const messages = [...given];
  const set = (at: number, mark?: Mark) => void (messages[at] = withMark(messages[at], mark));
  const isFull = () => [...others, ...messages, ...messages.flatMap(partsOf)].filter(hasMark).length >= MARKS_MAX;
  set(windowEnd);
  set(messages.length - 1, mark);

  const first = messages.findIndex(({ role }) => role !== "system");
  if (messages.slice(previousEnd + 1).flatMap(partsOf).length >= LOOKBACK_BLOCKS) {
    if (isFull() && markOf(messages[first])) set(first);
    if (!isFull()) set(previousEnd, mark);
  }
  // The first message survives a cut, and so does its cache.
  if (first === windowEnd && !isFull()) set(first, mark);
  return messages;
}

/** Whether a message, a part or a tool has a breakpoint for any provider. */
export function hasMark({ providerOptions = {} }: Holder): boolean {
  return Object.values(providerOptions).some(
    (options) => options?.cacheControl ?? options?.cache_control ?? options?.cachePoint,
  );
}

/**
 * Where a message has or gets its breakpoint. The application's own may be on a part. OpenRouter copies that of a tool
 * message to each of its results, so one with several has it on the last.
 */
function holderIn(message: ModelMessage): Holder {
  const results =
    message.role === "tool" && message.content.length > 1
      ? message.content.filter(({ type }) => type === "tool-result")
      : [];
  return partsOf(message).filter(hasMark).at(-1) ?? results.at(-1) ?? message;
}

/** The fields of the breakpoint that a message has, with `value` of each. */
function markOf(message: ModelMessage, value = (field: unknown) => field): Mark | undefined {
  const { providerOptions = {} } = holderIn(message);
  const found = Object.entries(FIELDS).filter(([provider, name]) => providerOptions[provider]?.[name]);
  const mark = found.map(([provider, name]) => [provider, { [name]: value(providerOptions[provider][name]) }]);
  return mark.length > 0 ? Object.fromEntries(mark) : undefined;
}

/** Without a `mark`, removes the one that the message has. */
function withMark(message: ModelMessage, mark = markOf(message, () => undefined) ?? {}): ModelMessage {
  const holder = holderIn(message);
  return holder === message
    ? withProviderOptions(message, mark)
    : withEachPart(message, (part) => (part === holder ? withProviderOptions(part, mark) : part));
}
