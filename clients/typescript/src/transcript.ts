// Keeps what a chat page shows up to date: the events that are not rewound, and the replies that are being written.

import type { Endpoints } from "./endpoints.js";
import { follow, isNotRestored } from "./follow.js";
import { hasSignedLinks } from "./http/links.js";
import { isFinal, isRefused, path, sleep } from "./http/transport.js";
import type { FollowOptions, Frame, LogEvent, Outcome, QueuedMessage, SeqRange, ShowOptions } from "./types.js";

/** A reply that is still being written. */
export interface OpenReply {
  id: string;
  /**
   * The reply's text so far. It is empty if the reader receives a provider's raw chunks, as a key or a token with
   * `see: "all"` does.
   */
  text: string;
  /**
   * The reply's chunks so far. A chunk is `null` if the token may not see it, or if a retried model call has replaced
   * it.
   */
  chunks: unknown[];
}

/** A snapshot of what a chat page shows. Unchanged parts keep their object identity between snapshots. */
export interface Transcript {
  status: "active" | "tombstoned" | "erased";
  /** The messages, oldest first. Rewound events are left out, unless they belong to the selected `branch`. */
  events: LogEvent[];
  replies: OpenReply[];
  /** The messages that wait for the turn to end, if any. Show them after the replies. */
  queued?: QueuedMessage[];
  /** How the last reply ended if it left no message, as when the model fails before its first token. */
  outcome?: Outcome;
}

export interface WatchOptions extends ShowOptions, Pick<FollowOptions, "onConnection"> {
  /** Begins with at most this many of the newest events. By default, all. */
  last?: number | undefined;
  /**
   * If the conversation does not exist yet, yields an empty transcript and waits for its creation. By default, that
   * throws `not_found`.
   */
  wait?: boolean | undefined;
  /** Ends the iteration when it is aborted. None by default. */
  signal?: AbortSignal | undefined;
}

/** The history in which a watch has last seen its conversation. */
interface Seen {
  history?: string | undefined;
}

/** How often `wait` looks for the conversation, and a failed read is repeated. */
const POLL_MS = 500;
const ERASED: Transcript = { status: "erased", events: [], replies: [] };

export async function* watch(client: Endpoints, id: string, options: WatchOptions): AsyncGenerator<Transcript> {
  const { last, wait, signal, versions, branch, media, onConnection, ...unknown } = options;
  client.http.warnOfUnknown("watch", unknown);
  if (wait && !(await exists(client, id))) yield* emptyUntilCreated(client, id, signal);
  const seen: Seen = {};
  for (let hasBegun = false, isOver = false; !isOver && !signal?.aborted;) {
    try {
      for await (const transcript of fromLog(client, id, seen, {
        last,
        signal,
        onConnection,
        versions,
        branch,
        media,
      })) {
        if (signal?.aborted) return;
        hasBegun = true;
        isOver = transcript.status !== "active";
        // Replies continue the transcript, not another branch.
        yield transcript.events.at(-1)?.taken_back
          ? { status: transcript.status, events: transcript.events, replies: [] }
          : transcript;
      }
    } catch (error) {
      if (isNotRestored(client.http, seen.history, error)) {
        yield* emptyUntilCreated(client, id, signal);
        continue;
      }
      // The conversation was erased while there was no connection.
      if (hasBegun && isRefused(error, "not_found")) return yield ERASED;
      // A page that shows its connection also waits for the first one.
      if (!(hasBegun || onConnection) || isFinal(error)) throw error;
      onConnection?.(false);
      await sleep(POLL_MS, signal);
    }
  }
}

async function* emptyUntilCreated(client: Endpoints, id: string, signal?: AbortSignal): AsyncGenerator<Transcript> {
  yield { status: "active", events: [], replies: [] };
  do await sleep(POLL_MS, signal);
  while (!signal?.aborted && !(await exists(client, id)));
}

/** Reads the log and applies frames. Ends with the conversation, or if only the log can tell what the events are. */
async function* fromLog(
  client: Endpoints,
  id: string,
  seen: Seen,
  { last, signal, onConnection, ...show }: Omit<WatchOptions, "wait">,
): AsyncGenerator<Transcript> {
  const { version, last_seq, status } = await client.get(id);
  seen.history = client.http.history;
  const query = { ...show, order: "desc", include_taken_back: false, limit: last } as const;
  const events: LogEvent[] = [];
  for await (const event of client.events(id, 1, last_seq, query)) events.push(event);
  // An edit between the two reads has moved the events.
  if (events.length === 0 && last_seq > 0 && (await client.get(id)).version !== version) return;
  let transcript: Transcript = { status: status as Transcript["status"], events: events.reverse(), replies: [] };
  let queued = await queuedAt(client, id, version);
  const withQueued = (shown: Transcript) => (queued.length > 0 && shown !== ERASED ? { ...shown, queued } : shown);
  yield withQueued(transcript);

  const addVersions = versionReader(client, id);
  const hasExpiredLinks = () => show.media === "link" && hasSignedLinks(transcript.events);
  for await (const frame of follow(
    client.http,
    id,
    version,
    { history: seen.history, replies: true, rewrites: true, media: show.media, signal, onConnection },
    hasExpiredLinks,
  )) {
    seen.history = frame.history;
    if (frame.type === "gap" || frame.type === "reset" || (frame.type === "erased" && frame.seq)) return;
    if (frame.type === "compaction" && frame.removed) return;
    if (show.branch !== undefined && ["event", "rewind", "rewrite", "metadata"].includes(frame.type)) return;
    // Older events may belong on the page now.
    if (
      last !== undefined &&
      (frame.type === "rewrite" || (frame.type === "rewind" && rewindsAll(transcript, frame.range)))
    )
      return;
    if (frame.type === "queue") {
      if (frame.change === "added")
        queued = [...queued, ...(await queuedAt(client, id, frame.version)).filter((it) => it.queued === frame.queued)];
      else queued = queued.filter((it) => frame.change === "withdrawn" && it.queued !== frame.queued);
      // The events of joined messages come next.
      if (frame.change !== "joined") yield withQueued({ ...transcript });
      continue;
    }
    let next = apply(transcript, frame);
    if (frame.type === "rewrite") next = { ...next, events: await rewritten(client, id, next.events, frame, show) };
    if (frame.type === "event" && show.versions) next = { ...next, events: await addVersions(next.events) };
    // A reply may also have ended before the stream connected.
    const mayHaveOutcome =
      frame.type === "replies" ? frame.open.length === 0 : frame.type === "reply_ended" && frame.seqs.length === 0;
    if (mayHaveOutcome) next = await withOutcome(client, id, next);
    // The event that replaces a reply's text comes next. Waiting for it avoids a flicker.
    const isBetween =
      frame.type === "reply_ended" &&
      frame.seqs.length > 0 &&
      transcript.replies.some((reply) => reply.id === frame.reply && reply.text.trim() !== "");
    if (next !== transcript && !isBetween) yield withQueued(next);
    transcript = next;
  }
}

function rewindsAll({ events }: Transcript, { from_seq }: SeqRange): boolean {
  return from_seq > 1 && events.every(({ seq }) => seq >= from_seq);
}

/** Reads only the events that are no copies of shown ones. Their versions may have changed too, if those are shown. */
async function rewritten(
  client: Endpoints,
  id: string,
  events: LogEvent[],
  { rewound, appended, kept }: Frame & { type: "rewrite" },
  show: ShowOptions,
): Promise<LogEvent[]> {
  const shown = new Map(events.map((event) => [event.seq, event]));
  const next = events.filter(({ seq }) => rewound === undefined || seq < rewound.from_seq);
  let missing = appended.from_seq;
  const readUpTo = async (seq: number) => {
    // If they have been rewound since, a frame for that follows.
    for await (const { taken_back: _, ...event } of client.events(id, missing, seq, show)) next.push(event);
  };
  for (const { from_seq, to_seq, was_seq } of show.versions ? [] : kept) {
    for (let seq = from_seq; seq <= to_seq; seq++) {
      const original = shown.get(was_seq + seq - from_seq);
      if (original === undefined) continue;
      if (missing < seq) await readUpTo(seq - 1);
      next.push({ ...original, seq });
      missing = seq + 1;
    }
  }
  await readUpTo(appended.to_seq);
  return next;
}

/** The messages of that version that still wait. */
async function queuedAt(client: Endpoints, id: string, version: number): Promise<QueuedMessage[]> {
  const { messages } = await client.http.json<{ messages: QueuedMessage[] }>("GET", path(id, "/queue"));
  return messages.filter(({ queued }) => queued <= version);
}

async function withOutcome(client: Endpoints, id: string, transcript: Transcript): Promise<Transcript> {
  const { last } = await client.http.json<{ last?: Outcome }>("GET", path(id, "/replies"));
  return last ? { ...transcript, outcome: last } : transcript;
}

/** Frames have no versions, so these are read for each new event. One read covers all that a switch has copied. */
function versionReader(client: Endpoints, id: string): (events: LogEvent[]) => Promise<LogEvent[]> {
  const ahead = new Map<number, Pick<LogEvent, "versions" | "copy_of">>();
  return async (events) => {
    const newest = events[events.length - 1];
    if (!ahead.has(newest.seq)) {
      ahead.clear();
      for await (const { seq, versions, copy_of } of client.events(id, newest.seq, undefined, {
        versions: true,
        media: "link",
      })) {
        ahead.set(seq, { ...(versions && { versions }), ...(copy_of && { copy_of }) });
      }
    }
    const { versions } = Object.assign(newest, ahead.get(newest.seq));
    // Replies that were written side by side are all in the transcript.
    return events.map((event) => (versions?.includes(event.seq) ? { ...event, versions } : event));
  };
}

/** Like a stream, the wait outlasts an outage. */
function exists(client: Endpoints, id: string): Promise<boolean> {
  return client.get(id).then(
    () => true,
    (error) => (isFinal(error) && !isRefused(error, "not_found") ? Promise.reject(error) : false),
  );
}

function apply(transcript: Transcript, frame: Frame): Transcript {
  const { status, events, replies } = transcript;
  switch (frame.type) {
    case "event":
      return { status, replies, events: [...events, { ...frame.event, seq: frame.seq }] };
    case "rewind":
      return {
        status,
        replies,
        events: events.filter(({ seq }) => seq < frame.range.from_seq || seq > frame.range.to_seq),
      };
    case "metadata":
      return {
        ...transcript,
        events: events.map((event) => (event.seq === frame.seq ? { ...event, metadata: frame.metadata } : event)),
      };
    case "replies": {
      if (replies.length === 0 && frame.open.length === 0) return transcript;
      const open = frame.open.map(({ id }) => replies.find((reply) => reply.id === id) ?? { id, text: "", chunks: [] });
      return { status, events, replies: open };
    }
    case "chunks": {
      const extend = ({ id, text, chunks: before }: OpenReply) => {
        const chunks = before.concat(frame.chunks);
        for (const { from, next } of frame.replaced ?? []) chunks.fill(null, from, next);
        return {
          id,
          chunks,
          text: frame.replaced ? chunks.map(textOf).join("") : text + frame.chunks.map(textOf).join(""),
        };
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
