// The package with the providers' own SDKs, and with the AI SDK's providers: what they return is stored, and what
// they send next has all of it.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { Chat as Page } from "@ai-sdk/react";
import Anthropic from "@anthropic-ai/sdk";
import { GoogleGenAI, type Interactions } from "@google/genai";
import {
  createUIMessageStreamResponse,
  DefaultChatTransport,
  isStepCount,
  streamText,
  tool,
  toUIMessageStream,
  type UIMessage,
} from "ai";
import type { Chat } from "fastpaca";
import { history, turn } from "fastpaca/ai-sdk";
import { embedded } from "fastpaca/embedded";
import OpenAI from "openai";
import { z } from "zod";

import { anthropic, BILL, INPUT, openai, REPLY, requests } from "./providers.js";

const fp = await embedded();
after(() => fp.close());

const gpt = new OpenAI();
const claude = new Anthropic();
const google = new GoogleGenAI({});
const model = "m";
const instructions = "Be brief.";
const schema = { type: "object" as const, properties: { sku: { type: "string" } } };

const RESULT = "7 LEFT";

/** Each calls the model and stores its reply, then the result of the tool that it has called, if any. */
const steps = {
  async "openai-responses"(chat: Chat, isStreamed: boolean) {
    const tools: OpenAI.Responses.Tool[] = [{ type: "function", name: "stock", parameters: schema, strict: false }];
    const request: OpenAI.Responses.ResponseCreateParamsNonStreaming = {
      model,
      tools,
      ...(await chat.request({ instructions, tools })),
    };
    if (isStreamed)
      await (await chat.reply((signal) => gpt.responses.create({ ...request, stream: true }, { signal }))).wait();
    else await gpt.responses.create(request).then(({ output, usage }) => chat.append(output, { usage }));
    const call = (await chat.messages<OpenAI.Responses.ResponseOutputItem>()).at(-1);
    if (call?.type === "function_call")
      await chat.append({ type: "function_call_output", call_id: call.call_id, output: RESULT });
  },

  async "openai-chat"(chat: Chat, isStreamed: boolean) {
    const tools: OpenAI.ChatCompletionTool[] = [{ type: "function", function: { name: "stock", parameters: schema } }];
    const request: OpenAI.ChatCompletionCreateParamsNonStreaming = {
      model,
      tools,
      ...(await chat.request({ instructions, tools })),
    };
    if (isStreamed)
      await (
        await chat.reply((signal) => gpt.chat.completions.create({ ...request, stream: true }, { signal }))
      ).wait();
    else
      await gpt.chat.completions
        .create(request)
        .then(({ choices, usage }) => chat.append([choices[0].message], { usage }));
    const call = (await chat.messages<OpenAI.ChatCompletionMessage>()).at(-1)?.tool_calls?.[0];
    if (call) await chat.append({ role: "tool", tool_call_id: call.id, content: RESULT });
  },

  async anthropic(chat: Chat, isStreamed: boolean) {
    const tools: Anthropic.Tool[] = [{ name: "stock", input_schema: schema }];
    const request: Anthropic.MessageCreateParamsNonStreaming = {
      model,
      max_tokens: 100,
      tools,
      ...(await chat.request({ instructions, tools })),
    };
    if (isStreamed)
      await (await chat.reply((signal) => claude.messages.create({ ...request, stream: true }, { signal }))).wait();
    else await chat.append(await claude.messages.create(request));
    const call = (await chat.messages<Anthropic.Message>()).at(-1)?.content[0];
    if (call?.type === "tool_use")
      await chat.append({ role: "user", content: [{ type: "tool_result", tool_use_id: call.id, content: RESULT }] });
  },

  async "gemini-interactions"(chat: Chat, isStreamed: boolean) {
    const tools: Interactions.Tool[] = [{ type: "function", name: "stock", parameters: schema }];
    const request = { model, tools, ...(await chat.request<"gemini-interactions">({ instructions, tools })) };
    if (isStreamed)
      await (await chat.reply((signal) => google.interactions.create({ ...request, stream: true }, { signal }))).wait();
    else await google.interactions.create(request).then(({ steps, usage }) => chat.append(steps, { usage }));
    const call = (await chat.messages<Interactions.Step>()).at(-1);
    if (call?.type === "function_call")
      await chat.append({ type: "function_result", call_id: call.id, name: call.name, result: RESULT });
  },
};

/** The last request has the instructions and the first turn, in order. */
function assertHasFirstTurn(): void {
  const { instructions: own, system, system_instruction, input, messages } = requests.at(-1);
  assert.match(
    JSON.stringify([own, system, system_instruction, input, messages]),
    new RegExp([instructions, "How many", INPUT.sku, RESULT, REPLY, "Thanks"].join(".*")),
  );
}

for (const format of ["openai-responses", "openai-chat", "anthropic", "gemini-interactions"] as const) {
  for (const isStreamed of [false, true]) {
    test(`a turn with a tool reaches the next request: ${format}, ${isStreamed ? "streamed" : "whole"}`, async () => {
      const chat = fp.conversation(crypto.randomUUID(), { format, context_tokens: 8_000 });
      await chat.append({ role: "user", content: "How many?" });
      await steps[format](chat, isStreamed);
      await steps[format](chat, isStreamed);
      await chat.append({ role: "user", content: "Thanks" });
      await steps[format](chat, isStreamed);
      assertHasFirstTurn();
    });
  }
}

for (const provided of [openai.responses(model), openai.chat(model), anthropic("claude-sonnet-4-5")]) {
  test(`a turn with a tool reaches the next request: the AI SDK with ${provided.provider}`, async () => {
    const tools = { stock: tool({ inputSchema: z.object({ sku: z.string() }), execute: () => RESULT }) };
    const route: typeof fetch = async (_, init) => {
      const { request, save } = await turn(fp, JSON.parse(String(init?.body)), {
        model: provided,
        instructions,
        tools,
        context_tokens: 8_000,
      });
      // Otherwise OpenAI gets only the IDs of its own items.
      const providerOptions = { openai: { store: false } };
      const call = () => streamText({ model: provided, providerOptions, stopWhen: isStepCount(2), ...request });
      return createUIMessageStreamResponse({ stream: save(() => toUIMessageStream({ stream: call().stream })) });
    };
    const page = new Page({ transport: new DefaultChatTransport({ fetch: route }) });
    for (const text of ["How many?", "Thanks"]) await page.sendMessage({ text });
    assert.ifError(page.error);
    assertHasFirstTurn();
    assert.equal(JSON.stringify(requests.at(-1)).includes("cache_control"), provided.provider.startsWith("anthropic"));
    const { messages } = await history<UIMessage>(fp, page.id);
    assert.deepEqual(messages, JSON.parse(JSON.stringify(page.messages)));
    assert.equal(
      (await fp.conversation(page.id, { format: "ai-sdk" }).messages())[1].metadata.window.billed_tokens,
      BILL,
    );
  });
}
