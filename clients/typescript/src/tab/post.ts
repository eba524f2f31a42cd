// Describes a request to the route of `turn`, and its outcome.

import type { UIMessage } from "ai";

import { isRejection } from "./routes.js";

/**
 * The value of the body's `trigger` field that requests the reply to queued messages. The SDK has no such trigger, so
 * the hook passes the value to the transport as the `metadata` of a `regenerate` call.
 */
export const FOR_QUEUE = "reply-to-queue";
/** The `metadata` of a request that only continues the stored message, because a poll has found its turn unfinished. */
export const AFTER_POLL = "continue-after-poll";

export type Outcome =
  | "sending"
  | "accepted"
  /** The request failed with a network error or a transient status. Its messages may or may not have been stored. */
  | "lost"
  /** The request failed with a lasting error, such as a 401. A retry would fail too, until the cause is fixed. */
  | "rejected"
  /** The page was stale (409), or the request too large (413). The transcript must replace the page's messages. */
  | "overruled"
  /** The route responded with 409 or 413, and the stored transcript has since replaced the page's messages. */
  | "withdrawn";

export interface Post {
  trigger: string;
  messageId?: string;
  /** Whether the request only claims the turn, so that nothing is lost if another tab or a worker was faster. */
  isClaim: boolean;
  /** The last message in the request's body. */
  message: UIMessage;
  /** The messages that the request asks `turn` to store, including unstored messages from earlier failed requests. */
  carried: UIMessage[];
  /** The chat's version, as the tab knew it when it sent the request. */
  version: number;
  /** The number of this attempt to post the same message, starting at 1. */
  attempt: number;
  outcome: Outcome;
  /** The HTTP status of the response, if one has arrived. */
  status?: number;
  endedAt?: number;
}

/** Whether the route responded with a 4xx status other than 408. Unlike `isRejection`, this includes 429. */
export function wasDeclined({ status }: Post): boolean {
  return status !== undefined && (isRejection(status) || status === 429);
}

export function outcomeOf({ ok, status }: Response): Outcome {
  if (ok) return "accepted";
  if (status === 409 || status === 413) return "overruled";
  return isRejection(status) ? "rejected" : "lost";
}
