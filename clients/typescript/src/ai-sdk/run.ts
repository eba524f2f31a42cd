// Fits each step (model call) of one `streamText` call to the model's context. A request consists of the *window*,
// which the server fits from the log, and the *tail*: the messages of this run's earlier steps. The tail is not in the
// log until the reply ends, so it is counted and shortened here. A *bill* is the number of input tokens that the
// provider reports.

import type { ModelMessage, PrepareStepFunction, ToolSet } from "ai";

import type { Fastpaca } from "../client.js";
import { digest } from "../data/json.js";
import { isFinal, isRefused, OUTLASTS_OUTAGE, path } from "../http/transport.js";
import { marked } from "../model-call/instructions.js";
import { CHANGED, changed } from "../model-call/receipts.js";
import { announceProbe, Attempt, firstQuery, Recovery } from "../model-call/recovery.js";
import { referencesIn, statedTokens, withReplaced } from "../recall/references.js";
import type { NextRequest, RequestOptions, Room } from "../types.js";
import { withBreakpoints } from "./breakpoints.js";
import { withoutCallsOfCode } from "./callers.js";
import { checkSteps } from "./check.js";
import type { Excerpts } from "./excerpts.js";
import type { WindowFields } from "./metadata.js";
import { withRecovery } from "./model.js";
import { converting } from "./outputs.js";
import { plainerForms, withJoinedUserMessages } from "./plain.js";
import type { Sent } from "./receipt.js";
import { billed, cached, StepRequest } from "./record.js";
import { Prompt, promptOf, shortenedUserMessages } from "./request.js";
import { contentOf, roomOf } from "./room.js";
import { Call, inCallOrder, resolved, Step, Tools } from "./sdk.js";
import { shortenTo, withoutReasoning } from "./shorten.js";

/**
 * `CONTEXT_SHARE` is the fraction of the model's context that input and output together may use. `OUTPUT_TOKENS_MAX`
 * caps the tokens that are reserved for output by default. Both match the server's values.
 */
const CONTEXT_SHARE = 0.95;
const OUTPUT_TOKENS_MAX = 4_096;
/** Caps the ratio of billed to estimated tokens. A higher ratio indicates uncounted input, such as a linked file. */
const RATIO_MAX = 2;
/** A context size so large that any text fits, for requests to the server that only count tokens. */
const COUNT_TOKENS_MAX = 1e9;
/**
 * The maximum number of characters that are sent to the server for counting tokens, to stay within its body limit. The
 * token count of a longer text is extrapolated.
 */
const COUNT_CHARACTERS_MAX = 1_000_000;
/**
 * Fixed token estimates for content that is not counted as text: one file (assumed to be a large image), and the
 * delimiters of one message.
 */
const FILE_TOKENS = 1_600;
const MESSAGE_TOKENS = 10;

/** The state that all `streamText` calls of one turn share. */
export interface RunContext {
  client: Fastpaca;
  id: string;
  options: Call & {
    context_tokens: number;
    output_tokens?: number;
    agent?: object;
    fallback?: boolean;
    prepareStep?: PrepareStepFunction<ToolSet>;
    onStart?: (call: object) => unknown;
  };
  excerpts: Excerpts;
  /** Reads a window. If `tools` are given, their `toModelOutput` is used instead of that of the turn's tools. */
  read(query: RequestOptions, tools?: Tools): Promise<NextRequest>;
}

/** The unstored messages that the application has added before and after the stored messages of a request. */
export type Added = [before: ModelMessage[], after: ModelMessage[]];

export class Run {
  /** Describes the request of each model call that has begun. */
  readonly requests: StepRequest[] = [];
  /**
   * How many of this run's steps (model responses with their tool results), counted from the first, may have been
   * shortened, simplified or dropped in the request.
   */
  private reducedSteps = 0;
  /** The instructions as the application gave them, and as they were last sent. */
  private instructions: { given?: Step["instructions"]; sent?: Step["instructions"] } = {};
  /** The messages that this run's earlier steps generated, as last sent to the model, and their token count. */
  private tail = { messages: [] as ModelMessage[], tokens: 0 };
  /**
   * Tracks which of the SDK's messages have been copied to `tail`, so that none is added twice: the number of response
   * messages, and the set of steering messages, which the SDK passes again after an interrupted step.
   */
  private readonly taken = { responses: 0, steering: new Set<ModelMessage>() };
  /** The most recently generated messages, which are in `tail.messages` but not yet counted in `tail.tokens`. */
  private uncounted: ModelMessage[] = [];
  /** How many of the generated messages in `tail` were added since the previous model call. */
  private fresh = 0;
  /**
   * Converts a token estimate to the number that the provider is expected to bill: `ratio` times the estimate, plus
   * `unseen` tokens of input that the adapter cannot count.
   */
  private scale = { ratio: 1, unseen: 0 };
  /** The largest request that the provider accepts, in estimated tokens, as learned from its rejections. */
  private limit = Infinity;
  /**
   * A suspected limit on the request size, in tokens. It is set the first time that the provider accepts a rejected
   * request after the window was halved. One rejection may be transient, so the size is enforced as `limit` only after
   * a second rejection.
   */
  private liftedLimit?: number;
  /**
   * The query parameters with which the window was read for a retry after a rejection. Later reads in this run repeat
   * the parameters, because the server does not apply them on its own until the reply is stored.
   */
  private retry: Recovery["query"] = {};
  /** Tracks the provider's rejections of the newest model call, and decides how to retry the call. */
  private recovery?: Recovery;
  /**
   * The window that the provider rejected in the newest step, and the query parameters with which it was read. Both are
   * restored if the server's simplified windows do not help.
   */
  private rejected?: { window: NextRequest; retry: Recovery["query"] };
  private isPlain = false;
  private first: WindowFields = {};
  private hasChanged = false;
  private checked = 0;

  /**
   * @param added The application's own messages around the window. Absent if the application has rewritten the window.
   * @param results The SDK's list of finished steps. The SDK appends to this list as the call proceeds.
   */
  constructor(
    private readonly context: RunContext,
    readonly call: Call,
    public room: Room,
    private window: NextRequest,
    private added: Added | undefined,
    private readonly results: Step["steps"],
  ) {}

  get sent(): Sent {
    // Report billed tokens only for the first model call, and only if its request contained no generated messages, such
    // as an approved tool's result. No other figure can be compared with the server's own count.
    const billed_tokens = this.first.reserved_tokens === undefined ? undefined : billed(this.results[0]);
    const first = billed_tokens
      ? { ...this.first, billed_tokens, cached_tokens: cached(this.results[0]) }
      : { receipt: this.first.receipt };
    // Also set `hasChanged` if the application added its own messages after the window. Those messages are not stored,
    // so future requests cannot reproduce this prompt.
    return {
      first: { ...first, model_id: this.servedBy },
      fallback: this.window.fallback && this.window.receipt,
      tools: this.tools,
      messages: [...this.window.request.messages, ...this.tail.messages],
      hasChanged: this.hasChanged || this.added?.[1].length !== 0,
    };
  }

  async prepare(step: Step): Promise<object | undefined> {
    const at = this.results.length;
    this.requests[at] = { receipt: CHANGED, wholeSteps: 0, ...converting(this.tools), result: () => this.results[at] };
    const fresh = this.take(step);
    // Verify that the tool results of the newly finished steps are in the request. Earlier steps were verified before,
    // and may since have been dropped to fit the context.
    if (this.added) checkSteps(fresh, this.results.slice(this.checked));
    this.checked = this.results.length;
    // Recover the application's original instructions. AI SDK 7 passes on the instructions that the previous step sent,
    // which include the cache breakpoint that this adapter added.
    const current = "instructions" in step ? step.instructions : this.call.instructions;
    const instructions = current === this.instructions.sent ? this.instructions.given : current;
    const own = await this.context.options.prepareStep?.({ ...step, instructions });
    if (own?.messages) this.added = undefined;
    if (this.added === undefined) {
      if (this.results.length === 0) this.first = { receipt: this.window.receipt && changed(this.window.receipt) };
      return this.context.excerpts.prepare(step, own);
    }
    const overrides = Object.fromEntries(Object.entries(own ?? {}).filter(([, value]) => value != null));
    const call = { ...this.call, ...step, instructions: own?.system ?? instructions, ...overrides };
    const { context_tokens, output_tokens = call.maxOutputTokens } = this.context.options;
    const room = { ...(await roomOf(call, this.added.flat())), context_tokens, output_tokens };
    await this.fit(room, fresh);

    const { system, messages } = this.prompt(call.instructions);
    this.instructions = { given: call.instructions, sent: system };
    const { client, id, options, excerpts } = this.context;
    const caller = {
      http: client.http,
      id,
      others: excerpts.others,
      room: () => this.room,
      fallback: options.fallback,
    };
    const recovery = new Recovery(caller, () => this.attempt());
    this.recovery = recovery;
    this.rejected = undefined;
    const expanding = excerpts.wrap(await resolved(call.model, step.model), () => this.isPlain);
    const model = withRecovery(expanding, recovery, {
      messages,
      refit: () => this.refit(recovery).then(() => this.prompt(call.instructions)),
      withinLimit: (isAdvised) => this.withinLiftedLimit(call.instructions, isAdvised),
      lastResorts: () => this.withPlainerTail(call.instructions),
    });
    return { ...own, instructions: system, system, messages, model };
  }

  /**
   * Returns the messages that are new since the previous model call, and records them so that none is returned twice.
   */
  private take({ responseMessages, experimental_steeringMessages = [] }: Step): ModelMessage[] {
    const { taken } = this;
    const steering = experimental_steeringMessages.filter((message) => !taken.steering.has(message));
    const fresh = [...inCallOrder(responseMessages.slice(taken.responses)), ...steering];
    taken.responses = responseMessages.length;
    for (const message of steering) taken.steering.add(message);
    return fresh;
  }

  private get hasTail(): boolean {
    return this.tail.messages.length > 0;
  }

  private prompt(instructions: Step["instructions"]): Prompt {
    const [before, after] = this.added ?? [[], []];
    const { window, tail } = this;
    if (this.results.length === 0)
      this.first = { receipt: window.receipt, reserved_tokens: this.hasTail ? undefined : window.reserved_tokens };
    const wholeSteps = this.results.length - this.reducedSteps;
    Object.assign(this.requests[this.results.length], { receipt: window.receipt, wholeSteps });
    // Merge the chat's summaries into the instructions if the model accepts only one system message.
    const joined = window.roles && instructions ? promptOf(window, instructions) : undefined;
    const system = joined?.system ?? (instructions && marked("ai-sdk", instructions, window.instructions_breakpoint));
    const head = [...before, ...(joined ?? promptOf(window)).messages];
    const messages = [...head, ...after, ...tail.messages];
    if (!this.hasTail) return { system, messages };
    const previousEnd = tail.messages.length > this.fresh ? messages.length - 1 - this.fresh : head.length - 1;
    const others = [typeof system === "object" ? system : [], Object.values(this.room.tools ?? {})].flat();
    const sent = withBreakpoints(messages, head.length - 1, previousEnd, others);
    return { system, messages: this.isPlain ? withJoinedUserMessages(sent, head.length + after.length) : sent };
  }

  private async fit(room: Room, fresh: ModelMessage[]): Promise<void> {
    this.limit = this.recovery?.overflow?.max_tokens ?? this.limit;
    if (this.rejected && this.window.fallback === "half") {
      // Compute the size limit of the whole request. The server's budget covers only the stored messages, so add the
      // tokens of the instructions, the tools and this run's earlier steps.
      const limit = (this.window.reserved_tokens ?? 0) + (this.window.budget_tokens ?? Infinity) + this.tail.tokens;
      if (this.liftedLimit === undefined) this.liftedLimit = limit;
      else this.limit = limit;
    }
    const isFirst = this.results.length === 0;
    const bill = billed(this.results.at(-1));
    const isSameRoom = JSON.stringify(room) === JSON.stringify(this.room);
    if (!isSameRoom || !this.surelyFits(fresh, bill)) await this.countTail();
    if (this.uncounted.length === 0) this.learn(bill);
    this.tail = { ...this.tail, messages: [...this.tail.messages, ...fresh] };
    // On the first step, allow the server to return a probe: a request without the simplifications that earlier
    // rejections caused, which tests whether they are still needed. The earlier read in `turn` must not return a probe,
    // because only a model call that is prepared here is retried after a rejection.
    if (isFirst) this.retry = firstQuery(this.context.options);
    if (!isSameRoom || (isFirst && this.retry.probe && this.window.fallback)) await this.readAgain(room);
    if (isFirst) await this.announceProbe();
    if (isFirst) this.learn(this.window.input_tokens);
    this.fresh = fresh.length;
    const fits = this.surelyFits(fresh);
    this.uncounted = [...this.uncounted, ...fresh];
    if (fits) return;
    await this.countTail();
    if (this.hasTail && this.window.used_tokens + this.tail.tokens > this.available()) await this.cut();
  }

  private async announceProbe(): Promise<void> {
    const { client, id } = this.context;
    const skipping = await announceProbe({ http: client.http, id }, this.window, this.retry);
    if (!skipping) return;
    this.retry = skipping;
    await this.readAgain(this.room);
  }

  /**
   * Whether the request fits the model's context even at one token per byte. If so, the server need not be asked for an
   * exact count.
   */
  private surelyFits(fresh: ModelMessage[], bill = 0): boolean {
    const atMost = (messages: ModelMessage[]) => {
      const { text, tokens } = this.measure(messages);
      return new TextEncoder().encode(text).length + tokens;
    };
    const { used_tokens, reserved_tokens = 0 } = this.window;
    return (
      Math.max(used_tokens + this.tail.tokens + atMost(this.uncounted), bill - reserved_tokens) + atMost(fresh) <=
      this.available()
    );
  }

  private async countTail(): Promise<void> {
    this.tail.tokens += await this.count(this.uncounted);
    this.uncounted = [];
  }

  private read(query: RequestOptions): Promise<NextRequest> {
    return this.retryAfterOutage(() => this.context.read({ ...query, ...this.retry }, this.tools));
  }

  /**
   * Runs a read. After a transient failure, waits until the server is reachable again, and repeats the read once. The
   * reply can survive such an outage, because the code that stores its chunks also waits for the server.
   */
  private async retryAfterOutage<T>(read: () => Promise<T>): Promise<T> {
    try {
      return await read();
    } catch (error) {
      if (isFinal(error)) throw error;
      await this.context.client.http.json("GET", path(this.context.id), undefined, { patience: OUTLASTS_OUTAGE });
      return read();
    }
  }

  /**
   * The tools passed to `turn`, plus the tools passed directly to `streamText`, such as tools that are created inside
   * `createUIMessageStream`.
   */
  get tools(): Tools {
    return { ...this.context.options.tools, ...this.call.tools };
  }

  /** Returns a digest of the prompt's prefix: the instructions, the tools and the window of stored messages. */
  private prefix(): string {
    return digest([this.room.instructions, this.room.tools, this.window.request]);
  }

  /**
   * Records that the prompt's prefix (instructions, tools or stored messages) has changed during the run. If the
   * model's signed reasoning is valid only after the original prefix, also removes the reasoning of this run's earlier
   * steps. The server does the same for stored messages.
   */
  private async notePrefixChanged(): Promise<void> {
    this.hasChanged = true;
    const { client, id } = this.context;
    // Look up the reasoning rules by the model name in the provider's response. The request may have used an alias, and
    // the server does not learn the real name until a reply is stored.
    const model = this.window.roles === "joined" ? this.servedBy : undefined;
    const { binds_reasoning } = model
      ? await this.retryAfterOutage(() => client.window(id, { model, at_version: 0 }))
      : this.window;
    if (binds_reasoning) this.tail.messages = withoutReasoning(this.tail.messages);
  }

  /** The model's name in the last response, if it differs from the name in the request. */
  private get servedBy(): string | undefined {
    const named = this.results.at(-1)?.response?.modelId;
    return named === this.room.model ? undefined : named;
  }

  private async attempt(): Promise<Attempt> {
    await this.countTail();
    return { receipt: this.window.receipt, added_tokens: Math.ceil(this.tail.tokens) || undefined };
  }

  private async refit({ query, overflow, wasProbe }: Recovery): Promise<void> {
    this.rejected = overflow || wasProbe ? undefined : (this.rejected ?? { window: this.window, retry: this.retry });
    this.retry = query;
    if (overflow) this.limit = overflow.max_tokens;
    await this.readAgain(this.room);
    // Set the query parameter `retry` to the new window's receipt, so that the server simplifies later windows of this
    // run in exactly the same way (with the same fallback step).
    if (query.retry && !wasProbe) this.retry = { ...query, retry: this.window.receipt };
    if (overflow && this.hasTail) await this.cut();
  }

  /**
   * Shortens a rejected request that exceeds `liftedLimit`, the size limit suspected from an earlier rejection. Returns
   * `undefined` if the request is within that limit, or if the first retry that the server advises has not been tried.
   */
  private async withinLiftedLimit(instructions: Step["instructions"], isAdvised: boolean): Promise<Prompt | undefined> {
    const { liftedLimit = Infinity, rejected } = this;
    const tokens = (this.window.reserved_tokens ?? 0) + this.window.used_tokens + this.tail.tokens;
    if ((isAdvised && !rejected) || liftedLimit >= Math.min(tokens, this.limit)) return undefined;
    this.window = rejected?.window ?? this.window;
    this.retry = rejected?.retry ?? this.retry;
    this.rejected = undefined;
    this.limit = liftedLimit;
    await this.cut();
    return this.prompt(instructions);
  }

  /**
   * Yields requests in which the messages of this run's earlier steps are increasingly simplified. These requests are
   * the last resort: simplifying the stored messages has not helped, so this run's messages may cause the rejection.
   */
  private *withPlainerTail(instructions: Step["instructions"]): Generator<Prompt, void> {
    for (const messages of plainerForms(this.tail.messages)) {
      this.window = this.rejected?.window ?? this.window;
      this.retry = this.rejected?.retry ?? this.retry;
      this.tail = { ...this.tail, messages };
      this.reducedSteps = this.results.length;
      this.isPlain = true;
      this.hasChanged = true;
      yield this.prompt(instructions);
    }
  }

  private async readAgain(room: Room): Promise<void> {
    const before = this.results.length > 0 && this.prefix();
    // Once this run has generated messages, read the window at the same chat version as before, so that no newly stored
    // message appears between the window and the generated messages.
    this.window = await this.read({ ...room, at_version: this.hasTail ? this.window.version : undefined });
    this.room = room;
    if (before && this.prefix() !== before) await this.notePrefixChanged();
  }

  /**
   * Calibrates the token estimates against `bill`, the input tokens that the provider reported for a step. A figure
   * above the context size is ignored, because it must be the sum of several requests. Estimates are never scaled down,
   * because a low figure may exclude cached tokens.
   */
  private learn(bill?: number): void {
    if (bill === undefined || bill > this.context.options.context_tokens) return;
    const { used_tokens, reserved_tokens = 0 } = this.window;
    const counted = used_tokens + reserved_tokens + this.tail.tokens;
    const ratio = Math.min(RATIO_MAX, Math.max(1, bill / counted));
    this.scale = { ratio, unseen: Math.max(0, bill - ratio * counted) };
  }

  /** Returns how many estimated tokens the stored messages and this run's own messages may use together. */
  private available(): number {
    const { context_tokens } = this.context.options;
    const { output_tokens = Math.min(OUTPUT_TOKENS_MAX, context_tokens / 4) } = this.room;
    const input = CONTEXT_SHARE * context_tokens - output_tokens;
    return Math.min(this.limit, (input - this.scale.unseen) / this.scale.ratio) - (this.window.reserved_tokens ?? 0);
  }

  /**
   * Makes the request fit the context. First tries to shrink the window of stored messages to between a quarter and a
   * half of the available tokens. Then shortens the messages of this run's earlier steps, if they still do not fit.
   */
  private async cut(): Promise<void> {
    const available = this.available();
    await this.shrinkWindow(Math.min(available / 2, Math.max(available / 4, available - this.tail.tokens)));
    await this.notePrefixChanged();
    const left = available - this.window.used_tokens;
    const messages =
      this.tail.tokens > left
        ? await shortenTo(left, this.tail.messages, (part) => this.count(part))
        : this.tail.messages;
    if (messages !== this.tail.messages) {
      const newest = this.tail.messages.filter(({ role }) => role === "assistant").at(-1);
      const isNewestWhole = newest !== undefined && messages.includes(newest);
      this.reducedSteps = Math.max(this.reducedSteps, this.results.length - Number(isNewestWhole));
    }
    this.tail = { ...this.tail, messages, tokens: await this.count(messages) };
  }

  /**
   * Reads a smaller window of stored messages, with a budget of `tokens` but at least an eighth of the current size.
   * Raises the budget while the server rejects it as too small, or shortens more user messages than before. Keeps the
   * current window if no smaller budget works.
   */
  private async shrinkWindow(tokens: number): Promise<void> {
    const { used_tokens, reserved_tokens = 0, version } = this.window;
    for (let budget = Math.max(tokens, used_tokens / 8); budget < used_tokens; budget *= 1.25) {
      const context_tokens = Math.ceil((budget + reserved_tokens) / CONTEXT_SHARE);
      const window = await this.read({ ...this.room, context_tokens, output_tokens: 0, at_version: version }).catch(
        (error) => (isRefused(error, "over_budget") ? undefined : Promise.reject(error)),
      );
      if (window && shortenedUserMessages(window) <= shortenedUserMessages(this.window)) {
        this.window = window;
        return;
      }
    }
  }

  /** Asks the server to count the tokens of messages, by sending their text as the instructions of an empty window. */
  private async count(messages: ModelMessage[]): Promise<number> {
    if (messages.length === 0) return 0;
    const { text, tokens } = this.measure(messages);
    const query = {
      model: this.room.model,
      instructions: text.slice(0, COUNT_CHARACTERS_MAX),
      context_tokens: COUNT_TOKENS_MAX,
      at_version: 0,
    };
    const { reserved_tokens = 0 } = await this.retryAfterOutage(() =>
      this.context.client.window(this.context.id, query),
    );
    return reserved_tokens * Math.max(1, text.length / COUNT_CHARACTERS_MAX) + tokens;
  }

  /** Returns the text to count, and the estimated tokens of the rest: files, delimiters and excerpts of other chats. */
  private measure(all: ModelMessage[]): { text: string; tokens: number } {
    const messages = withoutCallsOfCode(all);
    const references = referencesIn(messages, this.isPlain);
    const { text, files } = contentOf(
      references.length > 0 ? withReplaced(messages, this.isPlain, () => "") : messages,
    );
    const excerpts = references.reduce((sum, reference) => sum + statedTokens(reference), 0);
    return { text, tokens: excerpts + files * FILE_TOKENS + messages.length * MESSAGE_TOKENS };
  }
}
