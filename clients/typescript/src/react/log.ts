// The tab's copy of the log: its newest load, and the polls that ask the route for a newer one.

import type { UIMessage } from "ai";

import type { History } from "../ai-sdk/page.js";
import { join, offer } from "./delta.js";
import { cursorOf, Loaded, messagesOf, numbersOf, Queued, transcriptOf, Update } from "./protocol.js";
import { hedged, isRejection, jsonWithin, Query, Routes } from "./routes.js";

const REQUEST_MAX_MS = 60_000;
/** A poll that has taken longer may hang, so it gives way when something happens. */
const SLOW_MS = 4_000;
/** Their IDs must fit into a URL. */
const LOOKUPS_MAX = 50;

/** The log as a poll has found it. `stored` and `queued` are whole, whatever the route has omitted. */
export interface PollResult<Message> {
  update: Update<Message, unknown>;
  stored: Loaded<Message>;
  queued: Queued<Message>[];
}

/** A poll has failed. Without a `rejection`, that is an outage, which the next polls wait out. */
export interface Failure {
  rejection?: Error;
  /** The tab itself has ended the poll, which says nothing about the network. */
  wasInterrupted?: boolean;
}

interface Poll {
  /** Lets the route wait for a change. */
  waits?: boolean;
  /** Only the progress of an open reply matters. */
  isStreaming?: boolean;
}

export class Log<Message extends UIMessage> {
  queued: Queued<Message>[];
  /** The IDs of all messages that the page has shown. `turn` rewinds no others. */
  readonly seen = new Set<string>();
  /** The token of the request that has begun the last message, if the route knows it. */
  requester?: string;
  /** Set if the route lets polls wait. */
  waitSeconds?: number;
  /** Makes the next poll load the chat, even if its version is the same. */
  needsLoad = false;
  /** Counts the tab's own changes. A reading that one of them has overtaken is outdated. */
  changes = 0;
  /** A restore gives the server a new history, in which the same versions recur. */
  private history?: string;
  private polling?: { connection: AbortController; givesWayAt: number };

  /** @param page Returns the page's messages, and the IDs of any others that it has sent. */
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

  /** Those of all branches, and of the queue. */
  get allMessages(): Message[] {
    return [...messagesOf(this.stored), ...this.queued.map(({ message }) => message)];
  }

  see(messages: { id?: string }[]): void {
    for (const { id } of messages) if (id) this.seen.add(id);
  }

  async poll({ waits, isStreaming }: Poll): Promise<PollResult<Message> | Failure> {
    const { stored, queued } = this;
    const query = { wait: waits ? "" : undefined, streaming: isStreaming ? "" : undefined, ...this.position() };
    const connection = new AbortController();
    this.polling = { connection, givesWayAt: waits ? 0 : Date.now() + SLOW_MS };
    try {
      const waitMs = waits ? 1000 * this.waitSeconds! : 0;
      const send = hedged(waitMs + SLOW_MS, (signal) => this.routes.request(query, { signal }));
      const update = await jsonWithin<Update<Message, Loaded<Message>>>(waitMs + REQUEST_MAX_MS, send, connection);
      const loaded = update.stored && join(update.stored, update.kept ?? [], stored);
      return { update, stored: loaded ?? stored, queued: update.queued ?? queued };
    } catch (error) {
      // A redirect to a login page ends with a response that is no JSON.
      const isRejected = isRejection(Object(error).statusCode) || error instanceof SyntaxError;
      return isRejected ? { rejection: error as Error } : { wasInterrupted: Object(error).name === "AbortError" };
    } finally {
      this.polling = undefined;
    }
  }

  /** Ends a poll that waits or may hang, so that a new one can begin. */
  interrupt(): void {
    if (this.polling && Date.now() >= this.polling.givesWayAt) this.polling.connection.abort();
  }

  /** The tab is about to change the chat, or has just done so. */
  outdate(): void {
    this.changes++;
    this.polling?.connection.abort();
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

  /** Extends the load, and returns the messages that it has gained. Later loads then cover them too. */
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
    const messages = older.messages.filter(({ id }) => !id || !newer.messages.some((other) => other.id === id));
    // The newer load may reflect a redaction that the older messages do not.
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

  /** What the page has, for the route. */
  private position(): Query {
    const { stored } = this;
    const { messages, sent } = this.page();
    const loaded = messagesOf(stored).map(({ id }) => id);
    const shown = messages.flatMap(({ id }) => id || []);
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

/** The position in `ids` after the last one that `others` has too. */
function commonEnd(ids: string[], others: string[]): number {
  const known = new Set(others);
  return ids.map((id) => known.has(id)).lastIndexOf(true) + 1;
}
