// One HTTP request whose response is a stream. The tab can end it at any time, even if its connection hangs.

import type { UIMessage } from "ai";

import { lostConnection, whenAborted } from "./routes.js";

/** The slowest upload speed that timeouts allow for: about 10 KB a second. */
const UPLOAD_CHARACTERS_PER_MS = 10;
/**
 * Limits how long a stream stays open after the user stops the reply. The stream is closed `STOP_MAX_MS` after the last
 * byte that preceded the stop, but no sooner than `STOP_MIN_MS` after the stop.
 */
const STOP_MAX_MS = 5_000;
const STOP_MIN_MS = 1_500;

export type PostedMessage = { message: UIMessage; isEdit?: boolean };

export class StreamRequest {
  state: "connecting" | "streaming" | "ended" = "connecting";
  /** When the last byte arrived, or else when the request began. */
  lastByteAt = Date.now();
  /** Whether the user has stopped the reply. */
  isStopped = false;
  /**
   * The stored reply's progress marker, from the first poll after this stream's last byte. If a later poll reports a
   * different marker, the reply has grown and this stream has missed chunks.
   */
  progress?: string;
  /** Whether the request is known to have reached the route. */
  hasArrived: boolean;
  /** Whether any bytes of the response's body have arrived. */
  hasBytes = false;
  /** Whether the whole reply has arrived. The route may still write more, such as a title. */
  hasFinished = false;
  /** Whether the response of `turn` has delivered a `start` chunk with the reply's message ID. */
  hasStarted = false;
  /**
   * The random token that identifies which request, and so which tab, began the reply. Set only for a resumed stream
   * that has reported the token.
   */
  requester?: string;
  /** The extra time that the request's timeout allows for uploading the body. */
  uploadMs = 0;
  private readonly connection = new AbortController();
  private readonly aborted = whenAborted(this.connection.signal);
  // Why the request was aborted. It is kept here because React Native's `abort` takes no reason.
  private reason?: Error;

  /** @param posted The last message of a request to `turn`, or `undefined` for a request that resumes a reply. */
  constructor(
    readonly posted: PostedMessage | undefined,
    private readonly listener: { onStream(): void; onEnd(): void },
  ) {
    this.hasArrived = posted === undefined;
    this.aborted.catch(() => {});
  }

  get isUploading(): boolean {
    return this.state === "connecting" && !this.hasArrived;
  }

  /** Ends the request without showing an error. The tab then reads the rest of the reply from the server's log. */
  close(): void {
    this.abort(abortError());
  }

  /** Stops waiting for the response. The page shows a lost connection unless the request is known to have arrived. */
  abandon(): void {
    this.abort(this.hasArrived ? abortError() : lostConnection());
  }

  /** Gives the stream a moment to deliver the end of a stopped reply, and then ends it, even if the page is offline. */
  stop(): void {
    this.isStopped = true;
    const waitMs = Math.max(STOP_MIN_MS, this.lastByteAt + STOP_MAX_MS - Date.now());
    setTimeout(() => this.abandon(), waitMs);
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
      // Return only the fields that the SDK reads, because React Native's `Response` cannot wrap a stream.
      const { ok, status, headers } = response;
      return { ok, status, headers, body: new ReadableStream({ start, cancel: () => this.close() }) } as Response;
    } finally {
      if (this.state === "connecting") this.end();
    }
  }

  /** Waits for `work`, but rejects once the request is aborted, even if the application's code ignores the signal. */
  unlessAborted<T>(work: Promise<T>): Promise<T> {
    return Promise.race([this.aborted, work]).catch((error) => Promise.reject(this.reason ?? error));
  }

  end(): void {
    this.state = "ended";
    this.listener.onEnd();
  }

  /**
   * Copies the response to `stream` as fast as it arrives. With backpressure, a slow `onToolCall` would pause the
   * reads, and the connection would be mistaken for a dead one.
   */
  private async pump(reader: ReadableStreamDefaultReader, stream: ReadableStreamDefaultController): Promise<void> {
    this.state = "streaming";
    this.hasArrived = true;
    this.recordActivity();
    this.listener.onStream();
    // On an abort, cancel the reader, so that a pending read returns.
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

/** Returns an error that ends a stream quietly. The SDK treats an `AbortError` as intended, and does not show it. */
export function abortError(): Error {
  return Object.assign(new Error("the log has the rest"), { name: "AbortError" });
}
