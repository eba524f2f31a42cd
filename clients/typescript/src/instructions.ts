// Puts an application's instructions before the system prompt of a request, which holds the summaries.

import type { Format } from "./types.js";

export function withInstructions(format: Format, request: any, text: string): any {
  // Three formats take either a string or a list.
  const before = (system: unknown, block: object) =>
    typeof system === "string" ? `${text}\n\n${system}` : system ? [block, system].flat() : text;
  switch (format) {
    case "openai-chat": {
      const [first, ...rest] = request.messages;
      // Many chat templates accept only one system message.
      const messages = ["system", "developer"].includes(first?.role)
        ? [{ ...first, content: before(first.content, { type: "text", text }) }, ...rest]
        : [{ role: "system", content: text }, ...request.messages];
      return { ...request, messages };
    }
    case "openai-responses":
      return { ...request, instructions: text };
    case "anthropic":
      return { ...request, system: before(request.system, { type: "text", text }) };
    case "ai-sdk":
      return { ...request, system: before(request.system, { role: "system", content: text }) };
    case "bedrock":
      return { ...request, system: [{ text }, ...(request.system ?? [])] };
    case "gemini":
      return { ...request, systemInstruction: { parts: [{ text }, ...(request.systemInstruction?.parts ?? [])] } };
  }
}
