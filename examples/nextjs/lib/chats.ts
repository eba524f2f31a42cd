// A chat's ID in Fastpaca begins with that of its user, so no request can name another user's chat.

import { Fastpaca } from "fastpaca";
import { cookies } from "next/headers";
import { notFound } from "next/navigation";

export const fp = new Fastpaca();

export interface Listed {
  id: string;
  title: string;
}

async function currentUser(): Promise<string> {
  const user = (await cookies()).get("user")?.value ?? "";
  return /^[0-9a-f-]{36}$/.test(user) ? user : notFound();
}

export async function storedId(id: string): Promise<string> {
  return `${await currentUser()}/${id}`;
}

/** The user's newest chats. */
export async function listChats(): Promise<Listed[]> {
  const prefix = await storedId("");
  const { conversations } = await fp.conversationPage({ prefix, order: "updated" });
  return conversations.map(({ id, metadata }) => ({ id: id.slice(prefix.length), title: metadata.title }));
}
