import { createUIMessageStreamResponse, toUIMessageStream } from "ai";
import { Refused } from "fastpaca";
import { turn } from "fastpaca/ai-sdk";
import { after } from "next/server";

import { agent } from "@/lib/agent";
import { fp, storedId } from "@/lib/chats";

export async function POST(req: Request): Promise<Response> {
  const body = await req.json();
  try {
    const { request, save, done } = await turn(
      fp,
      { ...body, id: await storedId(body.id) },
      {
        agent,
        context_tokens: 128_000,
        // assistant-ui edits and changes branches by dropping messages. Those stay in the log, as a branch.
        // The page's `seen` keeps a stale tab from doing the same.
        rewind: true,
        // A chat that has a title keeps it.
        metadata: { title: String(body.messages?.[0]?.parts?.[0]?.text ?? "New chat").slice(0, 80) },
      },
    );
    after(done);
    return createUIMessageStreamResponse({ stream: save(async () => toUIMessageStream(await agent.stream(request))) });
  } catch (error) {
    if (error instanceof Refused) return new Response(error.code, { status: error.status });
    throw error;
  }
}
