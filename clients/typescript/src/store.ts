// The core of `useStoredChat` as a store, for Svelte and any other framework. It needs only the package `ai`. Like the
// React hook, it imports only types from the rest of this package.

import type { UIMessage } from "ai";

import type { History } from "./ai-sdk/page.js";
import type { NewMessage, StoredChatOptions, StoredChatState } from "./tab/options.js";
import type { Loaded } from "./tab/protocol.js";
import { Store } from "./tab/store.js";

export type { NewMessage, StoredChatOptions, StoredChatState };

/** The result of `createChatStore`. It is also a Svelte store. Its functions work without `this`. */
export interface ChatStore<Message extends UIMessage = UIMessage> {
  /** Returns the chat's current state and its actions. Each change makes a new object. */
  getState(): StoredChatState<Message>;
  /** Calls `listener` immediately, and after each change. Returns a function that ends the subscription. */
  subscribe(listener: (state: StoredChatState<Message>) => void): () => void;
  /**
   * Starts to follow the chat: loads changes, resumes a running reply, and restores unsent messages. Call it when the
   * component mounts, and never on the server. Returns a function to call when the component unmounts, which closes the
   * connections and does not stop the reply.
   */
  open(): () => void;
}

/**
 * Creates the state of one chat for a page, with the options and the behaviour of `useStoredChat`. It sends nothing
 * before `open`, so a server can render it. For another `id` or `user`, create another store.
 *
 * @example
 * const chat = createChatStore({ id, user, stored, post: "new" });
 * chat.subscribe(({ messages }) => render(messages));
 * const close = chat.open();
 */
export function createChatStore<
  Message extends UIMessage = UIMessage,
  Stored extends Loaded<Message> = History<Message>,
>(options: StoredChatOptions<Message, Stored>): ChatStore<Message> {
  const { getState, subscribe, open } = new Store(options);
  return { getState, subscribe, open };
}
