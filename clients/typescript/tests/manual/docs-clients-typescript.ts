import assert from "node:assert/strict";

import { Fastpaca, highlight, type LogEvent, Refused } from "fastpaca";

import { secret, url } from "./manual/reader.js";
import { REPLY } from "./providers.js";

const messages = [{ role: "user", content: "Is A-19 in stock?" }];
const edited = [{ role: "user", content: "Is B-20 in stock?" }];

// A user's chat, whose reply has two versions.
const userId = "42";
const id = "users/42/chat-1";
const branch = 2;
const seq = 1;
const backend = new Fastpaca(url, secret, { keyName: "web" });
const seeded = backend.conversation(id, { metadata: { user: userId, tags: ["work", "urgent"] } });
await seeded.append({ role: "user", content: "I want a refund." }, { role: "assistant", content: "Done." });
await seeded.append([{ role: "assistant", content: "No." }], { rewind_to: 1 });

// Its page, which closes once it has shown something.
const fetch = async (_: string) => new Response(await seeded.token(userId));
const page = new AbortController();
const { signal } = page;
const shown: unknown[] = [];
function render(events: LogEvent | readonly LogEvent[], _replies?: unknown) {
  shown.push([events].flat().map(({ parts }) => parts[0].text));
  page.abort();
}

// The page's examples.

assert.match(JSON.stringify(await backend.conversation("chat-2").messages()), new RegExp(`B-20.*${REPLY}`));
assert.deepEqual(shown, [["I want a refund.", "No."], ["I want a refund."], ["Done."]]);
assert.deepEqual(
  (await seeded.messages()).map(({ metadata }) => metadata.rating),
  ["good", undefined],
);
