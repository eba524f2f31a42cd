import assert from "node:assert/strict";
import { mock } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { handoff, OpenAIResponsesModel, run, setTracingDisabled, tool as agentTool } from "@openai/agents";
import { removeAllTools } from "@openai/agents-core/extensions";
import { AIMessage, createMiddleware, tool as langchainTool } from "langchain";
import OpenAI from "openai";
import { z } from "zod";

import { BILL, REPLY, requests } from "./providers.js";

setTracingDisabled(true);
process.env.LANGSMITH_TRACING = "false";
const stock = { name: "stock", description: "How many are left" };
const schema = z.object({ sku: z.string() });
let duringTool = (): unknown => undefined;
const execute = async () => (await duringTool(), "7");
const langchainTools = [langchainTool(execute, { ...stock, schema })];
const agentTools = [agentTool({ ...stock, parameters: schema, execute })];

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
const history = [{ type: "function_call", callId: "call_1", name: "stock", arguments: "{}" }];
await assert.rejects(fp.conversation("agents-2", options).sync(history), { status: 400, message: /callId/ });
const [chat, shop] = ["langchain-1", "agents-1"].map((id) => fp.conversation(id, options));

// What the provider responds to the next calls, in place of a reply.
const failures: number[] = [];
const { fetch: send } = globalThis;
let isDown = false;
let duringCall = (): unknown => undefined;
globalThis.fetch = async (target, init) => {
  if (isDown && /\/(sync|events)(\?|$)/.test(String(target))) throw new TypeError("fetch failed");
  if (String(target).endsWith("/responses")) await duringCall();
  const status = String(target).endsWith("/responses") ? failures.shift() : undefined;
  if (status === undefined) return send(target, init);
  return Response.json({ error: { message: `Failure ${status}` } }, { status, headers: { "x-should-retry": "false" } });
};
const wordsOf = (list: object[]) => JSON.stringify(list).match(/FAILED|BLOCKED|Again|Seven|REDACTED/g);

for (const [handle, tell] of [
  [chat, ask],
  [shop, say],
] as const) {
  // A failed run blocks nothing, and its message is gone.
  for (const status of [401, 402]) {
    failures.push(status);
    await assert.rejects(tell(handle.id, "FAILED"), /Failure 40/);
  }
  await tell(handle.id, "Again");
  assert.deepEqual(wordsOf(requests.at(-1).input), ["Seven", "Seven", "Again"]);
  // A rejected request gets the fallback.
  failures.push(400);
  await tell(handle.id, "Again");
  assert.deepEqual([failures, wordsOf(await handle.messages())?.length], [[], 6]);
}

isGuarding = true;
await ask(chat.id, "Well?");
assert.equal(wordsOf(await chat.messages())?.at(-1), "REDACTED");
await assert.rejects(say(shop.id, "BLOCKED"), /guardrail/);
assert.equal(wordsOf(await shop.messages())?.length, 6);
isGuarding = false;

// A streamed run is stored with its receipt when it ends.
const model = new OpenAIResponsesModel(new OpenAI({ fetch: through(shop, await shop.messages()) }), "gpt-5.5");
const streamed = await run(agent.clone({ model }), "Again", { stream: true });
await streamed.completed;
assert.deepEqual(wordsOf(await shop.messages())?.slice(6), ["Again", "Seven"]);
const { status, billed_tokens } = await shop.sent((await shop.get()).last_seq);
assert.deepEqual([status, billed_tokens], ["recorded", BILL]);

// A framework that has lost its history rewinds nothing.
const forgetful = new OpenAIResponsesModel(new OpenAI({ fetch: through(shop) }), "gpt-5.5");
await assert.rejects(run(agent.clone({ model: forgetful }), "Who am I?"), /moved_on/);
assert.equal(wordsOf(await shop.messages())?.length, 8);

// A chat continues after its newest turn was redacted, be that the first or a later one.
for (const tell of [ask, say]) {
  const redacted = fp.conversation(`redacted-${tell.name}`, options);
  for (const text of ["BLOCKED", "Again", "BLOCKED", "Again"]) {
    const { last_seq } = await redacted.get().catch(() => ({ last_seq: 0 }));
    await tell(redacted.id, text);
    if (text !== "BLOCKED") continue;
    for await (const { seq } of fp.events(redacted.id, last_seq + 1)) await redacted.redact(seq);
  }
  assert.deepEqual(wordsOf(await redacted.messages()), ["Again", "Seven", "Again", "Seven"]);
}

// The result with which a run ends is stored.
agent.toolUseBehavior = "stop_on_first_tool";
await say("ends-with-tool", "Is A-19 in stock?");
assert.equal((await fp.conversation("ends-with-tool", options).messages()).at(-1).output, "7");
agent.toolUseBehavior = "run_llm_again";

// An agent with an ordinary client takes over. The model calls the first tool that it is offered, which is the handoff.
const { tools } = agent;
const warned = mock.method(console, "warn", () => {}).mock;
const ordinary = new OpenAIResponsesModel(new OpenAI(), "gpt-5.5");
Object.assign(agent, { tools: [], handoffs: [new Agent({ name: "Billing", model: ordinary })] });
async function sayStreamed(id: string, text: string) {
  const chat = fp.conversation(id, options);
  const result = await runnerWith(through(chat, [])).run(agent, text, { stream: true });
  await result.completed;
  await chat.append(await unstored(result));
}
for (const tell of [say, sayStreamed]) {
  const handed = fp.conversation(`handoff-${tell.name}`, options);
  await tell(handed.id, "My bill?");
  const kinds = (await handed.messages()).map(({ role, name, type }) => role ?? name ?? type);
  assert.deepEqual(kinds, ["user", "transfer_to_Billing", "function_call_output", "assistant"]);
  assert.deepEqual([(await handed.get()).last_seq, (await handed.sent(2)).status], [4, "recorded"]);
  await say(handed.id, "Again");
  assert.deepEqual(wordsOf(requests.at(-1).input), ["Seven", "Again"]);
  assert.equal((await handed.sent(6)).status, "recorded");
}

assert.match(warned.calls[0].arguments[0], /Billing reads no earlier turns/);
warned.resetCalls();

// Any other agent reads the earlier turns, with its own model. A handoff's filter decides what stays of the run.
const billing = new Agent({ name: "Billing", model: "gpt-5.5-mini" });
const kindsOf = (list: any[]) => list.map(({ role, type }) => role ?? type).join(" ");
const ROUND = "user function_call function_call_output assistant";
for (const [target, kinds] of [
  [billing, ROUND],
  [handoff(billing, { inputFilter: removeAllTools }), "user assistant"],
] as const) {
  for (const earlier of [[], [{ role: "user", content: "Again" }]]) {
    const handed = fp.conversation(crypto.randomUUID(), options);
    await handed.sync(earlier);
    agent.handoffs = [target];
    await say(handed.id, "My bill?");
    assert.equal(kindsOf((await handed.messages()).slice(earlier.length)), kinds);
    assert.deepEqual([requests.at(-1).model, wordsOf(requests.at(-1).input)], [billing.model, wordsOf(earlier)]);
  }
}

// An agent that runs as a tool has a history of its own. The run goes on through its client after any tool.
const fails = () => Promise.reject(new Error("down"));
for (const tool of [
  billing.asTool({ toolName: "billing", toolDescription: "Bills", parameters: schema }),
  agentTool({ ...stock, parameters: schema, execute: fails }),
  agentTool({ ...stock, parameters: schema, execute: () => sleep(200), timeoutMs: 1 }),
]) {
  Object.assign(agent, { tools: [tool], handoffs: [] });
  const asked = fp.conversation(crypto.randomUUID(), options);
  await say(asked.id, "My bill?");
  assert.deepEqual([kindsOf(await asked.messages()), (await asked.get()).last_seq], [ROUND, 4]);
}
assert.equal(warned.callCount(), 0);
mock.restoreAll();
agent.tools = tools;

// The end of a run undoes no mask.
const masked = fp.conversation("masked", options);
const result = await runnerWith(through(masked, [])).run(agent, "BLOCKED", {
  callModelInputFilter: ({ modelData }) => JSON.parse(JSON.stringify(modelData).replace(/BLOCKED|\b7\b/g, "REDACTED")),
});
assert.deepEqual(await unstored(result), []);
assert.deepEqual(wordsOf(await masked.messages()), ["REDACTED", "REDACTED", "Seven"]);

// Nor does it undo what others have done during the last model call.
agent.tools = [];
for (const [meanwhile, expected] of [
  [(other: Chat) => other.redact(1), ["Seven"]],
  [(other: Chat) => other.append({ role: "user", content: "Again" }), ["BLOCKED", "Again", "Seven"]],
] as const) {
  const shared = fp.conversation(crypto.randomUUID(), options);
  duringCall = () => meanwhile(shared);
  assert.equal(await say(shared.id, "BLOCKED"), REPLY);
  assert.deepEqual(wordsOf(await shared.messages()), expected);
}
duringCall = () => undefined;

// A run leaves a chat that is cleared during a model call or a tool, even if the chat has a new message by then.
agent.tools = tools;
for (const tell of [ask, say])
  for (const moment of ["call", "tool"])
    for (const messages of [[], [{ role: "user", content: "Again" }]]) {
      const cleared = fp.conversation(crypto.randomUUID(), options);
      await cleared.append({ role: "user", content: "BLOCKED" });
      const clear = () => cleared.clear().then(() => cleared.sync(messages));
      if (moment === "call") duringCall = clear;
      else duringTool = clear;
      await assert.rejects(tell(cleared.id, "FAILED"), /erased/);
      duringCall = duringTool = () => undefined;
      assert.deepEqual([await cleared.messages(), (await cleared.get()).last_seq], [messages, messages.length]);
    }

// A call that awaits its approval stays.
Object.assign(agent, {
  tools: [agentTool({ ...stock, parameters: schema, execute, needsApproval: true })],
  handoffs: [],
});
await say("awaits-approval", "Is A-19 in stock?");
assert.equal((await fp.conversation("awaits-approval", options).messages()).at(-1).type, "function_call");
agent.tools = tools;

// Both frameworks read excerpts of other chats, and store only their reference.
const remembering = Object.assign(options, { others: { user: "42" } });
await fp.conversation("source", remembering).append({ role: "user", content: "I ordered QZ4711." });
const { name, description, parameters } = fp.conversation("source", remembering).recallOthersTool();
for (const tell of [ask, say]) {
  const recalling = fp.conversation(`recalls-${tell.name}`, remembering);
  const recall = (input: unknown) => recalling.recallOthers(input);
  langchainTools.unshift(langchainTool(recall, { name, description, schema: parameters }) as never);
  agent.tools.unshift(agentTool({ name, description, parameters, strict: false, execute: recall }));
  await tell(recalling.id, "What did I order?");
  assert.match(requests.at(-1).input.at(-1).output, /QZ4711/);
  assert.match((await recalling.messages())[2].output, /^\[excerpts of other chats/);
  for (const list of [langchainTools, agent.tools]) list.shift();
}

// Without the abort, the result of the tool would wait for a minute.
for (const [at, tell] of [ask, say, say].entries()) {
  if (at === 2) agent.toolUseBehavior = "stop_on_first_tool";
  const stop = new AbortController();
  duringTool = () => ((isDown = true), setTimeout(() => stop.abort(), 100));
  const outcome = tell(`aborted-${at}`, "Is A-19 in stock?", stop.signal).catch(({ name }) => name);
  assert.equal(await Promise.race([outcome, sleep(30_000, "still running", { ref: false })]), "AbortError");
  isDown = false;
}
