// Chooses what an idle tab does after a poll has updated the page. `loop.ts` carries out the step.

import type { UIMessage } from "ai";

import type { Context } from "./context.js";
import { isSame, isWholeReply, lastOf } from "./messages.js";

/** The most attempts at an automatic request that keeps getting lost. It then stays `pending` until `resend()`. */
const ATTEMPTS_MAX = 4;
/** The pause after the first attempt, which then doubles. */
const RETRY_MS = 1_000;

export type Step =
  /** Repeats a stop that has not reached the route. */
  | "stop"
  /** Opens a stream of the reply that is in progress. */
  | "resume"
  /** Posts the last message again, because its approvals or tool results are not stored yet. */
  | "repeat-tool-responses"
  /** Posts the last message if the application's `sendAutomaticallyWhen` says so. */
  | "continue"
  /** Requests the reply to a queued message that has joined the transcript. */
  | "reply-to-queue"
  /** Polls again soon, because a request is to be repeated after a pause. */
  | "retry-later"
  /** Does nothing until the next poll. */
  | "rest";

export interface Situation {
  replying: boolean;
  /** A queued message has joined the transcript, and awaits its reply. */
  due: boolean;
  hasPendingStop: boolean;
  ownsLastReply: boolean;
  /** Whether the open reply has already streamed an error. Resuming it would repeat or clear that error. */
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
  // The tab has made this request before, and the log is unchanged. Repeat it only if it was lost, with backoff.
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
  // The SDK calls `sendAutomaticallyWhen` only when a stream ends. If the tab missed that end, the loop must call it.
  const isOwnTurn = answers.length > 0 || (turn.length > 0 && now.ownsLastReply);
  return isWholeReply(stored) && isOwnTurn ? "continue" : "rest";
}
