"use client";

// The page's hook for the routes of `fastpaca/ai-sdk`. From the rest of this package it imports only types, so a bundle
// gets neither the client nor its key. `react/tab.ts` explains how it works.

import { useChat, type UseChatHelpers } from "@ai-sdk/react";
import type { UIMessage } from "ai";
import { useEffect, useMemo, useSyncExternalStore } from "react";

import type { History } from "./ai-sdk/page.js";
import type { NewMessage, StoredChatOptions, TabState } from "./react/options.js";
import type { Loaded } from "./react/protocol.js";
import { Tab } from "./react/tab.js";

export type { NewMessage, StoredChatOptions };

export interface StoredChatHelpers<Message extends UIMessage = UIMessage>
  extends UseChatHelpers<Message>, TabState<Message> {
  /** Stops the reply on the server, in whichever process it runs. If this rejects, the stop is `pending`. */
  stop(): Promise<void>;
  /** Stores a user message that waits for the current turn to end. If this rejects, the message is in `unsent`. */
  queueMessage(message: NewMessage<Message>): Promise<void>;
  /** Sends a message of `unsent`, or else retries what is `pending`. Nothing is stored twice. It never rejects. */
  resend(message?: Message): Promise<void>;
  /** Adds older messages to the page, if `hasOlder`. A failure becomes `error`. */
  loadOlder(): Promise<void>;
}

/** `useChat` for a stored chat. It resumes an open reply, and shows what other tabs write. */
export function useStoredChat<Message extends UIMessage = UIMessage, Stored extends Loaded<Message> = History<Message>>(
  options: StoredChatOptions<Message, Stored>,
): StoredChatHelpers<Message> {
  const { id, user, experimental_throttle, throttle = experimental_throttle } = options;
  const tab = useMemo(() => new Tab(options), [id, user]);
  // A tab that the page has left keeps the options of its own chat.
  tab.options = options;
  // AI SDK 6 knows only the experimental name.
  const helpers = useChat({ chat: tab.chat, experimental_throttle: throttle });
  const { failure, isReplyRunning, ...state } = useSyncExternalStore(tab.subscribe, tab.getState, tab.getState);
  useEffect(() => tab.open(), [tab]);
  useEffect(() => warnIfMissing(options.post), [options.post]);
  const { actions } = tab;
  const error = helpers.error ?? failure;
  // The SDK is `ready` whenever it has no stream, even if the reply is still running on the server.
  const busyStatus = helpers.messages.at(-1)?.role === "assistant" ? "streaming" : "submitted";
  const status = isReplyRunning && helpers.status === "ready" ? busyStatus : helpers.status;
  return { ...helpers, ...state, ...actions, id, status, error, addToolResult: actions.addToolOutput };
}

let hasWarned = false;

function warnIfMissing(post: StoredChatOptions["post"]): void {
  if (post !== undefined || hasWarned || !isDevelopment()) return;
  hasWarned = true;
  console.warn(
    'fastpaca: pass `post: "new"` to `useStoredChat`, or `post: "all"` if your route reads older messages. Without ' +
      "`post`, each request uploads the whole chat, and two tabs may run the same tool after a lost response.",
  );
}

function isDevelopment(): boolean {
  try {
    // Bundlers replace this expression. Without a bundler, a browser has no `process`.
    return process.env.NODE_ENV !== "production";
  } catch {
    return false;
  }
}
