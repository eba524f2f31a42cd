import { hash } from "node:crypto";

import type { UIMessage } from "ai";
import { Refused } from "fastpaca";
import { branches } from "fastpaca/ai-sdk";
import { notFound } from "next/navigation";
import type { ReactNode } from "react";

import { Assistant } from "@/components/assistant";
import { currentOwner, fp, listChats } from "@/lib/chats";

export default async function Chat({ params }: PageProps<"/chat/[id]">): Promise<ReactNode> {
  const { id } = await params;
  const owned_by = (await currentOwner()) ?? notFound();
  const [stored, chats] = await Promise.all([branches<UIMessage>(fp, id, { owned_by }), listChats(owned_by)]).catch(
    (error) => {
      if (error instanceof Refused && error.code === "not_owner") notFound();
      throw error;
    },
  );
  // In this example the user's ID is also the login, which scripts must not read.
  const user = hash("sha256", owned_by.user);
  return <Assistant key={id} id={id} user={user} stored={stored} chats={chats} />;
}
