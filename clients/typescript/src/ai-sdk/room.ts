// Converts a call's instructions, tools and schemas to plain JSON, so that the server can count their tokens.

import type { ModelMessage } from "ai";

import type { Room } from "../types.js";
import { hasMark, Holder } from "./breakpoints.js";
import { partsOf } from "./parts.js";
import { Call, loadedTools } from "./sdk.js";

/**
 * Describes everything in a model call that uses context tokens apart from the stored messages: the instructions, the
 * tools, the output schema, and any unstored messages that the application has `added`.
 */
export async function roomOf(call: Call, added: ModelMessage[] = []): Promise<Room> {
  const { model, instructions = [], activeTools, toolsContext, experimental_sandbox } = call;
  const active = Object.entries(loadedTools(call.tools, call.steps)).filter(
    ([name]) => activeTools?.includes(name) ?? true,
  );
  const settingOf = (name: string) => toolsContext && { context: toolsContext[name], experimental_sandbox };
  const tools = await Promise.all(active.map(async ([name, tool]) => [name, await describe(tool, settingOf(name))]));
  const blocks = [instructions, added].flat().flatMap(blocksOf);
  return {
    model: nameOf(model),
    instructions: blocks.length > 0 ? blocks : undefined,
    tools: tools.length > 0 ? Object.fromEntries(tools) : undefined,
    tool_choice: call.toolChoice,
    output_schema: (await call.output?.responseFormat)?.schema,
  };
}

export function nameOf(model?: string | { modelId: string }): string | undefined {
  return typeof model === "string" ? model : model?.modelId;
}

/**
 * Converts a message to system messages, so that the server can count its tokens and its cache breakpoints. The first
 * system message contains all the text. An empty system message follows for each breakpoint after the first.
 */
function blocksOf(given: string | ModelMessage): object[] {
  const message: ModelMessage = typeof given === "string" ? { role: "system", content: given } : given;
  const holders: Holder[] = [message, ...partsOf(message)];
  const content = contentOf([message]).text;
  const marks = holders.filter(hasMark);
  const blocks = marks.map(({ providerOptions }, at) => ({
    role: "system",
    content: at === 0 ? content : "",
    providerOptions,
  }));
  return blocks.length > 0 || content === "" ? blocks : [{ role: "system", content }];
}

/** Returns all text that a model reads in these messages, and the number of their files. */
export function contentOf(messages: ModelMessage[]): { text: string; files: number } {
  const pieces = messages.flatMap(({ content }) => [content].flat()).flatMap(piecesOf);
  const texts = pieces.filter((piece) => piece !== undefined);
  return { text: texts.join("\n"), files: pieces.length - texts.length };
}

/** Returns the strings that a model reads in a part, with `undefined` in place of each file. */
function piecesOf(part: any): (string | undefined)[] {
  if (typeof part === "string") return [part];
  const { type, text, toolName = "", toolCallId = "", input, output } = part;
  if (/file|image/.test(type)) return [undefined];
  if (output?.type === "content") return [toolCallId, ...output.value.flatMap(piecesOf)];
  const value = text ?? input ?? output?.value ?? output?.reason ?? "";
  return [toolName + toolCallId + (typeof value === "string" ? value : JSON.stringify(value))];
}

async function describe(
  { type, id, args, description, inputSchema, inputExamples, providerOptions }: any,
  setting?: object,
): Promise<object> {
  if (type === "provider") return { type, id, args, providerOptions };
  return {
    description: typeof description === "function" ? setting && description(setting) : description,
    inputSchema: await jsonSchemaOf(inputSchema),
    inputExamples,
    providerOptions,
    // Mark a deferred tool. Its definition is sent to the provider, but uses no context until the model loads the tool.
    defer_loading: Object.values(providerOptions ?? {}).some((options: any) => options?.deferLoading) || undefined,
  };
}

function jsonSchemaOf(schema: any): unknown {
  const standard = schema?.["~standard"];
  if (standard) return standard.jsonSchema?.input({ target: "draft-07" }) ?? outline(schema, []);
  return (typeof schema === "function" ? schema() : schema)?.jsonSchema;
}

/**
 * Approximates the JSON Schema for Zod Mini and for Zod before 4.2, which cannot produce one. It keeps names,
 * descriptions and enum values, which account for most of the tokens.
 */
function outline(schema: any, parents: unknown[]): object | undefined {
  const definition = schema?._zod?.def ?? schema?._def;
  if (definition === undefined || parents.includes(schema)) return undefined;
  const child = (each: unknown) => outline(each, [...parents, schema]);
  const { description } = schema;
  const {
    innerType,
    schema: refined,
    in: piped,
    shape,
    element,
    type,
    valueType,
    values,
    entries,
    options,
  } = definition;
  const wrapped = child(innerType ?? refined ?? piped);
  if (wrapped) return { ...wrapped, ...(description && { description }) };
  if (shape === undefined) {
    return {
      type: "string",
      description,
      enum: values ?? (entries && Object.values(entries)),
      items: child(element ?? valueType ?? type),
      anyOf: options?.map(child),
    };
  }
  const fields = Object.entries(typeof shape === "function" ? shape() : shape);
  const properties = Object.fromEntries(fields.map(([name, field]) => [name, child(field)]));
  return { type: "object", description, properties, required: Object.keys(properties), additionalProperties: false };
}
