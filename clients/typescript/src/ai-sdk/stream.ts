// Transforms the UI message stream: from the model to the stored reply, and from the stored reply to a page.

import { readable } from "../data/streams.js";
import { serverSentEvents } from "../http/sse.js";
import { Http, isFinal, isRefused, path, randomId, segment, sleep } from "../http/transport.js";
import type { Reply } from "../reply.js";
import { Chunk, isAccepted } from "./sdk.js";

/**
 * The maximum number of consecutive attempts to connect to a reply's stream. The attempts last about as long as the
 * process that writes the reply keeps retrying during an outage.
 */
const RECONNECTS_MAX = 20;
const DRAIN_MAX_MS = 1_000;
/** The chunk types and fields that may be dropped if an older SDK rejects them. */
const NEWER_TYPES = ["tool-approval-response", "reset-step"];
const OPTIONAL_FIELDS = ["providerMetadata", "toolMetadata", "citations", "reason"];

/**
 * Yields the model's chunks under one message ID, and adds the `start` and `finish` that a hand-written stream may
 * omit. The ID is `messageId`, or else the first chunk's, or else random. `onRead` is called after each chunk is
 * consumed.
 */
export async function* framed(
  reader: ReadableStreamDefaultReader<Chunk>,
  messageId: string | undefined,
  onRead: (chunk: Chunk, messageId: string) => void,
): AsyncGenerator<Chunk> {
  let hasStarted = false;
  let hasEnded = false;
  let hasFailed = false;
  for (let step = await reader.read(); !step.done; step = await reader.read()) {
    const chunk = step.value;
    messageId ||= (chunk.type === "start" && chunk.messageId) || randomId();
    if (!hasStarted && chunk.type !== "start") yield { type: "start", messageId };
    hasStarted = true;
    hasEnded = chunk.type === "finish" || (hasEnded && chunk.type !== "start" && chunk.type !== "start-step");
    hasFailed ||= chunk.type === "error" || chunk.type === "abort";
    yield chunk.type === "start" ? { ...chunk, messageId } : chunk;
    onRead(chunk, messageId);
  }
  if (!hasEnded && !hasFailed) yield { type: "finish" };
}

/**
 * Reads a stopped stream to its end, because only then does the SDK run its callbacks. Cancels the stream if it has not
 * ended after one second.
 */
export async function drain(reader: ReadableStreamDefaultReader<Chunk>): Promise<void> {
  const deadline = Date.now() + DRAIN_MAX_MS;
  const cancel = () => void reader.cancel().catch(() => {});
  const timer = setTimeout(cancel, DRAIN_MAX_MS);
  while (Date.now() < deadline && !(await reader.read().catch(() => ({ done: true }))).done);
  clearTimeout(timer);
  cancel();
}

/**
 * Yields the chunks of the reply that this process is writing, once they are stored, and then waits for the reply to
 * end on the server. Adds an `abort` chunk if the reply neither completed nor failed, as after a stop.
 */
export async function* written(reply: Reply<Chunk>): AsyncGenerator<Chunk> {
  yield* reply;
  if (!["completed", "failed"].includes((await reply.wait()).status)) yield { type: "abort" };
}

/** Yields the chunks of the reply's stream at `url`, and reconnects if the connection is lost. */
export async function* followed(http: Http, id: string, url: string, signal: AbortSignal): AsyncGenerator<Chunk> {
  for (let failures = 1; !signal.aborted; failures++) {
    const { node } = http;
    try {
      for await (const event of serverSentEvents(http, id, url, signal)) {
        if (event === "over" || event.data?.trim() === "[DONE]") return;
        const [, reply, number] = event.id?.match(/^(.*):(\d+)$/) ?? [];
        if (reply) {
          url = path(id, `/replies/${segment(reply)}/stream`, { from: Number(number) + 1 });
          failures = 1;
        }
        if (event.data) yield JSON.parse(event.data);
      }
      return;
    } catch (error) {
      if (signal.aborted) return;
      if (isFinal(error) || failures === RECONNECTS_MAX) throw error;
      await sleep(http.failOver(node, failures, error), signal);
    }
  }
}

/**
 * Ends a reply's stream with `abort` if its chat is erased meanwhile. A stream that failed instead would show the user
 * an error, and some web servers would leave its response open.
 */
export async function* untilErased(chunks: AsyncIterable<Chunk>): AsyncGenerator<Chunk> {
  let hasBegun = false;
  try {
    for await (const chunk of chunks) {
      hasBegun = true;
      yield chunk;
    }
  } catch (error) {
    // Before the first chunk, the rejection may be the route's own error.
    if (!hasBegun || !isRefused(error, "not_found", "erased")) throw error;
    yield { type: "abort" };
  }
}

/**
 * Adds an empty step to a stopped reply with tool calls, so that `sendAutomaticallyWhen` does not post it again. The
 * extra `start` chunk makes the SDK apply that step to the page's message.
 */
export async function* withoutAutoSend(chunks: AsyncIterable<Chunk>, continuedId?: string): AsyncGenerator<Chunk> {
  let messageId = continuedId;
  let hasCalls = continuedId !== undefined;
  for await (const chunk of chunks) {
    if (chunk.type === "start") messageId = chunk.messageId ?? messageId;
    hasCalls ||= chunk.toolCallId !== undefined;
    if (chunk.type === "abort" && hasCalls) {
      yield { type: "start-step" };
      yield { type: "start", messageId };
    }
    yield chunk;
  }
}

/**
 * Drops the chunks in `NEWER_TYPES` and the fields in `OPTIONAL_FIELDS` if the installed SDK would reject them. The
 * server generates some chunks in the format of AI SDK 7: `reset-step`, `abort`, and those that replay a continued
 * message.
 */
export async function* forInstalledVersion(chunks: AsyncIterable<Chunk>): AsyncGenerator<Chunk> {
  const knowsResponses = await isAccepted({ type: "tool-approval-response", approvalId: "", approved: true });
  // Holds back an approval request until the next chunk arrives, if the installed SDK rejects approval responses. If
  // that next chunk is the response, both are dropped, because the request alone would make the page ask the user
  // again.
  let request: Chunk | undefined;
  for await (const chunk of chunks) {
    if (request && chunk.type !== "tool-approval-response") yield request;
    request = !knowsResponses && chunk.type === "tool-approval-request" ? chunk : undefined;
    if (request || (NEWER_TYPES.includes(chunk.type) && !(await isAccepted(chunk)))) continue;
    const required = Object.entries(chunk).filter(([name]) => !OPTIONAL_FIELDS.includes(name));
    const isWhole = required.length === Object.keys(chunk).length || (await isAccepted(chunk));
    yield isWhole ? chunk : (Object.fromEntries(required) as unknown as Chunk);
  }
  if (request) yield request;
}

/** Puts a chunk that was already read back in front of the rest. */
export async function* after(first: Chunk, rest: AsyncIterable<Chunk>): AsyncGenerator<Chunk> {
  yield first;
  yield* rest;
}

/** Returns the response that `useChat` reads. `cancel` is called if the browser leaves. */
export function asResponse(chunks: AsyncIterable<Chunk>, cancel?: () => void): Response {
  const headers = {
    "content-type": "text/event-stream",
    "cache-control": "no-cache",
    "x-accel-buffering": "no",
    "x-vercel-ai-ui-message-stream": "v1",
  };
  return new Response(readable(asEvents(chunks), cancel), { headers });
}

async function* asEvents(chunks: AsyncIterable<Chunk>): AsyncGenerator<Uint8Array> {
  const event = (data: string) => new TextEncoder().encode(`data: ${data}\n\n`);
  for await (const chunk of chunks) yield event(JSON.stringify(chunk));
  yield event("[DONE]");
}
