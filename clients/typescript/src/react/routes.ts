// The hook's requests to the application's two routes.

type Resolvable<T> = T | (() => T | PromiseLike<T>);

/** As for `DefaultChatTransport`. They apply to every request of the hook. */
export interface RouteOptions {
  /** The route of `turn`, which is `/api/chat` by default. That of `serveChat` is this, followed by `/ID`. */
  api?: string | undefined;
  headers?: Resolvable<Record<string, string> | Headers> | undefined;
  credentials?: Resolvable<RequestCredentials> | undefined;
  /** More fields for each body that the route of `turn` receives. */
  body?: Resolvable<object> | undefined;
  fetch?: typeof fetch | undefined;
}

export class Routes {
  constructor(
    private readonly id: string,
    private readonly options: () => RouteOptions,
  ) {}

  async body(fields: object): Promise<object> {
    return { ...(await resolved(this.options().body)), ...fields, id: this.id };
  }

  /** To the route of `turn`. */
  post(init: RequestInit): Promise<Response> {
    return this.send("", { method: "POST", headers: { "content-type": "application/json" }, ...init });
  }

  /** To the route of `serveChat`. */
  request(query: Record<string, string> | string[][], init: RequestInit): Promise<Response> {
    return this.send(`/${encodeURIComponent(this.id)}?${new URLSearchParams(query)}`, init);
  }

  private async send(path: string, init: RequestInit): Promise<Response> {
    const { api = "/api/chat", fetch = globalThis.fetch, ...options } = this.options();
    const headers: Record<string, string> = {};
    for (const given of [await resolved(options.headers), init.headers])
      new Headers(given).forEach((value, name) => (headers[name] = value));
    return fetch(api + path, { ...init, headers, credentials: await resolved(options.credentials) });
  }
}

/** As in `useChat`, the message of the error is the body of the response. */
export async function jsonOf<T>(response: Response): Promise<T> {
  if (response.ok) return response.json();
  throw Object.assign(new Error(await response.text()), { statusCode: response.status });
}

function resolved<T>(value?: Resolvable<T>): T | PromiseLike<T> | undefined {
  return typeof value === "function" ? (value as () => T)() : value;
}
