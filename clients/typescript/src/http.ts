// Requests with credentials, timeouts and retries. Every request of this package is safe to send twice.

import type { Query } from "./types.js";

const ATTEMPTS_MAX = 6;
const RESPONSE_MAX_MS = 35_000;

/** A key, a token, or a function that fetches a new token whenever the last one has expired. */
export type Credential = string | (() => string | Promise<string>);

/** An error response. `code` is for programs, and `details` has the other fields of the body. */
export class Refused extends Error {
  override readonly name = "Refused";

  constructor(
    readonly status: number,
    readonly code: string,
    message: string,
    readonly retryAfterMs = 0,
    readonly details: Record<string, unknown> = {},
  ) {
    super(`${status} ${code}: ${message}`);
  }

  /** Whether the same request may succeed later. 502 and 504 come from a proxy that has lost its node. */
  get mayPass(): boolean {
    return [429, 502, 503, 504].includes(this.status);
  }
}

export function isRefused(error: unknown, ...codes: string[]): error is Refused {
  return error instanceof Refused && codes.includes(error.code);
}

export class Http {
  private token?: Promise<string>;
  private readonly warned = new Set<string>();

  constructor(private readonly url: string, private readonly credential?: Credential) {}

  /** The parsed response, or `undefined` for a 204. A string as `body` is JSON already. */
  async json<T>(method: string, path: string, body?: object | string): Promise<T> {
    const text = typeof body === "object" ? encode(body) : body;
    const headers: Record<string, string> = text === undefined ? {} : { "content-type": "application/json" };
    return retry(async () => {
      const limit = new AbortController();
      const timer = setTimeout(() => limit.abort(), RESPONSE_MAX_MS);
      try {
        const response = await this.open(path, { method, headers, body: text, signal: limit.signal });
        return response.status === 204 ? undefined : await response.json();
      } finally {
        clearTimeout(timer);
      }
    });
  }

  /** A successful response with its body unread. Retries only to renew an expired token. */
  async open(path: string, init: RequestInit, mayRenew = true): Promise<Response> {
    const token = this.authenticate();
    const authorization = token && { authorization: `Bearer ${await token}` };
    const response = await fetch(this.url + path, { ...init, headers: { ...init.headers, ...authorization } });
    const ignored = response.headers.get("fastpaca-ignored");
    if (ignored) this.warnOnce(`the server ignored these unknown names: ${ignored}`);
    if (response.ok) return response;

    const rejection = await readRejection(response);
    if (response.status !== 401 || !mayRenew || typeof this.credential !== "function") throw rejection;
    // Requests that fail together share one new token.
    if (this.token === token) this.forgetToken();
    return this.open(path, init, false);
  }

  forgetToken(): void {
    this.token = undefined;
  }

  warnOnce(message: string): void {
    if (!this.warned.has(message)) console.warn(`fastpaca: ${message}`);
    this.warned.add(message);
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

async function readRejection(response: Response): Promise<Refused> {
  const retryAfterMs = 1000 * Number(response.headers.get("retry-after")) || 0;
  // A proxy's error page is not JSON.
  const { error, message, ...details } = Object(await response.json().catch(() => ({})));
  const code = typeof error === "string" ? error : "http_error";
  return new Refused(response.status, code, message ?? response.statusText, retryAfterMs, details);
}

export async function retry<T>(send: () => Promise<T>): Promise<T> {
  for (let attempt = 1; ; attempt++) {
    try {
      return await send();
    } catch (error) {
      if (attempt === ATTEMPTS_MAX || isFinal(error)) throw error;
      await sleep(backoff(attempt, error));
    }
  }
}

export function isFinal(error: unknown): boolean {
  return error instanceof Refused && !error.mayPass;
}

/** Doubles up to 5 s, with jitter so that clients do not all retry at the same time. */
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

export function path(conversation: string, rest = "", query: Query = {}): string {
  return `/v1/conversations/${segment(conversation)}${rest}${search(query)}`;
}

export function segment(id: string): string {
  // `fetch` would resolve these, and send the request to another route.
  if (["", ".", ".."].includes(id)) throw new Refused(400, "invalid_id", `"${id}" cannot be an ID`);
  return encodeURIComponent(id);
}

export function search(query: Query): string {
  const given = Object.entries(query).filter(([, value]) => value !== undefined);
  return given.length === 0 ? "" : `?${new URLSearchParams(given.map(([name, value]) => [name, String(value)]))}`;
}

/** JSON with bytes as base64, which is how the providers' HTTP APIs carry them. */
export function encode(value: unknown): string {
  return JSON.stringify(value, function (name, converted) {
    // A Buffer has already been through its `toJSON`.
    return this[name] instanceof Uint8Array ? base64(this[name]) : converted;
  });
}

export function base64(bytes: Uint8Array): string {
  let binary = "";
  for (let at = 0; at < bytes.length; at += 8192) binary += String.fromCharCode(...bytes.subarray(at, at + 8192));
  return btoa(binary);
}

/** Unlike `crypto.randomUUID`, this also works on pages without HTTPS. */
export function randomId(): string {
  return Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, "0")).join("");
}
