"use server";

import { refresh } from "next/cache";

import { currentOwner, fp } from "@/lib/chats";

export async function eraseChat(id: string): Promise<void> {
  const owned_by = await currentOwner();
  if (owned_by) await fp.conversation(id, { owned_by }).erase();
  refresh();
}
