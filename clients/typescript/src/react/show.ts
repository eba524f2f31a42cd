// Brings the page and the ledger in line with what a poll has found. Nothing that the user did is dropped here: it is
// either stored, still on the page, or moved to `unsent`.

import type { UIMessage } from "ai";

import type { Context } from "./context.js";
import type { Reading } from "./log.js";
import { merge } from "./merge.js";
import { callsOf, isSame, isWholeReply, lastOf } from "./messages.js";

export function show<Message extends UIMessage>(context: Context<Message>, reading: Reading<Message>): void {
  const { log, outbox, answers, post } = context;
  const { chat, options } = context.tab;
  const { stored, update } = reading;
  const { gone = [], arrived = gone } = update;
  const [page, previous] = [chat.messages, log.stored];
  log.adopt(reading);
  outbox.settle(page, log.allMessages, arrived);
  answers.settle(log.transcript);

  const isOverruled = post?.outcome === "overruled" || isBuried(page, outbox.shown);
  if (post?.outcome === "overruled") {
    post.outcome = "withdrawn";
    answers.keep(({ wasPosted }) => !wasPosted);
  }
  const shownGone = gone.filter((id) => page.some((message) => message.id === id));
  const merged = (update.stored || isOverruled) && merge(page, { previous, stored, gone: shownGone, isOverruled });
  const messages = answers.shownIn(merged ? merged.messages : page);
  if (messages !== page) chat.messages = messages;
  if (!merged) return;

  const displaced = merged.displaced.filter(({ id }) => !arrived.includes(id));
  const unsent = merged.isChanged ? [...outbox.shown, ...displaced] : [];
  for (const message of unsent) outbox.displace(message);
  const last = lastOf(log.transcript);
  if (update.stored && unsent.length === 0 && isWholeReply(last) && isSame(last, lastOf(messages))) chat.clearError();
  options.onLoad?.(stored, { isChanged: merged.isChanged });
}

/** Shows what an earlier component, or the page before a reload, still owes. */
export function showOwed<Message extends UIMessage>({ log, outbox, answers, ledger, tab }: Context<Message>): void {
  const { chat } = tab;
  outbox.settle(chat.messages, log.allMessages);
  if (answers.all.length > 0) chat.messages = answers.shownIn(chat.messages);
  // Only a load says who has requested the last reply, and whether a message is stored beyond the `limit`.
  const mayOwnCalls = ledger.owed.tokens.length > 0 && callsOf(lastOf(log.transcript)).length > 0;
  log.needsLoad = mayOwnCalls || outbox.unsent.length > 0;
}

/** `turn` would never store a message that a reply follows. */
function isBuried(page: UIMessage[], unstored: UIMessage[]): boolean {
  const replied = page.slice(0, page.map(({ role }) => role).lastIndexOf("assistant") + 1);
  return unstored.some((message) => replied.some(({ id }) => id === message.id));
}
