// A chat is cleared during a turn of the AI SDK. Nothing of the old chat reaches the new one.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Fastpaca } from "fastpaca";
import { enqueue, history } from "fastpaca/ai-sdk";

import { App, calls, says, texts } from "./sdk-app.js";
import { all, before, fp, KEY, until, warnings } from "./support.js";

const MOMENTS = {
  "the window is read": /\/window/,
  "the reply begins": /^PUT .*\/replies\//,
  "a chunk is written": /\/chunks/,
  "the reply ends": /\/end/,
};

async function assertBeginsAnew(app) {
  await app.settled();
  assert.deepEqual(await all(app.chat.events()), []);
  await (await app.page()).ask("New");
  await app.settled();
  assert.doesNotMatch(app.lastPrompt, /Secret/);
  assert.equal(texts(await app.stored()).length, 2);
}

for (const [moment, request] of Object.entries(MOMENTS))
  for (const action of ["a message", "a regenerate"])
    test(`${action} stays out of a chat that is cleared before ${moment}`, async (t) => {
      warnings(t);
      const app = new App([says("Secret"), says("Secret")], { context: 50_000 });
      const page = await app.page();
      await page.ask("Secret");
      await app.settled();
      before(t, request, () => app.chat.clear());
      await (action === "a message" ? page.ask("Secret too") : page.regenerate());
      await assertBeginsAnew(app);
    });

test("the result of a tool stays out, and so does a queued message", async (t) => {
  warnings(t);
  let cleared;
  const during = () => (cleared = app.enqueue("Secret").then(() => app.chat.clear()));
  const app = new App([calls("look")], { context: 50_000, during });
  await (await app.page()).ask("Secret");
  // The erasure ends the turn, which does not wait for its tool. So the chat may not have been created again yet.
  await cleared;
  await assertBeginsAnew(app);
});

test("a regenerate stays out of a chat that is cleared after the turn has read it", async (t) => {
  warnings(t);
  const app = new App([says("Secret")], { context: 50_000 });
  const page = await app.page();
  await page.ask("Secret");
  await app.settled();
  before(t, /\/sync/, () => app.chat.clear());
  await page.regenerate();
  assert.deepEqual(page.errors, ["erased"]);
  await assertBeginsAnew(app);
});

for (const action of ["a message", "a regenerate"])
  test(`with \`since\`, ${action} of a page that has missed a clear is rejected until the page catches up`, async (t) => {
    warnings(t);
    const options = { since: 0 };
    const app = new App([says("Fine."), new Error("down")], { context: 50_000, options });
    const page = await app.page();
    for (const text of ["Hello", "Secret"]) await page.ask(text).then(() => app.settled());
    assert.equal(app.prompts.length, 2);
    await app.chat.clear();
    await (action === "a message" ? page.ask("New") : page.regenerate());
    assert.equal(page.errors.at(-1), "erased");
    options.since = (await history(fp, app.id)).version;
    await assertBeginsAnew(app);
  });

test("a `since` of null, as in the JSON of a page that has no version, counts as absent", async () => {
  const app = new App([], { options: { since: null } });
  await app.chat.clear();
  await app.chat.clear();
  await assertBeginsAnew(app);
  const written = await fp.conversation(crypto.randomUUID(), { since: null }).append({ role: "user", content: "Hi" });
  assert.equal(written.seq, 1);
});

test("a clear during a reply causes no warning about a summary", async (t) => {
  const warned = warnings(t);
  const app = new App([says("Secret")], { options: { summarise: async () => "Summary" } });
  const page = await app.page();
  before(t, MOMENTS["the reply ends"], () => app.chat.clear());
  await page.ask("Secret");
  await assertBeginsAnew(app);
  assert.doesNotMatch(warned(), /summarise/);
});

const secret = { id: "secret", role: "user", parts: [{ type: "text", text: "Secret" }] };

/** Loses the response to the first request that contains "Secret", and runs `action` before the client repeats it. */
function losingResponse(t, action) {
  const { fetch } = globalThis;
  let isLost = false;
  t.mock.method(globalThis, "fetch", async (url, init) => {
    const response = await fetch(url, init);
    if (isLost || !String(init?.body).includes("Secret")) return response;
    isLost = true;
    await action();
    throw new TypeError("fetch failed");
  });
}

/** Fails the first request that contains "Secret", and returns a function that delivers that request after all. */
function delayingRequest(t) {
  const { fetch } = globalThis;
  let deliver;
  t.mock.method(globalThis, "fetch", async (url, init) => {
    if (deliver || !String(init?.body).includes("Secret")) return fetch(url, init);
    deliver = () => fetch(url, { ...init, signal: undefined });
    return new Response("", { status: 504 });
  });
  return () => deliver();
}

async function appWith(earlier, options) {
  const app = new App([], { options });
  for (const text of earlier) await (await app.page()).ask(text);
  await app.settled();
  return app;
}

const post = (app) => app.post({ id: app.id, message: secret }).then((response) => response.text());
const countSecrets = async (app) => texts(await app.stored()).filter((text) => text === "Secret").length;

for (const [owner, options] of Object.entries({ "no owner": {}, "an owner": { owned_by: { user: "ana" } } }))
  for (const [what, earlier, send] of [
    ["a first message", [], post],
    ["a later message", ["Hello"], post],
    ["a queued message", ["Hello"], (app) => enqueue(fp, { id: app.id, message: secret }, options)],
  ]) {
    const clear = (app) => fp.conversation(app.id, options).clear();

    test(`the retry of ${what} is stored once, and stays out of a cleared chat: ${owner}`, async (t) => {
      for (const clears of [false, true]) {
        const app = await appWith(earlier, options);
        losingResponse(t, () => clears && clear(app));
        await (clears ? assert.rejects(send(app), { code: "erased" }) : send(app));
        t.mock.restoreAll();
        assert.equal(await countSecrets(app), clears ? 0 : 1);
      }
    });

    test(`an attempt to store ${what} arrives after its retry and a clear: ${owner}`, async (t) => {
      const app = await appWith(earlier, options);
      const deliver = delayingRequest(t);
      await send(app);
      await app.settled();
      await clear(app);
      assert.equal((await deliver()).status, 409);
      assert.equal(await countSecrets(app), 0);
    });

    test(`${what} that is sent after a clear survives a failed attempt: ${owner}`, async (t) => {
      const app = await appWith(earlier, options);
      await clear(app);
      delayingRequest(t);
      await send(app);
      assert.equal(await countSecrets(app), 1);
    });
  }

for (const [failure, fail] of Object.entries({
  "an unavailable node": () => Response.json({ error: "unavailable", message: "no leader" }, { status: 503 }),
  "a refused connection": () => Promise.reject(new TypeError("fetch failed", { cause: { code: "ECONNREFUSED" } })),
})) {
  test(`a message after a title and a clear survives ${failure}`, async (t) => {
    const app = await appWith(["Hello"]);
    await app.chat.update({ metadata: { title: "Greeting" } });
    await new Fastpaca(fp.url, KEY).conversation(app.id).clear();
    const { fetch } = globalThis;
    let failures = 1;
    t.mock.method(globalThis, "fetch", async (url, init) =>
      String(init?.body).includes("Secret") && failures-- > 0 ? fail() : fetch(url, init),
    );
    await post(app);
    assert.deepEqual([failures < 0, await countSecrets(app)], [true, 1]);
  });
}

test("a later message stays out of a chat that is cleared after its retry has found it stored", async (t) => {
  const app = await appWith(["Hello"]);
  losingResponse(t, () => before(t, new RegExp(`^GET .*/${app.id}$`), () => app.chat.clear()));
  await assert.rejects(post(app), { code: "erased" });
  assert.equal(await countSecrets(app), 0);
});

test("a later message for an expired chat survives a failed attempt", async (t) => {
  const app = await appWith(["Hello"]);
  await app.chat.update({ expires_at: "2020-01-01T00:00:00Z" });
  await until(() => app.chat.get().then(() => false, Boolean));
  delayingRequest(t);
  await post(app);
  assert.equal(await countSecrets(app), 1);
});

test("the metadata and settings of a turn stay out of a cleared chat", async (t) => {
  for (const settings of [{ metadata: { title: "Secret" } }, { trigger_ratio: 0.5 }]) {
    const options = {};
    const app = await appWith(["Hello"], options);
    Object.assign(options, settings);
    before(t, new RegExp(`^(PATCH .*/metadata|PUT .*/${app.id}(\\?|$))`), () => app.chat.clear());
    await assert.rejects(post(app), { code: "erased" });
    const { metadata, trigger_ratio } = await app.chat.get();
    assert.deepEqual([metadata, trigger_ratio, await countSecrets(app)], [{}, 0.7, 0]);
  }
});

test("the metadata of a turn does not replace a title that is set at the same moment", async (t) => {
  const options = {};
  const app = await appWith(["Hello"], options);
  options.metadata = { title: "Default" };
  before(t, /^PATCH .*\/metadata/, () => app.chat.update({ metadata: { title: "Renamed" } }));
  await post(app);
  assert.deepEqual((await app.chat.get()).metadata, { title: "Renamed" });
});

test("with `since`, a first message stays out of a chat that is begun, cleared and begun again during its turn", async (t) => {
  const app = new App([], { options: { since: 0 } });
  const overtake = async () => {
    await (await app.post({ id: app.id, message: secret })).text();
    await app.chat.clear();
    await app.chat.append({ ...secret, id: "new", parts: [{ type: "text", text: "New" }] });
  };
  before(t, /\/sync/, overtake);
  await assert.rejects(app.post({ id: app.id, message: secret }), { code: "erased" });
  assert.deepEqual(texts(await app.stored()), ["New"]);
});
