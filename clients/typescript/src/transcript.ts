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
   * The reply's text so far. For formats other than `text` and `ai-sdk`, the text stays empty if the client uses an API
   * key or a token with `see: "all"`, because the server then sends the raw chunks. Read `chunks` in that case.
   */
  text: string;
  /**
   * The reply's chunks so far. A chunk is `null` if it has nothing that this client may see, only records a receipt or
   * a restart, or was replaced by a retried model call.
   */
  chunks: unknown[];
}

/**
 * A snapshot of what a chat page shows. Unchanged events and replies keep their object identity between snapshots,
 * unless the log had to be read again.
 */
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
  /**
   * Loads only this many of the newest events, at the start and whenever the log is read again, as after an edit. New
   * events are added beyond this limit. By default, all events are loaded.
   */
  last?: number | undefined;
  /**
   * If the conversation does not exist yet, yields an empty transcript and waits for its creation. The default is
   * `false`, so a missing conversation throws `not_found`.
   */
  wait?: boolean | undefined;
  /** Aborting this signal closes the stream and ends the iteration without an error. None by default. */
  signal?: AbortSignal | undefined;
}

/**
 * Holds the cluster's history ID from when the watch last saw the conversation. A restore from backup changes the ID.
 */
interface Seen {
  history?: string | undefined;
}

/** The pause between checks for a conversation that does not exist yet, and before a failed read is retried. */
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
        // Hide the open replies while another branch is shown, because they continue only the current transcript.
        yield transcript.events.at(-1)?.taken_back
          ? { status: transcript.status, events: transcript.events, replies: [] }
          : transcript;
      }
    } catch (error) {
      if (isNotRestored(client.http, seen.history, error)) {
        yield* emptyUntilCreated(client, id, signal);
        continue;
      }
      // Report the conversation as erased if it existed earlier in this watch but is now missing. The erasure happened
      // while the stream was disconnected.
      if (hasBegun && isRefused(error, "not_found", "erased")) return yield ERASED;
      // Retry a transient error. Before the first snapshot, retry only if the caller has passed `onConnection`, and so
      // can show that the page is offline.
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

/**
 * Reads the log, then applies the stream's frames, and yields the transcript after each change. Returns when the
 * conversation is deleted or erased, or when a change requires `watch` to read the log again.
 */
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
  // Return, so that `watch` reads the log again, if the conversation changed and no events were found. An edit made
  // after `last_seq` was read may have moved all messages to higher seqs.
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
    // If only the newest `last` events were loaded, return after an edit, a switch of branches, or a rewind of all
    // loaded events. `watch` then reads the log again, because older events may now have to be shown.
    if (
      last !== undefined &&
      (frame.type === "rewrite" || (frame.type === "rewind" && rewindsAll(transcript, frame.range)))
    )
      return;
    if (frame.type === "queue") {
      if (frame.change === "added")
        queued = [...queued, ...(await queuedAt(client, id, frame.version)).filter((it) => it.queued === frame.queued)];
      else queued = queued.filter((it) => frame.change === "withdrawn" && it.queued !== frame.queued);
      // Do not yield yet if queued messages have joined the transcript, because their events arrive in the next frames.
      if (frame.change !== "joined") yield withQueued({ ...transcript });
      continue;
    }
    let next = apply(transcript, frame);
    if (frame.type === "rewrite") next = { ...next, events: await rewritten(client, id, next.events, frame, show) };
    if (frame.type === "event" && show.versions) next = { ...next, events: await addVersions(next.events) };
    // Read the outcome of a reply that left no message. Also check when a new stream lists no open reply, because a
    // reply may have ended before the stream connected.
    const mayHaveOutcome =
      frame.type === "replies" ? frame.open.length === 0 : frame.type === "reply_ended" && frame.seqs.length === 0;
    if (mayHaveOutcome) next = await withOutcome(client, id, next);
    // Skip the snapshot between the end of a reply and the event that stores its text, or the text would flicker.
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

/**
 * Returns the events after a `rewrite` frame, which reports an edit or a switch of branches. Reuses the shown events
 * that the rewrite has copied, and reads only the rest. With `show.versions`, reads the copies too, because their
 * message versions may have changed.
 */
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
    // Drop each event's `taken_back` (rewound) flag. If an event has been rewound since, a later frame will remove it.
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

/** Returns the messages that were queued up to this conversation version, and are still in the queue. */
async function queuedAt(client: Endpoints, id: string, version: number): Promise<QueuedMessage[]> {
  const { messages } = await client.http.json<{ messages: QueuedMessage[] }>("GET", path(id, "/queue"));
  return messages.filter(({ queued }) => queued <= version);
}

async function withOutcome(client: Endpoints, id: string, transcript: Transcript): Promise<Transcript> {
  const { last } = await client.http.json<{ last?: Outcome }>("GET", path(id, "/replies"));
  return last ? { ...transcript, outcome: last } : transcript;
}

/**
 * Returns a function that adds `versions` (the seqs of a message's alternatives) and `copy_of` to the newest event,
 * because stream frames omit these fields. The function also reads and caches the later events, so one read covers all
 * the events that were appended together.
 */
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
    // Copy the new `versions` list to the newest event's alternatives too. Alternatives are in the transcript together
    // if they are replies that were written concurrently.
    return events.map((event) => (versions?.includes(event.seq) ? { ...event, versions } : event));
  };
}

/**
 * Whether the conversation exists. Returns `false` after a transient error, so that a watch waits through an outage.
 */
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
