// All steps of a reply become one message, whose receipt describes only the first. This records the tokens of each
// step and the request of the last, as `metadata.window.steps`. The record has no text, and its size is bounded.

import { CHANGED } from "../model-call/receipts.js";
import type { UIMessage } from "./message.js";
import type { Chunk, Step } from "./sdk.js";

const ENTRIES_MAX = 100;
const CONVERTED_CHARACTERS_MAX = 300;

/** `null` stands for a figure that is not known. */
type Tokens = [billed: number | null, cached: number | null];

/** The server merges it into the message field by field, so a field that has lost its value is `null`. */
export interface StoredSteps {
  count: number;
  /** Each entry is the step with the highest bill among `span` consecutive ones. */
  tokens: Tokens[];
  span: number;
  /** The tools whose results the last step received through `toModelOutput`, with commas. `null` if they are too many. */
  converted: string | null;
  /** Absent if the message's own receipt describes the last step. */
  last?: { receipt: string | null; whole_steps: number; billed_tokens: number | null; cached_tokens: number | null };
}

/** What is known of one model call. A retry changes it. */
export interface StepRequest {
  /** That of its window. Absent if the adapter has not seen the request. */
  receipt?: string;
  /** How many of the steps directly before it followed the window without a cut. */
  wholeSteps: number;
  /** The names of the tools that have a `toModelOutput`. */
  converted?: string;
  result?: () => Step["steps"][number] | undefined;
}

export class StepRecord {
  private count = 0;
  private tokens: Tokens[] = [];
  private span = 1;
  /** The steps of this reply, after those of the message that it continues. */
  private readonly requests: StepRequest[] = [];
  /** How many of them are in `tokens` with their bill. */
  private billed = 0;

  /** @param requestOf Describes a step of this reply, counted from 0, when it begins. */
  constructor(
    private readonly requestOf: (step: number) => StepRequest,
    continued?: UIMessage,
  ) {
    const count = continued?.parts.filter(({ type }) => type === "step-start").length ?? 0;
    const stored: StoredSteps | undefined = continued?.metadata?.window?.steps;
    if (stored?.count === count && Array.isArray(stored.tokens) && stored.span >= 1) {
      this.count = count;
      this.tokens = [...stored.tokens];
      this.span = stored.span;
    }
    while (this.count < count) this.put(this.count++, [null, null]);
  }

  before({ type }: Chunk): StoredSteps | undefined {
    if (type === "start-step") {
      this.requests.push(this.requestOf(this.requests.length));
      this.put(this.count++, [null, null]);
    }
    const earlier = this.count - this.requests.length;
    for (let result; (result = this.requests[this.billed]?.result?.()); this.billed++)
      this.put(earlier + this.billed, tokensOf(result));

    const newest = this.requests.at(-1);
    if (newest === undefined) return undefined;
    const { receipt = null, wholeSteps: whole_steps, converted = "" } = newest;
    const [billed_tokens, cached_tokens] = tokensOf(newest.result?.());
    return {
      count: this.count,
      tokens: [...this.tokens],
      span: this.span,
      converted: converted.length > CONVERTED_CHARACTERS_MAX ? null : converted,
      ...((this.count > 1 || receipt?.startsWith(CHANGED)) && {
        last: { receipt, whole_steps, billed_tokens, cached_tokens },
      }),
    };
  }

  private put(step: number, tokens: Tokens): void {
    if (step >= ENTRIES_MAX * this.span) {
      this.tokens = this.tokens.flatMap((entry, at, all) => (at % 2 === 0 ? [higher(entry, all[at + 1])] : []));
      this.span *= 2;
    }
    const at = Math.floor(step / this.span);
    this.tokens[at] = higher(tokens, this.tokens[at]);
  }
}

function higher(one: Tokens, other?: Tokens): Tokens {
  return other !== undefined && (other[0] ?? 0) > (one[0] ?? 0) ? other : one;
}

/** The input of a step's request. With tools that the provider runs, the bill is for several requests. */
export function billed(step?: Step["steps"][number]): number | undefined {
  return step?.content.some((part) => Object(part).providerExecuted) ? undefined : step?.usage.inputTokens || undefined;
}

/** The part of that input that came from the cache. Some providers' packages report 0 if the response says nothing. */
export function cached(step?: Step["steps"][number]): number | undefined {
  if (step === undefined || billed(step) === undefined) return undefined;
  const { inputTokenDetails, raw } = step.usage;
  const tokens = inputTokenDetails?.cacheReadTokens;
  return tokens === 0 && raw && !/cache/i.test(JSON.stringify(raw)) ? undefined : tokens;
}

function tokensOf(step?: Step["steps"][number]): Tokens {
  return [billed(step) ?? null, cached(step) ?? null];
}
