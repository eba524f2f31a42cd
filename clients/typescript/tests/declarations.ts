// Compiled but not run: the declarations of the entry points fit their use with the SDKs, and reject mistakes.

import { jsonSchema, streamText, tool, ToolLoopAgent, toUIMessageStream, type UIMessageChunk } from "ai";
import { Fastpaca, highlight, Refused, type Outcome } from "fastpaca";
import { history, recallTool, resume, turn } from "fastpaca/ai-sdk";
import { embedded } from "fastpaca/embedded";
import type OpenAI from "openai";

declare const openai: OpenAI;
const complete = (call: OpenAI.ChatCompletionCreateParams) => openai.chat.completions.create({ ...call, stream: true });

export async function route(request: Request): Promise<ReadableStream<UIMessageChunk> | Response> {
  const fp: Fastpaca = await embedded();
  const chat = fp.conversation("chat-1", {
    format: "openai-chat",
    token_budget: 1000,
    summarise: async (prompt) => prompt,
  });
  await chat.append({ role: "user", content: "Hello" }, { role: "user", content: "there" });
  await chat.append([{ role: "user", content: "Hello" }], { rewind_to: 0 });
  const reply = await chat.reply(async () =>
    complete({ model: "m", ...(await chat.request({ instructions: "Be brief.", strict: true })) }),
  );
  for await (const chunk of reply) console.log(chunk.choices);
  const outcome: Outcome = await reply.wait();
  for await (const { events, replies } of chat.watch({ last: outcome.version }))
    console.log(events[0].seq, replies[0].text);
  // @ts-expect-error: there is no such format
  fp.conversation("chat-1", { format: "openai" });
  await chat.append(...(await chat.messages<{ role: string }>()));
  await chat.append(JSON.parse("{}"), JSON.parse("{}"));
  const { version } = await chat.sync([{ role: "user", content: "Hello" }], { rewind: true });
  await chat.reply(async () => complete({ model: "m", ...(await chat.request()) }), { if_version: version });
  const sized = fp.conversation("chat-2", {
    format: "anthropic",
    policy: "auto",
    context_tokens: 200_000,
    model: "claude-sonnet-4-5",
  });
  await sized.append([{ role: "assistant", content: "Yes" }], { pin: true, usage: { input_tokens: 9 } });
  console.log(
    await sized.request({ tools: [{ name: "look" }] }),
    (await sized.window()).input_tokens,
    (await sized.get()).policy?.strategy,
  );
  const tools = { look: tool({ description: "Looks.", inputSchema: jsonSchema<object>({}), execute: () => 7 }) };
  const { request: withTools } = await turn(fp, { id: "chat-1" }, { context_tokens: 200_000, tools });
  await new ToolLoopAgent({ model: "m", tools }).stream(withTools);
  console.log(withTools.tools.look.description, new Fastpaca(["http://a", "http://b"]).urls);
  for await (const { events } of chat.watch({ versions: true, branch: 2, media: "link" }))
    await chat.switch(events[0].versions?.[0] ?? 1);
  const { conversations, trimmed } = await fp.search("refund", {
    metadata: { tags: ["a", "b"] },
    not_metadata: { archived: true },
  });
  for (const { hit, replying } of conversations) console.log(hit && highlight(hit)[0].isMatch, replying, trimmed);

  // @ts-expect-error: each of these options or results is misspelled
  await chat.append([{ role: "user" }], { rewindto: 0 });
  // @ts-expect-error
  await chat.sync([], { rewnd: true });
  // @ts-expect-error
  await chat.request({ instruction: "Be brief." });
  // @ts-expect-error
  await chat.window({ budget: 5 });
  // @ts-expect-error
  chat.events({ from: 5 });
  // @ts-expect-error
  await fp.put("chat-1", { budget: 5 });
  // @ts-expect-error
  await turn(fp, { id: "chat-1" }, { tool: {} });
  // @ts-expect-error
  console.log((await chat.sync([])).apended);

  try {
    const { request: call, save } = await turn(fp, await request.json(), { instructions: "Be brief." });
    return save(toUIMessageStream({ stream: streamText({ model: "m", ...call }).stream }));
  } catch (error) {
    if (error instanceof Refused) return new Response(error.message, { status: error.status });
    return resume(fp, "chat-1", (await history(fp, "chat-1")).version);
  }
}

interface Owner {
  user: string;
}

export async function typed(
  fp: Fastpaca,
  metadata: Owner,
  instructions: import("ai").SystemModelMessage,
  agent: import("ai").ToolLoopAgent,
) {
  const { request } = await turn(
    fp,
    { id: "chat-1" },
    { policy: "last_n", metadata, instructions, agent, tools: { recall_conversation: recallTool(fp, "chat-1") } },
  );
  return agent.stream(request);
}

export async function hooks(fp: Fastpaca) {
  const { request } = await turn(fp, { id: "chat-1" }, { context_tokens: 128_000, onStart() {} });
  // @ts-expect-error
  streamText({ model: "m", onStart() {}, ...request });
  // @ts-expect-error
  streamText({ model: "m", prepareStep: () => ({}), ...request });
}

export async function aRequestIsSpreadIntoAStreamingCall(fp: Fastpaca): Promise<void> {
  const chat = fp.conversation("chat-1", { format: "openai-chat" });
  await chat.reply(async () => openai.chat.completions.create({ model: "m", stream: true, ...(await chat.request()) }));
  const typed = await chat.reply(async () =>
    openai.chat.completions.create({ model: "m", stream: true, ...(await chat.request<"openai-chat">()) }),
  );
  // @ts-expect-error: with a format, the chunks have their type
  for await (const chunk of typed) console.log(chunk.choice);
}

export async function requestsHaveTheFieldsOfTheirFormat(fp: Fastpaca): Promise<void> {
  const chat = fp.conversation("chat-1", { format: "openai-responses" });
  const { input } = await chat.request<"openai-responses">();
  const { contents } = await chat.request<"gemini">({ format: "gemini" });
  // @ts-expect-error: a request is no list of messages
  const list: object[] = await chat.request<"openai-responses">();
  // @ts-expect-error: that is a field of other formats
  console.log((await chat.request<"openai-responses">()).messages, input, contents, list);
}

/** Programs for release 0.3.0 rely on a request of the type `any`, and on one type for all chats. */
export async function releasedProgramsCompile(fp: Fastpaca, model?: string): Promise<void> {
  let chat = fp.conversation("chat-1", { format: "openai-responses" });
  chat = fp.conversation("chat-2", { format: "openai-chat" });
  const request = await chat.request();
  request.model = model;
  await openai.chat.completions.create(request);
  await openai.chat.completions.create({ model, ...(await chat.request({ format: "openai-chat" })) });
}
