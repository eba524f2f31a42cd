// The option `time_zone` of a handle.

import assert from "node:assert/strict";
import { test } from "node:test";

import { all, assistant, fp, user } from "./support.js";

const chatIn = (time_zone, options) =>
  fp.conversation(crypto.randomUUID(), { format: "openai-chat", time_zone, ...options });
const datesIn = async (chat) => (await all(chat.events())).map((event) => event.created_at);

test("a user message gets the offset that its zone has at that moment", async (t) => {
  t.mock.timers.enable({ apis: ["Date"] });
  for (const [zone, date] of [
    ["Europe/Berlin", "2027-03-28T01:59:59+01:00"],
    ["Europe/Berlin", "2027-03-28T03:00:00+02:00"],
    ["America/St_Johns", "2026-12-31T23:00:00-03:30"],
    ["Asia/Katmandu", "2027-01-01T00:10:00+05:45"],
    ["UTC", "2027-01-01T00:00:00+00:00"],
  ]) {
    t.mock.timers.setTime(Date.parse(date));
    const chat = chatIn(zone);
    await chat.append(Object.freeze(user("Hello")), assistant("Hi"));
    assert.deepEqual(await datesIn(chat), [date, undefined]);
  }
});

test("an unknown zone is rejected, and without a zone nothing is dated", async () => {
  for (const zone of ["Berlin", ""]) assert.throws(() => chatIn(zone), /unknown time_zone/);
  const chat = chatIn(null);
  await chat.append(user("Hello"));
  assert.deepEqual(await chat.messages(), [user("Hello")]);
});

test("a sync dates only a new last user message, and no tool result", async (t) => {
  t.mock.timers.enable({ apis: ["Date"], now: Date.parse("2027-03-26T09:00:00Z") });
  const chat = chatIn("Europe/Berlin", { format: "anthropic" });
  const list = [user("Hello"), assistant("Hi"), user("Tomorrow?")];
  await chat.sync(list);
  t.mock.timers.tick(60_000);
  await fp.conversation(chat.id, { format: "anthropic", time_zone: "Asia/Tokyo" }).sync(list);
  const call = assistant([{ type: "tool_use", id: "a", name: "look", input: {} }]);
  await chat.sync([...list, call, user([{ type: "tool_result", tool_use_id: "a", content: "Free" }])]);
  assert.deepEqual(await datesIn(chat), [undefined, undefined, "2027-03-26T10:00:00+01:00", undefined, undefined]);
});

test("the model reads the time, and a retry keeps it", async (t) => {
  t.mock.timers.enable({ apis: ["Date"], now: Date.parse("2027-03-26T09:00:00Z") });
  const chat = chatIn("Europe/Berlin");
  const send = () => chat.append([user("Tomorrow?")], { idempotency_key: "first", pin: true });
  await send();
  t.mock.timers.tick(60_000);
  assert.equal((await send()).deduped, true);
  assert.deepEqual((await chat.request()).messages, [user("[Sent Friday 2027-03-26 10:00 +01:00]\nTomorrow?")]);
  assert.equal((await chat.messages())[0].content, "Tomorrow?");
});

test("only the summary of timed messages is asked for dates", async () => {
  for (const zone of ["Europe/Berlin", undefined]) {
    const chat = chatIn(zone, { token_budget: 1_000 });
    await chat.append(Array.from({ length: 8 }, () => [user("Tomorrow? ".repeat(50)), assistant("Yes")]).flat());
    const prompts = [];
    await chat.summarise((prompt) => (prompts.push(prompt), "A trip"));
    assert.equal(prompts[0].includes("with dates"), zone !== undefined);
  }
});
