// A provider's error may quote its request. If that had excerpts of other chats, only the error's type and code may be
// stored, since an erasure of their source would not reach the quote.

import { parsed } from "../data/json.js";

/** Anything else may be free text. */
const NAME = /^[\w.-]{1,64}$/;

/** Says which error it was, without its message. */
export function labelOf(error: any): string {
  const { type, code, status, statusCode, name } = { name: error?.name, ...error };
  const names = [type ?? name, code, status ?? statusCode].filter((each) => isName(each) && each !== "error");
  const which = names.length > 0 ? ` (${names.join(", ")})` : "";
  return `The model call failed${which}. Its message may quote other chats, and is not stored.`;
}

/** Reduces the error in a chunk of any provider's stream to its type and code. Returns other chunks unchanged. */
export function withoutQuotes(chunk: any): any {
  if (typeof chunk !== "object" || chunk === null) return chunk;
  if (chunk.type === "error" && !chunk.error) return bare(chunk);
  const changes = Object.entries(chunk).flatMap(([name, value]) => {
    const isError = value && (name === "error" || name.endsWith("Exception"));
    const mayHaveError = Array.isArray(chunk) || name === "response" || name === "choices";
    const changed = isError ? bare(value) : mayHaveError ? withoutQuotes(value) : value;
    return Object.is(changed, value) ? [] : [[name, changed]];
  });
  if (changes.length === 0) return chunk;
  return Object.assign(Array.isArray(chunk) ? [...chunk] : { ...chunk }, Object.fromEntries(changes));
}

/** The same for a failed response of `fetch`, which an application may pass on to a framework with checkpoints. */
export function bareResponse(response: Response, body: string): Response {
  const error = bare(Object(parsed(body)).error ?? {});
  return new Response(JSON.stringify({ error }), response);
}

/** The same for a line of server-sent events. */
export function bareLine(line: string): string {
  const chunk = line.startsWith("data:") && line.includes('"error"') ? parsed(line.slice("data:".length)) : undefined;
  const changed = withoutQuotes(chunk);
  return changed === chunk ? line : `data: ${JSON.stringify(changed)}\n`;
}

function bare(error: any): object {
  const names = Object.entries({ type: error.type, code: error.code }).filter(([, value]) => isName(value));
  return { ...Object.fromEntries(names), [error.errorText === undefined ? "message" : "errorText"]: labelOf(error) };
}

function isName(value: unknown): boolean {
  return ["string", "number"].includes(typeof value) && NAME.test(String(value));
}
