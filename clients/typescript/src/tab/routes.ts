// Sends the hook's requests to the application's two routes, which call `turn` and `serveChat`.

type Resolvable<T> = T | (() => T | PromiseLike<T>);

/** How the hook reaches your routes. These options work as in `DefaultChatTransport`. */
export interface RouteOptions {
  /**
   * The URL of the route that calls `turn`. The default is `/api/chat`. The route that calls `serveChat` must be at
   * this URL followed by the chat's ID, such as `/api/chat/42`.
   */
  api?: string | undefined;
  /** Extra headers for every request, or a function that returns them. By default, none. */
  headers?: Resolvable<Record<string, string> | Headers> | undefined;
  /** The `credentials` mode of every request, such as `"include"`. The default is the browser's, `"same-origin"`. */
  credentials?: Resolvable<RequestCredentials> | undefined;
  /** Extra JSON fields for every `POST` body, or a function that returns them. By default, none. */
  body?: Resolvable<object> | undefined;
  /**
   * A custom `fetch` function for all of the hook's requests. The default is the global `fetch`. For an HTTP error, the
   * function must return the response instead of throwing, because the hook needs the status.
   */
  fetch?: typeof fetch | undefined;
}

export type Query = Record<string, string | number | string[] | undefined>;

type Send = (signal: AbortSignal) => Promise<Response>;

export class Routes {
  constructor(
    private readonly id: string,
    private readonly options: () => RouteOptions,
  ) {}

  get api(): string {
    return this.options().api ?? "/api/chat";
  }

  async body(fields: object): Promise<object> {
    return { ...(await resolved(this.options().body)), ...fields, id: this.id };
  }

  /** Sends a request to the route of `turn`. */
  post(init: RequestInit): Promise<Response> {
    return this.send("", { method: "POST", headers: { "content-type": "application/json" }, ...init });
  }

  /** Sends a request to the route of `serveChat`. */
  request(query: Query, init: RequestInit): Promise<Response> {
    const pairs = Object.entries(query).flatMap(([name, values = []]) => [values].flat().map((it) => [name, `${it}`]));
    // Bypass the cache. Otherwise Chromium delays a request while another tab has a long poll open at the same URL.
    return this.send(`/${encodeURIComponent(this.id)}?${new URLSearchParams(pairs)}`, { cache: "no-store", ...init });
  }

  private async send(path: string, init: RequestInit): Promise<Response> {
    const { fetch = globalThis.fetch, ...options } = this.options();
    const headers: Record<string, string> = {};
    for (const given of [await resolved(options.headers), init.headers])
      new Headers(given).forEach((value, name) => (headers[name] = value));
    return fetch(this.api + path, { ...init, headers, credentials: await resolved(options.credentials) });
  }
}

/** Sends a request and parses its JSON. An error response throws with its body as the message, as in `useChat`. */
export function jsonWithin<T>(limitMs: number, send: Send, connection = new AbortController()): Promise<T> {
  return within(limitMs, connection, async () => {
    const response = await send(connection.signal);
    if (response.ok) return response.json();
    throw Object.assign(new Error(await response.text()), { statusCode: response.status });
  });
}

/** Aborts `connection` after `limitMs`. Rejects on any abort, even if the application's `fetch` ignores the signal. */
export function within<T>(limitMs: number, connection: AbortController, read: () => Promise<T>): Promise<T> {
  const timer = setTimeout(() => connection.abort(lostConnection()), limitMs);
  return Promise.race([read(), whenAborted(connection.signal)]).finally(() => clearTimeout(timer));
}

/**
 * Wraps a read-only request so that it is sent again if no response has begun after `delayMs`, and again each time the
 * total wait doubles. The first response to arrive is returned.
 *
 * The first attempt stays open, because a slow route cannot be distinguished from a dead connection. Each later attempt
 * replaces the previous retry, so at most two are open: a browser has only six HTTP/1.1 connections to a host.
 */
export function hedged(delayMs: number, send: Send): Send {
  return async (signal) => {
    const unused = new Set<AbortController>();
    let retry: AbortController | undefined;
    let timer: ReturnType<typeof setTimeout> | undefined;
    const responded = new Promise<{ response: Response; connection: AbortController }>((resolve, reject) => {
      const attempt = (waitedMs: number) => {
        const connection = new AbortController();
        retry?.abort();
        if (waitedMs > 0) retry = connection;
        unused.add(connection);
        signal.addEventListener("abort", () => connection.abort(signal.reason));
        // Ignore the outcome of a retry that has been replaced.
        send(connection.signal).then(
          (response) => connection.signal.aborted || resolve({ response, connection }),
          (error) => connection.signal.aborted || reject(error),
        );
        const pauseMs = Math.max(delayMs, waitedMs);
        timer = setTimeout(() => attempt(waitedMs + pauseMs), pauseMs);
      };
      attempt(0);
    });
    try {
      const { response, connection } = await Promise.race([whenAborted(signal), responded]);
      unused.delete(connection);
      return response;
    } finally {
      clearTimeout(timer);
      for (const connection of unused) connection.abort();
    }
  };
}

export function whenAborted(signal: AbortSignal): Promise<never> {
  return new Promise((_, reject) => signal.addEventListener("abort", () => reject(signal.reason ?? lostConnection())));
}

/** Whether an HTTP status is a lasting rejection that a retry would not fix: any 4xx except 408 and 429. */
export function isRejection(status: number): boolean {
  return status >= 400 && status < 500 && status !== 408 && status !== 429;
}

/** Returns an error that the SDK recognises as a disconnect: a `TypeError` with the word "network". */
export function lostConnection(): Error {
  return new TypeError("the network connection has fallen silent");
}

function resolved<T>(value?: Resolvable<T>): T | PromiseLike<T> | undefined {
  return typeof value === "function" ? (value as () => T)() : value;
}
