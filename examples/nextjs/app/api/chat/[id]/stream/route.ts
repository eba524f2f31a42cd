import { resume } from "fastpaca/ai-sdk";

import { fp, storedId } from "@/lib/chats";

type Context = RouteContext<"/api/chat/[id]/stream">;

export async function GET(req: Request, { params }: Context): Promise<Response> {
  const query = new URL(req.url).searchParams;
  return resume(fp, await storedId((await params).id), query.get("version"), query.get("last"));
}

/** Stops the reply, whichever process writes it. */
export async function DELETE(_: Request, { params }: Context): Promise<Response> {
  return Response.json(await fp.conversation(await storedId((await params).id)).stop({ wait_seconds: 2 }));
}
