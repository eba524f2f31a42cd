// Finds the tool calls at which a conversation is waiting.

import { blocksOf } from "./parts.js";

/** Fields that contain the ID of a call, the most specific first, since a result may have an `id` of its own too. */
const CALL_IDS = ["tool_call_id", "tool_use_id", "toolCallId", "toolUseId", "call_id", "approval_request_id", "id"];

/**
 * `events` are the end of the log. Returns the `seq` and `name` of each call that has no result yet, and `isAsking` if
 * the log contains an open request to approve it. Python's frameworks keep such requests in their own state.
 */
export function waitingCalls(events) {
  const transcript = events.filter((event) => !event.taken_back);
  let calls = [];
  for (const event of transcript.slice(transcript.findLastIndex(isUserMessage) + 1)) {
    // OpenAI's tool messages name their call outside of their parts.
    for (const part of [...event.parts, ...(event.tool_call_id ? [{ tool_call_id: event.tool_call_id }] : [])]) {
      const inner =
        part.functionCall ?? part.functionResponse ?? part.toolUse ?? part.toolResult ?? part.toolInvocation ?? part;
      // Gemini's calls may have only a name.
      const id = CALL_IDS.map((name) => inner[name]).find(Boolean) ?? inner.name;
      const blocks = blocksOf({ parts: [part] });
      const isRemote = part.type === "mcp_approval_request" && typeof part.name === "string";
      const name = isRemote ? part.name : blocks.find(({ kind }) => kind === "call")?.name;
      if (part.type === "tool-approval-request") {
        for (const call of calls) if (call.id === id) Object.assign(call, { isAsking: true, request: part.approvalId });
      } else if (part.type === "tool-approval-response") {
        for (const call of calls) if (call.request === part.approvalId) call.isAsking = false;
        if (part.approved === false) calls = calls.filter((call) => call.request !== part.approvalId);
      } else if (name === undefined || blocks.some(({ kind }) => kind === "result")) {
        const answered = calls.find((call) => call.id === id);
        calls = calls.filter((call) => call !== answered);
      } else if (!event.metadata?.interrupted) {
        const isAsking = part.state === "approval-requested" || isRemote;
        calls.push({ seq: event.seq, id, name, isAsking });
      }
    }
  }
  return calls;
}

/** A user message closes all earlier calls. Notes and tool results may have the user's role too. */
function isUserMessage({ role, parts, erased }) {
  const isOther = (part) => part.type.startsWith("data-") || blocksOf({ parts: [part] })[0]?.kind === "result";
  return role === "user" && (erased === true || !parts.every(isOther));
}
