"use client";

// The React hook that talks to the routes of `fastpaca/ai-sdk`. It imports only types from the rest of this package, so
// a browser bundle contains neither the client nor its API key. `docs/react-hook.md` explains how it works.

import { Chat, useChat, type UseChatHelpers } from "@ai-sdk/react";
import type { ChatInit, UIMessage } from "ai";
import { useEffect, useMemo, useSyncExternalStore } from "react";

import type { History } from "./ai-sdk/page.js";
import type { NewMessage, StoredChatOptions, TabActions, TabState } from "./tab/options.js";
import type { Loaded } from "./tab/protocol.js";
import { Tab, viewOf } from "./tab/tab.js";

export type { NewMessage, StoredChatOptions };

/** The result of `useStoredChat`: everything that `useChat` returns, plus the state and actions of a stored chat. */
export interface StoredChatHelpers<Message extends UIMessage = UIMessage>
  extends Omit<UseChatHelpers<Message>, "stop">, TabState<Message>, TabActions<Message> {}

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
  // The casts are needed because `@ai-sdk/react` may depend on another copy of `ai`, whose types TypeScript treats as
  // different.
  const tab = useMemo(() => new Tab(options, (init, isResumed) => new ReactChat(init, isResumed) as never), [id, user]);
  // Give the latest options only to the current chat's state object (`Tab`), so that requests still running for a
  // previous chat keep that chat's options.
  tab.options = options;
  // Pass `throttle` as `experimental_throttle`, because AI SDK 6 supports only that name.
  const helpers = useChat<Message>({ chat: tab.chat as never, experimental_throttle: throttle });
  const state = useSyncExternalStore(tab.subscribe, tab.getState, tab.getState);
  useEffect(() => tab.open(), [tab]);
  const actions = tab.actions as TabActions<Message> & Pick<UseChatHelpers<Message>, "addToolOutput">;
  return { ...helpers, ...viewOf(helpers, state), ...actions, id, addToolResult: actions.addToolOutput };
}

/** The SDK's chat for React, which can also show a resumed reply's replayed chunks in a single render. */
class ReactChat<Message extends UIMessage> extends Chat<Message> {
  constructor(init: ChatInit<Message>, isResumed: () => boolean) {
    super(init as never);
    // Render only once for all chunks of a resumed stream that arrive together. Such a stream begins by replaying all
    // earlier chunks. Older SDKs render each chunk synchronously, and React fails with "Maximum update depth exceeded"
    // after 50 such renders.
    const subscribe = this["~registerMessagesCallback"];
    const mustBatch = () => this.status === "streaming" && isResumed();
    this["~registerMessagesCallback"] = (render, throttleMs) => subscribe(batched(render, mustBatch), throttleMs);
  }

  showError(error: Error): void {
    this.setStatus({ status: "error", error });
  }
}

/** Wraps `callback` so that, while `mustBatch` returns true, a burst of calls runs it once, after the burst. */
function batched(callback: () => void, mustBatch: () => boolean): () => void {
  let isScheduled = false;
  return () => {
    if (!mustBatch()) return callback();
    if (isScheduled) return;
    isScheduled = true;
    setTimeout(() => {
      isScheduled = false;
      callback();
    });
  };
}
