// Records the tokens of each model call (step) of a reply, and the last call's request, in `metadata.window.steps`. The
// message's own receipt describes only the first call. The record contains no message text, and its size is bounded.

import { CHANGED } from "../model-call/receipts.js";
import type { UIMessage } from "./message.js";
import type { Chunk, Step } from "./sdk.js";

const ENTRIES_MAX = 100;
const CONVERTED_CHARACTERS_MAX = 300;

/** The input tokens of one model call. `null` means that the figure is unknown. */
type Tokens = [billed: number | null, cached: number | null];

/**
 * The token usage of a reply's model calls, as stored in `metadata.window.steps`. The server merges updates field by
 * field, so clearing a field requires an explicit `null`.
 */
export interface StoredSteps {
  count: number;
  /**
   * The billed and cached input tokens of the model calls. Each entry covers `span` consecutive calls, and contains the
   * figures of the call with the most billed tokens.
   */
  tokens: Tokens[];
  span: number;
  /** The comma-separated names of the last step's tools with a `toModelOutput`, or `null` if the list is too long. */
  converted: string | null;
  /**
   * The receipt and token counts of the last model call. Absent if the message consists of a single model call, whose
   * request the message's own receipt describes.
   */
  last?: { receipt: string | null; whole_steps: number; billed_tokens: number | null; cached_tokens: number | null };
}

/** Describes the request of one model call. It is updated if the call is retried. */
export interface StepRequest {
  /** The receipt of the call's window. It is absent if the adapter did not prepare the request. */
  receipt?: string;
  /** How many of the reply's most recent steps (model responses with their tool results) were sent unshortened. */
  wholeSteps: number;
  /** The names of the tools that have a `toModelOutput`. */
  converted?: string;
  result?: () => Step["steps"][number] | undefined;
}

export class StepRecord {
  private count = 0;
  private tokens: Tokens[] = [];
  private span = 1;
  /**
   * The request of each model call in this reply. If the reply continues a stored message, that message's earlier model
   * calls are not included.
   */
  private readonly requests: StepRequest[] = [];
  /** How many of `requests` already have their billed tokens recorded in `tokens`. */
  private billed = 0;

  /**
   * @param requestOf Returns the request of this reply's nth model call, counted from 0. Called as that call begins.
   */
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

/**
 * Returns the input tokens that the provider billed for a model call. Returns `undefined` if the provider ran tools
 * itself, because the reported figure is then the sum of several requests.
 */
export function billed(step?: Step["steps"][number]): number | undefined {
  return step?.content.some((part) => Object(part).providerExecuted) ? undefined : step?.usage.inputTokens || undefined;
}

/** Returns a step's cached input tokens. A 0 counts as unknown if the provider's raw usage does not mention a cache. */
export function cached(step?: Step["steps"][number]): number | undefined {
  if (step === undefined || billed(step) === undefined) return undefined;
  const { inputTokenDetails, raw } = step.usage;
  const tokens = inputTokenDetails?.cacheReadTokens;
  return tokens === 0 && raw && !/cache/i.test(JSON.stringify(raw)) ? undefined : tokens;
}

function tokensOf(step?: Step["steps"][number]): Tokens {
  return [billed(step) ?? null, cached(step) ?? null];
}
