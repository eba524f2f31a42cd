// Follows a conversation's stream across lost connections and expired tokens, delivering each frame once.

import { withUrls } from "./http/links.js";
import { PING_SECONDS, serverSentEvents } from "./http/sse.js";
import { Http, isFinal, isRefused, path, sleep } from "./http/transport.js";
import type { FollowOptions, Frame } from "./types.js";

/**
 * Yields a frame for each change to a conversation. If `isStale` returns true when a token expires, yields a `reset`
 * frame, so that the reader reads the log again.
 */
export async function* follow(
  http: Http,
  id: string,
  cursor: number | undefined,
  options: FollowOptions,
  isStale = () => false,
): AsyncGenerator<Frame> {
  const { replies, rewrites, media, signal, onConnection, history: given, ...unknown } = options;
  http.warnOfUnknown("follow", unknown);
  const seen = new SeenChunks();
  let history = given;
  let isWaiting = false;
  const named = (frame: Frame): Frame => (history ? { ...frame, history } : frame);
  const ping_seconds = http.canFailOver ? PING_SECONDS : undefined;
  for (let failures = 1; !signal?.aborted; failures++) {
    const { node } = http;
    let failure: unknown;
    try {
      for await (const event of serverSentEvents(
        http,
        id,
        path(id, "/stream", { cursor, history: history ?? "", replies, rewrites, media, ping_seconds }),
        signal,
      )) {
        if (event === "over" || signal?.aborted) return;
        if (failures > 0) onConnection?.(true);
        failures = 0;
        isWaiting = false;
        // Remember the event's ID, which is a conversation version, as the position for reconnecting. The stream's
        // first event contains only an ID, so a stream that began without a cursor can resume too.
        if (event.id) cursor = Number.parseInt(event.id);
        if (!event.data) continue;
        const frame: Frame | { type: "expired"; history?: string } = JSON.parse(event.data);
        history = frame.history ?? history;
        if (frame.type === "expired") {
          http.forgetToken();
          if (isStale()) yield named({ type: "reset", version: cursor ?? 0 });
        } else if (frame.type === "event" && media === "link") yield named(withUrls(frame, http.filesUrl));
        else if (frame.type !== "ping" && seen.keepsNew(frame)) yield named(frame);
        // Stop once the conversation is deleted or erased. An `erased` frame with a `seq` only redacts one message.
        if (frame.type === "tombstoned" || (frame.type === "erased" && frame.seq === undefined)) return;
      }
    } catch (error) {
      if (isNotRestored(http, history, error)) {
        // The conversation is missing after a restore from backup. Yield a single `reset` frame while waiting for it.
        // Keep the old cursor, so that the server sends another `reset` once the conversation exists again.
        if (!isWaiting) yield named({ type: "reset", version: 0 });
        isWaiting = true;
      } else if (isFinal(error)) throw error;
      failure = error;
    }
    // Report a lost connection only after an attempt to connect has failed, since the first attempt to reconnect
    // usually succeeds.
    if (failures > 0 && !signal?.aborted) onConnection?.(false);
    await sleep(http.failOver(node, failures, failure), signal);
  }
}

/**
 * Whether a `not_found` error comes from a cluster whose history ID has changed, as during a restore from backup. The
 * restore may still bring the conversation back.
 */
export function isNotRestored(http: Http, history: string | undefined, error: unknown): boolean {
  return isRefused(error, "not_found") && Boolean(history && http.history && history !== http.history);
}

/** Removes duplicate chunks after a reconnect, because the server resends each open reply from its start. */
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
