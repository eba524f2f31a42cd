// Decides whether this tab requested a reply. Only the requesting tab runs the reply's tools.
//
// With the option `post`, each request to `turn` carries a random token, which is stored with the reply. So a tab
// recognises its replies even if their responses were lost. Without a token, the tab must infer ownership from what it
// posted. That can be in doubt, because another tab may have sent the same request, or may have continued the reply.

import type { UIMessage } from "ai";

import type { Context } from "./context.js";
import { countSteps, isWholeReply, lastOf } from "./messages.js";

export type Ownership = "own" | "in-doubt" | "other";

/**
 * Decides whether this tab requested the reply at the end of the transcript. Returns `other` if that reply was
 * interrupted, or if the transcript does not end with a reply.
 */
export function ownershipOfLastReply<Message extends UIMessage>(context: Context<Message>): Ownership {
  const { transcript, requester, stored } = context.log;
  const { tokens, proof, postedSteps = 0 } = context.ledger.pending;
  const reply = lastOf(transcript);
  if (!isWholeReply(reply)) return "other";
  if (requester !== undefined) return tokens.includes(requester) ? "own" : "other";
  if (!followsOwnRequest(context, transcript, reply.id)) return "other";

  if (proof === reply.id && countSteps(reply) <= postedSteps + 1) return "own";
  // Check that the reply was stored directly after the message that it responds to. A gap between their sequence
  // numbers means that the reply may have been regenerated or continued by another tab.
  const details = "details" in stored ? stored.details : undefined;
  const ids = [idBefore(transcript, reply.id), reply.id];
  const [messageSeq, replySeq] = ids.map((id) => details?.[id]?.seq ?? NaN);
  return ids.some((id) => id === proof) && replySeq === messageSeq + 1 ? "own" : "in-doubt";
}

/**
 * Decides whether this tab requested the running reply that it has resumed. If the stream contains no `requester` token
 * and the owner is uncertain, returns true: a tab that resumes a reply during its own turn has usually just lost the
 * connection of its own request.
 */
export function ownsOpenReply<Message extends UIMessage>(
  context: Context<Message>,
  replyId: string,
  requester?: string,
): boolean {
  const { tokens, postedSteps = 0 } = context.ledger.pending;
  if (requester !== undefined) return tokens.includes(requester);
  const continued = context.log.transcript.find(({ id }) => id === replyId);
  return countSteps(continued) <= postedSteps && followsOwnRequest(context, context.tab.chat.messages, replyId);
}

function followsOwnRequest<Message extends UIMessage>(
  { ledger }: Context<Message>,
  messages: UIMessage[],
  replyId: string,
): boolean {
  const { turn, replaced } = ledger.pending;
  return turn.includes(replyId) || (turn.includes(idBefore(messages, replyId)) && replyId !== replaced);
}

function idBefore(messages: UIMessage[], replyId: string): string {
  const at = messages.findIndex(({ id }) => id === replyId);
  return lastOf(messages.slice(0, at))?.id ?? "";
}
