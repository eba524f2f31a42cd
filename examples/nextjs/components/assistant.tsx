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
import { inWords } from "@/lib/errors";
import { Known } from "@/lib/known";

import { Sidebar } from "./sidebar";
import { Thread } from "./thread";

/** How often an idle page looks for changes from other tabs. */
const POLL_MS = 2_000;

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
  const [known] = useState(() => new Known(stored));
  const api = `/api/chat/${id}/stream`;
  const chat = useChat({
    id,
    sendAutomaticallyWhen: lastAssistantMessageIsCompleteWithApprovalResponses,
    transport: new DefaultChatTransport({
      body: () => ({ seen: known.seen }),
      prepareReconnectToStreamRequest: () => ({
        api: `${api}?version=${known.tree.version}&last=${encodeURIComponent(known.tree.headId ?? "")}`,
      }),
    }),
  });

  useEffect(() => known.show(chat.messages), [known, chat.messages]);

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
    // assistant-ui would make a message of each error, and count that as a version.
    { ...chat, status, error: undefined, stop },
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
            if (!confirm("Erase this chat for good?")) return;
            await eraseChat(erased);
            if (erased === id) router.replace("/");
          },
        },
      },
    },
  );

  // Shows what other tabs have written, and follows their replies.
  const isIdle = status === "ready" || status === "error";
  const last = chat.messages.at(-1);
  useEffect(() => {
    if (!isIdle) return;
    let isWanted = true;
    const timer = setInterval(async () => {
      const tree = document.hidden ? undefined : await known.fetchNewer(id);
      if (!tree || !isWanted) return;
      // After a regenerate that failed, assistant-ui has dropped the earlier replies.
      const lacksVersions = runtime.thread.export().messages.length < tree.messages.length;
      if (!known.update(tree) && !lacksVersions) return;
      // The text of a rejected message returns to the composer.
      if (status === "error" && last?.role === "user" && !tree.messages.some(({ message }) => message.id === last.id))
        runtime.thread.composer.setText(last.parts.map((part) => (part.type === "text" ? part.text : "")).join(""));
      runtime.thread.importExternalState(tree);
      router.refresh();
      await resumeStream();
    }, POLL_MS);
    return () => {
      isWanted = false;
      clearInterval(timer);
    };
  }, [id, isIdle, status, last, known, runtime, router, resumeStream]);

  return (
    <AssistantRuntimeProvider runtime={runtime}>
      <Sidebar />
      <Thread
        error={chat.error && inWords(chat.error)}
        onRetry={last?.role === "user" ? () => void chat.regenerate() : undefined}
      />
    </AssistantRuntimeProvider>
  );
}
