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
import { type ReactNode, useEffect, useMemo, useState } from "react";

import type { Listed } from "@/lib/chats";
import { useLiveChats } from "@/lib/live-chats";
import { locate } from "@/lib/locate";
import { useSearch } from "@/lib/search";

import { Problems } from "./problems";
import { Sidebar } from "./sidebar";
import { Thread } from "./thread";

/** The browser's back button restores a page with the `stored` of its first render. This maps that to the newest load. */
const newestLoads = new WeakMap<object, Branches<UIMessage>>();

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
  const [loaded] = useState(newestLoads.get(stored) ?? stored);
  const chat = useStoredChat({
    id,
    user,
    stored: loaded,
    post: "new",
    sendAutomaticallyWhen: (state) =>
      lastAssistantMessageIsCompleteWithToolCalls(state) || lastAssistantMessageIsCompleteWithApprovalResponses(state),
    onToolCall({ toolCall: { toolName, toolCallId } }): void {
      if (toolName === "locate")
        void locate().then((output) => chat.addToolOutput({ tool: toolName, toolCallId, output }));
    },
    onLoad(tree, { isChanged }): void {
      newestLoads.set(stored, tree);
      // After a regenerate that failed, assistant-ui has dropped the earlier replies.
      if (!isChanged && runtime.thread.export().messages.length >= tree.messages.length) return;
      runtime.thread.importExternalState(tree);
    },
  });

  // assistant-ui takes the tree of versions only from a chat that begins empty.
  const [hasTree, setHasTree] = useState(false);
  useEffect(() => setHasTree(true), []);
  // A reply that ends before its first word is not stored, and must not count as a version.
  const messages = useMemo(
    () => (hasTree ? chat.messages.filter(({ parts }) => parts.length > 0) : []),
    [hasTree, chat.messages],
  );

  // A page that loads during a regenerate must count as running, or assistant-ui drops the earlier replies.
  const isRegenerating = !chat.hasCaughtUp && loaded.messages.some(({ parentId }) => parentId === loaded.headId);
  const status = isRegenerating && chat.status === "ready" ? "submitted" : chat.status;

  const runtime = useAISDKRuntime(
    // assistant-ui would make a message of each error, and count that as a version.
    { ...chat, messages, status, error: undefined },
    {
      messageRepository: loaded,
      adapters: {
        threadList: {
          threadId: id,
          threads: search.chats.map(({ id, title }) => ({ id, title, status: "regular" })),
          onSwitchToNewThread: () => router.push("/"),
          onSwitchToThread: (other) => router.push(`/chat/${other}`),
        },
      },
    },
  );

  // A stop that fails is `pending`.
  const stop = (): void => void chat.stop().catch(() => {});

  return (
    <AssistantRuntimeProvider runtime={runtime}>
      <Sidebar {...search} />
      <Thread problems={<Problems chat={{ ...chat, messages }} />} onStop={stop} />
    </AssistantRuntimeProvider>
  );
}
