import assert from "node:assert/strict";

import { Fastpaca } from "fastpaca";
import { type ServeOptions } from "fastpaca/ai-sdk";

import { anthropic, REPLY } from "./providers.js";

const fp = new Fastpaca();
const model = anthropic("claude-sonnet-5-5");
const tools = {};

// A chat whose reply has two versions.
const id = "chat-1";
const branch = 2;
const seq = 2;
const messageId = "first";
const said = (id: string, role: string) => ({ id, role, parts: [{ type: "text", text: id }] });
const seeded = fp.conversation(id, { format: "ai-sdk" });
await seeded.append(said("question", "user"), said("first", "assistant"));
await seeded.append([said("second", "assistant")], { rewind_to: 1 });
await fp.put("chat-2");

// The page's examples.

// The page names `branches` as a `load`.
void ({ load: branches } satisfies ServeOptions);

const [first, reply] = (await history(fp, "chat-2")).messages;
assert.deepEqual([queued, first, reply.parts.at(-1).text], [undefined, message, REPLY]);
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
assert.deepEqual((await history(fp, id)).details.first.metadata, { rating: "good" });
