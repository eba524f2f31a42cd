// `work` answers the conversations whose reply is due. A worker dies here by sending nothing more.

import assert from "node:assert/strict";
import { describe, test } from "node:test";

import { Fastpaca } from "fastpaca";

import { all, fp, KEY, model, proxy, until, user, warnings } from "./support.js";

const CALL = { id: "c1", type: "function", function: { name: "refund", arguments: "{}" } };
const chunk = (delta, finish_reason) => ({
  choices: [{ index: 0, delta: { role: "assistant", ...delta }, finish_reason }],
});
const result = (content) => ({ role: "tool", tool_call_id: "c1", content });
const chatOf = (id) => fp.conversation(id, { format: "openai-chat" });
const ask = (id, text = "Hello") => chatOf(id).append([user(text)], { due: true });
const contents = async (id) => (await chatOf(id).messages()).map(({ content }) => content ?? null);
const reaches = (id, count) => until(async () => (await contents(id)).length >= count);

/** Returns a handler whose model calls a tool for a message that ends with `?`, and repeats any other. */
function agent(runTool = () => "done") {
  return async ({ id }) => {
    const chat = chatOf(id);
    async function* model() {
      const { content } = (await chat.request()).messages.at(-1);
      if (content.endsWith("?")) yield chunk({ tool_calls: [{ ...CALL, index: 0 }] }, "tool_calls");
      else yield chunk({ content: `Read: ${content}` }, "stop");
    }
    for (;;) {
      try {
        if ((await (await chat.reply(model)).wait()).finish_reason !== "tool_calls") return;
        await chat.append(result(await runTool()));
      } catch (error) {
        if (error.code !== "awaiting_results") throw error;
        assert.deepEqual([error.details.tool_call_ids, typeof error.details.version], [["c1"], "number"]);
        await chat.append(result("may have run"));
      }
    }
  };
}

/** Starts a worker, and returns a function that drains it. */
function work(t, handler, options, url = fp.url) {
  const client = new Fastpaca(url, KEY);
  const working = client.work(handler, { tool_seconds: 60, ...options });
  const drain = () => Promise.all([client.close(), working]);
  t.after(drain);
  return drain;
}

/** Begins a turn that has opted in, and sends one more request. */
async function dieAfter(id, text, action, body) {
  await chatOf(id).append(user(text));
  const url = `/v1/conversations/${id}/replies/lost`;
  const { writer } = await fp.http.json("PUT", url, {
    format: "openai-chat",
    attempts: 3,
    idle_seconds: 5,
    tool_seconds: 5,
  });
  await fp.http.json("POST", `${url}/${action}?writer=${writer}${action === "chunks" ? "&from=0" : ""}`, body);
}

test("workers answer each of their chats once", async (t) => {
  const warned = warnings(t);
  const ids = Array.from({ length: 12 }, (_, number) => `own/${number}`);
  for (const id of ["foreign", ...ids.slice(0, 6)]) await ask(id, "Refund?");
  const drains = [1, 2].map(() => work(t, agent(), { prefix: "own/", concurrency: 3 }));
  for (const id of ids.slice(6)) await ask(id, "Refund?");
  for (const id of ids) await reaches(id, 4);
  await Promise.all(drains.map((drain) => drain()));
  for (const id of ids) assert.deepEqual(await contents(id), ["Refund?", null, "done", "Read: done"]);
  assert.deepEqual([await contents("foreign"), warned()], [["Refund?"], ""]);
});

describe("after a loss", { concurrency: true }, () => {
  test("half a text is replaced", async (t) => {
    await dieAfter("text", "Hello", "chunks", { chunks: [chunk({ content: "Half" })] });
    work(t, agent(), { prefix: "text" });
    await reaches("text", 2);
    assert.deepEqual(await contents("text"), ["Hello", "Read: Hello"]);
  });

  test("the handler answers the lost call", async (t) => {
    await dieAfter("tool", "Refund?", "end", { events: [{ role: "assistant", tool_calls: [CALL] }] });
    work(t, agent(), { prefix: "tool" });
    await reaches("tool", 4);
    assert.deepEqual(await contents("tool"), ["Refund?", null, "may have run", "Read: may have run"]);
  });

  test("a broken handler has used an attempt", async (t) => {
    const warned = warnings(t);
    const broken = t.mock.fn(() => Promise.reject(new Error("a bug")));
    await ask("broken");
    work(t, broken, { prefix: "broken", attempts: 1 });
    await until(async () => (await all(fp.conversations({ prefix: "broken", queue: "failed" }))).length > 0);
    assert.equal(broken.mock.callCount(), 1);
    assert.match(warned(), /a bug/);
  });
});

test("a new message during a tool ends the old handler", async (t) => {
  let runs = false;
  const runTool = () => ((runs = true), reaches("moved", 4).then(() => "late"));
  await ask("moved", "Refund?");
  const drain = work(t, agent(runTool), { prefix: "moved" });
  await until(() => runs);
  await ask("moved", "Never mind");
  await reaches("moved", 4);
  await drain();
  assert.deepEqual(await contents("moved"), ["Refund?", null, "Never mind", "Read: Never mind"]);
});

for (const isOutdated of [false, true])
  test(`a turn has one handler until its reply begins${isOutdated ? ", and then another for a new message" : ""}`, async (t) => {
    const id = crypto.randomUUID();
    let requests = 0;
    const network = await proxy(t, () => void requests++);
    const prepared = Promise.withResolvers();
    const handler = t.mock.fn(async (due) => {
      if (handler.mock.callCount() === 0) await chatOf(id).note("status", "Searching");
      await prepared.promise;
      await agent()(due);
    });
    await ask(id);
    const drain = work(t, handler, { prefix: id }, network.url);
    await until(async () => (await chatOf(id).get()).last_seq === 2);
    if (isOutdated) await ask(id, "Never mind");
    const listed = requests;
    await until(() => requests >= listed + 2).finally(prepared.resolve);
    await until(async () => (await contents(id)).includes(`Read: ${isOutdated ? "Never mind" : "Hello"}`));
    await drain();
    assert.equal(handler.mock.callCount(), isOutdated ? 2 : 1);
  });

test("a stop ends a turn that is due or runs a tool", async (t) => {
  let hasStopped = false;
  const runTool = async () => (await chatOf("stop/running").stop(), (hasStopped = true), "done");
  await ask("stop/due");
  await chatOf("stop/due").stop();
  await ask("stop/running", "Refund?");
  const drain = work(t, agent(runTool), { prefix: "stop/" });
  await until(() => hasStopped);
  await drain();
  assert.deepEqual([await contents("stop/due"), await contents("stop/running")], [["Hello"], ["Refund?", null]]);
});

test("an aborted worker finishes its turns and takes no more", async () => {
  const ids = ["drain/a", "drain/b"];
  for (const id of ids) await ask(id);
  const stop = new AbortController();
  const words = model("Hi");
  const handler = async ({ id }) => {
    await fp.conversation(id).reply(words.stream);
    stop.abort();
    setTimeout(words.end, 50);
  };
  await fp.work(handler, { prefix: "drain/", concurrency: 1, signal: stop.signal });
  assert.deepEqual((await Promise.all(ids.map(contents))).map(({ length }) => length).sort(), [1, 2]);
});

test("a server that ignores `due` throws", async (t) => {
  t.mock.method(globalThis, "fetch", async () =>
    Response.json({ version: 1 }, { headers: { "fastpaca-ignored": "due" } }),
  );
  await assert.rejects(ask("old"), /without due/);
});
