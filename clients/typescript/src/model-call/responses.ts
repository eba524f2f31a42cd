// Finds the messages in a model's whole response, which may be the `Response` of `fetch`.

import { bareLine, bareResponse } from "../recall/quotes.js";
import type { Format } from "../types.js";

/** The event types that end a stream of OpenAI's Responses API with output. Each event contains the whole response. */
const LAST_EVENTS = ["response.completed", "response.incomplete"];

interface Read {
  /** The model's messages. The list is empty if the provider has blocked the prompt. */
  messages: object[];
  /** The provider's token usage. Absent if the message itself contains the usage, as Anthropic's does. */
  usage?: object;
}

function readResponse(response: unknown, format: Format): Read {
  const { content, choices, output, usage, candidates, promptFeedback, usageMetadata, steps, status } =
    Object(response);
  if (format === "anthropic" && content) return { messages: [Object(response)] };
  if (format === "openai-chat" && choices?.length) return { messages: [choices[0].message], usage };
  if (format === "openai-responses" && output) return { messages: output, usage };
  if (format === "bedrock" && output) return { messages: [output.message], usage };
  if (format === "gemini" && (candidates || promptFeedback)) {
    const message = candidates?.[0]?.content;
    return { messages: message?.parts?.length ? [message] : [], usage: usageMetadata };
  }
  if (format === "gemini-interactions" && (steps || status)) {
    // The steps may repeat the input, which is stored already.
    return { messages: (steps ?? []).filter((step: { type?: string }) => step.type !== "user_input"), usage };
  }
  throw new TypeError(`expected a whole response in the format ${format}. Streams need reply().`);
}

/** Throws if a `fetch` response has an error status, as a provider's SDK would. */
export async function throwIfRejected(response: unknown, hasExcerpts: boolean): Promise<void> {
  if (!(response instanceof Response) || response.ok) return;
  const body = await response.clone().text();
  const passedOn = hasExcerpts ? bareResponse(response, body) : response;
  throw Object.assign(new Error(body), { status: response.status, response: passedOn });
}

/**
 * Extracts the messages and token usage from a model's response, and passes them to `store`. Returns a response whose
 * body the application can still read. A stream is stored only when its last event is read.
 */
export async function stored<T>(
  response: T,
  format: Format,
  hasExcerpts: boolean,
  store: (read: Read) => Promise<void>,
): Promise<T> {
  const storeWhole = (whole: unknown) => store(readResponse(whole, format));
  if (!(response instanceof Response)) await storeWhole(response);
  else if (!response.headers.get("content-type")?.includes("event-stream"))
    await storeWhole(await response.clone().json());
  else if (format === "openai-responses" && response.body)
    return new Response(storing(response.body, hasExcerpts, storeWhole), response) as T;
  else throw new TypeError(`a stream in the format ${format} needs reply()`);
  return response;
}

/**
 * Passes on a stream of OpenAI's Responses API, and stores the response from its last event. The last event is held
 * back until the response is stored, so that no tool runs before its call is in the log.
 */
function storing(
  body: ReadableStream<BufferSource>,
  hasExcerpts: boolean,
  store: (whole: unknown) => Promise<void>,
): ReadableStream {
  let pending = "";
  const pass = async (line: string, out: TransformStreamDefaultController<string>) => {
    if (line.startsWith("data:") && LAST_EVENTS.some((type) => line.includes(`"${type}"`))) {
      const { type, response } = JSON.parse(line.slice("data:".length));
      if (LAST_EVENTS.includes(type)) await store(response);
    }
    out.enqueue(hasExcerpts ? bareLine(line) : line);
  };
  const byLine = new TransformStream<string, string>({
    async transform(text, out) {
      const lines = text.split("\n");
      lines[0] = pending + lines[0];
      pending = lines.pop() ?? "";
      for (const line of lines) await pass(`${line}\n`, out);
    },
    flush: (out) => pass(pending, out),
  });
  return body.pipeThrough(new TextDecoderStream()).pipeThrough(byLine).pipeThrough(new TextEncoderStream());
}
