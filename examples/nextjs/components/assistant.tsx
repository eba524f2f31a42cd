"use client";

// Connects assistant-ui with the routes. Everything that it shows comes from Fastpaca.

import { useChat } from "@ai-sdk/react";
import { useAISDKRuntime } from "@assistant-ui/ai-sdk";
import { AssistantRuntimeProvider } from "@assistant-ui/react";
import { DefaultChatTransport, lastAssistantMessageIsCompleteWithApprovalResponses, type UIMessage } from "ai";
import type { Branches } from "fastpaca/ai-sdk";
import { useRouter } from "next/navigation";
import { type ReactNode, useEffect, useState, useTransition } from "react";

import { eraseChat } from "@/app/actions";
import type { Listed } from "@/lib/chats";

import { Sidebar } from "./sidebar";
import { Thread } from "./thread";

export function Assistant({
  id,
  stored,
  chats,
}: {
  id: string;
  stored: Branches<UIMessage>;
  chats: Listed[];
}): ReactNode {
  const router = useRouter();
  const [loaded] = useState(stored);
  const api = `/api/chat/${id}/stream`;
  const chat = useChat({
    id,
    sendAutomaticallyWhen: lastAssistantMessageIsCompleteWithApprovalResponses,
    transport: new DefaultChatTransport({
      prepareReconnectToStreamRequest: () => ({
        api: `${api}?version=${loaded.version}&last=${encodeURIComponent(loaded.headId ?? "")}`,
      }),
    }),
  });

  // A page that loads during a regenerate must count as running, or assistant-ui drops the earlier replies.
  const [isRegenerating, setRegenerating] = useState(
    loaded.messages.some(({ parentId }) => parentId === loaded.headId),
  );
  const { resumeStream } = chat;
  useEffect(() => void resumeStream().finally(() => setRegenerating(false)), [resumeStream]);
  const status = isRegenerating && chat.status === "ready" ? "submitted" : chat.status;

  // Updates the list of chats, and the page that the browser's back button returns to.
  const isStreaming = chat.status === "streaming";
  useEffect(() => {
    if (isStreaming) router.refresh();
  }, [isStreaming, router]);

  // The `stop` of `useChat` only closes the connection, as a reload does.
  const [isStopping, startStopping] = useTransition();
  const stop = (): Promise<void> => {
    startStopping(async () => void (await fetch(api, { method: "DELETE" })));
    return chat.stop();
  };

  const runtime = useAISDKRuntime(
    { ...chat, status, stop },
    {
      messageRepository: loaded,
      isSendDisabled: isStopping,
      adapters: {
        threadList: {
          threadId: id,
          threads: chats.map((listed) => ({ ...listed, status: "regular" })),
          onSwitchToNewThread: () => router.push("/"),
          onSwitchToThread: (other) => router.push(`/chat/${other}`),
          async onDelete(erased) {
            await eraseChat(erased);
            if (erased === id) router.replace("/");
          },
        },
      },
    },
  );

  return (
    <AssistantRuntimeProvider runtime={runtime}>
      <Sidebar />
      <Thread />
    </AssistantRuntimeProvider>
  );
}
