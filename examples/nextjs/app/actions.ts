"use server";

import { refresh } from "next/cache";

import { fp, storedId } from "@/lib/chats";

export async function eraseChat(id: string): Promise<void> {
  await fp.erase(await storedId(id));
  refresh();
}
