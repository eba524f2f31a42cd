// Moves Claude's prompt cache breakpoints forward with each model call of a reply. The server cannot place them,
// because the reply's messages are not in the log yet.

import type { ModelMessage } from "ai";

import { MARKS_MAX, withProviderOptions } from "../model-call/instructions.js";
import { forCodeIn } from "./callers.js";
import { partsOf, withEachPart } from "./parts.js";

/** How many content blocks before a prompt cache breakpoint Claude searches for a cached prefix. */
const LOOKBACK_BLOCKS = 20;
/** The provider option in which the server sets a prompt cache breakpoint, for each provider. */
const FIELDS = { anthropic: "cacheControl", bedrock: "cachePoint" };

type Mark = Record<string, object>;
export interface Holder {
  type?: string;
  providerOptions?: ModelMessage["providerOptions"];
}

/**
 * Moves the prompt cache breakpoint from the end of the window (the stored messages) to the end of the request.
 *
 * @param windowEnd The position of the window's last message.
 * @param previousEnd The position of the previous request's last message.
 * @param others The instructions and tools, whose breakpoints also count towards Claude's limit.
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
  // Claude accepts no breakpoint on a call from its code, or on the result.
  const isForCode = forCodeIn(messages);
  const placeUpTo = (at: number): number => {
    while (at > windowEnd && partsOf(messages[at]).some(isForCode)) at--;
    return at;
  };
  set(windowEnd);
  set(placeUpTo(messages.length - 1), mark);

  const first = messages.findIndex(({ role }) => role !== "system");
  if (messages.slice(previousEnd + 1).flatMap(partsOf).length >= LOOKBACK_BLOCKS) {
    if (isFull() && markOf(messages[first])) set(first);
    if (!isFull()) set(placeUpTo(previousEnd), mark);
  }
  // If the window ends at its first message, keep the cache breakpoint on that message. The first message stays in the
  // request when the window is cut later, so its cache entry remains useful.
  if (first === windowEnd && !isFull()) set(first, mark);
  return messages;
}

/** Whether a message, a part or a tool has a prompt cache breakpoint for any provider. */
export function hasMark({ providerOptions = {} }: Holder): boolean {
  return Object.values(providerOptions).some(
    (options) => options?.cacheControl ?? options?.cache_control ?? options?.cachePoint,
  );
}

/**
 * Returns the object on which a message's cache breakpoint is set: the last part that already has a breakpoint, or else
 * the message itself. For a tool message with several results, returns the last result instead of the message, because
 * OpenRouter would copy the message's breakpoint to every result.
 */
function holderIn(message: ModelMessage): Holder {
  const results =
    message.role === "tool" && message.content.length > 1
      ? message.content.filter(({ type }) => type === "tool-result")
      : [];
  return partsOf(message).filter(hasMark).at(-1) ?? results.at(-1) ?? message;
}

/** Returns the provider options that form a message's cache breakpoint, with each field mapped through `value`. */
function markOf(message: ModelMessage, value = (field: unknown) => field): Mark | undefined {
  const { providerOptions = {} } = holderIn(message);
  const found = Object.entries(FIELDS).filter(([provider, name]) => providerOptions[provider]?.[name]);
  const mark = found.map(([provider, name]) => [provider, { [name]: value(providerOptions[provider][name]) }]);
  return mark.length > 0 ? Object.fromEntries(mark) : undefined;
}

/**
 * Returns a copy of the message with the prompt cache breakpoint `mark`. If `mark` is omitted, removes the message's
 * breakpoint.
 */
function withMark(message: ModelMessage, mark = markOf(message, () => undefined) ?? {}): ModelMessage {
  const holder = holderIn(message);
  return holder === message
    ? withProviderOptions(message, mark)
    : withEachPart(message, (part) => (part === holder ? withProviderOptions(part, mark) : part));
}
