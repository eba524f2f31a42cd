// Decides the one step that an idle tab takes once it has shown the log. It sends nothing itself.

import type { UIMessage } from "ai";

import type { Context } from "./context.js";
import { isSame, isWholeReply, lastOf } from "./messages.js";

/** How often the tab makes a request that gets lost. After that, it stays `pending` until the user sends it. */
const ATTEMPTS_MAX = 4;
/** The pause after the first attempt, which then doubles. */
const RETRY_MS = 1_000;

export type Step =
  /** Repeats a stop that has not reached the route. */
  | "stop"
  /** Shows the open reply. */
  | "resume"
  /** Posts the last message again, because the log lacks its answers. */
  | "repeat-tool-responses"
  /** Posts the last message if the application's `sendAutomaticallyWhen` says so. */
  | "continue"
  | "reply-to-queue"
  /** Polls again soon, because a request is to be repeated after a pause. */
  | "retry-later"
  | "rest";

export interface Situation {
  replying: boolean;
  /** A queued message has joined the transcript, and awaits its reply. */
  due: boolean;
  hasPendingStop: boolean;
  ownsLastReply: boolean;
  /** The open reply has reported its own failure. To resume it would repeat or clear that error. */
  hasReplyFailed: boolean;
}

export function plan<Message extends UIMessage>(context: Context<Message>, now: Situation): Step {
  const { log, post, tab } = context;
  const shown = lastOf(tab.chat.messages);
  if (now.replying && now.hasPendingStop) return "stop";
  // No reply belongs after a message that the log lacks.
  if (context.unstoredMessage) return "rest";
  if (now.replying) return now.hasReplyFailed ? "rest" : "resume";

  const request = requestFor(context, now);
  if (request === "rest" || post?.version !== log.stored.version || !isSame(post.message, shown)) return request;
  // The tab has made this request before, and the log has not changed since.
  if (post.outcome !== "lost" || post.attempt >= ATTEMPTS_MAX) return "rest";
  return Date.now() - post.endedAt! < RETRY_MS * 2 ** (post.attempt - 1) ? "retry-later" : request;
}

function requestFor<Message extends UIMessage>(context: Context<Message>, now: Situation): Step {
  const { answers, turn, unanswered } = context.ledger.pending;
  const stored = lastOf(context.log.transcript);
  // The page may show another branch.
  if (stored === undefined || stored.id !== lastOf(context.tab.chat.messages)?.id) return "rest";
  if (stored.role === "user") return now.due || stored.id === unanswered ? "reply-to-queue" : "rest";
  if (context.failedPost || answers.some(({ wasPosted }) => wasPosted)) return "repeat-tool-responses";
  // The SDK asks `sendAutomaticallyWhen` only at the end of the tab's own stream, which the tab may have missed.
  const isOwnTurn = answers.length > 0 || (turn.length > 0 && now.ownsLastReply);
  return isWholeReply(stored) && isOwnTurn ? "continue" : "rest";
}
