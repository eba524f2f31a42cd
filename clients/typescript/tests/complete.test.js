// `complete`, and the retries that it shares with `reply`. tests/strict has whole chats with the real SDKs.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Fastpaca } from "fastpaca";

import { all, assistant, before, fp, KEY, proxy, user } from "./support.js";

const rejection = (message) => Object.assign(new Error(message), { status: 400 });
const notFound = (fields) => Object.assign(new Error("Not found"), { status: 404, ...fields });

async function begun(options) {
  const chat = fp.conversation(crypto.randomUUID(), options);
  await chat.append([user("One"), assistant("Yes"), user("Two")], { format: "openai-chat" });
  return chat;
}

const usage = { input_tokens: 9 };
for (const [format, response] of Object.entries({
  anthropic: { role: "assistant", content: [{ type: "text", text: "Seven" }], usage },
  "openai-chat": { choices: [{ message: assistant("Seven") }], usage },
  "openai-responses": { output: [assistant("Seven")], usage },
  gemini: { candidates: [{ content: { role: "model", parts: [{ text: "Seven" }] } }], usageMetadata: usage },
  "gemini-interactions": { steps: [{ type: "model_output", content: [{ type: "text", text: "Seven" }] }], usage },
  bedrock: { output: { message: { role: "assistant", content: [{ text: "Seven" }] } }, usage },
})) {
  test(`complete warns of a retry, and appends the response with its receipt and usage: ${format}`, async (t) => {
    const warn = t.mock.method(console, "warn", () => {});
    const chat = await begun({ format });
    let calls = 0;
    assert.equal(await chat.complete(() => (calls++ === 0 ? Promise.reject(rejection("E17")) : response)), response);
    assert.match(warn.mock.calls[0].arguments[0], /unchanged.*E17/);
    const stored = (await all(chat.events())).at(-1);
    assert.equal(stored.parts[0].text, "Seven");
    assert.deepEqual(stored.usage ?? stored.metadata.usage, usage);
    assert.match(stored.metadata.window.receipt, /~same/);
  });
}

test("the input that an interaction repeats is not stored again", async () => {
  const chat = await begun({ format: "gemini-interactions" });
  const step = (type, text) => ({ type, content: [{ type: "text", text }] });
  await chat.complete(() => ({ steps: [step("user_input", "Two"), step("model_output", "Seven")] }));
  const texts = (await all(chat.events())).map((event) => event.parts[0].text);
  assert.deepEqual(texts, ["One", "Yes", "Two", "Seven"]);
});

for (const [how, call] of Object.entries({
  complete: (chat, fail) => chat.complete(fail),
  reply: async (chat, fail) => (await chat.reply(async () => fail(await chat.request()))).wait(),
})) {
  test(`${how} throws the first rejection, unless a retry fails in another way`, async () => {
    const timeout = new DOMException("Late", "TimeoutError");
    for (const [fallback, second, expected, isRetried] of [
      [true, rejection("second"), "first", true],
      [true, timeout, "Late", true],
      [false, timeout, "first", false],
    ]) {
      const chat = await begun({ format: "anthropic", fallback });
      let calls = 0;
      const fail = () => Promise.reject(calls++ === 0 ? rejection("first") : second);
      await assert.rejects(call(chat, fail), { message: expected });
      assert.equal(calls > 1, isRetried);
      assert.doesNotMatch((await chat.window()).receipt, /~/);
    }
  });

  test(`${how} repeats only one model call that the provider has rejected`, async (t) => {
    t.mock.method(console, "warn", () => {});
    const result = user([{ type: "tool_result", tool_use_id: "a", content: "Paid." }]);
    for (const [options, fail] of [
      [{}, () => new Error("Expected a tool call: {}")],
      [{}, () => new Error("prompt is too long")],
      [{}, () => "prompt is too long"],
      [{}, () => Object.assign(rejection("Bad input"), { expose: true })],
      [{}, () => Object.assign(rejection("prompt is too long"), { expose: true })],
      [{}, () => notFound({ config: { method: "get", url: "/customers/7" } })],
      [{}, () => notFound({ config: { method: "post", url: "/search", data: '{"q": "Two"}' } })],
      [{}, () => notFound({ request: new Request("http://127.0.0.1/customers/7") })],
      [{}, () => Object.assign(rejection("E17 ".repeat(1_000)), { code: "new_policy" })],
      [{}, (request) => (request.messages.push(result), rejection("E17"))],
      [{ tools: [{ name: "pay", input_schema: { type: "object" }, run() {} }] }, () => rejection("E17")],
    ]) {
      const chat = await begun({ format: "anthropic", ...options });
      let calls = 0;
      await assert.rejects(call(chat, (request) => (calls++, Promise.reject(fail(request)))));
      assert.equal(calls, 1, String(fail));
      assert.equal((await chat.get()).version, 3, String(fail));
    }
  });

  test(`${how} recovers from the errors of a call without an SDK`, async (t) => {
    t.mock.method(console, "warn", () => {});
    for (const fail of [
      () => new Error('{"error": {"message": "prompt is too long"}}'),
      () => new Error("400: prompt is too long"),
      () => new Error("prompt is too long: 3000 tokens > 2000 maximum"),
      () => new Error("prompt is too long", { cause: rejection("prompt is too long") }),
      () => notFound({ response: new Response() }),
      (request) => notFound({ config: { method: "post", url: "/gateway", data: JSON.stringify(request) } }),
      () => notFound({ config: { method: "get", url: "http://127.0.0.1/a.png" } }),
    ]) {
      const chat = await begun({ format: "anthropic" });
      await chat.append([assistant("Long. ".repeat(2_000)), user("See http://127.0.0.1/a.png")]);
      let calls = 0;
      await assert.rejects(call(chat, (request) => (calls++, Promise.reject(fail(request)))));
      assert.ok(calls > 1, String(fail));
    }
  });
}

test("an overflow in unknown words is recorded if the caller insists", async () => {
  const chat = await begun({ format: "anthropic" });
  await chat.request();
  assert.deepEqual([await chat.reportOverflow(rejection("E17")), await chat.reportOverflow()], [false, true]);
});

test("a request above the tokens per minute is shortened", async (t) => {
  t.mock.method(console, "warn", () => {});
  const chat = await begun({ format: "openai-chat" });
  await chat.append(assistant("Long. ".repeat(2_000)), user("Three"));
  const limit = Object.assign(new Error("tokens per min (TPM): Limit 3000, Requested 4100"), { status: 429 });
  const response = { choices: [{ message: assistant("Seven") }] };
  await chat.complete((request) => (JSON.stringify(request).length > 9_000 ? Promise.reject(limit) : response));
  assert.equal((await chat.messages()).at(-1).content, "Seven");
});

test("a streamed `Response` passes unchanged, and is stored before its last event is read", async () => {
  const chat = fp.conversation(crypto.randomUUID(), { format: "openai-responses" });
  await chat.append(user("Hi"));
  const output = [{ type: "message", role: "assistant", content: [{ type: "output_text", text: "Grüß dich" }] }];
  const events = [
    { type: "response.output_text.delta", delta: "response.completed" },
    { type: "response.completed", response: { output } },
  ];
  const text = events.map((event) => `event: ${event.type}\r\ndata: ${JSON.stringify(event)}\r\n\r\n`).join("");
  const bytes = [...new TextEncoder().encode(text)].map((byte) => Uint8Array.of(byte));
  const headers = { "content-type": "text/event-stream" };
  const response = await chat.complete(() => new Response(ReadableStream.from(bytes), { headers }));
  let read = "";
  for await (const piece of response.body.pipeThrough(new TextDecoderStream())) {
    read += piece;
    if (read.includes("Grüß")) assert.equal((await chat.messages()).length, 2);
  }
  assert.equal(read, text);
});

test("a probe is retried after an outage, but not after the function's own error", async (t) => {
  t.mock.method(console, "warn", () => {});
  const withStatus = (status) => Object.assign(new Error("E17"), { status });
  for (const [error, expected] of [
    [withStatus(502), 2],
    [new TypeError("fetch failed"), 2],
    [new Error("The function's own"), 1],
  ]) {
    const chat = await begun({ format: "openai-chat" });
    let calls = 0;
    const failing = (error) => () =>
      calls++ === 0 ? Promise.reject(error) : { choices: [{ message: assistant("Yes") }] };
    await chat.append([assistant("Yes. ".repeat(200)), user("Three")]);
    await chat.complete(failing(withStatus(413)));
    await chat.append(user("Four"));
    calls = 0;
    await chat.complete(failing(error)).catch(() => {});
    assert.equal(calls, expected);
  }
});

test("no worker repeats a probe that has got no verdict", async (t) => {
  t.mock.method(console, "warn", () => {});
  const chat = await begun({ format: "openai-chat", policy: "last_n" });
  const errors = [Object.assign(new Error("E17"), { status: 413 }), undefined, new Error("Own")];
  const areWhole = [];
  const call = (request) => {
    areWhole.push(JSON.stringify(request).includes("Yes. Yes."));
    const error = errors.shift();
    return error ? Promise.reject(error) : { choices: [{ message: assistant("Yes") }] };
  };
  await chat.append([assistant("Yes. ".repeat(200)), user("Three")]);
  await chat.complete(call);
  await chat.append(user("Four"));
  await assert.rejects(chat.complete(call));
  await new Fastpaca((await proxy(t, () => {})).url, KEY)
    .conversation(chat.id, { format: "openai-chat" })
    .complete(call);
  assert.deepEqual(areWhole, [true, false, true, false]);
});

test("only a read whose call can be retried allows probes, also within a turn", async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  const reads = [];
  const { url } = await proxy(
    t,
    ({ url }) => void (url.includes("/window") && reads.push(url.match(/probe\w*=true/g))),
  );
  const chat = new Fastpaca(url, KEY).conversation((await begun()).id, { format: "openai-chat" });
  await chat.request();
  await chat.complete(() => ({ choices: [{ message: assistant("Yes") }] }));
  assert.deepEqual([reads, warn.mock.calls], [[null, ["probe=true", "probe_in_turn=true"]], []]);
});

test("a reply that reads its request twice still sends its probe", async (t) => {
  t.mock.method(console, "warn", () => {});
  const chat = await begun({ format: "openai-chat", policy: "last_n" });
  const isWhole = (request) => JSON.stringify(request).includes("Yes. Yes.");
  const tooLarge = Object.assign(new Error("E17"), { status: 413 });
  await chat.append([assistant("Yes. ".repeat(200)), user("Three")]);
  await chat.complete((request) =>
    isWhole(request) ? Promise.reject(tooLarge) : { choices: [{ message: assistant("Yes") }] },
  );
  await chat.append(user("Four"));
  const requests = [];
  async function* readTwice() {
    requests.push(await chat.request(), await chat.request());
    yield "Yes";
  }
  await (await chat.reply(readTwice, { format: "text" })).wait();
  assert.deepEqual(requests.map(isWhole), [true, true]);
});

const seven = { choices: [{ message: assistant("Seven") }] };

async function completeAfter(change, options) {
  const chat = await begun({ format: "openai-chat", ...options });
  await chat.note("progress", 1);
  const other = fp.conversation(chat.id, { format: "openai-chat" });
  const error = await chat.complete(() => change(other).then(() => seven)).catch((error) => error);
  return [error.code, JSON.stringify(await all(chat.events())).includes("Seven")];
}

test("a response to a message that is gone is not stored", async () => {
  for (const change of [
    (chat) => chat.append([user("Three")], { rewind_to: 2 }),
    (chat) => chat.edit(3, user("Three")),
    (chat) => chat.remove(3),
    (chat) => chat.edit(1, user("First")).then(() => chat.rewind(-2)),
  ]) {
    const outcome = await completeAfter(change, { token_budget: 1, context_tokens: 8_000 });
    assert.deepEqual(outcome, ["moved_on", false], String(change));
  }
});

test("other changes do not cost the response", async () => {
  for (const change of [
    (chat) => chat.note("progress", 2).then(() => chat.update({ metadata: { title: "Numbers" } })),
    (chat) => chat.append(user("Three")),
    (chat) => chat.remove(2),
    (chat) => chat.rewind(3),
    (chat) => chat.edit(2, assistant("No")).then(() => chat.edit(1, user("First"))),
  ])
    assert.deepEqual(await completeAfter(change), [undefined, true], String(change));
});

test("constant appends do not cost the response", async (t) => {
  const chat = await begun({ format: "openai-chat" });
  before(t, /^POST .*\/events\?since/, () => fp.append(chat.id, user("More")), Infinity);
  await chat.complete(() => seven);
  const messages = await chat.messages();
  assert.deepEqual(messages.slice(-2), [user("More"), assistant("Seven")]);
});
