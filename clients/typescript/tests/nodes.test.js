// A client and its replies outlast the loss of a node.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Fastpaca } from "fastpaca";
import { history, resume } from "fastpaca/ai-sdk";

import { App, calls, Pause, says } from "./sdk-app.js";
import { collect, fp, freePort, KEY, model, node, proxy, textOf, until, user } from "./support.js";

/** Writes a reply, with a page that follows it, and has something happen in the middle. */
async function assertSurvives(t, urls, happen, options) {
  const chat = new Fastpaca(urls, KEY).conversation(crypto.randomUUID());
  await chat.append(user("Count"));
  const views = collect(t, (signal) => new Fastpaca(urls, KEY).conversation(chat.id).watch({ signal }));
  const fed = model("one ");
  const reply = await chat.reply(fed.stream, options);
  await until(() => views.at(-1)?.replies[0]?.text === "one ");
  await happen(() => fed.say("two "));
  fed.end("three");
  assert.equal((await reply.wait()).status, "completed");
  await until(() => views.at(-1).events.length === 2);
  assert.deepEqual(views.at(-1).events.map(textOf), ["Count", "one two three"]);
}

test("nodes come as a list or with commas, and the client stays with one that works", async (t) => {
  let requests = 0;
  const down = await proxy(t, () => (requests++, "down"));
  const urls = [`http://127.0.0.1:${await freePort()}`, down.url, fp.url];
  process.env.FASTPACA_URL = urls.join(", ");
  t.after(() => delete process.env.FASTPACA_URL);
  for (const client of [new Fastpaca(urls, KEY), new Fastpaca(undefined, KEY)]) {
    for (const id of ["a", "b"]) assert.equal((await client.put(id)).id, id);
  }
  assert.equal(requests, 2);
  assert.throws(() => new Fastpaca([]), /empty/);
  assert.throws(() => new Fastpaca(`${fp.url},localhost:4000`), /"localhost:4000" must begin with http/);
});

test("requests follow the leader that responses name, but only among the given URLs", async (t) => {
  let leader = "c";
  let down = "";
  let old = "";
  let asked = "";
  const urls = [];
  for (const label of "abcx") {
    const server = createServer((_, response) => {
      asked += label;
      response
        .writeHead(
          label === down ? 503 : 200,
          label === old ? {} : { "fastpaca-node": label, "fastpaca-leader": leader },
        )
        .end(JSON.stringify({ version: 0 }));
    });
    await once(server.listen(0, "127.0.0.1"), "listening");
    t.after(() => (server.close(), server.closeAllConnections()));
    urls.push(`http://127.0.0.1:${server.address().port}`);
  }
  const client = new Fastpaca(urls.slice(0, 3), KEY);
  const ask = async (id, times) => {
    for (asked = ""; times > 0; times--) await client.put(id);
    return asked;
  };
  assert.deepEqual([await ask("chat", 4), await ask("other", 2)], ["abcc", "ac"]);
  leader = "b";
  assert.equal(await ask("chat", 2), "cb");
  down = "b";
  assert.equal(await ask("chat", 2), "baa");
  leader = urls[3];
  assert.equal(await ask("third", 2), "aa");

  // A node without labels is tried again a minute later, since it may have been upgraded.
  const { now } = Date;
  let skipped = 60_000;
  t.mock.method(Date, "now", () => now() + skipped);
  leader = "b";
  down = "";
  old = "b";
  assert.equal(await ask("fourth", 3), "aba");
  old = "";
  skipped = 120_000;
  assert.equal(await ask("fourth", 2), "bb");
});

test("a writer leaves a silent node before the server gives its reply up", async (t) => {
  let isSilent = false;
  const { url } = await proxy(t, () => (isSilent ? "silent" : undefined));
  await assertSurvives(t, [url, fp.url], (say) => ((isSilent = true), say()), { idle_seconds: 5 });
});

test("a stream leaves a node that hangs, but not one whose conversation is idle", async (t) => {
  let isHung = false;
  let streams = 0;
  const hanging = await proxy(t, ({ url }) => (isHung ? "silent" : url.includes("/stream") ? 0 : undefined));
  const healthy = await proxy(t, ({ url }) => void (streams += url.includes("/stream")));
  // The probe comes after 100 ms instead of 6 s.
  const { setInterval } = globalThis;
  const { timeout } = AbortSignal;
  t.mock.method(globalThis, "setInterval", (run, ms) => setInterval(run, ms === 6_000 ? 100 : ms));
  t.mock.method(AbortSignal, "timeout", (ms) => timeout(isHung ? 100 : ms));
  const { version } = await fp.put("hung");
  const frames = collect(t, (signal) =>
    new Fastpaca([hanging.url, healthy.url], KEY).follow("hung", version, { signal }),
  );
  await fp.append("hung", user("Hello"));
  await sleep(500);
  assert.equal(streams, 0);
  isHung = true;
  await until(() => frames.some(({ type }) => type === "event"));
});

test("a resumed stream moves to another node without losing or repeating a chunk", async (t) => {
  const relay = await proxy(t, () => undefined);
  const chat = fp.conversation("resumed", { format: "ai-sdk" });
  await chat.append(user("Count"));
  const chunks = [
    { type: "start", messageId: "m" },
    { type: "data-a", data: 1 },
    { type: "data-b", data: 2 },
    { type: "finish" },
  ];
  const fed = model(...chunks.slice(0, 2));
  await chat.reply(fed.stream);
  const response = await resume(new Fastpaca([relay.url, fp.url], KEY), chat.id);
  relay.cut();
  fed.end(...chunks.slice(2));
  assert.equal(
    await response.text(),
    [...chunks.map((chunk) => JSON.stringify(chunk)), "[DONE]"].map((data) => `data: ${data}\n\n`).join(""),
  );
});

for (const seconds of [0, 20]) {
  test(`a reply survives a restart of its only node after ${seconds} seconds`, async (t) => {
    const only = node(t, await freePort());
    await only.start();
    await assertSurvives(t, only.url, async (say) => {
      await only.kill();
      say();
      await sleep(1000 * seconds);
      await only.start();
    });
  });
}

test("a reply survives the loss of its writer's node in a cluster", async (t) => {
  const ports = [await freePort(), await freePort(), await freePort()];
  const cluster = {
    FASTPACA_CLUSTER_SEED: ports.map((port) => `127.0.0.1:${port}`).join(),
    FASTPACA_CLUSTER_SECRET: "the-secret-of-the-tests",
  };
  const nodes = ports.map((port) => node(t, port, { ...cluster, FASTPACA_NODE_NAME: `node-${port}` }));
  await Promise.all(nodes.map(({ start }) => start()));
  await assertSurvives(
    t,
    nodes.map(({ url }) => url),
    (say) => nodes[0].kill().then(say),
  );
});

test("the result of a tool waits out an outage that other requests give up on", async (t) => {
  const server = node(t, await freePort());
  await server.start();
  const client = new Fastpaca(server.url, KEY);
  const pause = new Pause();
  // So long a result is counted before the next step, which takes a request.
  const app = new App([calls("look"), says("Paid.")], { client: () => client, context: 8_000 });
  app.tools.look.execute = () => pause.wait().then(() => (app.ran.push("look"), "receipt ".repeat(1_000)));
  const message = { id: "pay", role: "user", parts: [{ type: "text", text: "Pay" }] };
  const response = await app.post({ id: app.id, message });
  const call = { type: "function_call", call_id: "c", name: "pay", arguments: "{}" };
  const result = { type: "function_call_output", call_id: "c", output: "receipt" };
  const [appended, synced] = ["appended", "synced"].map((id) =>
    client.conversation(id, { format: "openai-responses" }),
  );
  for (const chat of [appended, synced]) await chat.append(user("Pay"), call);
  await pause.reached;

  await server.kill();
  pause.release();
  const writes = Promise.all([response.text(), appended.append(result), synced.sync([user("Pay"), call, result])]);
  await assert.rejects(client.get(app.id));
  await sleep(1000 * Number(process.env.OUTAGE_SECONDS ?? 4));
  await server.start();
  await writes;
  for (const chat of [appended, synced]) assert.deepEqual((await chat.messages()).at(-1), result);
  assert.match(JSON.stringify((await history(client, app.id)).messages), /receipt.*Paid\./);
  assert.deepEqual(app.ran, ["look"]);
});
