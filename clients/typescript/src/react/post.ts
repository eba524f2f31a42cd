// Describes a request to the route of `turn`, and its outcome.

import type { UIMessage } from "ai";

import { isRejection } from "./routes.js";

/** The trigger that requests the reply to queued messages. It reaches the transport as the request's `metadata`. */
export const FOR_QUEUE = "reply-to-queue";

export type Outcome =
  | "sending"
  | "accepted"
  /** The failure may be transient, and the request may or may not have been stored. */
  | "lost"
  /** The route rejected the request, and would do so again, for example until the user signs in. */
  | "rejected"
  /** The page was stale (409), or the request too large (413). The transcript must replace the page's messages. */
  | "overruled"
  /** The request was `overruled`, and the transcript has since replaced the page's messages. */
  | "withdrawn";

export interface Post {
  trigger: string;
  messageId?: string;
  /** The last message in the request's body. */
  message: UIMessage;
  /** The messages that the request asks `turn` to store. They include those of earlier requests that were lost. */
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

/** Whether the route has declined the request's messages. Unlike for `isRejection`, a rate limit counts too. */
export function wasDeclined({ status }: Post): boolean {
  return status !== undefined && (isRejection(status) || status === 429);
}

export function outcomeOf({ ok, status }: Response): Outcome {
  if (ok) return "accepted";
  if (status === 409 || status === 413) return "overruled";
  return isRejection(status) ? "rejected" : "lost";
}
