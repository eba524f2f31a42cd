// Fails to compile when the AI SDK gains a chunk, a part or a field that the adapter and the server have not decided on.

import type { ModelMessage, PrepareStepFunction, ToolSet, UIMessage, UIMessageChunk } from "ai";

import type { CHUNK_TYPES } from "./node_modules/fastpaca/dist/ai-sdk/sdk.js";

/** The compiler's error names what is left. */
type NothingLeft<_Undecided extends never> = true;
type FieldsOf<Union> = Union extends unknown ? keyof Union : never;
type ChunkFields<Type> = FieldsOf<Extract<UIMessageChunk, { type: Type }>>;

export type Chunks = NothingLeft<Exclude<UIMessageChunk["type"], (typeof CHUNK_TYPES)[number] | `data-${string}`>>;

// The server copies these fields by name, in `src/formats/providers/ai_sdk/stream.rs`. It keeps other chunks whole.
export type TextFields = NothingLeft<
  Exclude<
    ChunkFields<`${"text" | "reasoning"}-${"start" | "delta" | "end"}`>,
    "type" | "id" | "delta" | "providerMetadata" | "citations"
  >
>;
export type MessageFields = NothingLeft<
  Exclude<
    ChunkFields<"start" | "finish" | "message-metadata" | `${string}-step`>,
    "type" | "messageId" | "messageMetadata" | "finishReason" | "runningToolResults" | "lateToolCallIds"
  >
>;
type OfCall = "type" | "toolCallId" | "toolName" | "dynamic" | "title" | "toolMetadata" | "providerExecuted";
/** `inputEncoding` matters only while the input streams. */
type OfContent = "input" | "inputTextDelta" | "inputEncoding" | "output" | "errorText" | "preliminary";
type OfApproval = `approval${"Id" | "Descriptor"}` | "approved" | "reason" | "isAutomatic" | "signature";
export type ToolFields = NothingLeft<
  Exclude<ChunkFields<`tool-${string}`>, OfCall | OfContent | OfApproval | "inputSchemaInput" | "providerMetadata">
>;

// The server reads these in `src/formats/request/read/part.rs`.
type Content = "text" | "file" | "reasoning" | "reasoning-file" | "custom";
type OfPage = "step-start" | "steering-message" | "dynamic-tool" | `${"tool" | "data" | "source"}-${string}`;
export type PageParts = NothingLeft<Exclude<UIMessage["parts"][number]["type"], Content | OfPage>>;
type OfModel = "image" | `tool-${"call" | "result" | "approval-request" | "approval-response"}`;
export type ModelParts = NothingLeft<
  Exclude<Exclude<ModelMessage["content"], string>[number]["type"], Content | OfModel>
>;

// `src/ai-sdk/run.ts` builds each step's request from these.
type OfMessages = "messages" | `${"initial" | "response" | "experimental_steering"}Messages`;
type OfSettings = "model" | "instructions" | "initialInstructions" | `${"tools" | "runtime"}Context`;
export type StepFields = NothingLeft<
  Exclude<
    keyof Parameters<PrepareStepFunction<ToolSet>>[0],
    OfMessages | OfSettings | "steps" | "stepNumber" | "experimental_sandbox"
  >
>;
