// Resumable streams for an application that stores its messages in its own database.
//
// Each of the application's chats has one expiring conversation, and each stream is one of its replies. No process
// keeps state, so any of them can resume, stop or save a stream. `save` is called only with a reply that has ended, and
// never for a stream that the server does not know: that stream may be about to begin, or was saved long ago.

import type { Fastpaca } from "../client.js";
import { conversationId, Id } from "../data/ids.js";
import { rejectNarrowing, rejectUnknown } from "../data/options.js";
import { ifAbsent, isRefused, path, segment } from "../http/transport.js";
import type { FormattedEvent, Outcome } from "../types.js";
import type { UIMessage } from "./message.js";
import { Pace } from "./pace.js";
import { asShown } from "./page.js";
import type { Chunk } from "./sdk.js";
import * as chunks from "./stream.js";

const PREFIX = "streams/";
const KEEP_SECONDS = 3_600;
/** The metadata key that names a message's stream. The message outlasts the server's record of its reply. */
const STREAM_KEY = "fastpaca_stream";

/** A stream is `unknown` if it has not begun, has expired, or ended long ago without output. */
export type StreamStatus = Outcome["status"] | "open" | "unknown";

/** The options of `resumable`. */
export interface ResumableOptions<Message> {
  /**
   * Stores a stream's `UIMessage` in your database, however the stream has ended. `message` is `undefined` if there was
   * no output. Any process may call this function, more than once for a stream, so it must be idempotent.
   */
  save: (id: string, message: Message | undefined, status: Outcome["status"]) => unknown;
  /** A chat's streams are erased this many seconds after its last one. Save them before then. The default is 3,600. */
  keep_seconds?: number | undefined;
  /** How many seconds after its process has died a stream ends as `abandoned`, from 5 to 600. The default is 30. */
  idle_seconds?: number | undefined;
}

/**
 * Returns streams that survive a reload, a stop and a crash, for an application that keeps its own database.
 *
 * @example
 * const streams = resumable(fp, { save: (id, message, status) => db.fillPendingRow(id, message, status) });
 */
export function resumable<Message = any>(client: Fastpaca, options: ResumableOptions<Message>): Streams<Message> {
  rejectUnknown(options, ["save", "keep_seconds", "idle_seconds"]);
  if (typeof options.save !== "function") throw new TypeError("resumable() needs a function `save`");
  return new Streams(client, options);
}

/** The result of `resumable`. Its methods check no owner, so check first that `chat` belongs to the user. */
export class Streams<Message = any> {
  /** @internal */
  constructor(
    private readonly client: Fastpaca,
    private readonly options: ResumableOptions<Message>,
  ) {}

  /**
   * Begins the stream `id`, and stores the UI message stream that `source` returns, even if the browser leaves. The
   * message gets the same ID. Pass the signal to the model call, so that a stop aborts it.
   *
   * Return `response` to `useChat`. `done` resolves after `save`, and never rejects: pass it to your host's `after` or
   * `waitUntil`.
   */
  async start(
    chat: Id,
    id: string,
    source: (signal: AbortSignal) => ReadableStream<{ type: string }> | PromiseLike<ReadableStream<{ type: string }>>,
    options: {
      /**
       * The assistant's message that the stream extends, as after a tool's approval. It keeps its ID, and `save`
       * receives all of it. By default, the stream is a new message.
       */
      continues?: Message | undefined;
    } = {},
  ): Promise<{ response: Response; done: Promise<void> }> {
    rejectUnknown(options, ["continues"]);
    const { client } = this;
    const { keep_seconds = KEEP_SECONDS, idle_seconds } = this.options;
    const handle = this.handle(chat, id);
    const continued = options.continues as UIMessage | undefined;
    const pace = new Pace();
    const read = async (signal: AbortSignal) => {
      const reader = ((await source(signal)) as ReadableStream<Chunk>).getReader();
      if (signal.aborted) void chunks.drain(reader);
      signal.addEventListener("abort", () => void chunks.drain(reader));
      return chunks.framed(reader, continued?.id ?? id, () => {});
    };
    const begin = async () =>
      handle.reply(read, {
        id,
        metadata: { [STREAM_KEY]: id },
        continues: continued && (await client.append(handle.id, continued, { format: "ai-sdk", keep_ids: true })).seq,
        if_replying: "proceed",
        idle_seconds,
        batch_ms: pace.batchMs,
        isUrgent: (chunk) => pace.isUrgent(chunk),
      });
    const reply = await begin().catch(async (error) => {
      if (!isRefused(error, "not_found")) throw error;
      await client.create(handle.id, { expires_in_seconds: keep_seconds });
      return begin();
    });
    const done = reply.settled
      .then(() => this.settle(chat, id))
      .then(
        () => {},
        (error) => console.warn(`fastpaca: could not save the stream ${id}. The next \`settle\` tries again:`, error),
      );
    client.track(`stream ${handle.id} ${id}`, done);
    const shown = pace.smoothed(chunks.untilErased(chunks.written(reply)), reply.settled);
    return { response: chunks.asResponse(chunks.withoutAutoSend(shown, continued?.id)), done };
  }

  /**
   * Returns the response for `useChat({ resume: true })`: the stream from its start. The status is 204 if the stream is
   * unknown, or has ended over two minutes ago.
   */
  async resume(chat: Id, id: string): Promise<Response> {
    rejectNarrowing(arguments[2]);
    const conversation = this.handle(chat, id).id;
    const connection = new AbortController();
    const url = path(conversation, `/replies/${segment(id)}/stream`);
    const stored = chunks.untilErased(chunks.followed(this.client.http, conversation, url, connection.signal));
    const shown = chunks.withoutAutoSend(chunks.forInstalledVersion(stored));
    const first = await shown.next().catch(ifAbsent(undefined));
    if (first === undefined || first.done) return new Response(null, { status: 204 });
    return chunks.asResponse(chunks.after(first.value, shown), () => connection.abort());
  }

  /** Stops the stream, whichever process writes it, and then saves it like `settle`. */
  async stop(chat: Id, id: string): Promise<StreamStatus> {
    rejectNarrowing(arguments[2]);
    await this.handle(chat, id).stop(id).catch(ifAbsent(undefined));
    return this.settle(chat, id);
  }

  /**
   * Calls `save` if the stream has ended, and throws its error. Call it for each pending row when a page loads, and
   * from a job, since the stream's own process may have died or failed to save.
   */
  async settle(chat: Id, id: string): Promise<StreamStatus> {
    rejectNarrowing(arguments[2]);
    const handle = this.handle(chat, id);
    const state = await handle.replyStatus(id);
    if (state?.status === "open") return "open";
    const event = await this.eventOf(handle.id, id, state).catch(ifAbsent(undefined));
    if (!event && state?.seqs.length !== 0) return "unknown";
    const status = state?.status ?? event?.message.metadata.interrupted ?? "completed";
    await this.options.save(id, event && (asSaved(event) as Message), status);
    return status;
  }

  /** Reads a stream's message. Without the reply's outcome, searches the whole conversation. */
  private async eventOf(conversation: string, id: string, outcome?: Outcome): Promise<FormattedEvent | undefined> {
    if (outcome?.seqs.length === 0) return undefined;
    const seq = outcome?.seqs.at(-1);
    const events = this.client.events<FormattedEvent>(conversation, seq, seq, { format: "ai-sdk", order: "desc" });
    for await (const event of events) if (outcome || event.message.metadata?.[STREAM_KEY] === id) return event;
    return undefined;
  }

  private handle(chat: Id, id: string) {
    // Without an ID, `Chat.stop` would stop every stream of the chat.
    if (typeof id !== "string" || id === "") throw new TypeError("a stream's ID must be a string that is not empty");
    return this.client.conversation(PREFIX + conversationId(chat), { format: "ai-sdk" });
  }
}

/** Returns the message as its page has it, without the metadata that the server and this module have added. */
function asSaved(event: FormattedEvent): UIMessage {
  const { metadata: { [STREAM_KEY]: stream, interrupted, ...metadata } = {}, ...message } = asShown(event);
  return Object.keys(metadata).length > 0 ? { ...message, metadata } : message;
}
