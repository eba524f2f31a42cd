// With `time_zone`, the model reads when each user message was sent, and the page sees nothing of that.

import assert from "node:assert/strict";
import { test } from "node:test";

import { enqueue, turn } from "fastpaca/ai-sdk";

import { App, calls } from "./sdk-app.js";
import { fp, warnings } from "./support.js";

const asks = (id, more) => ({ id, role: "user", parts: [{ type: "text", text: id }], ...more });

/** Returns the user messages of the last prompt, with each time shortened to its offset. */
function userTexts(app) {
  const parts = app.prompts.at(-1).flatMap(({ role, content }) => (role === "user" ? content : []));
  return parts.map(({ text }) => text.replace(/\[Sent \w+day [\d-]{10} \d\d:\d\d (.{6})\]\n/g, "$1 "));
}

test("a message keeps its time through travel, a regenerate and a deletion, and an edit gets a new time", async () => {
  const options = { time_zone: "Asia/Tokyo", rewind: true };
  const app = new App([calls("look")], { context: 50_000, options });
  const page = await app.page();
  for (const text of ["One", "Two", "Three"]) await page.ask(text);
  options.time_zone = "Asia/Kolkata";
  await page.regenerate();
  assert.deepEqual(app.prompts.at(-1), app.prompts.at(-2));
  await page.ask("Four");
  assert.deepEqual(userTexts(app), ["+09:00 One", "+09:00 Two", "+09:00 Three", "+05:30 Four"]);

  options.time_zone = "UTC";
  page.messages = page.messages.toSpliced(2, 2);
  await page.sendMessage({ text: "Five", messageId: page.messages.at(-2).id });
  assert.deepEqual(userTexts(app), ["+09:00 One", "+09:00 Three", "+00:00 Five"]);
  await app.assertShows(page);
});

test("a queued message is timed once, even if it is sent twice", async () => {
  const app = new App([calls("pick")]);
  const page = await app.page();
  await page.ask("Pick");
  for (const time_zone of ["Asia/Tokyo", "UTC"])
    await enqueue(fp, { id: app.id, message: asks("More") }, { time_zone });
  await page.answer("red");
  await page.shows("Fine.");
  assert.deepEqual(userTexts(app), ["Pick", "+09:00 More"]);
});

test("a browser can set neither the date nor the flag", async () => {
  for (const [time_zone, timed, expected] of [
    [undefined, true, "Hello"],
    ["UTC", false, "+00:00 Hello"],
  ]) {
    const app = new App([], { options: { time_zone } });
    const message = asks("Hello", { created_at: "2001-01-01T00:00:00+03:00", metadata: { window: { timed } } });
    await (await app.post({ id: app.id, message })).text();
    assert.deepEqual(userTexts(app), [expected]);
  }
});

test("a browser that cannot tell its zone gets a reply, also to a queued message", async (t) => {
  const warned = warnings(t);
  const options = { time_zone: "Etc/Unknown" };
  const app = new App([calls("pick")], { options, client: () => fp });
  const page = await app.page();
  await page.ask("Pick");
  await enqueue(fp, { id: app.id, message: asks("More") }, options);
  await page.answer("red");
  await page.shows("Fine.");
  assert.deepEqual(userTexts(app), ["+00:00 Pick", "+00:00 More"]);
  assert.equal(warned().match(/Etc.Unknown/g).length, 1);
});

test("invalid metadata stores nothing", async () => {
  const app = new App([]);
  const { id } = await fp.put(app.id);
  for (const store of [turn, enqueue]) {
    await assert.rejects(store(fp, { id, message: asks("Hi", { metadata: "x" }) }, { time_zone: "UTC" }), {
      status: 400,
    });
  }
  assert.deepEqual(await app.stored(), []);
});
