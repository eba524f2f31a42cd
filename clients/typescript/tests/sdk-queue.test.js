// Queued messages under the real AI SDK: they keep their place, and exactly one request replies to them.

import assert from "node:assert/strict";
import { test } from "node:test";

import { enqueue, history } from "fastpaca/ai-sdk";

import { App, calls, Pause, says, texts, use, words } from "./sdk-app.js";
import { fp, until } from "./support.js";

const CONTEXT = 50_000;
const asks = (text) => ({ id: crypto.randomUUID(), role: "user", parts: [{ type: "text", text }] });
const replyToQueue = async (app) => (await app.post({ id: app.id, trigger: "reply-to-queue" })).text();

/** A chat whose message "And in blue?" is due. */
async function withDue(script, setup) {
  const pause = new Pause();
  const app = new App([says("Red", pause), ...script], setup);
  const asked = (await app.page()).ask("Colours?");
  await pause.reached;
  await app.enqueue("And in blue?");
  pause.release();
  await Promise.all([asked, app.settled()]);
  return app;
}

test("a queued message is in the history while it waits, and one request replies to it", async () => {
  const pause = new Pause();
  const app = new App([says("Day 1", pause), says("Five days")], { context: CONTEXT });
  const page = await app.page();
  const asked = page.ask("Plan three days");
  await pause.reached;
  const message = asks("Make it five");
  const { queued } = await enqueue(fp, { id: app.id, message });
  assert.deepEqual((await history(fp, app.id)).queued, [{ queued, message }]);
  await assert.rejects(enqueue(fp, { id: app.id, message: { ...asks("No"), role: "system" } }), { status: 400 });
  const asIfGuarded = { ...asks("No"), metadata: { langchain: {} } };
  await assert.rejects(enqueue(fp, { id: app.id, message: asIfGuarded }), { status: 400 });
  pause.release();
  await asked;
  await until(async () => (await history(fp, app.id)).due);

  const replies = await Promise.allSettled([1, 2].map(() => app.post({ id: app.id, trigger: "reply-to-queue" })));
  assert.deepEqual(replies.map(({ reason }) => reason?.status).sort(), [409, undefined]);
  await app.settled();
  const { messages, due } = await history(fp, app.id);
  assert.deepEqual([texts(messages), due], [["Plan three days", "Day 1", "Make it five", "Five days"], undefined]);
});

test("a page gets the reply with `sendMessage()`", async () => {
  const app = await withDue([says("Both.")]);
  const page = await app.page();
  await page.sendMessage();
  await app.assertShows(page);
  assert.deepEqual(texts(page.messages), ["Colours?", "Red", "And in blue?", "Both."]);
});

test("a late `sendMessage()` does not repeat a reply that was stopped after its tool", async () => {
  const pause = new Pause();
  const app = await withDue([calls("look"), says("Seven", pause)]);
  const page = await app.page({ sendsAutomatically: false });
  const replied = replyToQueue(app);
  await pause.reached;
  await Promise.all([app.stop(), replied]);
  for (const body of [{}, { seen: page.messages.map(({ id }) => id) }]) await page.sendMessage(undefined, { body });
  assert.deepEqual([page.errors, app.ran], [["moved_on", "moved_on"], ["look"]]);

  // A page that has shown the reply can save the message unchanged.
  const current = await app.page();
  const seen = current.messages.map(({ id }) => id);
  await current.sendMessage({ text: "And in blue?", messageId: seen[2] }, { body: { seen } });
  assert.deepEqual(texts(await app.stored()).slice(2), ["And in blue?", "Fine."]);
});

test("a due message gets its reply after an edit and a system message", async () => {
  const app = await withDue([says("Both.")]);
  const { id } = (await app.stored()).at(-1);
  await app.chat.edit(id, { ...asks("And in green?"), id });
  await app.chat.append({ role: "system", content: "Green is sold out." });
  await replyToQueue(app);
  assert.match(app.lastPrompt, /And in green/);
  assert.equal((await history(fp, app.id)).due, undefined);
});

test("a message that had nothing to wait for gets one reply in the same way", async () => {
  const app = new App([says("Red"), new Error("overloaded"), says("Both.")]);
  await (await app.page()).ask("Colours?");
  await assert.rejects(replyToQueue(app), { code: "moved_on" });
  assert.deepEqual(await app.enqueue("And in blue?"), {});
  await replyToQueue(app);
  await replyToQueue(app);
  await assert.rejects(replyToQueue(app), { code: "moved_on" });
  assert.deepEqual([app.prompts.length, texts(await app.stored()).at(-1)], [3, "Both."]);
});

for (const [when, failure] of Object.entries({
  "in its call": new Error("overloaded"),
  "in its stream": [words()[0], { type: "error", error: new Error("overloaded") }],
})) {
  test(`one request gets the turn again after the model has failed ${when}`, async () => {
    const app = await withDue([failure, says("Both.")]);
    await replyToQueue(app);
    await app.settled();
    const replies = await Promise.allSettled([app, app, app].map(replyToQueue));
    assert.deepEqual(replies.map(({ reason }) => reason?.status).sort(), [409, 409, undefined]);
    await app.settled();
    assert.deepEqual([app.prompts.length, texts(await app.stored()).slice(2)], [3, ["And in blue?", "Both."]]);
  });
}

test("a reply that was stopped before its first token is not repeated", async () => {
  const pause = new Pause();
  const app = await withDue([[pause]]);
  const replied = replyToQueue(app);
  await pause.reached;
  await Promise.all([app.stop(), replied]);
  await assert.rejects(replyToQueue(app), { code: "moved_on" });
});

test("a page whose result has let a queued message join can retry the reply to that", async () => {
  const failure = new Error("overloaded");
  const app = new App([[...words("Which?"), ...calls("pick")], failure, failure, says("Done.")]);
  const page = await app.page({ sendsAutomatically: false });
  await page.ask("Colours?");
  await app.enqueue("And in blue?");
  await page.answer("red");
  for (let attempt = 0; attempt < 3; attempt++) await page.sendMessage().then(() => app.settled());
  assert.deepEqual(texts(await app.stored()), ["Colours?", "Which?", "And in blue?", "Done."]);
});

for (const [tool, respond, order] of [
  ["pick", (page) => page.answer("red"), ["Colours?", "Which?", "And in blue?", "Done."]],
  ["pay", (page) => page.decide(true), ["Colours?", "Which?Done.", "And in blue?"]],
]) {
  test(`a queued message waits for the page's response to ${tool}, and stays after the call`, async () => {
    const app = new App([[...words("Which?"), ...calls(tool)], says("Done.")]);
    const page = await app.page();
    await page.ask("Colours?");
    await app.enqueue("And in blue?");
    await respond(page);
    await until(() => page.errors.length > 0 || texts(page.messages).at(-1).endsWith("Done."));
    await app.settled();
    assert.deepEqual([page.errors, texts(await app.stored())], [[], order]);
  });
}

test("a page that lacks the queued message neither rewinds it, nor confuses calls that share an ID", async () => {
  const app = new App([calls(use("pick", "c")), calls(use("pick", "c"))], { options: { rewind: true } });
  const page = await app.page({ sendsAutomatically: false });
  const send = (message) => page.sendMessage(message, { body: { seen: page.messages.map(({ id }) => id) } });
  await page.ask("Colours?");
  await app.enqueue("And in blue?");
  await page.answer("red").then(() => send());
  page.lastMessage.parts.findLast(({ toolCallId }) => toolCallId).state = "output-available";
  page.lastMessage.parts.findLast(({ toolCallId }) => toolCallId).output = "blue";
  await send();
  await send({ text: "Thanks" });
  assert.deepEqual(page.errors, []);
  assert.match(app.lastPrompt, /"red".*And in blue.*"blue".*Thanks/);
});
