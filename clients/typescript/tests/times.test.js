// The option `time_zone` of a handle.

import assert from "node:assert/strict";
import { test } from "node:test";

import { all, assistant, fp, user, warnings } from "./support.js";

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

test("of Gemini's steps, only the user's input is timed", async () => {
  const chat = chatIn("Asia/Kolkata", { format: "gemini-interactions" });
  await chat.append(["user_input", "model_output"].map((type) => ({ type, content: [{ type: "text", text: "Hi" }] })));
  assert.deepEqual(
    (await datesIn(chat)).map((date) => date?.slice(-6)),
    ["+05:30", undefined],
  );
});

test("a message's own date in UTC is converted to the user's zone", async () => {
  const local = "2027-03-26T20:00:05-07:00";
  const at = new Date(local);
  for (const [created_at, expected] of [
    ...[at, at.toJSON(), at.getTime(), at.getTime() / 1000].map((date) => [date, local]),
    ["2027-03-27 03:00:05", local],
    ["2027-03-27T03:00:05.250000+00:00", "2027-03-26T20:00:05.250-07:00"],
    ...["2027-03-27T12:00:00+09:00", "2027-03-27", "2027-13-27T03:00Z", "soon", 1e30].map((date) => [date, date]),
  ]) {
    const chat = chatIn("America/Los_Angeles");
    await chat.append({ ...user("Tomorrow?"), created_at });
    assert.deepEqual(await datesIn(chat), [expected]);
  }
});

test("all unknown zones count as UTC, with one warning", async (t) => {
  const warned = warnings(t);
  for (const zone of ["Etc/Unknown", "Berlin", "", 1, { toString: 1 }]) {
    const chat = chatIn(zone);
    await chat.append(user("Hello"));
    assert.match((await datesIn(chat))[0], /\+00:00$/);
  }
  assert.match(warned(), /^fastpaca: the time_zone "Etc\/Unknown" is unknown.*$/);
});

test("without a zone nothing is dated", async () => {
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
