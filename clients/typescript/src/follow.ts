// Follows a conversation's stream across lost connections and expired tokens, delivering each frame once.

import { withUrls } from "./http/links.js";
import { PING_SECONDS, serverSentEvents } from "./http/sse.js";
import { Http, isFinal, path, sleep } from "./http/transport.js";
import type { FollowOptions, Frame } from "./types.js";

/** If `isStale` says so when a token expires, the reader gets a `reset`, so that it reads the log again. */
export async function* follow(
  http: Http,
  id: string,
  cursor: number | undefined,
  options: FollowOptions,
  isStale = () => false,
): AsyncGenerator<Frame> {
  const { replies, rewrites, media, signal, onConnection, ...unknown } = options;
  http.warnOfUnknown("follow", unknown);
  const seen = new SeenChunks();
  const ping_seconds = http.canFailOver ? PING_SECONDS : undefined;
  for (let failures = 1; !signal?.aborted; failures++) {
    const { node } = http;
    let failure: unknown;
    try {
      for await (const event of serverSentEvents(
        http,
        id,
        path(id, "/stream", { cursor, replies, rewrites, media, ping_seconds }),
        signal,
      )) {
        if (event === "over" || signal?.aborted) return;
        if (failures > 0) onConnection?.(true);
        failures = 0;
        // The first event has only an ID: the version from which a stream without a cursor starts.
        if (event.id) cursor = Number(event.id);
        if (!event.data) continue;
        const frame: Frame | { type: "expired" } = JSON.parse(event.data);
        if (frame.type === "expired") {
          http.forgetToken();
          if (isStale()) yield { type: "reset", version: cursor ?? 0 };
        } else if (frame.type === "event" && media === "link") yield withUrls(frame, http.filesUrl);
        else if (frame.type !== "ping" && seen.keepsNew(frame)) yield frame;
        // An `erased` frame with a `seq` redacts one message.
        if (frame.type === "tombstoned" || (frame.type === "erased" && frame.seq === undefined)) return;
      }
    } catch (error) {
      if (isFinal(error)) throw error;
      failure = error;
    }
    // A stream that has worked is usually opened again at the first attempt.
    if (failures > 0 && !signal?.aborted) onConnection?.(false);
    await sleep(http.failOver(node, failures, failure), signal);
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
