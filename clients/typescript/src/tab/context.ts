// The state that the helper classes of a `Tab` (one chat in one browser tab) share: the copy of the stored chat, the
// work that the server has not confirmed, and the open requests.

import type { UIMessage } from "ai";

import type { Chat } from "./chat.js";
import { Ledger } from "./ledger.js";
import { Log } from "./log.js";
import { seenAsStored } from "./markers.js";
import { afterLastReply, idsOf, isSame, lastOf, lastUserMessage, without } from "./messages.js";
import type { StoredChatOptions } from "./options.js";
import { Outbox } from "./outbox.js";
import { FOR_QUEUE, Post, wasDeclined } from "./post.js";
import { messagesAfter } from "./protocol.js";
import { Routes } from "./routes.js";
import type { StreamRequest } from "./stream-request.js";
import { Posted, tailOf } from "./tail.js";
import { ToolResponses } from "./tool-responses.js";

interface Owner<Message extends UIMessage> {
  readonly options: StoredChatOptions<Message, any>;
  readonly chat: Chat<Message>;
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
  /**
   * The IDs of the messages that the route has accepted from this tab, and of their replies, even if no poll has loaded
   * them yet.
   */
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
  /** Whether a poll has found that the chat no longer exists, after the page had shown stored messages of it. */
  isErased = false;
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

  /** The IDs of the messages that the page shows as stored: those that are loaded, or that the route accepted. */
  get storedIds(): Set<string> {
    return new Set([...idsOf(this.log.allMessages), ...this.acceptedIds]);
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
   * request's last message, so the next request would rewind the later messages without storing the edit. An edit
   * with a new ID is stored with the next request, unless a notice follows the edit.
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
    const wouldBeStored = isIn(afterLastReply(tab.chat.messages));
    const isEdit = (message: Message) =>
      isLoaded(message) || (!wouldBeStored(message) && this.droppedFor(message).length > 0);
    return hasFailed ? unstored.filter(isEdit) : [];
  }

  /**
   * Undoes a failed request before the next one is sent. Moves its `messages` to `unsent`, and shows the stored
   * messages that they had replaced again, which the next request would otherwise rewind. An edit replaces messages
   * under the original's ID, or under a new ID after the page has dropped the original, as in assistant-ui.
   */
  withhold(messages: Message[]): void {
    if (messages.length === 0) return;
    const { log, tab } = this;
    for (const message of messages) this.moveToUnsent(message, this.originalOf(message) ?? this.droppedFor(message));
    // The page cannot restore a replaced message that no poll has loaded. If that message does not count as seen,
    // `turn` rejects the next request instead of rewinding the message.
    log.forgetAllBut([...tab.chat.messages, ...log.allMessages]);
  }

  /**
   * Moves an unstored message from the page's `messages` to the hook's `unsent` list, and shows `restored` in its
   * place. By default, an edit is replaced by the stored original and the messages after the original.
   */
  moveToUnsent(message: Message, restored = this.originalOf(message) ?? []): void {
    const { chat } = this.tab;
    const position = chat.messages.findIndex(({ id }) => id === message.id);
    const later = without(chat.messages.slice(position + 1), restored);
    chat.messages = [...chat.messages.slice(0, position), ...restored, ...later];
    this.outbox.displace(message);
  }

  /** Returns the transcript from the stored message with the same ID on, if there is such a message. */
  private originalOf(message: Message): Message[] | undefined {
    const { transcript } = this.log;
    const position = transcript.findIndex(({ id }) => id === message.id);
    return position < 0 ? undefined : transcript.slice(position);
  }

  /** Returns the stored messages that the page has dropped at the position where it now shows `message`. */
  private droppedFor(message: Message): Message[] {
    const ids = idsOf(this.tab.chat.messages);
    const stored = messagesAfter(this.log.stored, ids[ids.indexOf(message.id) - 1]);
    return without(stored, without(this.tab.chat.messages, [message]));
  }

  /** Requests a stream that replays the open reply from its start. */
  requestReplay(init: RequestInit): Promise<Response> {
    const last = lastOf(this.tab.chat.messages.filter(({ id }) => id));
    return this.routes.request({ requester: "", version: this.log.stored.version, last: last?.id ?? "" }, init);
  }

  /** Returns the fields `messages` and `seen` of a request's body. With `post: "new"`, stored messages are left out. */
  posted(messages: Message[]): Posted<Message> {
    const { log, storedIds, tab } = this;
    const whole = { messages, seen: [...log.seen] };
    const posted = tab.options.post === "new" ? tailOf(whole, log.stored) : whole;
    const newestStored = lastUserMessage(posted.messages.filter(({ id }) => storedIds.has(id)));
    return newestStored ? { ...posted, seen: [...posted.seen, seenAsStored(newestStored.id)] } : posted;
  }
}
