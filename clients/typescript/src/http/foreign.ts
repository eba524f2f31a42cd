// Distinguishes Fastpaca's responses from the responses of gateways and proxies. Also builds error messages that name
// the redirect or proxy that a request went through.

/**
 * The numeric fields that identify Fastpaca's response to a write. The response must contain one of these fields,
 * except on the routes that `isConfirmed` lists.
 */
const CONFIRMATIONS = ["version", "next", "erasure"];
const REDIRECTS_MAX = 20;

/** Returns an environment variable, or `undefined` if it is unset or empty. Also safe to call in a browser. */
export function variable(name: string): string | undefined {
  return (globalThis as { process?: { env?: Record<string, string> } }).process?.env?.[name] || undefined;
}

/** Whether a successful response is Fastpaca's. A gateway or another service may also respond with `200`. */
export function isConfirmed(method: string, path: string, status: number, body: unknown): boolean {
  const resource = path.split("?")[0].split("/").slice(4).join("/");
  if (status === 204) return method === "DELETE" ? resource === "" : method === "GET" || resource === "compaction";
  if (typeof body !== "object" || body === null) return false;
  if (method === "GET" || ["window", "compaction", "recovery", "others/expand"].includes(resource)) return true;
  return CONFIRMATIONS.some((name) => typeof Object(body)[name] === "number");
}

/**
 * Calls `fetch`, and follows only the redirects that preserve the HTTP method. A redirect that would turn a write into
 * a `GET` is returned as the response.
 */
export async function fetchWithMethod(url: string, init: RequestInit, left = REDIRECTS_MAX): Promise<Response> {
  const { method = "GET" } = init;
  if (method === "GET") return fetch(url, init);
  const response = await fetch(url, { ...init, redirect: "manual" });
  // In a browser, resend the request and let `fetch` follow the redirect, because browsers hide a redirect's status and
  // target. Only `isConfirmed` can then detect that the write became a `GET`.
  if (response.type === "opaqueredirect") return fetch(url, init);
  const location = response.headers.get("location");
  const keepsMethod = [307, 308, ...(method === "POST" ? [] : [301, 302])].includes(response.status);
  if (!keepsMethod || location === null || left === 0) return response;
  await response.body?.cancel();
  const target = new URL(location, url);
  const headers = new Headers(init.headers);
  if (target.origin !== new URL(url).origin) headers.delete("authorization");
  return fetchWithMethod(withoutPassword(target.href), { ...init, headers }, left - 1);
}

/** Describes a response that is not Fastpaca's, such as the page of a proxy. */
export function describeForeign(url: string, response: Response, text: string): string {
  const location = response.status >= 300 && response.status < 400 && response.headers.get("location");
  const what = location
    ? `redirects to ${withoutPassword(location)}, which would turn a write into a read. Give the client the new URL`
    : `did not respond as Fastpaca does: ${JSON.stringify(text.slice(0, 200) || response.statusText)}`;
  return `${withoutPassword(response.url || url).split("?")[0]} ${what}${proxyAdvice(url)}`;
}

/**
 * Returns a hint to append to an error message if environment variables make `fetch` use a proxy for this URL.
 * Otherwise returns an empty string.
 */
export function proxyAdvice(url: string): string {
  const either = (name: string) => variable(name) ?? variable(name.toUpperCase());
  const isEnabled =
    variable("NODE_USE_ENV_PROXY") === "1" ||
    variable("NODE_OPTIONS")?.includes("--use-env-proxy") ||
    ["Bun", "Deno"].some((runtime) => runtime in globalThis);
  if (!isEnabled || url.startsWith("/")) return "";
  const { protocol, host, hostname } = new URL(url);
  const proxy = either(protocol.replace(":", "_proxy"));
  const excludes = (entry: string) =>
    entry === "*" || [host, hostname].some((name) => `.${name}`.endsWith(entry.replace(/^\*?\.?/, ".")));
  if (
    !proxy ||
    either("no_proxy")
      ?.split(/[\s,]+/)
      .some(excludes)
  )
    return "";
  return `. The request was sent to the proxy ${proxy.split("@").at(-1)}. To bypass it, add ${hostname} to NO_PROXY`;
}

export function withoutPassword(url: string): string {
  return url.replace(/(^|\/\/)[^/]*@/, "$1");
}

/**
 * Builds an `authorization` header from the user name and password in a URL. They cannot stay in the URL, because
 * `fetch` would reject the URL and quote the password in its error.
 */
export function basicAuthorization(url: string): string | undefined {
  if (withoutPassword(url) === url) return undefined;
  const { username, password } = new URL(url);
  const bytes = `${username}:${password}`.replace(/%([\da-f]{2})/gi, (_, hex) =>
    String.fromCharCode(parseInt(hex, 16)),
  );
  return `Basic ${btoa(bytes)}`;
}
