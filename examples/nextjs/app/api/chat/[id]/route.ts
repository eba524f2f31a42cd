import { branches, serveChat } from "fastpaca/ai-sdk";

import { asUser, fp } from "@/lib/chats";

/** Lets the page catch up with other tabs, and resume or stop the open reply. */
async function serve(req: Request, { params }: RouteContext<"/api/chat/[id]">): Promise<Response> {
  const { id } = await params;
  // On a host that bills by duration, leave out `wait_seconds`. The page then polls.
  return asUser((owned_by) => serveChat(fp, id, req, { owned_by, load: branches, wait_seconds: 25 }));
}

export { serve as DELETE, serve as GET };
