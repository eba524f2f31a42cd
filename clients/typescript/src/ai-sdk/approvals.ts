// Corrects approved and denied tool calls in a model request. The SDK runs an approved tool with the input that it
// finds in the request, so that input must be exactly what the user approved.

import type { ModelMessage } from "ai";

import { copy } from "../data/json.js";
import { callsOf, toolNameOf, UIMessage } from "./message.js";
import { partsOf } from "./parts.js";
import { pendingApprovals } from "./sdk.js";

/**
 * Restores the name, input and ID of each approved tool call in the request from the stored message, because the server
 * may have shortened or repaired these fields when it built the request.
 */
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

/**
 * Swaps two call IDs throughout the request. The server renames an ID that occurs twice, but the approved call needs
 * its original ID, because the SDK reports the result under that ID.
 */
function swapIds(parts: any[], given: unknown, own: unknown): void {
  for (const part of parts) {
    if (part.toolCallId === given) part.toolCallId = own;
    else if (part.toolCallId === own) part.toolCallId = given;
  }
}

/**
 * Puts the user's reason for denying a tool call into that call's result. The SDK does not add the reason if a user
 * message follows the denial.
 */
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
