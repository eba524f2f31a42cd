import assert from "node:assert/strict";

import { createElement } from "react";
import { renderToString } from "react-dom/server";

import { anthropic } from "./providers.js";

const model = anthropic("claude-sonnet-5-5");
let signedIn = "ana";
const isOwner = async (chat: string) => chat === `of-${signedIn}`;

const table: { chat: string; id: string; status: string; message?: UIMessage }[] = [];
const db = {
  rows: async (chat: string) => table.filter((row) => row.chat === chat),
  pendingIds: async (chat: string) =>
    table.filter((row) => row.chat === chat && row.status === "pending").map(({ id }) => id),
  insert: async (chat: string, message: UIMessage) => table.push({ chat, id: message.id, status: "sent", message }),
  insertPending: async (chat: string, id: string) => table.push({ chat, id, status: "pending" }),
  fill: async (id: string, message: UIMessage | undefined, status: string) =>
    Object.assign(table.find((row) => row.id === id && row.status === "pending") ?? {}, { message, status }),
};

// Next.js
const jobs: Promise<void>[] = [];
const after = (job: Promise<void>) => jobs.push(job);

// The page's examples.

const call = (route: typeof GET, id: string, stream = "", init = {}) =>
  route(new Request(`http://localhost/api/chat/${id}?stream=${stream}`, init), { params: Promise.resolve({ id }) });
const message = { id: "u1", role: "user", parts: [{ type: "text", text: "How many?" }] };
const post = { method: "POST", body: JSON.stringify({ messages: [message] }) };

const streamed = await (await call(POST, "of-ana", "", post)).text();
await Promise.all(jobs);
const { messages, pending } = await load("of-ana");
const [, { id, status }] = table;
assert.deepEqual([messages.map((message) => message.id), pending, status], [["u1", id], undefined, "completed"]);
assert.equal(await (await call(GET, "of-ana", id)).text(), streamed);
const Count = () => useResumableChat("of-ana", messages, pending).messages.length;
assert.equal(renderToString(createElement(Count)), "2");

// Another user knows the ID of an open stream.
await db.insertPending("of-ana", "open");
const { done } = await streams.start("of-ana", "open", () => new ReadableStream());
signedIn = "ben";
for (const route of [POST, GET, DELETE]) assert.equal((await call(route, "of-ana", "open", post)).status, 404);
for (const route of [GET, DELETE]) assert.equal((await call(route, "of-ben", "open")).status, 204);
assert.equal((await load("of-ana")).pending, "open");
signedIn = "ana";
await call(DELETE, "of-ana");
assert.equal(table[2].status, "stopped");
await done;

// A stop during a tool leaves a call without a result, which must not fail the next turn.
const toolCall = { type: "tool-input-available", toolCallId: "1", toolName: "count", input: {} };
await db.insertPending("of-ana", "tool");
const running = new ReadableStream({ start: (stream) => stream.enqueue(toolCall) });
await streams.start("of-ana", "tool", () => running);
for await (const bytes of (await call(GET, "of-ana", "tool")).body!)
  if (Buffer.from(bytes).includes(toolCall.type)) break;
const next = { method: "POST", body: JSON.stringify({ messages: [{ ...message, id: "u2" }] }) };
await (await call(POST, "of-ana", "", next)).text();
await Promise.all(jobs);
assert.match(JSON.stringify(table[3]), /"stopped".*"input-available"/);
assert.equal(table[5].status, "completed");

// A process that dies before `start` leaves a pending row, which must not hide the next stream.
for (const id of ["never begun", "newest"]) await db.insertPending("of-ana", id);
assert.equal((await load("of-ana")).pending, "newest");
