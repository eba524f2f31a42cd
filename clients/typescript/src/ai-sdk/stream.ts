// The UI message stream on its ways: from the model to the reply, and from the reply to a page.

import { Http, isFinal, path, segment, sleep } from "../http.js";
import type { Reply } from "../reply.js";
import { serverSentEvents } from "../sse.js";

/** How often in a row a page's stream is opened again. The reply's writer waits about as long. */
const RECONNECTS_MAX = 20;

export interface Chunk { type: string; messageId?: string; toolCallId?: string; messageMetadata?: unknown; output?: unknown; errorText?: string }

/**
 * The model's chunks with the message's ID, on which the page and the log must agree, and with the `start` and
 * `finish` that a hand-written stream may lack. `onRead` is called once the reply has taken a chunk.
 */
export async function* framed(stream: ReadableStream<Chunk>, messageId: string, signal: AbortSignal, onRead: (chunk: Chunk) => void): AsyncGenerator<Chunk> {
  const reader = stream.getReader();
  const cancel = () => void reader.cancel().catch(() => {});
  if (signal.aborted) cancel();
  signal.addEventListener("abort", cancel);
  let [hasStarted, hasEnded, hasFailed] = [false, false, false];
  for (let step = await reader.read(); !step.done; step = await reader.read()) {
    const chunk = step.value;
    if (!hasStarted && chunk.type !== "start") yield { type: "start", messageId };
    hasStarted = true;
    hasEnded = chunk.type === "finish" || (hasEnded && chunk.type !== "start" && chunk.type !== "start-step");
    hasFailed ||= chunk.type === "error" || chunk.type === "abort";
    yield chunk.type === "start" ? { ...chunk, messageId } : chunk;
    onRead(chunk);
  }
  if (!hasEnded && !hasFailed) yield { type: "finish" };
}

/** The stored chunks of a reply that this process writes. Ends only when the message is in the log. */
export async function* written(reply: Reply<Chunk>): AsyncGenerator<Chunk> {
  yield* reply;
  if (!["completed", "failed"].includes((await reply.wait()).status)) yield { type: "abort" };
}

/** The chunks of the current reply, across lost connections. */
export async function* followed(http: Http, id: string, after_version: unknown, signal: AbortSignal): AsyncGenerator<Chunk> {
  let url = path(id, "/replies/current/stream", { after_version });
  for (let failures = 1; !signal.aborted; failures++) {
    const { node } = http;
    try {
      for await (const event of serverSentEvents(http, url, signal)) {
        if (event === "over" || event.data?.trim() === "[DONE]") return;
        const [, reply, number] = event.id?.match(/^(.*):(\d+)$/) ?? [];
        if (reply) [url, failures] = [path(id, `/replies/${segment(reply)}/stream`, { from: Number(number) + 1 }), 1];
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
 * After a stop, `sendAutomaticallyWhen` would post a message that ends in calls again. An empty step prevents that,
 * and the `start` makes the page take note of it.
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
