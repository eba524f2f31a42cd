// The parts of the SDK's `ModelMessage`s.

import type { ModelMessage } from "ai";

export type ModelPart = Exclude<ModelMessage["content"], string>[number];

/** Content that is a string has none. */
export function partsOf({ content }: ModelMessage): ModelPart[] {
  return Array.isArray(content) ? content : [];
}

/** A copy of a message, with any number of parts in place of each. */
export function withEachPart(
  message: ModelMessage,
  change: (part: ModelPart) => ModelPart | ModelPart[],
): ModelMessage {
  return Array.isArray(message.content)
    ? ({ ...message, content: partsOf(message).flatMap(change) } as ModelMessage)
    : message;
}
