// Finds the messages in a model's whole response.

import type { Format } from "./types.js";

interface Read {
  /** None if the provider has blocked the prompt. */
  messages: object[];
  /** Absent if the messages have it. */
  usage?: object;
}

export function readResponse(response: unknown, format: Format): Read {
  const { content, choices, output, usage, candidates, promptFeedback, usageMetadata } = Object(response);
  if (format === "anthropic" && content) return { messages: [Object(response)] };
  if (format === "openai-chat" && choices?.length) return { messages: [choices[0].message], usage };
  if (format === "openai-responses" && output) return { messages: output, usage };
  if (format === "bedrock" && output) return { messages: [output.message], usage };
  if (format === "gemini" && (candidates || promptFeedback)) {
    const message = candidates?.[0]?.content;
    return { messages: message?.parts?.length ? [message] : [], usage: usageMetadata };
  }
  throw new TypeError(`expected a whole response in the format ${format}. Streams need reply().`);
}
