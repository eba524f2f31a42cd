// Writes a model's stream to a reply. Writing runs in the background, whether or not anybody reads along.

import { encode, Http, isRefused, path, randomId, Refused, segment, sleep } from "./http.js";
import type { IfReplying, Metadata, Outcome, ReplyFormat } from "./types.js";

/** Keeps a silent reply open, and is how soon its writer notices a stop. */
const HEARTBEAT_MS = 1_000;
/** A request takes no further chunk beyond either bound. */
const BATCH_CHUNKS_MAX = 500;
const BATCH_CHARACTERS_MAX = 250_000;
const ERROR_CHARACTERS_MAX = 2_000;

type Stream<T> = AsyncIterable<T> | ReadableStream<T>;

/** The stream of a provider's SDK, or a function that calls the model once the reply has begun. */
export type Source<T> = Stream<T> | ((signal: AbortSignal) => Stream<T> | PromiseLike<Stream<T>>);

export interface ReplyOptions {
  /** Random by default. */
  id?: string;
  /** The conversation's format by default, or else `text`. */
  format?: ReplyFormat;
  /** For the event that the reply becomes. */
  metadata?: Metadata;
  if_replying?: IfReplying;
  if_version?: number;
  idle_seconds?: number;
  estimator?: string;
  /** Adds to the chunks of an open reply with this ID, and fences its writer. */
  take_over?: boolean;
  /** The same for a new model call, whose output replaces what was unfinished. */
  restart?: boolean;
  /** The seq of an AI SDK message that the reply continues. */
  continues?: number;
}

/** A reply that this process writes. Iterating it yields the model's chunks; leaving the loop stops nothing. */
export class Reply<T> implements AsyncIterable<T> {
  private readonly chunks: T[] = [];
  private unsent: string[] = [];
  private readonly model = new AbortController();
  private modelEnd?: { failed: boolean; error?: unknown };
  private changed = new AbortController();
  private readonly outcome: Promise<Outcome>;
  private isOver = false;
  private isObserved = false;
  /** @internal Resolves when nothing is left to write, and never rejects. */
  readonly settled: Promise<void>;

  /** @internal */
  static async begin<T>(http: Http, conversation: string, source: Source<T>, options: ReplyOptions): Promise<Reply<T>> {
    const { id = randomId(), ...body } = options;
    try {
      const url = path(conversation, `/replies/${segment(id)}`);
      const put = (body: object) => http.json<{ writer?: string; next: number }>("PUT", url, body);
      let begun = await put(body);
      // Nobody else knows a random ID, so it was our own first response that got lost.
      if (begun.writer === undefined && options.id === undefined) begun = await put({ ...body, take_over: true });
      if (begun.writer === undefined) throw new Refused(409, "exists", `reply ${id} has begun before`);
      return new Reply(id, http, url, begun.writer, begun.next, source);
    } catch (error) {
      if (typeof source !== "function") iterate(source).close();
      throw error;
    }
  }

  private constructor(
    readonly id: string,
    private readonly http: Http,
    private readonly url: string,
    private readonly writer: string,
    private next: number,
    source: Source<T>,
  ) {
    void this.read(source);
    this.outcome = this.write().finally(() => {
      this.isOver = true;
      if (this.modelEnd === undefined) this.model.abort();
      this.notify();
    });
    this.settled = this.outcome.then(() => {}, (error) => {
      if (!this.isObserved) console.warn(`fastpaca: reply ${id} failed:`, error);
    });
  }

  /** Aborted when the reply ends before the model does, as it does after a stop. */
  get signal(): AbortSignal {
    return this.model.signal;
  }

  /** Resolves when the reply is in the log. If the model's stream threw, the reply fails and this throws too. */
  wait(): Promise<Outcome> {
    this.isObserved = true;
    return this.outcome;
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<T> {
    for (let at = 0; at < this.chunks.length || !this.isOver; ) {
      if (at < this.chunks.length) yield this.chunks[at++];
      else await sleep(HEARTBEAT_MS, this.changed.signal);
    }
    await this.wait();
  }

  private notify(): void {
    this.changed.abort();
    this.changed = new AbortController();
  }

  private async read(source: Source<T>): Promise<void> {
    try {
      const stream = iterate(typeof source === "function" ? await source(this.signal) : source);
      if (this.signal.aborted) return stream.close();
      this.signal.addEventListener("abort", stream.close);
      for (let step = await stream.next(); !step.done && !this.signal.aborted; step = await stream.next()) {
        // Encoded immediately, since some SDKs change a chunk after yielding it.
        this.unsent.push(encode(step.value));
        this.chunks.push(step.value);
        this.notify();
      }
      this.modelEnd = { failed: false };
    } catch (error) {
      this.modelEnd = { failed: true, error };
    }
    this.notify();
  }

  /** Keeps one request in flight. What arrives meanwhile is the next batch. */
  private async write(): Promise<Outcome> {
    const post = <R>(route: string, body: object | string) => this.http.json<R>("POST", `${this.url}/${route}`, body);
    try {
      while (this.modelEnd === undefined || this.unsent.length > 0) {
        if (this.unsent.length === 0) await sleep(HEARTBEAT_MS, this.changed.signal);
        if (this.unsent.length === 0 && this.modelEnd !== undefined) break;
        const batch = this.takeBatch();
        await post(`chunks?writer=${this.writer}&from=${this.next}`, `{"chunks":[${batch.join()}]}`);
        this.next += batch.length;
      }
      const { failed, error } = this.modelEnd;
      const outcome = await post<Outcome>(`end?writer=${this.writer}`, { next: this.next, failed, error: failed ? describe(error) : undefined });
      if (failed) throw error;
      return outcome;
    } catch (error) {
      if (!isRefused(error, "reply_ended")) throw error;
      this.model.abort();
      return this.http.json("GET", `${this.url}?wait=30`);
    }
  }

  private takeBatch(): string[] {
    let characters = 0;
    const isBeyond = (chunk: string, at: number) =>
      ((characters += chunk.length) > BATCH_CHARACTERS_MAX && at > 0) || at === BATCH_CHUNKS_MAX;
    const end = this.unsent.findIndex(isBeyond);
    return this.unsent.splice(0, end < 0 ? this.unsent.length : end);
  }
}

/** An error's message, made safe to send: the server rejects half a character, and the reply would stay open. */
function describe(error: unknown): string {
  const message = error instanceof Error ? error.message : String(error);
  return new TextDecoder().decode(new TextEncoder().encode(message.slice(0, ERROR_CHARACTERS_MAX)));
}

function iterate<T>(stream: Stream<T>): { next(): Promise<IteratorResult<T, unknown>>; close(): void } {
  if ("getReader" in stream) {
    const reader = stream.getReader();
    return { next: () => reader.read() as Promise<IteratorResult<T>>, close: () => void reader.cancel().catch(() => {}) };
  }
  const iterator = stream[Symbol.asyncIterator]();
  const close = () => {
    // A generator's `return` waits for the next chunk. The streams of OpenAI and Anthropic can be aborted sooner.
    (stream as { controller?: AbortController }).controller?.abort?.();
    Promise.resolve(iterator.return?.()).catch(() => {});
  };
  return { next: () => iterator.next(), close };
}
