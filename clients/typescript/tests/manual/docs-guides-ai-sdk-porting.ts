import assert from "node:assert/strict";

import { Fastpaca } from "fastpaca";

import { secret, url } from "./manual/reader.js";
import { anthropic, REPLY } from "./providers.js";

const fp = new Fastpaca(url, secret, { keyName: "web" });
const model = anthropic("claude-sonnet-5-5");
const jobs: Promise<void>[] = [];
const after = (job: Promise<void>) => jobs.push(job);

// The page's examples.

const id = "chat-1";
const asks = { id: "question", role: "user", parts: [{ type: "text", text: "How many?" }] };
const posted = { id, messages: [asks], trigger: "submit-message", seen: ["question"], fastpaca_requester: "token" };
assert.deepEqual(bodySchema.parse(posted), posted);
assert.match(await (await reply(bodySchema.parse(posted), { user: "42" })).text(), /data-progress/);
await Promise.all(jobs);

const { messages } = await history(fp, id);
await fp.patchEvent(id, messages[1].id, { rating: "bad" });
assert.match(JSON.stringify(await history(fp, id)), /data-progress.*rating/);
const shown = await publicHistory(id);
assert.deepEqual(
  shown.messages.map(({ parts }) => parts.at(-1).text),
  ["How many?", REPLY],
);
assert.doesNotMatch(JSON.stringify(shown), /rating|tool-stock|data-progress/);

await fp.put("chat-2", { metadata: { user: "43" } });
await moveChats("42", "44");
await assert.rejects(history(fp, id, { owned_by: { user: "42" } }), { code: "not_owner" });
await eraseChats("44");
await assert.rejects(fp.get(id), { status: 404 });
assert.equal((await fp.get("chat-2")).metadata.user, "43");
