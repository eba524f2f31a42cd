// Compiled but not run: the declarations of all three entry points fit the way the manual uses them.

import { Fastpaca, Refused, type Outcome } from "fastpaca";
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

  try {
    const { request: call, save } = await turn(fp, await request.json(), { instructions: "Be brief." });
    return save(streamText({ ...call }));
  } catch (error) {
    if (error instanceof Refused) return new Response(error.message, { status: error.status });
    return resume(fp, "chat-1", (await history(fp, "chat-1")).version);
  }
}
