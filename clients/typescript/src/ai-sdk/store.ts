// Turns a browser's request into a list that the server may sync. The browser is not trusted with history: every
// message of the assistant in that list comes from the log.

import { isNote } from "../chat.js";
import type { Fastpaca } from "../client.js";
import { hasForeignLink } from "../http/links.js";
import { isRefused, path, Refused } from "../http/transport.js";
import { STORED_PART } from "../react/markers.js";
import type { Conversation, EventsOptions, FormattedEvent, QueueState, Settings, SyncOptions } from "../types.js";
import type { Newest } from "./check.js";
import {
  callsOf,
  ConvertDataPart,
  invalid,
  isEmptyReply,
  newUserMessage,
  UIMessage,
  userMessage,
  withResponses,
} from "./message.js";

/** How many of a page's newest messages are looked up, until one is in the transcript. */
const LOOKUPS_MAX = 100;
const REQUESTER = /^[\w-]{1,64}$/;

/** What `useChat` posts. A transport may send only the last message, as `message`. */
export interface TurnBody {
  id: string;
  messages?: unknown[] | undefined;
  message?: unknown;
  /** That of `useChat`, `reply-to-queue` from a page or a worker, or `queue-message` for a body that `enqueue` takes. */
  trigger?: string | undefined;
  messageId?: string | undefined;
  /** The IDs of all messages that the page has ever shown. They tell a page that has dropped messages from a stale one. */
  seen?: string[] | undefined;
  /** The hook's token for this request. The reply stores it, so that the tab knows which calls are its own to run. */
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
  /** The request edits or regenerates, so it may take the place of an open reply. */
  replaces?: boolean;
  /** The reply continues the message. */
  continues?: boolean;
  /** The reply is to a queued message. */
  fromQueue?: true;
  /** The ID that the page has for the reply, if any. */
  messageId?: string;
}

type Event = FormattedEvent<UIMessage>;

/** One attempt, against the conversation as it was read. Throws `conflict` if that has changed since. */
export class Store {
  constructor(
    private readonly client: Fastpaca,
    private readonly body: TurnBody,
    private readonly conversation: Conversation | undefined,
    private readonly options: StoreOptions,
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
    // A sync would rewind to the message, and leave the model nothing to reply to.
    if (known?.erased) throw movedOn("the message was redacted");
    // To continue a message of the transcript rewinds nothing.
    if (!known || last.role === "user" || trigger === "regenerate-message") await this.checkSeen();
    // An edit under the same ID would be lost by a return to that ID's branch.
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

  /** A page may rewind only what it has shown. */
  private async checkSeen(): Promise<void> {
    const { seen } = this.body;
    if (seen === undefined) return;
    if (!Array.isArray(seen)) throw invalid("`seen` must be a list of message IDs");
    const id = (await this.newest((event) => fitsList(event) && isOnEveryPage(event.message)))?.message.id;
    if (id !== undefined && !seen.includes(id) && !this.sent.some((message) => message?.id === id))
      throw movedOn("the page has not seen the newest message");
  }

  /** The user message that ends the transcript, if its reply has failed or not begun. This stops and rewinds nothing. */
  private async awaitingReply(): Promise<Stored> {
    const { http } = this.client;
    const { id } = this.body;
    const { queue, messages } = await this.queue();
    // Only a restore leaves messages in the queue that nothing holds back.
    if (queue === "due" && messages.length > 0) await http.json("POST", path(id, "/queue/take"), {});
    // The version was read first, so the reply begins only if all of this still holds.
    const version = this.conversation?.version;
    if (version === undefined) throw changed();
    const isPartOfTurn = ({ erased, message }: Event) => !erased && message.role !== "system" && !isNote(message);
    const newest = await this.newest(isPartOfTurn);
    // A message that had nothing to wait for is never due.
    if (newest?.message.role !== "user" || !(queue === "due" || (await this.lastAttempt()) !== "begun"))
      throw movedOn("no queued message awaits a reply");
    const message = { ...newest.message, parts: newest.message.parts ?? [] };
    return { version, seq: newest.seq, message, fromQueue: true };
  }

  /** A stored user message: an edit, a regenerate, or a request for its first reply. */
  private async repeat(known: Event, sent: UIMessage): Promise<Stored> {
    // Only an edit gets the new time, because a sync leaves an unchanged message as it is stored.
    const list = [newUserMessage(sent, this.options)];
    if (this.body.trigger !== "regenerate-message") {
      try {
        const stored = await this.syncFrom(known, list);
        return (await this.queue()).queue === "due" ? { ...stored, fromQueue: true } : stored;
      } catch (error) {
        if (!isRefused(error, "moved_on")) throw error;
        // Only an edit differs at the message itself.
        const isEdit = error.details.seq === known.seq || (await this.isSavedUnchanged(known));
        if (!isEdit) throw error;
      }
    }
    return { ...(await this.syncFrom(known, list, { rewind: true })), replaces: true };
  }

  /**
   * `useChat` sends the same for an edit that changes nothing as for `sendMessage()` without a message. It is an edit
   * if the page has shown the reply. A page without `seen` is believed, unless that reply was to the queue.
   */
  private async isSavedUnchanged({ seq, message: { id } }: Event): Promise<boolean> {
    const { messageId, seen } = this.body;
    if (messageId !== id) return false;
    const later = await this.read({ cursor: seq, limit: LOOKUPS_MAX, include_taken_back: false, media: "link" });
    const reply = later.find((event) => fitsList(event) && event.message.id && event.message.role === "assistant");
    if (reply === undefined) return true;
    return seen ? seen.includes(reply.message.id) : !reply.message.metadata?.window?.from_queue;
  }

  /** A page keeps a message that was rejected as too large. That must not block those after it. */
  private async addWhatFits(sent: UIMessage[]): Promise<Stored> {
    const lost: UIMessage[] = [];
    try {
      return await this.add(sent, lost);
    } catch (error) {
      if (!isRefused(error, "too_large")) throw error;
      const [largest] = [sent[sent.length - 1], ...lost].sort(
        (a, b) => JSON.stringify(b).length - JSON.stringify(a).length,
      );
      if (!lost.includes(largest)) throw error;
      return this.addWhatFits(sent.filter((message) => message !== largest));
    }
  }

  /** A list that ends with a new user message. `lost` receives the earlier ones that are stored with it. */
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
      } else if (isMarker(message)) {
        isNew = false;
      } else if (message.role === "user" && isNew) {
        // Its own request was lost.
        lost.push(message);
        rest.unshift(userMessage(message, this.options.convertDataPart));
      } else if (message.parts.length > 0) {
        // User messages that were answered, and are not in the log, were erased. They must not return.
        isNew = false;
      }
    }
    // The list omits older messages, which must not count as dropped.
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

  /** A page that has dropped all its messages may have loaded only the end of the chat. What precedes that stays. */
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
   * The page has returned to an earlier branch. Unlike a new append, a switch keeps its messages' dates and patched
   * metadata. The turn then starts again.
   */
  private async returnTo({ seq }: Event): Promise<never> {
    const options = { if_version: this.conversation?.version, if_replying: this.options.if_replying };
    await this.client.switch(this.body.id, seq, options).catch((error) => {
      throw isRefused(error, "invalid_range") ? movedOn("the page has a message that was removed") : error;
    });
    throw changed();
  }

  /** A reply that failed before its first token is on the page, but not in the log. */
  private async retry(sent: UIMessage[], failed: UIMessage, rewound?: Event): Promise<Stored> {
    if (rewound) throw movedOn("the page has a message that was rewound");
    const before = sent.at(-2);
    const query = { order: "desc", limit: 1, include_taken_back: false } as const;
    const preceding = isMessage(before) ? await this.find(before) : (await this.read(query))[0];
    // The page copies its previous message into the reply to a queued one that its results have let join.
    if (preceding?.message.role === "assistant" && !preceding.taken_back && (await this.isFollowedByDue(preceding)))
      return { ...(await this.awaitingReply()), messageId: failed.id };
    if (!isEmptyReply(failed)) throw invalid("a new message must have the role user");
    if (preceding?.message.role !== "user" || preceding.taken_back)
      throw movedOn("there is no user message to reply to");
    return { ...(await this.syncFrom(preceding, [preceding.message])), messageId: failed.id };
  }

  /** A stored message of the assistant, usually with approvals or results. */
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
      // `sendAutomaticallyWhen` posts a message that ends in calls again, also after a stop.
      if (interrupted === "stopped" && !isEmptyReply(stored)) throw movedOn("the reply was stopped");
      if (callsOf(sent.parts).length < callsOf(stored.parts).length) throw movedOn("this message was continued before");
      // Its results have let queued messages join. To continue it would move it after them.
      if (await this.isFollowedByDue(known)) return this.awaitingReply();
    }
    const later = (await this.unshown(known)).filter(({ role }) => role !== "user");
    const { version, appended } = await this.sync([message, ...later], { if_replying: "reject" });
    return { version, seq: appended[0] ?? known.seq, message, continues: true, messageId: stored.id };
  }

  /** Whether only queued messages follow an event, and await a reply. */
  private async isFollowedByDue({ seq }: Event): Promise<boolean> {
    if (seq >= this.lastSeq) return false;
    const later = await this.read({ cursor: seq, limit: LOOKUPS_MAX, include_taken_back: false, media: "link" });
    if (later.length === 0 || later.some(({ message }) => message.role !== "user")) return false;
    return (await this.queue()).queue === "due" || (await this.lastAttempt()) === "failed";
  }

  /** What has become of the reply to the transcript's end. A failure may be retried, whereas a stop is meant. */
  private async lastAttempt(): Promise<"none" | "failed" | "begun"> {
    type Replies = { replies: unknown[]; last?: { status: string } };
    const { replies, last } = await this.client.http.json<Replies>("GET", path(this.body.id, "/replies"));
    if (replies.length > 0) return "begun";
    if (last === undefined) return "none";
    return last.status === "failed" || last.status === "abandoned" ? "failed" : "begun";
  }

  /** The messages after an event that even a current page may lack: the application's own, and interrupted replies. */
  private async unshown({ seq }: Event): Promise<UIMessage[]> {
    if (seq >= this.lastSeq) return [];
    const later = (await this.read({ cursor: seq, limit: LOOKUPS_MAX, include_taken_back: false }))
      .filter(fitsList)
      .map(({ message }) => message);
    const shown = later.findIndex(isOnEveryPage);
    return shown < 0 ? later : later.slice(0, shown);
  }

  /** Syncs a list that begins with an event. With `rewind`, the messages that the page has deleted before that go too. */
  private async syncFrom({ seq }: Event, list: UIMessage[], options: SyncOptions = {}): Promise<Newest> {
    const kept = this.options.rewind && this.sent.length > 1 ? await this.keptBefore(seq) : [];
    return this.sync([...kept, ...list], kept.length > 0 ? { ...options, rewind: true } : options);
  }

  /** What stays around the page's deletions, if it has any. A page may begin later than the log, so its start is none. */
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
      // An interrupted reply goes with its user message.
      isGone = isDeleted(message) || (isGone && message.metadata?.interrupted && !ids.has(message.id));
      if (fitsList(event) && !isGone) kept.push(message);
    }
    return kept;
  }

  /** The newest event with a message's ID, which may be rewound. */
  private async find({ id, role }: UIMessage): Promise<Event | undefined> {
    const [event] = await this.read({ id });
    if (event && event.message.role !== role) throw invalid("the message's id belongs to another role");
    return event;
  }

  /** The newest event of the transcript that fits. Most transcripts end with it. */
  private async newest(fits: (event: Event) => boolean): Promise<Event | undefined> {
    const query = { order: "desc", include_taken_back: false, media: "link" } as const;
    const [last] = await this.read({ ...query, limit: 1 });
    return last === undefined || fits(last) ? last : (await this.read({ ...query, limit: LOOKUPS_MAX })).find(fits);
  }

  private queue(): Promise<{ queue?: QueueState; messages: unknown[] }> {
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
    const { create, if_replying, estimator } = this.options;
    checkLinks(list, this.body.id);
    const if_version = this.conversation?.version;
    const {
      version,
      appended,
      rewound,
      seq = 0,
    } = await this.client.sync(this.body.id, list, {
      create,
      if_replying,
      estimator,
      if_version,
      ...options,
      format: "ai-sdk",
    });
    if (rewound && this.options.rewind && this.body.seen === undefined) {
      this.client.http.warnOnce("with `rewind`, a stale tab can rewind newer messages. Let the page send `seen`.");
    }
    // The server checks `if_version` only if there is something to write, but the checks here relied on it.
    if (appended.length === 0 && !rewound && version !== if_version) throw changed();
    return { version, seq, message: list[list.length - 1], appended };
  }
}

export function messagesOf({ message, messages }: TurnBody): UIMessage[] {
  return (message ? [message] : Array.isArray(messages) ? messages : []) as UIMessage[];
}

/** The token to store with the reply. A continued message must not keep that of an earlier request. */
export function requesterOf(body: TurnBody, continued?: UIMessage): string | null | undefined {
  const requester = body.fastpaca_requester;
  if (typeof requester === "string" && REQUESTER.test(requester)) return requester;
  return continued?.metadata?.window?.requester ? null : undefined;
}

/** With `post: "new"`, the hook's list begins with a message that only stands for its stored copy. */
function isMarker(message?: UIMessage): boolean {
  return message?.parts?.[0]?.type === STORED_PART;
}

/** The route has checked only who owns this chat, while its key may read all of them. */
export function checkLinks(messages: UIMessage[], id: string): void {
  if (hasForeignLink(messages, id)) throw invalid("a link names a file of another chat");
}

export function isMessage(message: UIMessage | undefined): message is UIMessage {
  return typeof message?.id === "string" && message.id !== "" && Array.isArray(message.parts);
}

/** A list may lack redacted events and those of another format, and cannot hold them. */
function fitsList({ erased, format }: Event): boolean {
  return !erased && format !== null;
}

function isOnEveryPage({ id, role, metadata }: UIMessage): boolean {
  return id !== undefined && role !== "system" && !metadata?.interrupted;
}

function changed(): Refused {
  return new Refused(409, "conflict", "the conversation has changed");
}

function movedOn(why: string): Refused {
  return new Refused(409, "moved_on", why);
}
