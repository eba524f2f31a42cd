// Keeps what a chat page shows up to date: the events that are not rewound, and the replies that are being written.

import type { Fastpaca } from "./client.js";
import { isFinal, isRefused, sleep } from "./http.js";
import type { Frame, LogEvent } from "./types.js";

export interface OpenReply {
  id: string;
  /** The text so far. Of a provider's format, only a token that may not see `all` receives text. */
  text: string;
  /** Those that are hidden, or that a new attempt has replaced, are `null`. */
  chunks: unknown[];
}

/** A snapshot. Whatever has not changed is the same object as in the last one. */
export interface Transcript {
  status: "active" | "tombstoned" | "erased";
  /** Oldest first, without rewound events. */
  events: LogEvent[];
  replies: OpenReply[];
}

export interface WatchOptions {
  /** Begins with at most this many of the newest events. By default, all. */
  last?: number;
  /** If the conversation does not exist, yields an empty transcript and waits for it, instead of throwing `not_found`. */
  wait?: boolean;
  /** Ends the iteration. */
  signal?: AbortSignal;
}

/** How often `wait` looks for the conversation. */
const POLL_MS = 500;
const ERASED: Transcript = { status: "erased", events: [], replies: [] };

export async function* watch(client: Fastpaca, id: string, { last, wait, signal, ...unknown }: WatchOptions): AsyncGenerator<Transcript> {
  client.http.warnOfUnknown("watch", unknown);
  if (wait && !(await exists(client, id))) {
    yield { status: "active", events: [], replies: [] };
    do await sleep(POLL_MS, signal);
    while (!signal?.aborted && !(await exists(client, id)));
  }
  let transcript: Transcript | undefined;
  try {
    reload: while (!signal?.aborted) {
      const { version, last_seq, status } = await client.get(id);
      const events: LogEvent[] = [];
      const query = { order: "desc", include_taken_back: false, limit: last } as const;
      if (last_seq > 0) for await (const event of client.events(id, 1, last_seq, query)) events.push(event);
      if (signal?.aborted) return;
      yield (transcript = { status: status as Transcript["status"], events: events.reverse(), replies: [] });

      for await (const frame of client.follow(id, version, { replies: true, signal })) {
        // After these frames only the log tells what the events are.
        if (frame.type === "gap" || frame.type === "reset" || (frame.type === "erased" && frame.seq)) continue reload;
        const next = apply(transcript, frame);
        // The event that replaces a reply's text comes next. Waiting for it avoids a flicker.
        const isBetween = frame.type === "reply_ended" && frame.seqs.length > 0
          && transcript.replies.some((reply) => reply.id === frame.reply && reply.text.trim() !== "");
        if (next !== transcript && !isBetween) yield next;
        transcript = next;
      }
      return;
    }
  } catch (error) {
    // The conversation was erased while there was no connection.
    if (transcript === undefined || !isRefused(error, "not_found")) throw error;
    yield ERASED;
  }
}

/** Like a stream, the wait outlasts an outage. */
function exists(client: Fastpaca, id: string): Promise<boolean> {
  return client.get(id).then(() => true, (error) => (isFinal(error) && !isRefused(error, "not_found") ? Promise.reject(error) : false));
}

function apply(transcript: Transcript, frame: Frame): Transcript {
  const { status, events, replies } = transcript;
  switch (frame.type) {
    case "event":
      return { status, replies, events: [...events, { ...frame.event, seq: frame.seq }] };
    case "rewind":
      return { status, replies, events: events.filter(({ seq }) => seq < frame.range.from_seq || seq > frame.range.to_seq) };
    case "replies": {
      if (replies.length === 0 && frame.open.length === 0) return transcript;
      const open = frame.open.map(({ id }) => replies.find((reply) => reply.id === id) ?? { id, text: "", chunks: [] });
      return { status, events, replies: open };
    }
    case "chunks": {
      const extend = ({ id, text, chunks: before }: OpenReply) => {
        const chunks = before.concat(frame.chunks);
        for (const { from, next } of frame.replaced ?? []) chunks.fill(null, from, next);
        return { id, chunks, text: frame.replaced ? chunks.map(textOf).join("") : text + frame.chunks.map(textOf).join("") };
      };
      return { status, events, replies: replies.map((reply) => (reply.id === frame.reply ? extend(reply) : reply)) };
    }
    case "reply_ended":
      return { status, events, replies: replies.filter((reply) => reply.id !== frame.reply) };
    case "tombstoned":
      return { status: "tombstoned", events, replies: [] };
    case "erased":
      return ERASED;
    default:
      return transcript;
  }
}

function textOf(chunk: unknown): string {
  if (typeof chunk === "string") return chunk;
  const { type, delta } = Object(chunk);
  return type === "text-delta" ? delta : "";
}
