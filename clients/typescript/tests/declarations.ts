// Compiled but not run: the declarations of all three entry points fit the way the manual uses them.

import { Fastpaca, highlight, Refused, type Outcome } from "fastpaca";
import { history, resume, turn } from "fastpaca/ai-sdk";
import { embedded } from "fastpaca/embedded";

type UIMessageChunk = { type: "start"; messageId?: string } | { type: "text-delta"; id: string; delta: string };
declare function streamText(call: { system?: string; messages: { role: string }[]; abortSignal?: AbortSignal }): ReadableStream<UIMessageChunk>;
declare function complete(call: { model: string; messages: { role: string }[] }): Promise<AsyncIterable<{ choices: [] }>>;

export async function route(request: Request): Promise<ReadableStream<UIMessageChunk> | Response> {
  const fp: Fastpaca = await embedded();
  const chat = fp.conversation("chat-1", { format: "openai-chat", token_budget: 1000, summarise: async (prompt) => prompt });
  await chat.append({ role: "user", content: "Hello" }, { role: "user", content: "there" });
  await chat.append([{ role: "user", content: "Hello" }], { rewind_to: 0 });
  const reply = await chat.reply(async () => complete({ model: "m", ...await chat.request({ instructions: "Be brief.", strict: true }) }));
  for await (const chunk of reply) console.log(chunk.choices);
  const outcome: Outcome = await reply.wait();
  for await (const { events, replies } of chat.watch({ last: outcome.version })) console.log(events[0].seq, replies[0].text);
  // @ts-expect-error: there is no such format
  fp.conversation("chat-1", { format: "openai" });
  await chat.append(...await chat.messages<{ role: string }>());
  await chat.append(JSON.parse("{}"), JSON.parse("{}"));
  const { version } = await chat.sync([{ role: "user", content: "Hello" }], { rewind: true });
  await chat.reply(async () => complete(await chat.request()), { if_version: version });
  const sized = fp.conversation("chat-2", { format: "anthropic", policy: "auto", context_tokens: 200_000, model: "claude-sonnet-4-5" });
  await sized.append([{ role: "assistant", content: "Yes" }], { pin: true, usage: { input_tokens: 9 } });
  console.log(await sized.request({ tools: [{ name: "look" }] }), (await sized.window()).input_tokens, (await sized.get()).policy?.strategy);
  const { request: withTools } = await turn(fp, { id: "chat-1" }, { context_tokens: 200_000, tools: { look: { description: "Looks." } } });
  console.log(withTools.tools.look.description, new Fastpaca(["http://a", "http://b"]).urls);
  for await (const { events } of chat.watch({ versions: true, branch: 2, media: "link" })) await chat.switch(events[0].versions?.[0] ?? 1);
  const { conversations, trimmed } = await fp.search("refund", { metadata: { tags: ["a", "b"] }, not_metadata: { archived: true } });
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
    return save(streamText({ ...call }));
  } catch (error) {
    if (error instanceof Refused) return new Response(error.message, { status: error.status });
    return resume(fp, "chat-1", (await history(fp, "chat-1")).version);
  }
}
