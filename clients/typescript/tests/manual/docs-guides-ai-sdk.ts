import assert from "node:assert/strict";

import { isStepCount, tool } from "ai";
import { renderToString } from "react-dom/server";
import { z } from "zod";

import { anthropic, requests } from "./providers.js";

const model = anthropic("claude-sonnet-5-5");
const tools = { stock: tool({ inputSchema: z.object({ sku: z.string() }), needsApproval: true, execute: () => 7 }) };
let signedIn = "42";
const currentUser = async () => signedIn;

// Next.js
type Context = { params: Promise<{ id: string }> };
const jobs: Promise<void>[] = [];
const after = (job: Promise<void>) => jobs.push(job);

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

signedIn = "43";
for (const response of [
  await post({ id, messages: [asks("Whose?")] }),
  await post({ id, messages: [asks("Whose?")], trigger: "queue-message" }),
  await GET(request("GET"), context),
  await GET(new Request(`http://localhost/api/chat/${id}?last=`), context),
  await DELETE(request("DELETE"), context),
])
  assert.deepEqual([response.status, await response.text()], [403, "not_owner"]);
await assert.rejects(Page(context), { code: "not_owner" });

await fp
  .conversation("chat-2", { owned_by: { user: signedIn } })
  .append({ role: "user", content: "I ordered QZ4711." });
const body = { id: "chat-3", messages: [asks("What did I order?")] };
const { request: call, save, done } = await begin(body);
save(() =>
  toUIMessageStream(streamText({ model, ...call, activeTools: ["recall_other_chats"], stopWhen: isStepCount(2) })),
);
await done;
assert.match(JSON.stringify(requests.at(-1)), /QZ4711/);
const { messages } = await history(fp, body.id);
const { output } = messages[1].parts.find(isToolUIPart);
const sources = await fp.conversation(body.id, { others: { user: signedIn } }).sources(output);
assert.deepEqual(sources, [{ conversation: "chat-2", seq: 1 }]);
