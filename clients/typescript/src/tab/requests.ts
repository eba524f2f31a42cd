// Starts the requests that the hook itself makes through the SDK's `Chat`: the actions from `plan.ts`, and `resend`.

import type { UIMessage } from "ai";

import type { Context } from "./context.js";
import { lastOf } from "./messages.js";
import { AFTER_POLL, FOR_QUEUE, Post } from "./post.js";
import { enqueue } from "./queue.js";

export class Requests<Message extends UIMessage> {
  constructor(private readonly context: Context<Message>) {}

  /**
   * Resumes the open reply. The stream replays the whole message, and early releases of AI SDK 6 would append it to the
   * partial message on the page. So that message is hidden from the SDK while the request starts.
   */
  resume(): void {
    const { chat } = this.context.tab;
    const { messages } = chat;
    chat.messages = messages.filter((message) => message !== chat.lastMessage || message.role !== "assistant");
    void chat.resumeStream();
    chat.messages = messages;
  }

  replyToQueue(): Promise<void> {
    return this.context.tab.chat.regenerate({ metadata: FOR_QUEUE });
  }

  /** Posts the last message, with any approvals and tool results that are not stored, so that the turn continues. */
  postToolResponses(): Promise<void> {
    const { tab, toolResponses } = this.context;
    return this.postList(lastOf(tab.chat.messages)?.id, toolResponses.all.length === 0 ? AFTER_POLL : undefined);
  }

  repeat({ trigger, messageId, message }: Post): Promise<void> {
    const { tab, ledger } = this.context;
    if (trigger === FOR_QUEUE) return this.replyToQueue();
    // Remove everything after the message that is being retried, such as an error notice that the application has
    // added. The posted list must end with that message.
    const { messages } = tab.chat;
    tab.chat.messages = messages.slice(0, messages.map(({ id }) => id).lastIndexOf(message.id) + 1);
    return trigger === "submit-message" ? this.postList(messageId) : tab.chat.regenerate(ledger.options);
  }

  /**
   * Sends a message from `unsent` again, through the queue if `mustWait` is set. The message keeps its ID, so that it
   * is stored once even if its first request arrived. A failed edit is the exception: it is sent as a new message.
   */
  async resend(unsent: Message, mustWait: boolean): Promise<void> {
    const { outbox, ledger, tab } = this.context;
    // Do nothing if the message is no longer in `unsent`, as after a double click on a resend button.
    if (!outbox.unsent.some(({ id }) => id === unsent.id)) return;
    const { message: original, isEdit } = outbox.find(unsent.id)!;
    // Resend a failed edit as a new message with a new ID. Sending it as an edit would rewind any messages that were
    // written since the failure.
    const message = { ...unsent, id: isEdit ? tab.chat.generateId() : unsent.id };
    outbox.remove(original);
    outbox.add(message, "page");
    await (mustWait ? enqueue(this.context, message) : tab.chat.sendMessage(message as never, ledger.options));
  }

  /**
   * Posts the page's messages without adding a new message. `messageId` identifies the message to continue or edit.
   * Without that ID, the SDK may continue a message from an earlier turn.
   */
  private postList(messageId: string | undefined, metadata?: string): Promise<void> {
    const { tab, ledger } = this.context;
    return tab.chat.sendMessage(undefined, { ...ledger.options, messageId, metadata } as never);
  }
}
