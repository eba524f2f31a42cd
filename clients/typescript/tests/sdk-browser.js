// As much of a browser as `useStoredChat` needs, for tests on virtual time: tabs that each have their own session storage
// and their own network, which fails on demand.

import { useStoredChat } from "fastpaca/react";
import { useStoredChat as useVueChat } from "fastpaca/vue";
import { createElement, StrictMode } from "react";
import { createRoot } from "react-dom/client";
import { createRenderer, reactive, ref } from "vue";

import * as ai from "./sdk-version.js";
import { sleep, within } from "./virtual-time.js";

export const storage = new Map();
globalThis.window = { HTMLIFrameElement: class {} };
globalThis.sessionStorage = {
  getItem: (key) => storage.get(key) ?? null,
  setItem: (key, value) => storage.set(key, value),
  removeItem: (key) => storage.delete(key),
};

/** What can happen to a request. The last three reach the route. */
export const FATES = ["unreachable", "bad gateway", "signed out", "hangs", "slow", "lost", "unanswered"];

export class Tab {
  isOffline = false;
  /** For the next requests that change something, and for the next polls. */
  fates = { write: [], read: [] };
  /** Each has its `method`, `url`, `body`, `fate`, and the bytes of its response as `received`. */
  requests = [];
  /** The hook's newest result, while the tab shows the chat. */
  chat;
  #streams = [];
  /** One load of the page. Its own `api` keeps it from sharing the hook's memory with other loads and other tabs. */
  #page = newPage();

  /** `site` has the `id` of the chat, `load` for the server's render, and `routes`. */
  constructor(site, options = {}) {
    this.site = site;
    this.options = options;
  }

  get isBusy() {
    return ["submitted", "streaming"].includes(this.chat.status);
  }

  async open() {
    const page = this.#page;
    const view = {};
    const options = {
      id: this.site.id,
      user: "ana",
      api: page.api,
      stored: JSON.parse(JSON.stringify(await this.site.load())),
      fetch: (url, init) => this.#fetch(page, url, init),
      sendAutomaticallyWhen: (chat) =>
        ai.lastAssistantMessageIsCompleteWithToolCalls(chat) ||
        ai.lastAssistantMessageIsCompleteWithApprovalResponses(chat),
      ...this.options,
      // A tool keeps the hook of the component in which it began.
      onToolCall: ({ toolCall }) => void (page.isOver || this.options.onToolCall?.(toolCall, view, page)),
    };
    const { render, unmount } = this.mount(options, (chat) => {
      this.chat = view.chat = chat;
      this.options.onRender?.(chat);
    });
    this.render = render;
    this.leave = () => {
      unmount();
      this.chat = undefined;
    };
    await within(30_000, () => view.chat, 5);
    await sleep(5);
    return this;
  }

  /** Mounts a component that passes the hook's result to `onRender`. `render` changes some of its options. */
  mount(options, onRender) {
    const Page = (changes) => onRender(useStoredChat({ ...options, ...changes }));
    const listens = { addEventListener() {} };
    const root = createRoot({ nodeType: 1, tagName: "DIV", ...listens, ownerDocument: { nodeType: 9, ...listens } });
    const render = (changes) => root.render(createElement(StrictMode, {}, createElement(Page, changes)));
    render();
    return { render, unmount: () => root.unmount() };
  }

  async reload() {
    const [old, page] = [this.#page, newPage()];
    for (const [key, value] of Array.from(storage)) storage.set(key.replace(old.api, page.api), value);
    this.close();
    this.#page = page;
    await this.open();
  }

  close() {
    this.#page.isOver = true;
    this.leave();
    for (const key of storage.keys()) if (key.includes(this.#page.api)) storage.delete(key);
  }

  /** `how` is "cut", "silence" or "close early". */
  breakStreams(how) {
    for (const stream of this.#streams.splice(0)) {
      if (how === "silence") stream.isSilent = true;
      else if (how === "cut") stream.controller.error(new TypeError("network error"));
      else stream.controller.terminate();
    }
  }

  goOffline() {
    this.isOffline = true;
    this.breakStreams("cut");
  }

  async #fetch(page, url, { method = "GET", body, headers, signal }) {
    const aborted = new Promise((_, reject) => signal.addEventListener("abort", () => reject(signal.reason)));
    aborted.catch(() => {});
    if (page.isOver) return new Promise(() => {});
    const fate = this.fates[method === "GET" ? "read" : "write"].shift();
    const record = { method, url, body, fate, received: 0 };
    this.requests.push(record);
    await sleep(fate === "slow" ? 900 : 15);
    if (page.isOver) return new Promise(() => {});
    signal.throwIfAborted();
    if (this.isOffline || fate === "unreachable") throw new TypeError("Failed to fetch");
    if (fate === "bad gateway") return new Response("Bad gateway", { status: 502 });
    if (fate === "signed out") return new Response("signed_out", { status: 401 });
    if (fate === "hangs") return aborted;

    const request = new Request(`http://localhost${url}`, { method, body, headers, signal });
    const response = await Promise.race([this.site.routes(request), aborted]);
    await sleep(15);
    if (page.isOver) return new Promise(() => {});
    if (fate === "lost" || this.isOffline) throw new TypeError("Failed to fetch");
    if (fate === "unanswered") return aborted;
    if (response.headers.get("content-type")?.includes("event-stream")) return this.#relay(page, response, record);
    const text = await response.text();
    record.received = text.length;
    return new Response(text || null, response);
  }

  #relay(page, response, record) {
    const stream = {};
    const isSilent = () => stream.isSilent || page.isOver;
    const wire = new TransformStream({
      start: (controller) => (stream.controller = controller),
      transform(chunk, controller) {
        record.received += chunk.length;
        if (!isSilent()) controller.enqueue(chunk);
      },
      flush: () => isSilent() && new Promise(() => {}),
    });
    this.#streams.push(stream);
    return new Response(response.body.pipeThrough(wire), response);
  }
}

/** A tab that uses the Vue composable. Its `chat` has the values that the component last rendered. */
export class VueTab extends Tab {
  mount(options, onRender) {
    const changes = ref({});
    const setup = () => {
      const chat = reactive(useVueChat(() => ({ ...options, ...changes.value })));
      return () => onRender({ ...chat });
    };
    const app = createRenderer({
      createComment: () => ({}),
      insert() {},
      remove() {},
      parentNode() {},
      nextSibling() {},
    }).createApp({ setup });
    app.mount({});
    return { render: (given) => (changes.value = given), unmount: () => app.unmount() };
  }
}

function newPage() {
  return { api: `/${crypto.randomUUID()}` };
}

/** What 0.6.0's routes get to see of a request: they ignore the newer parameters and fields. */
export async function asReleased(request) {
  const url = new URL(request.url);
  for (const name of Array.from(url.searchParams.keys()))
    if (!["version", "last", "unloaded"].includes(name)) url.searchParams.delete(name);
  const { method } = request;
  const body =
    method === "POST" ? JSON.stringify({ ...(await request.json()), fastpaca_requester: undefined }) : undefined;
  return new Request(url, { method, body });
}
