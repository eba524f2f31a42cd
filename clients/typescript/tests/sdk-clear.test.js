// A chat is cleared during a turn of the AI SDK. Nothing of the old chat reaches the new one.

import assert from "node:assert/strict";
import { test } from "node:test";

import { enqueue, history } from "fastpaca/ai-sdk";

import { App, calls, says, texts } from "./sdk-app.js";
import { all, before, fp, warnings } from "./support.js";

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
  before(t, /\/sync$/, () => app.chat.clear());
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

for (const [owner, options] of Object.entries({ "no owner": {}, "an owner": { owned_by: { user: "ana" } } }))
  for (const [what, earlier, send] of [
    ["a first message", [], (app) => app.post({ id: app.id, message: secret }).then((response) => response.text())],
    ["a queued message", ["Hello"], (app) => enqueue(fp, { id: app.id, message: secret }, options)],
  ])
    test(`the retry of ${what} is stored once, and stays out of a cleared chat: ${owner}`, async (t) => {
      for (const clears of [false, true]) {
        const app = new App([], { options });
        for (const text of earlier) await (await app.page()).ask(text);
        await app.settled();
        losingResponse(t, () => clears && fp.conversation(app.id, options).clear());
        await (clears ? assert.rejects(send(app), { code: "erased" }) : send(app));
        t.mock.restoreAll();
        assert.equal(texts(await app.stored()).filter((text) => text === "Secret").length, clears ? 0 : 1);
      }
    });

test("a queued message needs one write, however often the chat changes", async (t) => {
  const app = new App([]);
  await (await app.page()).ask("Hello");
  await app.settled();
  let writes = 0;
  before(t, /^POST .*\/events$/, () => app.chat.update({ metadata: { writes: ++writes } }), 3);
  await app.enqueue("Next");
  assert.deepEqual([writes, texts(await app.stored()).at(-1)], [1, "Next"]);
});

test("with `since`, a first message stays out of a chat that is begun, cleared and begun again during its turn", async (t) => {
  const app = new App([], { options: { since: 0 } });
  const overtake = async () => {
    await (await app.post({ id: app.id, message: secret })).text();
    await app.chat.clear();
    await app.chat.append({ ...secret, id: "new", parts: [{ type: "text", text: "New" }] });
  };
  before(t, /\/sync$/, overtake);
  await assert.rejects(app.post({ id: app.id, message: secret }), { code: "erased" });
  assert.deepEqual(texts(await app.stored()), ["New"]);
});
