// A turn of the AI SDK outlives its process, and a page that follows the turn ends with one answer.

import assert from "node:assert/strict";
import { describe, test } from "node:test";

import { Fastpaca } from "fastpaca";
import { enqueue, history } from "fastpaca/ai-sdk";

import { App, calls, Pause, says, texts, visible } from "./sdk-app.js";
import { Tab } from "./sdk-browser.js";
import * as ai from "./sdk-version.js";
import { fp, KEY, proxy, until } from "./support.js";

/** An application whose first process can die. Later requests, and the worker's, go to another process. */
async function mortal(t, script, setup = {}) {
  let isDead = false;
  let isFirst = true;
  const network = await proxy(t, () => (isDead ? "silent" : undefined));
  const client = () => new Fastpaca(isFirst ? ((isFirst = false), network.url) : fp.url, KEY);
  const app = new App(script, { ...setup, client, options: { attempts: 3, idle_seconds: 5 } });
  app.load = () => history(fp, app.id);
  app.die = () => (isDead = true);
  app.revive = () => ((isDead = false), network.cut());
  // A paused model would keep a failed test running.
  t.after(() => (app.revive(), app.chat.erase()));
  return app;
}

function work(t, app) {
  const client = new Fastpaca(fp.url, KEY);
  void client.work(({ id }) => app.post({ id, trigger: "reply-to-queue" }), { prefix: app.id });
  t.after(() => client.close());
}

/** Sends a message from one tab while another watches, and kills the process once both show `isShown`. */
async function loseTurn(t, app, isShown) {
  const errors = [];
  const open = () => new Tab(app, { post: "new", poll_ms: 300, onError: (error) => errors.push(error) }).open();
  const tabs = [await open(), await open()];
  t.after(() => tabs.forEach((tab) => tab.close()));
  void tabs[0].chat.sendMessage({ text: "Hello" });
  await until(() => tabs.every(({ chat }) => isShown(JSON.stringify(chat.messages))));
  app.die();
  tabs[0].breakStreams("cut");
  return async function endsWith(answer) {
    await until(() => tabs.every((tab) => !tab.isBusy && texts(tab.chat.messages).at(-1) === answer));
    await until(async () => texts(await app.stored()).at(-1) === answer);
    app.revive();
    await app.settled();
    const stored = await app.stored();
    assert.deepEqual([texts(stored), stored[1].metadata?.interrupted], [["Hello", answer], undefined]);
    for (const { chat } of tabs) assert.deepEqual([visible(chat.messages), chat.error], [visible(stored), undefined]);
    assert.deepEqual(
      errors.filter(({ message }) => message !== "network error"),
      [],
    );
  };
}

describe("a process dies", { concurrency: true }, () => {
  for (const [who, start] of [
    ["a worker", work],
    ["an open page", () => {}],
  ])
    test(`in a text, and ${who} replaces the half`, async (t) => {
      const app = await mortal(t, [says("Half", new Pause()), says("Whole.")]);
      start(t, app);
      const endsWith = await loseTurn(t, app, (page) => page.includes("Half"));
      await endsWith("Whole.");
      assert.equal(app.prompts.length, 2);
    });

  test("in a worker's text, and a page that only follows ends with the next attempt", async (t) => {
    const app = await mortal(t, [says("Half", new Pause()), says("Whole.")]);
    await fp.create(app.id);
    const message = { id: "m1", role: "user", parts: [{ type: "text", text: "Hello" }] };
    await enqueue(fp, { id: app.id, message }, { due: true });
    work(t, app);
    await until(() => app.prompts.length === 1);

    // The page loses every race for the turn, so only a worker can rescue it.
    const routes = (request) => (request.method === "GET" ? app.routes(request) : new Response(null, { status: 409 }));
    const errors = [];
    const options = { post: "new", poll_ms: 300, onError: (error) => errors.push(error) };
    const tab = await new Tab({ id: app.id, load: app.load, routes }, options).open();
    t.after(() => tab.close());
    await until(() => texts(tab.chat.messages).at(-1) === "Half");
    app.die();

    await until(() => !tab.isBusy && texts(tab.chat.messages).at(-1) === "Whole.");
    app.revive();
    await app.settled();
    assert.deepEqual([texts(tab.chat.messages), tab.chat.error, errors], [["Hello", "Whole."], undefined, []]);
    assert.deepEqual([texts(await app.stored()), app.prompts.length], [["Hello", "Whole."], 2]);
  });

  test("after a tool, and a worker keeps the finished step", async (t) => {
    const app = await mortal(t, [calls("look"), says("Half", new Pause()), says("Whole.")]);
    work(t, app);
    const endsWith = await loseTurn(t, app, (page) => page.includes("Half"));
    await endsWith("Whole.");
    assert.deepEqual(app.ran, ["look"]);
    assert.match(app.lastPrompt, /"left":7/);
  });

  test("after the last step, and a worker keeps that answer", async (t) => {
    // As when `onStepFinish` writes to a database, the chunk `finish` comes late.
    const pause = new Pause();
    const transform = async (chunk, output) => (chunk.type === "finish" ? pause.wait() : output.enqueue(chunk));
    const stream = (call) =>
      ai.toUIMessageStream({ stream: ai.streamText(call).stream }).pipeThrough(new TransformStream({ transform }));
    const app = await mortal(t, [says("Whole.")], { stream });
    work(t, app);
    const endsWith = await loseTurn(t, app, (page) => page.includes('"state":"done"'));
    await until(async () => (await app.stored()).length === 2);
    await until(async () => !("losses" in (await fp.http.json("GET", `/v1/conversations/${app.id}/queue`))));
    pause.release();
    await endsWith("Whole.");
    assert.equal(app.prompts.length, 1);
  });

  for (const [tool, shown] of [
    ["look", "input-available"],
    ["load", "loading"],
  ])
    test(`in the tool ${tool}, which does not run again`, async (t) => {
      const app = await mortal(t, [calls(tool), says("Whole.")], { during: (signal) => new Pause().wait(signal) });
      work(t, app);
      const endsWith = await loseTurn(t, app, (page) => page.includes(shown) && app.ran.length > 0);
      await endsWith("Whole.");
      assert.deepEqual(app.ran, [tool]);
      assert.match(app.lastPrompt, /Interrupted/);
    });
});

test("a page whose poll has missed the end of its turn shows the answer, and no error", async (t) => {
  const pause = new Pause();
  const stream = (call) => ai.toUIMessageStream({ stream: ai.streamText({ ...call, stopWhen: undefined }).stream });
  const app = new App([calls("look"), says("Whole.")], { stream, during: () => pause.wait() });
  // Another process continues the turn between the page's poll and its request.
  const routes = async (request) => {
    if (request.method === "POST" && app.bodies.length === 1) {
      await (await app.post(await request.clone().json())).text();
      await app.settled();
    }
    return app.routes(request);
  };
  const errors = [];
  const options = { post: "new", poll_ms: 300, onError: (error) => errors.push(error.message) };
  const tab = await new Tab({ id: app.id, load: () => history(fp, app.id), routes }, options).open();
  t.after(() => tab.close());
  void tab.chat.sendMessage({ text: "Hello" });
  await until(() => JSON.stringify(tab.chat.messages).includes("input-available"));
  tab.goOffline();
  pause.release();
  await app.settled();
  tab.isOffline = false;

  await until(() => !tab.isBusy && texts(tab.chat.messages).at(-1) === "Whole.");
  assert.deepEqual([app.bodies.length, app.prompts.length], [2, 2]);
  assert.deepEqual([tab.chat.error, errors.filter((message) => message !== "network error")], [undefined, []]);
});

test("without a loss, a turn without input does not continue finished steps", async () => {
  const app = new App([calls("pick")], { options: { attempts: 3 } });
  await (await app.page()).sendMessage({ text: "Hello" });
  await app.settled();
  await assert.rejects(app.post({ id: app.id, trigger: "reply-to-queue" }), { code: "moved_on" });
});

test("a worker answers a message that was enqueued as due", async (t) => {
  const app = new App([says("Hi.")]);
  await fp.create(app.id);
  work(t, app);
  const message = { id: "m1", role: "user", parts: [{ type: "text", text: "Hello" }] };
  await enqueue(fp, { id: app.id, message }, { due: true });
  await until(async () => texts(await app.stored()).join() === "Hello,Hi.");
});

test("a turn that opts in takes no more requests", async (t) => {
  async function requestsOf(options) {
    let count = 0;
    // The number of batches and of long polls depends on timing.
    const network = await proxy(t, ({ url }) => void (/\/chunks|wait=/.test(url) || count++));
    const client = new Fastpaca(network.url, KEY);
    const app = new App([calls("look")], { client: () => client, options });
    const page = await app.page();
    for (const text of ["One", "Two", "Three"]) await page.sendMessage({ text }).then(() => app.settled());
    await app.assertShows(page);
    return count;
  }
  assert.equal(await requestsOf({ attempts: 3, tool_seconds: 60 }), await requestsOf({}));
});
