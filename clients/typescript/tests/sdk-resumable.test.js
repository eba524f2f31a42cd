// Resumable streams beside the application's own database.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { test } from "node:test";

import { Chat } from "@ai-sdk/react";
import { Fastpaca } from "fastpaca";
import { resumable } from "fastpaca/ai-sdk";

import { query, startPostgres } from "./postgres.js";
import { texts, visible } from "./sdk-app.js";
import * as ai from "./sdk-version.js";
import { fp, freePort, KEY, model, node, until } from "./support.js";

async function startCluster(t) {
  const ports = [await freePort(), await freePort(), await freePort()];
  const cluster = {
    FASTPACA_CLUSTER_SEED: ports.map((port) => `127.0.0.1:${port}`).join(),
    FASTPACA_CLUSTER_SECRET: "the-secret-of-the-tests",
  };
  const nodes = ports.map((port) => node(t, port, { ...cluster, FASTPACA_NODE_NAME: `node-${port}` }));
  await Promise.all(nodes.map(({ start }) => start()));
  return nodes;
}

async function leaderOf(nodes, conversation) {
  for (const node of nodes) {
    const url = `${node.url}/v1/conversations/${encodeURIComponent(conversation)}`;
    const { headers } = await fetch(url, { headers: { authorization: `Bearer ${KEY}` } });
    if (headers.get("fastpaca-node") === headers.get("fastpaca-leader")) return node;
  }
}

async function startWorker(t, nodes, ...given) {
  const env = { ...process.env, FASTPACA_URL: nodes.map(({ url }) => url).join(), FASTPACA_API_KEY: KEY };
  const child = spawn(process.execPath, ["resumable-worker.js", ...given], { env });
  t.after(() => child.kill("SIGKILL"));
  const worker = { log: "", kill: () => child.kill("SIGKILL") };
  child.stderr.on("data", (data) => (worker.log += data));
  child.on("close", (code) => assert.equal(code, null, worker.log));
  worker.url = `http://127.0.0.1:${Number(await once(child.stdout, "data"))}`;
  return worker;
}

/** Loads a chat from a worker, as a browser would. */
async function open({ url }, id) {
  const api = `${url}/${id}`;
  const { messages, pending } = await (await fetch(api)).json();
  const prepareReconnectToStreamRequest = () => ({ api: `${api}/${pending}` });
  return new Chat({ id, messages, transport: new ai.DefaultChatTransport({ api, prepareReconnectToStreamRequest }) });
}

const shows = (page, expected) => until(() => texts(page.messages).at(-1) === expected);

test("three workers, three nodes and Postgres store each reply once, as its page showed it", async (t) => {
  const postgres = await startPostgres(t);
  if (!postgres) return;
  const sql = (statement, values) => query(postgres, statement, values);
  await sql("CREATE TABLE messages (chat text, id text, status text, message jsonb, number serial)");
  const provider = createServer();
  await once(provider.listen(0, "127.0.0.1"), "listening");
  t.after(() => (provider.close(), provider.closeAllConnections()));
  const nodes = await startCluster(t);
  const modelUrl = `http://127.0.0.1:${provider.address().port}`;
  const [a, b, c] = await Promise.all([1, 2, 3].map(() => startWorker(t, nodes, postgres, modelUrl)));

  /** Sends a message, and waits until the page shows the first word of the reply. */
  async function ask(worker, id = crypto.randomUUID()) {
    const page = await open(worker, id);
    const called = once(provider, "request");
    const sent = page.sendMessage({ text: "Count" });
    const [request, model] = await called;
    const prompt = await text(request);
    model.write("one ");
    await shows(page, "one ");
    return { id, page, sent, model, prompt };
  }

  const rowsOf = (id) => sql("SELECT to_jsonb(messages) FROM messages WHERE chat = :'id' ORDER BY number", { id });
  const saved = (id) => until(async () => (await rowsOf(id)).every(({ status }) => status !== "pending"));

  async function assertStored(page, ...replies) {
    await saved(page.id);
    const rows = await rowsOf(page.id);
    const messages = rows.map(({ message }) => message);
    assert.equal(page.error, undefined);
    assert.deepEqual(visible(messages), visible(page.messages));
    assert.deepEqual(
      rows.map(({ status }, at) => [status, texts(messages)[at]]),
      replies.flatMap((reply) => [["sent", "Count"], reply]),
    );
  }

  await t.test("a reload in the middle", async () => {
    const { id, page, model } = await ask(a);
    await page.stop();
    const reloaded = await open(b, id);
    const resumed = reloaded.resumeStream();
    await shows(reloaded, "one ");
    model.end("two");
    await resumed;
    await assertStored(reloaded, ["completed", "one two"]);
  });

  await t.test("a reply that ends between the load and the resume", async () => {
    const { id, model } = await ask(a);
    const reloaded = await open(b, id);
    model.end("two");
    await saved(id);
    await reloaded.resumeStream();
    await assertStored(reloaded, ["completed", "one two"]);
  });

  await t.test("a stop from another process", async () => {
    const { id, page, sent, model } = await ask(a);
    await Promise.all([once(model, "close"), fetch(`${b.url}/${id}`, { method: "DELETE" }), sent]);
    await assertStored(page, ["stopped", "one "]);
  });

  await t.test("a second message", async () => {
    const first = await ask(a);
    const page = await open(b, first.id);
    const resumed = page.resumeStream();
    await shows(page, "one ");
    const second = await ask(c, first.id);
    assert.match(second.prompt, /Count.*one .*Count/);
    second.model.end("two");
    await Promise.all([first.sent, resumed, second.sent]);
    const reloaded = await open(a, first.id);
    await assertStored(reloaded, ["stopped", "one "], ["completed", "one two"]);
    for (const earlier of [first.page, page])
      assert.deepEqual(visible(earlier.messages), visible(reloaded.messages.slice(0, 2)));
    assert.deepEqual(visible(second.page.messages.slice(-2)), visible(reloaded.messages.slice(2)));
  });

  await t.test("a save that fails once", async () => {
    const { id, page, sent, model } = await ask(a);
    await sql("ALTER TABLE messages ADD CONSTRAINT broken CHECK (false) NOT VALID");
    model.end("two");
    await sent;
    await until(() => a.log.includes("could not save"));
    await sql("ALTER TABLE messages DROP CONSTRAINT broken");
    await open(b, id);
    await assertStored(page, ["completed", "one two"]);
  });

  await t.test("a killed worker", async () => {
    const { id, page } = await ask(c);
    c.kill();
    const reloaded = await open(b, id);
    await reloaded.resumeStream();
    await open(a, id);
    await assertStored(reloaded, ["abandoned", "one "]);
    assert.deepEqual(visible(page.messages), visible(reloaded.messages));
  });

  await t.test("a killed node", async () => {
    const { id, page, sent, model } = await ask(a);
    const other = await open(b, id);
    const resumed = other.resumeStream();
    await shows(other, "one ");
    await (await leaderOf(nodes, `streams/${id}`)).kill();
    model.end("two");
    await Promise.all([sent, resumed]);
    for (const each of [page, other]) await assertStored(each, ["completed", "one two"]);
  });
});

const says = (delta) => [
  { type: "text-start", id: "0" },
  { type: "text-delta", id: "0", delta },
  { type: "text-end", id: "0" },
];

function recording(options) {
  const saves = [];
  const streams = resumable(new Fastpaca(fp.url, KEY), { save: (...saved) => saves.push(saved), ...options });
  return { saves, streams, chat: crypto.randomUUID() };
}

test("a stream is saved after the server has forgotten its reply, and an unknown one is not", async (t) => {
  const { saves, streams, chat } = recording({ keep_seconds: 600 });
  assert.deepEqual([await streams.stop(chat, "a"), (await streams.resume(chat, "a")).status], ["unknown", 204]);
  const stopped = await streams.start(chat, "a", () => model(...says("One")).stream);
  const finish = { type: "finish", messageMetadata: { model: "small" } };
  await (
    await streams.start(chat, "b", () => ReadableStream.from([...says("Two"), finish]))
  ).done;
  await until(async () => (await fp.conversation(`streams/${chat}`).replyStatus("a")).next === 4);
  assert.deepEqual([await streams.settle(chat, "a"), await streams.stop(chat, "a")], ["open", "stopped"]);
  await stopped.done;
  const message = (id, text) => ({ id, role: "assistant", parts: [{ type: "text", text, state: "done" }] });
  const expected = [
    ["b", { ...message("b", "Two"), metadata: { model: "small" } }, "completed"],
    ["a", message("a", "One"), "stopped"],
  ];
  assert.deepEqual(saves.splice(0), [...expected, expected[1]]);

  const { fetch } = globalThis;
  t.mock.method(globalThis, "fetch", (url, init) => fetch(String(url).replace("/replies/", "/replies/gone-"), init));
  for (const [id, status] of Object.entries({ b: "completed", a: "stopped", c: "unknown" }))
    assert.equal(await streams.settle(chat, id), status);
  assert.deepEqual(saves, expected);
  assert.equal((await fp.get(`streams/${chat}`)).expires_in_seconds, 600);
  await assert.rejects(streams.stop(chat, undefined), TypeError);
});

test("a stream that fails before its first word is saved without a message", async () => {
  const { saves, streams, chat } = recording();
  const { response, done } = await streams.start(chat, "a", () => Promise.reject(new Error("No model")));
  await assert.rejects(response.text(), /No model/);
  await done;
  assert.deepEqual(saves, [["a", undefined, "failed"]]);
});

test("a stream that continues a message saves all of it", async () => {
  const { saves, streams, chat } = recording();
  const call = { toolCallId: "1", toolName: "pay", input: {} };
  const asks = [
    { type: "tool-input-available", ...call },
    { type: "tool-approval-request", toolCallId: "1", approvalId: "p" },
  ];
  await (
    await streams.start(chat, "a", () => ReadableStream.from(asks))
  ).done;
  const [[, asked]] = saves;
  const approved = { ...asked.parts[0], state: "approval-responded", approval: { id: "p", approved: true } };
  const chunks = [{ type: "tool-output-available", toolCallId: "1", output: "paid" }, ...says("Paid.")];
  const continues = { ...asked, parts: [approved] };
  // The first chat still has the message, and the second has expired.
  for (const id of [chat, crypto.randomUUID()]) {
    await (
      await streams.start(id, "b", () => ReadableStream.from(chunks), { continues })
    ).done;
    const parts = [
      { ...approved, state: "output-available", output: "paid" },
      { type: "text", text: "Paid.", state: "done" },
    ];
    assert.deepEqual(saves.at(-1), ["b", { id: "a", role: "assistant", parts }, "completed"]);
    assert.match(await (await streams.resume(id, "b")).text(), /"messageId":"a".*tool-approval-request.*Paid/s);
  }
});
