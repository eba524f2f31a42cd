import { branches, serveChat } from "fastpaca/ai-sdk";

import { fp, storedId } from "@/lib/chats";

/** Lets the page catch up with other tabs, and resume or stop the open reply. */
async function serve(req: Request, { params }: RouteContext<"/api/chat/[id]">): Promise<Response> {
  return serveChat(fp, await storedId((await params).id), req, { load: branches });
}

export { serve as DELETE, serve as GET };
