// What an application gives to `useStoredChat`, and the state that it gets in addition to that of `useChat`.

import type { ChatInit, FileUIPart, UIMessage } from "ai";

import type { History } from "../ai-sdk/page.js";
import type { Loaded } from "./protocol.js";
import type { RouteOptions } from "./routes.js";

export interface StoredChatOptions<Message extends UIMessage = UIMessage, Stored = History<Message>>
  extends Omit<ChatInit<Message>, "id" | "messages" | "transport">, RouteOptions {
  id: string;
  /** The result of `history` or `branches`. The hook reads it once for each `id` and `user`. Without it, the page begins empty. */
  stored?: (Stored & Loaded<Message>) | undefined;
  /** The ID of the signed-in user. With it, the tab keeps unsent messages and approvals when it reloads or leaves the chat. */
  user?: string | undefined;
  /**
   * Which messages the page posts. Choose `new` unless your route reads the older ones. Either value adds the field
   * `fastpaca_requester` to the body. Without the option, the page posts all messages, and no such field.
   */
  post?: "all" | "new" | undefined;
  /** How often a visible, idle page polls. By default every 2 s, slowing to 15 s at rest. It also polls on focus. */
  poll_ms?: number | undefined;
  /** Renders a streaming reply at most this often, in milliseconds. */
  throttle?: number | undefined;
  /** The name of `throttle` in AI SDK 6. If both are given, `throttle` applies. */
  experimental_throttle?: number | undefined;
  /** Called after each later load of the chat. `isChanged` says that the transcript has replaced the page's messages. */
  onLoad?: ((stored: Stored, load: { isChanged: boolean }) => void) | undefined;
}

export type NewMessage<Message extends UIMessage = UIMessage> = { metadata?: Message["metadata"] } & (
  { text: string; files?: FileList | FileUIPart[] } | { parts: Message["parts"] }
);

export interface TabState<Message> {
  /** The user messages that wait for the current turn to end. `queued` is their number for `withdraw`. */
  queued: { queued: number; message: Message }[];
  /** User messages that are neither stored nor in `messages`. The user's next message empties the list. */
  unsent: Message[];
  /**
   * What the page shows as done, although its request has failed. An `answer` is a decision or a tool's result. A `tool`
   * has no result, but may have run before a reload or in another tab.
   */
  pending: "message" | "answer" | "stop" | "tool" | undefined;
  /** False until the page has first polled, and has shown any open reply to its end. */
  hasCaughtUp: boolean;
  /** Whether the chat has messages before those that the page has loaded. */
  hasOlder: boolean;
}
