// The cost of a turn with one tool in a long chat: the AI SDK adapter against the store that the SDK documents, a JSON file
// for each chat. Linux only.
//
//     PATH=$(.ci/install/npm-packages); tsc --project clients/typescript; node benches/ai-sdk.mjs target/release/fastpaca [MESSAGES...]
//
// In both, the page sends only its new message, the model gets the whole chat, and the turn is synced to disk. The file
// is written only when the reply has ended. The SDK's guide validates what it loads from there, so the cheaper setup without
// that is measured too. The model responds instantly. A slow one adds a request for each 200 ms of text.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";

import { turn } from "../clients/typescript/dist/ai-sdk.js";
import { embedded } from "../clients/typescript/dist/embedded.js";
import { Fastpaca } from "../clients/typescript/dist/index.js";
import * as ai from "../clients/typescript/node_modules/ai/dist/index.js";

/** Node compiles in other threads for the first hundred turns or so, which a running server has behind it. */
const WARM_UP_ROUNDS = 10;
const ROUNDS = 5;
const TURNS = 10;
const KEY = "the-key-of-the-benchmark";
const TEXT =
  "the order arrived late because our warehouse moved so could you please check whether a refund was issued ".repeat(4);
const [binary, ...sizes] = process.argv.slice(2);

const message = (role, text) => ({ id: crypto.randomUUID(), role, parts: [{ type: "text", text }] });
const finish = (unified) => ({
  type: "finish",
  finishReason: { unified },
  usage: { inputTokens: {}, outputTokens: {} },
});
const tools = {
  order: ai.tool({ inputSchema: ai.jsonSchema({ type: "object" }), execute: () => ({ status: "refunded" }) }),
};
const instructions = "Be brief.";
/** How many messages the model got in its last call. */
let prompted;
const model = {
  specificationVersion: "v4",
  provider: "bench",
  modelId: "bench",
  supportedUrls: {},
  async doStream({ prompt }) {
    prompted = prompt.length;
    const words = TEXT.split(/(?<= )/).map((delta) => ({ type: "text-delta", id: "0", delta }));
    const parts =
      prompt.at(-1).role === "user"
        ? [{ type: "tool-call", toolCallId: crypto.randomUUID(), toolName: "order", input: "{}" }, finish("tool-calls")]
        : [{ type: "text-start", id: "0" }, ...words, { type: "text-end", id: "0" }, finish("stop")];
    return { stream: ReadableStream.from(parts) };
  },
};
const streamed = (call, options) =>
  ai.toUIMessageStream({ stream: ai.streamText({ model, stopWhen: ai.isStepCount(2), ...call }).stream, ...options });
const respond = (stream) => ai.createUIMessageStreamResponse({ stream }).text();

async function withFile(file, validates) {
  const loaded = [...JSON.parse(await readFile(file, "utf8")), message("user", TEXT)];
  const messages = validates ? await ai.validateUIMessages({ messages: loaded, tools }) : loaded;
  const onEnd = (ended) => writeFile(file, JSON.stringify(ended.messages), { flush: true });
  const call = { instructions, tools, messages: await ai.convertToModelMessages(messages) };
  await respond(streamed(call, { originalMessages: messages, generateMessageId: ai.generateId, onEnd }));
}

async function withFastpaca(client, id) {
  const { request, save, done } = await turn(
    client,
    { id, message: message("user", TEXT) },
    { model, instructions, tools, context_tokens: 10_000_000 },
  );
  await respond(save(() => streamed(request)));
  await done;
}

const dir = await mkdtemp(join(tmpdir(), "fastpaca-bench-"));
const fp = await embedded(undefined, { binary: resolve(binary), settings: { api_key: KEY } });
const server = execFileSync("pgrep", ["--parent", process.pid], { encoding: "utf8" }).split("\n")[0];
const sent = { requests: 0, bytes: 0 };
const { fetch } = globalThis;
globalThis.fetch = async (...request) => {
  sent.requests++;
  const response = await fetch(...request);
  sent.bytes += Number(response.headers.get("content-length"));
  return response;
};

async function counters() {
  const { user, system } = process.cpuUsage();
  // The user and system time, in ticks of 10 ms.
  const ticks = (await readFile(`/proc/${server}/stat`, "utf8")).split(") ")[1].split(" ").slice(11, 13);
  return { client: (user + system) / 1_000, server: 10 * (Number(ticks[0]) + Number(ticks[1])), ...sent };
}

for (const size of sizes.length > 0 ? sizes.map(Number) : [1_000]) {
  const history = Array.from({ length: size }, (_, at) => message(at % 2 ? "assistant" : "user", `${at} ${TEXT}`));
  const stores = {
    "JSON file": (id) => withFile(join(dir, id), true),
    "JSON file, not validated": (id) => withFile(join(dir, id), false),
    "Fastpaca, same process": (id) => withFastpaca(fp, id),
    "Fastpaca, another process": (id) => withFastpaca(new Fastpaca(fp.url, KEY), id),
  };
  const totals = {};
  for (let round = -WARM_UP_ROUNDS; round < ROUNDS; round++) {
    for (const [name, run] of Object.entries(stores)) {
      const id = crypto.randomUUID();
      await writeFile(join(dir, id), JSON.stringify(history));
      await fp.sync(id, history, { format: "ai-sdk", create: { policy: "auto", token_budget: 10_000_000 } });
      await run(id);
      const before = await counters();
      for (let turns = 0; turns < TURNS; turns++) await run(id);
      const after = await counters();
      assert.equal(prompted, size + 4 * (TURNS + 1));
      const total = (totals[name] ??= { client: 0, server: 0, requests: 0, bytes: 0 });
      if (round >= 0) for (const field in total) total[field] += (after[field] - before[field]) / (ROUNDS * TURNS);
    }
  }
  const cpu = (name) => totals[name].client + (name.startsWith("JSON file") ? 0 : totals[name].server);
  const rounded = (value) => Number(value.toFixed(2));
  console.log(`${size} messages`);
  console.table(
    Object.fromEntries(
      Object.entries(totals).map(([name, { client, requests, bytes }]) => [
        name,
        {
          "client ms": rounded(client),
          "server ms": rounded(cpu(name) - client),
          ratio: rounded(cpu(name) / cpu("JSON file")),
          requests: rounded(requests),
          "KB read": rounded(bytes / 1_000),
        },
      ]),
    ),
  );
}
await fp.close();
await rm(dir, { recursive: true });
