import assert from "node:assert/strict";

import { setTracingDisabled, tool as agentTool } from "@openai/agents";
import { AIMessage, createMiddleware, tool as langchainTool } from "langchain";
import { z } from "zod";

import { REPLY, requests } from "./providers.js";

setTracingDisabled(true);
process.env.LANGSMITH_TRACING = "false";
const stock = { name: "stock", description: "How many are left" };
const schema = z.object({ sku: z.string() });
const langchainTools = [langchainTool(() => "7", { ...stock, schema })];
const agentTools = [agentTool({ ...stock, parameters: schema, execute: () => "7" })];

// The guards act while `isGuarding` is set.
let isGuarding = false;
const masks = createMiddleware({
  name: "masks",
  afterModel: ({ messages }) =>
    isGuarding ? { messages: [new AIMessage({ id: String(messages.at(-1)?.id), content: "REDACTED" })] } : undefined,
});
const middleware = [masks];
const outputGuardrails = [{ name: "counts", execute: async () => ({ tripwireTriggered: isGuarding, outputInfo: {} }) }];

// The page's examples.

for (const id of ["langchain-1", "agents-1"]) {
  const stored = await fp.conversation(id, options).messages();
  const kinds = stored.map(({ role, type }) => role ?? type);
  assert.deepEqual(kinds, ["user", "function_call", "function_call_output", "assistant", "user", "assistant"]);
  assert.equal(stored.at(-1).content[0].text, REPLY);
}
assert.deepEqual(
  requests.map(({ instructions, input }) => [instructions, input.length]),
  [1, 3, 5, 1, 3, 5].map((length) => ["Be brief.", length]),
);
await assert.rejects(fp.conversation("agents-2", options).sync(history), { status: 400, message: /callId/ });

// What the provider responds to the next calls, in place of a reply.
const failures: number[] = [];
const { fetch: send } = globalThis;
globalThis.fetch = async (target, init) => {
  const status = String(target).endsWith("/responses") ? failures.shift() : undefined;
  if (status === undefined) return send(target, init);
  return Response.json({ error: { message: `Failure ${status}` } }, { status, headers: { "x-should-retry": "false" } });
};
const wordsOf = (list: object[]) => JSON.stringify(list).match(/FAILED|BLOCKED|Again|Seven|REDACTED/g);

for (const [handle, tell] of [
  [chat, ask],
  [shop, say],
] as const) {
  // A failed run blocks nothing, and its message is gone as it is from the framework's history.
  for (const status of [401, 402]) {
    failures.push(status);
    await assert.rejects(tell("FAILED"), /Failure 40/);
  }
  await tell("Again");
  assert.deepEqual(wordsOf(requests.at(-1).input), ["Seven", "Seven", "Again"]);
  // A rejected request gets the fallback.
  failures.push(400);
  await tell("Again");
  assert.deepEqual([failures, wordsOf(await handle.messages())?.length], [[], 6]);
}

isGuarding = true;
await ask("Well?");
assert.equal(wordsOf(await chat.messages())?.at(-1), "REDACTED");
await assert.rejects(say("BLOCKED"), /guardrail/);
assert.equal(wordsOf(await shop.messages())?.length, 6);
isGuarding = false;

// A streamed run is stored with the next call.
const streamed = await run(agent, [...history, { role: "user", content: "Again" }], { stream: true });
await streamed.completed;
history = streamed.history;
await say("Thanks");
assert.deepEqual(wordsOf(await shop.messages())?.slice(6), ["Again", "Seven", "Seven"]);
