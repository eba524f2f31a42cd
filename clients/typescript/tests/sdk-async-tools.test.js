// Claude's asynchronous tools: a call first gets the result "running", and its real result some steps later.

import assert from "node:assert/strict";
import { test } from "node:test";

import { anthropic } from "@ai-sdk/anthropic";

import { calls, Pause, use } from "./sdk-app.js";
import { count, open } from "./sdk-claude.js";

/** Runs a turn in which the tool `build` is running throughout the steps `meanwhile`, and then a second turn. */
async function build(meanwhile, setup) {
  const built = new Pause();
  built.release();
  const { app, page } = await open([calls("look"), calls("build"), ...meanwhile, calls(built, "wait")], setup);
  app.tools.wait = anthropic.tools.wait_20261101({});
  app.tools.build = {
    inputSchema: app.tools.look.inputSchema,
    providerOptions: { anthropic: { async: true } },
    execute: () => built.reached.then(() => ({ files: 3 })),
    toModelOutput: ({ output }) => ({ type: "text", value: `Built ${output.files} files` }),
  };
  for (const text of ["Build it", "Thanks"]) await page.ask(text);
  assert.deepEqual([app.rejected, page.errors], [[], []]);
  return app.prompts;
}

const contentOf = (prompts) =>
  JSON.parse(JSON.stringify(prompts, (name, value) => (name === "providerOptions" ? value?.anthropic?.status : value)));

test("each request begins with the previous one, including its reasoning and both results", async () => {
  const prompts = contentOf(await build([calls("read")]));
  for (const [at, prompt] of prompts.slice(1).entries())
    assert.deepEqual(prompt.slice(0, prompts[at].length), prompts[at]);
  const results = prompts.at(-1).flatMap(({ role, content }) => (role === "tool" ? content : []));
  assert.deepEqual(
    results.map(({ toolName }) => toolName),
    ["look", "build", "read", "wait", "build"],
  );
  assert.equal(count(results, /is still running|Built 3 files/g), 2);
  assert.equal(count(prompts.at(-1), /"reasoning"/g), 5);
});

test("a run that outgrows the context keeps the call of a tool that is still running", async () => {
  const reads = Array.from({ length: 14 }, (_, at) => calls(use("read", `read${at}`)));
  const lastStep = (await build(reads, { context: 7_000 })).at(-2);
  const parts = lastStep.flatMap(({ content }) => content).filter(({ toolCallId }) => toolCallId === "build");
  assert.match(JSON.stringify(lastStep), /omitted/);
  assert.deepEqual(
    parts.map(({ type }) => type),
    ["tool-call", "tool-result", "tool-result"],
  );
});
