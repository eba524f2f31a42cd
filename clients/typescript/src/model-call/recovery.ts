// Retries a model call that the provider has rejected. The server reads the error, and chooses the next request.

import type { Reader } from "../data/streams.js";
import { Http, isRefused, path, Refused } from "../http/transport.js";
import type { Others } from "../recall/other-chats.js";
import { labelOf } from "../recall/quotes.js";
import type { Room } from "../types.js";
import type { GivenRequest } from "./tool-runs.js";

/** No plainer request helps against any other status. */
const STATUSES = [400, 403, 404, 413, 422, 429, 500];
/** In the errors of SDKs and of `fetch` for a request without any response. */
const UNCONNECTED = /APIConnection|fetch failed|ECONNRESET|EPIPE/;
/**
 * A lifted limit is not announced, and release 0.6.0 knows no announcement. Such a request stays due if it is aborted,
 * or fails with an error that is not retried. Once may be a user's stop.
 */
export const FAILED_PROBES_MAX = 2;
/** An error may quote the whole request. Its code often follows that. */
const HEAD_CHARACTERS = 2_500;
const TAIL_CHARACTERS = 500;
const WARNING_CHARACTERS_MAX = 500;
/** Chunks that a provider may send before it has checked the request. */
const PREAMBLE = /^(response\.(created|queued|in_progress)|start|start-step|stream-start|response-metadata|raw|ping)$/;
/** A provider's response in an error's text: its body, its status, or its count of tokens. */
const QUOTE = /\{|\b4(00|13|22)\b|\d.*token|token.*\d/i;
/** The JSON of every model call has one of these fields. */
const MODEL_CALL = /"(messages|input|inputs|contents|prompt|role)"/;

/** The conversation of a model call, and what the application has stated about that call. */
export interface Caller {
  http: Http;
  id: string;
  others: Others;
  room(): Pick<Room, "context_tokens" | "output_tokens">;
  /** With `false`, only an overflow is retried. */
  fallback?: boolean;
}

/** The request of one attempt. */
export interface Attempt {
  /** The `receipt` that was returned with the request. */
  receipt?: string;
  /** The tokens that the request contained in addition to its window. */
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

/** The attempts of one model call. The server ends them, so a caller needs no limit of its own. */
export class Recovery {
  /** The error to throw when the retries end: the first rejection, unless a retry has failed in another way. */
  error: unknown;
  /** The parameters that the next read of the window adds. */
  query: RetryQuery;
  /** Whether the last rejection was that of a probe. The next request then has the steps that were in force. */
  wasProbe = false;
  /** The overflow that the server recorded for the last reported error. */
  overflow?: Overflow;
  /** Whether the last error is a rejection that a plainer request may cure. */
  mayFallBack = false;
  /** Whether a smaller request may cure it. A gateway may respond to one that is far too large with any error. */
  mayBeTooLarge = false;
  /** Whether the application's function is running. An error in the stream that it has returned is the provider's. */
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

  /** Reports that the newest request has failed, or that reading one with `query` has. Never rejects. */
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

  /** Reports that the provider has accepted the newest request, if that was a retry. Never rejects. */
  async succeeded(): Promise<void> {
    if (!this.hasRetried) return;
    this.hasRetried = false;
    // The model's response must not be lost over this report.
    const advice = await this.report({ succeeded: true }).catch(() => undefined);
    this.overflow = advice?.overflow;
    const message = advice?.message ?? "Another request succeeded.";
    const error = (this.caller.others.hasExpanded ? labelOf : textOf)(this.error).slice(0, WARNING_CHARACTERS_MAX);
    console.warn(`fastpaca: a model call in ${this.caller.id} was rejected. ${message} The error was: ${error}`);
  }

  private async advice(error: unknown, fallback: boolean): Promise<Advice | undefined> {
    const described = describe(error) ?? (await this.describeOutage(error));
    if (described === undefined) return undefined;
    try {
      const advice = await this.report({ ...described, fallback });
      warnOfLimits(this.caller, advice?.overflow);
      return advice;
    } catch (rejection) {
      if (!(rejection instanceof Refused && rejection.status === 404)) throw rejection;
      // Release 0.3.0 lacks the route, but records an overflow. Its retry needs no token.
      const overflow = await reportOverflow(this.caller, await this.newest(), error);
      return { retry: overflow && !this.hasRetried ? "" : null, overflow };
    }
  }

  /** The server retries a probe after an outage too. */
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
 * Tells the server if the window that was read with this `query` is a probe, since the call may never return. Resolves
 * to the query for another window if that has happened before. Never rejects.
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

/** Resolves to the server's record, if it has made one. Without an `error`, it takes the caller's word. Never rejects. */
export async function reportOverflow(caller: Caller, attempt: Attempt, error?: unknown): Promise<Overflow | undefined> {
  const described: Partial<ReturnType<typeof describe>> = error === undefined ? {} : describe(error);
  if (attempt.receipt === undefined || described === undefined) return undefined;
  // Do not report an ordinary rate limit. Its message may also advise a shorter prompt, and `/overflow` accepts no
  // status with which to tell the two apart.
  if (described.status === 429 && !/tokens per min/i.test(described.error ?? "")) return undefined;
  const report = caller.http.json<Overflow>("POST", path(caller.id, "/overflow"), {
    ...attempt,
    error: described.error,
  });
  const overflow = await report.catch(() => undefined);
  warnOfLimits(caller, overflow);
  return overflow;
}

/** Overflows recur while the application states other limits than the provider's error has. */
function warnOfLimits({ http, room }: Caller, overflow?: Overflow): void {
  const { context_tokens = Infinity, output_tokens = 0 } = overflow ?? {};
  if (context_tokens < (room().context_tokens ?? 0)) {
    http.warnOnce(`the provider accepts only ${context_tokens} tokens. Lower context_tokens to that.`);
  }
  if (output_tokens > (room().output_tokens ?? 0)) {
    http.warnOnce(`the call asks for ${output_tokens} tokens of output. Set output_tokens to that.`);
  }
}

/** The fields of a report. `undefined` for what is no rejection, such as a timeout. */
export function describe(error: any): { status?: number; error: string } | undefined {
  if (!error || error instanceof Refused) return undefined;
  const status = statusOf(error);
  // An error within a stream has no status.
  const mayBeRejection = status
    ? STATUSES.includes(status)
    : !/Abort|Timeout|Connection|TypeError/.test(`${error.name} ${error.constructor?.name}`);
  if (!mayBeRejection) return undefined;
  const text = textOf(error);
  // The server recognises a refusal by these.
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
 * Whether the error has a provider's status or body, or is a chunk of its stream. Any other may be the function's own.
 * So is a web framework's, which has the status of the application's response.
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

/** Whether an HTTP library's error has a request that neither calls a model nor loads a file of the messages. */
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

/** Opens a model's stream, and does so again for as long as it fails before any output and `recovery` says so. */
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
    if (PREAMBLE.test(Object(step.value).type)) return step;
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
