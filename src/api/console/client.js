// Requests to the server that this page came from. Paths are relative, so that a proxy's prefix is kept.

import { authorization, demand } from "./access.js";

/** A request is given up after this time, so that a dead connection does not block its view. */
const RESPONSE_MS_MAX = 30_000;
/** A number with more digits may change when JavaScript reads it. */
const EXACT_DIGITS_MAX = 15;

/** A response that is not a success. `code` is the error code for programs. */
export class RequestError extends Error {
  constructor(status, code, message) {
    super(message);
    this.status = status;
    this.code = code;
  }

  /** Whether the same request may succeed later. */
  get mayPass() {
    return this.status === 0 || this.status === 429 || this.status >= 500;
  }
}

export function unreachable() {
  return new RequestError(0, "unreachable", "The server does not respond.");
}

/** What the last response called the cluster's history. A restore changes it, and then versions and seqs recur. */
export let currentHistory = null;

/** The path of a conversation. */
export function conversationPath(id, rest = "") {
  return `v1/conversations/${encodeURIComponent(id)}${rest}`;
}

/** The JSON of a response. Parameters without a value are left out. */
export async function getJson(path, signal, params = {}) {
  return parse(await ask("GET", path, { signal, params }));
}

/** Like `getJson`, but reads this node's own replicas: operators look most when there is no quorum. */
export function getLocal(path, signal, params = {}) {
  return getJson(path, signal, { ...params, consistency: "local" });
}

/** A conversation's row in the listing, or `null`. Only the row has its retention period and the state of its turn. */
export async function getListed(id, signal, filters = {}) {
  // An ID comes first among those that begin with it.
  const query = { ...filters, prefix: id, order: "id", limit: 1 };
  const [row] = (await getLocal("v1/conversations", signal, query)).conversations;
  return row?.id === id ? row : null;
}

/** Turns a `404` into `null`, in a `catch`. */
export function orMissing(error) {
  if (error.status !== 404) throw error;
  return null;
}

/** The text of a response. */
export function getText(path, signal) {
  return ask("GET", path, { signal, accept: "text/plain" });
}

/** Erases a conversation. Returns the number of the erasure. */
export async function erase(id) {
  return parse(await ask("DELETE", conversationPath(id), { params: { erase: "true" } })).erasure;
}

/** Redacts one message. The response has the number of the `erasure`, and says what else it has reached. */
export async function redactEvent(id, seq) {
  return parse(await ask("DELETE", conversationPath(id, `/events/${seq}`)));
}

/** Begins the conversation `name` as a copy of another one's events up to `seq`. */
export function fork(id, seq, name) {
  return ask("PUT", conversationPath(name), { body: { fork_of: { id, at_seq: seq } } });
}

/** Makes the branch through `seq` the transcript. */
export function switchTo(id, seq) {
  return ask("POST", conversationPath(id, "/switch"), { body: { to_seq: seq } });
}

/** Stops a reply. Its text so far is appended. */
export function stopReply(id, reply) {
  return ask("POST", conversationPath(id, `/replies/${encodeURIComponent(reply)}/stop`));
}

/**
 * Yields the data of the server-sent events that each piece of a response completes. They are read from a fetch, because
 * an EventSource cannot send a key.
 */
export async function* readEvents(path, signal, params) {
  const response = await send("GET", path, { signal, params, accept: "text/event-stream" });
  if (response.status === 204) return;
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let pending = ""; ;) {
    const { done, value } = await reader.read().catch(lost);
    if (done) return;
    const events = (pending + value).split("\n\n");
    pending = events.pop();
    yield events
      .map((event) => event.split("\n").filter((line) => line.startsWith("data:")))
      .filter((data) => data.length > 0)
      .map((data) => parse(data.map((line) => line.slice(5)).join("\n")));
  }
}

/** The text of a response that comes in time. */
async function ask(method, path, { signal, ...request } = {}) {
  const inTime = AbortSignal.any([signal, AbortSignal.timeout(RESPONSE_MS_MAX)].filter(Boolean));
  return (await send(method, path, { ...request, signal: inTime })).text().catch(lost);
}

async function send(method, path, { signal, params = {}, accept = "application/json", body }) {
  const query = new URLSearchParams(Object.entries(params).filter(([, value]) => (value ?? "") !== ""));
  const response = await fetch(query.size > 0 ? `${path}?${query}` : path, {
    method,
    signal,
    ...(body && { body: JSON.stringify(body) }),
    headers: { accept, ...(body && { "content-type": "application/json" }), ...authorization() },
    cache: "no-store",
  }).catch(lost);
  currentHistory = response.headers.get("fastpaca-history") ?? currentHistory;
  if (response.ok) return response;
  if (response.status === 401) demand();
  const said = await response.json().catch(() => ({}));
  throw new RequestError(
    response.status,
    said.error ?? "",
    said.message ?? said.reason ?? `The server responded with ${response.status}.`,
  );
}

function lost(error) {
  throw error.name === "AbortError" ? error : unreachable();
}

/** Reads JSON. A number that JavaScript would round, such as a long order number, keeps its digits for `JSON.stringify`. */
function parse(text) {
  return JSON.parse(text, (_, value, { source } = {}) => {
    if (typeof value !== "number" || source === undefined || source === String(value)) return value;
    const isExact = Number.isFinite(value) && source.replace(/\D/g, "").length <= EXACT_DIGITS_MAX;
    return isExact ? value : Object.defineProperty(Object(value), "toJSON", { value: () => JSON.rawJSON(source) });
  });
}
