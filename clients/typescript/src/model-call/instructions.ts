// Puts an application's instructions before the system prompt of a request, which holds the summaries.

import type { Format, Instructions, NextRequest } from "../types.js";

/** Matches the JSON key of a prompt cache breakpoint, in any provider's format. */
const MARK = /"(cache_control|cacheControl|cachePoint)":/;

/**
 * Returns the instructions as the model receives them: a string, or the format's blocks if they contain more than text.
 * The result is never blocks for a format that accepts only a string. Returns `undefined` for empty instructions.
 */
export function normalised(format: Format, instructions?: Instructions): string | object[] | undefined {
  if (typeof instructions !== "object") return instructions || undefined;
  const blocks = blocksOf(format, instructions);
  const isText = (block: any) =>
    Object.keys(block).every((name) => ["type", "role", "text", "content"].includes(name) || block[name] == null);
  const isPlain = format === "openai-responses" || format === "gemini-interactions" || blocks.every(isText);
  return isPlain ? blocks.flatMap((block) => block.text || block.content || []).join("\n\n") || undefined : blocks;
}

/**
 * Whether the instructions are blocks or `cache_ttl` is set. Either can keep the instructions from being joined with
 * the summaries into one string. A model's signed reasoning is valid only for the same layout, so callers include this
 * flag in `preamble_id`.
 */
export function staysApart(instructions?: string | object[], cache_ttl?: string): boolean {
  return typeof instructions === "object" || cache_ttl !== undefined;
}

/** Adds the instructions to the window's request, with the cache breakpoint that the server has planned for them. */
export function withInstructions(
  format: Format,
  window: NextRequest,
  instructions: string | object[],
  isAuto = false,
): any {
  const { request } = window;
  // Under the policy `auto`, keep the instructions in a separate block even if they get no cache breakpoint, if the
  // format is `anthropic` or the model's signed reasoning depends on what precedes it. The prompt cache and signed
  // reasoning both require the start of the request to keep the same layout.
  const isApart = isAuto && (format === "anthropic" || window.binds_reasoning);
  const own = marked(format, instructions, window.instructions_breakpoint);
  const before = (system?: Instructions) => {
    if (!system) return own;
    return !isApart && typeof own === "string" && typeof system === "string"
      ? `${own}\n\n${system}`
      : blocksOf(format, [own, system]);
  };
  switch (format) {
    case "openai-chat": {
      const [first, ...rest] = request.messages;
      // Merge the instructions into the leading system message, if there is one, because many chat templates accept
      // only one system message.
      const messages = isInstruction(first)
        ? [{ ...first, content: before(first.content) }, ...rest]
        : [{ role: "system", content: own }, ...request.messages];
      return { ...request, messages };
    }
    case "openai-responses":
      return { ...request, instructions: own };
    case "anthropic":
      return { ...request, system: before(request.system) };
    case "ai-sdk":
      return { ...request, system: window.roles ? joinedWithLast(own, request.system) : before(request.system) };
    case "bedrock":
      return { ...request, system: blocksOf(format, [own, request.system ?? []]) };
    case "gemini":
      return {
        ...request,
        systemInstruction: { parts: blocksOf(format, [own, request.systemInstruction?.parts ?? []]) },
      };
    case "gemini-interactions":
      return { ...request, system_instruction: [own, request.system_instruction].filter(Boolean).join("\n\n") };
  }
}

/**
 * Merges the window's system prompt (`system`) into the last block of the application's instructions (`own`). In the AI
 * SDK each block is a system message, and many chat templates accept only one system message.
 */
function joinedWithLast(own: Instructions, system: Instructions = []): Instructions {
  const added = blocksOf("ai-sdk", system);
  if (added.length === 0) return own;
  const blocks = blocksOf("ai-sdk", own);
  const joined = [...blocks.splice(-1), ...added];
  const content = joined.map((block) => block.content).join("\n\n");
  return typeof own === "string" && typeof system === "string"
    ? content
    : [...blocks, Object.assign({}, ...joined, { content })];
}

/** Adds a cache breakpoint at the end of the instructions, unless the application has already set one in them. */
export function marked<Given extends Instructions>(
  format: Format,
  instructions: Given,
  breakpoint?: any,
): Given | object[] {
  if (breakpoint === undefined || MARK.test(JSON.stringify(instructions))) return instructions;
  const blocks = blocksOf(format, instructions);
  if (blocks.length === 0) return instructions;
  if (format === "bedrock") return [...blocks, breakpoint];
  const last = blocks.pop();
  return [
    ...blocks,
    format === "ai-sdk" ? withProviderOptions(last, breakpoint.providerOptions) : { ...last, ...breakpoint },
  ];
}

export function withProviderOptions(holder: any, added: Record<string, object>): any {
  const merged = Object.entries(added).map(([provider, options]) => [
    provider,
    { ...holder.providerOptions?.[provider], ...options },
  ]);
  return { ...holder, providerOptions: { ...holder.providerOptions, ...Object.fromEntries(merged) } };
}

export function isInstruction(message: unknown): boolean {
  return ["system", "developer"].includes(Object(message).role);
}

/**
 * Converts strings, blocks and system messages to a flat list of the format's blocks. For the AI SDK, each block is a
 * system message with string content.
 */
function blocksOf(format: Format, given: any): any[] {
  if (Array.isArray(given)) return given.flatMap((each) => blocksOf(format, each));
  if (format === "ai-sdk") {
    if (typeof given.content === "string") return [given];
    if (given.role) return blocksOf(format, given.content ?? given.parts ?? []);
    const providerOptions = given.providerOptions ?? given.providerMetadata;
    const content = typeof given === "string" ? given : given.text;
    return content ? [{ role: "system", content, ...(providerOptions && { providerOptions }) }] : [];
  }
  if (typeof given === "string")
    return given ? [{ ...(format !== "bedrock" && format !== "gemini" && { type: "text" }), text: given }] : [];
  if (!given.role) return [given];
  const blocks = blocksOf(format, given.content ?? given.parts ?? []);
  // Move a message's cache breakpoint to its last block. Some gateways accept a breakpoint on the message itself.
  return given.cache_control ? marked(format, blocks, { cache_control: given.cache_control }) : blocks;
}
