// Runs pages and routes on a virtual clock, against a real server. Time jumps to the next timer, and stands still while
// the server works. Requests reach the server one at a time, after a delay that the seed chooses. So a seed replays
// exactly, and a minute of polling takes a moment.
//
// A long poll or a stream would deliver at some real moment. So each is held here, and after every write it gets exactly
// what the server then has for it.

import { once } from "node:events";
import { Agent, request } from "node:http";
import { setImmediate as nextTurn } from "node:timers/promises";

import { picker } from "./support.js";

const LATENCIES_MS = [1, 1, 2, 5, 20];

/** Two of these make a random fraction. */
const DIGITS = [...Array(4_096).keys()];

const agent = new Agent({ keepAlive: true });

export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** Returns whether the condition has come true in time. */
export async function within(ms, condition, everyMs = 50) {
  for (const end = Date.now() + ms; Date.now() < end; await sleep(everyMs)) if (await condition()) return true;
  return false;
}

/** Runs `scenario`, and abandons whatever it leaves running. Only one can run at a time. */
export async function onVirtualTime(seed, scenario) {
  const clock = new Clock();
  const gateway = new Gateway(clock, picker(seed));
  const draw = picker(~seed);
  const replaced = [
    [globalThis, "setTimeout", (callback, ms, ...given) => clock.add(ms, () => void callback(...given))],
    [globalThis, "clearTimeout", (timer) => clock.timers.delete(timer)],
    [globalThis, "fetch", (url, init) => gateway.fetch(new URL(url), init)],
    [Date, "now", () => clock.now],
    [performance, "now", () => clock.now],
    [Math, "random", () => draw(DIGITS) / 4_096 + draw(DIGITS) / 4_096 ** 2],
  ].map(([owner, name, value]) => {
    const real = owner[name];
    owner[name] = value;
    return () => (owner[name] = real);
  });
  try {
    return await clock.run(scenario());
  } finally {
    for (const restore of replaced) restore();
    for (const reader of gateway.held) reader.close();
  }
}

class Clock {
  now = Date.UTC(2030, 0);
  timers = new Set();

  /** The clock stands still until the promise that `run` may return is settled. */
  add(ms, run) {
    // Node's own `fetch` may still set timers for a connection that it has opened earlier.
    const timer = { at: this.now + Math.max(1, Math.ceil(ms) || 0), run, unref() {}, refresh() {} };
    this.timers.add(timer);
    return timer;
  }

  async run(scenario) {
    let isOver = false;
    scenario.finally(() => (isOver = true)).catch(() => {});
    for (;;) {
      // Promises, streams and React do their work.
      await nextTurn();
      if (isOver) return scenario;
      if (this.timers.size === 0) throw new Error("the scenario waits for something that no timer brings");
      const next = [...this.timers].reduce((first, timer) => (timer.at < first.at ? timer : first));
      this.timers.delete(next);
      this.now = next.at;
      await next.run();
    }
  }
}

class Gateway {
  /** Each has `update`, which delivers what is due, and `close`. */
  held = new Set();
  /** The responses to reads since the last write. */
  #cache = new Map();

  constructor(clock, pick) {
    this.clock = clock;
    this.pick = pick;
  }

  fetch(url, init) {
    return new Promise((resolve, reject) => {
      init.signal?.addEventListener("abort", () => reject(init.signal.reason));
      // The caller goes on in a timer of its own, once all held requests are served.
      const respond = (response) => this.clock.add(1, () => resolve(response));
      this.clock.add(this.pick(LATENCIES_MS), () => this.#serve(url, init, respond));
    });
  }

  async #serve(url, init, respond) {
    const { method = "GET", signal } = init;
    const chat = new URL(url.pathname.split("/").slice(0, 4).join("/"), url);
    const read = async (rest) => JSON.parse((await this.#read(new URL(chat + rest), init)).body);
    const isHeld = url.searchParams.has("wait") || url.pathname.endsWith("/stream");
    if (method !== "GET") {
      const response = await exchange(url, init);
      respond(responseOf(response));
      // Most writes only add chunks, which changes nothing else.
      const addsChunks = url.pathname.endsWith("/chunks") && response.status === 200;
      if (addsChunks) this.#cache.delete(`${chat}/replies`);
      else this.#cache.clear();
      for (const reader of this.held) if (!addsChunks || reader instanceof Chunks) await reader.update();
    } else if (!isHeld) {
      respond(responseOf(await this.#read(url, init)));
    } else if (!signal.aborted) {
      const kind = url.searchParams.has("wait") ? ReplyEnd : url.pathname.includes("/replies/") ? Chunks : Frames;
      const reader = new kind({ url, init, read, respond, clock: this.clock, release: () => this.held.delete(reader) });
      this.held.add(reader);
      signal.addEventListener("abort", () => reader.close());
      await reader.update();
    }
  }

  async #read(url, init) {
    const headers = { authorization: init.headers.authorization };
    if (!this.#cache.has(url.href)) this.#cache.set(url.href, await exchange(url, { headers }));
    return this.#cache.get(url.href);
  }
}

class Held {
  constructor(request) {
    Object.assign(this, request);
  }

  close() {
    this.release();
    this.upstream?.destroy();
  }

  async openReplies() {
    return (await this.read("/replies")).replies ?? [];
  }

  async connect() {
    this.upstream = await send(this.url, this.init);
    this.pieces = this.upstream.setEncoding("utf8")[Symbol.asyncIterator]();
    const { statusCode: status, headers } = this.upstream;
    const body = new ReadableStream({ start: (controller) => (this.controller = controller) });
    this.init.signal.addEventListener("abort", () => this.controller.error(this.init.signal.reason));
    this.respond(new Response(status === 204 ? null : body, { status, headers }));
  }

  /** Passes on whole events up to one that has `mark`. Without a mark, passes on all. */
  async forward(mark) {
    let events = "";
    let isOver = false;
    while (!isOver && !(mark && events.includes(mark) && events.endsWith("\n\n"))) {
      const { done, value = "" } = await this.pieces.next();
      events += value;
      isOver = done;
    }
    if (isOver) this.close();
    this.clock.add(1, () => {
      if (this.init.signal.aborted) return;
      this.controller.enqueue(Buffer.from(events));
      if (isOver) this.controller.close();
    });
  }
}

/** A writer's long poll for the end of its reply. */
class ReplyEnd extends Held {
  async update() {
    if ((await this.openReplies()).some(({ id }) => this.url.pathname.endsWith(id))) return;
    this.close();
    this.respond(responseOf(await exchange(this.url, this.init)));
  }
}

/** The stream of a reply. */
class Chunks extends Held {
  next = Number(this.url.searchParams.get("from"));

  async update() {
    const [open] = await this.openReplies();
    if (this.upstream === undefined) {
      const named = this.url.pathname.split("/").at(-2);
      this.replyId = named === "current" ? open?.id : named;
      await this.connect();
    }
    if (open === undefined || open.id !== this.replyId) return this.forward();
    if (open.next > this.next) await this.forward(`id: ${open.id}:${open.next - 1}\n`);
    this.next = open.next;
  }
}

/** The stream of a conversation, as far as a route reads it to wait for a change. */
class Frames extends Held {
  async update() {
    const isCurrent = String((await this.read("/queue")).version) === this.url.searchParams.get("cursor");
    if (isCurrent && (await this.openReplies()).length === 0) return;
    await this.connect();
    await this.forward('"type":"replies"');
    this.close();
  }
}

async function send(url, { method, headers, body }) {
  const [response] = await once(request(url, { method, headers, agent }).end(body), "response");
  return response;
}

async function exchange(url, init) {
  const response = await send(url, init);
  let body = "";
  await once(
    response.setEncoding("utf8").on("data", (piece) => (body += piece)),
    "end",
  );
  return { status: response.statusCode, headers: response.headers, body };
}

/** As much of a `Response` as the client reads. A real one has a stream, which is slow to make. */
function responseOf({ status, headers, body }) {
  return {
    status,
    ok: status < 300,
    headers: { get: (name) => headers[name] ?? null },
    text: async () => body,
    json: async () => JSON.parse(body),
  };
}
