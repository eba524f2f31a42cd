// What the parts of a tab share: what it knows of the log, what it owes the log, and its open lines.

import type { Chat } from "@ai-sdk/react";
import type { UIMessage } from "ai";

import { Answers } from "./answers.js";
import { Ledger } from "./ledger.js";
import type { Line } from "./line.js";
import { Log } from "./log.js";
import { isSame, lastOf } from "./messages.js";
import type { StoredChatOptions } from "./options.js";
import { Outbox } from "./outbox.js";
import { FOR_QUEUE, Post } from "./post.js";
import { Routes } from "./routes.js";
import { Posted, tailOf } from "./tail.js";

interface Owner<Message extends UIMessage> {
  readonly options: StoredChatOptions<Message, any>;
  readonly chat: Chat<Message>;
  /** Makes the tab poll soon. */
  wake(): void;
}

export class Context<Message extends UIMessage> {
  readonly routes: Routes;
  readonly log: Log<Message>;
  readonly outbox = new Outbox<Message>(() => this.ledger);
  readonly answers = new Answers(() => this.ledger);
  readonly lines = new Set<Line>();
  /** The newest request to `turn`. */
  post?: Post;
  /** The page may lack a part of the last reply, or has only watched it. It sends no answer until it has seen the log. */
  isBehind = false;
  private takenLedger?: Ledger;

  constructor(readonly tab: Owner<Message>) {
    const { id, stored = { messages: [], version: 0, details: {} } } = tab.options;
    this.routes = new Routes(id, () => tab.options);
    this.log = new Log<Message>(stored, this.routes, () => ({ messages: tab.chat.messages, sent: this.outbox.ids }));
  }

  /** Taken only in the browser, and only once the previous component for this chat has gone. */
  get ledger(): Ledger {
    const { id, user } = this.tab.options;
    return (this.takenLedger ??= Ledger.of(this.routes.api, id, user));
  }

  get isUploading(): boolean {
    return [...this.lines].some((line) => line.isUploading);
  }

  /** The newest request, if it has failed and the page still ends as it did then. */
  get failedPost(): Post | undefined {
    const { post } = this;
    // Usually another tab has got the turn for the queue.
    const hasFailed = post?.outcome === "lost" || (post?.outcome === "rejected" && post.trigger !== FOR_QUEUE);
    return hasFailed && isSame(post.message, lastOf(this.tab.chat.messages)) ? post : undefined;
  }

  /** The fields of a request's body that describe a list. */
  posted(messages: Message[]): Posted<Message> {
    const whole = { messages, seen: [...this.log.seen] };
    return this.tab.options.post === "new" ? tailOf(whole, this.log.stored) : whole;
  }
}
