// Loads a chat for a page: the stored messages, and the stream of the reply in progress.

import { isNote } from "../chat.js";
import type { Fastpaca } from "../client.js";
import { isRefused, path } from "../http/transport.js";
import { hasSignedLinks } from "../http/links.js";
import { owned, OwnerOptions, withoutOwner } from "../http/owner.js";
import type { FormattedEvent, Metadata, Part, QueueState, ShowOptions } from "../types.js";
import { isConverted, UIMessage, withoutWindow } from "./message.js";
import { forPage, withRequester } from "./metadata.js";
import { withoutModelOutput } from "./outputs.js";
import { after, asResponse, followed, forInstalledVersion, untilErased, withoutAutoSend } from "./stream.js";

/**
 * How many of the newest events `resume` searches for the page's last message. One event is not enough, because hidden
 * events such as notes may follow that message.
 */
const TAIL_MAX = 20;
const NEWEST_FIRST = { format: "ai-sdk", order: "desc", include_taken_back: false } as const;

type Event = FormattedEvent<UIMessage>;

/** A chat as `history` returns it. Pass it to `useStoredChat` as `stored`. */
export interface History<Message> {
  /** The transcript as `UIMessage`s, oldest first. */
  messages: Message[];
  /** The chat's version when it was read. Pass it to `resume`, so that a reply that has ended since is replayed. */
  version: number;
  /**
   * An ID that changes when the server is restored from a backup. A restored server reuses version numbers, so two
   * values of `version` are comparable only if this ID is the same.
   */
  history?: string;
  /** The user messages that wait for the current turn to end. To cancel one, pass its `queued` number to `withdraw`. */
  queued?: { queued: number; message: Message }[];
  /** Set if queued user messages have finished waiting, and no reply to them has begun. Request the reply. */
  due?: true;
  /** Set if there are older messages. Pass it to `history` as `cursor` to read them. */
  cursor?: number;
  /**
   * Each message's sequence number (`seq`), date and finish reason, by message ID. With the option `versions`, also the
   * seqs of its alternatives from edits and regenerates. `metadata` contains the keys that `patchEvent` has set.
   */
  details: Record<
    string,
    {
      seq: number;
      created_at: string;
      finish_reason?: string;
      versions?: number[];
      next_versions?: number[];
      metadata?: Metadata;
    }
  >;
}

/** The options of `history`. */
export interface HistoryOptions extends ShowOptions, OwnerOptions {
  /**
   * The maximum number of events (stored messages) to read, counted back from the newest. Events that a page does not
   * show, such as redacted messages, count too. By default, the whole chat is read.
   */
  limit?: number | undefined;
  /**
   * Reads the next page of older messages: pass the `cursor` from the previous result of `history`. By default, reading
   * starts at the newest message.
   */
  cursor?: number | undefined;
  /**
   * The sequence number (seq) of the oldest event to read. The default is 1, the start of the chat. Pass an earlier
   * result's `cursor` to reload that result's messages and all newer messages.
   */
  from_seq?: number | undefined;
}

/**
 * Loads a chat's messages for `useStoredChat` or `useChat`. A chat that does not exist yet has no messages.
 *
 * @throws `Refused` with the code `not_owner` if the chat does not match `owned_by`.
 */
export async function history<Message = any>(
  client: Fastpaca,
  id: string,
  given: HistoryOptions = {},
): Promise<History<Message>> {
  const { from_seq = 1, ...options } = withoutOwner(given);
  client = owned(client, id, given, ["limit", "cursor", "from_seq", "versions", "branch", "media"]);
  try {
    const { version, history, queued, due } = await stateOf(client, id);
    const { events, cursor = from_seq } = await readEvents(client, id, from_seq, options);
    const shown = events.filter(isShown);
    const details = shown.filter(({ message }) => message.id).map((event) => [event.message.id, detailsOf(event)]);
    // Omit from the queued messages any message that moved to the transcript after the queue was read, so that the
    // message does not appear twice.
    const waiting = queued.filter(({ message }) => !shown.some((event) => event.message.id === message.id));
    return {
      messages: shown.map(asShown) as Message[],
      version,
      ...(history && { history }),
      details: Object.fromEntries(details),
      ...(waiting.length > 0 && { queued: waiting as History<Message>["queued"] }),
      ...(due && { due }),
      ...(cursor > 1 && { cursor }),
    };
  } catch (error) {
    if (isRefused(error, "not_found")) return { messages: [], version: 0, details: {} };
    throw error;
  }
}

export interface State {
  version: number;
  history?: string;
  queued: { queued: number; message: UIMessage }[];
  due?: boolean;
  /** Whether the turn has lost a worker, and goes on with another. */
  isRetried?: boolean;
}

/**
 * Reads a chat's version and queue. Call this before reading the events, so that a reply that ends in between is
 * replayed rather than missed. If the client may not read the queue, as with a share token, returns version 0 and an
 * empty queue.
 */
export async function stateOf(client: Fastpaca, id: string): Promise<State> {
  type Queue = { version: number; queue?: QueueState; losses?: number; messages: State["queued"] };
  try {
    const url = path(id, "/queue", { format: "ai-sdk" });
    const { version, queue, losses, messages } = await client.http.json<Queue>("GET", url);
    const queued = messages.map((waiting) => ({ queued: waiting.queued, message: asShown(waiting) }));
    const isRetried = Boolean(losses) && queue !== "failed";
    return { version, history: client.http.history, queued, due: queue === "due", isRetried };
  } catch (error) {
    if (isRefused(error, "forbidden")) return { version: 0, queued: [] };
    throw error;
  }
}

/**
 * Reads the transcript's events from `fromSeq` on, or only the newest `options.limit` of them. Returns the events
 * oldest first, with a cursor if older events remain.
 */
export async function readEvents(
  client: Fastpaca,
  id: string,
  fromSeq: number,
  options: HistoryOptions,
): Promise<{ events: Event[]; cursor?: number }> {
  let events: Event[] = [];
  let cursor: number | undefined;
  for await (const page of client.eventPages<Event>(id, fromSeq, undefined, { ...options, ...NEWEST_FIRST })) {
    events = events.concat(page.events);
    cursor = page.has_more ? (page.next_cursor ?? undefined) : undefined;
  }
  if (options.media === "link") for (const event of events) await restoreOwnData(client, id, event, options.branch);
  return { events: events.reverse(), cursor };
}

/**
 * Replaces file links with the original inline data in tool outputs and data parts. These parts contain the
 * application's own JSON, in which the application does not expect links.
 */
async function restoreOwnData(client: Fastpaca, id: string, { seq, message }: Event, branch?: number): Promise<void> {
  const isChanged = (part: Part) => !part.type.endsWith("file") && hasSignedLinks([part]);
  if (!message.parts?.some(isChanged)) return;
  for await (const inline of client.events<Event>(id, seq, seq, { format: "ai-sdk", branch })) {
    if (!inline.erased)
      message.parts = message.parts.map((part, at) => (isChanged(part) ? inline.message.parts[at] : part));
  }
}

function detailsOf({
  seq,
  message,
  versions,
  next_versions,
  metadata,
  inserted_at,
  created_at = inserted_at,
}: Event): History<unknown>["details"][string] {
  const finish_reason = finishReasonOf(message);
  return {
    seq,
    created_at,
    ...(finish_reason && { finish_reason }),
    ...(versions && { versions }),
    ...(next_versions && { next_versions }),
    ...(metadata && { metadata }),
  };
}

function finishReasonOf({ role, metadata }: UIMessage): string | undefined {
  return role === "assistant" ? metadata?.reply?.finish_reason : undefined;
}

export function asShown({ message }: Pick<Event, "message">): UIMessage {
  removeServerFields(message, Boolean(finishReasonOf(message)));
  return {
    ...message,
    parts:
      message.parts?.filter((part) => !isConverted(part)).map(withoutModelOutput) ?? textParts(Object(message).content),
  };
}

/**
 * Removes `metadata.reply` and the reserved fields of `metadata.window` from a message before it goes to a page.
 * `metadata.reply` may contain a provider's error text, and the live stream of a reply omits these fields too.
 */
function removeServerFields(message: UIMessage, hasReport: boolean): void {
  if (hasReport) delete message.metadata.reply;
  message.metadata = withoutWindow(message.metadata);
  if (message.metadata === undefined || (hasReport && Object.keys(message.metadata).length === 0))
    delete message.metadata;
}

/**
 * Returns the text of a `ModelMessage` as UI parts, so that a page can render a message that another client appended.
 */
function textParts(content: string | Part[] = []): Part[] {
  return typeof content === "string"
    ? [{ type: "text", text: content }]
    : content.filter(({ type }) => type === "text");
}

export function isShown({ erased, message }: FormattedEvent): boolean {
  return !erased && !message.erased && !isNote(message);
}

/**
 * Returns the response for `useChat({ resume: true })`: a stream of the running reply from its start, or status 204 if
 * no reply is running.
 *
 * @param afterVersion The `version` that `history` returned for the page. If given, a reply that has ended since that
 *   version is replayed too. By default, only a running reply is streamed.
 * @param lastMessageId The ID of the page's last message, or "" for an empty page. If given, a reply is streamed only
 *   if it follows or continues that message. By default, the page's last message is not checked.
 */
export async function resume(
  client: Fastpaca,
  id: string,
  afterVersion?: number | string | null,
  lastMessageId?: string | null,
  options: OwnerOptions = {},
): Promise<Response> {
  return resumeFor(owned(client, id, options), id, afterVersion, lastMessageId);
}

/**
 * Implements `resume`.
 *
 * @param request The request of `useStoredChat`, whose signal ends the stream. If it has the parameter `requester`, the
 *   stream includes a chunk with the random token of the request that began the reply.
 */
export async function resumeFor(
  client: Fastpaca,
  id: string,
  afterVersion: number | string | null | undefined,
  lastMessageId: string | null | undefined,
  request?: Request,
): Promise<Response> {
  const connection = new AbortController();
  // The stream keeps this function, and so the request. In Node, a signal stops working once its request is collected.
  const close = () => {
    request?.signal.removeEventListener("abort", close);
    connection.abort();
  };
  request?.signal.addEventListener("abort", close);
  if (request?.signal.aborted) close();
  const namesRequester = request && new URL(request.url).searchParams.has("requester");
  const url = path(id, "/replies/current/stream", { after_version: afterVersion ?? undefined });
  const stored = untilErased(followed(client.http, id, url, connection.signal));
  const chunks = withoutAutoSend(forInstalledVersion(forPage(namesRequester ? withRequester(stored) : stored)));
  // Wait for the first chunk before responding. `useChat` stays `ready` until the response begins, so an empty reply
  // whose route has crashed cannot block the page.
  const first = await chunks.next();
  const fits =
    !first.done &&
    (await belongsOnPage(client, id, first.value.messageId, afterVersion, lastMessageId).catch((error) => {
      close();
      throw error;
    }));
  if (!fits) {
    close();
    return new Response(null, { status: 204 });
  }
  return asResponse(after(first.value, chunks), close);
}

/**
 * Whether the page ends with the reply itself, or with the message that the reply follows. That message is sought only
 * among the newest `TAIL_MAX` events. If the page has not loaded that message yet, as when another tab sent it, the
 * reply must not be streamed to the page.
 */
async function belongsOnPage(
  client: Fastpaca,
  id: string,
  messageId?: string,
  version?: number | string | null,
  last?: string | null,
): Promise<boolean> {
  if (last == null && version == null) return true;
  if (last != null) {
    for await (const event of client.events<Event>(id, 1, undefined, { ...NEWEST_FIRST, limit: TAIL_MAX })) {
      const { message } = event;
      if (isShown(event) && message.id && message.id !== messageId && message.role !== "system")
        return [message.id, messageId].includes(last);
    }
    return last === messageId;
  }
  // The page sent its version but not its last message's ID, so assume that any running reply belongs on the page.
  // Replay a finished reply only if no user message was added since that version.
  const { replies } = await client.http.json<{ replies: unknown[] }>("GET", path(id, "/replies"));
  const { version: current } = await client.get(id);
  if (replies.length > 0 || Number(version) >= current) return true;
  for await (const frame of client.follow(id, Number(version))) {
    if (frame.type === "event" && frame.event.role === "user") return false;
    if (frame.version >= current) break;
  }
  return true;
}
