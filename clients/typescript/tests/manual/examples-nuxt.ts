import assert from "node:assert/strict";
import { EventEmitter } from "node:events";

import { anthropic } from "./providers.js";

const model = anthropic("claude-sonnet-5-5");
const tools = {};

// Nuxt
type H3Event = {
  request: Request;
  method: string;
  node: { res: EventEmitter };
  id: string;
  user: string | undefined;
  waitUntil(job: Promise<void>): void;
};
type Handler = (event: H3Event) => Promise<Response>;
const handlers: Handler[] = [];
const defineEventHandler = (handler: Handler) => handlers.push(handler);
const getRouterParam = (event: H3Event, _name: "id", _options: { decode: boolean }) => event.id;
const readBody = (event: H3Event): Promise<any> => event.request.json();
const getRequestURL = (event: H3Event) => event.request.url;
const currentUser = async (event: H3Event) => event.user;

// The page's examples.

const [post, serve, load, list, name, clear] = handlers;
const id = "chat-1";
const jobs: Promise<void>[] = [];
const body = JSON.stringify({ id, messages: [{ id: "m1", role: "user", parts: [{ type: "text", text: "Hello" }] }] });

function call(handler: Handler, user: string | undefined): Promise<Response> {
  const request = new Request(`http://localhost/api/chat/${id}`, handler === post ? { method: "POST", body } : {});
  const node = { res: new EventEmitter() };
  return handler({ request, method: request.method, node, id, user, waitUntil: (job) => void jobs.push(job) });
}
const read = async (handler: Handler, user = "42"): Promise<any> => (await call(handler, user)).json();

assert.match(await (await call(post, "42")).text(), /text-delta/);
await Promise.all(jobs);
for (const handler of [serve, load]) assert.equal((await read(handler)).stored.messages.length, 2);
assert.deepEqual([await read(name), await read(name)], [true, false]);
assert.notEqual((await read(list))[0].title, "New chat");

assert.deepEqual(await read(list, "43"), []);
for (const handler of [post, serve, load, name, clear])
  assert.deepEqual([(await call(handler, undefined)).status, (await call(handler, "43")).status], [401, 404]);

await call(clear, "42");
assert.equal(await read(name), false);
assert.deepEqual([(await read(load)).stored.messages, await read(list)], [[], [{ id, title: "New chat" }]]);
assert.equal((await fp.get(id)).policy?.strategy, "auto");
