// The options and the results that the React hook, the Vue composable and the store share.

import type { AbstractChat, ChatInit, FileUIPart, UIMessage } from "ai";

import type { History } from "../ai-sdk/page.js";
import type { Loaded } from "./protocol.js";
import type { RouteOptions } from "./routes.js";

/** The options of `useStoredChat` and `createChatStore`. They also take the callbacks and schemas of `useChat`. */
export interface StoredChatOptions<Message extends UIMessage = UIMessage, Stored = History<Message>>
  extends Omit<ChatInit<Message>, "id" | "messages" | "transport">, RouteOptions {
  /** The chat's ID. To start a new chat, pass any unused ID, such as a UUID. */
  id: string;
  /**
   * The messages for the first render: the result of `history` or `branches`. The hook reads it only when it mounts,
   * and when `id` or `user` changes. By default, the page starts empty and loads the chat with its first poll.
   */
  stored?: (Stored & Loaded<Message>) | undefined;
  /**
   * The ID of the signed-in user. If set, the browser tab keeps that user's unsent messages and approvals across a
   * reload or a switch to another chat. If omitted, a reload or a switch discards them, so that the next person who
   * signs in to the tab cannot see them.
   */
  user?: string | undefined;
  /**
   * Which messages each request uploads: `"new"` to leave out the older messages that are known to be stored, or
   * `"all"` if your route reads older messages from the body. Either value adds the field `fastpaca_requester` to the
   * body, which ensures that only the requesting tab runs `onToolCall`. By default, all messages are uploaded without
   * that field, and the hook logs a warning in development.
   */
  post?: "all" | "new" | undefined;
  /**
   * How often a visible, idle page checks for changes from other tabs, in milliseconds. By default, the interval is
   * 2,000, and grows to 15,000 while nothing happens. `Infinity` turns off the regular checks. The page then still
   * checks when it mounts, when the user returns to it, when it comes back online, and after its own requests.
   */
  poll_ms?: number | undefined;
  /** The minimum time between two renders of a streaming reply, in milliseconds. By default, there is no limit. */
  throttle?: number | undefined;
  /**
   * AI SDK 6's name for `throttle`: the minimum time between two renders of a streaming reply, in milliseconds. If both
   * options are set, `throttle` applies. By default, there is no limit.
   */
  experimental_throttle?: number | undefined;
  /**
   * Called with the loaded chat whenever the hook has loaded messages from the route, and when the hook resets the page
   * after a response with status 409 or 413. Not called for the initial `stored`. `isChanged` is true if the stored
   * transcript has replaced the page's `messages`, for example because another tab wrote to the chat. By default, no
   * callback runs.
   */
  onLoad?: ((stored: Stored, load: { isChanged: boolean }) => void) | undefined;
}

/** A user message for `queueMessage`: either `text` with optional `files`, or a list of `parts`. */
export type NewMessage<Message extends UIMessage = UIMessage> = { metadata?: Message["metadata"] } & (
  { text: string; files?: FileList | FileUIPart[] } | { parts: Message["parts"] }
);

export interface TabState<Message> {
  /**
   * The user messages that wait on the server for the current turn to end. To cancel one, your backend passes its
   * `queued` number to `withdraw`.
   */
  queued: { queued: number; message: Message }[];
  /**
   * The user messages that could not be stored, and are no longer in `messages`. Offer `resend(message)` and
   * `discard(message)` for each. After a reload, a file over 75 KB has an empty `url`, and must be attached again.
   */
  unsent: Message[];
  /**
   * The action that has not reached the server, if any. Call `resend()` to retry it.
   *
   * - `"message"`: the request with the last user message failed.
   * - `"answer"`: the request with an approval or a tool's result failed.
   * - `"stop"`: the request to stop the reply failed.
   * - `"tool"`: a tool call has no result, but its tool may already have run, before a reload or in another tab.
   */
  pending: "message" | "answer" | "stop" | "tool" | undefined;
  /**
   * Whether the hook has finished its initial check for changes on the server. Starts as `false`, and becomes `true`
   * after the first poll, even a failed one. If that poll finds a reply to resume, becomes `true` once the reply has
   * ended.
   */
  hasCaughtUp: boolean;
  /** Whether the chat has older messages, which `loadOlder` can fetch. */
  hasOlder: boolean;
  /**
   * Whether the chat was erased, was deleted or has expired while the page showed it. `messages` is then empty. An
   * erased chat rejects new messages for ten minutes, so offer a new chat.
   */
  isErased: boolean;
}

export interface TabActions<Message extends UIMessage> {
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
   * A message is never stored twice, and the promise never rejects. If a file of the message has an empty `url`, this
   * only sets `error`: pass a copy of the message in which that part is replaced or removed.
   */
  resend(message?: Message): Promise<void>;
  /** Removes a message from the `unsent` list without sending it. */
  discard(message: Message): void;
  /** Loads the previous page of messages, if `hasOlder` is true. A failure is reported in `error`. */
  loadOlder(): Promise<void>;
}

type SdkAction = "sendMessage" | "regenerate" | "addToolOutput" | "addToolApprovalResponse" | "clearError";

/**
 * The state and the actions of a stored chat outside React. It also has these members of the SDK's `useChat`:
 * `messages`, `status`, `error`, `sendMessage`, `regenerate`, `addToolOutput`, `addToolApprovalResponse` and
 * `clearError`.
 */
export interface StoredChatState<Message extends UIMessage = UIMessage>
  extends
    Pick<AbstractChat<Message>, "messages" | "status" | "error" | SdkAction>,
    TabState<Message>,
    TabActions<Message> {
  /** The chat's ID. */
  id: string;
  /** Replaces the messages that the page shows. It changes nothing on the server. */
  setMessages(messages: Message[] | ((messages: Message[]) => Message[])): void;
}

let hasWarned = false;

export function warnIfMissing(post: StoredChatOptions["post"]): void {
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
