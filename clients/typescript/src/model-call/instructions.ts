// Converts an application's instructions to a format's blocks, and puts them before the system prompt of a request.
//
// The server has the rule for merging them. `withInstructions` repeats that rule for instructions that the server does
// not receive, and the cases in `clients/instructions.json` compare the two.

import type { Format, Instructions, NextRequest } from "../types.js";

/** The fields by which providers mark a prompt cache breakpoint. */
const MARKS = ["cache_control", "cachePoint", "prompt_cache_breakpoint"];
/** The most cache breakpoints that Claude accepts in one request. */
export const MARKS_MAX = 4;

/** Instructions as the server takes them: a string, or a list of the format's blocks. Never empty. */
export type Normalised = string | object[];

/** Returns the instructions as a string or as the format's blocks, or `undefined` if they are empty. */
export function normalised(format: Format, instructions?: Instructions): Normalised | undefined {
  if (typeof instructions !== "object") return instructions || undefined;
  // Only in the AI SDK's format are system messages the same as blocks.
  const areMessages = format !== "ai-sdk" && [instructions].flat().some(isInstruction);
  return areMessages ? ofMessages(format, instructions) : ofBlocks(format, instructions);
}

/** Converts system messages to instructions: one string, or blocks if the messages contain more than text. */
export function ofMessages(format: Format, messages: Instructions = ""): Normalised | undefined {
  if (typeof messages === "string") return messages || undefined;
  const instructions = ofBlocks(format, messages);
  return Array.isArray(instructions) && instructions.every(isText) ? textOf(instructions) : instructions;
}

/** Rewrites what the format's provider would reject, since one handle's instructions may serve several formats. */
function ofBlocks(format: Format, given: Instructions): Normalised | undefined {
  const blocks = blocksOf(format, given).flatMap((block) =>
    isText(block) ? blocksOf(format, textOf([block])) : block,
  );
  const takesBlocks =
    format === "openai-responses"
      ? blocks.some((block) => block.prompt_cache_breakpoint)
      : format !== "gemini" && format !== "gemini-interactions";
  const instructions = takesBlocks ? blocks : textOf(blocks);
  return instructions.length > 0 ? instructions : undefined;
}

/**
 * Whether the instructions are blocks or `cache_ttl` is set. Either can keep the instructions from being joined with
 * the summaries into one string. A model's signed reasoning is valid only for the same layout, so callers include this
 * flag in `preamble_id`.
 */
export function staysApart(instructions?: Normalised, cache_ttl?: string): boolean {
  return typeof instructions === "object" || cache_ttl !== undefined;
}

/** Adds the instructions to the window's request, with the cache breakpoint that the server has planned for them. */
export function withInstructions(format: Format, window: NextRequest, instructions: Normalised, isAuto = false): any {
  const own = marked(format, instructions, window.instructions_breakpoint);
  const ownMarks = blocksOf(format, own).filter(isMarked).length;
  const request = withNewestMarks(window.request, MARKS_MAX - ownMarks);
  // Under the policy `auto`, keep the instructions in a separate block even if they get no cache breakpoint, if the
  // format is `anthropic` or the model's signed reasoning depends on what precedes it. The prompt cache and signed
  // reasoning both require the start of the request to keep the same layout.
  const isApart = isAuto && (format === "anthropic" || window.binds_reasoning);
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
    case "openai-responses": {
      if (ownMarks === 0) return { ...request, instructions: textOf(own) };
      // The field `instructions` takes only a string, which cannot have a breakpoint.
      const content = blocksOf(format, own).map((block) => ({ ...block, type: "input_text" }));
      return { ...request, input: [{ role: "developer", content }, ...request.input] };
    }
    case "anthropic":
      return { ...request, system: before(request.system) };
    case "ai-sdk": {
      const system = before(request.system);
      // Each block is a system message here, and a model with `roles` accepts none after another.
      return { ...request, system: window.roles ? asOneFrom(blocksOf(format, own).length - 1, system) : system };
    }
    case "bedrock":
      return { ...request, system: blocksOf(format, [own, request.system ?? []]) };
    case "gemini":
      return {
        ...request,
        systemInstruction: { parts: [{ text: textOf(own) }, ...(request.systemInstruction?.parts ?? [])] },
      };
    case "gemini-interactions":
      return { ...request, system_instruction: [textOf(own), request.system_instruction].filter(Boolean).join("\n\n") };
  }
}

/**
 * Removes all but the last `count` of Claude's cache breakpoints from a request. The server leaves room for those of
 * the instructions only if it receives the instructions.
 */
function withNewestMarks(request: any, count: number): any {
  const contents = [request.system, ...(request.messages ?? []).map(({ content }: any) => content)];
  const marks = contents.flat().filter((block) => block?.cache_control || block?.cachePoint);
  const surplus = new Set(marks.slice(0, Math.max(0, marks.length - count)));
  if (surplus.size === 0) return request;
  const unmarked = ({ cache_control: _, ...block }: any) => (block.cachePoint ? [] : block);
  const thinned = (content: any) =>
    Array.isArray(content) ? content.flatMap((block) => (surplus.has(block) ? unmarked(block) : block)) : content;
  return {
    ...request,
    ...(request.system && { system: thinned(request.system) }),
    messages: request.messages.map((message: any) => ({ ...message, content: thinned(message.content) })),
  };
}

/** Joins the system messages of the AI SDK from this position on. */
function asOneFrom(position: number, system: Normalised): Normalised {
  if (typeof system === "string") return system;
  const rest = system.slice(position);
  return [...system.slice(0, position), Object.assign({}, ...rest, { content: textOf(rest) })];
}

/** Adds a cache breakpoint at the end of the instructions, unless the application has already set one in them. */
export function marked<Given extends Instructions>(
  format: Format,
  instructions: Given,
  breakpoint?: any,
): Given | object[] {
  const blocks = blocksOf(format, instructions);
  if (breakpoint === undefined || blocks.length === 0 || blocks.some(isMarked)) return instructions;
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

function isMarked(block: any): boolean {
  const options = Object.values(block.providerOptions ?? {}).flatMap((each) => Object.entries(each ?? {}));
  return MARKS.some((name) => block[name]) || options.some(([name, value]) => name.startsWith("cache") && value);
}

function isText(block: any): boolean {
  return Object.keys(block).every((name) => ["type", "role", "text", "content"].includes(name) || block[name] == null);
}

function textOf(instructions: string | any[]): string {
  if (typeof instructions === "string") return instructions;
  return instructions.flatMap((block) => block.text || block.content || []).join("\n\n");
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
