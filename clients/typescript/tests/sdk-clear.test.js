// A chat is cleared during a turn of the AI SDK. Nothing of the old chat reaches the new one.

import assert from "node:assert/strict";
import { test } from "node:test";

import { App, calls, says, texts } from "./sdk-app.js";
import { all, before, warnings } from "./support.js";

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
  const during = () => app.enqueue("Secret").then(() => app.chat.clear());
  const app = new App([calls("look")], { context: 50_000, during });
  await (await app.page()).ask("Secret");
  await assertBeginsAnew(app);
});
