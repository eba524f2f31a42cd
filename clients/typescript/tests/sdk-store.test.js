// What the store and the Vue composable add to the core that they share with the React hook, on virtual time.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Fastpaca } from "fastpaca";
import { history } from "fastpaca/ai-sdk";
import { createChatStore } from "fastpaca/store";
import { useStoredChat } from "fastpaca/vue";
import { createSSRApp, reactive } from "vue";
import { renderToString } from "vue/server-renderer";

import { App, calls, Pause, says, texts } from "./sdk-app.js";
import { VueTab } from "./sdk-browser.js";
import { fp, KEY } from "./support.js";
import { onVirtualTime, sleep, within } from "./virtual-time.js";

const timed = (name, scenario) => test(name, () => onVirtualTime(1, scenario));
const soon = async (condition) => assert.ok(await within(5_000, condition), `never true: ${condition}`);
const shows = (tab, ...expected) => soon(() => !tab.isBusy && String(texts(tab.chat.messages)) === String(expected));

class Site extends App {
  requests = 0;

  constructor(script) {
    const client = new Fastpaca(fp.url, KEY);
    super(script, { fp: client });
    this.load = () => history(client, this.id);
  }

  fetch = (url, init) => {
    this.requests++;
    return this.routes(new Request(`http://localhost${url}`, init));
  };

  async store(options) {
    return createChatStore({ id: this.id, stored: await this.load(), post: "new", fetch: this.fetch, ...options });
  }
}

timed("a store sends requests only while it is open, and never changes a state that it has published", async () => {
  const site = new Site([says("One", " two")]);
  const { getState, subscribe, open } = await site.store();
  const published = [];
  const unsubscribe = subscribe((state) => published.push([state, JSON.stringify(state)]));
  await sleep(5_000);
  assert.deepEqual([published.length, site.requests], [1, 0]);

  const close = open();
  await getState().sendMessage({ text: "Count" });
  assert.deepEqual([texts(getState().messages), getState().status], [["Count", "One two"], "ready"]);
  assert.ok(published.some(([{ status, messages }]) => status === "streaming" && texts(messages)[1] === "One"));
  for (const [state, json] of published) assert.equal(JSON.stringify(state), json);

  close();
  unsubscribe();
  const counts = [published.length, site.requests];
  getState().setMessages((messages) => messages.slice(1));
  await sleep(20_000);
  assert.deepEqual([[published.length, site.requests], texts(getState().messages)], [counts, ["One two"]]);
});

for (const [throttle, liveStates] of [
  [undefined, 3],
  [60_000, 0],
]) {
  timed(`a store publishes a resumed backlog at once, and then keeps its pace, with throttle ${throttle}`, async () => {
    const [pause, end] = [new Pause(), new Pause()];
    const second = Object.assign(new Pause(), { wait: () => sleep(1_000) });
    const site = new Site([says(...Array(200).fill("w"), pause, ".", second, ".", second, ".", end)]);
    void (await site.store()).getState().sendMessage({ text: "Write" });
    await sleep(1_000);
    const store = await site.store({ throttle });
    const published = new Set();
    store.subscribe(({ messages }) => published.add(texts(messages)[1]));
    store.open();
    await sleep(1_000);
    assert.ok(published.size <= 4, `${published.size} states`);
    pause.release();
    await sleep(3_000);
    assert.equal([...published].filter((text) => text?.endsWith(".")).length, liveStates);
    end.release();
    await soon(() => store.getState().status === "ready" && texts(store.getState().messages)[1].endsWith("w..."));
  });
}

timed("Vue renders the stored messages on the server, and sends nothing there", async () => {
  const site = new Site([]);
  await (await site.page()).ask("Hello");
  const stored = reactive(await site.load());
  const setup = () => {
    const { messages } = useStoredChat({ id: site.id, stored, post: "new", fetch: site.fetch });
    return () => String(texts(messages.value));
  };
  assert.equal(await renderToString(createSSRApp({ setup })), "Hello,Fine.");
  await sleep(5_000);
  assert.equal(site.requests, 0);
});

timed("Vue follows its options, and a tool's result reaches the chat in which the tool began", async () => {
  const [first, second] = [new Site([calls("pick"), says("Red")]), new Site([])];
  let finishTool;
  const onToolCall = ({ toolCallId }, { chat }) => {
    finishTool = () => chat.addToolOutput({ tool: "pick", toolCallId, output: "red" });
  };
  const tab = await new VueTab(first, { post: "new", onToolCall }).open();
  await tab.chat.sendMessage({ text: "Pick" });

  const other = { id: second.id, stored: await second.load(), fetch: second.fetch };
  tab.render(other);
  await shows(tab);
  await finishTool();
  tab.render({ ...other, body: { model: "small" } });
  await tab.chat.sendMessage({ text: "Hello" });
  await shows(tab, "Hello", "Fine.");
  assert.deepEqual([tab.chat.id, second.bodies.map(({ model }) => model)], [second.id, ["small"]]);

  tab.render({});
  await shows(tab, "Pick", "Red");
  tab.leave();
  const count = tab.requests.length + second.requests;
  await sleep(20_000);
  assert.equal(tab.requests.length + second.requests, count);
});

const JSON_CONTENT = ["application/json", "{}"];

for (const [host, status, rejects] of [
  ["SvelteKit, which rejects a request that may be a form", 403, ({ headers }) => !headers["content-type"]],
  ["a load balancer that rejects a DELETE with a body", 400, ({ body }) => body !== undefined],
]) {
  timed(`a stop passes ${host}`, async () => {
    const site = new Site([says("One", new Pause())]);
    const fetch = async (url, init) => {
      if (init.method !== "DELETE") return site.fetch(url, init);
      if (init.headers["content-type"]) assert.deepEqual([init.headers["content-type"], init.body], JSON_CONTENT);
      return rejects(init) ? new Response("Rejected", { status }) : site.fetch(url, init);
    };
    const { getState, open } = await site.store({ fetch });
    const close = open();
    void getState().sendMessage({ text: "Count" });
    await soon(() => getState().status === "streaming");
    await getState().stop();
    await site.settled();
    assert.equal((await site.stored()).at(-1).metadata.interrupted, "stopped");
    close();
  });
}
