// One request whose response is a stream. The tab can end it at any time, whatever its connection does.

import type { UIMessage } from "ai";

import { lostConnection, whenAborted } from "./routes.js";

/** A connection that is slower counts as lost. */
const UPLOAD_CHARACTERS_PER_MS = 10;
/** After a stop, a stream may stay open until this long after its previous byte, but at least for `STOP_MIN_MS`. */
const STOP_MAX_MS = 5_000;
const STOP_MIN_MS = 1_500;

export class StreamRequest {
  state: "connecting" | "streaming" | "ended" = "connecting";
  /** When the last byte came, or the request began. */
  lastByteAt = Date.now();
  /** Whether the user has stopped the reply. */
  isStopped = false;
  /** How far the open reply was at the first poll since the last byte. */
  progress?: string;
  /** Whether the route is known to have the request. */
  hasArrived: boolean;
  hasStreamed = false;
  /** Whether any bytes of the response's body have arrived. */
  hasBytes = false;
  /** Whether the whole reply has arrived. The route may still write more, such as a title. */
  hasFinished = false;
  /** The ID of the message that the stream brings. */
  replyId?: string;
  /** How long the body may take. */
  uploadMs = 0;
  private readonly connection = new AbortController();
  private readonly aborted = whenAborted(this.connection.signal);
  // React Native's `abort` takes no reason.
  private reason?: Error;
  private stopTimer?: ReturnType<typeof setTimeout>;

  /** @param posted The last message of a request to `turn`. A line without one resumes a reply. */
  constructor(
    readonly posted: { message: UIMessage; isEdit: boolean } | undefined,
    private readonly onChange: () => void,
  ) {
    this.hasArrived = posted === undefined;
    this.aborted.catch(() => {});
  }

  get isUploading(): boolean {
    return this.state === "connecting" && !this.hasArrived;
  }

  /** Ends the line without an error, because the log has all that it would bring. */
  close(): void {
    this.abort(abortError());
  }

  /** Ends the line as a lost connection, which the page shows as an error. */
  lose(): void {
    this.abort(lostConnection());
  }

  /** Gives the stream a moment to deliver the end of a stopped reply. Then ends it, which frees even an offline page. */
  stop(): void {
    this.isStopped = true;
    const waitMs = Math.max(STOP_MIN_MS, this.lastByteAt + STOP_MAX_MS - Date.now());
    this.stopTimer ??= setTimeout(() => (this.isUploading ? this.lose() : this.close()), waitMs);
  }

  async open(init: RequestInit, send: (init: RequestInit) => Promise<Response>): Promise<Response> {
    this.uploadMs = uploadMs(String(init.body ?? ""));
    init.signal?.addEventListener("abort", () => this.close());
    try {
      const response = await this.unlessAborted(send({ ...init, signal: this.connection.signal }));
      if (!response.ok) return new Response(await this.unlessAborted(response.text()), response);
      if (response.status === 204 || !response.body) return response;
      const reader = response.body.getReader();
      const start = (stream: ReadableStreamDefaultController) => void this.pump(reader, stream);
      // This is all that the SDK reads. React Native's `Response` cannot take a stream.
      const { ok, status, headers } = response;
      return { ok, status, headers, body: new ReadableStream({ start, cancel: () => this.close() }) } as Response;
    } finally {
      if (this.state === "connecting") this.end();
    }
  }

  /** Also rejects if the application's `fetch`, `headers` or `body` ignores the signal. */
  unlessAborted<T>(work: Promise<T>): Promise<T> {
    return Promise.race([this.aborted, work]).catch((error) => Promise.reject(this.reason ?? error));
  }

  end(): void {
    this.state = "ended";
    clearTimeout(this.stopTimer);
    this.onChange();
  }

  /** Reads without waiting for the SDK, so that a slow `onToolCall` does not look like silence. */
  private async pump(reader: ReadableStreamDefaultReader, stream: ReadableStreamDefaultController): Promise<void> {
    this.state = "streaming";
    this.hasArrived = true;
    this.hasStreamed = true;
    this.recordActivity();
    this.onChange();
    // This ends a read that is waiting.
    this.aborted.catch(() => reader.cancel()).catch(() => {});
    try {
      for (let step = await reader.read(); !step.done; step = await reader.read()) {
        this.recordActivity();
        this.hasBytes = true;
        stream.enqueue(step.value);
      }
      if (this.reason) throw this.reason;
      stream.close();
    } catch (error) {
      stream.error(this.reason ?? error);
    }
    this.end();
  }

  private recordActivity(): void {
    this.lastByteAt = Date.now();
    this.progress = undefined;
  }

  private abort(reason: Error): void {
    this.reason ??= reason;
    this.connection.abort(reason);
  }
}

export function uploadMs(body: string): number {
  return body.length / UPLOAD_CHARACTERS_PER_MS;
}

/** The SDK takes an `AbortError` for the user's wish, and shows no error. */
export function abortError(): Error {
  return Object.assign(new Error("the log has the rest"), { name: "AbortError" });
}
