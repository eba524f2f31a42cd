// A server for each test file, one that can be killed, a proxy that misbehaves on demand, and a model that the test
// feeds by hand.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync, readFileSync } from "node:fs";
import { createServer, request } from "node:http";
import { after } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { embedded } from "fastpaca/embedded";

export const KEY = "the-key-of-the-tests";
export const fp = await embedded(undefined, { settings: { api_key: KEY, token_estimator: "chars:4" } });
after(() => fp.close());

export const user = (content) => ({ role: "user", content });
export const assistant = (content) => ({ role: "assistant", content });
export const textOf = (event) => event.parts.map((part) => part.text ?? "").join("");

export async function all(items) {
  const list = [];
  for await (const item of items) list.push(item);
  return list;
}

export async function until(condition) {
  for (const deadline = Date.now() + 30_000; !(await condition()); await sleep(10)) {
    if (Date.now() > deadline) throw new Error(`never true: ${condition}`);
  }
}

/** Returns a function that picks one of a list. */
export function picker(seed) {
  let state = seed;
  return (list) => {
    state = (state + 0x9e3779b9) | 0;
    const mixed = Math.imul(state ^ (state >>> 16), 0x21f0aaad);
    return list[(Math.imul(mixed ^ (mixed >>> 15), 0x735a2d97) >>> 8) % list.length];
  };
}

/** Collects an endless iteration in the background, until the test ends. */
export function collect(t, iterate) {
  const items = [];
  const done = new AbortController();
  const reading = (async () => {
    for await (const item of iterate(done.signal)) items.push(item);
  })();
  t.after(() => (done.abort(), reading));
  return items;
}

/** A model's stream. */
export function model(...first) {
  const fed = { isClosed: false };
  fed.stream = new ReadableStream({
    start(controller) {
      fed.say = (...chunks) => chunks.forEach((chunk) => controller.enqueue(chunk));
      fed.end = (...chunks) => (fed.say(...chunks), controller.close());
      fed.fail = (error) => controller.error(error);
    },
    cancel: () => void (fed.isClosed = true),
  });
  fed.say(...first);
  return fed;
}

/** `fate(request)` may return "down" (an error page), "silent", "lost" (applied, but no response) or a number of bytes to pass. */
export async function proxy(t, fate, url = fp.url) {
  const server = createServer((near, response) => {
    const how = fate(near);
    if (how === "down") return response.writeHead(502).end("<html>Bad Gateway</html>");
    if (how === "silent") return;
    const far = request(url + near.url, { method: near.method, headers: near.headers }, (upstream) => {
      if (how === "lost") return response.destroy();
      response.writeHead(upstream.statusCode, upstream.headers);
      let left = how ?? Infinity;
      upstream.on("data", (bytes) => {
        if (left > 0) response.write(bytes.subarray(0, left), () => left <= 0 && response.destroy());
        left -= bytes.length;
        relay.bytes += bytes.length;
      });
      upstream.on("end", () => response.end());
    });
    near.pipe(far).on("error", () => response.destroy());
    response.on("close", () => far.destroy());
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const relay = { url: `http://127.0.0.1:${server.address().port}`, bytes: 0, cut: () => server.closeAllConnections() };
  t.after(() => (server.close(), relay.cut()));
  return relay;
}

/** Runs `action` before the first `count` requests whose method and URL match, as in "GET http://...". */
export function before(t, pattern, action, count = 1) {
  const { fetch } = globalThis;
  t.mock.method(globalThis, "fetch", async (url, init) => {
    if (pattern.test(`${init?.method ?? "GET"} ${url}`) && count-- > 0) await action();
    return fetch(url, init);
  });
}

/** A server that wipes its files soon after an erasure. `wipe` erases a chat, and resolves to the bytes of all files. */
export async function wiping(t) {
  const directory = mkdtempSync("wiping-");
  const client = await embedded(directory, { settings: { api_key: KEY, erase_within_ms: 1_000 } });
  t.after(() => client.close());
  async function wipe(id) {
    const { erasure } = await client.erase(id);
    const headers = { authorization: `Bearer ${KEY}` };
    await until(async () => (await (await fetch(`${client.url}/v1/erasures/${erasure}`, { headers })).json()).done_at);
    const files = readdirSync(directory, { recursive: true, withFileTypes: true }).filter((entry) => entry.isFile());
    // No chat has been idle for long enough to be sealed, so nothing is compressed.
    assert.ok(!files.some(({ name }) => name.endsWith(".sealed")));
    return Buffer.concat(files.map(({ parentPath, name }) => readFileSync(`${parentPath}/${name}`)));
  }
  return { client, wipe };
}

/** Makes a new user with one chat, and returns that chat. Its `others` is the user's scope. */
export async function source(text = "My passport is QZ4711.", client = fp) {
  const others = { user: crypto.randomUUID() };
  const chat = client.conversation(crypto.randomUUID(), { format: "openai-chat", metadata: others });
  await chat.append([text].flat().map(user));
  return { chat, id: chat.id, others };
}

/** Returns a function that returns the package's warnings so far. */
export function warnings(t) {
  const { mock } = t.mock.method(console, "warn", () => {});
  return () => mock.calls.map((call) => call.arguments.join(" ")).join("\n");
}

export async function freePort() {
  const server = createServer();
  await once(server.listen(0, "127.0.0.1"), "listening");
  const { port } = server.address();
  await once(server.close(), "close");
  return port;
}

/** A server that keeps its address and its data when it is killed and started again. */
export function node(t, port, settings = {}) {
  const env = {
    PATH: process.env.PATH,
    FASTPACA_LISTEN: `127.0.0.1:${port}`,
    FASTPACA_DATA_DIR: mkdtempSync("node-"),
    FASTPACA_API_KEY: KEY,
    FASTPACA_PIN_WORKERS: "false",
    FASTPACA_SEGMENT_BYTES: "16MiB",
    ...settings,
  };
  const url = `http://127.0.0.1:${port}`;
  let child;
  const start = async () => {
    child = spawn("fastpaca", ["serve", "--stop-on-stdin-close"], { env, stdio: ["pipe", "ignore", "ignore"] });
    while (
      !(await fetch(`${url}/health/ready`).then(
        ({ ok }) => ok,
        () => false,
      ))
    ) {
      assert.equal(child.exitCode, null);
      await sleep(50);
    }
  };
  t.after(() => child.kill("SIGKILL"));
  return { url, start, kill: () => (child.kill("SIGKILL"), once(child, "exit")) };
}
