// A request to `turn`, and what has become of it.

import type { UIMessage } from "ai";

import { isRejection } from "./routes.js";

/** The trigger that requests the reply to the queue. The SDK passes it to the transport as a request's `metadata`. */
export const FOR_QUEUE = "reply-to-queue";

export type Outcome =
  | "sending"
  | "accepted"
  /** The route may or may not have the request. */
  | "lost"
  /** The route would reject it again, for example until the user signs in. */
  | "rejected"
  /** The chat has moved on, or can never take the request. The page must give way to the log. */
  | "overruled"
  /** It was overruled, and the page has given way. */
  | "withdrawn";

export interface Post {
  trigger: string;
  messageId?: string;
  /** The last message of its list. */
  message: UIMessage;
  /** The version of the tab's load at that time. */
  version: number;
  /** Counts the equal requests in a row, from 1. */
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
