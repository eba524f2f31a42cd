// Breaks each assumption of the adapter in the source of a copy of the AI SDK. The turn must fail with a clear error,
// before the model or a tool gets anything wrong.

import assert from "node:assert/strict";
import { cpSync, globSync, mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { test } from "node:test";
import { fileURLToPath, pathToFileURL } from "node:url";

import { App, calls, texts } from "./sdk-app.js";
import { fp, KEY } from "./support.js";

/** The SDK with this change, and an adapter that imports it. */
async function patched(pattern, replacement) {
  const project = mkdtempSync(resolve("patched-"));
  for (const [name, entry] of [
    ["ai", "ai"],
    ["fastpaca", "fastpaca/ai-sdk"],
  ]) {
    const source = fileURLToPath(new URL("..", import.meta.resolve(entry)));
    for (const file of globSync(["package.json", "dist/**/*.js"], { cwd: source }))
      cpSync(join(source, file), join(project, "node_modules", name, file));
  }
  const files = globSync(join(project, "node_modules/ai/dist/**/*.js"));
  const changed = files.filter((file) => readFileSync(file, "utf8").search(pattern) >= 0);
  assert.notDeepEqual(changed, [], `the SDK no longer has ${pattern}`);
  for (const file of changed) writeFileSync(file, readFileSync(file, "utf8").replace(pattern, replacement));
  const index = 'export * from "ai"; export { Fastpaca } from "fastpaca"; export { turn } from "fastpaca/ai-sdk";';
  writeFileSync(join(project, "index.js"), index);
  return import(pathToFileURL(join(project, "index.js")));
}

/** Changes the argument of `prepareStep`. */
const stepWith = (fields) => [/await prepareStep\?\.\(/g, `await ((step) => prepareStep?.({ ...step, ${fields} }))(`];
const asks = (id) => ({ id, role: "user", parts: [{ type: "text", text: "Hello" }] });
const rejection = () => Object.assign(new Error("E1234"), { statusCode: 400 });

for (const { what, patch, error, script = [], modelCalls = 0, ran = [] } of [
  { what: "a step lacks the earlier ones", patch: stepWith("steps: undefined"), error: /gets no steps/ },
  { what: "a step has new messages", patch: stepWith("injectedMessages: []"), error: /get the step's `injected/ },
  { what: "a step does not tell what is new", patch: stepWith("responseMessages: undefined"), error: /new messages/ },
  {
    what: "a step lacks a result",
    patch: stepWith("responseMessages: step.responseMessages.slice(0, 1)"),
    error: /would not get the result of the call look/,
    script: [calls("look")],
    modelCalls: 1,
    ran: ["look"],
  },
  {
    what: "a tool is not told its call",
    patch: [/(options: \{\s*)toolCallId,/g, "$1"],
    error: /not told the ID of its call/,
    script: [calls("look")],
    modelCalls: 2,
  },
  {
    what: "prompts are converted elsewhere",
    patch: [/(export \{[^}]*)\bconvertToLanguageModelPrompt,/g, "$1"],
    error: /cannot be converted again/,
    script: [rejection()],
    modelCalls: 1,
  },
  {
    what: "the instructions of a prompt have another name",
    patch: [
      /(export \{[^}]*)\bconvertToLanguageModelPrompt,/g,
      `const renamed = (call) => convertToLanguageModelPrompt({ ...call, prompt: { messages: call.prompt.messages } });
      $1renamed as convertToLanguageModelPrompt,`,
    ],
    error: /would lack the instructions/,
    script: [rejection()],
    modelCalls: 1,
  },
]) {
  test(`an SDK that breaks an assumption gets an error: ${what}`, async () => {
    const ai = await patched(...patch);
    const app = new App(script);
    const { id, model, tools } = app;
    const options = { model, tools, instructions: "Be brief.", context_tokens: 50_000 };
    const { request, save, done } = await ai.turn(new ai.Fastpaca(fp.url, KEY), { id, message: asks("1") }, options);
    const { stream } = ai.streamText({ model, stopWhen: ai.isStepCount(2), onError() {}, ...request });
    const chunks = await Array.fromAsync(save(ai.toUIMessageStream({ stream, onError: String })));
    await done;
    assert.match(chunks.map(({ errorText }) => errorText).join(), error);
    assert.deepEqual([app.prompts.length, app.ran], [modelCalls, ran]);
    assert.deepEqual(texts(await app.stored()).filter(Boolean), modelCalls < 2 ? ["Hello"] : ["Hello", "Fine."]);
  });
}

test("version 5 gets its instructions among the messages, and its `toModelOutput` only the output", async () => {
  const ai = await patched(/(export \{[^}]*)\bToolLoopAgent,/g, "$1");
  const { id, chat } = new App([]);
  const result = { type: "tool-query", toolCallId: "c", state: "output-available", input: {}, output: { count: 3 } };
  await chat.append(asks("1"), { id: "2", role: "assistant", parts: [result] });
  const tools = { query: { toModelOutput: ({ count }) => ({ type: "text", value: `${count} rows` }) } };
  const instructions = { role: "system", content: "Be brief.", providerOptions: { test: {} } };
  const client = new ai.Fastpaca(fp.url, KEY);
  const { request, save } = await ai.turn(client, { id, message: asks("3") }, { tools, instructions });
  await Array.fromAsync(save(ReadableStream.from([])));
  assert.deepEqual([request.system, request.messages[0].content], [undefined, "Be brief."]);
  assert.match(JSON.stringify(request.messages), /3 rows/);
});
