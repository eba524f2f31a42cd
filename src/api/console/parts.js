// Reads the parts of a stored message, whichever provider's shape they have, as blocks that a view can draw.
//
// A block has a `kind`: `text` or `reasoning` (`text`), `call` (`name`, `input`), `result` (`blocks`, `outcome`),
// `image` (`src`), `file` (`text`), `excerpts` (`text`, `tokens`), or `other` (`name`, `input`). Clients may store any
// JSON in a part, so no field is assumed to exist or to have the expected type.
//
// An ordinary result has no `outcome`. The others are `failed`, `denied`, `preliminary`, or `flagged` if only the tool's own
// output says that it is an error, as MCP's does.

import { bytes, count } from "./format.js";

/** How raster images begin in base64. SVG is left out on purpose: it is a document, not pixels. */
const RASTERS = { png: /^iVBORw0KGg/, jpeg: /^\/9j\//, gif: /^R0lGOD/, webp: /^UklGR.{7}RUJQ/ };
const DATA_URL = /^data:[^,]{0,200};base64,/;
const BASE64 = /^[\w+/=\r\n-]+$/;
const MEDIA = /image|file|audio|video|document|media|screenshot|inline_?data/i;
const RESULT_PART = /^(input_)?(text|json|image|document|file|media)(-data|-url)?$/;
/** In a tool's result, this stands for excerpts of other chats. */
const REFERENCE = /^\[excerpts of other chats, (\d+) tokens: [\w-]+\]/;
/** Base64 beyond this length is shown by its size. */
const BASE64_SHOWN_MAX = 200;

/** The blocks of a message. */
export function blocksOf(message) {
  const blocks = message.parts.flatMap(read);
  // OpenAI's tool messages have their result as plain text.
  const isResult = message.role === "tool" && blocks.every(({ kind }) => kind === "text");
  return isResult ? [{ kind: "result", blocks: withExcerpts(blocks), outcome: outcomeOf(message) }] : blocks;
}

/** Whether a tool's result in a message stands for excerpts of other chats. */
export function hasExcerpts(message) {
  return blocksOf(message).some(({ blocks }) => blocks?.[0]?.kind === "excerpts");
}

/** A message as plain text. */
export function gist(event) {
  if (event.erased === true) return "(redacted)";
  const line = (block) =>
    ({
      text: () => block.text,
      file: () => `[${block.text}]`,
      image: () => "[image]",
      excerpts: () => "[excerpts of other chats]",
      call: () => `calls ${block.name}`,
      result: () => block.blocks.map(line).join(" "),
    })[block.kind]?.() ?? "";
  return blocksOf(event).map(line).join(" ").trim();
}

/** JSON for people: on one line if it is short, and without long base64. */
export function json(value) {
  const shorten = (_, each) =>
    typeof each === "string" && isLongBase64(each) ? `${each.slice(0, 40)}… (${count(each.length)} characters)` : each;
  const line = JSON.stringify(value, shorten);
  return line.length <= 100 ? line : JSON.stringify(value, shorten, 2);
}

/**
 * Lists of order numbers and paths have the same alphabet as base64. So without a data URL, it takes a single line that
 * mixes digits and both cases.
 */
function isLongBase64(text) {
  if (text.length <= BASE64_SHOWN_MAX) return false;
  return DATA_URL.test(text) || (!text.includes("\n") && [BASE64, /\d/, /[a-z]/, /[A-Z]/].every((it) => it.test(text)));
}

function read(part) {
  // The server checks the parts of a message, but not the parts within those.
  if (typeof part !== "object" || part === null) return [{ kind: "other", name: "", input: json(part) }];
  const type = typeOf(part);
  if (type === "step-start" || type === "data-erased") return [];
  if (type === "steering-message" && Array.isArray(part.parts))
    return [{ kind: "other", name: "The user steers", input: gist(part) || json(part.parts) }];
  if (/thinking|reasoning|^thought$/.test(type) || part.thought === true)
    return [{ kind: "reasoning", text: reasoningOf(part) }];
  const said = text(part.text, part.refusal);
  if (said !== undefined) return [{ kind: "text", text: said }];
  return (
    tool(type, part) ?? media(type, part) ?? [{ kind: "other", name: type, input: json({ ...part, type: undefined }) }]
  );
}

/** Parts inside a tool result of Bedrock have no `type`, only the one field that holds their content. */
function typeOf(part) {
  const names = Object.keys(part);
  return text(part.type) ?? (names.length === 1 ? names[0] : "");
}

function reasoningOf(part) {
  const summary = Array.isArray(part.summary) ? part.summary.map((each) => text(each?.text)).join("\n") : undefined;
  return text(part.thinking, part.text, part.reasoningContent?.reasoningText?.text, summary) ?? "";
}

function tool(type, part) {
  const result =
    part.functionResponse ??
    part.function_response ??
    part.toolResult ??
    (/(tool|function)[_-]result$|_call_output$/.test(type) ? part : undefined);
  if (result) {
    const output = result.content ?? unwrapped(result) ?? result.response ?? result.result ?? result.payload;
    return [resultOf(output, outcomeOf(result))];
  }
  const call =
    part.function ??
    part.custom ??
    part.functionCall ??
    part.function_call ??
    part.toolUse ??
    part.toolInvocation ??
    (/tool|function_call/.test(type) ? part : undefined);
  // The AI SDK's UI messages have the tool's name in the type, and the result in the same part.
  const name = call && text(call.name, call.toolName, type.match(/^tool-(?!approval-|call$)(.+)/)?.[1]);
  if (!name) return undefined;
  const input = call.arguments ?? call.input ?? call.rawInput ?? call.args ?? call.payload ?? "";
  const blocks = [{ kind: "call", name, input: text(input) ?? json(input) }];
  const outcome = outcomeOf(call);
  const output = outcome === "denied" ? call.approval?.reason : (call.errorText ?? call.output ?? call.result);
  const hasResult = output !== undefined || outcome !== undefined || call.state === "output-available";
  return hasResult ? [...blocks, resultOf(output, outcome)] : blocks;
}

/** The AI SDK wraps an output with its type. Any other object is the tool's own, even if it has a `value`. */
function unwrapped({ type, output }) {
  if (type !== "tool-result") return output;
  if (output?.type === "execution-denied") return output.reason;
  return /^((error-)?(text|json)|content)$/.test(text(output?.type)) ? output.value : output;
}

/** Reads each provider's and framework's way to say how a call has ended, as `formats/request/read/tools.rs` does. */
function outcomeOf({ type, state, status, is_error, approval, preliminary, content, output, response }) {
  const outputType = type === "tool-result" ? output?.type : undefined;
  if (state === "output-denied" || approval?.approved === false || outputType === "execution-denied") return "denied";
  const isError =
    is_error === true ||
    ["error", "failed"].includes(status) ||
    state === "output-error" ||
    ["error-text", "error-json"].includes(outputType) ||
    (response?.error ?? null) !== null ||
    text(content?.type)?.endsWith("_tool_result_error");
  if (isError) return "failed";
  return preliminary === true ? "preliminary" : undefined;
}

function resultOf(output, outcome) {
  if (outcome !== undefined && output === undefined) return { kind: "result", blocks: [], outcome };
  // A list may also be the tool's own data, which is shown whole.
  const isPart = (each) => typeof each === "object" && each !== null && RESULT_PART.test(typeOf(each));
  // Gemini's result is an object, even if it has only a text.
  const [first, ...more] = typeof output === "object" ? Object.values(output ?? {}) : [];
  if (more.length === 0 && REFERENCE.test(text(first))) return resultOf(first, outcome);
  const blocks =
    Array.isArray(output) && output.length > 0 && output.every(isPart)
      ? output.flatMap(read)
      : [{ kind: "text", text: text(output) ?? json(output ?? null) }];
  if (output?.isError === true) outcome ??= "flagged";
  return { kind: "result", blocks: withExcerpts(blocks), outcome };
}

/** The blocks of a result, with one of its own for a reference at its start. */
function withExcerpts(blocks) {
  const [first, ...more] = blocks;
  const [reference, tokens] = (first?.kind === "text" && REFERENCE.exec(first.text)) || [];
  if (reference === undefined) return blocks;
  const rest = first.text.slice(reference.length).trim();
  const excerpts = { kind: "excerpts", text: reference, tokens: Number(tokens) };
  return [excerpts, ...(rest === "" ? [] : [{ kind: "text", text: rest }]), ...more];
}

/** An inline raster image, or else a line about the file. Links stay text, so that nothing is fetched. */
function media(type, part) {
  if (!MEDIA.test(type)) return undefined;
  const file = typeof part[type] === "object" && part[type] !== null ? part[type] : part;
  const { source } = file;
  const link = text(source?.url, file.url, file.image_url, file.file_url, file.fileUri, file.file_uri, file.uri);
  const content = text(source?.data, source?.bytes, link, file.data, file.image, file.file_data, file.result);
  if (content === undefined) return undefined;
  const data = content.replace(DATA_URL, "");
  const standard = BASE64.test(data) ? data.replaceAll("-", "+").replaceAll("_", "/") : "";
  const raster = Object.keys(RASTERS).find((name) => RASTERS[name].test(standard));
  if (raster) return [{ kind: "image", src: `data:image/${raster};base64,${standard}` }];
  const name =
    text(file.filename, file.name, file.title, file.mediaType, file.mimeType, file.mime_type, source?.media_type) ??
    type;
  const isInline = data !== content || (content !== link && isLongBase64(content));
  return [{ kind: "file", text: `${name}: ${isInline ? sizeOf(data) : content}` }];
}

/** The first of the values that is a string. */
function text(...values) {
  return values.find((value) => typeof value === "string");
}

function sizeOf(base64) {
  return bytes(Math.floor(base64.replace(/[=\s]/g, "").length * 0.75));
}
