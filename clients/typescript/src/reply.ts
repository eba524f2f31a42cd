// Writes a model's stream to a reply. Writing runs in the background, whether or not anybody reads along.

import { chunkEncoder } from "./data/json.js";
import { Reader, readerOf, Stream } from "./data/streams.js";
import {
  Http,
  isFinal,
  isRefused,
  path,
  RetryBudget,
  queryString,
  randomId,
  Refused,
  segment,
  sleep,
} from "./http/transport.js";
import type { Receipts } from "./model-call/receipts.js";
import { Caller, recovering, Recovery } from "./model-call/recovery.js";
import { labelOf, withoutQuotes } from "./recall/quotes.js";
import type { IfReplying, Metadata, Outcome, ReplyFormat } from "./types.js";

/** Keeps a silent reply open. With a short `idle_seconds`, heartbeats come six times in that. */
const HEARTBEAT_MAX_MS = 5_000;
/** Between attempts of the long poll, and the time that it gets to complete after the reply. */
const POLL_MS = 1_000;
/** The server's default. */
const IDLE_SECONDS = 30;
/** After an election or a restart, the server counts a writer's silence anew. */
const RECOVERY_MS = 30_000;
const ATTEMPT_MAX_MS = 5_000;
/** A request takes no further chunk beyond either bound. */
const BATCH_CHUNKS_MAX = 500;
const BATCH_CHARACTERS_MAX = 250_000;
const ERROR_CHARACTERS_MAX = 2_000;

/** The stream of a provider's SDK, or a function that calls the model once the reply has begun. */
export type Source<T> = Stream<T> | ((signal: AbortSignal) => Stream<T> | PromiseLike<Stream<T>>);

export interface ReplyOptions {
  /** The ID by which others can follow or stop the reply. The default is random. */
  id?: string | undefined;
  /** The format of the stream's chunks. The default is the handle's `format`, or else `text`. */
  format?: ReplyFormat | undefined;
  /** The metadata of the message that the reply becomes. Empty by default. */
  metadata?: Metadata | undefined;
  /**
   * What to do if another reply is open: throw `replying` (`reject`, the default), `stop` that reply first, or
   * `proceed` alongside it.
   */
  if_replying?: IfReplying | undefined;
  /** Throws `conflict` unless the conversation is at this version. Not checked by default. */
  if_version?: number | undefined;
  /**
   * The server ends the reply if it hears nothing from this process for this many seconds, from 5 to 600. Heartbeats
   * cover a slow model. The default is 30.
   */
  idle_seconds?: number | undefined;
  /**
   * The minimum milliseconds between two writes of chunks, for hosts that limit outgoing requests. It is capped at half
   * of `idle_seconds`. The default is 0.
   */
  batch_ms?: number | undefined;
  /**
   * The token estimator for the new messages, such as `anthropic:claude-sonnet-4-5`. By default, the handle's `model`
   * selects it, or else the server.
   */
  estimator?: string | undefined;
  /** Continues the open reply with this `id`, whose previous writer can then write no more. The default is `false`. */
  take_over?: boolean | undefined;
  /**
   * Like `take_over`, but for a new model call, whose output replaces the unfinished output. The default is `false`.
   */
  restart?: boolean | undefined;
  /**
   * The seq of an AI SDK message that the reply extends, for example after an approval. By default, the reply becomes a
   * new message.
   */
  continues?: number | undefined;
  /** @internal Chooses the chunks that do not wait for their batch. By default, only the first. */
  isUrgent?: ((chunk: any) => boolean) | undefined;
}

/** @internal The requests that the reply's conversation has made. */
export interface Requests {
  receipts: Receipts;
  caller: Caller;
}

/**
 * A reply that this process writes. Iterate it to receive the model's chunks once they are stored. Leaving the loop
 * does not stop the reply.
 */
export class Reply<T> implements AsyncIterable<T> {
  /** Receipts take a number like any chunk, but readers get only the model's. */
  private readonly chunks: (T | undefined)[] = [];
  /** The JSON of the chunks after the `stored` ones. */
  private readonly unsent: string[] = [];
  private stored = 0;
  private readonly model = new AbortController();
  private modelEnd?: { failed: boolean; error?: unknown };
  private readonly sleepers = new Set<() => void>();
  /** @internal */
  readonly outcome: Promise<Outcome>;
  /** When the next write is due, if that is before the end of its batch. */
  private dueAt = Infinity;
  /** Requests that must not overlap with a write of chunks. */
  private readonly steps: (() => Promise<void>)[] = [];
  /** Whether the model may have got excerpts of other chats, which its errors may quote. */
  private mayQuote: boolean;
  private queued = 0;
  private isOver = false;
  private isObserved = false;
  /** @internal Resolves when nothing is left to write, and never rejects. */
  readonly settled: Promise<void>;

  /** @internal */
  static async begin<T>(
    http: Http,
    conversation: string,
    source: Source<T>,
    options: ReplyOptions,
    requests: Requests,
  ): Promise<Reply<T>> {
    const { id = randomId(), batch_ms = 0, isUrgent, ...body } = options;
    const idleMs = 1000 * (options.idle_seconds ?? IDLE_SECONDS);
    // A silent node must be left while there is time to reach another.
    const patience = { totalMs: idleMs + RECOVERY_MS, attemptMs: Math.min(ATTEMPT_MAX_MS, idleMs / 4) };
    try {
      const url = path(conversation, `/replies/${segment(id)}`);
      const put = (body: object) => http.json<{ writer?: string; next: number }>("PUT", url, body);
      let begun = await put(body);
      // Nobody else knows a random ID, so it was our own first response that got lost.
      if (begun.writer === undefined && options.id === undefined) begun = await put({ ...body, take_over: true });
      if (begun.writer === undefined) throw new Refused(409, "exists", `reply ${id} has begun before`);
      const batches = {
        ms: Math.min(batch_ms, idleMs / 2),
        heartbeatMs: Math.min(HEARTBEAT_MAX_MS, idleMs / 6),
        isUrgent,
      };
      return new Reply(
        id,
        http,
        patience,
        batches,
        conversation,
        options.format,
        url,
        begun.writer,
        begun.next,
        source,
        requests,
      );
    } catch (error) {
      if (typeof source !== "function") readerOf(source).close();
      throw error;
    }
  }

  private constructor(
    readonly id: string,
    private readonly http: Http,
    private readonly patience: RetryBudget,
    private readonly batches: { ms: number; heartbeatMs: number; isUrgent?: (chunk: T) => boolean },
    private readonly conversation: string,
    private readonly format: ReplyFormat | undefined,
    private readonly url: string,
    private writer: string,
    private next: number,
    source: Source<T>,
    requests: Requests,
  ) {
    const { others } = requests.caller;
    this.mayQuote = others.isOn;
    const unwatch = others.onExpansion(() => (this.mayQuote = true));
    void this.read(source, requests);
    const writing = new AbortController();
    const watched = this.abortWhenEnded(writing.signal);
    this.outcome = this.write().finally(() => {
      this.isOver = true;
      unwatch();
      // The end also completes the long poll. Aborting that would cost its connection.
      const timer = setTimeout(() => writing.abort(), POLL_MS);
      void watched.then(() => clearTimeout(timer));
      if (this.modelEnd === undefined) this.model.abort();
      this.notify();
    });
    this.settled = this.outcome.then(
      () => {},
      (error) => {
        if (!this.isObserved) console.warn(`fastpaca: reply ${id} failed:`, this.mayQuote ? labelOf(error) : error);
      },
    );
  }

  /** A signal for the model call. It is aborted if the reply fails, or is stopped before the model has finished. */
  get signal(): AbortSignal {
    return this.model.signal;
  }

  /** How many messages wait in the conversation's queue, as of the reply's last write or heartbeat. */
  get waiting(): number {
    return this.queued;
  }

  /**
   * Moves the queued messages into the transcript, and returns the seqs of those that await a reply. Call it between
   * two model calls. First append the finished tool calls and results, since the reply's output so far is discarded.
   */
  async takeQueued(): Promise<number[]> {
    await this.flush();
    return new Promise((resolve, reject) => {
      this.steps.push(() => this.takeBetweenRounds().then(resolve, reject));
      void this.settled.then(() => reject(new Refused(409, "reply_ended", "the reply has ended")));
      this.notify();
    });
  }

  private async takeBetweenRounds(): Promise<number[]> {
    const { http, id, patience } = this;
    const take = () =>
      http.json<{ seqs: number[] }>(
        "POST",
        path(this.conversation, "/queue/take", { reply: id, writer: this.writer }),
        undefined,
        { patience },
      );
    const { seqs } = await take().catch(async (error) => {
      if (!isRefused(error, "unsaved_output")) throw error;
      // The version rules out a new reply, which would begin if this one was forgotten.
      const restart = { format: this.format, restart: true, if_version: Number.MAX_SAFE_INTEGER };
      ({ writer: this.writer, next: this.next } = await http.json<{ writer: string; next: number }>(
        "PUT",
        this.url,
        restart,
        { patience },
      ));
      return take();
    });
    this.queued = 0;
    return seqs;
  }

  /** Resolves when the reply is in the log. If the model's stream threw, the reply fails and this throws too. */
  wait(): Promise<Outcome> {
    this.isObserved = true;
    return this.outcome;
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<T> {
    for (let at = 0; at < this.stored || !this.isOver;) {
      if (at === this.stored) await this.changed();
      else if (this.chunks[at++] !== undefined) yield this.chunks[at - 1] as T;
    }
    await this.wait();
  }

  /** @internal Resolves when the chunks that were read so far are stored. Rejects if the reply has ended. */
  async flush(): Promise<void> {
    const count = this.chunks.length;
    if (this.stored < count) this.dueAt = 0;
    this.notify();
    while (this.stored < count && !this.isOver) await this.changed();
    if (this.signal.aborted) throw this.signal.reason;
    if (this.isOver) throw new Error("the reply has ended");
  }

  private notify(): void {
    for (const wake of this.sleepers) wake();
  }

  /** Resolves at the next `notify`, or after `ms`. An `AbortSignal` would build an exception for each chunk. */
  private changed(ms = this.batches.heartbeatMs): Promise<void> {
    return new Promise((resolve) => {
      const wake = () => {
        clearTimeout(timer);
        this.sleepers.delete(wake);
        resolve();
      };
      const timer = setTimeout(wake, ms);
      this.sleepers.add(wake);
    });
  }

  private async read(source: Source<T>, { receipts, caller }: Requests): Promise<void> {
    const encode = chunkEncoder();
    // A generator makes its request only when it is read, so the receipt is taken at an attempt's first chunk or error.
    let attempt: { receipt?: string } | undefined;
    // An attempt that has made no request must not be taken for an earlier one.
    const recovery = new Recovery(caller, () => (attempt && !attempt.receipt ? {} : { receipt: receipts.newest }));
    const open = async (): Promise<Reader<T>> => {
      attempt = undefined;
      this.signal.throwIfAborted();
      receipts.retry = typeof source === "function" ? recovery.query : undefined;
      recovery.isInFunction = true;
      const stream = readerOf(typeof source === "function" ? await source(this.signal) : source);
      recovery.isInFunction = false;
      if (this.signal.aborted) stream.close();
      this.signal.addEventListener("abort", stream.close);
      return stream;
    };
    const shouldRetry = async (error: unknown) => {
      attempt ??= { receipt: receipts.take() };
      // A write between the attempt's start and its read has cleared the query, and must not be repeated.
      const request = receipts.repeatable?.query === recovery.query ? receipts.repeatable : undefined;
      return (await recovery.shouldRetry(error, request?.given)) && request !== undefined;
    };
    try {
      const stream = await recovering(open, recovery, shouldRetry);
      for (let step = await stream.next(); !step.done && !this.signal.aborted; step = await stream.next()) {
        if (attempt === undefined) {
          attempt = { receipt: receipts.take() };
          if (attempt.receipt) this.add(encode({ fastpaca_receipt: attempt.receipt }));
        }
        const chunk = this.mayQuote ? withoutQuotes(step.value) : step.value;
        // Encoded immediately, since some SDKs change a chunk after yielding it.
        this.add(encode(this.format === "openai-responses" ? withoutInstructions(chunk) : chunk), chunk);
      }
      if (!this.signal.aborted) this.modelEnd = { failed: false };
    } catch (error) {
      if (!this.signal.aborted) this.modelEnd = { failed: true, error };
      // The model may still be running, if it was one of its chunks that failed.
      this.model.abort();
    }
    this.notify();
  }

  private add(json: string, chunk?: T): void {
    this.unsent.push(json);
    this.chunks.push(chunk);
    if (chunk !== undefined && this.batches.isUrgent?.(chunk)) this.dueAt = 0;
    this.notify();
  }

  /** Learns of a stop immediately, so that no tool starts after it. A write would tell only a heartbeat later. */
  private async abortWhenEnded(signal: AbortSignal): Promise<void> {
    while (!this.isOver) {
      const response = this.http.open(`${this.url}?wait=60`, { signal });
      const status = await response.then(async (it) => (await it.json()).status).catch(() => undefined);
      if (status === undefined) await sleep(POLL_MS, signal);
      else if (status !== "open") break;
    }
    if (this.modelEnd === undefined) this.model.abort();
    this.notify();
  }

  private async write(): Promise<Outcome> {
    try {
      const { failed, error } = await this.writeChunks().catch((error) => {
        if (!isFinal(error) || isRefused(error, "reply_ended", "taken_over")) throw error;
        // The server has rejected a chunk. Without an end, the reply would block its conversation.
        this.model.abort();
        return { failed: true, error };
      });
      const textOf = this.mayQuote ? labelOf : describe;
      const end = this.post<Outcome>("end", {}, failed ? { failed, error: textOf(error) } : { next: this.next });
      if (!failed) return await end;
      await end.catch(() => {});
      throw error;
    } catch (error) {
      if (!isRefused(error, "reply_ended")) throw error;
      this.model.abort();
      return this.http.json("GET", `${this.url}?wait=30`);
    }
  }

  /** Keeps one request in flight. What arrives meanwhile is the next batch. */
  private async writeChunks(): Promise<{ failed: boolean; error?: unknown }> {
    if (this.batches.isUrgent) await this.collect();
    for (let chunksMax = BATCH_CHUNKS_MAX; ;) {
      if (this.unsent.length + this.steps.length === 0 && this.modelEnd === undefined) await this.changed();
      await this.steps.shift()?.();
      if (this.unsent.length === 0 && this.modelEnd !== undefined) return this.modelEnd;
      const batch = this.nextBatch(chunksMax);
      const isAll = batch.length === this.unsent.length;
      if (isAll) this.dueAt = Infinity;
      try {
        this.queued =
          (await this.post<{ waiting?: number }>("chunks", { from: this.next }, `{"chunks":[${batch.join()}]}`))
            .waiting ?? 0;
      } catch (error) {
        if (batch.length <= 1 || !isRefused(error, "invalid_json", "invalid_request", "too_large")) throw error;
        // Smaller batches save the chunks before the one that is rejected.
        chunksMax = Math.ceil(batch.length / 2);
        continue;
      }
      this.unsent.splice(0, batch.length);
      this.next += batch.length;
      this.stored += batch.length;
      this.notify();
      if (isAll) await this.collect();
    }
  }

  /** Lets the next batch grow, unless something waits for it. */
  private async collect(): Promise<void> {
    const end = Date.now() + this.batches.ms;
    const leftMs = () => Math.min(end, this.dueAt) - Date.now();
    while (leftMs() > 0 && this.steps.length === 0 && !this.modelEnd && !this.signal.aborted)
      await this.changed(leftMs());
  }

  private nextBatch(chunksMax: number): string[] {
    let characters = 0;
    const isBeyond = (chunk: string, at: number) =>
      ((characters += chunk.length) > BATCH_CHARACTERS_MAX && at > 0) || at === chunksMax;
    const end = this.unsent.findIndex(isBeyond);
    return this.unsent.slice(0, end < 0 ? undefined : end);
  }

  private post<R>(route: string, query: object, body: object | string): Promise<R> {
    return this.http.json<R>("POST", `${this.url}/${route}${queryString({ writer: this.writer, ...query })}`, body, {
      patience: this.patience,
    });
  }
}

function describe(error: unknown): string {
  return (error instanceof Error ? error.message : String(error)).slice(0, ERROR_CHARACTERS_MAX);
}

/** Removes the instructions that OpenAI's Responses API echoes. They may contain notes that no erasure would reach here. */
function withoutInstructions(chunk: any): unknown {
  return chunk?.response?.instructions ? { ...chunk, response: { ...chunk.response, instructions: null } } : chunk;
}
