import type { UIMessage } from "ai";
import { branches } from "fastpaca/ai-sdk";
import type { ReactNode } from "react";

import { Assistant } from "@/components/assistant";
import { fp, listChats, storedId } from "@/lib/chats";

export default async function Chat({ params }: PageProps<"/chat/[id]">): Promise<ReactNode> {
  const { id } = await params;
  const [stored, chats] = await Promise.all([branches<UIMessage>(fp, await storedId(id)), listChats()]);
  return <Assistant key={id} id={id} stored={stored} chats={chats} />;
}
