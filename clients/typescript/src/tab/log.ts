// Holds the tab's copy of the stored chat, and polls the route for changes. A *load* is one result of `history` or
// `branches`.

import type { UIMessage } from "ai";

import type { History } from "../ai-sdk/page.js";
import { join, offer } from "./delta.js";
import { idsOf, without } from "./messages.js";
import { cursorOf, Loaded, messagesOf, numbersOf, Queued, transcriptOf, Update } from "./protocol.js";
import { hedged, isRejection, jsonWithin, Query, Routes } from "./routes.js";

const REQUEST_MAX_MS = 60_000;
/**
 * How long a poll may take before its connection is suspected of hanging. After this time, the poll is sent again in
 * parallel, and `interrupt` may abort the poll.
 */
const SLOW_MS = 4_000;
/** The maximum number of message IDs for which one poll asks whether they are stored. The IDs must fit into a URL. */
const LOOKUPS_MAX = 50;

/**
 * The result of a successful poll. `stored` and `queued` are complete, even if the response omitted unchanged parts.
 */
export interface PollResult<Message> {
  update: Update<Message, unknown>;
  stored: Loaded<Message>;
  queued: Queued<Message>[];
}

/** The result of a failed poll. `rejection` is set for a lasting error such as a 401, but not for a network outage. */
export interface Failure {
  rejection?: Error;
}

interface Timing {
  /** How long the route may wait for a change before it responds to the poll. */
  waitMs: number;
  /** The timestamp from which `interrupt` may abort this poll, so that a new poll can begin. */
  givesWayAt: number;
}

export class Log<Message extends UIMessage> {
  queued: Queued<Message>[];
  /**
   * The IDs of all messages that the page has loaded or shown. They are sent to `turn`, which uses them to prevent a
   * stale page from rewinding messages that its user never saw.
   */
  readonly seen = new Set<string>();
  /**
   * The random token that identifies which request produced the last reply, and so which tab runs the reply's tools.
   * The route reports the token only if the reply contains tool calls.
   */
  requester?: string;
  /** How long the route waits for a change during a long poll. Absent if the route does not offer long polls. */
  waitSeconds?: number;
  /** Makes the next poll load the chat's messages, even if the chat's version has not changed. */
  needsLoad = false;
  /**
   * A counter that `outdate` increments to invalidate the poll in flight. If the counter changes during a poll, that
   * poll's result must be ignored.
   */
  generation = 0;
  /**
   * An ID that changes when the server is restored from a backup. A restored server reuses version numbers, so two
   * versions are comparable only if this ID is the same.
   */
  private history?: string;
  private newestPoll = { connection: new AbortController(), givesWayAt: 0 };

  /** @param page Returns the messages that the page shows, and the IDs of sent messages not yet known to be stored. */
  constructor(
    public stored: Loaded<Message>,
    private readonly routes: Routes,
    private readonly page: () => { messages: Message[]; sent: string[] },
  ) {
    this.queued = ("queued" in stored && stored.queued) || [];
    this.history = stored.history;
    this.see(messagesOf(stored));
  }

  get transcript(): Message[] {
    return transcriptOf(this.stored);
  }

  /** The messages of all loaded branches, and the queued messages. */
  get allMessages(): Message[] {
    return [...messagesOf(this.stored), ...this.queued.map(({ message }) => message)];
  }

  see(messages: { id?: string }[]): void {
    for (const id of idsOf(messages)) this.seen.add(id);
  }

  /**
   * Records that the chat exists. An erased chat has the version 0, like one that has not begun. So a page that still
   * has that version would miss an erasure, unless its next poll loads the chat.
   */
  expectChat(): void {
    this.needsLoad ||= this.stored.version === 0;
  }

  /** Removes the IDs of all other messages from `seen`. */
  forgetAllBut(messages: Message[]): void {
    const kept = new Set(idsOf(messages));
    for (const id of this.seen) if (!kept.has(id)) this.seen.delete(id);
  }

  /**
   * Asks the route for changes to the chat.
   *
   * @param flags With `streaming`, the route does not load the messages while a reply is running, and reports only that
   *   reply's progress.
   */
  poll(flags: { streaming?: "" } = {}): Promise<PollResult<Message> | Failure> {
    return this.request(flags, { waitMs: 0, givesWayAt: Date.now() + SLOW_MS });
  }

  /** Sends a long poll: the route responds only once the chat changes or `waitSeconds` have passed. */
  longPoll(): Promise<PollResult<Message> | Failure> {
    return this.request({ wait: "" }, { waitMs: 1000 * this.waitSeconds!, givesWayAt: 0 });
  }

  private async request(flags: Query, { waitMs, givesWayAt }: Timing): Promise<PollResult<Message> | Failure> {
    const { stored, queued } = this;
    const query = { ...flags, ...this.position() };
    const connection = new AbortController();
    this.newestPoll = { connection, givesWayAt };
    try {
      const send = hedged(waitMs + SLOW_MS, (signal) => this.routes.request(query, { signal }));
      const update = await jsonWithin<Update<Message, Loaded<Message>>>(waitMs + REQUEST_MAX_MS, send, connection);
      const loaded = update.stored ? join(update.stored, update.kept ?? [], stored) : stored;
      return { update, stored: loaded, queued: update.queued ?? queued };
    } catch (error) {
      // Invalid JSON counts as a rejection, because it usually means that the poll was redirected to a login page.
      const isRejected = isRejection(Object(error).statusCode) || error instanceof SyntaxError;
      return isRejected ? { rejection: error as Error } : {};
    }
  }

  /** Discards the current poll if it is a long poll or has been slow, so that a new one can begin. */
  interrupt(): void {
    if (Date.now() >= this.newestPoll.givesWayAt) this.outdate();
  }

  /**
   * Aborts the poll in flight, and invalidates its result. The tab calls this method when it sends a message or loads
   * older messages, because a poll that began earlier may not reflect the change.
   */
  outdate(): void {
    this.generation++;
    this.newestPoll.connection.abort();
  }

  adopt({ update, stored, queued }: PollResult<Message>): void {
    this.stored = stored;
    this.queued = queued;
    this.waitSeconds = update.wait_seconds;
    if (update.stored === undefined) return;
    this.see(messagesOf(stored));
    this.history = update.history;
    this.requester = update.requester;
    this.needsLoad = false;
  }

  /** Loads the next batch of older messages, and returns them. Later polls watch these messages for changes too. */
  async loadOlder(): Promise<Message[]> {
    const asked = this.stored;
    const before = cursorOf(asked);
    if (before === undefined) return [];
    const send = (signal: AbortSignal) => this.routes.request({ before, version: asked.version }, { signal });
    const { older } = await jsonWithin<{ older?: History<Message> }>(REQUEST_MAX_MS, send);
    if (older === undefined || older.cursor === before)
      throw new Error("`serveChat` cannot load older messages: update it, and let its `load` pass on the range");
    if (cursorOf(this.stored) !== before) return [];

    const { cursor, ...newer } = this.stored as History<Message>;
    const messages = without(older.messages, newer.messages);
    // If a poll updated the chat while the older messages were being fetched, make the next poll reload all messages.
    // One of the older messages may have been redacted in the meantime.
    this.needsLoad ||= this.stored !== asked;
    this.stored = {
      ...newer,
      messages: [...messages, ...newer.messages],
      details: { ...older.details, ...newer.details },
      ...(older.cursor !== undefined && { cursor: older.cursor }),
    };
    this.see(messages);
    this.outdate();
    return messages;
  }

  /** Returns the query parameters of a poll, which describe what the page has already loaded. See `protocol.ts`. */
  private position(): Query {
    const { stored } = this;
    const { messages, sent } = this.page();
    const loaded = messagesOf(stored).map(({ id }) => id);
    const shown = idsOf(messages);
    return {
      unloaded: [...new Set([...shown.slice(commonEnd(shown, loaded)), ...sent])].slice(-LOOKUPS_MAX),
      have: offer(stored, commonEnd(loaded, shown)),
      queued: numbersOf(this.queued),
      from: cursorOf(stored) ?? (loaded.length > 0 ? 1 : undefined),
      history: this.history ?? "",
      version: this.needsLoad ? "" : stored.version,
    };
  }
}

/** Returns the position in `ids` just after the last ID that also occurs in `others`. */
function commonEnd(ids: string[], others: string[]): number {
  const known = new Set(others);
  return ids.map((id) => known.has(id)).lastIndexOf(true) + 1;
}
