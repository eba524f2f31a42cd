// Requests to the server that this page came from. Paths are relative, so that a proxy's prefix is kept.

import { authorization, demand } from "./access.js";

/** A response that is not a success. `code` is the error code for programs. */
export class RequestError extends Error {
  constructor(status, code, message) {
    super(message);
    this.status = status;
    this.code = code;
  }
}

/** What the last response called the cluster's history. A restore changes it, and then versions and seqs recur. */
export let currentHistory = null;

/** The path of a conversation. */
export function conversationPath(id, rest = "") {
  return `v1/conversations/${encodeURIComponent(id)}${rest}`;
}

/** The JSON of a response. Parameters without a value are left out. */
export async function getJson(path, signal, params = {}) {
  return (await get(path, signal, params, "application/json")).json();
}

/** Like `getJson`, but reads this node's own replicas: operators look most when there is no quorum. */
export function getLocal(path, signal, params = {}) {
  return getJson(path, signal, { ...params, consistency: "local" });
}

/** The text of a response. */
export async function getText(path, signal) {
  return (await get(path, signal, {}, "text/plain")).text();
}

/** Erases a conversation. Returns the number of the erasure. */
export async function erase(id) {
  const response = await ask("DELETE", conversationPath(id), null, { erase: "true" }, "application/json");
  return (await response.json()).erasure;
}

/** Redacts one message. Returns the number of the erasure. */
export async function redactEvent(id, seq) {
  const response = await ask("DELETE", conversationPath(id, `/events/${seq}`), null, {}, "application/json");
  return (await response.json()).erasure;
}

/** Begins the conversation `name` as a copy of another one's events up to `seq`. */
export async function fork(id, seq, name) {
  const body = JSON.stringify({ fork_of: { id, at_seq: seq } });
  await ask("PUT", conversationPath(name), null, {}, "application/json", body);
}

/** Makes the branch through `seq` the transcript. */
export function switchTo(id, seq) {
  return ask("POST", conversationPath(id, "/switch"), null, {}, "application/json", JSON.stringify({ to_seq: seq }));
}

/** Stops a reply. Its text so far is appended. */
export function stopReply(id, reply) {
  return ask("POST", conversationPath(id, `/replies/${encodeURIComponent(reply)}/stop`), null, {}, "application/json");
}

function get(path, signal, params, accept) {
  return ask("GET", path, signal, params, accept);
}

async function ask(method, path, signal, params, accept, body) {
  const query = new URLSearchParams(Object.entries(params).filter(([, value]) => value !== null && value !== ""));
  const url = query.size > 0 ? `${path}?${query}` : path;
  let response;
  try {
    const type = body && { "content-type": "application/json" };
    response = await fetch(url, {
      method,
      signal,
      body,
      headers: { accept, ...type, ...authorization() },
      cache: "no-store",
    });
  } catch (error) {
    if (signal?.aborted) throw error;
    throw new RequestError(0, "unreachable", "The server does not respond.");
  }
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

/** Calls `onFrame` with every frame of a conversation's stream until the stream ends. */
export async function follow(id, params, signal, onOpen, onFrame) {
  const response = await get(conversationPath(id, "/stream"), signal, params, "text/event-stream");
  if (response.status === 204) return;
  onOpen();
  let pending = "";
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    const events = (pending + value).split("\n\n");
    pending = events.pop();
    for (const event of events) {
      const data = event.split("\n").filter((line) => line.startsWith("data:"));
      if (data.length > 0) onFrame(JSON.parse(data.map((line) => line.slice(5)).join("\n")));
    }
  }
}
