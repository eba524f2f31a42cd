// The SDK runs an approved call from the request, so the request must have that call exactly as the user saw it.

import type { ModelMessage } from "ai";

import { copy } from "../data/json.js";
import { callsOf, toolNameOf, UIMessage } from "./message.js";
import { partsOf } from "./parts.js";
import { pendingApprovals } from "./sdk.js";

/** Undoes whatever has fitted or repaired the calls that are about to run. `stored` is the message that has them. */
export function restoreApproved(messages: ModelMessage[], stored: UIMessage): void {
  const parts: any[] = messages.flatMap(partsOf);
  for (const approvalId of pendingApprovals(messages)) {
    const call = callsOf(stored.parts).find(({ approval }) => Object(approval).id === approvalId);
    const approvalRequest = parts.find(
      (part) => part.type === "tool-approval-request" && part.approvalId === approvalId,
    );
    const sent = parts.find((part) => part.type === "tool-call" && part.toolCallId === approvalRequest?.toolCallId);
    if (!call || !sent) throw new Error(`the approval ${approvalId} is not that of a call in the continued message`);
    sent.toolName = toolNameOf(call);
    sent.input = copy(call.input);
    swapIds(parts, sent.toolCallId, call.toolCallId);
  }
}

/** The SDK reports a result under the call's ID in the request. If that ID recurs, the older call gets the new one. */
function swapIds(parts: any[], given: unknown, own: unknown): void {
  for (const part of parts) {
    if (part.toolCallId === given) part.toolCallId = own;
    else if (part.toolCallId === own) part.toolCallId = given;
  }
}

/** If a user message follows a denial, the SDK never processes that. The model must still learn the reason. */
export function explainDenials(parts: any[]): void {
  const approvalOf = new Map(
    parts.filter(({ type }) => type === "tool-approval-request").map((part) => [part.toolCallId, part.approvalId]),
  );
  const responses = new Map(
    parts.filter(({ type }) => type === "tool-approval-response").map((part) => [part.approvalId, part]),
  );
  for (const result of parts.filter(({ type }) => type === "tool-result")) {
    const response = responses.get(approvalOf.get(result.toolCallId));
    if (response?.approved === false) result.output = { type: "execution-denied", reason: response.reason };
  }
}
