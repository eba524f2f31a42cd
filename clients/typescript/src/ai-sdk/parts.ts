// Helpers for the parts of the SDK's `ModelMessage`s.

import type { ModelMessage } from "ai";

export type ModelPart = Exclude<ModelMessage["content"], string>[number];

/** Returns a message's parts, or an empty list if its content is a string. */
export function partsOf({ content }: ModelMessage): ModelPart[] {
  return Array.isArray(content) ? content : [];
}

/** Returns a copy of a message, in which each part is replaced by the part or parts that `change` returns. */
export function withEachPart(
  message: ModelMessage,
  change: (part: ModelPart) => ModelPart | ModelPart[],
): ModelMessage {
  return Array.isArray(message.content)
    ? ({ ...message, content: partsOf(message).flatMap(change) } as ModelMessage)
    : message;
}
