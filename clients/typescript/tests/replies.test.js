import assert from "node:assert/strict";
import { test } from "node:test";

import { Fastpaca } from "fastpaca";

import { all, assistant, collect, fp, KEY, model, proxy, textOf, until, user } from "./support.js";

const delta = (content, finish_reason = null) => ({
  id: "c",
  object: "chat.completion.chunk",
  choices: [{ index: 0, delta: { role: "assistant", content }, finish_reason }],
});

async function asked(id, client = fp, options = {}) {
  const chat = client.conversation(id, options);
  await chat.append(user("Hello"));
  return chat;
}

test("a provider's chunks are yielded on, and become a message", async () => {
  const chat = await asked("provider", fp, { format: "openai-chat" });
  const chunks = [delta("Hi "), delta("there"), delta("", "stop")];
  const reply = await chat.reply(async function* () {
    yield* chunks;
  });
  assert.deepEqual(await all(reply), chunks);
  assert.equal((await reply.wait()).status, "completed");
  assert.equal((await chat.messages())[1].content, "Hi there");
});

test("lost responses neither lose nor repeat a chunk, and chunks travel in batches", async (t) => {
  const requests = { PUT: 0, chunks: 0, end: 0 };
  const { url } = await proxy(t, ({ method, url }) => {
    const kind = method === "PUT" ? method : url.match(/(chunks|end)\?/)?.[1];
    return kind && ++requests[kind] === 1 ? "lost" : undefined;
  });
  const client = new Fastpaca(url, KEY);
  const chat = await asked("lossy", client);
  const words = Array.from({ length: 1200 }, (_, at) => `${at} `);
  const fed = model(...words);
  fed.end();
  await chat.reply(fed.stream);
  await client.close();
  assert.deepEqual((await chat.messages()).map(textOf), ["Hello", words.join("")]);
  assert.ok(requests.chunks < 10, `${requests.chunks} requests`);
});

test("a stop from elsewhere keeps the text, and closes a silent model's stream", async (t) => {
  const chat = await asked("stopped");
  const views = collect(t, (signal) => chat.watch({ signal }));
  const fed = model("Once upon");
  const reply = await chat.reply(fed.stream);
  await until(() => views.at(-1)?.replies[0]?.text === "Once upon");
  const second = model();
  await assert.rejects(chat.reply(second.stream), { code: "replying" });

  await new Fastpaca(fp.url, KEY).conversation("stopped").stop();
  assert.equal((await reply.wait()).status, "stopped");
  assert.ok(fed.isClosed && second.isClosed && reply.signal.aborted);
  const [, kept] = await chat.messages();
  assert.deepEqual([textOf(kept), kept.metadata.interrupted], ["Once upon", "stopped"]);
});

test("an erasure aborts the model call before the reply's next write", async (t) => {
  const chat = await asked("erased-while-replying");
  const reply = await chat.reply(model().stream);
  const { fetch } = globalThis;
  const writes = Promise.withResolvers();
  t.after(writes.resolve);
  t.mock.method(globalThis, "fetch", async (url, init) => {
    if (String(url).includes("/chunks")) await writes.promise;
    return fetch(url, init);
  });

  await chat.erase();
  await until(() => reply.signal.aborted);
  writes.resolve();
  await assert.rejects(reply.wait(), { code: "not_found" });
});

test("a model's error fails the reply", async (t) => {
  const chat = await asked("failed");
  const views = collect(t, (signal) => chat.watch({ signal }));
  const fed = model();
  const reply = await chat.reply(fed.stream);
  await until(() => views.at(-1)?.replies.length === 1);
  fed.fail(new Error("overloaded"));
  await assert.rejects(reply.wait(), /overloaded/);
  await until(() => views.at(-1).replies.length === 0);
  const outcome = await fetch(`${fp.url}/v1/conversations/failed/replies/${reply.id}`, {
    headers: { authorization: `Bearer ${KEY}` },
  });
  const { status, error } = await outcome.json();
  assert.deepEqual([status, error.message], ["failed", "overloaded"]);
});

test("a page drops the text of an attempt that was restarted", async (t) => {
  const chat = await asked("restarted");
  const views = collect(t, (signal) => chat.watch({ signal }));
  const first = model("At nine");
  const second = model("At seven");
  const dead = await chat.reply(first.stream, { id: "job" });
  await until(() => views.at(-1)?.replies[0]?.text === "At nine");
  const retried = await chat.reply(second.stream, { id: "job", restart: true });
  await until(() => views.at(-1).replies[0].text === "At seven");
  second.end();
  assert.equal((await retried.wait()).finish_reason, "stop");
  assert.equal(textOf((await chat.messages())[1]), "At seven");
  await assert.rejects(dead.wait(), { code: "taken_over" });
});

test("a page follows a reply, a rewind and an erasure across cuts and new tokens", async (t) => {
  const chat = await asked("page");
  await chat.append(assistant("Rewound"));
  await chat.rewind(1);
  let tokens = 0;
  const relay = await proxy(t, () => undefined);
  // The first token has expired already.
  const browser = new Fastpaca(relay.url, () =>
    chat.token("42", { seconds: ++tokens === 1 ? -60 : 600, follow_seconds: 2 }),
  );
  const views = collect(t, (signal) => browser.conversation("page").watch({ signal }));
  const shown = ({ events, replies }) => [...events.map(textOf), ...replies.map(({ text }) => text)].join("|");
  const shows = (text) => until(() => views.length > 0 && shown(views.at(-1)) === text);

  const fed = model("One ");
  const reply = await chat.reply(fed.stream);
  await shows("Hello|One ");
  relay.cut();
  fed.say("two ");
  await until(() => tokens > 2);
  fed.say("three");
  await shows("Hello|One two three");
  const before = views.length - 1;
  fed.end();
  await reply.wait();
  await until(() => views.at(-1).events.length === 2);
  assert.deepEqual([...new Set(views.slice(before).map(shown))], ["Hello|One two three"]);

  await chat.append([user("Edited"), assistant("Yes")], { rewind_to: 0 });
  await shows("Edited|Yes");
  await fp.redact("page", 4);
  await shows("|Yes");
  await chat.erase();
  await until(() => views.at(-1).status === "erased");
});

test("a token reads only its own conversations, and stops replies if it says so", async () => {
  const chat = await asked("users/42/a");
  const reply = await chat.reply(model("Hi").stream);
  const browser = async (options) => new Fastpaca(fp.url, await fp.token("42", { prefix: "users/42/", ...options }));
  const reader = await browser();
  assert.deepEqual(
    (await all(reader.conversations())).map(({ id }) => id),
    ["users/42/a"],
  );
  await assert.rejects(reader.get("users/7/a"), { status: 403 });
  await assert.rejects(reader.conversation(chat.id).stop(), { status: 403 });
  await (await browser({ stop: true })).conversation(chat.id).stop();
  assert.equal((await reply.wait()).status, "stopped");

  await assert.rejects(new Fastpaca(fp.url, KEY).conversation("a").token("42"), /keys file/);
  let tokens = 0;
  await assert.rejects(new Fastpaca(fp.url, () => `wrong-${++tokens}`).get(chat.id), { status: 401 });
  assert.equal(tokens, 2);
});

test("half characters are joined across chunks, or else replaced", async () => {
  const chat = fp.conversation("halves", { format: "openai-chat" });
  await chat.append(user("cut \ud83d, and \\ud83d"));
  await (await chat.reply(ReadableStream.from([delta("a\ud83d"), delta("\ude00 \ude00"), delta("", "stop")]))).wait();
  assert.deepEqual(
    (await chat.messages()).map(({ content }) => content),
    ["cut \ufffd, and \\ud83d", "a\u{1F600} \ufffd"],
  );
});

for (const [what, chunk] of [
  ["the server rejects", { no: "text" }],
  ["is not JSON", 1n],
]) {
  test(`a chunk that ${what} fails the reply, aborts the model, and keeps the text before it`, async () => {
    const chat = await asked(`chunk that ${what}`);
    const fed = model("Once ", "upon", chunk);
    await assert.rejects((await chat.reply(fed.stream)).wait());
    const [, kept] = await chat.messages();
    assert.deepEqual([textOf(kept), kept.metadata.interrupted, fed.isClosed], ["Once upon", "failed", true]);
  });
}

test("a page can wait for a chat that does not exist yet", async (t) => {
  const chat = fp.conversation("awaited");
  await assert.rejects(chat.watch().next(), { code: "not_found" });
  const views = collect(t, (signal) => chat.watch({ wait: true, signal }));
  await until(() => views.length === 1);
  await chat.append(user("Hello"));
  await until(() => views.at(-1).events.length === 1);
  assert.deepEqual(views[0].events, []);
});

test("`batch_ms` saves requests, and delays no end", async (t) => {
  let writes = 0;
  const { url } = await proxy(t, ({ url }) => void (writes += url.includes("/chunks?")));
  const chat = await asked("batched", new Fastpaca(url, KEY));
  const fed = model("0");
  const reply = await chat.reply(fed.stream, { batch_ms: 300_000, idle_seconds: 600 });
  for (let number = 1; number <= 9; number++) await chat.get().then(() => fed.say(String(number)));
  fed.end();
  await reply.wait();
  assert.deepEqual([writes, textOf((await chat.messages())[1])], [2, "0123456789"]);
});

test("the instructions that a stream of the Responses API echoes reach the caller, but are not stored", async () => {
  const chat = fp.conversation(crypto.randomUUID(), { format: "openai-responses" });
  await chat.append(user("Hello"));
  const response = { id: "resp_1", instructions: "Allergic to nuts", output: [] };
  const chunks = ["response.created", "response.completed"].map((type) => ({ type, response }));
  const reply = await chat.reply(ReadableStream.from(structuredClone(chunks)));
  assert.deepEqual(await all(reply), chunks);
  const url = `${fp.url}/v1/conversations/${chat.id}/replies/${reply.id}/stream`;
  const stored = await (await fetch(url, { headers: { authorization: `Bearer ${KEY}` } })).text();
  assert.match(stored, /resp_1/);
  assert.doesNotMatch(stored, /nuts/);
});
