// Fits each step of a run to the model's context. The server fits the log. The steps so far are not in it until the
// reply ends, so they are counted and shortened here.

import type { Fastpaca } from "../client.js";
import { isRefused } from "../http.js";
import type { NextRequest, Room, WindowOptions } from "../types.js";
import type { Bill } from "./metadata.js";
import { Prompt, promptOf, shortenedUserMessages } from "./request.js";
import { Call, contentOf, roomOf } from "./room.js";
import { shortenTo, withoutBoundReasoning } from "./shorten.js";

/** The server's margin and default for the output. */
const CONTEXT_SHARE = 0.95;
const OUTPUT_TOKENS_MAX = 4_096;
/** More than this between a bill and our count is not the tokenizer, but something unseen, such as a linked file. */
const RATIO_MAX = 2;
/** A context in which anything fits, to have it counted. */
const COUNT_TOKENS_MAX = 1e9;
/** A longer text could exceed the server's limit for a body, so its count is extrapolated. */
const COUNT_CHARACTERS_MAX = 1_000_000;
/** Until a bill tells more, a file counts as a large image, and a message's delimiters as those of a tool call. */
const FILE_TOKENS = 1_600;
const MESSAGE_TOKENS = 10;

export interface StepsOptions extends Call, Pick<Callbacks, "prepareStep"> {
  context_tokens: number;
  output_tokens?: number;
}

export interface Callbacks {
  onStart?: (call: any) => void;
  prepareStep?: (step: any) => any;
}

export class Steps {
  /** That of the last step. Summaries are planned for it. */
  room: Room = {};
  private window!: NextRequest;
  private call: Call;
  /** The SDK's list of finished steps, which it extends. */
  private results: any[] = [];
  /** The application's own messages before and after the window. Absent if it has rewritten the messages. */
  private added?: [any[], any[]];
  /** The JSON of the messages that the application was given. */
  private given: string[] = [];
  /** The messages of this run as they were last sent, their count, and how many of the SDK's they stand for. */
  private run = { messages: [] as any[], tokens: 0, taken: 0 };
  /** A bill is about `ratio` times our count, plus `unseen`. */
  private scale = { ratio: 1, unseen: 0 };
  private firstReserved?: number;

  constructor(
    private readonly client: Fastpaca,
    private readonly id: string,
    private readonly options: StepsOptions,
    private readonly read: (query: WindowOptions) => Promise<NextRequest>,
  ) {
    this.call = options;
  }

  /** Reads a window for what is known before the call. The SDK needs its approvals, and reports the rest to the callbacks. */
  async request(): Promise<Prompt & Callbacks> {
    this.room = await this.roomOf(this.options);
    this.window = await this.read(this.room);
    const { messages } = promptOf(this.window);
    this.given = messages.map((message) => JSON.stringify(message));
    const { instructions: system } = this.options;
    const callbacks: Callbacks = { onStart: (call) => void (this.call = call), prepareStep: (step) => this.prepare(step) };
    return { ...(system && { system }), messages: [...messages], allowSystemInMessages: true, ...callbacks };
  }

  /** That of the first step, once it has ended. Only its request was made from the log alone. */
  get bill(): Bill | undefined {
    const billed_tokens = billed(this.results[0]);
    return billed_tokens && this.firstReserved !== undefined ? { billed_tokens, reserved_tokens: this.firstReserved } : undefined;
  }

  private async prepare(step: any): Promise<object | undefined> {
    if (step.stepNumber === 0) this.begin(step);
    const own = await this.options.prepareStep?.(step);
    if (own?.messages) this.added = undefined;
    if (this.added === undefined) return own;
    const [before, after] = this.added;
    const overrides = Object.fromEntries(Object.entries(own ?? {}).filter(([, value]) => value != null));
    const call = { ...this.call, ...step, instructions: own?.system ?? step.instructions, ...overrides };
    await this.fit(await this.roomOf(call), step.responseMessages);
    return { ...own, messages: [...before, ...withBreakpoint(promptOf(this.window), after, this.run.messages)] };
  }

  private async roomOf(call: Call): Promise<Room> {
    const { context_tokens, output_tokens = call.maxOutputTokens } = this.options;
    return { ...await roomOf(call, this.added?.flat()), context_tokens, output_tokens };
  }

  private begin({ steps, initialMessages }: any): void {
    [this.results, this.run] = [steps, { messages: [], tokens: 0, taken: 0 }];
    const sent = initialMessages.map((message: unknown) => JSON.stringify(message));
    const start = sent.indexOf(this.given[0]);
    const isIntact = this.given.every((message, at) => message === sent[start + at]);
    this.added = isIntact ? [initialMessages.slice(0, start), initialMessages.slice(start + this.given.length)] : undefined;
    if (!isIntact) this.client.http.warnOnce("the messages of `request` were changed, so its steps are not fitted to the context.");
  }

  private async fit(room: Room, responses: any[]): Promise<void> {
    const isFirst = this.results.length === 0;
    if (!isFirst) this.learn(billed(this.results.at(-1)));
    if (JSON.stringify(room) !== JSON.stringify(this.room)) {
      // Nothing may come between the window and this run's messages.
      this.window = await this.read({ ...room, at_version: responses.length > 0 ? this.window.version : undefined });
      this.room = room;
    }
    if (isFirst) this.learn(this.window.input_tokens);
    if (responses.length === 0) {
      this.firstReserved = this.window.reserved_tokens;
      return;
    }
    const fresh = responses.slice(this.run.taken);
    this.run = { messages: [...this.run.messages, ...fresh], tokens: this.run.tokens + await this.count(fresh), taken: responses.length };
    if (this.window.used_tokens + this.run.tokens > this.available()) await this.cut();
  }

  /** A bill above the context cannot be that of one request, and one below our count may lack the cached tokens. */
  private learn(bill?: number): void {
    if (bill === undefined || bill > this.options.context_tokens) return;
    const { used_tokens, reserved_tokens = 0 } = this.window;
    const counted = used_tokens + reserved_tokens + this.run.tokens;
    const ratio = Math.min(RATIO_MAX, Math.max(1, bill / counted));
    this.scale = { ratio, unseen: Math.max(0, bill - ratio * counted) };
  }

  /** For the window and the run together, as we count. */
  private available(): number {
    const { context_tokens } = this.options;
    const { output_tokens = Math.min(OUTPUT_TOKENS_MAX, context_tokens / 4) } = this.room;
    const input = CONTEXT_SHARE * context_tokens - output_tokens;
    return (input - this.scale.unseen) / this.scale.ratio - (this.window.reserved_tokens ?? 0);
  }

  /** Older turns give way first, and are left a half to a quarter of the room. */
  private async cut(): Promise<void> {
    const available = this.available();
    await this.shrinkWindow(Math.min(available / 2, Math.max(available / 4, available - this.run.tokens)));
    const left = available - this.window.used_tokens;
    const kept = withoutBoundReasoning(this.run.messages);
    const messages = this.run.tokens > left ? await shortenTo(left, kept, (part) => this.count(part)) : kept;
    this.run = { ...this.run, messages, tokens: await this.count(messages) };
  }

  /** The window gets more than these tokens if its task or its pinned messages need that to stay whole. */
  private async shrinkWindow(tokens: number): Promise<void> {
    const { used_tokens, reserved_tokens = 0, version } = this.window;
    for (let budget = Math.max(tokens, used_tokens / 8); budget < used_tokens; budget *= 1.25) {
      const context_tokens = Math.ceil((budget + reserved_tokens) / CONTEXT_SHARE);
      const window = await this.read({ ...this.room, context_tokens, output_tokens: 0, at_version: version })
        .catch((error) => (isRefused(error, "over_budget") ? undefined : Promise.reject(error)));
      if (window && shortenedUserMessages(window) <= shortenedUserMessages(this.window)) {
        this.window = window;
        return;
      }
    }
  }

  /** Counted as instructions, with the empty window of version 0. */
  private async count(messages: any[]): Promise<number> {
    if (messages.length === 0) return 0;
    const { text, files } = contentOf(messages);
    const query = { model: this.room.model, instructions: text.slice(0, COUNT_CHARACTERS_MAX), context_tokens: COUNT_TOKENS_MAX, at_version: 0 };
    const { reserved_tokens = 0 } = await this.client.window(this.id, query);
    return reserved_tokens * Math.max(1, text.length / COUNT_CHARACTERS_MAX) + files * FILE_TOKENS + messages.length * MESSAGE_TOKENS;
  }
}

/** The input of a step's request. With tools that the provider runs, the bill is for several requests. */
function billed(step: any): number | undefined {
  return step?.content.some((part: any) => part.providerExecuted) ? undefined : step?.usage.inputTokens || undefined;
}

/** Moves the policy's cache breakpoint from the end of the window to the end of the run. That of the first message stays. */
function withBreakpoint({ messages }: Prompt, after: any[], run: any[]): any[] {
  const all = [...messages, ...after, ...run];
  const last = messages.length - 1;
  const cacheControl = messages[last].providerOptions?.anthropic?.cacheControl;
  const set = (at: number, cacheControl?: object) => {
    const { providerOptions } = all[at];
    all[at] = { ...all[at], providerOptions: { ...providerOptions, anthropic: { ...providerOptions?.anthropic, cacheControl } } };
  };
  if (cacheControl && run.length > 0) {
    if (messages.findIndex(({ role }) => role !== "system") < last) set(last);
    set(all.length - 1, cacheControl);
  }
  return all;
}
