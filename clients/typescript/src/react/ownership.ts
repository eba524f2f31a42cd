// Decides whether this tab has requested a reply, and so may run its tools.
//
// Each request to `turn` has a random token, which the reply stores. So the log tells a tab which replies are its own,
// even if their responses were lost. If `turn` receives no token, the tab can only infer that from what it has posted.
// Another tab may have made an equal request, or may have answered a call and so continued the reply.

import type { UIMessage } from "ai";

import type { Context } from "./context.js";
import { countSteps, isWholeReply, lastOf } from "./messages.js";

export type Ownership = "own" | "in-doubt" | "other";

/** For the reply with which the log ends. */
export function ownershipOfLastReply<Message extends UIMessage>(context: Context<Message>): Ownership {
  const { transcript, requester, stored } = context.log;
  const { tokens, proof, postedSteps = 0 } = context.ledger.pending;
  const reply = lastOf(transcript);
  if (reply === undefined || !isWholeReply(reply)) return "other";
  if (requester !== undefined) return tokens.includes(requester) ? "own" : "other";
  if (!followsOwnRequest(context, transcript, reply.id)) return "other";

  if (proof === reply.id && countSteps(reply) <= postedSteps + 1) return "own";
  // A reply that was regenerated or continued has a later seq.
  const details = "details" in stored ? stored.details : undefined;
  const ids = [idBefore(transcript, reply.id), reply.id];
  const [messageSeq, replySeq] = ids.map((id) => details?.[id]?.seq ?? NaN);
  return ids.some((id) => id === proof) && replySeq === messageSeq + 1 ? "own" : "in-doubt";
}

/** For a reply that the tab has resumed. It needs no proof, since most resumes follow a lost response. */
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
