// Puts the options `pin`, `usage` and `receipt` where the server reads them: into the messages' metadata.

import type { AppendOptions } from "../types.js";

export function withMetadata(messages: readonly any[], { pin, usage, receipt }: AppendOptions): object[] {
  // Find the first model response, which may consist of several consecutive messages. Only this response receives the
  // receipt that identifies its request, because any later response came from a different request.
  const first = messages.findIndex(isFromModel);
  if (usage && first < 0) throw new TypeError("`usage` needs a message of the assistant");
  let isResponse = false;
  return messages.map((message, at) => {
    isResponse = (at === first || isResponse) && isFromModel(message);
    const stored = message?.metadata?.window;
    const window = { ...(isResponse && receipt && { receipt }), ...stored, ...(pin && { pinned: true }) };
    const added = { ...((pin || (isResponse && receipt)) && { window }), ...(usage && at === first && { usage }) };
    return Object.keys(added).length === 0 ? message : { ...message, metadata: { ...message.metadata, ...added } };
  });
}

/**
 * Whether the model wrote a message. A message without a role is judged by its `type`: items of OpenAI's Responses API
 * and steps of Gemini's Interactions API have only a type, and Gemini's user messages may have neither.
 */
export function isFromModel(message: object): boolean {
  const { role, type } = Object(message);
  return role
    ? /^(assistant|model|ai|bot|gpt)$/i.test(role)
    : typeof type === "string" && !isResultType(type) && !/_response$|^(user|system)_input$/.test(type);
}

/** Whether a message has the user's role. Gemini may omit that role, and its Interactions API has a type instead. */
export function hasUserRole(message: object): boolean {
  const { role, type } = Object(message);
  return role ? /^(user|human)$/i.test(role) : "parts" in message || type === "user_input";
}

/** Whether a message, in any provider's format, contains a tool result. */
export function hasResult(message: object | undefined): boolean {
  const { role, type, content, parts = content } = Object(message);
  const isResult = (part: any) =>
    /^tool[-_]result$/.test(part?.type) || /^output-/.test(part?.state) || part?.toolResult || part?.functionResponse;
  return role === "tool" || isResultType(String(type)) || (Array.isArray(parts) && parts.some(isResult));
}

/** Whether the type of a message without a role names a tool's result. Gemini's `model_output` is a reply. */
function isResultType(type: string): boolean {
  return type === "function_result" || (type.endsWith("_output") && type !== "model_output");
}
