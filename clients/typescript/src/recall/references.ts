// Finds the references to other chats in the messages of a request, in any format. Only results of the tool
// `recall_other_chats` count, because a fetched web page or a user's message could contain a reference too.

import { copy } from "../data/json.js";
import { hasUserRole } from "../data/metadata.js";

/** The name of the tool that searches other chats. The server recognises the tool by this name. */
export const OTHERS_TOOL = "recall_other_chats";

const REFERENCE = String.raw`(\[excerpts of other chats, \d+ tokens: [\w-]+\])`;
/**
 * Matches a reference to other chats at the start of a tool result. Like the other `IN_` patterns, it captures the text
 * before the reference (empty here), and then the reference.
 */
const IN_RESULT = new RegExp(`^()${REFERENCE}`, "g");
/**
 * Matches the start of a JSON object, such as `{"output": "`. The server may wrap Gemini's tool results in such JSON
 * when it simplifies a rejected request.
 */
const OBJECT = String.raw`\{"\w+": ?"`;
const IN_PLAIN_RESULT = new RegExp(`^(|${OBJECT})${REFERENCE}`, "g");
/** Matches the label that precedes a tool result after the fallback step `text` has rewritten it as plain text. */
const LABEL = String.raw`\[Record: the tool ${OTHERS_TOOL} returned this output\.[^\]\n]*\]\n`;
const IN_RECORD = new RegExp(`((?:^|\n)${LABEL}(?: |${OBJECT}))${REFERENCE}`, "g");
/** The fields in which the formats store the content of a tool result. */
const RESULT_FIELDS = ["content", "output", "response", "result"];
const NOT_CONTENT = ["type", "cache_control", "providerOptions"];

/** The location of a string: the object that contains it, and its key. */
type Place = [holder: any, key: string];

/**
 * Finds the references to other chats in the messages. Pass `isPlain` if the server may have rewritten tool results as
 * plain text after a provider's rejection. A reference is misplaced if it is not at the start of its tool result, as
 * after `JSON.stringify`.
 */
export function scan(messages: readonly object[], isPlain: boolean): { references: string[]; hasMisplaced: boolean } {
  const places = [...placesIn(messages, isPlain)];
  return {
    references: places.flatMap(([[holder, key], pattern]) =>
      [...holder[key].matchAll(pattern)].map((match) => match[2]),
    ),
    hasMisplaced: places.some(([[holder, key]]) => holder[key].search(REFERENCE) > 0),
  };
}

export function referencesIn(messages: readonly object[], isPlain: boolean): string[] {
  return scan(messages, isPlain).references;
}

/** Returns a copy of the messages in which `textOf` has replaced each reference to other chats. */
export function withReplaced<Messages extends readonly object[]>(
  messages: Messages,
  isPlain: boolean,
  textOf: (reference: string) => string,
): Messages {
  const copied = copy(messages);
  for (const [[holder, key], pattern] of placesIn(copied, isPlain))
    holder[key] = holder[key].replace(pattern, (_: string, before: string, found: string) => before + textOf(found));
  return copied;
}

/**
 * Whether the result of any tool, whatever its name, begins with a reference to other chats. Used to detect that the
 * application registered `recall_other_chats` under a different name.
 */
export function hasMisnamed(messages: readonly object[]): boolean {
  return [...placesIn(messages, false, Boolean)].some(([[holder, key]]) => referenceOf(holder[key]));
}

/** Returns the reference to other chats at the start of a tool result, if there is one. */
export function referenceOf(result: unknown): string | undefined {
  return typeof result === "string" ? result.match(IN_RESULT)?.[0] : undefined;
}

/** Returns the token count in a reference such as `[excerpts of other chats, 500 tokens: ...]`. */
export function statedTokens(reference: string): number {
  return Number(reference.match(/\d+/));
}

function* placesIn(
  messages: readonly any[],
  isPlain: boolean,
  isTool = (name?: string): boolean => name === OTHERS_TOOL,
): Generator<[Place, RegExp]> {
  const tools = new Map<unknown, string>();
  for (const message of messages) {
    for (const part of [message, message.tool_calls, message.content, message.parts].flat()) {
      if (typeof part !== "object" || part === null) continue;
      const call = part.toolUse ?? part;
      const id = call.toolUseId ?? call.call_id ?? call.id;
      if (id && (call.input ?? call.arguments ?? call.function)) tools.set(id, (call.function ?? call).name);
      const result = isTool(toolOf(part, tools)) && firstText(resultOf(part), RESULT_FIELDS);
      if (result) yield [result, isPlain ? IN_PLAIN_RESULT : IN_RESULT];
      const key = part === message ? "content" : "text";
      if (isPlain && hasUserRole(message) && typeof part[key] === "string") yield [[part, key], IN_RECORD];
    }
  }
}

function resultOf(part: any): any {
  return part.functionResponse ?? part.toolResult ?? part;
}

/** Returns the name of the tool that produced a result. `tools` maps the IDs of earlier calls to their tools' names. */
function toolOf(part: any, tools: Map<unknown, string>): string | undefined {
  const result = resultOf(part);
  const id = result.tool_call_id ?? result.tool_use_id ?? result.call_id ?? part.toolResult?.toolUseId;
  return part.functionResponse?.name ?? part.toolName ?? tools.get(id);
}

function firstText(holder: any, keys: string[]): Place | undefined {
  for (const key of keys.filter((each) => !NOT_CONTENT.includes(each))) {
    const value = holder[key];
    const place = typeof value === "string" ? ([holder, key] as Place) : value && firstText(value, Object.keys(value));
    if (place) return place;
  }
  return undefined;
}
