// What a turn of the adapter costs, that its shortcuts change nothing, and that it serves many users and tools at once.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import * as ai from "ai";
import { Fastpaca } from "fastpaca";
import { turn } from "fastpaca/ai-sdk";

import { App, calls, Pause, says, texts, use } from "./sdk-app.js";
import { fp, KEY, proxy } from "./support.js";

const message = (at, text = `Message ${at} `.repeat(20)) => ({
  id: `m${at}`,
  role: at % 2 ? "assistant" : "user",
  parts: [{ type: "text", text }],
});

/** `asked` has each request that is not part of writing the reply. */
async function open(t, script, setup) {
  const asked = [];
  const relay = await proxy(
    t,
    ({ method, url }) => void (url.includes("/replies/") || asked.push(`${method} ${url.split(/[/?]/)[4] ?? ""}`)),
  );
  const client = new Fastpaca(relay.url, KEY);
  return { app: new App(script, { client: () => client, context: 500_000, ...setup }), asked, relay, client };
}

for (const rewind of [false, true]) {
  test(`the next turn of a long chat appends, and reads only what is new: rewind ${rewind}`, async (t) => {
    const script = [calls(use("query", "old"))];
    const { app, asked, relay } = await open(t, script, { options: { rewind, model: "test" } });
    await fp.append(
      app.id,
      Array.from({ length: 1_000 }, (_, at) => message(at)),
      { format: "ai-sdk", create: { policy: "auto" } },
    );
    const page = await app.page();
    for (const text of ["One", "Two"]) await page.ask(text);
    asked.length = 0;
    relay.bytes = 0;
    script.push(calls("look"));
    await page.ask("Three");
    assert.deepEqual(asked, ["POST events", "POST window"]);
    assert.ok(relay.bytes < 10_000, `${relay.bytes} bytes`);
    assert.match(app.lastPrompt, /Message 0 .*Message 999 .*"0 rows".*Three/);
    await app.assertShows(page);
  });
}

test("behind a balancer, a process stops guessing that it has served the last turn, until it has", async (t) => {
  const { app, asked, client } = await open(t, [], { options: {} });
  const firstRequests = [];
  const other = new Fastpaca(fp.url, KEY);
  for (const [at, server] of [client, other, client, other, client, client, client].entries()) {
    app.setup.client = () => server;
    asked.length = 0;
    await (await app.post({ id: app.id, message: message(2 * at) })).text();
    await server.close();
    if (server === client) firstRequests.push(asked[0].trim());
  }
  assert.deepEqual(firstRequests, ["GET", "POST events", "GET", "GET", "POST events"]);
});

test("what a process remembers never hides a redaction, new settings or the application's change to a request", async (t) => {
  const stream = (call) => {
    const result = ai.streamText({ ...call, messages: structuredClone(call.messages) });
    for (const each of call.messages) each.content = "CHANGED";
    return ai.toUIMessageStream(result);
  };
  const { app } = await open(t, [], { stream, options: {} });
  const page = await app.page();
  for (const text of ["Hello", "SECRET", "Two"]) await page.ask(text);
  await fp.redact(app.id, page.messages[2].id);
  await page.ask("Three");
  assert.doesNotMatch(app.lastPrompt, /SECRET|CHANGED/);
  app.setup.options.metadata = { plan: "paid" };
  await page.ask("Four");
  assert.deepEqual([page.errors, (await app.chat.get()).metadata], [[], { plan: "paid" }]);
});

test("a transport that sends one message cannot store its ID twice", async (t) => {
  const { app } = await open(t, []);
  const post = async (message) => (await app.post({ id: app.id, message })).text();
  for (const at of [0, 2]) await post(message(at));
  await assert.rejects(post(message(2)), { code: "moved_on" });
  await post(message(4));
  await post(message(0, "Edited"));
  assert.deepEqual(texts(await app.stored()), ["Edited", "Fine."]);
});

test("a client remembers at most 1,000 conversations and 32 MiB, for ten minutes", (t) => {
  const { recent } = new Fastpaca();
  const remember = (id, characters) =>
    recent.update(id, { window: { delta: "", messages: [{ message: {}, characters }] } });
  const has = (...ids) => ids.map((id) => recent.get(id).window !== undefined);
  for (let at = 0; at <= 1_000; at++) remember(`small-${at}`, 1);
  assert.deepEqual(has("small-0", "small-1"), [false, true]);
  for (const [id, mebibytes] of [
    ["a", 20],
    ["b", 20],
    ["c", 33],
  ])
    remember(id, mebibytes << 20);
  assert.deepEqual(has("small-1000", "a", "b", "c"), [false, false, true, false]);
  const later = Date.now() + 600_000;
  t.mock.method(Date, "now", () => later);
  assert.deepEqual(has("b"), [false]);
});

test("text is written in batches, and the first word does not wait for one", async (t) => {
  let writes = 0;
  const pauses = Array.from({ length: 30 }, () => new Pause());
  // The second word arrives while the first is being written.
  const { url } = await proxy(t, ({ url }) => void (url.includes("/chunks?") && pauses[writes++].release()));
  const script = [says(...pauses.flatMap((pause) => ["word ", pause]))];
  const app = new App(script, {
    client: () => new Fastpaca(url, KEY),
    options: { batch_ms: 300_000, idle_seconds: 600 },
  });
  const page = await app.page();
  const asked = page.ask("Talk");
  await page.shows("word ");
  for (const pause of pauses) await sleep(2).then(pause.release);
  await asked;
  await app.assertShows(page);
  assert.equal(writes, 2);
});

test("no model is called with a request that lacks the turn's message, unless the server says why", async (t) => {
  const client = new Fastpaca(fp.url, KEY);
  const { window } = client;
  t.mock.method(client, "window", async (id, query) => {
    const read = await window.call(client, id, { ...query, delta: undefined });
    read.request.messages.pop();
    return read;
  });
  await assert.rejects(turn(client, { id: "lossy", message: message(0) }), /would not get the newest user message/);

  const app = new App([calls("pick")], { client: () => (app.bodies.length > 1 ? client : fp) });
  const page = await app.page();
  await page.ask("Pick");
  await page.answer("red").then(() => page.idle());
  assert.deepEqual([app.prompts.length, /would not get the results/.test(page.errors)], [1, true]);

  const forgetful = (call) =>
    ai.toUIMessageStream(
      ai.streamText({ ...call, prepareStep: (step) => call.prepareStep({ ...step, responseMessages: [] }) }),
    );
  const looping = new App([calls("look")], { context: 50_000, stream: forgetful });
  await (await looping.page()).ask("Look");
  assert.equal(looping.prompts.length, 1);
});

test("200 users chat at once, through a host name", async () => {
  const client = new Fastpaca(fp.url.replace("127.0.0.1", "localhost"), KEY);
  const pauses = Array.from({ length: 200 }, () => new Pause());
  void Promise.all(pauses.map(({ reached }) => reached)).then(() => pauses.forEach(({ release }) => release()));
  await Promise.all(
    pauses.map(async (pause, at) => {
      const app = new App([calls("look"), says("For ", pause, `user ${at}`)], {
        client: () => client,
        context: 50_000,
        // On a busy machine, this one process cannot send all heartbeats in time.
        options: { idle_seconds: 600 },
      });
      const page = await app.page();
      await page.ask("Hello");
      await app.assertShows(page);
      assert.deepEqual([texts(page.messages), app.ran], [["Hello", `For user ${at}`], ["look"]]);
    }),
  );
});

test("50 tools of one step run at once, and the model gets each result", async (t) => {
  const warned = t.mock.method(process, "emitWarning");
  const pause = new Pause();
  const during = () => (app.ran.length === 50 ? pause.release() : pause.released);
  const app = new App([calls(...Array.from({ length: 50 }, (_, at) => use("look", `c${at}`)))], {
    during,
    context: 50_000,
  });
  const page = await app.page();
  for (const text of ["Look", "Thanks"]) await page.ask(text);
  await app.assertShows(page);
  assert.deepEqual(
    [app.prompts.map((prompt) => JSON.stringify(prompt).split('"left":7').length - 1), warned.mock.callCount()],
    [[0, 50, 50], 0],
  );
});
