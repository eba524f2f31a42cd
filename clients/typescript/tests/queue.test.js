// Messages that wait for a turn to end.

import assert from "node:assert/strict";
import { test } from "node:test";

import { assistant, collect, fp, model, textOf, until, user } from "./support.js";

const QUEUE = { if_replying: "queue" };

test("a page shows queued messages until they are withdrawn or have joined", async (t) => {
  const chat = fp.conversation("queued");
  await chat.append(user("Hello"));
  const fed = model("Hi");
  const reply = await chat.reply(fed.stream);
  await chat.append([user("one")], QUEUE);
  const views = collect(t, (signal) => chat.watch({ signal }));
  const shows = (queued) => until(() => views.at(-1)?.queued?.map(textOf).join() === queued);
  await shows("one");
  const { queued } = await chat.append([user("two")], QUEUE);
  await shows("one,two");
  await chat.withdraw(queued);
  await shows("one");
  await until(() => reply.waiting === 1);
  fed.end();

  const { due_version } = await reply.wait();
  await shows(undefined);
  assert.deepEqual(views.at(-1).events.map(textOf), ["Hello", "Hi", "one"]);
  for (const view of views)
    assert.equal([...view.events, ...(view.queued ?? [])].filter((it) => textOf(it) === "one").length, 1);
  assert.ok((await fp.conversationPage({ queue: "due" })).conversations.some(({ version }) => version === due_version));
  assert.deepEqual(await chat.queued(), []);
});

test("a writer takes queued messages between rounds", async () => {
  const chat = fp.conversation("taken");
  await chat.append(user("Hello"));
  const fed = model("First");
  const reply = await chat.reply(fed.stream);
  await chat.append([user("one")], QUEUE);
  await chat.append(assistant("First"));
  await assert.rejects(chat.takeQueued(), { code: "replying" });
  assert.deepEqual(await reply.takeQueued(), [3]);
  fed.end("Second");
  assert.equal((await reply.wait()).due_version, undefined);
  assert.deepEqual((await chat.messages()).map(textOf), ["Hello", "First", "one", "Second"]);
});
