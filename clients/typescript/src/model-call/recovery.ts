// Retries a model call that the provider has rejected. The server reads the error, and chooses the next request.
//
// An *overflow* is a rejection of a request that is too long. A *fallback step* simplifies a conversation's requests
// after any other rejection. A *probe* is a request without the active fallback steps, which tests whether they are
// still needed.

import type { Reader } from "../data/streams.js";
import { Http, isRefused, path, Refused } from "../http/transport.js";
import type { Others } from "../recall/other-chats.js";
import { labelOf } from "../recall/quotes.js";
import type { Room } from "../types.js";
import type { GivenRequest } from "./tool-runs.js";

/** The HTTP statuses of the provider errors that a shorter or simpler request may fix. */
const STATUSES = [400, 403, 404, 413, 422, 429, 500];
/** Matches the errors that SDKs and `fetch` throw if the connection fails before any response. */
const UNCONNECTED = /APIConnection|fetch failed|ECONNRESET|EPIPE/;
/**
 * How many probes (test requests without fallback steps) may end without a model response before `complete` stops
 * allowing probes for a conversation. One failure is tolerated, because the user may simply have stopped the call.
 *
 * The client needs this limit because some probes are not announced to the server in advance: those that only lift a
 * size limit. If such a probe is aborted, or fails with an error that is not retried, the server keeps offering it.
 */
export const FAILED_PROBES_MAX = 2;
/**
 * How many characters from the start and the end of a long error are reported. The end matters, because an error may
 * quote the whole request before its error code.
 */
const HEAD_CHARACTERS = 2_500;
const TAIL_CHARACTERS = 500;
const WARNING_CHARACTERS_MAX = 500;
/**
 * Matches the types of the chunks that a provider may stream before it has validated the request. A rejection that
 * follows only such chunks can still be retried.
 */
const PREAMBLE =
  /^(response\.(created|queued|in_progress)|interaction\.(created|status_update)|start|start-step|stream-start|response-metadata|raw|ping)$/;
/** Matches signs that an error message quotes a provider's response: a JSON body, an HTTP status or a token count. */
const QUOTE = /\{|\b4(00|13|22)\b|\d.*token|token.*\d/i;
/** Recognises the JSON body of a model call, which always contains one of these fields. */
const MODEL_CALL = /"(messages|input|inputs|contents|prompt|role)"/;

/** What is needed to retry a model call: the HTTP client, the conversation's ID, and the application's options. */
export interface Caller {
  http: Http;
  id: string;
  others: Others;
  room(): Pick<Room, "context_tokens" | "output_tokens">;
  /** If `false`, a rejected request is retried only if it was too long. */
  fallback?: boolean;
}

/** Describes the request that one attempt of a model call sent, for reporting the outcome to the server. */
export interface Attempt {
  /** The `receipt` that was returned with the request. */
  receipt?: string;
  /** The tokens of messages that were added to the request after its window, such as output that is not stored yet. */
  added_tokens?: number;
}

export interface Overflow {
  version: number;
  max_tokens: number;
  context_tokens?: number;
  output_tokens?: number;
}

interface Advice {
  retry: string | null;
  reason?: string;
  message?: string;
  overflow?: Overflow;
  probe?: boolean;
}

/** The query parameters for reading a request that will be retried if the provider rejects it. */
export interface RetryQuery {
  retry?: string;
  probe?: boolean;
  probe_in_turn?: boolean;
}

/** Tracks the attempts of one model call. The server decides when to stop retrying, so callers need no retry limit. */
export class Recovery {
  /**
   * The error to throw when the retries end: the first rejection of an invalid request, or the last error if that is of
   * another kind, such as an overflow.
   */
  error: unknown;
  /** The query parameters to add when reading the window for the next attempt of the model call. */
  query: RetryQuery;
  /**
   * Whether the last rejected request was a probe, which tests whether the simplifications (fallback steps) made after
   * earlier rejections are still needed. If so, the next request applies the simplifications again.
   */
  wasProbe = false;
  /** The token limits that the server recorded, if the last reported error meant that the request was too long. */
  overflow?: Overflow;
  /** Whether the provider rejected the last request as invalid, and a retry with a simplified request is allowed. */
  mayFallBack = false;
  /**
   * Whether a smaller request may fix the last error. This includes errors that do not mention size, because a gateway
   * may reject an oversized request with any error.
   */
  mayBeTooLarge = false;
  /**
   * Whether the application's callback is running, so that an error may come from the application's own code. Once the
   * callback has returned a stream, errors are attributed to the provider.
   */
  isInFunction = false;
  private firstRejection: unknown;
  private hasRetried = false;

  /** @param newest Describes the request that was sent last. */
  constructor(
    private readonly caller: Caller,
    private readonly newest: () => Attempt | Promise<Attempt>,
  ) {
    this.query = firstQuery(caller);
  }

  /**
   * Reports an error to the server, and returns whether to call the model again. The error may come from the model
   * call, or from reading its request with `query`. Never rejects.
   */
  async shouldRetry(error: unknown, given?: GivenRequest): Promise<boolean> {
    if (this.hasRetried && isRefused(error, "no_fallback")) return false;
    this.error = error;
    const fallback = this.caller.fallback !== false && (isProviders(error) || isUnconnected(error));
    const isOwn = (given && isFromOtherService(error, given)) || (this.isInFunction && !mayBeFromProvider(error));
    const advice = isOwn ? undefined : await this.advice(error, fallback).catch(() => undefined);
    this.wasProbe = advice?.probe === true;
    this.mayFallBack = advice?.reason === "invalid" && fallback;
    this.mayBeTooLarge = this.mayFallBack || (advice?.reason === "other" && fallback);
    if (advice === undefined) return false;
    this.overflow = advice.overflow;
    if (advice.message) this.caller.http.warnOnce(advice.message);
    if (advice.retry !== null && given?.hasRunTools()) {
      this.caller.http.warnOnce("a rejected call is not retried, as its function may run tools. Run them outside it.");
      return false;
    }
    this.query = { ...firstQuery(this.caller), ...(advice.retry && { retry: advice.retry }) };
    if (!this.wasProbe) {
      if (advice.reason === "invalid" && fallback) this.error = this.firstRejection ??= error;
      this.hasRetried ||= advice.retry !== null || this.mayFallBack;
    }
    return advice.retry !== null;
  }

  /**
   * Reports that the provider has accepted the newest request, and logs a warning, if that request was a retry. Does
   * nothing if only a probe (a test request without fallback steps) had failed. Never rejects.
   */
  async succeeded(): Promise<void> {
    if (!this.hasRetried) return;
    this.hasRetried = false;
    // Ignore a failure of this report, so that the application still receives the model's response.
    const advice = await this.report({ succeeded: true }).catch(() => undefined);
    this.overflow = advice?.overflow;
    const message = advice?.message ?? "Another request succeeded.";
    const error = (this.caller.others.hasExpanded ? labelOf : textOf)(this.error).slice(0, WARNING_CHARACTERS_MAX);
    console.warn(`fastpaca: a model call in ${this.caller.id} was rejected. ${message} The error was: ${error}`);
  }

  private async advice(error: unknown, fallback: boolean): Promise<Advice | undefined> {
    const described = describe(error) ?? (await this.describeOutage(error));
    if (described === undefined) return undefined;
    const advice = await this.report({ ...described, fallback });
    warnOfLimits(this.caller, advice?.overflow);
    return advice;
  }

  /**
   * Extracts the status and text of a connection failure or an HTTP error, to report them to the server. Returns
   * `undefined` unless the request may have been a probe (a test request without fallback steps), because the server
   * advises a retry after such an error only for a probe.
   */
  private async describeOutage(error: any): Promise<ReturnType<typeof describe>> {
    if (!error || error instanceof Refused) return undefined;
    const status = statusOf(error);
    if (!isUnconnected(error) && (status ?? 0) < 400) return undefined;
    const { receipt } = await this.newest();
    return mayBeProbe(receipt) ? { status, error: textOf(error).slice(0, HEAD_CHARACTERS) } : undefined;
  }

  private async report(outcome: object): Promise<Advice | undefined> {
    const { http, id } = this.caller;
    const attempt = await this.newest();
    if (attempt.receipt === undefined) return undefined;
    return http.json<Advice>("POST", path(id, "/recovery"), { ...attempt, ...outcome });
  }
}

/**
 * Tells the server that a probe (a test request without fallback steps) is about to be sent, because the model call may
 * never return to report its outcome. Does nothing if the window is not a probe. If an earlier probe never returned,
 * resolves to the query parameters for reading a window to send instead. Never rejects.
 */
export async function announceProbe(
  { http, id }: Pick<Caller, "http" | "id">,
  { probe, receipt }: { probe?: boolean; receipt?: string },
  query: RetryQuery | undefined,
): Promise<RetryQuery | undefined> {
  if (!probe || !query?.probe) return undefined;
  const announced = http.json<Advice>("POST", path(id, "/recovery"), { receipt, announce: true });
  const retry = (await announced.catch(() => undefined))?.retry;
  return retry ? { ...query, retry } : undefined;
}

export function mayBeProbe(receipt: string | undefined): boolean {
  return receipt?.includes("~") === true;
}

export function firstQuery({ fallback }: Pick<Caller, "fallback">): RetryQuery {
  return fallback === false ? {} : { probe: true, probe_in_turn: true };
}

/**
 * Reports that a request was too long, and resolves to the overflow that the server has recorded, if any. If `error` is
 * omitted, the server records the overflow without checking a provider's message. Never rejects.
 */
export async function reportOverflow(caller: Caller, attempt: Attempt, error?: unknown): Promise<Overflow | undefined> {
  const described: Partial<ReturnType<typeof describe>> = error === undefined ? {} : describe(error);
  if (attempt.receipt === undefined || described === undefined) return undefined;
  // Do not report an ordinary rate limit as an oversized request. A rate limit's message may also advise a shorter
  // prompt, and the `/overflow` route sees only the message, not the status 429.
  if (described.status === 429 && !/tokens per min/i.test(described.error ?? "")) return undefined;
  const report = caller.http.json<Overflow>("POST", path(caller.id, "/overflow"), {
    ...attempt,
    error: described.error,
  });
  const overflow = await report.catch(() => undefined);
  warnOfLimits(caller, overflow);
  return overflow;
}

/**
 * Warns if the provider's error shows that `context_tokens` is too high, or `output_tokens` too low. Overflows will
 * recur until the application corrects the option.
 */
function warnOfLimits({ http, room }: Caller, overflow?: Overflow): void {
  const { context_tokens = Infinity, output_tokens = 0 } = overflow ?? {};
  if (context_tokens < (room().context_tokens ?? 0)) {
    http.warnOnce(`the provider accepts only ${context_tokens} tokens. Lower context_tokens to that.`);
  }
  if (output_tokens > (room().output_tokens ?? 0)) {
    http.warnOnce(`the call asks for ${output_tokens} tokens of output. Set output_tokens to that.`);
  }
}

/**
 * Extracts an error's status and text, to report them to the server. Returns `undefined` if the error cannot be a
 * provider's rejection, as for a timeout.
 */
export function describe(error: any): { status?: number; error: string } | undefined {
  if (!error || error instanceof Refused) return undefined;
  const status = statusOf(error);
  // If there is no HTTP status, as for an error inside a stream, judge the error by its name.
  const mayBeRejection = status
    ? STATUSES.includes(status)
    : !/Abort|Timeout|Connection|TypeError/.test(`${error.name} ${error.constructor?.name}`);
  if (!mayBeRejection) return undefined;
  const text = textOf(error);
  // Append the error's code and type, because the server uses them to recognise a content filter's refusal.
  const { code, type } = error;
  const codes = error instanceof Error && (code ?? type) ? `\n${JSON.stringify({ error: { code, type } })}` : "";
  return {
    status,
    error: text.slice(0, HEAD_CHARACTERS) + text.slice(HEAD_CHARACTERS).slice(-TAIL_CHARACTERS) + codes,
  };
}

function statusOf(error: any): number | undefined {
  const places = [error.status, error.statusCode, error.$metadata?.httpStatusCode, error.code, error.error?.code];
  return places.find((value) => Number.isInteger(value) && value > 200 && value < 600);
}

/**
 * Whether an error looks like a provider's: it has an HTTP status or a response body, comes from the AI SDK, or is not
 * an `Error`, like a chunk of a stream. Other errors may come from the application's own code. A web framework's HTTP
 * error is excluded, because its status is meant for the application's own response.
 */
function isProviders(error: any): boolean {
  if (!(error instanceof Error)) return true;
  const { error: body, responseBody, $fault, expose } = Object(error);
  if (expose !== undefined || /^HTTPException$/i.test(error.constructor.name)) return false;
  return Boolean(statusOf(error) ?? body ?? responseBody ?? $fault) || error.name.startsWith("AI_");
}

function isUnconnected(error: any): boolean {
  return error instanceof Error && UNCONNECTED.test(`${error.constructor.name} ${error.message} ${Object(error).code}`);
}

/**
 * Whether an error may come from the model's provider. Also checks its message and its cause: a function that uses
 * `fetch` may throw only the provider's message, and a framework may wrap the error.
 */
function mayBeFromProvider(error: any): boolean {
  const isSo = (each: unknown) => typeof each === "object" && each !== null && isProviders(each);
  return isSo(error) || isSo(error?.cause) || isUnconnected(error) || QUOTE.test(describe(error)?.error ?? "");
}

/**
 * Whether an HTTP library's error comes from a service other than the model's provider. That is assumed if the failed
 * request neither looks like a model call, nor loads a URL that the messages contain.
 */
function isFromOtherService(error: any, { messages }: GivenRequest): boolean {
  const { method, url, data } = Object(error?.config ?? error?.request);
  if (typeof method !== "string") return false;
  if (!/^post$/i.test(method)) return !JSON.stringify(messages).includes(String(url));
  return typeof data === "string" && data.startsWith("{") && !MODEL_CALL.test(data);
}

function textOf(error: any): string {
  if (typeof error === "string") return error;
  if (!(error instanceof Error)) return JSON.stringify(error);
  const { name, message, responseBody, error: body } = Object(error);
  return [`${name}: ${message}`, responseBody, body && JSON.stringify(body)].filter(Boolean).join("\n");
}

/** Opens a model's stream. Whenever the stream fails before its first output, reopens it if `shouldRetry` allows. */
export async function recovering<T>(
  open: (isRetry: boolean) => Promise<Reader<T>>,
  recovery: Recovery,
  shouldRetry = (error: unknown) => recovery.shouldRetry(error),
): Promise<Reader<T>> {
  let hasOutput = false;
  let stream: Reader<T>;
  const begin = async (isRetry: boolean): Promise<void> => {
    try {
      stream = await open(isRetry);
    } catch (error) {
      if (!(await shouldRetry(error))) throw recovery.error;
      await begin(true);
    }
  };
  const again = async (): Promise<IteratorResult<T, unknown>> => {
    stream.close();
    await begin(true);
    return next();
  };
  const next = async (): Promise<IteratorResult<T, unknown>> => {
    if (hasOutput) return stream.next();
    let step: IteratorResult<T, unknown>;
    try {
      step = await stream.next();
    } catch (error) {
      if (await shouldRetry(error)) return again();
      throw recovery.error;
    }
    const { type, event_type } = Object(step.value);
    if (PREAMBLE.test(type ?? event_type)) return step;
    const error = errorIn(Object(step.value));
    if (error && (await shouldRetry(error))) return again();
    hasOutput = true;
    if (!error) await recovery.succeeded();
    return step;
  };
  await begin(false);
  return { next, close: () => stream.close() };
}

function errorIn(chunk: any): unknown {
  return (
    chunk.error ?? chunk.response?.error ?? chunk.validationException ?? (chunk.type === "error" ? chunk : undefined)
  );
}
