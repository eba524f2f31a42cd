// What a handle passes between a request and its reply: receipts, overflows, breakpoints and recalled messages.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Fastpaca } from "fastpaca";

import { all, assistant, fp, KEY, proxy, user } from "./support.js";

const model = "claude-opus-5-5";
const open = (options = {}, client = fp) =>
  client.conversation(crypto.randomUUID(), { format: "anthropic", model, context_tokens: 50_000, ...options });
const thought = (signature) => ({
  role: "assistant",
  model,
  content: [
    { type: "thinking", thinking: "", signature },
    { type: "text", text: "Yes" },
  ],
});
const signatures = (request) => JSON.stringify(request).match(/(?<="signature":")\w+/g) ?? [];
const streamOf = (signature) => [
  { type: "message_start", message: { role: "assistant", model, content: [] } },
  ...thought(signature).content.flatMap((content_block, index) => [
    { type: "content_block_start", index, content_block },
    { type: "content_block_stop", index },
  ]),
  { type: "message_delta", delta: { stop_reason: "end_turn" } },
  { type: "message_stop" },
];

for (const [how, store] of Object.entries({
  append: (chat) => chat.append(thought("A")),
  sync: (chat) => chat.sync([user("One"), thought("A")]),
  reply: async (chat) =>
    assert.deepEqual(await all(await chat.reply(ReadableStream.from(streamOf("A")))), streamOf("A")),
})) {
  for (const size of [{}, { model: undefined, context_tokens: undefined }]) {
    test(`reasoning stays exactly while the instructions do: ${how}, ${"model" in size ? "not posted" : "posted"}`, async () => {
      const chat = open(size);
      await chat.sync([user("One")]);
      await chat.request({ instructions: "Be brief." });
      await store(chat);
      await chat.append(user("Two"));
      assert.deepEqual(signatures(await chat.request({ instructions: "Be brief." })), ["A"]);
      assert.deepEqual(signatures(await chat.request({ instructions: "Be kind." })), []);
      assert.doesNotMatch(JSON.stringify(await chat.messages()), /receipt/);
    });
  }
}

test("reasoning goes when instructions that were joined with the system prompt become a block of their own", async () => {
  const chat = open({ policy: "manual" });
  await chat.append({ role: "system", content: "GIST" }, user("One"));
  assert.equal((await chat.request({ instructions: "Be brief." })).system, "Be brief.\n\nGIST");
  await chat.append(thought("A"), user("Two"));
  assert.deepEqual(
    signatures(
      await chat.request({ instructions: [{ type: "text", text: "Be brief.", cache_control: { type: "ephemeral" } }] }),
    ),
    [],
  );
});

test("a reply gets a receipt only if its request is certain", async () => {
  const chat = open();
  const receiptAfter = async (...instructions) => {
    await chat.append(user("Hello"));
    await Promise.all(instructions.map((each) => chat.request({ instructions: each })));
    await chat.window({ instructions: "A look" });
    const expected = (await chat.window({ format: chat.format, instructions: instructions[0] })).receipt;
    await chat.append(assistant("Yes"));
    const { receipt } = (await all(chat.events())).at(-1).metadata.window ?? {};
    return receipt === expected ? "right" : receipt;
  };
  assert.deepEqual(
    [await receiptAfter("A"), await receiptAfter(), await receiptAfter("A", "B"), await receiptAfter("A", "A")],
    ["right", undefined, "changed", "right"],
  );
});

test("a job that stores its reply again, without the receipt, is a retry", async () => {
  const chat = open();
  await chat.append(user("Hello"));
  await chat.request();
  for (const deduped of [false, true])
    assert.equal(Boolean((await chat.append([thought("A")], { idempotency_key: "job" })).deduped), deduped);
});

test("messages are counted for the handle's model", async () => {
  const counts = await Promise.all(
    [model, "gpt-5.5"].map(async (model) => {
      const chat = open({ model });
      const text = "1234567 ".repeat(100);
      await chat.sync([user(text)]);
      await (await chat.reply(ReadableStream.from([text]), { format: "text" })).wait();
      await chat.append(user(text));
      return (await all(chat.events())).map(({ token_count }) => token_count);
    }),
  );
  for (const [at, count] of counts[0].entries()) assert.ok(count > 1.2 * counts[1][at], JSON.stringify(counts));
});

const LIMIT = 3_000;
const sizeOf = (request) => Math.ceil(JSON.stringify(request).length / 4);
const tooLong = (request) =>
  Object.assign(new Error(`400 prompt is too long: ${sizeOf(request)} tokens > ${LIMIT} maximum`), { status: 400 });

async function long(options, client) {
  const chat = open({ model: undefined, ...options }, client);
  await chat.append(
    ...Array.from({ length: 41 }, (_, at) => (at % 2 ? assistant : user)(`Message ${at}. `.repeat(50))),
  );
  return chat;
}

test("after an overflow is reported, the next request fits", async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  const reports = [];
  const { url } = await proxy(t, ({ url }) => void (url.endsWith("/overflow") && reports.push(url)));
  const chat = await long({}, new Fastpaca(url, KEY));
  const request = await chat.request();
  for (const other of [
    { status: 429, message: tooLong(request).message },
    new DOMException("Late", "TimeoutError"),
    { status: 400, message: "Unknown tool" },
  ]) {
    assert.equal(await chat.reportOverflow(other), false);
  }
  assert.deepEqual([reports.length, await chat.request()], [1, request]);
  assert.equal(await chat.reportOverflow(tooLong(request)), true);
  assert.ok(sizeOf(await chat.request()) <= LIMIT);
  assert.match(warn.mock.calls[0].arguments[0], /only 3000 tokens/);
});

const created = { type: "response.created", response: { output: [] } };
const item = { type: "message", role: "assistant", content: [{ type: "output_text", text: "Yes" }] };
const completed = [
  created,
  { type: "response.output_item.done", output_index: 0, item },
  { type: "response.completed", response: { status: "completed", output: [item] } },
];

for (const [when, reject] of Object.entries({
  "by the call": (error) => Promise.reject(error),
  "by the stream": async function* ({ message }) {
    yield created;
    throw new Error(message);
  },
  "by the stream, in bare words,": async function* () {
    throw new Error("Input is too long for requested model.");
  },
  "in a chunk": ({ message }) =>
    ReadableStream.from([created, { type: "error", code: "context_length_exceeded", message }]),
})) {
  test(`a reply that is rejected as too long ${when} calls the model once more`, async (t) => {
    t.mock.method(console, "warn", () => {});
    const chat = await long({ format: "openai-responses" });
    const sizes = [];
    const reply = await chat.reply(async () => {
      const request = await chat.request();
      sizes.push(sizeOf(request));
      return sizeOf(request) > LIMIT ? reject(tooLong(request)) : ReadableStream.from(completed);
    });
    const { status, seqs } = await reply.wait();
    assert.deepEqual([status, seqs, sizes.length], ["completed", [42], 2]);
    assert.equal(
      (await all(chat.events())).at(-1).metadata.window.receipt.split("~")[0],
      (await chat.window({ format: chat.format, at_version: (await chat.get()).version - 1 })).receipt,
    );
  });
}

test("a reply raises the provider's own error after a second overflow, and after a refusal", async (t) => {
  t.mock.method(console, "warn", () => {});
  for (const [errorFor, calls] of [
    [tooLong, 2],
    [() => Object.assign(new Error("Content Exists Risk"), { status: 400 }), 1],
  ]) {
    const chat = await long();
    const errors = [];
    const reply = await chat.reply(async () => Promise.reject(errors[errors.push(errorFor(await chat.request())) - 1]));
    await assert.rejects(reply.wait(), (error) => error === errors.at(-1));
    assert.equal(errors.length, calls);
  }
});

const hour = { type: "ephemeral", ttl: "1h" };
for (const [format, system, expected] of [
  ["anthropic", ({ system }) => system, [{ type: "text", text: "Be brief.", cache_control: hour }]],
  ["openai-chat", ({ messages }) => messages[0].content, [{ type: "text", text: "Be brief.", cache_control: hour }]],
  ["bedrock", ({ system }) => system, [{ text: "Be brief." }, { cachePoint: { type: "default", ttl: "1h" } }]],
  [
    "ai-sdk",
    ({ system }) => system,
    [{ role: "system", content: "Be brief.", providerOptions: { anthropic: { cacheControl: hour } } }],
  ],
  ["openai-responses", ({ instructions }) => instructions, "Be brief."],
]) {
  test(`instructions get their cache breakpoint: ${format}`, async () => {
    const chat = open({ format, cache_ttl: "1h", instructions: "Be brief." });
    await chat.append([user("Hello")], { format: "openai-chat" });
    assert.deepEqual(system(await chat.request()), expected);
  });
}

test("under auto, instructions stay apart from a summary when no breakpoint is left for them", async () => {
  const chat = open({ format: "anthropic", policy: "auto", instructions: "Be brief." });
  await chat.append(user("One"), assistant("Yes"));
  await fp.http.json("POST", `/v1/conversations/${chat.id}/compact`, { summary: "GIST" });
  await chat.append(user("Two"));
  const tools = ["a", "b", "c"].map((name) => ({ name, input_schema: { type: "object" }, cache_control: hour }));
  assert.deepEqual((await chat.request({ tools })).system[0], { type: "text", text: "Be brief." });
});

test("under auto, instructions stay apart from a summary if stored messages have all four breakpoints", async () => {
  const chat = open({ format: "anthropic", policy: "auto", instructions: "Be brief." });
  await chat.append(user("One"), assistant("Yes"));
  await fp.http.json("POST", `/v1/conversations/${chat.id}/compact`, { summary: "GIST" });
  await chat.append(user(["A", "B", "C", "D"].map((text) => ({ type: "text", text, cache_control: hour }))));
  const request = await chat.request();
  assert.equal(request.system[0].text, "Be brief.");
  assert.ok(JSON.stringify(request).match(/cache_control/g).length <= 4);
});

test("a synced list's system prompt reaches the model, and its breakpoints count", async () => {
  const chat = open({ format: "openai-chat" });
  await chat.sync([{ role: "system", content: "Be brief." }, user("One")]);
  assert.match(JSON.stringify((await chat.request()).messages[0]), /Be brief/);
  const content = ["A", "B", "C"].map((text) => ({ type: "text", text, cache_control: hour }));
  await chat.sync([{ role: "system", content }, user("One"), assistant("Yes"), user("Two")]);
  const request = await chat.request();
  assert.deepEqual([request.messages[0].content, JSON.stringify(request).match(/cache_control/g).length], [content, 4]);
  assert.doesNotMatch(JSON.stringify(await chat.request({ instructions: "Be kind." })), /"A"/);
});

test("the recall tool finds what a cut has dropped", async () => {
  const chat = await long({ context_tokens: 3_000 });
  for (const format of ["openai-chat", "openai-responses", "anthropic", "gemini", "gemini-interactions", "bedrock"]) {
    const request = JSON.stringify(await chat.request({ format, tools: [chat.recallTool({ format })] }));
    assert.deepEqual([/recall_conversation/.test(request), /Message 7\./.test(request)], [true, false], format);
  }
  for (const input of [{ query: "Message 7." }, '{"seq": 8}', { seq: "8", query: null, id: "other" }])
    assert.match(await chat.recall(input), /Message 7\./);
  for (const input of ["{", { seq: -1 }, null]) assert.doesNotMatch(await chat.recall(input), /Message 7\./);
});
