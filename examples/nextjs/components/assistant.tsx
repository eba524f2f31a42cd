"use client";

// Connects assistant-ui with the routes. Everything that it shows comes from Fastpaca.

import { useAISDKRuntime } from "@assistant-ui/ai-sdk";
import { AssistantRuntimeProvider } from "@assistant-ui/react";
import {
  lastAssistantMessageIsCompleteWithApprovalResponses,
  lastAssistantMessageIsCompleteWithToolCalls,
  type UIMessage,
} from "ai";
import type { Branches } from "fastpaca/ai-sdk";
import { useStoredChat } from "fastpaca/react";
import { useRouter } from "next/navigation";
import { type ReactNode, useEffect, useState } from "react";

import { eraseChat } from "@/app/actions";
import type { Listed } from "@/lib/chats";
import { useLiveChats } from "@/lib/live-chats";
import { locate } from "@/lib/locate";
import { useSearch } from "@/lib/search";

import { Problems } from "./problems";
import { Sidebar } from "./sidebar";
import { Thread } from "./thread";

export function Assistant({
  id,
  user,
  stored,
  chats: rendered,
}: {
  id: string;
  user: string;
  stored: Branches<UIMessage>;
  chats: Listed[];
}): ReactNode {
  const router = useRouter();
  const search = useSearch(useLiveChats(user, rendered));
  const [loaded] = useState(stored);
  const chat = useStoredChat({
    id,
    user,
    stored,
    post: "new",
    sendAutomaticallyWhen: (state) =>
      lastAssistantMessageIsCompleteWithToolCalls(state) || lastAssistantMessageIsCompleteWithApprovalResponses(state),
    onToolCall({ toolCall: { toolName, toolCallId } }): void {
      if (toolName === "locate")
        void locate().then((output) => chat.addToolOutput({ tool: toolName, toolCallId, output }));
    },
    onLoad(tree, { isChanged }): void {
      // After a regenerate that failed, assistant-ui has dropped the earlier replies.
      if (!isChanged && runtime.thread.export().messages.length >= tree.messages.length) return;
      runtime.thread.importExternalState(tree);
      router.refresh();
    },
  });

  // assistant-ui takes the tree of versions only from a chat that begins empty.
  const [hasTree, setHasTree] = useState(false);
  useEffect(() => setHasTree(true), []);
  const messages = hasTree ? chat.messages : [];

  // A page that loads during a regenerate must count as running, or assistant-ui drops the earlier replies.
  const isRegenerating = !chat.hasCaughtUp && loaded.messages.some(({ parentId }) => parentId === loaded.headId);
  const status = isRegenerating && chat.status === "ready" ? "submitted" : chat.status;

  // Updates the page that the browser's back button returns to.
  const isStreaming = chat.status === "streaming";
  useEffect(() => {
    if (isStreaming) router.refresh();
  }, [isStreaming, router]);

  const runtime = useAISDKRuntime(
    // assistant-ui would make a message of each error, and count that as a version. A stop that fails is `pending`.
    { ...chat, messages, status, error: undefined, stop: () => chat.stop().catch(() => {}) },
    {
      messageRepository: loaded,
      adapters: {
        threadList: {
          threadId: id,
          threads: search.chats.map(({ id, title }) => ({ id, title, status: "regular" })),
          onSwitchToNewThread: () => router.push("/"),
          onSwitchToThread: (other) => router.push(`/chat/${other}`),
          async onDelete(erased) {
            if (!confirm("Erase this chat for good?")) return;
            await eraseChat(erased);
            if (erased === id) router.replace("/");
          },
        },
      },
    },
  );

  return (
    <AssistantRuntimeProvider runtime={runtime}>
      <Sidebar {...search} />
      <Thread problems={<Problems chat={chat} />} />
    </AssistantRuntimeProvider>
  );
}
