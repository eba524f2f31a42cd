"use client";

// The page's hook for the routes of `fastpaca/ai-sdk`. From the rest of this package it imports only types, so a bundle
// gets neither the client nor its key.

import { useChat, type UseChatHelpers } from "@ai-sdk/react";
import type { UIMessage } from "ai";
import { useEffect, useMemo, useRef, useSyncExternalStore } from "react";

import type { History } from "./ai-sdk/page.js";
import type { Loaded } from "./ai-sdk/serve.js";
import { NewMessage, StoredChatOptions, Tab, TabState } from "./react/tab.js";

export type { NewMessage, StoredChatOptions };

export interface StoredChatHelpers<Message extends UIMessage = UIMessage>
  extends UseChatHelpers<Message>, TabState<Message> {
  /** Stops the reply on the server, in whichever process it runs. Its text so far stays. */
  stop(): Promise<void>;
  /** Stores a user message that waits for the current turn to end. The page then shows the message and its reply. */
  queueMessage(message: NewMessage<Message>): Promise<void>;
}

/** `useChat` for a stored chat. It resumes an open reply, and shows what other tabs write. */
export function useStoredChat<Message extends UIMessage = UIMessage, Stored extends Loaded<Message> = History<Message>>(
  options: StoredChatOptions<Message, Stored>,
): StoredChatHelpers<Message> {
  const latest = useRef(options);
  latest.current = options;
  const { id, throttle } = options;
  const tab = useMemo(() => new Tab(id, () => latest.current), [id]);
  // AI SDK 6 knows only the experimental name.
  const helpers = useChat({ chat: tab.chat, experimental_throttle: throttle });
  const state = useSyncExternalStore(tab.subscribe, tab.getState, tab.getState);
  useEffect(() => tab.open(), [tab]);
  return { ...helpers, ...state, stop: tab.stop, queueMessage: tab.queueMessage };
}
