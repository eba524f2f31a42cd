// Reads the parts of a stored message, whichever provider's shape they have, as blocks that a view can draw.
//
// A block has a `kind`: `text` or `reasoning` (`text`), `call` (`name`, `input`), `result` (`blocks`, `failed`),
// `image` (`src`), `file` (`text`), `excerpts` (`text`, `tokens`), or `other` (`name`, `input`). Clients may store any
// JSON in a part, so no field is assumed to exist or to have the expected type.

import { bytes } from "./format.js";

/** How raster images begin in base64. SVG is left out on purpose: it is a document, not pixels. */
const RASTERS = { png: /^iVBORw0KGg/, jpeg: /^\/9j\//, gif: /^R0lGOD/, webp: /^UklGR.{7}RUJQ/ };
const DATA_URL = /^data:[^,]{0,200};base64,/;
const BASE64 = /^[\w+/=\r\n-]+$/;
const MEDIA = /image|file|audio|video|document|media|screenshot|inline_?data/i;
const RESULT_PART = /^(input_)?(text|json|image|document|file|media)(-data|-url)?$/;
/** In a tool's result, this stands for excerpts of other chats. */
const REFERENCE = /^\[excerpts of other chats, (\d+) tokens: [\w-]+\]/;
/** Base64 beyond this length is replaced by its size when JSON is shown. */
const BASE64_SHOWN_MAX = 200;

/** The blocks of a message. */
export function blocksOf({ role, parts }) {
  const blocks = parts.flatMap(read);
  // OpenAI's tool messages have their result as plain text.
  const isResult = role === "tool" && blocks.every(({ kind }) => kind === "text");
  return isResult ? [{ kind: "result", blocks: withExcerpts(blocks) }] : blocks;
}

/** Whether a tool's result in a message stands for excerpts of other chats. */
export function hasExcerpts(message) {
  return blocksOf(message).some(({ blocks }) => blocks?.[0]?.kind === "excerpts");
}

/** One line that stands for a message in a list. */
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
  return blocksOf(event).map(line).join(" ").trim().slice(0, 300);
}

/** JSON for people: on one line if it is short, and without long base64. */
export function json(value) {
  const shorten = (_, each) => {
    const data = typeof each === "string" ? each.replace(DATA_URL, "") : "";
    return data.length > BASE64_SHOWN_MAX && BASE64.test(data) ? `${each.slice(0, 40)}… (${sizeOf(data)})` : each;
  };
  const line = JSON.stringify(value, shorten);
  return line.length <= 100 ? line : JSON.stringify(value, shorten, 2);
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
    const output =
      result.content ?? result.output?.value ?? result.output ?? result.response ?? result.result ?? result.payload;
    return [resultOf(output, result.is_error === true || result.status === "error")];
  }
  const call =
    part.function ??
    part.custom ??
    part.functionCall ??
    part.function_call ??
    part.toolUse ??
    (/tool|function_call/.test(type) ? part : undefined);
  // The AI SDK's UI messages have the tool's name in the type, and the result in the same part.
  const name = call && text(call.name, call.toolName, type.match(/^tool-(?!approval-|call$)(.+)/)?.[1]);
  if (!name) return undefined;
  const input = call.arguments ?? call.input ?? call.args ?? call.payload ?? "";
  const output = call.errorText ?? call.output;
  const blocks = [{ kind: "call", name, input: text(input) ?? json(input) }];
  return output === undefined ? blocks : [...blocks, resultOf(output, call.state === "output-error")];
}

function resultOf(output, failed) {
  // A list may also be the tool's own data, which is shown whole.
  const isPart = (each) => typeof each === "object" && each !== null && RESULT_PART.test(typeOf(each));
  // Gemini's result is an object, even if it has only a text.
  const [first, ...more] = typeof output === "object" ? Object.values(output ?? {}) : [];
  if (more.length === 0 && REFERENCE.test(text(first))) return resultOf(first, failed);
  const blocks =
    Array.isArray(output) && output.length > 0 && output.every(isPart)
      ? output.flatMap(read)
      : [{ kind: "text", text: text(output) ?? json(output ?? null) }];
  return { kind: "result", blocks: withExcerpts(blocks), failed };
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
  const content = text(
    source?.data,
    source?.bytes,
    source?.url,
    file.url,
    file.image_url,
    file.data,
    file.image,
    file.file_data,
    file.file_url,
    file.fileUri,
    file.file_uri,
    file.uri,
    file.result,
  );
  if (content === undefined) return undefined;
  const data = content.replace(DATA_URL, "");
  const isInline = BASE64.test(data);
  const standard = isInline ? data.replaceAll("-", "+").replaceAll("_", "/") : "";
  const raster = Object.keys(RASTERS).find((name) => RASTERS[name].test(standard));
  if (raster) return [{ kind: "image", src: `data:image/${raster};base64,${standard}` }];
  const name =
    text(file.filename, file.name, file.title, file.mediaType, file.mimeType, file.mime_type, source?.media_type) ??
    type;
  return [{ kind: "file", text: `${name}: ${isInline ? sizeOf(data) : content}` }];
}

/** The first of the values that is a string. */
function text(...values) {
  return values.find((value) => typeof value === "string");
}

function sizeOf(base64) {
  return bytes(Math.floor(base64.length * 0.75));
}
