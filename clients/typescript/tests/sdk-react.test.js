// `useStoredChat` under React's strict mode, with several tabs on the routes of the guide.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { describe, test } from "node:test";

import { branches, history } from "fastpaca/ai-sdk";
import { useStoredChat } from "fastpaca/react";
import { createElement, StrictMode } from "react";
import { createRoot } from "react-dom/client";

import { App, calls, Pause, says, texts, use, visible, words } from "./sdk-app.js";
import * as ai from "./sdk-version.js";
import { fp, until } from "./support.js";

// The component draws nothing, so React needs no more of a document than this.
const container = { nodeType: 1, tagName: "DIV", addEventListener() {} };
container.ownerDocument = { nodeType: 9, addEventListener() {} };
globalThis.window = { HTMLIFrameElement: class {} };

class Tab {
  isOffline = false;
  looks = 0;
  errors = [];
  #connections = new Set();

  static async open(t, app, options = {}) {
    const tab = new Tab(app);
    const given = {
      id: app.id,
      stored: await history(fp, app.id),
      poll_ms: 0,
      fetch: (url, init) => tab.#fetch(url, init),
      onError: ({ message }) => tab.errors.push(message),
      sendAutomaticallyWhen: (chat) =>
        ai.lastAssistantMessageIsCompleteWithToolCalls(chat) ||
        ai.lastAssistantMessageIsCompleteWithApprovalResponses(chat),
      ...options,
    };
    const Page = () => ((tab.chat = useStoredChat(given)), null);
    const root = createRoot({ ...container });
    root.render(createElement(StrictMode, {}, createElement(Page)));
    tab.close = () => root.unmount();
    t.after(tab.close);
    await until(() => tab.looks > 0);
    return tab;
  }

  constructor(app) {
    this.app = app;
  }

  async #fetch(url, init) {
    if (this.isOffline) throw new TypeError("Failed to fetch");
    const response = await this.app.routes(new Request(`http://localhost${url}`, init));
    if (/version=\d+$/.test(url)) this.looks++;
    if (response.status !== 200) return response;
    const connection = new TransformStream({ start: (controller) => this.#connections.add(controller) });
    return new Response(response.body.pipeThrough(connection, { signal: init.signal }), response);
  }

  disconnect() {
    this.isOffline = true;
    for (const connection of this.#connections) connection.error(new TypeError("network error"));
  }

  ask(text) {
    return this.chat.sendMessage({ text });
  }

  call(state) {
    return this.chat.messages.at(-1)?.parts.find((part) => part.toolCallId && part.state === state);
  }

  shows(...expected) {
    return until(() => String(texts(this.chat.messages)) === String(expected));
  }

  async looksAgain() {
    const { looks } = this;
    await until(() => this.looks > looks + 1);
  }

  /** The tab is idle, and shows the transcript. */
  async endsWith(...expected) {
    await this.shows(...expected);
    await this.app.settled();
    await this.looksAgain();
    // The response's stream ends after the reply is stored.
    await until(() => this.chat.status === "ready");
    const { messages, status, queued } = this.chat;
    assert.deepEqual([visible(messages), status, queued], [visible(await this.app.stored()), "ready", []]);
    assert.deepEqual(texts(messages), expected);
  }
}

describe("the hook", { concurrency: true }, () => {
  test("a reply goes on in a second tab and through a reload, until any tab stops it", async (t) => {
    const app = new App([says("One", new Pause(), " two")]);
    const [first, second] = [await Tab.open(t, app), await Tab.open(t, app, { stored: undefined })];
    void first.ask("Count");
    await Promise.all([first.shows("Count", "One"), second.shows("Count", "One")]);
    first.close();
    const reloaded = await Tab.open(t, app);
    await reloaded.shows("Count", "One");
    await second.chat.stop();
    await Promise.all([second, reloaded].map((tab) => tab.endsWith("Count", "One")));
    await until(() => second.chat.messages[1].metadata?.interrupted === "stopped");
    assert.deepEqual([app.prompts.length, second.errors, reloaded.errors], [1, [], []]);
  });

  test("a stop that overtakes its request ends that reply, and not the next", async (t) => {
    let response = says(new Pause());
    const app = new App(() => response);
    const route = new Pause();
    const routes = app.routes.bind(app);
    app.routes = async (request) => (request.method === "POST" && (await route.wait()), routes(request));
    const tab = await Tab.open(t, app);
    const asked = tab.ask("Slow");
    await route.reached;
    const stopped = tab.chat.stop();
    route.release();
    await Promise.all([stopped, asked]);
    response = says("Yes");
    await tab.ask("Next");
    assert.equal(texts(await app.stored()).at(-1), "Yes");
  });

  test("a queued message and its one reply appear in every tab", async (t) => {
    const [first, second] = [new Pause(), new Pause()];
    const app = new App([says("Three", first), says("Five", second), says("Six")]);
    const tabs = [await Tab.open(t, app), await Tab.open(t, app)];
    void tabs[0].ask("Plan");
    await tabs[0].shows("Plan", "Three");
    await tabs[0].chat.queueMessage({ text: "More" });
    await until(() => tabs[0].chat.queued.length === 1);
    first.release();
    await Promise.all(tabs.map((tab) => tab.shows("Plan", "Three", "More", "Five")));
    second.release();
    await tabs[0].endsWith("Plan", "Three", "More", "Five");
    // There is nothing to wait for.
    await tabs[1].chat.queueMessage({ text: "Again" });
    await Promise.all(tabs.map((tab) => tab.endsWith("Plan", "Three", "More", "Five", "Again", "Six")));
    assert.deepEqual([app.prompts.length, tabs.flatMap(({ errors }) => errors)], [3, []]);
    await assert.rejects(app.post({ id: app.id, trigger: "queue-message" }), { status: 400, message: /enqueue/ });
  });

  test("a message is stored after the request for the queue's reply could not be made", async (t) => {
    const pause = new Pause();
    const app = new App([says("One", pause)]);
    let hasToken = true;
    const tab = await Tab.open(t, app, { body: () => (hasToken ? {} : Promise.reject(new Error("no token"))) });
    void tab.ask("Count");
    await tab.shows("Count", "One");
    await tab.chat.queueMessage({ text: "More" });
    hasToken = false;
    pause.release();
    await until(() => tab.errors.length > 0);
    hasToken = true;
    await tab.ask("Next");
    await tab.endsWith("Count", "One", "More", "Next", "Fine.");
  });

  test("a tool that two tabs approve runs once", async (t) => {
    const app = new App([calls("pay"), says("Paid")]);
    const tabs = [await Tab.open(t, app), await Tab.open(t, app)];
    await tabs[0].ask("Pay");
    await until(() => tabs.every((tab) => tab.call("approval-requested") && tab.chat.status === "ready"));
    const { id } = tabs[0].call("approval-requested").approval;
    for (const tab of tabs) void tab.chat.addToolApprovalResponse({ id, approved: true });
    await Promise.all(tabs.map((tab) => tab.endsWith("Pay", "Paid")));
    assert.deepEqual(app.ran, ["pay"]);
  });

  test("the page's own tool runs only in the tab that has asked, and once through a lost connection", async (t) => {
    const pause = new Pause();
    const app = new App([calls(...words("Hm"), use("pick"), pause), says("Red")]);
    const ran = [];
    const tabs = [];
    for (const name of ["asks", "watches"]) {
      const onToolCall = ({ toolCall: { toolCallId } }) => {
        ran.push(name);
        void tab.chat.addToolOutput({ tool: "pick", toolCallId, output: "red" });
      };
      const tab = await Tab.open(t, app, { onToolCall });
      tabs.push(tab);
    }
    void tabs[0].ask("Pick");
    await until(() => tabs[0].call("output-available") && tabs[1].call("input-available"));
    tabs[0].disconnect();
    await until(() => tabs[0].chat.status === "error");
    tabs[0].isOffline = false;
    await until(() => tabs[0].chat.status === "streaming");
    pause.release();
    await Promise.all(tabs.map((tab) => tab.endsWith("Pick", "HmRed")));
    assert.deepEqual([ran, tabs[1].errors], [["asks"], []]);
  });

  test("catching up keeps what the page has not sent, and a rejected message as unsent", async (t) => {
    const app = new App([says("Hi"), calls(use("pay", "a"), use("pay", "b"))]);
    const [tab, stale] = [await Tab.open(t, app), await Tab.open(t, app, { poll_ms: Infinity })];
    await tab.ask("Hello");
    await tab.looksAgain();
    await stale.ask("First");
    await stale.shows("Hello", "Hi");
    await until(() => stale.chat.unsent.length > 0);
    assert.deepEqual([texts(stale.chat.unsent), stale.chat.error.message], [["First"], "moved_on"]);

    await tab.ask("Pay");
    await until(() => tab.call("approval-requested"));
    await tab.chat.addToolApprovalResponse({ id: tab.call("approval-requested").approval.id, approved: true });
    const [hello] = await app.stored();
    await app.chat.redact(hello.id);
    await tab.shows("Hi", "Pay", "");
    assert.ok(tab.call("approval-responded") && tab.call("approval-requested"));
  });

  for (const [name, takeOut, expected] of [
    ["its redaction", (chat) => chat.redact(1), ["Fine."]],
    ["its removal", (chat) => chat.remove(1), ["Fine."]],
    ["the redaction of its reply", (chat) => chat.redact(2), ["Secret"]],
    ["the redaction of its turn", (chat) => chat.redact(1).then(() => chat.redact(2)), []],
  ]) {
    test(`a tab that has not loaded its own message learns of ${name}, and keeps one that never arrived`, async (t) => {
      for (const [load, unsent] of [
        [history, []],
        [history, ["Lost"]],
        [branches, []],
      ]) {
        const app = new App([], { serve: { load } });
        const tab = await Tab.open(t, app, { stored: await load(fp, app.id) });
        const routes = app.routes.bind(app);
        app.routes = (request) => ((tab.isOffline ||= request.method === "POST"), routes(request));
        await tab.ask("Secret");
        await app.settled();
        for (const text of unsent) await tab.ask(text);
        await tab.shows("Secret", "Fine.", ...unsent);
        await takeOut(app.chat);
        tab.isOffline = false;
        await tab.shows(...expected);
        await tab.looksAgain();
        assert.deepEqual([texts(tab.chat.messages), texts(tab.chat.unsent)], [expected, unsent]);
      }
    });
  }

  test("a message that the route has answered itself stays, and an erasure takes only what was stored", async (t) => {
    const app = new App([]);
    const tab = await Tab.open(t, app);
    const routes = app.routes.bind(app);
    const askGuarded = async () => {
      const execute = ({ writer }) => words("No.").forEach((chunk) => writer.write(chunk));
      const refusal = () => ai.createUIMessageStreamResponse({ stream: ai.createUIMessageStream({ execute }) });
      app.routes = (request) => (request.method === "POST" ? refusal() : routes(request));
      await tab.ask("Blocked");
      await until(() => texts(tab.chat.messages).at(-1) === "No.");
      await tab.looksAgain();
      app.routes = routes;
    };
    await askGuarded();
    assert.deepEqual([texts(tab.chat.messages), tab.chat.unsent], [["Blocked", "No."], []]);
    tab.chat.setMessages([]);
    await tab.ask("Secret");
    await tab.endsWith("Secret", "Fine.");
    await askGuarded();
    await app.chat.erase();
    await tab.shows();
    assert.deepEqual(texts(tab.chat.unsent), ["Blocked"]);
  });

  test("of two messages whose requests have failed, only the one that was stored and redacted goes", async (t) => {
    const app = new App([]);
    const loads = [];
    const tab = await Tab.open(t, app, { onLoad: (_, { isChanged }) => loads.push(isChanged) });
    const routes = app.routes.bind(app);
    app.routes = async (request) => {
      const response = await routes(request);
      if (request.method !== "POST") return response;
      await app.settled();
      for (const seq of [1, 2]) await app.chat.redact(seq);
      throw new TypeError("Failed to fetch");
    };
    await tab.ask("Secret");
    await until(() => loads.length === 1);
    tab.isOffline = true;
    await tab.ask("Lost");
    await app.chat.note("handover", {});
    tab.isOffline = false;
    await until(() => loads.length === 2);
    await tab.shows("Lost");
    assert.deepEqual([loads, tab.chat.unsent], [[true, false], []]);
  });

  test("the error of a lost connection ends with the outage, and that of the model stays", async (t) => {
    const pause = new Pause();
    const app = new App([says("One", pause, " two"), [...words("Thr"), { type: "error", error: "down" }]]);
    const tab = await Tab.open(t, app);
    void tab.ask("Count");
    await tab.shows("Count", "One");
    tab.disconnect();
    pause.release();
    await app.settled();
    await until(() => tab.chat.status === "error");
    tab.isOffline = false;
    await tab.endsWith("Count", "One two");
    await tab.ask("On");
    await app.settled();
    await tab.looksAgain();
    assert.equal(tab.chat.status, "error");
  });

  test("with a limit, the page keeps its older messages, and never calls them unsent", async (t) => {
    const load = (client, id) => history(client, id, { limit: 3 });
    const app = new App([], { serve: { load } });
    const [tab, other] = [await Tab.open(t, app), await Tab.open(t, app)];
    const expected = [];
    for (const text of ["A", "B", "C"]) {
      await tab.ask(text);
      expected.push(text, "Fine.");
      await other.endsWith(...expected);
    }
    other.isOffline = true;
    for (const text of ["D", "E"]) await tab.ask(text);
    other.isOffline = false;
    await other.shows("Fine.", "E", "Fine.");
    await other.looksAgain();
    assert.deepEqual(other.chat.unsent, []);
  });
});

test("the entry imports only its own files and its peers", () => {
  const imports = (url) =>
    [...readFileSync(url, "utf8").matchAll(/^(?:import|export) .* from "(.*)";$/gm)].flatMap(([, name]) =>
      name.startsWith(".") ? [new URL(name, url).href, ...imports(new URL(name, url))] : name,
    );
  const urlOf = (entry) => new URL(import.meta.resolve(`fastpaca/${entry}`));
  const peers = { react: ["@ai-sdk/react", "ai", "react"], vue: ["ai", "vue"], store: ["ai"] };
  for (const [entry, expected] of Object.entries(peers)) {
    const others = imports(urlOf(entry)).filter((name) => !name.includes("/dist/tab/"));
    assert.deepEqual([...new Set(others)].sort(), expected);
  }
  assert.match(readFileSync(urlOf("react"), "utf8"), /^"use client"/);
});
