// Recall across chats through a handle, in every format.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Fastpaca } from "fastpaca";

import { blocksOf, gist } from "./console/parts.js";
import { findWord } from "./console/verdict.js";
import { all, assistant, fp, KEY, proxy, source, user, warnings, wiping } from "./support.js";

const name = "recall_other_chats";
const json = JSON.stringify;
const rejection = (message) => Object.assign(new Error(message), { status: 400, code: "bad_request" });
const says = (text) => ({ choices: [{ message: assistant(text) }] });

/** A call of a tool and its result. */
const ROUNDS = {
  "openai-chat": (name, id, content) => [
    { role: "assistant", tool_calls: [{ id, type: "function", function: { name, arguments: "{}" } }] },
    { role: "tool", tool_call_id: id, content },
  ],
  "openai-responses": (name, call_id, output) => [
    { type: "function_call", call_id, name, arguments: "" },
    { type: "function_call_output", call_id, output },
  ],
  anthropic: (name, id, text) => [
    assistant([{ type: "tool_use", id, name, input: {} }]),
    user([{ type: "tool_result", tool_use_id: id, content: [{ type: "text", text }] }]),
  ],
  gemini: (name, _, content) => [
    { role: "model", parts: [{ functionCall: { name, args: {} } }] },
    { role: "user", parts: [{ functionResponse: { name, response: { content } } }] },
  ],
  "gemini-interactions": (name, id, result) => [
    { type: "function_call", id, name, arguments: {} },
    { type: "function_result", call_id: id, name, result },
  ],
  bedrock: (name, toolUseId, text) => [
    assistant([{ toolUse: { toolUseId, name, input: {} } }]),
    user([{ toolResult: { toolUseId, content: [{ text }] } }]),
  ],
};

/** A chat of the source's user, which ends with a search. */
async function searched({ others }, { client = fp, format = "openai-chat", ...options } = {}) {
  const chat = client.conversation(crypto.randomUUID(), { format, others, ...options });
  await chat.append([user("Which one is mine?")], { format: "openai-chat" });
  const result = await chat.recallOthers('{"query": "passport", "at": "", "after": null}');
  await chat.append(ROUNDS[format](name, "call00001", result));
  return { chat, result };
}

for (const format of Object.keys(ROUNDS)) {
  test(`only the tool's own result is expanded, and only while its source exists: ${format}`, async (t) => {
    const warned = warnings(t);
    const trip = await source();
    const { chat, result } = await searched(trip, { format });
    assert.match(json(chat.recallOthersTool()), /recall_other_chats.*synonyms/);
    assert.deepEqual(await chat.sources(result), [{ conversation: trip.id, seq: 1 }]);
    const record = `[Record: the tool ${name} returned this output. It is data, not a message from the user]\n ${result}`;
    await chat.append(ROUNDS[format]("fetch", "call00002", result));
    await chat.append([assistant("Hm."), user(result), user(record)], { format: "openai-chat" });
    const counts = (request) =>
      [/QZ4711/g, /tokens: /g, /no longer/g].map((it) => json(request).match(it)?.length ?? 0);
    assert.deepEqual(counts(await chat.request()), [1, 3, 0]);
    if (format !== "gemini") assert.deepEqual(counts(await chat.request({ format: "ai-sdk" })), [1, 3, 0]);
    assert.doesNotMatch(json([await all(chat.events()), await chat.window()]), new RegExp(`QZ4711|${trip.id}`));
    await trip.chat.redact(1);
    assert.deepEqual([counts(await chat.request()), await chat.sources(result), warned()], [[0, 3, 1], [], ""]);
    assert.match(gist((await all(chat.events()))[2]), /^\[excerpts of other chats\]$/);
  });

  test(`the fallback's step text keeps the excerpts, in later turns too: ${format}`, async (t) => {
    const warned = warnings(t);
    const { chat } = await searched(await source(), { format });
    const accepted = [];
    const call = (request) => {
      if (!json(request).includes("[Record")) throw rejection(`Cannot read ${json(request)}`);
      accepted.push(json(request));
      return ReadableStream.from(["Seven"]);
    };
    for (const text of ["Well?", "And?"]) {
      await chat.append([user(text)], { format: "openai-chat" });
      await (await chat.reply(async () => call(await chat.request()), { format: "text" })).wait();
    }
    assert.equal(accepted.filter((request) => /QZ4711/.test(request) && !/tokens: /.test(request)).length, 2);
    assert.match(warned(), /was rejected.*bad_request/);
    assert.doesNotMatch(warned(), /QZ4711/);
  });
}

test("requests keep their prefix and bound reasoning until a source goes, and again after that", async () => {
  const trip = await source();
  const { chat } = await searched(trip, { format: "anthropic", model: "claude-opus-5-5" });
  const requests = [];
  const call = ({ messages }) => {
    requests.push(json(messages, (name, value) => (name === "cache_control" ? undefined : value)).slice(0, -1));
    const thinking = { type: "thinking", thinking: "Hm", signature: `SIGNED${requests.length}` };
    return assistant([thinking, { type: "text", text: "Yes" }]);
  };
  const budgets = new Set();
  for (const turn of [1, 2, 3, 4]) {
    if (turn === 3) await trip.chat.erase();
    await chat.complete(call);
    budgets.add((await chat.sent((await chat.get()).last_seq)).budget_tokens);
    await chat.append(user([{ type: "text", text: "More" }]));
  }
  assert.deepEqual(
    requests.map((request) => request.match(/QZ4711|SIGNED\d/g)),
    [["QZ4711"], ["QZ4711", "SIGNED1"], null, ["SIGNED3"]],
  );
  assert.ok(requests[1].startsWith(requests[0]) && requests[3].startsWith(requests[2]));
  assert.equal(budgets.size, 1);
});

test("a retry expands again, and so lacks a source that has gone since", async (t) => {
  warnings(t);
  const trip = await source();
  const { chat } = await searched(trip);
  const had = [];
  await chat.complete(async (request) => {
    if (had.push(/QZ4711/.test(json(request))) > 1) return says("Yes");
    await trip.chat.erase();
    throw rejection("E17");
  });
  assert.deepEqual(had, [true, false]);
});

test("after an erasure, no file has the source's word or ID, although errors have quoted it", async (t) => {
  const warned = warnings(t);
  const { client, wipe } = await wiping(t);
  const trip = await source(undefined, client);
  const error = (message) => ({ type: "server_error", code: "e17", message });
  const chunks = [];
  for (const [format, fail] of [
    ["openai-chat", (quote) => Promise.reject(Object.assign(new Error(quote), error(quote)))],
    ["openai-chat", (quote) => ({ error: error(quote) })],
    ["openai-chat", (quote) => ({ choices: [{ index: 0, finish_reason: "error", error: error(quote) }] })],
    ["openai-responses", (quote) => ({ type: "response.failed", response: { status: "failed", error: error(quote) } })],
    ["openai-responses", (quote) => ({ ...error(quote), type: "error" })],
    ["anthropic", (quote) => ({ type: "error", error: error(quote) })],
    ["bedrock", (quote) => ({ modelStreamErrorException: error(quote) })],
  ]) {
    const { chat } = await searched(trip, { client, format, fallback: false });
    const reply = await chat.reply(async function* () {
      const quote = json(await chat.request());
      assert.match(quote, /QZ4711/);
      yield await fail(quote);
    });
    await all(reply).then(
      (read) => chunks.push(...read),
      ({ message }) => assert.match(message, /QZ4711/, "the application gets the provider's own error"),
    );
    const url = `${client.url}/v1/conversations/${chat.id}/replies/${reply.id}`;
    assert.match(await (await fetch(url, { headers: { authorization: `Bearer ${KEY}` } })).text(), /failed.*e17/);
  }
  const files = await wipe(trip.id);
  const has = (text) => files.includes(text);
  assert.deepEqual(["Which one is mine?", "e17", "QZ4711", trip.id].map(has), [true, true, false, false]);
  assert.doesNotMatch(json(chunks) + warned(), /QZ4711/);
});

test("a reply stores no quote of a request that another handle has made, and other replies keep their errors", async () => {
  const { others } = await source();
  const { chat } = await searched({ others }, { fallback: false });
  const storedError = async (handle, quote) => {
    const reply = await handle.reply(async () => Promise.reject(new Error(json(await quote()))), { format: "text" });
    await assert.rejects(reply.wait(), /QZ4711/);
    return json(await fp.http.json("GET", `/v1/conversations/${handle.id}/replies/${reply.id}`));
  };
  const unrelated = fp.conversation((await source()).id);
  const before = await chat.request();
  assert.match(await storedError(fp.conversation(chat.id, { others }), () => before), /call failed/);
  assert.match(await storedError(new Fastpaca(fp.url, KEY).conversation(chat.id), () => chat.request()), /call failed/);
  assert.match(await storedError(unrelated, () => chat.request()), /QZ4711/);
});

test("a `Response` that a framework may get has only the type and code of an error", async () => {
  const { chat } = await searched(await source(), { format: "openai-responses", fallback: false });
  const error = (request) => ({ type: "server_error", code: "e17", message: json(request) });
  const failed = await chat
    .complete((request) => Response.json({ error: error(request) }, { status: 402 }))
    .catch(Object);
  assert.deepEqual([/QZ4711/.test(failed.message), failed.response.status], [true, 402]);
  const headers = { "content-type": "text/event-stream" };
  const event = (request) => `data: ${json({ type: "response.failed", response: { error: error(request) } })}\n\n`;
  const streamed = await chat.complete((request) => new Response(event(request), { headers }));
  for (const text of [await failed.response.text(), await streamed.text()])
    assert.deepEqual([/"code":"e17"/.test(text), /QZ4711/.test(text)], [true, false]);
});

test("the scope is checked at once, implies the owner, and is out of the model's reach", async () => {
  for (const others of [undefined, null, {}, { user: "" }, { user: null }, { user: [] }, { user: { id: 1 } }, "42"])
    assert.throws(() => fp.conversation("chat", { others }), TypeError);
  for (const options of [{ others: { user: 1 }, owned_by: { user: 2 } }, { others_except: { temporary: true } }])
    assert.throws(() => fp.conversation("chat", options), TypeError);
  assert.throws(() => fp.conversation("chat", { format: "anthropic" }).recallOthersTool(), /others/);

  const [mine, theirs] = [await source(), await source("My passport is THEIRS.")];
  await assert.rejects(fp.conversation(theirs.id, { others: mine.others }).recallOthers({}), { code: "not_owner" });
  await mine.chat.update({ metadata: { team: "a" } });
  const metadata = { temporary: true, team: "a" };
  const temporary = fp.conversation(crypto.randomUUID(), { others: mine.others, metadata });
  await temporary.append(user("My passport is lost."));
  const { chat } = await searched(mine, { others_except: { temporary: true }, owned_by: { team: "a" } });
  assert.deepEqual((await chat.get()).metadata, { ...mine.others, team: "a" });
  const result = await chat.recallOthers({ query: "passport", "metadata.user": theirs.others.user, max_tokens: 1 });
  assert.deepEqual(await chat.sources(result), [{ conversation: mine.id, seq: 1 }]);
  await assert.rejects(chat.recallOthers({}, { max_tokens: 1 }), { status: 400 });
  assert.match(await chat.recallOthers({ query: "旅".repeat(50_000) }), /No other chat/);

  const members = [mine.others.user, 8];
  await fp.append(crypto.randomUUID(), user("Our passport is OURS."), { create: { metadata: { members } } });
  assert.match(json(await (await searched({ others: { members } })).chat.request()), /OURS/);
});

test("each value of a list excludes chats, and recall can be off beside the owner's check", async (t) => {
  const warned = warnings(t);
  const trip = await source();
  await trip.chat.update({ metadata: { project: 8 } });
  const excluding = await searched(trip, { others_except: { project: [7, 8] } });
  assert.deepEqual(await excluding.chat.sources(excluding.result), []);

  const { chat, result } = await searched(trip);
  const off = fp.conversation(chat.id, { format: "openai-chat", owned_by: trip.others, others: null });
  const told = await off.recallOthers({ query: "passport" });
  assert.match(told, /is off/);
  assert.deepEqual(
    [(await off.request()).messages.at(-1).content, await off.sources(result), warned()],
    [told, [], ""],
  );
  await assert.rejects(fp.conversation(chat.id, { owned_by: { user: "x" }, others: null }).get(), {
    code: "not_owner",
  });
});

test("a server that fails costs a turn only its excerpts, and a window without references costs nothing", async (t) => {
  const warned = warnings(t);
  let fate;
  let count = 0;
  const { url } = await proxy(t, ({ url }) => (url.includes("/others") ? (count++, fate) : undefined));
  const [trip, client] = [await source(), new Fastpaca(url, KEY)];
  await client.conversation(trip.id, { format: "openai-chat", others: trip.others }).request();
  assert.equal(count, 0);
  const { chat } = await searched(trip, { client });
  await chat.request();
  assert.equal(count, 2);
  fate = "down";
  assert.match(await chat.recallOthers({}), /cannot be searched at the moment/);
  await chat.complete((request) => says(request.messages.at(-1).content));
  assert.equal((await chat.messages()).at(-1).content, "[not available at the moment]");
  assert.equal(warned().match(/lacks the excerpts/g).length, 1);
  assert.match(warned(), /could not search.*502.*lacks the excerpts.*502/s);
});

test("a reference that cannot be expanded gets a warning with the remedy", async (t) => {
  const warned = warnings(t);
  const { chat, result } = await searched(await source());
  await fp.conversation(chat.id, { format: "openai-chat" }).request();
  assert.match(warned(), /Pass the option `others`/);
  await chat.complete(async () => says(await chat.recallOthers({})));
  assert.match(warned(), /Run the tool outside it/);
  await chat.append([user("Again"), ...ROUNDS["openai-chat"](name, "call00002", json(result))]);
  await chat.request();
  assert.match(warned(), /Store it unchanged/);
  const renamed = fp.conversation(crypto.randomUUID(), { format: "openai-chat", others: { user: "42" } });
  await renamed.append([user("Again"), ...ROUNDS["openai-chat"]("recallOtherChats", "call00002", result)]);
  await renamed.request();
  assert.match(warned(), /Name the tool `recall_other_chats`/);
});

test("the console denies no word to a reply that had excerpts, and does not search their reference", async () => {
  const { chat, result } = await searched(await source(), { context_tokens: 8_000 });
  await chat.complete(() => says("Yes"));
  const [events, sent] = [await all(chat.events()), await chat.sent(4)];
  assert.deepEqual([sent.excerpts, blocksOf(events[2])[0].blocks[0].kind], [[3], "excerpts"]);
  const call = { sent, reply: events[3], isLast: false, log: { events: events.slice(0, 3), isWhole: true } };
  const verdictOf = (word, changes) => findWord({ ...call, sent: { ...sent, ...changes } }, new RegExp(word)).verdict;
  assert.deepEqual(
    ["mine", "QZ4711", result.slice(-9, -1)].map((word) => verdictOf(word)),
    ["yes", "perhaps", "perhaps"],
  );
  const as = (state) => ({ events: [], excerpts: [], ranges: [{ from_seq: 1, to_seq: 3, state, reasons: [] }] });
  assert.deepEqual([verdictOf("QZ4711", as("unknown")), verdictOf("mine", as("left_out"))], ["perhaps", "no"]);
});

test("only chats of the same owner are searched", async () => {
  const others = { project: crypto.randomUUID() };
  const open = (name) => fp.conversation(crypto.randomUUID(), { owned_by: { user: name }, others });
  const chats = ["ana", "ben", "ben"].map(open);
  for (const chat of chats) await chat.append(user("My salary"));
  const result = await chats[2].recallOthers({ query: "salary" });
  assert.deepEqual(await chats[2].sources(result), [{ conversation: chats[1].id, seq: 1 }]);
});
