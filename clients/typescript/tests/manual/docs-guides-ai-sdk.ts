import assert from "node:assert/strict";

import { tool } from "ai";
import { createElement } from "react";
import { renderToString } from "react-dom/server";
import { z } from "zod";

import { anthropic, REPLY } from "./providers.js";

const model = anthropic("claude-sonnet-5-5");
const tools = { stock: tool({ inputSchema: z.object({ sku: z.string() }), execute: () => 7 }) };
const requireOwner = async (_: Request, _id: string) => "42";

// Next.js
type Context = { params: Promise<{ id: string }> };
const jobs: Promise<void>[] = [];
const after = (job: Promise<void>) => jobs.push(job);

// A chat whose reply has two versions.
const id = "chat-1";
const branch = 2;
const seq = 2;
const messageId = "first";
const said = (id: string, role: string) => ({ id, role, parts: [{ type: "text", text: id }] });
const seeded = new Fastpaca().conversation(id, { format: "ai-sdk" });
await seeded.append(said("question", "user"), said("first", "assistant"));
await seeded.append([said("second", "assistant")], { rewind_to: 1 });
await new Fastpaca().put("chat-2");

// The page's examples.

assert.deepEqual([queued, (await history(fp, "chat-2")).messages], [undefined, [message]]);
assert.deepEqual(
  [messages.map(({ id }) => id), details.first.versions],
  [
    ["question", "first"],
    [2, 3],
  ],
);
assert.deepEqual(
  tree.messages.map(({ parentId }) => parentId),
  [null, "question", "question"],
);

const statuses: number[] = [];
const { fetch: send } = globalThis;
globalThis.fetch = async (path, init) => {
  if (!String(path).startsWith("/api/chat")) return send(path, init);
  const request = new Request(`http://localhost${path}`, init);
  const response = await { GET, POST, DELETE }[request.method]!(request, { params: Promise.resolve({ id }) });
  statuses.push(response.status);
  return response;
};

const loaded = await history(fp, id);
let page!: ReturnType<typeof useStoredChat>;
renderToString(createElement(() => ((page = useStoredChat(id, loaded.messages, loaded.version)), null)));
await page.resumeStream();
// The model calls the tool, and reports its result after the next message.
for (const text of ["How many?", "Well?"]) await page.sendMessage({ text });
await Promise.all(jobs);
await page.stop();
assert.deepEqual(statuses, [204, 200, 200, 200]);
const stored = await history(fp, id);
assert.deepEqual(
  [stored.messages.length, stored.messages.at(-1).parts.at(-1).text, stored.details.first.metadata],
  [6, REPLY, { rating: "good" }],
);

await Promise.all([replyToQueue("chat-2"), replyToQueue("chat-2")]);
await Promise.all(jobs);
assert.deepEqual([statuses.slice(-2).sort(), (await history(fp, "chat-2")).messages.length], [[200, 409], 2]);
