// Completes the server's window with what only the application knows: its instructions and its tools.

import type { Fastpaca } from "../client.js";
import { copy } from "../data/json.js";
import { ofMessages, withInstructions } from "../model-call/instructions.js";
import type { FormattedEvent, Instructions, NextRequest, Part, RequestOptions } from "../types.js";
import { explainDenials, restoreApproved } from "./approvals.js";
import { checkWindow } from "./check.js";
import { callsOf, toolNameOf, UIMessage } from "./message.js";
import { converting } from "./outputs.js";
import { isRunningResult, modelOutputOf, Tools } from "./sdk.js";
import { cutOutput } from "./shorten.js";
import type { Stored } from "./store.js";

/** Matches the marker that the server inserts where it has shortened a text. */
const SHORTENED = /\[\.\.\. \d+ characters omitted \.\.\.\]/;
/**
 * If the server has shortened a tool result to this many characters or fewer, the files that `toModelOutput` returns
 * for that result are replaced with placeholders, because they would not fit the context. Applies only with the option
 * `context_tokens`.
 */
const CUT_CHARACTERS_MAX = 512;

export interface Prompt {
  system?: any;
  messages: any[];
  allowSystemInMessages?: boolean;
}

/**
 * Reads a window (the stored messages for a model call), and checks that the newest message was not lost. Then applies
 * `toModelOutput`, approvals and denials to the window's `request`.
 */
export async function readWindow(
  client: Fastpaca,
  id: string,
  options: RequestOptions,
  newest: Stored,
  tools?: Tools,
): Promise<NextRequest> {
  const query = { ...options, ...converting(tools) };
  const window = await readChanges(client, id, query);
  await checkWindow(window, newest, () =>
    client.window(id, { ...query, format: "ai-sdk", at_version: window.version, explain: true }),
  );
  const parts: any[] = window.request.messages.flatMap(({ content }: any) => (Array.isArray(content) ? content : []));
  if (tools) await applyToModelOutput(client, id, parts, tools, query.context_tokens !== undefined);
  if (newest.continues) restoreApproved(window.request.messages, newest.message);
  explainDenials(parts);
  return window;
}

/**
 * Reads a window, and downloads only the messages that have changed since the previous read. The server sends
 * `[position, count]` in place of messages that can be copied from the cached previous window.
 */
async function readChanges(client: Fastpaca, id: string, query: RequestOptions): Promise<NextRequest> {
  const { delta = "start", messages: known = [] } = client.recent.get(id).window ?? {};
  const changes = { ...query, format: "ai-sdk", delta } as const;
  const { next_delta, ...window }: NextRequest & { next_delta?: string } = await client.window(id, changes);
  if (next_delta === undefined) return window;
  const entries: (object | [number, number])[] = window.request.messages;
  const messages = entries.flatMap((entry) =>
    Array.isArray(entry)
      ? known.slice(entry[0], entry[0] + entry[1])
      : { message: entry, characters: JSON.stringify(entry).length },
  );
  client.recent.update(id, { window: { delta: next_delta, messages } });
  return { ...window, request: { ...window.request, messages: messages.map(({ message }) => copy(message)) } };
}

export function promptOf(window: NextRequest, given?: Instructions): Prompt {
  const { request } = window;
  const instructions = ofMessages("ai-sdk", given);
  if (instructions) return withInstructions("ai-sdk", window, instructions);
  if (!request.system) return request;
  // Move the window's system text, such as summaries, into `messages`. If that text were passed as `system`, it would
  // replace the call's own instructions, or be replaced by an agent's instructions.
  const system = typeof request.system === "string" ? { role: "system", content: request.system } : request.system;
  return { messages: [system, ...request.messages].flat(), allowSystemInMessages: true };
}

export function shortenedUserMessages({ request }: NextRequest): number {
  return request.messages.filter(({ role, content }: any) => role === "user" && SHORTENED.test(JSON.stringify(content)))
    .length;
}

/** Yields the tool calls of the transcript, newest first. */
async function* storedCalls(client: Fastpaca, id: string): AsyncGenerator<Part> {
  // Begin with small pages, because the calls in a window are usually near the end of the log.
  for (let to_seq: number | undefined, limit = 16; to_seq !== 0; limit *= 2) {
    const query = { format: "ai-sdk", order: "desc", include_taken_back: false, limit } as const;
    let count = 0;
    for await (const event of client.events<FormattedEvent<UIMessage>>(id, 1, to_seq, query)) {
      for (const call of callsOf(event.message.parts ?? []).reverse()) yield call;
      to_seq = event.seq - 1;
      count++;
    }
    if (count < limit) return;
  }
}

/**
 * Whether a tool result in the request may belong to a stored tool call: the tool names and call IDs must match, apart
 * from a suffix such as `_2`, which the server adds to a reused ID.
 */
function isResultOf({ toolName, toolCallId }: any, call: Part): boolean {
  const id = call.toolCallId as string;
  return toolName === toolNameOf(call) && toolCallId.startsWith(id) && /^(_\d+)*$/.test(toolCallId.slice(id.length));
}

/**
 * Applies each tool's `toModelOutput` to its results. The full outputs are read from the log, because the server may
 * have shortened them in the request. In that case, the converted output is shortened too.
 */
async function applyToModelOutput(
  client: Fastpaca,
  id: string,
  parts: any[],
  tools: Tools,
  isFitted: boolean,
): Promise<void> {
  const results = parts
    .filter((part) => !isRunningResult(part))
    .filter(
      ({ type, toolName, output }) =>
        type === "tool-result" && ["text", "json"].includes(output.type) && Object(tools[toolName]).toModelOutput,
    );
  if (results.length === 0) return;
  const known = client.recent.get(id).calls;
  const keys = keysOf(results, parts);
  const calls = await findCalls(
    results.filter((result) => !known?.has(keys.get(result) ?? "")),
    storedCalls(client, id),
  );
  for (const [result, key] of keys) if (known?.has(key)) calls.set(result, known.get(key)!);
  client.recent.update(id, { calls: new Map([...keys].map(([result, key]) => [key, calls.get(result) ?? ""])) });

  for (const [result, json] of calls) {
    if (json === "") continue;
    const call = JSON.parse(json);
    const wasWhole = isWhole(result, call);
    const length = result.output.value?.length;
    const converted = await modelOutputOf(tools[result.toolName], call);
    result.output = wasWhole
      ? converted
      : isFitted && length <= CUT_CHARACTERS_MAX
        ? cutOutput(converted)
        : cutTo(length, converted);
  }
}

/**
 * Returns a cache key for each tool result. Skips results with a reused call ID, because the suffix that the server
 * appends to such an ID can differ from one window to the next.
 */
function keysOf(results: any[], parts: any[]): Map<object, string> {
  const calls = new Map(parts.filter(({ type }) => type === "tool-call").map((call) => [call.toolCallId, call]));
  const unnumbered = (id: string) => id.replace(/_\d+$/, "");
  const recurring = new Set(
    [...calls.keys()]
      .filter((id) => unnumbered(id) !== id && calls.has(unnumbered(id)))
      .flatMap((id) => [id, unnumbered(id)]),
  );
  const named = results.filter(({ toolCallId }) => !recurring.has(toolCallId));
  return new Map(
    named.map((result) => [
      result,
      JSON.stringify([result.toolName, result.toolCallId, calls.get(result.toolCallId)?.input, result.output]),
    ]),
  );
}

/** Finds the arguments of `toModelOutput` for each result, as JSON. It reads the log only as far back as necessary. */
async function findCalls(results: any[], calls: AsyncGenerator<Part>): Promise<Map<any, string>> {
  const pending = [...results].reverse();
  const found = new Map<any, string>();
  if (pending.length === 0) return found;
  const isShortened = (result: any) => result.output.type === "text" && SHORTENED.test(result.output.value);
  for await (const call of calls) {
    if (call.state !== "output-available" || call.preliminary) continue;
    const at = pending.findIndex(
      (result) => isResultOf(result, call) && (isWhole(result, call) || isShortened(result)),
    );
    if (at < 0) continue;
    const { toolCallId, input, output } = call;
    found.set(pending.splice(at, 1)[0], JSON.stringify({ toolCallId, input, output }));
    if (pending.length === 0) break;
  }
  return found;
}

function isWhole(result: any, { output = null }: Partial<Part>): boolean {
  return JSON.stringify(result.output.value) === JSON.stringify(output);
}

/** Shortens an output's text to about `length` characters. Files stay whole. */
function cutTo(length: number, output: any): any {
  const cut = (text: string, max: number) =>
    text.length > max ? `${text.slice(0, max).replace(/[\ud800-\udbff]$/, "")}\n[... omitted ...]` : text;
  if (output.type === "content") {
    const each = Math.floor(length / output.value.length);
    return {
      ...output,
      value: output.value.map((part: any) => (part.type === "text" ? { ...part, text: cut(part.text, each) } : part)),
    };
  }
  const text = typeof output.value === "string" ? output.value : JSON.stringify(output.value ?? null);
  return text.length > length
    ? { ...output, type: output.type.replace("json", "text"), value: cut(text, length) }
    : output;
}
