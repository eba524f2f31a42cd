// Tells the server that a provider has rejected a request as too long, so that the next one fits. The server knows the
// providers' wordings, so this only rules out what cannot be an overflow.

import { Http, path, Refused } from "./http.js";
import type { Reader } from "./streams.js";

const STATUSES = [400, 413, 422];
/** Within the server's 8 KiB, in any script. */
const ERROR_CHARACTERS_MAX = 2_500;
/** Chunks that a provider may send before it has checked the request's size. */
const PREAMBLE = /^(response\.(created|queued|in_progress)|start|start-step|stream-start|response-metadata|raw|ping)$/;

export interface Rejected {
  /** That of the request's window. Older servers give none. */
  receipt?: string;
  /** The tokens that the request had beyond its window. */
  added_tokens?: number;
  /** The context size that the application has stated. */
  context_tokens?: number;
}

export interface Overflow {
  version: number;
  max_tokens: number;
  context_tokens?: number;
}

/** Resolves to the server's record, if it has made one. Never rejects, so that the provider's error is the one raised. */
export async function reportOverflow(
  http: Http,
  id: string,
  { context_tokens = 0, ...rejected }: Rejected,
  error: unknown,
): Promise<Overflow | undefined> {
  if (rejected.receipt === undefined || !mayBeOverflow(error)) return undefined;
  const body = { ...rejected, error: textOf(error).slice(0, ERROR_CHARACTERS_MAX) };
  const overflow = await http.json<Overflow>("POST", path(id, "/overflow"), body).catch(() => undefined);
  if (overflow?.context_tokens !== undefined && overflow.context_tokens < context_tokens) {
    http.warnOnce(`the provider accepts only ${overflow.context_tokens} tokens. Lower context_tokens to that.`);
  }
  return overflow;
}

/** An error within a stream has no status. */
function mayBeOverflow(error: any): boolean {
  const status = error?.status ?? error?.statusCode ?? error?.$metadata?.httpStatusCode;
  if (typeof status === "number") return STATUSES.includes(status) && !(error instanceof Refused);
  return Boolean(error) && !/Abort|Timeout|Connection|TypeError/.test(`${error.name} ${error.constructor?.name}`);
}

function textOf(error: any): string {
  if (typeof error === "string") return error;
  return error instanceof Error
    ? [error.message, Object(error).code, Object(error).responseBody].filter(Boolean).join("\n")
    : JSON.stringify(error);
}

/**
 * Opens a model's stream. If that fails before any output, `report` gets the error, and if it resolves to `true`, the
 * stream is opened once more. A second failure is reported too, for the sake of the next call.
 */
export async function retryingOnce<T>(
  open: (isRetry: boolean) => Promise<Reader<T>>,
  report: (error: unknown) => Promise<boolean>,
): Promise<Reader<T>> {
  let hasRetried = false;
  let hasOutput = false;
  let stream: Reader<T> | undefined;
  const retried = async (error: unknown): Promise<boolean> => {
    if (hasOutput || !(await report(error)) || hasRetried) return false;
    hasRetried = true;
    stream?.close();
    await begin();
    return true;
  };
  const begin = async (): Promise<void> => {
    try {
      stream = await open(hasRetried);
    } catch (error) {
      if (!(await retried(error))) throw error;
    }
  };
  const next = async (): Promise<IteratorResult<T, unknown>> => {
    let step: IteratorResult<T, unknown>;
    try {
      step = await stream!.next();
    } catch (error) {
      if (await retried(error)) return next();
      throw error;
    }
    if (hasOutput || PREAMBLE.test(Object(step.value).type)) return step;
    const error = errorIn(Object(step.value));
    if (error && (await retried(error))) return next();
    hasOutput = true;
    return step;
  };
  await begin();
  return { next, close: () => stream?.close() };
}

function errorIn(chunk: any): unknown {
  return chunk.error ?? chunk.response?.error ?? (chunk.type === "error" ? chunk : undefined);
}
