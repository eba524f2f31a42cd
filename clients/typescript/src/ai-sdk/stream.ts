// The UI message stream on its ways: from the model to the reply, and from the reply to a page.

import { serverSentEvents } from "../http/sse.js";
import { Http, isFinal, path, randomId, segment, sleep } from "../http/transport.js";
import type { Reply } from "../reply.js";
import { Chunk, isAccepted } from "./sdk.js";

/** How often in a row a page's stream is opened again. The reply's writer waits about as long. */
const RECONNECTS_MAX = 20;
const DRAIN_MAX_MS = 1_000;
/** The types and fields of the server's chunks that an older page can do without. */
const NEWER_TYPES = ["tool-approval-response", "reset-step"];
const OPTIONAL_FIELDS = ["providerMetadata", "toolMetadata", "citations", "reason"];

/**
 * The model's chunks with one ID, on which the page and the log must agree, and with the `start` and `finish` that a
 * hand-written stream may lack. Unless it is given, the ID is that of the first chunk. `onRead` is called once the reply
 * has taken a chunk.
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

/** After a stop, the SDK calls its callbacks only if its stream is read to the end. One that goes on is cancelled. */
export async function drain(reader: ReadableStreamDefaultReader<Chunk>): Promise<void> {
  const deadline = Date.now() + DRAIN_MAX_MS;
  const cancel = () => void reader.cancel().catch(() => {});
  const timer = setTimeout(cancel, DRAIN_MAX_MS);
  while (Date.now() < deadline && !(await reader.read().catch(() => ({ done: true }))).done);
  clearTimeout(timer);
  cancel();
}

/** The stored chunks of a reply that this process writes. Ends only when the message is in the log. */
export async function* written(reply: Reply<Chunk>): AsyncGenerator<Chunk> {
  yield* reply;
  if (!["completed", "failed"].includes((await reply.wait()).status)) yield { type: "abort" };
}

/** The chunks of the current reply, across lost connections. */
export async function* followed(
  http: Http,
  id: string,
  after_version: unknown,
  signal: AbortSignal,
): AsyncGenerator<Chunk> {
  let url = path(id, "/replies/current/stream", { after_version });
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

/**
 * The server writes some chunks itself, as version 7 has them: those that rebuild a continued message, `reset-step` and
 * `abort`. An older page gets as much of them as it accepts.
 */
export async function* forInstalledVersion(chunks: AsyncIterable<Chunk>): AsyncGenerator<Chunk> {
  const knowsResponses = await isAccepted({ type: "tool-approval-response", approvalId: "", approved: true });
  // Without its response, a request for approval would ask the user again.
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
