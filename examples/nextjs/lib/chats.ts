// Each chat has its user in its metadata. `owned_by` checks that key, and the list of chats filters by it.

import { Fastpaca, highlight, type Hit, type ListedConversation, Refused } from "fastpaca";
import { cookies } from "next/headers";

export const fp = new Fastpaca();

const LISTED_MAX = 100;
/** How many characters of an excerpt precede its first match, so that the match fits into the sidebar. */
const LEAD_MAX = 20;

export type Owner = { user: string };

export interface Listed {
  id: string;
  title: string;
  replying: boolean;
  /** The part of a message in which a search has found its words. */
  excerpt?: ReturnType<typeof highlight>;
}

/** `undefined` if nobody is signed in. */
export async function currentOwner(): Promise<Owner | undefined> {
  const user = (await cookies()).get("user")?.value;
  return user ? { user } : undefined;
}

/** Runs a route for the signed-in user. Another user's chat is not found. */
export async function asUser(route: (owned_by: Owner) => Promise<Response>): Promise<Response> {
  const owner = await currentOwner();
  if (owner === undefined) return new Response("signed_out", { status: 401 });
  const response = await route(owner).catch((error) => {
    if (error instanceof Refused) return new Response(error.code, { status: error.status });
    throw error;
  });
  return response.status === 403 ? new Response("not_found", { status: 404 }) : response;
}

/**
 * The user's newest chats, or those that match the search `q`. Without `FASTPACA_INDEXED_METADATA=user`, the server reads
 * other users' chats too, and a page may be empty although more follow.
 */
export async function listChats(owner: Owner, q?: string): Promise<Listed[]> {
  const chats: Listed[] = [];
  for await (const chat of fp.conversations({ metadata: owner, order: "updated", q })) {
    if (chats.push(asListed(chat)) === LISTED_MAX) break;
  }
  return chats;
}

/** Yields the user's newest chats, and again after each change. This requires the index. */
export async function* watchChats(owner: Owner, signal: AbortSignal): AsyncGenerator<Listed[]> {
  for await (const page of fp.watchConversations({ metadata: owner, limit: LISTED_MAX, signal }))
    yield page.conversations.map(asListed);
}

function asListed({ id, metadata, replying, hit }: ListedConversation): Listed {
  return { id, title: metadata.title, replying, ...(hit?.seq && { excerpt: excerptOf(hit) }) };
}

/** Omits the asterisks of Markdown. */
function excerptOf(hit: Hit): Listed["excerpt"] {
  return highlight(hit).map(({ text, isMatch }, at) => {
    const plain = [...text.replaceAll("*", "")];
    const isLongLead = at === 0 && !isMatch && plain.length > LEAD_MAX;
    return { text: (isLongLead ? ["…", ...plain.slice(-LEAD_MAX)] : plain).join(""), isMatch };
  });
}
