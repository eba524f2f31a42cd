import { createUIMessageStreamResponse, isTextUIPart, toUIMessageStream } from "ai";
import { turn } from "fastpaca/ai-sdk";
import { after } from "next/server";

import { agent } from "@/lib/agent";
import { asUser, fp } from "@/lib/chats";
import { asTitle } from "@/lib/title";

export function POST(req: Request): Promise<Response> {
  return asUser(async (owned_by) => {
    const body = await req.json();
    const { request, save, done } = await turn(fp, body, {
      agent,
      owned_by,
      context_tokens: 128_000,
      // assistant-ui edits and changes branches by dropping messages. Those stay in the log, as a branch.
      // The page's `seen` keeps a stale tab from doing the same.
      rewind: true,
      // A chat that has a title keeps it.
      metadata: { title: asTitle(body.messages?.[0]?.parts?.find(isTextUIPart)?.text) },
    });
    after(done);
    return createUIMessageStreamResponse({ stream: save(async () => toUIMessageStream(await agent.stream(request))) });
  });
}
