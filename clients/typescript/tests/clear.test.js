// Clearing a chat, and the writes that were under way meanwhile.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Fastpaca } from "fastpaca";

import { all, assistant, before, fp, KEY, model, proxy, user } from "./support.js";

const owned_by = { user: "ana" };
const response = (text) => ({ choices: [{ message: assistant(text) }] });
const newChat = (options, client = fp) =>
  client.conversation(crypto.randomUUID(), { format: "openai-chat", ...options });

test("a cleared chat is empty, and has the settings of the handle", async () => {
  const chat = newChat({ context_tokens: 50_000, owned_by });
  await chat.clear();
  await chat.sync([user("Hello"), assistant("Secret")]);
  await chat.update({ metadata: { title: "Secret" }, token_budget: 100 });
  const fork = await chat.fork(crypto.randomUUID());
  // An erasure is what a crash in the middle of a clear leaves.
  for (const step of [() => {}, () => chat.erase(), () => chat.delete()]) {
    await step();
    const { last_seq, metadata, token_budget, policy } = await chat.clear();
    assert.deepEqual([last_seq, metadata, token_budget, policy.strategy], [0, owned_by, 50_000, "auto"]);
  }
  await chat.sync([user("Hello"), assistant("Secret"), user("Again")]);
  assert.deepEqual([(await chat.messages()).length, (await fork.messages()).length], [3, 2]);
});

for (const method of ["GET", "DELETE", "PUT"])
  test(`a clear leaves the chat that another owner has created before its ${method}`, async (t) => {
    const chat = newChat({ owned_by });
    await chat.append(user("Ana's"));
    before(t, new RegExp(`^${method} `), async () => {
      await fp.erase(chat.id);
      await fp.put(chat.id, { metadata: { user: "ben" } });
      await fp.append(chat.id, user("Ben's"));
    });
    await assert.rejects(chat.clear(), { code: "not_owner" });
    const { metadata, last_seq } = await fp.get(chat.id);
    assert.deepEqual([metadata, last_seq], [{ user: "ben" }, 1]);
  });

test("a clear survives lost responses", async (t) => {
  const losing = new Set(["DELETE", "PUT"]);
  const relay = await proxy(t, ({ method }) => (losing.delete(method) ? "lost" : undefined));
  const chat = newChat({ owned_by }, new Fastpaca(relay.url, KEY));
  await chat.append(user("Old"));
  assert.deepEqual([(await chat.clear()).last_seq, losing.size], [0, 0]);
});

test("a busy chat receives its reply, and is cleared", async (t) => {
  const chat = newChat({ owned_by });
  await chat.append(user("Hello"));
  let count = 0;
  before(t, /^DELETE |events$/, () => ++count % 20 && fp.patchMetadata(chat.id, { count }), Infinity);
  await chat.complete(() => response("Hi"));
  assert.deepEqual(await chat.messages(), [user("Hello"), assistant("Hi")]);
  assert.deepEqual([(await chat.clear()).last_seq, count], [0, 40]);
});

for (let conflicts = 0; conflicts < 10; conflicts++)
  test(`a response and a clear leave the chat that replaces theirs after ${conflicts} conflicts`, async (t) => {
    let [chat, count] = [];
    const interfere = async () => {
      if (count++ < conflicts) return fp.patchMetadata(chat.id, { count });
      count = -Infinity;
      await fp.http.json("DELETE", `/v1/conversations/${chat.id}?erase=true&`);
      await fp.put(chat.id, { metadata: { user: "ben" } });
    };
    before(t, /^DELETE .*[^&]$|events$/, () => count >= 0 && interfere(), Infinity);
    for (const [write, code] of [
      [() => chat.complete(() => response("Secret")), "erased"],
      [() => chat.clear(), "not_owner"],
    ]) {
      chat = newChat({ owned_by });
      await chat.append(user("Old"));
      count = 0;
      await assert.rejects(write(), { code });
      const { metadata, last_seq } = await fp.get(chat.id);
      assert.deepEqual([metadata, last_seq], [{ user: "ben" }, 0]);
    }
  });

const WRITES = {
  append: (chat) => chat.append(assistant("Secret")),
  note: (chat) => chat.note("secret", "Secret"),
  sync: (chat) => chat.sync([user("Old"), assistant("Secret")], { rewind: true }),
  edit: (chat) => chat.edit(1, user("Secret")),
  complete: (chat) => chat.complete(() => response("Secret")),
  reply: async (chat) => (await chat.reply(() => ReadableStream.from(["Secret"]), { format: "text" })).wait(),
};
for (const [name, write] of Object.entries(WRITES))
  test(`with \`since\`, ${name} follows any change but a clear`, async () => {
    for (const isCleared of [false, true]) {
      const chat = newChat();
      const { version: since } = await chat.append(user("Old"));
      const late = fp.conversation(chat.id, { format: "openai-chat", since });
      if (isCleared) await chat.clear().then(() => chat.append(user("New")));
      else await chat.update({ metadata: { title: "Mine" } });
      // A sync that changes nothing succeeds in either chat.
      await late.sync(await chat.messages());
      await (isCleared ? assert.rejects(write(late), { code: "erased" }) : write(late));
      assert.equal(JSON.stringify(await all(chat.events())).includes("Secret"), !isCleared);
    }
  });

test("a stream that was opened before a clear stays out, unlike one from after it", async () => {
  for (const isSameHandle of [true, false]) {
    const chat = newChat();
    const other = isSameHandle ? chat : fp.conversation(chat.id, { format: "openai-chat" });
    const reply = async (source) => (await chat.reply(source, { format: "text" })).wait();
    const requestAndClear = () => chat.request().then(() => other.clear().then(() => other.append(user("New"))));
    await chat.append(user("Old"));
    await chat.request();
    await other.update({ metadata: { title: "Mine" } });
    await reply(ReadableStream.from(["Hi"]));
    await chat.append(user("More"));
    await requestAndClear();
    const fed = model("Secret");
    await assert.rejects(reply(fed.stream), { code: "erased" });
    assert.deepEqual([await chat.messages(), fed.isClosed], [[user("New")], true]);
    await requestAndClear();
    await reply(() => ReadableStream.from(["Hi"]));
  }
});

test("the response of a model call stays out", async () => {
  const chat = newChat();
  await chat.append(user("Old"));
  const call = async () => (await chat.clear(), await chat.append(user("New")), response("Secret"));
  await assert.rejects(chat.complete(call), { code: "erased" });
  assert.deepEqual(await chat.messages(), [user("New")]);
});

test("a streamed reply stays out, and its model is stopped", async () => {
  const chat = newChat();
  await chat.append(user("Old"));
  const fed = model("Secret");
  const reply = await chat.reply(fed.stream, { format: "text" });
  const ended = assert.rejects(reply.wait(), { code: "not_found" });
  for await (const _ of reply) break;
  await chat.clear();
  await chat.append(user("New"));
  if (!fed.isClosed) fed.say("More");
  await ended;
  assert.deepEqual([await chat.messages(), await chat.stop(), fed.isClosed], [[user("New")], [], true]);
});

test("a summary stays out", async () => {
  const chat = newChat({ token_budget: 1_000 });
  const fill = (text) =>
    chat.append(Array.from({ length: 16 }, () => [user(text.repeat(60)), assistant("Yes")]).flat());
  await fill("Old ");
  await chat.summarise(async (prompt) => {
    if (!prompt.includes("Old")) return "New summary";
    await chat.clear();
    await fill("New ");
    return "Secret";
  });
  const window = JSON.stringify(await fp.window(chat.id));
  assert.ok(window.includes("New summary") && !window.includes("Secret"));
});

for (const [action, meanwhile, titles] of [
  ["an append", (chat) => chat.append(user("More")), ["Late"]],
  ["a rename", (chat) => chat.update({ metadata: { title: "Mine" } }), ["Mine"]],
  ["a clear", (chat) => chat.clear(), [undefined]],
  ["a deletion", (chat) => chat.delete(), [undefined]],
  ["an erasure", (chat) => chat.erase(), []],
])
  for (const method of ["GET", "PATCH"])
    test(`a late title meets ${action} before its ${method}`, async (t) => {
      const chat = newChat();
      const { version } = await chat.append(user("Hello"));
      before(t, new RegExp(`^${method} `), () => meanwhile(chat));
      const entitle = ({ metadata }) => (metadata.title ? undefined : { title: "Late" });
      assert.equal(await chat.reviseMetadata(entitle, { since: version }), titles[0] === "Late");
      const listed = await all(fp.conversations({ prefix: chat.id }));
      assert.deepEqual(
        listed.map(({ metadata }) => metadata.title),
        titles,
      );
    });
