// Clearing a chat, and the writes that were under way meanwhile.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Fastpaca } from "fastpaca";

import { all, assistant, before, fp, KEY, model, proxy, user, warnings } from "./support.js";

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

test("a clear keeps the expiry, unless the handle sets one", async () => {
  for (const expiry of [{ expires_in_seconds: 3_600 }, { expires_at: "2099-01-01T00:00:00.000Z" }]) {
    const { id } = await fp.put(crypto.randomUUID(), expiry);
    const expiryAfter = async (options) => {
      const entries = Object.entries(await fp.conversation(id, options).clear());
      return Object.fromEntries(entries.filter(([name]) => name.startsWith("expires")));
    };
    assert.deepEqual(await expiryAfter({}), expiry);
    assert.deepEqual(await expiryAfter({ expires_in_seconds: 60 }), { expires_in_seconds: 60 });
    assert.deepEqual(await expiryAfter({ expires_in_seconds: null }), {});
  }
});

test("only the first message after a clear brings the missing metadata", async () => {
  for (const write of [
    (chat) => chat.append(user("Hello")),
    (chat) => chat.append(user("Hello"), assistant("Hi")),
    (chat) => chat.sync([user("Hello"), assistant("Hi")]),
    (chat) => chat.note("progress", 1),
  ]) {
    const chat = newChat({ owned_by, metadata: { temporary: true, title: "New" } });
    await chat.append(user("Old"));
    await fp.conversation(chat.id, { owned_by }).clear();
    await chat.update({ metadata: { title: "Mine" } });
    assert.equal((await write(chat)).version, (await chat.get()).version);
    assert.deepEqual((await chat.get()).metadata, { ...owned_by, temporary: true, title: "Mine" });
    await chat.update({ metadata: { temporary: null } });
    await chat.append(user("More"));
    assert.deepEqual((await chat.get()).metadata, { ...owned_by, title: "Mine" });
  }
});

test("an update of only settings honours `if_version`", async () => {
  const chat = newChat();
  const { version: if_version } = await chat.append(user("Hello"));
  await assert.rejects(chat.update({ metadata: { title: "New" }, if_version }), TypeError);
  assert.equal((await chat.update({ token_budget: 500, if_version })).token_budget, 500);
  await assert.rejects(chat.update({ token_budget: 600, if_version }), { code: "conflict" });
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
  before(t, /^DELETE |^POST .*\/events/, () => fp.patchMetadata(chat.id, { count: ++count }), Infinity);
  await chat.complete(() => response("Hi"));
  assert.deepEqual(await chat.messages(), [user("Hello"), assistant("Hi")]);
  assert.deepEqual([(await chat.clear()).last_seq, count], [0, 2]);
});

test("an owner's erasure survives a lost response", async (t) => {
  const losing = new Set(["DELETE"]);
  const relay = await proxy(t, ({ method }) => (losing.delete(method) ? "lost" : undefined));
  const chat = newChat({ owned_by }, new Fastpaca(relay.url, KEY));
  await chat.append(user("Old"));
  assert.deepEqual([await chat.erase(), losing.size], [await fp.erase(chat.id), 0]);
});

const REQUESTS = {
  messages: (chat) => chat.messages(),
  get: (chat) => chat.get(),
  request: (chat) => chat.request(),
  follow: (chat) => chat.follow(0).next(),
  append: (chat) => chat.append(user("Ana's")),
  update: (chat) => chat.update({ metadata: { user: "ana" }, create: true }),
  reply: (chat) => chat.reply(() => ReadableStream.from(["Hi"]), { format: "text" }),
  fork: (chat) => chat.fork(crypto.randomUUID(), 1),
  token: (chat) => chat.token("ana"),
  redact: (chat) => chat.redact(1),
  erase: (chat) => chat.erase(),
  clear: (chat) => chat.clear(),
};

test("a handle with an owner or with `since` never reaches the next owner's chat", async () => {
  const client = new Fastpaca(fp.url, KEY, { keyName: "key" });
  for (const [name, send] of Object.entries(REQUESTS)) {
    const chat = newChat({ owned_by }, client);
    const { version: since } = await chat.append(user("Old"));
    const late = client.conversation(chat.id, { format: "openai-chat", owned_by, since });
    await late.get();
    await fp.erase(chat.id);
    await fp.put(chat.id, { metadata: { user: "ben" } });
    await fp.append(chat.id, user("Ben's"));
    const bens = await fp.get(chat.id);
    await assert.rejects(send(chat), { code: "not_owner" }, name);
    await assert.rejects(send(late), { code: "erased" }, name);
    assert.deepEqual(await fp.get(chat.id), bens, name);
  }
});

test("an owner's handle goes on after another of its handles has cleared the chat", async () => {
  const chat = newChat({ owned_by });
  await chat.append(user("Old"));
  await fp.conversation(chat.id, { owned_by }).clear();
  await chat.append(user("New"));
  assert.deepEqual(await chat.messages(), [user("New")]);
});

test("the retry of an owner's append does not bring a cleared message back", async (t) => {
  const losing = new Set();
  const relay = await proxy(t, ({ method }) => (losing.delete(method) ? "lost" : undefined));
  const chat = newChat({ owned_by }, new Fastpaca(relay.url, KEY));
  await chat.append(user("Old"));
  losing.add("POST");
  let attempts = 0;
  before(t, /^POST .*\/events/, () => ++attempts === 2 && fp.conversation(chat.id, { owned_by }).clear(), 2);
  await assert.rejects(chat.append(user("Secret")), { code: "erased" });
  assert.deepEqual(await chat.messages(), []);
});

test("a fork does not copy the chat that has replaced its source", async (t) => {
  const chat = newChat({ owned_by });
  await chat.append(user("Old"));
  const id = crypto.randomUUID();
  before(t, /^PUT /, () =>
    fp
      .conversation(chat.id)
      .clear()
      .then(() => fp.append(chat.id, user("Ben's"))),
  );
  await assert.rejects(chat.fork(id), { code: "erased" });
  await assert.rejects(fp.get(id), { code: "not_found" });
});

test("a change of settings does not bring back a chat that was erased meanwhile", async (t) => {
  const chat = newChat();
  await chat.append(user("Old"));
  before(t, /^PUT /, () => fp.erase(chat.id));
  await assert.rejects(chat.update({ token_budget: 900 }), { code: "erased" });
  await assert.rejects(chat.get(), { code: "not_found" });
});

test("a server that ignores the fences causes one warning", async (t) => {
  const logged = warnings(t);
  const ignored = ["since", "if_transcript, since", "fork_of.since, colour"];
  const respond = async () => Response.json({ version: 1 }, { headers: { "fastpaca-ignored": ignored.shift() } });
  t.mock.method(globalThis, "fetch", respond);
  const chat = newChat({ since: 1 }, new Fastpaca(fp.url, KEY));
  while (ignored.length > 0) await chat.get();
  assert.match(logged(), /^.*Upgrade the server\.\n.*unknown names: colour$/);
});

const WRITES = {
  append: (chat) => chat.append(assistant("Secret")),
  note: (chat) => chat.note("secret", "Secret"),
  sync: (chat) => chat.sync([user("Old"), assistant("Secret")], { rewind: true }),
  edit: (chat) => chat.edit(1, user("Secret")),
  patchEvent: (chat) => chat.patchEvent(1, { rating: "Secret" }),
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
