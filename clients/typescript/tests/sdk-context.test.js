// The adapter with a context size, under the real AI SDK. The model rejects a request above its context, and bills
// more than the server counts.

import assert from "node:assert/strict";
import { test } from "node:test";

import { createOpenAI } from "@ai-sdk/openai";
import * as ai from "ai";
import * as mini from "zod/mini";
import * as v3 from "zod/v3";
import * as v4 from "zod/v4";

import { App, calls, Pause, says, SURCHARGE, texts, use } from "./sdk-app.js";

const CONTEXT = 6_000;
const lines = (name, count) => Array.from({ length: count }, (_, at) => `${name} line ${at}`).join("\n");
const results = (prompt) =>
  prompt
    .filter(({ role }) => role === "tool")
    .flatMap(({ content }) => content)
    .map(({ output }) => output.value);
const breakpoints = (prompt) =>
  prompt.flatMap((message, at) => (JSON.stringify(message).includes("cacheControl") ? [at] : []));
const unmarked = (prompt) => JSON.stringify(prompt, (name, value) => (name === "providerOptions" ? undefined : value));

/** The tool `read` returns `size()` lines. */
async function open(script, { size = () => 100, call = {}, ...setup } = {}) {
  const stream = (given) => ai.toUIMessageStream(ai.streamText({ ...given, stopWhen: ai.isStepCount(80), ...call }));
  const app = new App(script, { context: CONTEXT, stream, ...setup });
  app.read = [];
  const execute = () => app.read[app.read.push(lines(`File ${app.read.length}`, size())) - 1];
  app.tools.read = { inputSchema: ai.jsonSchema({ type: "object" }), execute };
  return { app, page: await app.page() };
}

async function chatter(page, count) {
  for (let number = 0; number < count; number++) await page.ask(lines(`Question ${number}`, 60));
}

test("a run that outgrows the context keeps its task, reads each result whole, and mostly extends its last request", async () => {
  const script = [];
  const { app, page } = await open(script);
  await page.ask("FIRST");
  await chatter(page, 8);
  app.prompts.length = 0;
  script.push(...Array.from({ length: 30 }, (_, at) => calls(use("read", `c${at}`))));
  await page.ask("TASK");
  await app.assertShows(page);
  const prompts = app.prompts.slice();
  const whole = app.read;
  assert.deepEqual(
    page.lastMessage.parts.flatMap((part) => part.output ?? []),
    whole,
  );
  assert.deepEqual(
    prompts.slice(1).map((prompt) => results(prompt).at(-1)),
    whole,
  );
  for (const prompt of prompts) {
    assert.match(JSON.stringify(prompt), /FIRST.*TASK/);
    assert.deepEqual(breakpoints(prompt), [0, 1, prompt.length - 1]);
  }
  const extending = prompts
    .slice(1)
    .filter((prompt, at) => unmarked(prompt).startsWith(unmarked(prompts[at]).slice(0, -1)));
  assert.ok(extending.length >= 20, `${extending.length} of 30`);

  await page.ask("Thanks");
  await app.assertShows(page);
  assert.match(app.lastPrompt, /FIRST.*Thanks/);
});

test("a result for the provider's code is whole, takes no room and has no breakpoint", async () => {
  const code = { ...use("code_execution", "code"), providerExecuted: true };
  const caller = { type: "code_execution_20260120", toolId: "code" };
  const ofCode = (id) => ({ ...use("read", id), providerMetadata: { anthropic: { caller } } });
  const output = { type: "tool-result", toolCallId: "code", toolName: "code_execution", result: "41" };
  const script = [says("EARLIER"), calls(code, ofCode("a")), calls(ofCode("b")), [output, ...says("It is 41.")]];
  const { app, page } = await open(script, { size: () => 5_000 });
  const inputSchema = ai.jsonSchema({ type: "object" });
  app.tools.code_execution = {
    type: "provider",
    id: "test.code",
    args: {},
    inputSchema,
    supportsDeferredResults: true,
  };
  const sent = [];
  const { doStream } = app.model;
  // The provider does not bill these results.
  app.model.doStream = (call) => {
    sent.push(call.prompt);
    return doStream({ ...call, prompt: call.prompt.filter(({ role }) => role !== "tool") });
  };
  for (const question of ["Hello", "Add them up", "Thanks"]) await page.ask(question);
  assert.equal(sent.length, 5);
  for (const prompt of sent.slice(3)) {
    assert.deepEqual(results(prompt), app.read);
    assert.match(JSON.stringify(prompt), /EARLIER/);
    assert.equal(prompt[breakpoints(prompt).at(-1)].role, "user");
  }
});

test("a result that exceeds the context reaches the model as its beginning and end, also after an approval", async () => {
  for (const needsApproval of [false, true]) {
    const { app, page } = await open([calls("read")], { size: () => 20_000 });
    Object.assign(app.tools.read, { needsApproval });
    await page.ask("Read it");
    if (needsApproval) await page.decide(true).then(() => page.idle());
    assert.match(results(app.prompts[1])[0], /^File 0 line 0\n.{2000,}characters omitted.*line 19999$/s);
    await page.ask("Thanks");
    await app.assertShows(page);
  }
});

test("a long task and a pinned message stay whole when the run needs room", async () => {
  const { app, page } = await open([calls("read")], { size: () => 1_000 });
  await app.chat.append([{ role: "user", content: lines("Rule", 200) }], { pin: true, create: { policy: "auto" } });
  await page.ask(lines("Task", 400));
  await app.settled();
  assert.deepEqual(
    [page.errors, app.prompts[1].slice(1, -2).map(({ content }) => content)],
    [[], app.prompts[0].slice(1).map(({ content }) => content)],
  );
  assert.match(app.lastPrompt, /Rule line 100.*Task line 200.*File 0 line 0.*omitted/);
});

const description = "A long description. ".repeat(300);
const tool = (inputSchema) => ({ tools: { large: { inputSchema } } });
const names = Array.from({ length: 400 }, (_, at) => `the-value-${at}`);
for (const [what, settings] of Object.entries({
  instructions: () => ({ instructions: description }),
  "a JSON schema": () => tool(ai.jsonSchema({ type: "object", description })),
  "a schema of Zod 3": (z = v3) =>
    tool(z.object({ list: z.array(z.object({ text: z.string().describe(description).optional() })) })),
  "a schema of Zod 4": (z = v4) => tool(z.object({ text: z.string().describe(description) })),
  "a schema of Zod Mini": (z = mini) => tool(z.object({ name: z.optional(z.enum(names)) })),
  "an output schema": () => ({ output: ai.Output.object({ schema: ai.jsonSchema({ type: "object", description }) }) }),
})) {
  test(`what only the call knows is counted: ${what}`, async () => {
    const { app, page } = await open([], { call: settings() });
    await page.ask("Hello");
    await app.assertShows(page);
    const { billed_tokens, reserved_tokens } = (await app.chat.messages())[1].metadata.window;
    assert.ok(
      Math.abs((SURCHARGE * reserved_tokens) / billed_tokens - 1) < 0.15,
      `${reserved_tokens} for ${billed_tokens}`,
    );
  });
}

test("a tool's description may depend on its context, which `turn` does not know", async () => {
  const { app, page } = await open([], { call: { toolsContext: { read: { description } } } });
  app.tools.read.description = ({ context }) => context.description;
  await page.ask("Hello");
  assert.ok((await app.chat.messages())[1].metadata.window.reserved_tokens > description.length / 4);
});

test("the call's `maxOutputTokens` stay free", async () => {
  const { app, page } = await open([], { call: { maxOutputTokens: 4_500 } });
  await chatter(page, 6);
  await app.assertShows(page);
  assert.doesNotMatch(app.lastPrompt, /Question 1 /);
});

test("an agent's own instructions and tools are left room for, and summaries are planned for that room", async () => {
  const stream = ({ model, ...request }) =>
    new ai.ToolLoopAgent({ model, instructions: description, ...tool(ai.jsonSchema({ description })) }).stream(request);
  const options = { instructions: undefined, tools: undefined, output_tokens: 500, summarise: () => "GIST" };
  const { app, page } = await open([], { options, stream: (call) => stream(call).then(ai.toUIMessageStream) });
  for (let number = 0; number < 6; number++) await chatter(page, 1).then(() => app.settled());
  await app.assertShows(page);
  assert.match(app.lastPrompt, /A long description.*GIST/);
});

test("the application's own messages and `prepareStep` stay in force", async () => {
  const added = { role: "user", content: lines("Retrieved", 300) };
  const prepareStep = ({ stepNumber }) => (stepNumber === 1 ? { instructions: "Sum up.", activeTools: [] } : undefined);
  const stream = (call) => (call.messages.push(added), ai.toUIMessageStream(ai.streamText(call)));
  const script = [];
  const { app, page } = await open(script, { options: { prepareStep, model: "test" }, stream });
  await chatter(page, 12);
  script.push(calls("read"));
  await page.ask("Read it");
  await app.assertShows(page);
  assert.match(app.lastPrompt, /^[^U]*Sum up.*Read it.*Retrieved line 299.*File 0/);
  for (const prompt of app.prompts) assert.equal(JSON.stringify(prompt).split("Retrieved line 299").length, 2);
});

test("messages that the application has rewritten are sent as they are", async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  const masked = (messages) => JSON.parse(JSON.stringify(messages).replaceAll("SECRET", "***"));
  const { app, page } = await open([calls("read")], {
    stream: (call) => ai.toUIMessageStream(ai.streamText({ ...call, messages: masked(call.messages) })),
  });
  await page.ask("SECRET");
  assert.deepEqual([app.prompts.length, JSON.stringify(app.prompts).includes("SECRET")], [2, false]);
  assert.match(warn.mock.calls[0].arguments[0], /not fitted/);
});

test("the first step's bill survives an approval and a stop, and no page sees it", async () => {
  const pause = new Pause();
  const stream = (call) =>
    ai.toUIMessageStream({
      stream: ai.streamText(call).stream,
      messageMetadata: ({ part }) => ({ [part.type]: true }),
    });
  const { app, page } = await open([calls("look"), calls("pay"), says("Paid", pause)], { stream });
  await page.ask("Pay");
  await page.decide(true);
  await page.shows("Paid");
  const other = await app.page();
  const resumed = other.resumeStream();
  await other.shows("Paid");
  await Promise.all([app.stop(), resumed, page.idle()]);
  for (const each of [page, other]) await app.assertShows(each);
  assert.deepEqual([texts(page.messages), page.lastMessage.metadata.window], [["Pay", "Paid"], undefined]);
  assert.equal((await app.chat.messages())[1].metadata.window.billed_tokens, app.bills[0]);
});

test("the images of old results give way, in a run and in later turns", async () => {
  const { app, page } = await open(Array.from({ length: 7 }, (_, at) => calls(use("photo", `c${at}`))));
  await page.ask("Look");
  for (const prompt of app.prompts.slice(1)) assert.equal(results(prompt).at(-1)[0].type, "file");
  await page.ask("Thanks");
  await app.assertShows(page);
});

test("an old result that is cut is still the tool's `toModelOutput`", async () => {
  const { app, page } = await open([calls("read")]);
  Object.assign(app.tools.read, {
    execute: () => ({ rows: lines("FOR THE PAGE", 100) }),
    toModelOutput: () => ({ type: "text", value: "BRIEF" }),
  });
  await page.ask("Read it");
  await chatter(page, 14);
  await app.assertShows(page);
  assert.doesNotMatch(JSON.stringify(app.prompts), /FOR THE PAGE/);
});

test("a second call with the same request changes neither the reply's prompt nor its bill", async () => {
  let request;
  const doGenerate = async () => ({
    content: [],
    finishReason: { unified: "stop" },
    usage: { inputTokens: { total: 5 }, outputTokens: {} },
    warnings: [],
  });
  const during = () =>
    ai.generateText({
      ...request,
      model: { ...app.model, doGenerate },
      messages: [...request.messages, { role: "user", content: "SUGGEST" }],
    });
  const { app, page } = await open([calls("look")], {
    during,
    stream: (call) => ai.toUIMessageStream(ai.streamText((request = call))),
  });
  await page.ask("How many?");
  await app.assertShows(page);
  assert.match(app.lastPrompt, /How many.*"left":7/);
  assert.doesNotMatch(app.lastPrompt, /SUGGEST/);
  assert.equal((await app.chat.messages())[1].metadata.window.billed_tokens, app.bills[0]);
});

test("an agent keeps its `prepareStep` if `turn` has the agent, and no hook is replaced without a warning", async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  const prepareStep = () => ({ instructions: "PREPARED" });
  for (const [setup, isPrepared, warning] of [
    [(agent) => ({ options: { agent }, stream: (call) => agent.stream(call).then(ai.toUIMessageStream) }), true, /^$/],
    [(agent) => ({ stream: (call) => agent.stream(call).then(ai.toUIMessageStream) }), false, /Give the `agent`/],
    [() => ({ call: { prepareStep } }), true, /Give yours to `turn`/],
    [() => ({ call: { onStart() {} } }), false, /an `onStart` has replaced/],
    [() => ({ call: { instructions: "PREPARED" } }), true, /replace those of `turn`/],
    [() => ({ options: { onStart: () => console.warn("started") } }), false, /^started$/],
  ]) {
    const { app, page } = await open([], setup(new ai.ToolLoopAgent({ model: "test", prepareStep })));
    await page.ask("Hello");
    await app.assertShows(page);
    assert.equal(/PREPARED/.test(app.lastPrompt), isPrepared);
    assert.match(warn.mock.calls.map((call) => call.arguments[0]).join(), warning);
    warn.mock.resetCalls();
  }
});

test("a tool that only the call has keeps its `toModelOutput` in later turns", async () => {
  const stream = (call) => ai.toUIMessageStream(ai.streamText({ ...call, tools: app.tools }));
  const { app, page } = await open([calls("query")], { options: { tools: undefined }, stream });
  for (const text of ["Count them", "Thanks"]) await page.ask(text);
  assert.deepEqual(results(app.prompts.at(-1)), ["0 rows"]);
});

test("a chat goes on with the text of a file that the SDK's provider cannot convert", async () => {
  const { app, page } = await open([]);
  const url = `data:text/plain;base64,${btoa(lines("Lease", 100))}`;
  await page.sendMessage({ parts: [{ type: "file", mediaType: "text/plain", url }] });
  // The real provider converts each prompt, and the script replies.
  const converted = new Error("converted");
  const openai = createOpenAI({ apiKey: "none", fetch: () => Promise.reject(converted) }).responses("gpt-5.5");
  const { doStream } = app.model;
  const rejected = [];
  app.model.doStream = (call) =>
    openai.doStream(call).catch((error) => {
      if (error === converted) return doStream(call);
      rejected.push(error.name);
      throw error;
    });
  await page.ask("When is the rent due?");
  assert.deepEqual(new Set(rejected.splice(0)), new Set(["AI_UnsupportedFunctionalityError"]));
  await page.ask("Thanks");
  await app.assertShows(page);
  // This turn has probed the original request once.
  assert.deepEqual([rejected, page.errors], [["AI_UnsupportedFunctionalityError"], []]);
  assert.match(app.lastPrompt, /Lease line 99.*Thanks/);
});
