// The state that the helper classes of a `Tab` (one chat in one browser tab) share: the copy of the stored chat, the
// work that the server has not confirmed, and the open requests.

import type { UIMessage } from "ai";

import type { StoredChat } from "./chat.js";
import { Ledger } from "./ledger.js";
import { Log } from "./log.js";
import { isSame, lastOf, lastUserMessage, without } from "./messages.js";
import type { StoredChatOptions } from "./options.js";
import { Outbox } from "./outbox.js";
import { FOR_QUEUE, Post, wasDeclined } from "./post.js";
import { Routes } from "./routes.js";
import type { StreamRequest } from "./stream-request.js";
import { Posted, tailOf } from "./tail.js";
import { ToolResponses } from "./tool-responses.js";

interface Owner<Message extends UIMessage> {
  readonly options: StoredChatOptions<Message, any>;
  readonly chat: StoredChat<Message>;
  /** Makes the tab poll the route for changes as soon as possible. */
  wake(): void;
  /** Renders any change of the tab's state. */
  publish(): void;
}

export class Context<Message extends UIMessage> {
  readonly routes: Routes;
  readonly log: Log<Message>;
  readonly outbox = new Outbox<Message>(() => this.ledger);
  readonly toolResponses = new ToolResponses(() => this.ledger);
  readonly openRequests = new Set<StreamRequest>();
  /** The tab's newest `POST` request to the route that calls `turn`, and the outcome of that request. */
  post?: Post;
  /** The IDs of the messages that the route has accepted from this tab, even if no poll has loaded them yet. */
  readonly acceptedIds = new Set<string>();
  /**
   * Whether the page's copy of the last reply may be incomplete, or came from a resumed stream. While this flag is set,
   * approvals and tool results are not sent automatically, but wait until a poll has updated the page.
   */
  isBehind = false;
  /**
   * Whether a poll has found a running reply that the tab is resuming. This flag keeps the hook's `status` from
   * becoming `ready` between the end of one stream and the start of the next.
   */
  isReplyRunning = false;
  private takenLedger?: Ledger;

  constructor(readonly tab: Owner<Message>) {
    const { id, stored = { messages: [], version: 0, details: {} } } = tab.options;
    this.routes = new Routes(id, () => tab.options);
    this.log = new Log<Message>(stored, this.routes, () => ({ messages: tab.chat.messages, sent: this.outbox.ids }));
  }

  /**
   * The record of the user messages, approvals, tool results and stop request that the server has not confirmed. The
   * record is looked up on first use, not in the constructor, which also runs during server rendering and before the
   * previous component for this chat has unmounted.
   */
  get ledger(): Ledger {
    const { id, user } = this.tab.options;
    this.takenLedger ??= Ledger.of(this.routes.api, id, user);
    return this.takenLedger.successor ?? this.takenLedger;
  }

  get isUploading(): boolean {
    return [...this.openRequests].some((request) => request.isUploading);
  }

  /**
   * The request that `resend()` can retry: the newest request to `turn`, if that request failed and the page still ends
   * with the posted message, apart from error notices. A request that failed with 409 or 413 cannot be retried.
   */
  get failedPost(): Post | undefined {
    const { post } = this;
    // Do not count a rejected request for the reply to queued messages as a failure. Usually another tab has requested
    // that reply first.
    const hasFailed = post?.outcome === "lost" || (post?.outcome === "rejected" && post.trigger !== FOR_QUEUE);
    const last = this.unstoredMessage ?? lastOf(this.tab.chat.messages);
    return hasFailed && isSame(post.message, last) ? post : undefined;
  }

  /** The page's last user message, if it is not stored. The application may have added an error notice after it. */
  get unstoredMessage(): Message | undefined {
    const message = lastUserMessage(this.tab.chat.messages);
    return this.outbox.shown.some(({ id }) => id === message?.id) ? message : undefined;
  }

  /**
   * The page's unstored messages that were part of a failed request, and must be left out of the next request.
   *
   * If the route rejected or rate-limited the request, all its unstored messages are left out, because any of them may
   * be the cause. After any other failure, only an edited message is left out. `turn` stores an edit only if it is the
   * request's last message, so the next request would rewind the later messages without storing the edit.
   *
   * An edit is not left out if its original was accepted, but no poll has loaded the original yet. The page cannot
   * restore that original, and a request without the message would rewind the original too.
   */
  get withheld(): Message[] {
    const { post, outbox, log, tab } = this;
    if (post === undefined) return [];
    const isIn = (list: UIMessage[]) => (message: Message) => list.some(({ id }) => id === message.id);
    const unstored = outbox.shown.filter(isIn(post.carried)).filter(isIn(tab.chat.messages));
    const isLoaded = isIn(log.transcript);
    if (wasDeclined(post)) return unstored.filter((message) => isLoaded(message) || !this.acceptedIds.has(message.id));
    const hasFailed = post.outcome === "lost" || post.outcome === "rejected";
    return hasFailed ? unstored.filter(isLoaded) : [];
  }

  /**
   * Moves unstored messages from the page's `messages` to the hook's `unsent` list. If a moved message is an edit, the
   * page shows the stored original and the messages after the original again.
   */
  moveToUnsent(messages: Message[]): void {
    const { chat } = this.tab;
    for (const message of messages) {
      const position = chat.messages.findIndex(({ id }) => id === message.id);
      const { transcript } = this.log;
      const editedAt = transcript.findIndex(({ id }) => id === message.id);
      const restored = editedAt < 0 ? [] : transcript.slice(editedAt);
      const later = without(chat.messages.slice(position + 1), restored);
      chat.messages = [...chat.messages.slice(0, position), ...restored, ...later];
      this.outbox.displace(message);
    }
  }

  /** Requests a stream that replays the open reply from its start. */
  requestReplay(init: RequestInit): Promise<Response> {
    const last = lastOf(this.tab.chat.messages.filter(({ id }) => id));
    return this.routes.request({ requester: "", version: this.log.stored.version, last: last?.id ?? "" }, init);
  }

  /** Returns the fields `messages` and `seen` of a request's body. With `post: "new"`, stored messages are left out. */
  posted(messages: Message[]): Posted<Message> {
    const whole = { messages, seen: [...this.log.seen] };
    return this.tab.options.post === "new" ? tailOf(whole, this.log.stored) : whole;
  }
}
