import assert from "node:assert/strict";

import { tool } from "ai";
import { renderToString } from "react-dom/server";
import { z } from "zod";

import { anthropic, requests } from "./providers.js";

const model = anthropic("claude-sonnet-5-5");
const tools = { stock: tool({ inputSchema: z.object({ sku: z.string() }), needsApproval: true, execute: () => 7 }) };
let signedIn: string | undefined = "42";
const currentUser = async () => signedIn;

// Next.js
type Context = { params: Promise<{ id: string }> };
const jobs: Promise<void>[] = [];
const after = (job: Promise<void>) => jobs.push(job);
function redirect(path: string): never {
  throw new Error(`redirect to ${path}`);
}
function notFound(): never {
  throw new Error("not found");
}

// The page's examples.

const id = "chat-1";
const context = { params: Promise.resolve({ id }) };
const post = (body: object) =>
  POST(new Request("http://localhost/api/chat", { method: "POST", body: JSON.stringify(body) }));
const asks = (text: string) => ({ id: text, role: "user", parts: [{ type: "text", text }] });

await (await post({ id, messages: [asks("How many?")] })).text();
await Promise.all(jobs);
await post({ id, messages: [asks("Well?")], trigger: "queue-message" });
assert.match(renderToString(await Page(context)), /How many\?.*Approve.*A-19.*Queued: .*Well\?/);

const request = (method: string) => new Request(`http://localhost/api/chat/${id}`, { method });
assert.equal((await (await GET(request("GET"), context)).json()).stored.messages.length, 2);
assert.deepEqual(await (await DELETE(request("DELETE"), context)).json(), { stopped: 0 });

assert.match(renderToString(await Chats({ user: "42" })), /href="\/chat\/chat-1"/);
assert.doesNotMatch(renderToString(await Chats({ user: "43" })), /href/);

for (const [user, status, thrown] of [
  [undefined, 401, /login/],
  ["43", 404, /not found/],
] as const) {
  signedIn = user;
  for (const response of [
    await post({ id, messages: [asks("Whose?")] }),
    await post({ id, messages: [asks("Whose?")], trigger: "queue-message" }),
    await GET(request("GET"), context),
    await GET(new Request(`http://localhost/api/chat/${id}?last=`), context),
    await GET(new Request(`http://localhost/api/chat/${id}?before=3`), context),
    await GET(new Request(`http://localhost/api/chat/${id}?streaming=`), context),
    await DELETE(request("DELETE"), context),
  ])
    assert.equal(response.status, status);
  await assert.rejects(Page(context), thrown);
}

await assert.rejects(clearChat(id), { code: "not_owner" });
signedIn = "42";
await clearChat(id);
assert.doesNotMatch(renderToString(await Page(context)), /How many|Well/);

const others = { user: "43" };
await fp.conversation("chat-2", { owned_by: others }).append({ role: "user", content: "I ordered QZ4711." });
const body = { id: "chat-3", messages: [asks("What did I order?")] };
const { request: call, save, done } = await begin(body, others);
save(() =>
  toUIMessageStream(streamText({ model, ...call, activeTools: ["recall_other_chats"], stopWhen: isStepCount(2) })),
);
await done;
assert.match(JSON.stringify(requests.at(-1)), /QZ4711/);
const { messages } = await history(fp, body.id);
const { output } = messages[1].parts.find(isToolUIPart);
const sources = await fp.conversation(body.id, { others }).sources(output);
assert.deepEqual(sources, [{ conversation: "chat-2", seq: 1 }]);
