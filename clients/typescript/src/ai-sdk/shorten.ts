// Shortens the earlier steps of an open reply, in the way that the policy `auto` shortens stored messages. A *round* is
// one model response together with its tool results.

import type { ModelMessage } from "ai";

import { OTHERS_TOOL, referenceOf, referencesIn, statedTokens } from "../recall/references.js";
import { codeOf, forCodeIn } from "./callers.js";
import { ModelPart, partsOf, withEachPart } from "./parts.js";
import { isRunningResult } from "./sdk.js";

/**
 * The length, about 64 tokens, to which a reply's older tool inputs and results are shortened if the request does not
 * fit the model's context.
 */
const CUT_CHARACTERS = 256;
const CHARACTERS_PER_TOKEN = 4;

/**
 * Shortens messages to `max` tokens, as far as possible. A round is one model response with its tool results. This
 * function shortens old tool results, then drops old rounds, and shortens the newest round only if necessary. It frees
 * more tokens than needed, so that the next steps can reuse the prompt cache.
 */
export async function shortenTo(
  max: number,
  messages: ModelMessage[],
  count: (messages: ModelMessage[]) => Promise<number>,
): Promise<ModelMessage[]> {
  const rounds = roundsOf(messages);
  const whole = rounds.pop() ?? [];
  const old = rounds.map((round) => shortened(round, CUT_CHARACTERS));
  let used = await count(old.flat());
  // Drop old rounds (model responses with their tool results) until they use at most a quarter of `max`. Always keep
  // the first round, which may contain the result of a stored tool call, or the reasoning that Claude requires.
  while (used > max / 4 && old.length > 1) {
    old.splice(1, Math.floor(old.length / 2));
    used = await count(old.flat());
  }

  let newest = whole;
  const excerpts = referencesIn(whole, false).reduce((sum, reference) => sum + lengthOf(reference), 0);
  for (let length = JSON.stringify(whole).length + excerpts; length > CUT_CHARACTERS;) {
    const share = (max - used) / (await count(newest));
    if (share >= 1) break;
    length = Math.max(CUT_CHARACTERS, Math.floor(0.8 * share * length));
    newest = shortened(whole, length, forCodeIn(whole));
  }
  return [...old.flat(), ...newest];
}

/**
 * Groups the messages into rounds: one model response with its tool results. While an asynchronous tool or the
 * provider's code is running, later responses join the same round, so that a call is never separated from its result.
 */
function roundsOf(messages: ModelMessage[]): ModelMessage[][] {
  const rounds: ModelMessage[][] = [];
  const running = new Set<string>();
  for (const message of messages) {
    if (rounds.length === 0 || (message.role === "assistant" && running.size === 0)) rounds.push([]);
    rounds[rounds.length - 1].push(message);
    for (const part of partsOf(message)) {
      const code = codeOf(part);
      if (code !== undefined) running.add(code);
      if (part.type !== "tool-result") continue;
      if (isRunningResult(part)) running.add(part.toolCallId);
      else running.delete(part.toolCallId);
    }
  }
  return rounds;
}

export function withoutReasoning(messages: ModelMessage[]): ModelMessage[] {
  return messages
    .map((message) => withEachPart(message, (part) => (part.type === "reasoning" ? [] : part)))
    .filter(({ content }) => content.length > 0);
}

/**
 * Shortens each tool result, and each field of a tool input, in one model response to `length` characters. Calls that
 * the provider executed itself are not shortened, because the provider requires them unchanged. Neither are the parts
 * that `stays` selects.
 */
function shortened(round: ModelMessage[], length: number, stays = (_: ModelPart) => false): ModelMessage[] {
  // Track how many characters remain for excerpts of other chats. A tool result contains only a reference to its
  // excerpts, and cannot be shortened. So keep such results until their excerpts exceed `length` in total, and replace
  // the later results with a placeholder.
  let left = length;
  const cutResult = ({ toolName, output }: any) => {
    const reference = toolName === OTHERS_TOOL ? referenceOf(output.value) : undefined;
    if (reference === undefined) return cutOutput(output, length);
    left -= lengthOf(reference);
    return left >= 0 ? output : { ...output, value: "[excerpts of other chats omitted]" };
  };
  return round.map((message) =>
    withEachPart(message, (part) => {
      if (stays(part)) return part;
      if (part.type === "tool-result" && message.role === "tool") return { ...part, output: cutResult(part) };
      if (part.type !== "tool-call" || part.providerExecuted || JSON.stringify(part.input ?? {}).length <= length)
        return part;
      return {
        ...part,
        input: Object.fromEntries(
          Object.entries(Object(part.input)).map(([name, value]) => [name, ends(value, length)]),
        ),
      };
    }),
  );
}

/** Estimates the length, in characters, of the excerpts of other chats that will replace a reference. */
function lengthOf(reference: string): number {
  return CHARACTERS_PER_TOKEN * statedTokens(reference);
}

/**
 * Shortens a tool's output, or each text part of the output, to `length` characters. At the default length, which is
 * used for old results, also replaces each file with a placeholder.
 */
export function cutOutput(output: any, length = CUT_CHARACTERS): any {
  if (output.type !== "content") {
    const value = ends(output.value, length);
    return value === output.value ? output : { ...output, type: output.type.replace("json", "text"), value };
  }
  const file = (part: any) => (length > CUT_CHARACTERS ? part : { type: "text", text: "[file omitted]" });
  return {
    ...output,
    value: output.value.map((part: any) =>
      part.type === "text" ? { ...part, text: ends(part.text, length) } : file(part),
    ),
  };
}

/** Replaces the middle of a long value with a marker. The result fits `length`, so a second call changes nothing. */
function ends(value: unknown, length: number): unknown {
  const text = typeof value === "string" ? value : JSON.stringify(value ?? null);
  if (text.length <= length) return value;
  const half = Math.floor(length / 2) - 20;
  const head = text.slice(0, half).replace(/[\ud800-\udbff]$/, "");
  const tail = text.slice(-half).replace(/^[\udc00-\udfff]/, "");
  return `${head}\n[... ${text.length - head.length - tail.length} characters omitted ...]\n${tail}`;
}
