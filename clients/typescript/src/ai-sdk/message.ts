// Extracts what a browser may add to the log: user messages, and approvals or results for the tool calls that await
// them. Only known fields are copied, so that a browser cannot set fields such as `token_count` or `created_at`.

import { base64 } from "../data/json.js";
import { timed } from "../data/times.js";
import { Refused } from "../http/transport.js";
import type { Part } from "../types.js";

export interface UIMessage {
  id: string;
  role: string;
  parts: Part[];
  metadata?: any;
}

export function invalid(message: string): Refused {
  return new Refused(400, "invalid_request", message);
}

/** Converts a data part to text or a file for the model, like the same option of `convertToModelMessages`. */
export type ConvertDataPart = (
  part: any,
) => { type: "text"; text: string } | { type: "file"; data: unknown; mediaType: string; filename?: string } | undefined;

export function userMessage({ id, role, parts, metadata }: UIMessage, convert?: ConvertDataPart): UIMessage {
  const taken = parts.filter((part) => !isConverted(part)).map((part) => userPart(Object(part)));
  return {
    id,
    role,
    metadata: withoutWindow(metadata),
    parts: taken.flatMap((part) => [part, ...converted(part, convert)]),
  };
}

/** Copies the allowed fields of a newly sent user message. If `time_zone` is set, also records the current time. */
export function newUserMessage(
  sent: UIMessage,
  { convertDataPart, time_zone }: { convertDataPart?: ConvertDataPart; time_zone?: string | null },
): UIMessage {
  const message = userMessage(sent, convertDataPart);
  // Add the time only if the metadata is an object or absent. Any other metadata is invalid, and must reach the server
  // unchanged so that the server rejects it.
  const isValid = typeof (message.metadata ?? {}) === "object" && !Array.isArray(message.metadata);
  return isValid ? timed(message, time_zone) : message;
}

/** The reserved fields of `metadata.window`, which a page may neither set nor see. */
const FIELDS = [
  "pinned",
  "timed",
  "receipt",
  "billed_tokens",
  "cached_tokens",
  "reserved_tokens",
  "steps",
  "model_id",
  "from_queue",
  "requester",
];

/** Removes the reserved fields of `metadata.window`. Returns `undefined` if no other metadata remains. */
export function withoutWindow(metadata: any): any {
  // Also remove `metadata.window` if it is an empty object. The server returns an empty object when it hides the
  // reserved fields from a client that uses a browser token.
  const isEmpty = JSON.stringify(metadata?.window) === "{}";
  if (!isEmpty && !FIELDS.some((name) => metadata?.window?.[name] !== undefined)) return metadata;
  const { window, ...rest } = metadata;
  const others = Object.entries(window).filter(([name]) => !FIELDS.includes(name));
  if (others.length > 0) rest.window = Object.fromEntries(others);
  return Object.keys(rest).length > 0 ? rest : undefined;
}

/**
 * Converts a data part to a text or file part for the model. The converted part is stored, so that windows and
 * summaries include it, but is never shown on a page.
 */
function converted(part: Part, convert?: ConvertDataPart): Part[] {
  const result = part.type.startsWith("data-") ? convert?.(part) : undefined;
  if (result == null) return [];
  if (result.type === "text") return [{ type: "text", text: result.text, converted: true }];
  return [
    {
      type: "file",
      mediaType: result.mediaType,
      filename: result.filename,
      url: urlOf(result.data, result.mediaType),
      converted: true,
    },
  ];
}

function urlOf(data: any, mediaType: string): string {
  if (data instanceof ArrayBuffer || data instanceof Uint8Array) return urlOf(base64(new Uint8Array(data)), mediaType);
  if (data instanceof URL) return data.href;
  if (typeof data === "string") return data.includes(":") ? data : `data:${mediaType};base64,${data}`;
  if (data?.type === "data" || data?.type === "url") return urlOf(data[data.type], mediaType);
  throw new TypeError("a file of `convertDataPart` needs bytes, base64 or a URL");
}

export function isConverted(part: Part): boolean {
  return part?.converted === true;
}

function userPart({ type, text, url, mediaType, filename, providerReference, providerMetadata, id, data }: Part): Part {
  if (type === "text" && typeof text === "string") return { type, text, providerMetadata };
  if (type === "file" && typeof url === "string")
    return { type, url, mediaType, filename, providerReference, providerMetadata };
  if (typeof type === "string" && type.startsWith("data-")) return { type, id, data };
  throw invalid("a user message may have only text, file and data parts");
}

export function callsOf(parts: Part[]): Part[] {
  return parts.filter((part) => part?.toolCallId !== undefined && part.state !== "input-streaming");
}

/**
 * Whether a reply contains only reasoning, empty text, and `step-start` or `custom` parts. The server uses the same
 * definition of an empty reply.
 */
export function isEmptyReply({ parts }: UIMessage): boolean {
  return parts.every((part) => ["step-start", "reasoning", "custom"].includes(part?.type) || part?.text === "");
}

/** Whether a message's last step has text, and calls none of the application's tools. No step follows such a step. */
export function endsWithAnswer({ parts }: UIMessage): boolean {
  const step = parts.slice(parts.map((part) => part?.type).lastIndexOf("step-start") + 1);
  return step.some((part) => part?.type === "text") && callsOf(step).every((call) => call.providerExecuted);
}

export function toolNameOf({ type, toolName }: Part): string {
  return (toolName as string | undefined) ?? type.slice("tool-".length);
}

/** Returns the stored message with the browser's approvals and results applied. Any other change is ignored. */
export function withResponses(stored: UIMessage, sent: UIMessage): UIMessage {
  const calls = callsOf(stored.parts);
  const responses = callsOf(sent.parts);
  const parts = stored.parts.map((call) => {
    // Pair the nth stored tool call with a given ID with the browser's nth response with that ID, because some
    // providers reuse the same call IDs in every step.
    const hasItsId = ({ toolCallId }: Part) => toolCallId === call.toolCallId;
    const own = calls.filter(hasItsId);
    // If there are more responses than calls with this ID, use the last responses. The earlier ones are copies:
    // `useChat` copies the previous message's parts into the reply to a queued message.
    const response = responses.filter(hasItsId).slice(-own.length)[own.indexOf(call)];
    return response ? withResult(withApproval(call, response), response) : call;
  });
  return { ...stored, parts };
}

/** Returns a message whose worker was lost, with an error as the result of each call that still awaits one. */
export function withLostCallsAnswered(stored: UIMessage): UIMessage {
  const errorText = "Interrupted: there is no result, but the tool may have run.";
  const parts = callsOf(stored.parts).map((call) => ({ ...call, state: "output-error", errorText }));
  return withResponses(stored, { ...stored, parts });
}

function withApproval(call: Part, response: Part): Part {
  const requested = Object(call.approval);
  const { id, approved, reason } = Object(response.approval);
  if (call.state !== "approval-requested" || id !== requested.id || typeof approved !== "boolean") return call;
  const approval = { ...requested, approved, reason: typeof reason === "string" ? reason : undefined };
  return { ...call, state: "approval-responded", approval };
}

function withResult(call: Part, { state, output, errorText }: Part): Part {
  const isOpen =
    call.state === "input-available" || (call.state === "approval-responded" && Object(call.approval).approved);
  // Accept an error result for a tool call that still awaits approval. A page sends such an error to cancel an approval
  // request that the user has ignored.
  if (call.state === "approval-requested" && state === "output-error")
    return { ...call, state, approval: undefined, errorText: String(errorText) };
  if (!isOpen || call.providerExecuted) return call;
  if (state === "output-available") return { ...call, state, output: output ?? null };
  return state === "output-error" ? { ...call, state, errorText: String(errorText) } : call;
}
