// Starts the requests that the hook itself makes through the SDK's `Chat`: the steps from `plan.ts`, and `resend`.

import type { UIMessage } from "ai";

import type { Context } from "./context.js";
import { lastOf } from "./messages.js";
import { FOR_QUEUE, Post } from "./post.js";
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

  postToolResponses(): Promise<void> {
    return this.postList(lastOf(this.context.tab.chat.messages)?.id);
  }

  repeat({ trigger, messageId, message }: Post): Promise<void> {
    const { tab, ledger } = this.context;
    if (trigger === FOR_QUEUE) return this.replyToQueue();
    // The list must end with the message, so remove any error notice that the application has added after it.
    const { messages } = tab.chat;
    tab.chat.messages = messages.slice(0, messages.map(({ id }) => id).lastIndexOf(message.id) + 1);
    return trigger === "submit-message" ? this.postList(messageId) : tab.chat.regenerate(ledger.options);
  }

  /**
   * Sends a message from `unsent` under its original ID, so that it is stored once even if its first request arrived.
   */
  async resend(unsent: Message, mustWait: boolean): Promise<void> {
    const { outbox, ledger, tab } = this.context;
    // Ignore a second click, for which the message has already left `unsent`.
    if (!outbox.unsent.some(({ id }) => id === unsent.id)) return;
    const { message: original, isEdit } = outbox.find(unsent.id)!;
    // An edit would now rewind what others have written since, so it becomes a new message.
    const message = { ...unsent, id: isEdit ? tab.chat.generateId() : unsent.id };
    outbox.remove(original);
    outbox.add(message, "page");
    await (mustWait ? enqueue(this.context, message) : tab.chat.sendMessage(message as never, ledger.options));
  }

  /**
   * Posts the page's messages without adding one. Pass `messageId`, or the SDK may continue an earlier turn's message.
   */
  private postList(messageId: string | undefined): Promise<void> {
    const { tab, ledger } = this.context;
    return tab.chat.sendMessage(undefined, { ...ledger.options, messageId } as never);
  }
}
