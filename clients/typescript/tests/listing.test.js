// Watching a list of conversations.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { Fastpaca } from "fastpaca";
import { embedded } from "fastpaca/embedded";

import { collect, KEY, proxy, until, warnings } from "./support.js";

const fp = await embedded(undefined, { settings: { api_key: KEY, indexed_metadata: "user" } });
after(() => fp.close());

const titlesIn = (pages) => pages.map((page) => page.conversations.map(({ metadata }) => metadata.title));
const create = (user, title) => fp.put(`${user}/${title}`, { metadata: { user, title } });

test("a watch yields each new page once, through expired waits and a failover", async (t) => {
  const etags = [];
  let fate;
  const relay = await proxy(t, ({ headers }) => (etags.push(headers["if-none-match"]), fate), fp.url);
  const client = new Fastpaca([relay.url, fp.url], KEY);
  const pages = collect(t, (signal) => client.watchConversations({ metadata: { user: "a" }, wait: 1, signal }));
  await until(() => etags.length >= 3);
  assert.ok(etags[1] && etags[1] === etags[2]);
  await create("other", "Lima");
  await create("a", "Oslo");
  await until(() => pages.length === 2);
  fate = "down";
  relay.cut();
  await create("a", "Rome");
  await until(() => pages.length === 3);
  await fp.erase("a/Oslo");
  await until(() => pages.length === 4);
  assert.deepEqual(titlesIn(pages), [[], ["Oslo"], ["Rome", "Oslo"], ["Rome"]]);
});

test("only a watch with `onConnection` waits for its first page", async (t) => {
  let fate = "down";
  let requests = 0;
  const relay = await proxy(t, () => (requests++, fate), fp.url);
  const client = new Fastpaca(relay.url, KEY);
  t.mock.getter(client.http, "attemptsMax", () => 1);
  const metadata = { user: "offline" };
  await assert.rejects(client.watchConversations({ metadata }).next(), { status: 502 });
  const states = [];
  const onConnection = (isConnected) => states.push(isConnected);
  const pages = collect(t, (signal) => client.watchConversations({ metadata, onConnection, signal }));
  await until(() => requests > 2);
  fate = undefined;
  await until(() => pages.length === 1);
  fate = "down";
  relay.cut();
  await until(() => states.length === 3);
  fate = undefined;
  await until(() => states.length === 4);
  assert.deepEqual(states, [false, true, false, true]);
});

test("an abort ends a watch during its wait", { timeout: 30_000 }, async (t) => {
  const done = new AbortController();
  const relay = await proxy(t, ({ headers }) => headers["if-none-match"] && done.abort(), fp.url);
  const watch = new Fastpaca(relay.url, KEY).watchConversations({ metadata: { user: "b" }, signal: done.signal });
  assert.deepEqual(titlesIn(await Array.fromAsync(watch)), [[]]);
});

test("a watch rejects a filter that is not indexed or has no value", async () => {
  await assert.rejects(fp.watchConversations({ metadata: { team: "a" } }).next(), /FASTPACA_INDEXED_METADATA/);
  await assert.rejects(fp.watchConversations({ metadata: { user: undefined } }).next(), /"user" is undefined/);
});

test("a watch polls while the node has no stream left", async (t) => {
  const full = await embedded(undefined, { settings: { indexed_metadata: "user", stream_max_connections: 1 } });
  const watch = (user) => collect(t, (signal) => full.watchConversations({ metadata: { user }, signal }));
  const lists = [watch("a"), watch("b")];
  t.after(() => full.close());
  const statuses = [];
  const { fetch } = globalThis;
  t.mock.method(globalThis, "fetch", async (url, init) => {
    const response = await fetch(url, init);
    if (init.headers["if-none-match"]) statuses.push([new URL(url).searchParams.get("metadata.user"), response.status]);
    return response;
  });
  const rejectedUser = () => statuses.find(([, status]) => status === 503)?.[0];
  await until(rejectedUser);
  await full.put("chat", { metadata: { user: rejectedUser(), title: "Rome" } });
  await until(() => lists.flatMap(titlesIn).flat().includes("Rome"));
});

test("a server that cannot wait is polled slowly, without a warning", async (t) => {
  const warned = warnings(t);
  const { fetch } = globalThis;
  const polledAt = [];
  t.mock.method(globalThis, "fetch", async (url, init) => {
    if (!url.includes("wait=")) return fetch(url, init);
    if (polledAt.push(performance.now()) === 3) await create("c", "Rome");
    return new Response((await fetch(url, init)).body, { headers: { "fastpaca-ignored": "wait" } });
  });
  const beganAt = performance.now();
  const pages = collect(t, (signal) => fp.watchConversations({ metadata: { user: "c" }, signal }));
  await until(() => pages.length === 2);
  assert.deepEqual(titlesIn(pages), [[], ["Rome"]]);
  assert.ok(polledAt[2] - beganAt > 9_900);
  assert.equal(warned(), "");
});
