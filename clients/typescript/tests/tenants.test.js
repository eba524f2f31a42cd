// No user reaches another's conversation, and no write is lost at a gateway.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";

import { Fastpaca } from "fastpaca";
import * as adapter from "fastpaca/ai-sdk";

import { all, assistant, fp, KEY, user } from "./support.js";

const format = "openai-chat";
const NOT_OWNER = { status: 403, code: "not_owner" };

async function gateway(t, respond) {
  const server = createServer(respond);
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => (server.close(), server.closeAllConnections()));
  return `http://127.0.0.1:${server.address().port}`;
}

test("a writer that stores the first message during the check does not fail the owner", async (t) => {
  const options = { format, owned_by: { user: "ana" } };
  await fp.conversation("raced", options).append(user("First"));
  const append = (owned_by) => {
    const missing = async () => Response.json({ error: "not_found", message: "Not found" }, { status: 404 });
    const stale = t.mock.method(globalThis, "fetch", missing, { times: 1 });
    const appended = fp.conversation("raced", { format, owned_by }).append(user("Second"));
    return appended.finally(() => assert.equal(stale.mock.callCount(), 1));
  };
  await assert.rejects(append({ user: "ben" }), NOT_OWNER);
  assert.equal((await append(options.owned_by)).seq, 2);
});

test("a missing value is rejected before anything is sent", async (t) => {
  const fetch = t.mock.method(globalThis, "fetch");
  for (const id of [undefined, null, NaN, false, Promise.resolve("a"), {}, () => "a"]) {
    assert.throws(() => fp.conversation(id), TypeError);
    for (const call of [fp.append(id, user("Hello")), fp.fork("a", id), fp.token("ana", { conversation: id })])
      await assert.rejects(call, TypeError);
  }
  for (const filter of ["metadata", "metadata_contains", "not_metadata"])
    await assert.rejects(fp.search("word", { [filter]: { user: undefined } }), /"user" is undefined/);
  await assert.rejects(fp.conversationPage({ prefix: null }), TypeError);
  assert.equal(fetch.mock.callCount(), 0);
});

test("numbers are IDs, and null is a value of a filter", async () => {
  const chat = fp.conversation(42, { format, metadata: { folder: null, tags: ["a"] } });
  await chat.append(user("Hello"), assistant("Hi"));
  await chat.remove(2);
  assert.deepEqual(await (await chat.fork(43n)).messages(), [user("Hello")]);
  const found = await all(fp.conversations({ prefix: undefined, metadata: { folder: null, tags: [] } }));
  assert.deepEqual(
    found.map(({ id }) => id),
    ["42", "43"],
  );
});

test("a share token needs its version, and warns of an empty fingerprint", async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  const chat = new Fastpaca(fp.url, KEY, { keyName: "key" }).conversation("shared");
  await chat.token("ana");
  await chat.token("ana", { at_version: 0, fingerprint: "f" });
  for (const at_version of [undefined, null, ""]) await assert.rejects(chat.token("ana", { at_version }), TypeError);
  await chat.token("ana", { at_version: 0, fingerprint: "" });
  assert.equal(warn.mock.callCount(), 1);
  assert.match(warn.mock.calls[0].arguments[0], /no value for fingerprint/);
});

test("a misspelt option is rejected before anything is sent", async (t) => {
  const fetch = t.mock.method(globalThis, "fetch");
  const body = { id: "a", message: { id: "m", role: "user", parts: [{ type: "text", text: "Hello" }] } };
  for (const call of [
    (options) => fp.conversation("a", options),
    (options) => all(fp.conversations(options)),
    (options) => fp.search("word", options),
    (options) => fp.watchConversations(options).next(),
    (options) => adapter.turn(fp, body, options),
    (options) => adapter.enqueue(fp, body, options),
    (options) => adapter.history(fp, "a", options),
    (options) => adapter.branches(fp, "a", options),
    (options) => adapter.resume(fp, "a", 0, "", options),
    (options) => adapter.serveChat(fp, "a", new Request("http://localhost"), options),
    (options) => adapter.recallTool(fp, "a", options),
    (options) => adapter.recallOthersTool(fp, "a", { others: { user: "ben" }, ...options }),
  ]) {
    await assert.rejects(async () => call({ ownedBy: { user: "ben" } }), /`ownedBy`: did you mean `owned_by`/);
    await assert.rejects(async () => call({ owner: undefined }), /unknown option `owner`/);
  }
  assert.equal(fetch.mock.callCount(), 0);
});

test("a listing with an owner has the conversations that a handle could open", async () => {
  const owners = ["42", 42, ["42"], ["42", "43"], { id: "42" }, true];
  for (const [at, user] of owners.entries()) await fp.put(`owners/${at}`, { metadata: { user } });
  const listed = (user) => all(fp.conversations({ prefix: "owners/", owned_by: { user } }));
  for (const [at, user] of owners.entries())
    assert.deepEqual(
      (await listed(user)).map(({ id }) => id),
      [`owners/${at}`],
    );
  await assert.rejects(listed(undefined), TypeError);
});

test("only the owner reaches a conversation", async () => {
  const own = fp.conversation("general", { format, owned_by: { user: "ana" }, metadata: { title: "Lockers" } });
  assert.deepEqual(await own.messages(), []);
  await own.append(user("Code 5150"));
  const before = await own.get();
  assert.deepEqual(before.metadata, { title: "Lockers", user: "ana" });

  const [other, mine] = ["general", "mine"].map((id) => fp.conversation(id, { format, owned_by: { user: "ben" } }));
  await mine.append(user("Hello"));
  for (const call of [
    () => other.append([user("Hello")], { metadata: { user: "ben" } }),
    () => other.sync([user("Hello")], { rewind: true }),
    () => other.update({ metadata: { user: "ben" } }),
    () => other.recall({ query: "code" }),
    () => other.reply(() => ["Hi"], { format: "text" }),
    () => other.fork("copy", 1),
    async () => other.continueShared("mine", await mine.fingerprint()),
    () => mine.fork("general"),
    () => other.follow(0).next(),
    () => other.token("ben"),
    () => other.messages(),
    () => other.request(),
    () => other.erase(),
  ])
    await assert.rejects(call, NOT_OWNER, String(call));
  assert.deepEqual(await own.get(), before);
  assert.deepEqual((await (await own.fork("copy")).get()).metadata, before.metadata);
  await own.erase();
  await assert.rejects(own.append(user("Late")), { code: "erased" });
});

test("an owner is compared whole and never empty, and of two first writers one wins", async () => {
  await fp.put("group", { metadata: { members: ["ana", "ben"], id: 1 } });
  for (const owned_by of [{ members: "ana" }, { members: ["ana"] }, { id: "1" }, { user: "ana" }])
    await assert.rejects(fp.conversation("group", { owned_by }).get(), NOT_OWNER);
  await fp.conversation("group", { owned_by: { members: ["ana", "ben"] } }).get();
  for (const owned_by of [undefined, null, {}, "ana", ...[undefined, null, "", [], [null]].map((user) => ({ user }))])
    assert.throws(() => fp.conversation("group", { owned_by }), /owned_by/);

  const write = (name) => fp.conversation("contested", { owned_by: { user: name } }).append(user(name));
  await Promise.allSettled(["ana", "ben", "cleo"].map(write));
  const chat = fp.conversation("contested", { format });
  assert.deepEqual(await chat.messages(), [user((await chat.get()).metadata.user)]);
});

test("a write fails unless Fastpaca confirms it", async (t) => {
  let status, body;
  const url = await gateway(t, (_, response) =>
    response.writeHead(status, { location: fp.url.replace("//", "//ana:secret@") }).end(body),
  );
  const client = new Fastpaca(url.replace("//", "//ana:secret@"));
  for ([status, body] of [[200, ""], [200, "<html>"], [200, '{"ok":true}'], [204], [301], [302], [303], [404, "{}"]]) {
    const { message } = await client.append("lost", user("Hello")).then(assert.fail, (error) => error);
    assert.ok(message.includes(`${url}/v1/conversations/lost/events `) && !message.includes("secret"), message);
    assert.equal(message.includes(`redirects to ${fp.url}`), status > 300 && status < 400);
  }
});

test("a redirect that keeps the method is followed, without the key if it leaves the origin", async (t) => {
  const seen = [];
  const record = ({ method, headers }) => seen.push([method, headers.authorization]);
  const far = await gateway(t, (request, response) => (record(request), response.end('{"version":1}')));
  const near = await gateway(t, (request, response) => {
    record(request);
    response.writeHead(308, { location: request.url === "/moved" ? far : "/moved" }).end();
  });
  await new Fastpaca(near, "key").append("chat", user("Hello"));
  assert.deepEqual(seen, [
    ["POST", "Bearer key"],
    ["POST", "Bearer key"],
    ["POST", undefined],
  ]);
});

test("an error names the proxy that fetch takes from the environment", async (t) => {
  const client = new Fastpaca(await gateway(t, (_, response) => response.writeHead(403).end()));
  // Node has read its environment at its start, so the requests still go to the gateway.
  const environment = process.env;
  t.after(() => (process.env = environment));
  const said = (no_proxy) => {
    process.env = { NODE_USE_ENV_PROXY: "1", HTTP_PROXY: "http://ana:secret@proxy:3128", no_proxy };
    return client.get("chat").catch((error) => error.message);
  };
  assert.match(await said("example.org"), /the proxy proxy:3128\. To bypass it, add 127\.0\.0\.1 to NO_PROXY$/);
  assert.doesNotMatch(await said("example.org, 127.0.0.1"), /proxy/);
});
