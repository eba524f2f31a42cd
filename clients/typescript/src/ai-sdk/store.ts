// Stores a browser's request, by building a list of messages and syncing it with the log. The browser is not trusted
// with history: every assistant message in that list comes from the log.

import { isNote } from "../chat.js";
import type { Fastpaca } from "../client.js";
import { dueTurn } from "../due-turn.js";
import { hasForeignLink } from "../http/links.js";
import { isRefused, path, Refused } from "../http/transport.js";
import { seenAsStored, STORED_PART } from "../tab/markers.js";
import type { Conversation, EventsOptions, FormattedEvent, QueueState, Settings, SyncOptions } from "../types.js";
import type { Newest } from "./check.js";
import {
  callsOf,
  ConvertDataPart,
  endsWithAnswer,
  invalid,
  isEmptyReply,
  newUserMessage,
  UIMessage,
  userMessage,
  withLostCallsAnswered,
  withResponses,
} from "./message.js";

/**
 * The maximum number of posted messages or stored events that most searches in this file examine, such as the search
 * for the page's newest message that is already stored.
 */
const LOOKUPS_MAX = 100;
const REQUESTER = /^[\w-]{1,64}$/;

/** The JSON body that `useChat` or `useStoredChat` posts. */
export interface TurnBody {
  /** The chat's ID. It comes from the browser, so pass `owned_by` or check the owner yourself. */
  id: string;
  /**
   * The page's `UIMessage`s, oldest first. Only new or edited user messages, approvals and tool results are stored from
   * this list. It can be omitted if `message` is set.
   */
  messages?: unknown[] | undefined;
  /**
   * The page's last message, for a transport that does not send the whole list. If set, `messages` is ignored. If
   * omitted, the last entry of `messages` is used.
   */
  message?: unknown;
  /**
   * What the request asks for: `submit-message` (the default) or `regenerate-message` as in `useChat`, `reply-to-queue`
   * for the reply to queued messages, or `queue-message` for a body that your route must pass to `enqueue`.
   */
  trigger?: string | undefined;
  /**
   * The ID of the message that is edited, regenerated or continued, as `useChat` sends it. Absent for a new message.
   */
  messageId?: string | undefined;
  /**
   * The IDs of all messages that the page has shown, including messages that it has since removed. `turn` uses the IDs
   * to reject a stale page with status 409, instead of rewinding messages that the user never saw. If omitted, this
   * check is skipped. `useStoredChat` sends the field automatically.
   */
  seen?: string[] | undefined;
  /**
   * A random token that identifies this request: 1 to 64 letters, digits, `_` or `-`. Any other value is ignored. The
   * token is stored with the reply, so that only the requesting tab runs the reply's client-side tools. `useStoredChat`
   * sends it if the option `post` is set. If omitted, each tab infers from message IDs whether it requested the reply.
   */
  fastpaca_requester?: string | undefined;
}

export interface StoreOptions {
  create: Settings;
  if_replying: "reject" | "stop";
  rewind: boolean;
  estimator?: string;
  convertDataPart?: ConvertDataPart;
  time_zone?: string | null;
}

export interface Stored extends Newest {
  /** Whether the request is an edit or a regenerate, which may replace an open reply. */
  replaces?: boolean;
  /** Whether the reply extends the stored assistant message, as after an approval. */
  continues?: boolean;
  /** Set if the reply responds to a queued message. */
  fromQueue?: true;
  /** The ID under which the page already shows the reply, if any. */
  messageId?: string;
}

type Event = FormattedEvent<UIMessage>;

/**
 * Makes one attempt to store the messages that a browser has posted. Throws `conflict` if the transcript has changed
 * since it was read, so that `turn` tries again.
 */
export class Store {
  constructor(
    private readonly client: Fastpaca,
    private readonly body: TurnBody,
    private readonly conversation: Conversation | undefined,
    private readonly options: StoreOptions,
    /** Creates the missing chat without a message, and returns its version. */
    private readonly createChat: () => Promise<number>,
  ) {}

  private get sent(): UIMessage[] {
    return messagesOf(this.body);
  }

  private get lastSeq(): number {
    return this.conversation?.last_seq ?? 0;
  }

  async run(): Promise<Stored> {
    const {
      sent,
      body: { trigger },
    } = this;
    if (trigger === "reply-to-queue") return this.awaitingReply();
    const last = sent.at(-1);
    if (!isMessage(last)) throw invalid("the last message needs an id and parts");
    if (last.role !== "user" && last.role !== "assistant") throw invalid("a new message must have the role user");
    const event = await this.find(last);
    const known = event?.taken_back ? undefined : event;
    // Reject the request if its last message has been redacted. A sync would rewind the chat to that message, and leave
    // the model nothing to reply to.
    if (known?.erased) throw movedOn("the message was redacted");
    if (event === undefined && this.wasStored(last)) throw movedOn("the message was erased");
    // Check for a stale page, unless the request only continues a stored message, which rewinds nothing.
    if (!known || last.role === "user" || trigger === "regenerate-message") await this.checkSeen();
    if (known && trigger === "regenerate-message") await this.checkIsLastTurn(known);
    // With the option `rewind`, if the page continues or regenerates from a message on another branch, make that branch
    // the transcript. Do not switch for an edit, because the edited text would be lost.
    if (
      event?.taken_back &&
      !event.erased &&
      this.options.rewind &&
      (last.role === "assistant" || trigger === "regenerate-message")
    )
      return this.returnTo(event);
    if (last.role === "user") return known ? this.repeat(known, last) : this.addWhatFits(sent);
    if (known === undefined) return this.retry(sent, last, event);
    if (trigger !== "regenerate-message") return this.continue(known, last);
    return { ...(await this.syncFrom(known, [known.message], { rewind: true })), replaces: true };
  }

  /**
   * Throws `moved_on` if the page has not seen the newest stored message, so that a stale page cannot rewind messages
   * that its user never saw. Ignores messages that a page may omit, such as system messages and interrupted replies.
   * Checks nothing if the body omits `seen`.
   */
  private async checkSeen(): Promise<void> {
    const { seen } = this.body;
    if (seen === undefined) return;
    if (!Array.isArray(seen)) throw invalid("`seen` must be a list of message IDs");
    const id = (await this.newest((event) => fitsList(event) && isOnEveryPage(event.message)))?.message.id;
    if (id !== undefined && !seen.includes(id) && !this.sent.some((message) => message?.id === id))
      throw movedOn("the page has not seen the newest message");
  }

  /**
   * Throws `moved_on` if a regenerate that names no message would rewind a later user message with a finished reply.
   * Such a request means the last reply, so its page is stale, unless `seen` or the option `rewind` says otherwise.
   */
  private async checkIsLastTurn({ seq }: Event): Promise<void> {
    const { id, messageId, seen } = this.body;
    if (messageId != null || seen !== undefined || this.options.rewind || seq >= this.lastSeq) return;
    const query = { format: "ai-sdk", include_taken_back: false, media: "link" } as const;
    let hasUserMessage = false;
    for await (const { message } of this.client.events<Event>(id, seq + 1, undefined, query)) {
      if (isNote(message)) continue;
      hasUserMessage ||= message.role === "user";
      const hasFailed = ["failed", "abandoned"].includes(message.metadata?.interrupted);
      if (hasUserMessage && message.role === "assistant" && !hasFailed)
        throw movedOn("the page has not seen the newest turn");
    }
  }

  /** Whether the page knows that this message was stored once, so that the message must not be stored again. */
  private wasStored({ id }: UIMessage): boolean {
    const { seen } = this.body;
    return Array.isArray(seen) && seen.includes(seenAsStored(id));
  }

  /**
   * Returns the transcript's last user message if its reply has failed or not begun, or what a lost worker has stored
   * of that reply. Otherwise throws `moved_on`.
   */
  private async awaitingReply(): Promise<Stored> {
    const { http } = this.client;
    const { id } = this.body;
    const { queue, messages, losses } = await this.queue();
    // A worker takes only a turn that is still due, and none that was stopped or has failed since it was listed.
    if (queue !== "due" && dueTurn(id)) throw movedOn("no reply is due");
    const isPartOfTurn = ({ erased, message }: Event) => !erased && message.role !== "system" && !isNote(message);
    const lost = queue === "due" && losses ? await this.newest(isPartOfTurn) : undefined;
    if (lost?.message.role === "assistant" && fitsList(lost)) {
      if (endsWithAnswer(lost.message)) return this.endAnsweredTurn();
      // Continue the steps that a lost worker has stored. No tool runs again, since it may have had its effect.
      return this.continueAs(lost, withLostCallsAnswered(lost.message));
    }
    // Move queued messages to the transcript if they no longer have a turn to wait for (the state `due`). Messages can
    // be left in the queue in this state after a restore from a backup.
    if (queue === "due" && messages.length > 0) await http.json("POST", path(id, "/queue/take"), {});
    // Use the chat's version from before the queue was read, so that the reply begins only if nothing has changed
    // since.
    const version = this.conversation?.version;
    if (version === undefined) throw changed();
    const newest = await this.newest(isPartOfTurn);
    // Require the transcript to end with a user message that still needs a reply. The server reports this as the queue
    // state `due`, but not for a message that was appended without waiting in the queue. So also accept a user message
    // whose reply has failed or has not begun.
    if (newest?.message.role !== "user" || !(queue === "due" || (await this.lastAttempt()) !== "begun"))
      throw movedOn("no queued message awaits a reply");
    const message = { ...newest.message, parts: newest.message.parts ?? [] };
    return { version, seq: newest.seq, message, fromQueue: true };
  }

  /** Ends a turn whose worker was lost after the model's last step, by an empty reply, and throws `moved_on`. */
  private async endAnsweredTurn(): Promise<never> {
    const options = { format: "json", if_transcript: this.conversation?.version } as const;
    const reply = await this.client.conversation(this.body.id).reply(async function* () {}, options);
    await reply.wait();
    throw movedOn("the lost worker had finished its answer");
  }

  /**
   * Handles a user message whose ID is already stored: an edit, a regenerate, or a retry that still needs its reply.
   */
  private async repeat(known: Event, sent: UIMessage): Promise<Stored> {
    // Build the message as if it were new, with the current time. The new time is stored only for an edit, because a
    // sync does not rewrite a message whose content is unchanged.
    const list = [newUserMessage(sent, this.options)];
    if (this.body.trigger !== "regenerate-message") {
      try {
        const stored = await this.syncFrom(known, list);
        return (await this.queue()).queue === "due" ? { ...stored, fromQueue: true } : stored;
      } catch (error) {
        if (!isRefused(error, "moved_on")) throw error;
        // Decide whether the request is an edit. If the sync conflicts at the posted message itself, its text was
        // edited. A conflict at a later seq means that the text is unchanged, and that the message already has a reply.
        const isEdit = error.details.seq === known.seq || (await this.isSavedUnchanged(known));
        if (!isEdit) throw error;
      }
    }
    return { ...(await this.syncFrom(known, list, { rewind: true })), replaces: true };
  }

  /**
   * Whether the request is an edit that left the text unchanged, rather than a retry. `useChat` can post the same body
   * for both. The first rule that applies decides:
   *
   * 1. If the body's `messageId` is not this message's ID, the request is a retry.
   * 2. If the next `LOOKUPS_MAX` events contain no assistant reply with an ID, it is an edit.
   * 3. If the body has `seen` (the IDs of messages that the page has seen), it is an edit only if the reply is listed.
   * 4. Otherwise it is an edit, unless the reply answered a queued message.
   */
  private async isSavedUnchanged({ seq, message: { id } }: Event): Promise<boolean> {
    const { messageId, seen } = this.body;
    if (messageId !== id) return false;
    const later = await this.read({ cursor: seq, limit: LOOKUPS_MAX, include_taken_back: false, media: "link" });
    const reply = later.find((event) => fitsList(event) && event.message.id && event.message.role === "assistant");
    if (reply === undefined) return true;
    return seen ? seen.includes(reply.message.id) : !reply.message.metadata?.window?.from_queue;
  }

  /**
   * Stores a new user message with `add`. If the server responds with `too_large`, and the largest unstored message is
   * an earlier one, retries without that message. `useChat` posts a rejected message again with every new message,
   * which would otherwise block the chat.
   */
  private async addWhatFits(sent: UIMessage[]): Promise<Stored> {
    const lost: UIMessage[] = [];
    try {
      return await this.add(sent, lost);
    } catch (error) {
      // The list was built from the log, so it lacks what was stored since, such as a reply that has just ended. The
      // server compares the list before it checks `if_transcript`.
      const version = isRefused(error, "moved_on") ? error.details.current_version : undefined;
      if (version !== undefined && version !== this.conversation?.version) throw changed();
      if (!isRefused(error, "too_large")) throw error;
      const [largest] = [sent[sent.length - 1], ...lost].sort(
        (a, b) => JSON.stringify(b).length - JSON.stringify(a).length,
      );
      if (!lost.includes(largest)) throw error;
      return this.addWhatFits(sent.filter((message) => message !== largest));
    }
  }

  /**
   * Stores a new user message, preceded by any earlier user messages that are unstored because their requests failed.
   * Searches only the last `LOOKUPS_MAX` posted messages for those earlier messages, and adds them to the array `lost`.
   */
  private async add(sent: UIMessage[], lost: UIMessage[]): Promise<Stored> {
    const rewind = this.options.rewind && !this.body.message;
    const rest = [newUserMessage(sent[sent.length - 1], this.options)];
    let isNew = true;
    for (const message of sent.slice(-LOOKUPS_MAX, -1).filter(isMessage).reverse()) {
      const event = await this.find(message);
      if (event && !fitsList(event)) {
        isNew = false;
      } else if (event && !event.taken_back) {
        const later = await this.unshown(event);
        return this.syncFrom(event, [withResponses(event.message, message), ...later, ...rest], { rewind });
      } else if (event) {
        if (!rewind) throw movedOn("the page has a message that was rewound");
        return this.returnTo(event);
      } else if (isMarker(message) || this.wasStored(message)) {
        isNew = false;
      } else if (message.role === "user" && isNew) {
        // This earlier user message is not stored, so its request was lost. Store it now.
        lost.push(message);
        rest.unshift(userMessage(message, this.options.convertDataPart));
      } else if (message.parts.length > 0) {
        // This message, usually a reply, is on the page but not in the log, so assume that it was erased. Do not store
        // the user messages before it again, because they were erased too.
        isNew = false;
      }
    }
    // Reject the request if the posted list begins with a placeholder for a stored message that has since been redacted
    // or erased. The messages before the placeholder would otherwise count as deleted by the page.
    if (isMarker(sent[0])) throw movedOn("the page has a message that was redacted or erased");
    const unloaded = rewind && sent.length <= LOOKUPS_MAX ? await this.newestUnseen() : undefined;
    if (unloaded) return this.sync([unloaded.message, ...(await this.unshown(unloaded)), ...rest], { rewind });
    const base_version = this.conversation?.version;
    return this.sync(
      rest,
      base_version === undefined || (rewind && sent.length <= LOOKUPS_MAX)
        ? { rewind }
        : { base_version, partial: true },
    );
  }

  /**
   * Finds the newest stored message that the page never loaded. If the page has deleted all its messages, the chat is
   * rewound only as far as this message, so that the older, unloaded messages are kept.
   */
  private async newestUnseen(): Promise<Event | undefined> {
    if (this.body.seen === undefined || this.conversation === undefined) return undefined;
    const seen = new Set(this.body.seen);
    const query = { format: "ai-sdk", include_taken_back: false, order: "desc", media: "link" } as const;
    for await (const event of this.client.events<Event>(this.body.id, 1, undefined, query))
      if (fitsList(event) && isOnEveryPage(event.message) && !seen.has(event.message.id))
        return this.find(event.message);
    return undefined;
  }

  /**
   * Switches the transcript to the earlier branch that the page shows, and throws `conflict`, so that `turn` starts
   * again. Unlike appending the messages again, switching branches keeps their dates and patched metadata.
   */
  private async returnTo({ seq }: Event): Promise<never> {
    const options = { if_transcript: this.conversation?.version, if_replying: this.options.if_replying };
    await unlessChanged(this.client.switch(this.body.id, seq, options)).catch((error) => {
      throw isRefused(error, "invalid_range") ? movedOn("the page has a message that was removed") : error;
    });
    throw changed();
  }

  /**
   * Retries a reply that failed before its first token. After such a failure, the page's list ends with an assistant
   * message that was never stored.
   */
  private async retry(sent: UIMessage[], failed: UIMessage, rewound?: Event): Promise<Stored> {
    if (rewound) throw movedOn("the page has a message that was rewound");
    const before = sent.at(-2);
    const query = { order: "desc", limit: 1, include_taken_back: false } as const;
    const preceding = isMessage(before) ? await this.find(before) : (await this.read(query))[0];
    // Recognise a failed reply to queued messages before the check for an empty reply. The page's copy of such a reply
    // is not empty, because `useChat` has copied the previous message's parts into it.
    if (preceding?.message.role === "assistant" && !preceding.taken_back && (await this.isFollowedByDue(preceding)))
      return { ...(await this.awaitingReply()), messageId: failed.id };
    if (!isEmptyReply(failed)) throw invalid("a new message must have the role user");
    if (preceding?.message.role !== "user" || preceding.taken_back)
      throw movedOn("there is no user message to reply to");
    return { ...(await this.syncFrom(preceding, [preceding.message])), messageId: failed.id };
  }

  /**
   * Handles a stored assistant message: saves the page's approvals and tool results, so that the reply can continue it.
   */
  private async continue(known: Event, sent: UIMessage): Promise<Stored> {
    const stored = known.message;
    const message = withResponses(stored, sent);
    const interrupted = stored.metadata?.interrupted;
    if (
      interrupted &&
      callsOf(stored.parts).some((call) => call.state === "approval-responded" && Object(call.approval).approved)
    ) {
      throw movedOn("an approved tool was interrupted, and may have run");
    }
    if (message.parts.every((part, at) => part === stored.parts[at])) {
      // Reject a request to continue a reply that the user has stopped. Such a request can be unintended, because
      // `sendAutomaticallyWhen` reposts a message that ends in tool calls even after a stop.
      if (interrupted === "stopped" && !isEmptyReply(stored)) throw movedOn("the reply was stopped");
      if (callsOf(sent.parts).length < callsOf(stored.parts).length) throw movedOn("this message was continued before");
      // If queued user messages were appended after this assistant message, begin a new reply to them. Continuing the
      // assistant message would move it after the user messages in the transcript.
      if (await this.isFollowedByDue(known)) return this.awaitingReply();
    }
    return this.continueAs(known, message);
  }

  /** Stores `message`, which is the event's message with more approvals or results, for the reply to continue. */
  private async continueAs(known: Event, message: UIMessage): Promise<Stored> {
    const later = (await this.unshown(known)).filter(({ role }) => role !== "user");
    const { version, appended } = await this.sync([message, ...later], { if_replying: "reject" });
    return { version, seq: appended[0] ?? known.seq, message, continues: true, messageId: message.id };
  }

  /**
   * Whether the event is followed only by user messages that still need a reply, because they came from the queue or
   * because their reply failed. Examines at most the next `LOOKUPS_MAX` events.
   */
  private async isFollowedByDue({ seq }: Event): Promise<boolean> {
    if (seq >= this.lastSeq) return false;
    const later = await this.read({ cursor: seq, limit: LOOKUPS_MAX, include_taken_back: false, media: "link" });
    if (later.length === 0 || later.some(({ message }) => message.role !== "user")) return false;
    return (await this.queue()).queue === "due" || (await this.lastAttempt()) === "failed";
  }

  /**
   * Returns the state of the reply to the last message. A stopped reply counts as `begun`, so that it is not retried.
   */
  private async lastAttempt(): Promise<"none" | "failed" | "begun"> {
    type Replies = { replies: unknown[]; last?: { status: string } };
    const { replies, last } = await this.client.http.json<Replies>("GET", path(this.body.id, "/replies"));
    if (replies.length > 0) return "begun";
    if (last === undefined) return "none";
    return last.status === "failed" || last.status === "abandoned" ? "failed" : "begun";
  }

  /**
   * Returns the messages directly after an event that even an up-to-date page may omit: system messages, interrupted
   * replies, and messages without an ID. Stops at the first other message, or after `LOOKUPS_MAX` events.
   */
  private async unshown({ seq }: Event): Promise<UIMessage[]> {
    if (seq >= this.lastSeq) return [];
    const later = (await this.read({ cursor: seq, limit: LOOKUPS_MAX, include_taken_back: false }))
      .filter(fitsList)
      .map(({ message }) => message);
    const shown = later.findIndex(isOnEveryPage);
    return shown < 0 ? later : later.slice(0, shown);
  }

  /**
   * Syncs the log with `list`, whose first message is already stored as the given event. If the option `rewind` of
   * `turn` is set, also removes from the transcript any earlier messages that the page has deleted.
   */
  private async syncFrom({ seq }: Event, list: UIMessage[], options: SyncOptions = {}): Promise<Newest> {
    const kept = this.options.rewind && this.sent.length > 1 ? await this.keptBefore(seq) : [];
    return this.sync([...kept, ...list], kept.length > 0 ? { ...options, rewind: true } : options);
  }

  /**
   * Applies the page's deletions to the stored messages before the seq `end`. Returns the remaining messages, starting
   * just before the first deleted message, or an empty list if the page deleted nothing. Messages older than the page's
   * first message do not count as deleted, because the page may not have loaded them.
   */
  private async keptBefore(end: number): Promise<UIMessage[]> {
    const { id } = this.body;
    const ids = new Set(this.sent.filter(isMessage).map((message) => message.id));
    const seen = this.body.seen && new Set(this.body.seen);
    const isDeleted = (message: UIMessage) =>
      isOnEveryPage(message) && !ids.has(message.id) && (seen?.has(message.id) ?? true);
    const query = { format: "ai-sdk", include_taken_back: false } as const;
    let from = end;
    let hasGap = false;
    for await (const event of this.client.events<Event>(id, 1, end - 1, { ...query, order: "desc", media: "link" })) {
      if (!fitsList(event)) continue;
      if (hasGap && ids.has(event.message.id)) {
        from = event.seq;
        hasGap = false;
      }
      hasGap ||= isDeleted(event.message);
      if (event.message.id !== undefined && event.message.id === this.sent[0]?.id) break;
    }
    const kept: UIMessage[] = [];
    let isGone = false;
    for await (const event of this.client.events<Event>(id, from, end - 1, query)) {
      const { message } = event;
      // Drop each message that the page has deleted. Also drop an interrupted reply to a deleted message, unless the
      // page still shows that reply.
      isGone = isDeleted(message) || (isGone && message.metadata?.interrupted && !ids.has(message.id));
      if (fitsList(event) && !isGone) kept.push(message);
    }
    return kept;
  }

  /** Finds the newest event with a message's ID, including rewound events. */
  private async find({ id, role }: UIMessage): Promise<Event | undefined> {
    const [event] = await this.read({ id });
    if (event && event.message.role !== role) throw invalid("the message's id belongs to another role");
    return event;
  }

  /**
   * Returns the newest event that satisfies `fits` among the transcript's last `LOOKUPS_MAX` (100) events, or
   * `undefined` if none of them does. The last event usually matches, so the first request reads only that event.
   */
  private async newest(fits: (event: Event) => boolean): Promise<Event | undefined> {
    const query = { order: "desc", include_taken_back: false, media: "link" } as const;
    const [last] = await this.read({ ...query, limit: 1 });
    return last === undefined || fits(last) ? last : (await this.read({ ...query, limit: LOOKUPS_MAX })).find(fits);
  }

  private queue(): Promise<{ queue?: QueueState; losses?: number; messages: unknown[] }> {
    return this.client.http.json("GET", path(this.body.id, "/queue"));
  }

  private async read(query: EventsOptions): Promise<Event[]> {
    const events: Event[] = [];
    if (this.conversation === undefined) return events;
    for await (const event of this.client.events<Event>(this.body.id, 1, undefined, { ...query, format: "ai-sdk" }))
      events.push(event);
    return events;
  }

  private async sync(list: UIMessage[], options: SyncOptions = {}): Promise<Newest & { appended: number[] }> {
    const { if_replying, estimator } = this.options;
    checkLinks(list, this.body.id);
    const if_transcript = this.conversation?.version ?? (await this.createChat());
    const all = { if_replying, estimator, if_transcript, ...options, format: "ai-sdk" } as const;
    const { version, appended, rewound, seq = 0 } = await unlessChanged(this.client.sync(this.body.id, list, all));
    if (rewound && this.options.rewind && this.body.seen === undefined) {
      this.client.http.warnOnce("with `rewind`, a stale tab can rewind newer messages. Let the page send `seen`.");
    }
    // A sync that writes nothing succeeds at any version, so leave its check to the beginning of the reply.
    const hasWritten = appended.length > 0 || rewound !== undefined;
    return { version: hasWritten ? version : if_transcript, seq, message: list[list.length - 1], appended };
  }
}

export function messagesOf({ message, messages }: TurnBody): UIMessage[] {
  return (message ? [message] : Array.isArray(messages) ? messages : []) as UIMessage[];
}

/**
 * Returns the token that identifies the browser's request, to store with the reply. If the body contains no valid
 * token, returns `null` to clear the earlier token of a continued message, or `undefined` if there is none to clear.
 */
export function requesterOf(body: TurnBody, continued?: UIMessage): string | null | undefined {
  const requester = body.fastpaca_requester;
  if (typeof requester === "string" && REQUESTER.test(requester)) return requester;
  return continued?.metadata?.window?.requester ? null : undefined;
}

/** Whether a message is the placeholder for a stored message, with which the list begins under `post: "new"`. */
function isMarker(message?: UIMessage): boolean {
  return message?.parts?.[0]?.type === STORED_PART;
}

/**
 * Rejects links to another chat's files. The route's API key can read every chat, but the user may own only this one.
 */
export function checkLinks(messages: UIMessage[], id: string): void {
  if (hasForeignLink(messages, id)) throw invalid("a link names a file of another chat");
}

export function isMessage(message: UIMessage | undefined): message is UIMessage {
  return typeof message?.id === "string" && message.id !== "" && Array.isArray(message.parts);
}

/**
 * Whether an event's message can be included in the list that is passed to `sync`. It cannot if it was redacted, or is
 * not valid in the AI SDK's format.
 */
function fitsList({ erased, format }: Event): boolean {
  return !erased && format !== null;
}

function isOnEveryPage({ id, role, metadata }: UIMessage): boolean {
  return id !== undefined && role !== "system" && !metadata?.interrupted;
}

/**
 * Awaits a write with `if_transcript`, and throws `conflict` if that has failed, so that `turn` tries again. The server
 * reports it as `moved_on`, which without the field `rewritten` means that the page is stale.
 */
export function unlessChanged<T>(write: Promise<T>): Promise<T> {
  return write.catch((error) => {
    throw isRefused(error, "moved_on") && "rewritten" in error.details ? changed() : error;
  });
}

function changed(): Refused {
  return new Refused(409, "conflict", "the conversation has changed");
}

function movedOn(why: string): Refused {
  return new Refused(409, "moved_on", why);
}
