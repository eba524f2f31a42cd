// Puts the options `pin` and `usage` of an append where the server reads them: into the messages' metadata.

import type { AppendOptions } from "./types.js";

export function withMetadata(messages: any[], { pin, usage }: AppendOptions): object[] {
  // The bill is for what precedes the model's output, which may have several items.
  const billed = usage ? messages.findIndex(isFromModel) : undefined;
  if (billed === -1) throw new TypeError("`usage` needs a message of the assistant");
  return messages.map((message, at) => {
    if (!pin && at !== billed) return message;
    const window = pin && { window: { ...message.metadata?.window, pinned: true } };
    return { ...message, metadata: { ...message.metadata, ...window, ...(at === billed && { usage }) } };
  });
}

/** Items of OpenAI's Responses API may have no role. */
function isFromModel({ role, type }: { role?: string; type?: string }): boolean {
  return role ? /^(assistant|model|ai|bot|gpt)$/i.test(role) : !type?.endsWith("_output");
}
