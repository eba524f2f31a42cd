// Stores a model's stream on the server as a reply. Writing runs in the background, whether or not the application
// iterates over the chunks.

import { chunkEncoder } from "./data/json.js";
import { rejectNarrowing } from "./data/options.js";
import { Reader, readerOf, Stream } from "./data/streams.js";
import { DueTurn, dueTurn } from "./due-turn.js";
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

/**
 * The default interval between heartbeats, which keep a reply open while the model is silent. If `idle_seconds` is
 * below 30, the interval is a sixth of `idle_seconds`. Any `batch_ms` is added to the interval.
 */
const HEARTBEAT_MAX_MS = 5_000;
/**
 * The pause before retrying a failed long poll of the reply's status, which detects that the reply was stopped. The
 * same duration limits how long that poll may stay open after the reply has ended.
 */
const POLL_MS = 1_000;
/** The server's default for `idle_seconds`. */
const IDLE_SECONDS = 30;
/**
 * How much longer than `idle_seconds` a write is retried. The reply may still be open by then, because the server
 * resets its idle timer after an election or a restart.
 */
const RECOVERY_MS = 30_000;
const ATTEMPT_MAX_MS = 5_000;
/** The most chunks and characters in one write. A single chunk that exceeds the character limit is sent alone. */
const BATCH_CHUNKS_MAX = 500;
const BATCH_CHARACTERS_MAX = 250_000;
const ERROR_CHARACTERS_MAX = 2_000;

/** The stream of a provider's SDK, or a function that calls the model once the reply has begun. */
export type Source<T> = Stream<T> | ((signal: AbortSignal) => Stream<T> | PromiseLike<Stream<T>>);

export interface ReplyOptions {
  /** The reply's ID, with which other clients can follow or stop the reply. The default is a random ID. */
  id?: string | undefined;
  /**
   * The format of the stream's chunks. The default is the `format` passed to `conversation()`, or `text` (plain
   * strings) if none was passed.
   */
  format?: ReplyFormat | undefined;
  /** The metadata of the message that the reply becomes. Empty by default. */
  metadata?: Metadata | undefined;
  /**
   * What to do if another reply is still streaming. `reject` (the default) throws the error `replying`, `stop` stops
   * the other reply first, and `proceed` lets both replies run at once.
   */
  if_replying?: IfReplying | undefined;
  /** Throws `conflict` unless the conversation is at this version. Not checked by default. */
  if_version?: number | undefined;
  /**
   * Throws `moved_on` if the transcript has changed since this version. Unlike `if_version`, it allows notes, metadata
   * and summaries. Not checked by default.
   */
  if_transcript?: number | undefined;
  /**
   * The server ends the reply as abandoned if it receives nothing from this process for this many seconds, from 5 to
   * 600. The client sends heartbeats automatically, so a slow model does not cause this timeout. The default is 30. Any
   * reply is also abandoned after one hour.
   */
  idle_seconds?: number | undefined;
  /**
   * Lets a worker (`work`) continue the turn if this process dies. The turn is `failed` once it has lost this many
   * workers, from 1 to 20. Pass it with every reply of the turn. If a lost worker was running tools, the next reply
   * throws `awaiting_results`: append results for its `tool_call_ids`, and reply again. The default is the value of
   * `work` in its handler. Otherwise nobody continues the turn.
   */
  attempts?: number | undefined;
  /**
   * With `attempts`: how many seconds may pass between the end of a reply with tool calls and the next reply, before
   * this worker counts as lost. From 5 to 3,600. The default is the value of `work` in its handler. Otherwise the turn
   * waits for the results indefinitely, as for a human.
   */
  tool_seconds?: number | undefined;
  /**
   * How many milliseconds to collect chunks between two writes to the server, capped at half of `idle_seconds`. Raise
   * it if your host limits the number of outgoing requests. The default is 0, which writes chunks as soon as possible.
   */
  batch_ms?: number | undefined;
  /**
   * How the reply's tokens are counted, such as `anthropic:claude-sonnet-4-5`. If the `Chat` has a Claude or Gemini
   * `model`, the default is that model's estimator. Otherwise it is the server's configured estimator.
   */
  estimator?: string | undefined;
  /**
   * Takes over writing the open reply with this `id`, and continues after its stored chunks. The server rejects further
   * writes from the previous writer. The default is `false`, so beginning the same reply again throws.
   */
  take_over?: boolean | undefined;
  /**
   * Takes over the open reply with this `id` for a new model call, whose output replaces the reply's unfinished output.
   * Use this option when you retry a job. It has no effect if the reply is new. The default is `false`.
   */
  restart?: boolean | undefined;
  /**
   * The seq of an AI SDK message that the reply extends, for example after an approval. By default, the reply becomes a
   * new message.
   */
  continues?: number | undefined;
  /**
   * @internal Returns whether to write a chunk immediately, instead of waiting for `batch_ms`. By default, only the
   * reply's first write skips the wait.
   */
  isUrgent?: ((chunk: any) => boolean) | undefined;
}

/**
 * @internal The state of a `Chat` that a reply needs to record which model request produced it, and to retry a rejected
 * call.
 */
export interface Requests {
  receipts: Receipts;
  caller: Caller;
}

/**
 * A reply that this process writes. Iterate it to receive the model's chunks once they are stored. Leaving the loop
 * does not stop the reply.
 */
export class Reply<T> implements AsyncIterable<T> {
  /**
   * All chunks so far, in order. The receipt, which identifies the model's request, is also written to the server as a
   * chunk. Its entry here is `undefined`, so that iterating the reply yields only the model's chunks.
   */
  private readonly chunks: (T | undefined)[] = [];
  /** The chunks that the server has not confirmed yet, as JSON. */
  private readonly unsent: string[] = [];
  private stored = 0;
  private readonly model = new AbortController();
  private modelEnd?: { failed: boolean; error?: unknown };
  private readonly sleepers = new Set<() => void>();
  /** @internal */
  readonly outcome: Promise<Outcome>;
  /** The deadline for the next write: 0 to write immediately, or `Infinity` to wait until the batch interval ends. */
  private dueAt = Infinity;
  /** Pending requests, from `takeQueued`, that the write loop runs between two writes of chunks to avoid overlap. */
  private readonly steps: (() => Promise<void>)[] = [];
  /**
   * Whether the model may have received excerpts of other chats. If so, the provider's errors may quote the excerpts.
   */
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
    const due = dueTurn(conversation);
    const { attempts = due?.options.attempts, tool_seconds = due?.options.tool_seconds } = options;
    const { id = randomId(), batch_ms = 0, isUrgent, ...given } = options;
    const body = { ...given, attempts, tool_seconds, ...due?.conditionFor(given) };
    const idleMs = 1000 * (options.idle_seconds ?? IDLE_SECONDS);
    // Keep each attempt short, so that the writer can fail over to another node before the reply's idle timeout.
    const patience = { totalMs: idleMs + RECOVERY_MS, attemptMs: Math.min(ATTEMPT_MAX_MS, idleMs / 4) };
    try {
      const url = path(conversation, `/replies/${segment(id)}`);
      const put = (body: object) => http.json<{ writer?: string; next: number }>("PUT", url, body);
      let begun = await put(body);
      // Take over the reply if its random ID already exists. Nobody else knows the ID, so an earlier attempt of this
      // request began the reply, and its response was lost.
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
        { due, hasAttempts: attempts !== undefined },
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
    private readonly turn: { due?: DueTurn; hasAttempts: boolean },
  ) {
    const { others } = requests.caller;
    this.mayQuote = others.isOn;
    const unwatch = others.onExpansion(() => (this.mayQuote = true));
    void this.read(source, requests);
    const writing = new AbortController();
    const watched = this.abortWhenEnded(writing.signal);
    const written = this.write().then((outcome) => {
      turn.due?.noteEnd(outcome, outcome.finish_reason === "tool_calls");
      return outcome;
    });
    this.outcome = written.finally(() => {
      this.isOver = true;
      unwatch();
      // Give the long poll a moment to complete, as it does when the reply ends. Aborting the poll would close
      // a reusable connection.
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
    turn.due?.noteBegin(this.settled);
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
   * two model calls. First append the finished tool calls and results, since the reply's output so far is discarded,
   * even if the queue is empty.
   */
  async takeQueued(): Promise<number[]> {
    rejectNarrowing(arguments[0]);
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
      // Restart the reply to discard its output. If the server no longer knows the reply, this `PUT` would begin a new
      // one, so pass an impossible `if_version` to prevent that.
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

  /**
   * Resolves with the outcome once the reply has ended and is stored. Rejects if the model call threw an error, or if a
   * write to the server failed, as when another writer has taken over.
   */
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

  /**
   * Resolves at the next `notify`, or after `ms`. Avoids `AbortSignal`, because aborting would create an exception
   * object for each chunk.
   */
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
    // Holds the receipt that identifies the request of the current model call. The receipt is looked up only at the
    // call's first chunk or error, because a `source` that is a generator reads its request only once it is iterated.
    let attempt: { receipt?: string } | undefined;
    // Create the retry state, which reports errors to the server with the receipt (identifier) of the newest request.
    // Omit the receipt if this attempt read no request, so that its error is not blamed on an earlier request.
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
      // Retry only if the request was read with this attempt's `query`. If `source` wrote to the conversation before
      // reading its request, the write has cleared the query, and a retry would repeat that write.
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
        // Encode the chunk immediately, because some SDKs modify a chunk after yielding it.
        this.add(encode(this.format === "openai-responses" ? withoutInstructions(chunk) : chunk), chunk);
      }
      if (!this.signal.aborted) this.modelEnd = { failed: false };
    } catch (error) {
      if (!this.signal.aborted) this.modelEnd = { failed: true, error };
      // Abort the model call, which is still running if the error came from processing one of its chunks.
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

  /**
   * Long-polls the reply's status, and aborts the model call as soon as the reply ends, so that no tool starts after a
   * stop. Without this poll, the writer would learn of a stop only at its next write or heartbeat.
   */
  private async abortWhenEnded(signal: AbortSignal): Promise<void> {
    while (!this.isOver) {
      const response = this.http.open(`${this.url}?wait=60`, { signal });
      // The server forgets a reply when its conversation is erased.
      const status = await response
        .then(async (it) => (await it.json()).status)
        .catch((error) => (isRefused(error, "not_found", "erased") ? "erased" : undefined));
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
        // The server has rejected a chunk. End the reply as failed, because an open reply would block its conversation.
        this.model.abort();
        return { failed: true, error };
      });
      if (isRefused(error, "awaiting_results") && this.turn.hasAttempts && this.chunks.length === 0)
        throw await this.endOverLostCalls(error);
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

  /**
   * Ends a reply that could not call the model, because tool calls still await their results. A failure would end the
   * turn. An empty end leaves the turn to the caller, who can append the results. Returns the error for the caller.
   */
  private async endOverLostCalls(error: Refused): Promise<Refused> {
    const outcome = await this.post<Outcome>("end", {}, { events: [] });
    this.turn.due?.noteEnd(outcome, true);
    error.details.version = error.body.version = outcome.version;
    return error;
  }

  /**
   * Writes chunks until the model's stream ends, one request at a time. Chunks that arrive meanwhile form the next
   * batch.
   */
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
        // Retry with half the batch, so that the chunks before the rejected chunk are still stored.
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

  /**
   * Waits for the batch interval, so that more chunks accumulate. Returns early for an urgent chunk, a flush, a request
   * in `steps`, or the end of the model call.
   */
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

/**
 * Removes the instructions that OpenAI's Responses API echoes in its chunks. They may contain the application's notes
 * about a user, and erasing those notes would not remove a copy in the stored chunks.
 */
function withoutInstructions(chunk: any): unknown {
  return chunk?.response?.instructions ? { ...chunk, response: { ...chunk.response, instructions: null } } : chunk;
}
