// Follows a conversation's stream across lost connections and expired tokens, delivering each frame once.

import { backoff, Http, isFinal, path, sleep } from "./http.js";
import type { FollowOptions, Frame } from "./types.js";

/** The server pings every 30 s, so a connection that is silent for longer is dead. */
const SILENCE_MAX_MS = 75_000;

export async function* follow(http: Http, id: string, cursor: number | undefined, options: FollowOptions): AsyncGenerator<Frame> {
  const { replies, signal } = options;
  const seen = new SeenChunks();
  for (let failures = 1; !signal?.aborted; failures++) {
    let failure: unknown;
    try {
      for await (const event of serverSentEvents(http, path(id, "/stream", { cursor, replies }), signal)) {
        if (event === "over" || signal?.aborted) return;
        failures = 0;
        // The first event has only an ID: the version from which a stream without a cursor starts.
        if (event.id) cursor = Number(event.id);
        if (!event.data) continue;
        const frame: Frame | { type: "expired" } = JSON.parse(event.data);
        if (frame.type === "expired") http.forgetToken();
        else if (frame.type !== "ping" && seen.keepsNew(frame)) yield frame;
        // An `erased` frame with a `seq` redacts one message.
        if (frame.type === "tombstoned" || (frame.type === "erased" && frame.seq === undefined)) return;
      }
    } catch (error) {
      if (isFinal(error)) throw error;
      failure = error;
    }
    await sleep(backoff(failures, failure), signal);
  }
}

/** The server sends the chunks of open replies from the start on every connection. */
class SeenChunks {
  private next = new Map<string, number>();

  /** Removes the chunks that were delivered before, and returns whether anything is left of the frame. */
  keepsNew(frame: Frame): boolean {
    if (frame.type === "replies") this.next = new Map(frame.open.map(({ id }) => [id, this.next.get(id) ?? 0]));
    if (frame.type === "reset") this.next.clear();
    if (frame.type !== "chunks") return true;
    const from = Math.max(frame.from, this.next.get(frame.reply) ?? 0);
    frame.chunks = frame.chunks.slice(from - frame.from);
    frame.from = from;
    this.next.set(frame.reply, from + frame.chunks.length);
    return frame.chunks.length > 0;
  }
}

interface ServerSentEvent { id?: string; data?: string }

/** The complete events of one connection, or "over" if the server says that there will be no more. */
async function* serverSentEvents(http: Http, path: string, signal?: AbortSignal): AsyncGenerator<ServerSentEvent | "over"> {
  const connection = new AbortController();
  const close = () => connection.abort();
  const unlessSilent = <T>(waiting: Promise<T>) => {
    const timer = setTimeout(close, SILENCE_MAX_MS);
    return waiting.finally(() => clearTimeout(timer));
  };
  signal?.addEventListener("abort", close);
  try {
    const headers = { accept: "text/event-stream" };
    const { status, body } = await unlessSilent(http.open(path, { headers, signal: connection.signal }));
    if (status === 204 || body === null) return yield "over";
    const reader = body.pipeThrough(new TextDecoderStream()).getReader();
    let event: ServerSentEvent = {};
    let pending = "";
    for (;;) {
      const { done, value } = await unlessSilent(reader.read());
      if (done) return;
      // Only the new text is searched, since one line can have megabytes.
      const lines = value.split("\n");
      lines[0] = pending + lines[0];
      pending = lines.pop() ?? "";
      for (const line of lines) {
        if (line.startsWith("id:")) event.id = line.slice(3).trim();
        if (line.startsWith("data:")) event.data = (event.data ?? "") + line.slice(5);
        if (line !== "") continue;
        yield event;
        event = {};
      }
    }
  } finally {
    signal?.removeEventListener("abort", close);
    close();
  }
}
