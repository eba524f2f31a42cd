import { asUser, listChats } from "@/lib/chats";

/** Finds the user's chats whose title or messages contain every word of `q`. */
export function GET(req: Request): Promise<Response> {
  const q = new URL(req.url).searchParams.get("q") ?? "";
  return asUser(async (owner) => Response.json(await listChats(owner, q)));
}
