"use server";

import { refresh } from "next/cache";

import { currentOwner, fp } from "@/lib/chats";
import { asTitle } from "@/lib/title";

/** The chat keeps its place in the list. */
export async function renameChat(id: string, title: string): Promise<void> {
  const owned_by = await currentOwner();
  if (owned_by === undefined) throw new Error("signed_out");
  await fp.conversation(id, { owned_by }).reviseMetadata(() => ({ title: asTitle(title) }));
  refresh();
}

export async function eraseChat(id: string): Promise<void> {
  const owned_by = await currentOwner();
  if (owned_by === undefined) throw new Error("signed_out");
  await fp.conversation(id, { owned_by }).erase();
  refresh();
}
