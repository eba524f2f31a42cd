// Compares the package's requests with the server's for `clients/instructions.json`, as the Python package does. Each
// combination of a format, its instructions, a policy, a log and a call is a case.

import assert from "node:assert/strict";
import { test } from "node:test";

import cases from "./instructions.json" with { type: "json" };
import { assistant, fp, user } from "./support.js";

const { withInstructions } = await import(new URL("model-call/instructions.js", import.meta.resolve("fastpaca")));

const pairs = (left, right) => left.flatMap((first) => right.map((second) => [first, second]));
const mark = { type: "ephemeral" };

async function chatWith(options, { system, summary } = {}) {
  const chat = fp.conversation(crypto.randomUUID(), options);
  const stored = system ? [{ role: "system", content: system }] : [];
  await chat.append([...stored, user("One."), assistant("Yes.")], { format: "openai-chat" });
  if (summary) await fp.http.json("POST", `/v1/conversations/${chat.id}/compact`, { summary });
  await chat.append([user("Two.")], { format: "openai-chat" });
  return chat;
}

for (const [format, blocks] of Object.entries(cases.blocks)) {
  test(`instructions are merged as the server merges them: ${format}`, async () => {
    for (const [policy, log] of pairs(cases.policies, cases.logs)) {
      const chat = await chatWith({ format, policy }, log);
      for (const [instructions, call] of pairs([...cases.strings, ...blocks], cases.calls)) {
        const name = { policy, log, instructions, call };
        const check = (actual, expected) => assert.deepEqual([name, actual], [name, expected]);
        const posted = { format, instructions, ...call };
        const { request } = await fp.window(chat.id, { ...posted, with_instructions: true });

        const window = await fp.window(chat.id, posted);
        check(withInstructions(format, window, instructions, policy.strategy === "auto"), request);

        const { systemInstruction, ...rest } = request;
        const expected = systemInstruction ? { ...rest, config: { systemInstruction } } : rest;
        check(await chat.request({ instructions, ...call }), expected);
        // The server places its own breakpoints differently if it does not receive the instructions.
        const addsBreakpoints = policy.strategy === "auto" && !policy.config;
        if (!call.model && !addsBreakpoints) check(await chat.request({ instructions }), expected);
      }
    }
  });
}

for (const [format, name, marked] of [
  ["anthropic", "cache_control", [{ type: "text", text: "Rules.", cache_control: mark }]],
  ["openai-chat", "cache_control", [{ type: "text", text: "Rules.", cache_control: mark }]],
  ["bedrock", "cachePoint", [{ text: "Rules." }, { cachePoint: { type: "default" } }]],
]) {
  test(`the breakpoints of instructions count without a context size: ${format}`, async () => {
    const chat = await chatWith({ format, cache_ttl: "5m" }, { system: "Stored." });
    const request = await chat.request({ instructions: [...marked, ...marked, ...marked] });
    const count = (value) => JSON.stringify(value).split(name).length - 1;
    assert.deepEqual([count(request), count(request.messages.at(-1))], [4, 1]);
  });
}

test("blocks that were written for Claude suit other providers", async () => {
  const chat = await chatWith({ policy: "last_n", context_tokens: 50_000 });
  const plain = ["Rules.", ""].map((text) => ({ type: "text", text }));
  assert.deepEqual((await chat.request({ format: "bedrock", instructions: plain })).system, [{ text: "Rules." }]);
  const marked = [{ ...plain[0], cache_control: mark }];
  assert.equal((await chat.request({ format: "openai-responses", instructions: marked })).instructions, "Rules.");
});

test("in the AI SDK's format, instructions and a summary are one message if the model accepts only one", async () => {
  const chat = await chatWith({ format: "ai-sdk", family: "qwen", context_tokens: 50_000 }, { summary: "GIST" });
  const { system } = await chat.request({ instructions: "Be brief." });
  assert.equal(system.length, 1);
  assert.match(system[0].content, /^Be brief.*GIST/s);
});
