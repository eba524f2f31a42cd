// Sends HTTP requests, with credentials, timeouts, retries and failover. Every request of this package is safe to send
// twice.

import { conversationId, Id } from "../data/ids.js";
import { encode, parsed } from "../data/json.js";
import { rejectNarrowing } from "../data/options.js";
import {
  basicAuthorization,
  describeForeign,
  fetchWithMethod,
  isConfirmed,
  proxyAdvice,
  withoutPassword,
} from "./foreign.js";
import { Leaders } from "./leaders.js";

/** How many times a request is tried at each node by default. One attempt at every node is called a round. */
const ROUNDS_MAX = 6;
export const RESPONSE_MAX_MS = 35_000;
/** The response timeout of the first attempt at each node, if the client has several nodes to fail over between. */
const FAILOVER_MS = 10_000;
/** The longest `wait` that the server accepts for a long poll. */
const WAIT_MAX_MS = 60_000;
/** The upload speed that timeouts assume. A request gets one extra millisecond for this many characters of body. */
const CHARACTERS_PER_MS = 1_000;
/**
 * The longest pause between the attempts of a request with a deadline. The pause is short, so that the request reaches
 * a recovered server before the deadline.
 */
const URGENT_PAUSE_MAX_MS = 1_000;
/** The parameters that this package adds automatically. No warning is logged if an older server ignores them. */
const OPTIONAL = ["rewrites", "converted", "probe_in_turn", "history", "wait", "messages_only"];
/** The preconditions that keep late writes out of a conversation. A server that is older than this package ignores them. */
const FENCES = /\b(since|if_transcript)\b/;
/** The fields with which a turn outlives its worker. A request throws if a server ignores one. */
const TURN_FIELDS = ["due", "attempts", "tool_seconds"];
const UNFENCED = "the server is too old to keep late writes out of a cleared or changed chat. Upgrade the server.";

/** Limits a request's retries by time, instead of by the default number of attempts. */
export interface RetryBudget {
  /** The total time during which a failed request is retried. */
  totalMs: number;
  /** The response timeout of the first attempt at each node. It grows with each pass over the nodes, up to 35 s. */
  attemptMs?: number;
}

/**
 * The retry budget for data that must not be lost in an outage, such as the result of a tool that has run. A reply's
 * writer retries for the same time by default.
 */
export const OUTLASTS_OUTAGE: RetryBudget = { totalMs: 60_000 };

/** A key, a token, or a function that fetches a new token whenever the last one has expired. */
export type Credential = string | (() => string | Promise<string>);

/**
 * Thrown when the server, a proxy or a check in this client rejects a request. Test `code`, such as `not_found`.
 * `details` contains the other fields of the error response.
 */
export class Refused extends Error {
  override readonly name = "Refused";
  /** All fields of the server's error response, including `error` and `message`. */
  readonly body: Record<string, unknown>;

  constructor(
    readonly status: number,
    readonly code: string,
    message: string,
    readonly retryAfterMs = 0,
    readonly details: Record<string, unknown> = {},
  ) {
    super(`${status} ${code}: ${message}`);
    this.body = { error: code, message, ...details };
  }

  /**
   * Whether the error is transient, so that a retry may succeed. This is true for the statuses 429 and 503, and for 502
   * and 504, which a proxy returns if it cannot reach a node.
   */
  get mayPass(): boolean {
    return [429, 502, 503, 504].includes(this.status);
  }
}

export function isRefused(error: unknown, ...codes: string[]): error is Refused {
  return error instanceof Refused && codes.includes(error.code);
}

/** Returns an error handler that turns `not_found` into `value`. A chat does not exist before its first message. */
export function ifAbsent<T>(value: T): (error: unknown) => T {
  return (error) => {
    if (isRefused(error, "not_found")) return value;
    throw error;
  };
}

const resent = new WeakSet<Refused>();

/** Whether a rejection was the response to a retry, so that the server may have applied an earlier attempt. */
export function wasResent(rejection: Refused): boolean {
  return resent.has(rejection);
}

export class Http {
  /**
   * The index of the URL that receives streams, and requests for which no leader is known. The index advances when that
   * node fails, or a stream reconnects.
   */
  node = 0;
  /**
   * The cluster's history ID, from the last response's `fastpaca-history` header. A restore from backup changes the ID,
   * to show that known versions and seqs may now refer to different data.
   */
  history: string | undefined;
  private token?: Promise<string>;
  private readonly warned = new Set<string>();
  /**
   * Counts, for each conversation, the calls of `complete` that ended without a model response and may have sent a
   * probe (a test request without fallback steps). A successful call resets the count. At `FAILED_PROBES_MAX`,
   * `complete` stops allowing probes.
   */
  readonly failedProbes = new Map<string, number>();
  private readonly leaders: Leaders;
  readonly urls: string[];
  private readonly basic: (string | undefined)[];

  constructor(
    urls: string[],
    private readonly credential?: Credential,
    private readonly publicUrl?: string,
  ) {
    this.urls = urls.map(withoutPassword);
    this.basic = urls.map(basicAuthorization);
    this.leaders = new Leaders(urls.length);
  }

  get canFailOver(): boolean {
    return this.urls.length > 1;
  }

  /** The default maximum number of attempts for one request, across all nodes. */
  get attemptsMax(): number {
    return ROUNDS_MAX * this.urls.length;
  }

  /** The base URL for links to files. */
  get filesUrl(): string {
    return this.publicUrl ?? this.urls[this.node];
  }

  /**
   * Sends a request with retries, and returns the parsed response, or `undefined` for a 204. If `body` is a string, it
   * must already be JSON. For a long poll, `waitMs` is how long the server may delay its response.
   */
  async json<T>(
    method: string,
    path: string,
    body?: object | string,
    {
      patience,
      headers: given,
      signal,
      waitMs = 0,
    }: {
      patience?: RetryBudget;
      headers?: object;
      signal?: AbortSignal | null;
      waitMs?: number;
    } = {},
  ): Promise<T> {
    const text = typeof body === "object" ? encode(body) : body;
    const headers = { ...given, ...(text !== undefined && { "content-type": "application/json" }) };
    const attemptMs = patience?.attemptMs ?? (this.urls.length > 1 ? FAILOVER_MS : RESPONSE_MAX_MS);
    // Extend the timeout by a long poll's wait if the first attempt would otherwise time out before the wait ends.
    const longPollMs = waitMs >= attemptMs ? Math.min(waitMs, WAIT_MAX_MS) : 0;
    const deadline = patience && Date.now() + patience.totalMs;
    const conversation = this.urls.length > 1 && /^\/v1\/conversations\/([^/?]+)/.exec(path)?.[1];
    let mayBeApplied = false;
    for (let failures = 0; ;) {
      signal?.throwIfAborted();
      const node = (conversation ? this.leaders.choose(conversation) : undefined) ?? this.node;
      const round = 1 + Math.floor(failures / this.urls.length);
      const limit = new AbortController();
      const limitMs =
        Math.min(RESPONSE_MAX_MS, round * attemptMs) + longPollMs + (text?.length ?? 0) / CHARACTERS_PER_MS;
      const timer = setTimeout(() => limit.abort(new Error(`${this.urls[node]} did not respond in time`)), limitMs);
      try {
        const response = await this.open(path, { method, headers, body: text, signal: limit.signal }, node);
        if (conversation) this.leaders.learn(node, conversation, response.headers);
        return await confirmed(method, this.urls[node], path, response);
      } catch (error) {
        if (mayBeApplied && error instanceof Refused) resent.add(error);
        if (!this.mayRetry(error)) throw error;
        const pauseMs = this.failOver(node, ++failures, error);
        mayBeApplied ||= !isUnapplied(error);
        if (deadline ? Date.now() > deadline : failures === this.attemptsMax) throw error;
        await sleep(deadline ? Math.min(pauseMs, URGENT_PAUSE_MAX_MS) : pauseMs);
      } finally {
        clearTimeout(timer);
      }
    }
  }

  /** Whether another attempt may succeed after this error. */
  mayRetry(error: unknown): boolean {
    // With several nodes, also retry after a response that is not Fastpaca's. The response may come from a gateway that
    // the other nodes are not behind.
    return !isFinal(error) || (this.canFailOver && isRefused(error, "invalid_response"));
  }

  /** Switches from a failed node to the next node, and returns the milliseconds to pause before the next attempt. */
  failOver(node: number, failures: number, error?: unknown): number {
    // After a rate limit, stay on this node and wait, because switching nodes would not lift the limit.
    if (isRateLimit(error)) return backoff(failures, error);
    this.leaders.avoid(node);
    // Advance only if the failed node is still the current one, so that concurrent failures do not skip other nodes.
    if (node === this.node) this.node = (node + 1) % this.urls.length;
    return failures % this.urls.length === 0 ? backoff(failures / this.urls.length, error) : 0;
  }

  /**
   * Sends a request, and returns the successful response with its body unread. Retries only once, with a new token,
   * after a 401 if the credential is a function.
   */
  async open(path: string, init: RequestInit, node = this.node, mayRenew = true): Promise<Response> {
    const token = this.authenticate();
    const authorization = token ? `Bearer ${await token}` : this.basic[node];
    const url = this.urls[node] + path;
    const headers = { ...init.headers, ...(authorization && { authorization }) };
    const response = await fetchWithMethod(url, { ...init, headers }).catch((error) => {
      if (error instanceof TypeError) error.message += proxyAdvice(url);
      throw error;
    });
    this.history = response.headers.get("fastpaca-history") ?? this.history;
    const ignored = response.headers.get("fastpaca-ignored") ?? "";
    if (FENCES.test(ignored)) this.warnOnce(UNFENCED);
    const unknown = ignored.split(/,\s*/).filter((name) => name && !OPTIONAL.includes(name) && !FENCES.test(name));
    const unsupported = unknown.filter((name) => TURN_FIELDS.includes(name)).join(", ");
    if (unsupported && response.ok) {
      await response.body?.cancel();
      const message = `the server applied the request without ${unsupported}, so no worker would take the turn`;
      throw new Refused(400, "unsupported", `${message}. Upgrade the server.`);
    }
    if (unknown.length > 0) this.warnOnce(`the server ignored these unknown names: ${unknown.join(", ")}`);
    if (response.ok || (response.status === 304 && "if-none-match" in headers)) return response;

    const rejection = await readRejection(url, response);
    if (response.status !== 401 || !mayRenew || typeof this.credential !== "function") throw rejection;
    // Discard the token only if no other request has renewed it, so that concurrent requests share one new token.
    if (this.token === token) this.forgetToken();
    return this.open(path, init, node, false);
  }

  forgetToken(): void {
    this.token = undefined;
  }

  /** Logs the first warning about each topic. */
  warnOnce(message: string, topic = message): void {
    if (!this.warned.has(topic)) console.warn(`fastpaca: ${message}`);
    this.warned.add(topic);
  }

  /**
   * Warns once about the unknown options in `rest`, or throws if one narrows the request. Use this method where the
   * package reads the options itself. The server reports the unknown options that it receives.
   */
  warnOfUnknown(method: string, rest: object): void {
    rejectNarrowing(rest);
    const names = Object.keys(rest).join(", ");
    if (names) this.warnOnce(`${method} ignored these unknown options: ${names}`);
  }

  private authenticate(): Promise<string> | undefined {
    const { credential } = this;
    if (!credential) return undefined;
    this.token ??= Promise.resolve(typeof credential === "string" ? credential : credential()).catch((error) => {
      this.forgetToken();
      throw error;
    });
    return this.token;
  }
}

/** Parses a successful response. Throws `invalid_response` if it is not from Fastpaca. */
export async function confirmed(method: string, url: string, path: string, response: Response): Promise<any> {
  const text = await response.text();
  // Let `JSON.parse` throw for truncated JSON. Truncation indicates a lost connection, and callers retry this error.
  const body = /^\s*\{/.test(text) ? JSON.parse(text) : undefined;
  if (isConfirmed(method, path, response.status, body)) return body;
  throw new Refused(response.status, "invalid_response", describeForeign(url + path, response, text));
}

async function readRejection(url: string, response: Response): Promise<Refused> {
  const retryAfterMs = 1000 * Number(response.headers.get("retry-after")) || 0;
  const text = await response.text().catch(() => "");
  const { error, message, ...details } = Object(parsed(text));
  const code = typeof error === "string" ? error : "http_error";
  const said = code === error && message !== undefined ? message : describeForeign(url, response, text);
  return new Refused(response.status, code, said, retryAfterMs, details);
}

function isRateLimit(error: unknown): boolean {
  return error instanceof Refused && error.status === 429;
}

/** Whether a failed attempt at an append has certainly stored nothing, and cannot arrive later. */
function isUnapplied(error: unknown): boolean {
  return isRateLimit(error) || isRefused(error, "unavailable") || Object(error).cause?.code === "ECONNREFUSED";
}

export function isFinal(error: unknown): boolean {
  return error instanceof Refused && !error.mayPass;
}

/**
 * Returns the pause before a retry. The pause doubles with each attempt up to 5 s, with jitter so that clients do not
 * all retry at once. A longer `Retry-After` takes precedence.
 */
export function backoff(attempt: number, error?: unknown): number {
  const ms = Math.min(5_000, 100 * 2 ** attempt) * (0.5 + Math.random() / 2);
  return Math.max(ms, error instanceof Refused ? error.retryAfterMs : 0);
}

/** Resolves after `ms`, or as soon as `signal` is aborted. */
export function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const wake = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", wake);
      resolve();
    };
    const timer = setTimeout(wake, signal?.aborted ? 0 : ms);
    signal?.addEventListener("abort", wake);
  });
}

export function path(conversation: Id, rest = "", query: object = {}): string {
  return `/v1/conversations/${segment(conversationId(conversation))}${rest}${queryString(query)}`;
}

/**
 * Returns the path of an event, given its seq or its message ID. A numeric message ID is sent as a query parameter,
 * because the server reads a number in the path as a seq.
 */
export function eventPath(conversation: Id, event: number | string, rest = "", query: object = {}): string {
  return typeof event === "string" && /^([+-]?\d+|by-id)$/.test(event)
    ? path(conversation, `/events/by-id${rest}`, { ...query, id: event })
    : path(conversation, `/events/${segment(String(event))}${rest}`, query);
}

export function segment(id: string): string {
  // Reject IDs that have a special meaning in a path, because the request would reach a different route.
  if (["", ".", ".."].includes(id)) throw new Refused(400, "invalid_id", `"${id}" cannot be an ID`);
  return encodeURIComponent(id);
}

/** Builds a URL's query string. Omits `undefined` values, and repeats a parameter for each item of a list. */
export function queryString(...queries: object[]): string {
  const given = queries
    .flatMap(Object.entries)
    .flatMap(([name, values]) => (values === undefined ? [] : [values].flat()).map((value) => [name, String(value)]));
  return given.length === 0 ? "" : `?${new URLSearchParams(given)}`;
}

/** Returns 128 random bits in hex. Unlike `crypto.randomUUID`, this also works on pages without HTTPS. */
export function randomId(): string {
  return Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, "0")).join("");
}
