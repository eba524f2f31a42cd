"use client";

// The React hook that talks to the routes of `fastpaca/ai-sdk`. It imports only types from the rest of this package, so
// a browser bundle contains neither the client nor its API key. `docs/react-hook.md` explains how it works.

import { useChat, type UseChatHelpers } from "@ai-sdk/react";
import type { UIMessage } from "ai";
import { useEffect, useMemo, useSyncExternalStore } from "react";

import type { History } from "./ai-sdk/page.js";
import type { NewMessage, StoredChatOptions, TabState } from "./tab/options.js";
import type { Loaded } from "./tab/protocol.js";
import { Tab } from "./tab/tab.js";

export type { NewMessage, StoredChatOptions };

/** The result of `useStoredChat`: everything that `useChat` returns, plus the state and actions of a stored chat. */
export interface StoredChatHelpers<Message extends UIMessage = UIMessage>
  extends UseChatHelpers<Message>, TabState<Message> {
  /**
   * Stops the reply on the server, whichever process is writing it. If the request fails, the promise rejects,
   * `pending` becomes `"stop"`, and the hook retries automatically.
   */
  stop(): Promise<void>;
  /**
   * Queues a user message on the server, without interrupting the current reply. The model replies to the queued
   * messages once the current turn has ended. If the request fails, the promise rejects, and the message moves to
   * `unsent`. A chat's first message is sent with `sendMessage` instead.
   */
  queueMessage(message: NewMessage<Message>): Promise<void>;
  /**
   * Sends a message from the `unsent` list again. Without an argument, retries the action that `pending` names.
   * A message is never stored twice, and the promise never rejects.
   */
  resend(message?: Message): Promise<void>;
  /** Loads the previous page of messages, if `hasOlder` is true. A failure is reported in `error`. */
  loadOlder(): Promise<void>;
}

/**
 * Replaces `useChat` for a chat that Fastpaca stores. It also resumes a reply after a reload or a lost connection, and
 * shows what other tabs write.
 *
 * @example
 * const { messages, sendMessage, stop } = useStoredChat({ id, user, stored, post: "new" });
 */
export function useStoredChat<Message extends UIMessage = UIMessage, Stored extends Loaded<Message> = History<Message>>(
  options: StoredChatOptions<Message, Stored>,
): StoredChatHelpers<Message> {
  const { id, user, experimental_throttle, throttle = experimental_throttle } = options;
  const tab = useMemo(() => new Tab(options), [id, user]);
  // Give the latest options only to the current chat's state object (`Tab`), so that requests still running for a
  // previous chat keep that chat's options.
  tab.options = options;
  // Pass `throttle` as `experimental_throttle`, because AI SDK 6 supports only that name.
  const helpers = useChat({ chat: tab.chat, experimental_throttle: throttle });
  const { failure, isReplyRunning, ...state } = useSyncExternalStore(tab.subscribe, tab.getState, tab.getState);
  useEffect(() => tab.open(), [tab]);
  useEffect(() => warnIfMissing(options.post), [options.post]);
  const { actions } = tab;
  const error = helpers.error ?? failure;
  // Choose the status to report while a reply is running on the server but this tab has no stream. The AI SDK itself
  // would report `ready` in that case.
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
    // Read `process.env.NODE_ENV`, which bundlers replace with a constant. In a browser without a bundler, it throws.
    return process.env.NODE_ENV !== "production";
  } catch {
    return false;
  }
}
