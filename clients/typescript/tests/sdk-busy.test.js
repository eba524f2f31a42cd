// A background job reports its progress in notes and metadata, before every request of a turn. The turn must finish.

import assert from "node:assert/strict";
import { test } from "node:test";

import { enqueue } from "fastpaca/ai-sdk";

import { App, calls, says, texts } from "./sdk-app.js";
import { fp, warnings } from "./support.js";

/** Returns the list of the requests from now on. If `isBusy`, the chat gets a note and a patch before each. */
function requestsOf(t, app, isBusy) {
  const { fetch } = globalThis;
  const requests = [];
  t.mock.method(globalThis, "fetch", async (url, init) => {
    if (String(init?.body).includes("progress")) return fetch(url, init);
    const progress = requests.push(`${init?.method ?? "GET"} ${url}`);
    if (isBusy) await Promise.all([app.chat.note("progress", progress), fp.patchMetadata(app.id, { progress })]);
    return fetch(url, init);
  });
  return requests;
}

async function begun(script, options) {
  const app = new App([says("Hi"), ...script], { context: 50_000, options });
  const page = await app.page();
  await page.ask("Hello");
  await app.settled();
  return { app, page };
}

test("a turn with a tool needs at most twice the requests in a busy chat", async (t) => {
  const counts = [];
  for (const isBusy of [false, true]) {
    const { app, page } = await begun([calls("look"), says("Seven.")]);
    const requests = requestsOf(t, app, isBusy);
    await page.ask("How many?");
    await app.settled();
    // The number of writes of chunks depends on the clock.
    counts.push(requests.filter((request) => !request.includes("/chunks")).length);
    t.mock.restoreAll();
    await app.assertShows(page);
    assert.deepEqual([app.ran, texts(page.messages).at(-1)], [["look"], "Seven."]);
  }
  assert.ok(counts[1] <= 2 * counts[0], `${counts}`);
});

for (const rewind of [false, true])
  test(`an approval, a regenerate, an edit and a new title succeed in a busy chat: rewind ${rewind}`, async (t) => {
    warnings(t);
    const options = { rewind };
    const { app, page } = await begun([calls("pay"), says("Paid."), says("Again."), says("Edited.")], options);
    requestsOf(t, app, true);
    Object.assign(options, { metadata: { title: "Bills" }, trigger_ratio: 0.5 });
    await page.ask("Pay");
    await page.decide(true);
    await page.idle();
    assert.deepEqual([page.errors, app.ran], [[], ["pay"]]);
    await page.regenerate();
    await page.sendMessage({ text: "Wait", messageId: page.messages[2].id });
    await app.assertShows(page);
    assert.deepEqual(texts(page.messages), ["Hello", "Hi", "Wait", "Edited."]);
    const { metadata, trigger_ratio } = await app.chat.get();
    assert.deepEqual([metadata.title, trigger_ratio], ["Bills", 0.5]);
  });

test("a queued message needs one read and one write in a busy chat, and gets its reply", async (t) => {
  const { app } = await begun([says("Next.")]);
  const requests = requestsOf(t, app, true);
  await enqueue(fp, { id: app.id, message: { id: "more", role: "user", parts: [{ type: "text", text: "More" }] } });
  assert.equal(requests.length, 2);
  await (await app.post({ id: app.id, trigger: "reply-to-queue" })).text();
  assert.deepEqual(texts(await app.stored()), ["Hello", "Hi", "More", "Next."]);
});
