// Applies a poll's result to the page's messages and to the record of pending work. No user message is lost here: each
// message is either stored, still on the page, or moved to `unsent`, unless it was stored and has been erased since.

import type { UIMessage } from "ai";

import type { Context } from "./context.js";
import type { PollResult } from "./log.js";
import { merge } from "./merge.js";
import { callsOf, idsOf, isSame, isWholeReply, lastOf } from "./messages.js";
import { cursorOf, messagesOf } from "./protocol.js";

export function show<Message extends UIMessage>(context: Context<Message>, result: PollResult<Message>): void {
  const { log, outbox, toolResponses, post } = context;
  const { chat, options } = context.tab;
  const { stored, update } = result;
  const previous = log.stored;
  const erased = erasedIds(context, result);
  const gone = [...(update.gone ?? []), ...erased];
  const arrived = [...(update.arrived ?? []), ...gone];
  log.adopt(result);
  forgetUnstored(context, arrived);
  outbox.settle(chat.messages, log.allMessages, arrived);
  toolResponses.settle(log.transcript);
  const skipped = skippedMessages(context);
  for (const message of skipped) context.moveToUnsent(message);

  const page = update.retried ? withoutDroppedReply(context) : chat.messages;
  const isOverruled = post?.outcome === "overruled";
  if (!update.stored && !isOverruled) return showWithResponses(context, page);

  // Keep any error notice that the application added after the failed message, but only if the stored chat has not
  // changed, as after a 413.
  const notices = update.stored ? [] : noticesAfter(context.unstoredMessage, page);
  if (isOverruled) {
    post.outcome = "withdrawn";
    toolResponses.keep(({ wasPosted }) => !wasPosted);
  }
  const shownGone = gone.filter((id) => page.some((message) => message.id === id));
  const merged = merge(page, { previous, stored, gone: shownGone, isOverruled });
  showWithResponses(context, [...merged.messages, ...notices]);

  const displaced = merged.displaced.filter(({ id }) => !arrived.includes(id));
  const unsent = merged.isChanged ? [...outbox.shown, ...displaced] : [];
  for (const message of unsent) outbox.displace(message);
  const isAllStored = unsent.length === 0 && skipped.length === 0;
  const last = lastOf(log.transcript);
  const showsWholeReply = isWholeReply(last) && isSame(last, lastOf(chat.messages));
  const wasCleared = erased.length > 0 && last === undefined;
  context.isErased = stored.version === 0 && (wasCleared || context.isErased);
  if (update.stored && isAllStored && (showsWholeReply || wasCleared)) chat.clearError();
  options.onLoad?.(stored, { isChanged: merged.isChanged });
}

/**
 * Shows the unsent messages, approvals and tool results that remain from before a reload, or from a previous component
 * for this chat.
 */
export function showPendingWork<Message extends UIMessage>(context: Context<Message>): void {
  const { log, outbox, ledger, tab } = context;
  const { chat } = tab;
  outbox.settle(chat.messages, log.allMessages);
  showWithResponses(context, chat.messages);
  // Make the next poll load the chat if the tab must learn who requested the last reply, or whether an unsent message
  // is stored outside the loaded range. The route reports these facts only when it loads the messages.
  const mayOwnCalls = ledger.pending.tokens.length > 0 && callsOf(lastOf(log.transcript)).length > 0;
  log.needsLoad = mayOwnCalls || outbox.unsent.length > 0;
}

/**
 * Returns the IDs of the page's first messages if they were stored, but the log has no trace of them, as after the chat
 * was cleared. Such messages must neither stay on the page nor move to `unsent`, even if no poll has ever loaded them.
 */
function erasedIds<Message extends UIMessage>(context: Context<Message>, result: PollResult<Message>): string[] {
  const { arrived } = result.update;
  if (arrived === undefined) return [];
  const { storedIds } = context;
  const shown = idsOf(context.tab.chat.messages).filter((id) => storedIds.has(id));
  const existing = new Set([...idsOf(messagesOf(result.stored)), ...arrived]);
  const firstExisting = shown.findIndex((id) => existing.has(id));
  if (firstExisting < 0) return shown;
  // If the load has a cursor, the page's earlier messages may only be outside the loaded range.
  return cursorOf(result.stored) === undefined ? shown.slice(0, firstExisting) : [];
}

/**
 * Stops counting the page's last messages as stored if the poll has not found them. A route may accept a request
 * without calling `turn`, for example to stream a fixed refusal.
 */
function forgetUnstored<Message extends UIMessage>(
  { log, acceptedIds, tab }: Context<Message>,
  arrived: string[],
): void {
  const existing = new Set([...idsOf(log.allMessages), ...arrived]);
  for (const id of idsOf(tab.chat.messages).reverse()) {
    if (existing.has(id)) return;
    acceptedIds.delete(id);
  }
}

/** Returns the page's messages without a last reply that is not stored. The tab resumes it if it still runs. */
function withoutDroppedReply<Message extends UIMessage>({ log, tab }: Context<Message>): Message[] {
  const { messages } = tab.chat;
  const last = lastOf(messages);
  const isDropped = last?.role === "assistant" && !log.allMessages.some(({ id }) => id === last.id);
  return isDropped ? messages.slice(0, -1) : messages;
}

/** Sets the page's messages to `messages`, after applying the approvals and tool results that are not stored yet. */
function showWithResponses<Message extends UIMessage>(context: Context<Message>, messages: Message[]): void {
  const { chat } = context.tab;
  const shown = context.toolResponses.shownIn(messages);
  if (shown !== chat.messages) chat.messages = shown;
}

/**
 * Returns the page's unstored messages that precede a stored reply. `turn` would never store these messages, because it
 * stores only the messages after the last reply.
 */
function skippedMessages<Message extends UIMessage>({ log, outbox, tab }: Context<Message>): Message[] {
  const storedReplies = new Set(log.allMessages.filter(({ role }) => role === "assistant").map(({ id }) => id));
  const ids = tab.chat.messages.map(({ id }) => id);
  const lastReplyAt = ids.map((id) => storedReplies.has(id)).lastIndexOf(true);
  return outbox.shown.filter(({ id }) => ids.indexOf(id) < lastReplyAt);
}

function noticesAfter<Message>(unstored: Message | undefined, page: Message[]): Message[] {
  return unstored ? page.slice(page.indexOf(unstored) + 1) : [];
}
