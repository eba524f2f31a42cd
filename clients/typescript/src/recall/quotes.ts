// Removes the message from a provider's error, and keeps only its type and code. The message may quote a request that
// contains excerpts of other chats. If the quote were stored, erasing those chats would not remove it.

import { parsed } from "../data/json.js";

/**
 * Matches a short identifier, such as an error's type or code. Only such strings are kept from a provider's error,
 * because free text may repeat excerpts of other chats.
 */
const NAME = /^[\w.-]{1,64}$/;

/** Describes an error by its type, code and status, without the error's own message. */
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

/**
 * Copies a failed `fetch` response, with its error reduced to the type and code. The application may pass the response
 * to a framework that stores errors in its checkpoints.
 */
export function bareResponse(response: Response, body: string): Response {
  const error = bare(Object(parsed(body)).error ?? {});
  return new Response(JSON.stringify({ error }), response);
}

/** Reduces the error in one line of server-sent events to its type and code. Returns other lines unchanged. */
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
