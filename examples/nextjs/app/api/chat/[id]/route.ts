import { Refused } from "fastpaca";
import { branches } from "fastpaca/ai-sdk";

import { fp, storedId } from "@/lib/chats";

/** The chat with all its branches, or 204 if it is still at the page's version. */
export async function GET(req: Request, { params }: RouteContext<"/api/chat/[id]">): Promise<Response> {
  const id = await storedId((await params).id);
  const { version } = await fp.get(id).catch((error) => {
    if (error instanceof Refused && error.code === "not_found") return { version: 0 };
    throw error;
  });
  const isCurrent = new URL(req.url).searchParams.get("version") === String(version);
  return isCurrent ? new Response(null, { status: 204 }) : Response.json(await branches(fp, id));
}
