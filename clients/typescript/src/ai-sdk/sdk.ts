// Collects what the adapter assumes about the AI SDK beyond its message formats, and how the SDK's versions differ.
// Each assumption is checked where it is used, so an untested version either works or fails with an error that names
// the supported versions.

import type { LanguageModel, ModelMessage, PrepareStepFunction, ToolSet } from "ai";

import type { Download } from "./downloads.js";
import { ModelPart, partsOf } from "./parts.js";

export type Model = Extract<LanguageModel, { specificationVersion: "v4" }>;
export type ModelCall = Parameters<Model["doStream"]>[0];
/** The argument of `prepareStep` in AI SDK 7. */
export type Step = Parameters<PrepareStepFunction<ToolSet>>[0];

export type Tools = Record<string, unknown>;

/** The settings of `streamText` that affect how many tokens of the model's context are left for messages. */
export interface Call {
  operationId?: string;
  model?: any;
  instructions?: any;
  tools?: Tools;
  activeTools?: readonly string[];
  toolChoice?: any;
  /** The SDK's `toolsContext`: the application's data for each tool, by tool name. Absent until the call has begun. */
  toolsContext?: any;
  experimental_sandbox?: unknown;
  output?: any;
  maxOutputTokens?: number;
  steps?: Step["steps"];
}

export interface Chunk {
  type: string;
  messageId?: string;
  toolCallId?: string;
  toolName?: string;
  toolMetadata?: { modelOutput?: string };
  messageMetadata?: unknown;
  input?: unknown;
  output?: unknown;
  preliminary?: boolean;
  errorText?: string;
}

/**
 * The types of stream chunks that the server can assemble into a message, apart from `data-*`. The tests compare this
 * list with the SDK's types.
 */
export const CHUNK_TYPES = [
  "start",
  "finish",
  "abort",
  "error",
  "message-metadata",
  "start-step",
  "finish-step",
  "reset-step",
  "text-start",
  "text-delta",
  "text-end",
  "reasoning-start",
  "reasoning-delta",
  "reasoning-end",
  "reasoning-file",
  "file",
  "source-url",
  "source-document",
  "custom",
  "steering-message",
  "tool-input-start",
  "tool-input-delta",
  "tool-input-available",
  "tool-input-error",
  "tool-approval-request",
  "tool-approval-response",
  "tool-output-available",
  "tool-output-error",
  "tool-output-denied",
] as const;

/**
 * The fields of the argument of `prepareStep` that are known to contain messages. `stepOf` throws for any other field
 * whose name ends in "messages" (ignoring case), because the adapter rebuilds each request and would drop its messages.
 */
const MESSAGE_FIELDS = ["messages", "initialMessages", "responseMessages", "experimental_steeringMessages"];

export function unsupported(why: string): Error {
  return new Error(`fastpaca/ai-sdk works with AI SDK 6.0 to 7.1, but not with this version: ${why}`);
}

export function isKnownChunk(type: string): boolean {
  return (CHUNK_TYPES as readonly string[]).includes(type) || type.startsWith("data-");
}

/** Detects AI SDK 5, which has no `ToolLoopAgent`. The import is cheap, because the application has loaded the SDK. */
export async function isVersion5(): Promise<boolean> {
  try {
    const { ToolLoopAgent, Experimental_Agent } = await import("ai");
    return !ToolLoopAgent && Boolean(Experimental_Agent);
  } catch {
    return false;
  }
}

/** Whether the installed SDK's `useChat` accepts a chunk. AI SDK 6 rejects unknown types and fields. */
export async function isAccepted(chunk: object): Promise<boolean> {
  const sdk = await import("ai").catch(() => undefined);
  const result = await sdk?.asSchema?.(sdk.uiMessageChunkSchema).validate?.(chunk);
  return result?.success ?? true;
}

/** Calls a tool's `toModelOutput`. AI SDK 5 expects only the output as the argument, later versions the whole call. */
export async function modelOutputOf(
  tool: unknown,
  call: { toolCallId?: string; input: unknown; output: unknown },
): Promise<any> {
  return Object(tool).toModelOutput((await isVersion5()) ? call.output : call);
}

/** Normalises the argument of `onStart`. AI SDK 6 reports the instructions as `system`. */
export function callOf<Started extends Call>(event: Started & { system?: unknown }): Started {
  return { ...event, instructions: event.instructions ?? event.system };
}

/**
 * How many messages each call of AI SDK 6 began with. The key is the call's `steps` array, which identifies the call.
 */
const initialCounts = new WeakMap<object, number>();

/** Checks the argument of `prepareStep`, and adds `initialMessages` and `responseMessages`, which AI SDK 6 omits. */
export function stepOf(step: Step): Step {
  const { steps, messages, model } = step;
  if (!Array.isArray(steps)) throw unsupported("`prepareStep` gets no steps");
  if (Object(model).specificationVersion === "v2") throw unsupported("with AI SDK 5, omit `context_tokens`");
  const unknown = Object.keys(step).find((name) => /messages$/i.test(name) && !MESSAGE_FIELDS.includes(name));
  if (unknown) throw unsupported(`the model would not get the step's \`${unknown}\``);
  if (step.initialMessages && step.responseMessages) return step;
  if (Object(model).specificationVersion !== "v3" || !messages)
    throw unsupported("`prepareStep` does not tell the new messages");
  // Detect whether the SDK has appended the results of approved tool calls, in which case the list ends with two tool
  // messages. The appended message belongs to `responseMessages`, not to `initialMessages`.
  const hasResults = messages.at(-1)?.role === "tool" && messages.at(-2)?.role === "tool";
  const count = initialCounts.get(steps) ?? messages.length - Number(hasResults);
  initialCounts.set(steps, count);
  const responseMessages = messages.slice(count) as Step["responseMessages"];
  return { ...step, initialMessages: messages.slice(0, count), responseMessages };
}

/**
 * Sorts tool results into the order of their calls, which is the order in which later turns send them. Older SDKs list
 * results in order of completion, and a change of order between turns would invalidate the prompt cache.
 */
export function inCallOrder(messages: ModelMessage[]): ModelMessage[] {
  return messages.map((message, at) => {
    if (message.role !== "tool" || at === 0) return message;
    const calls = partsOf(messages[at - 1]).flatMap((part) => (part.type === "tool-call" ? [part.toolCallId] : []));
    const positionOf = (part: ModelPart) => {
      if (part.type !== "tool-result") return -1;
      // Sort a result last if its call was made in an earlier step, as happens with an asynchronous tool.
      return calls.includes(part.toolCallId) ? calls.indexOf(part.toolCallId) : calls.length;
    };
    return { ...message, content: [...message.content].sort((a, b) => positionOf(a) - positionOf(b)) };
  });
}

/** Whether a tool result is only a notice that an asynchronous tool is running. The real result follows later. */
export function isRunningResult(part: ModelPart): boolean {
  return part.type === "tool-result" && part.providerOptions?.anthropic?.status === "running";
}

/** Returns the IDs of the approvals that the SDK processes before the first step, by running or denying their calls. */
export function pendingApprovals(messages: ModelMessage[]): string[] {
  const last = messages.at(-1);
  if (last?.role !== "tool") return [];
  return last.content.flatMap((part) => (part.type === "tool-approval-response" ? [part.approvalId] : []));
}

/**
 * Returns the tools whose definitions occupy the model's context. A tool with `deferLoading` is included only after a
 * `toolSearch` in one of `steps` has found it.
 */
export function loadedTools(tools: Tools = {}, steps: Step["steps"] = []): Tools {
  const outputs = steps.flatMap(({ content }) => content).map((part) => Object(part).output?.tools);
  const found = new Set(outputs.flatMap((list) => (Array.isArray(list) ? list.map((tool) => tool?.name) : [])));
  return Object.fromEntries(
    Object.entries(tools).filter(([name, tool]) => !Object(tool).deferLoading || found.has(name)),
  );
}

/**
 * Resolves the model that the application's `prepareStep` chose, and adapts it to the interface version of `own`, the
 * model that the SDK passed to `prepareStep`.
 */
export async function resolved(chosen: LanguageModel, own: LanguageModel): Promise<Model> {
  const { specificationVersion } = Object(own);
  if (typeof chosen !== "string" && chosen.specificationVersion === specificationVersion) return chosen as Model;
  const { gateway, wrapLanguageModel } = await import("ai");
  const provider = globalThis.AI_SDK_DEFAULT_PROVIDER ?? gateway;
  const model = typeof chosen === "string" ? provider.languageModel(chosen) : chosen;
  // Wrap the model to upgrade its interface version, except in AI SDK 6 (interface `v3`), which sends the same prompt
  // to models with an older interface.
  return (specificationVersion === "v3" ? model : wrapLanguageModel({ model, middleware: {} })) as Model;
}

/**
 * Returns a proxy of a model that overrides some methods. The other methods stay bound, so private fields still work.
 */
export function withMethods(model: Model, methods: Record<string, (call: ModelCall) => unknown>): Model {
  const bound = (value: unknown) => (typeof value === "function" ? value.bind(model) : value);
  const get = (_: Model, name: string) =>
    Object.hasOwn(methods, name) ? methods[name] : bound(Reflect.get(model, name));
  return new Proxy(model, { get });
}

/** Converts messages to the prompt that a model receives, for a retry. This is the only use of `ai/internal`. */
export async function modelPrompt(
  model: Model,
  { system, messages }: { system?: Step["instructions"]; messages: ModelMessage[] },
  download: Download,
): Promise<ModelCall["prompt"]> {
  const internal = await import("ai/internal").catch(() => undefined);
  if (!internal?.convertToLanguageModelPrompt) throw unsupported("a rejected request cannot be converted again");
  const prompt = { instructions: system, system, messages };
  const converted = await internal.convertToLanguageModelPrompt({
    prompt,
    supportedUrls: await model.supportedUrls,
    download,
    provider: model.provider.split(".")[0],
  });
  if (system && converted[0]?.role !== "system") throw unsupported("a retry would lack the instructions");
  return converted;
}
