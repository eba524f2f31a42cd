// Chooses what an idle tab does after a poll has updated the page. `loop.ts` carries out the action.

import type { UIMessage } from "ai";

import type { Context } from "./context.js";
import { isSame, isWholeReply, lastOf } from "./messages.js";

/**
 * The maximum number of attempts at an automatic request that keeps failing with a transient error. After the last
 * attempt, the hook reports the request in `pending` until the application calls `resend()`.
 */
const ATTEMPTS_MAX = 4;
/** The delay before the first retry of an automatic request. The delay doubles with each further retry. */
const RETRY_MS = 1_000;

export type Step =
  /** Sends the request to stop the reply again, because the route has not confirmed the stop. */
  | "stop"
  /** Opens a stream of the reply that is in progress. */
  | "resume"
  /** Posts the last message again, because its approvals or tool results are not stored yet. */
  | "repeat-tool-responses"
  /** Posts the last message so that the model continues it, if `sendAutomaticallyWhen` returns true. */
  | "continue"
  /** Requests the reply to a queued message that has joined the transcript. */
  | "reply-to-queue"
  /** Polls again soon, because a request is to be repeated after a pause. */
  | "retry-later"
  /** Does nothing until the next poll. */
  | "rest";

export interface Situation {
  replying: boolean;
  /** Whether a reply is due: a message has moved from the queue to the transcript, or a turn needs a worker. */
  due: boolean;
  hasPendingStop: boolean;
  ownsLastReply: boolean;
  /** Whether the stream of the running reply has delivered an error. Resuming would repeat or clear that error. */
  hasReplyFailed: boolean;
}

export function plan<Message extends UIMessage>(context: Context<Message>, now: Situation): Step {
  const { log, post, tab } = context;
  const shown = lastOf(tab.chat.messages);
  if (now.replying && now.hasPendingStop) return "stop";
  // Do nothing while the page ends with an unstored message, because any reply would appear to respond to it.
  if (context.unstoredMessage) return "rest";
  if (now.replying) return now.hasReplyFailed ? "rest" : "resume";

  const request = requestFor(context, now);
  if (request === "rest" || post?.version !== log.stored.version || !isSame(post.message, shown)) return request;
  // The tab has already made this request, and the chat has not changed since. Retry the request only after a transient
  // failure, with exponential backoff and up to `ATTEMPTS_MAX` attempts.
  if (post.outcome !== "lost" || post.attempt >= ATTEMPTS_MAX) return "rest";
  return Date.now() - post.endedAt! < RETRY_MS * 2 ** (post.attempt - 1) ? "retry-later" : request;
}

function requestFor<Message extends UIMessage>(context: Context<Message>, now: Situation): Step {
  const { answers, turn, unanswered } = context.ledger.pending;
  const stored = lastOf(context.log.transcript);
  // Send nothing if the page and the log end with different messages, as when the page shows another branch.
  if (stored === undefined || stored.id !== lastOf(context.tab.chat.messages)?.id) return "rest";
  if (stored.role === "user") return now.due || stored.id === unanswered ? "reply-to-queue" : "rest";
  if (context.failedPost || answers.some(({ wasPosted }) => wasPosted)) return "repeat-tool-responses";
  // If the turn belongs to this tab, let the polling loop call `sendAutomaticallyWhen`. The SDK calls that callback
  // when a stream ends, but the tab may have missed the end of the stream. But the steps of a lost worker, whose turn
  // is due, are for the next worker to continue.
  const isOwnTurn = answers.length > 0 || (turn.length > 0 && now.ownsLastReply && !now.due);
  return isWholeReply(stored) && isOwnTurn ? "continue" : "rest";
}
