// Implements the tool with which a model looks up messages that no longer fit its window. The application chooses the
// conversation, so the model cannot read any other.

import { copy, parsed } from "../data/json.js";
import { Http, path } from "../http/transport.js";
import type { Format } from "../types.js";

/**
 * The name of the recall tool. The server relies on this name: it mentions the name in placeholders for omitted
 * content, and excludes the tool's own results from recall.
 */
export const RECALL_TOOL = "recall_conversation";

/**
 * A tool's definition, independent of any provider's format. `properties` lists its arguments, which are all optional.
 */
export interface ToolDefinition {
  name: string;
  description: string;
  properties: Record<string, { type: string; description: string }>;
}

export const RECALL_DEFINITION: ToolDefinition = {
  name: RECALL_TOOL,
  description:
    "Looks up earlier messages and tool results of this conversation that were omitted or shortened. " +
    "Pass `query` to search, or `seq` to read one message.",
  properties: {
    query: { type: "string", description: "Words that the message probably has. The best hits come first." },
    seq: { type: "integer", description: "The number of the message to read." },
    offset: { type: "integer", description: "Where to continue, as the last result says." },
    before: { type: "integer", description: "With `query`: search only messages before this number." },
  },
};

export interface RecallOptions {
  /** The maximum tokens that one call of the tool returns, from 200 to 100,000. The default is 2,000. */
  max_tokens?: number | undefined;
  /**
   * The names of AI SDK tools whose raw output the model must not read, because they define `toModelOutput`. Recall
   * returns the stored `toModelOutput` text instead, or omits the output if no such text is stored. On a `Chat`, the
   * default is none. In `fastpaca/ai-sdk`, the default is all such tools that you pass to `turn`.
   */
  converted?: readonly string[] | undefined;
}

/**
 * Runs a call of `recall_conversation`. `input` contains the model's arguments, as an object or as JSON. If they are
 * invalid, the result is a hint for the model rather than an error.
 */
export async function recall(http: Http, id: string, input: unknown, options: RecallOptions): Promise<string> {
  const { query, seq, offset, before } = Object(typeof input === "string" ? parsed(input) : input);
  const given = {
    q: query == null ? undefined : String(query),
    seq: countOf(seq),
    offset: countOf(offset),
    before: countOf(before),
    max_tokens: options.max_tokens,
    converted: options.converted?.join(",") || undefined,
  };
  return (await http.json<{ text: string }>("GET", path(id, "/recall", given))).text;
}

/** Parses a tool's argument as a positive integer of up to 15 digits. Returns `undefined` for any other value. */
export function countOf(value: unknown): number | undefined {
  return /^[1-9]\d{0,14}$/.test(String(value)) ? Number(value) : undefined;
}

/** Returns a tool's definition in this format. Only the AI SDK uses `execute`, since it runs its tools itself. */
export function toolFor(
  format: Format | undefined,
  { name, description, properties }: ToolDefinition,
  execute: (input: unknown) => Promise<string>,
): any {
  if (format === undefined) throw new TypeError("a tool needs a format: conversation(id, { format })");
  const parameters = () => ({ type: "object", properties: copy(properties) });
  switch (format) {
    case "openai-chat":
      return { type: "function", function: { name, description, parameters: parameters() } };
    case "openai-responses":
      // Turn off `strict`, which is on by default, because a strict schema cannot have optional arguments.
      return { type: "function", name, description, parameters: parameters(), strict: false };
    case "anthropic":
      return { name, description, input_schema: parameters() };
    case "gemini":
      return { functionDeclarations: [{ name, description, parametersJsonSchema: parameters() }] };
    case "gemini-interactions":
      return { type: "function", name, description, parameters: parameters() };
    case "bedrock":
      return { toolSpec: { name, description, inputSchema: { json: parameters() } } };
    case "ai-sdk": {
      const jsonSchema = { input: parameters, output: parameters };
      const inputSchema = {
        "~standard": { version: 1, vendor: "fastpaca", validate: (value: unknown) => ({ value }), jsonSchema },
      };
      return { description, inputSchema, execute };
    }
  }
}
