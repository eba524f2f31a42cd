// Runs a handler for each conversation whose reply is due. The server keeps all state.
//
// A worker has one listing open, and only while it has room for another turn. It takes random rows of the oldest page,
// because workers that all took the first row would mostly lose the race for it.

import { rejectUnknown } from "./data/options.js";
import { DueTurn, handlersContext } from "./due-turn.js";
import { Http, isRefused, path, randomId, sleep } from "./http/transport.js";
import { listingPath, readIfChanged, WAIT_SECONDS } from "./listing.js";
import type { ConversationPage, ListedConversation, ListOptions, MetadataFilter } from "./types.js";

/** The pause between two listings that cannot wait for a change. */
const POLL_MS = 1_000;
/** The shortest silence after which the server abandons a reply. */
const IDLE_SECONDS_MIN = 5;
/** The errors which mean that another worker has the turn, or that the user has ended it. */
const LOST_RACE = [
  "moved_on",
  "replying",
  "conflict",
  "taken_over",
  "reply_ended",
  "erased",
  "tombstoned",
  "not_found",
];

export interface WorkOptions {
  /** Takes only conversations whose ID begins with this string. By default, any ID matches. */
  prefix?: string | undefined;
  /** Takes only conversations with these metadata values. By default, any metadata matches. */
  metadata?: MetadataFilter | undefined;
  /** How many handlers run at once, at most. The default is 10. */
  concurrency?: number | undefined;
  /** The `attempts` of the handler's replies. The default is 3. */
  attempts?: number | undefined;
  /**
   * The `tool_seconds` of the handler's replies. Set it if the handler runs tools between two replies. By default, a
   * turn whose reply ends with tool calls waits for a human.
   */
  tool_seconds?: number | undefined;
  /** Aborting this signal ends the work, as on `SIGTERM`. By default, it continues until the client is closed. */
  signal?: AbortSignal | undefined;
}

/** Answers a conversation whose reply is due. */
export type WorkHandler = (due: ListedConversation) => unknown;

/** @internal */
export class Worker {
  private readonly context = handlersContext();
  private readonly query: ListOptions;
  private readonly concurrency: number;
  private readonly options: DueTurn["options"];
  /** The handlers that run, by `attemptOf`. `done` never rejects. */
  private readonly running = new Map<string, { row: ListedConversation; turn: DueTurn; done: Promise<void> }>();
  private readonly stopped = new AbortController();
  private onRoom = () => {};

  constructor(
    private readonly http: Http,
    private readonly handler: WorkHandler,
    given: WorkOptions,
  ) {
    rejectUnknown(given, ["prefix", "metadata", "concurrency", "attempts", "tool_seconds", "signal"]);
    const { prefix, metadata, concurrency = 10, attempts = 3, tool_seconds } = given;
    // Check the limits now, since a worker whose begins are rejected could not even count a loss.
    const isWithin = (value: number, least: number, most: number) => least <= value && value <= most;
    if (!(concurrency >= 1 && isWithin(attempts, 1, 20) && isWithin(tool_seconds ?? 5, 5, 3_600)))
      throw new RangeError("`concurrency` must be at least 1, `attempts` 1 to 20, and `tool_seconds` 5 to 3,600");
    this.query = { prefix, metadata, queue: "due", order: "oldest" };
    // Reject an invalid filter here, because the errors of a listing are retried.
    listingPath(this.query);
    this.concurrency = concurrency;
    this.options = { attempts, tool_seconds };
  }

  readonly stop = (): void => {
    this.stopped.abort();
    this.onRoom();
  };

  /** Takes turns until it is stopped, and then waits for the running ones. */
  async run(): Promise<void> {
    try {
      while (!this.stopped.signal.aborted) {
        if (this.room < 1) await new Promise<void>((resolve) => (this.onRoom = resolve));
        else this.takeSome(await this.awaitRows());
      }
    } finally {
      await Promise.all([...this.running.values()].map(({ done }) => done));
    }
  }

  private get room(): number {
    return this.concurrency - this.running.size;
  }

  private takeSome(rows: ListedConversation[]): void {
    while (rows.length > 0 && this.room >= 1 && !this.stopped.signal.aborted) {
      const [row] = rows.splice(Math.floor(Math.random() * rows.length), 1);
      const attempt = attemptOf(row);
      const turn = new DueTurn(row.id, this.options, row.version);
      const done = this.take(row, turn).finally(() => {
        this.running.delete(attempt);
        this.onRoom();
      });
      this.running.set(attempt, { row, turn, done });
    }
  }

  /** Waits for due conversations. Returns no rows once the worker is stopped. */
  private async awaitRows(): Promise<ListedConversation[]> {
    const { http } = this;
    const { signal } = this.stopped;
    let etag: string | null = null;
    for (let failures = 0; !signal.aborted;) {
      const { node } = http;
      try {
        const listed = await this.list(etag);
        if (listed.rows.length > 0) return listed.rows;
        etag = listed.etag;
        failures = 0;
        if (etag === null) await sleep(POLL_MS, signal);
      } catch (error) {
        if (signal.aborted) break;
        if (!http.mayRetry(error)) throw error;
        if (++failures % http.attemptsMax === 0)
          console.warn("fastpaca: the due conversations could not be listed, and are being retried:", error);
        etag = null;
        await sleep(http.failOver(node, failures, error), signal);
      }
    }
    return [];
  }

  /** Returns the first rows that this worker is not running, and the ETag with which to wait for a change. */
  private async list(known: string | null): Promise<{ rows: ListedConversation[]; etag: string | null }> {
    const { http, query } = this;
    const { signal } = this.stopped;
    const wait = known === null ? 0 : WAIT_SECONDS;
    // A handler's own writes change the version of its turn, which stays due until the reply begins. Look before
    // listing, since a reply may begin while the response is on its way.
    const preparing = [...this.running.values()].filter(({ turn }) => !turn.hasBegun);
    const first = await readIfChanged(http, listingPath({ ...query, wait }), known, wait, signal);
    if (first.page === undefined) return { rows: [], etag: null };
    // A wait notices only changes of the first page, which the conversations of other tenants can leave empty.
    const etag = first.page.next_cursor === null ? first.etag : null;
    for (let page = first.page; ;) {
      const unknown = page.conversations.filter((row) => !this.running.has(attemptOf(row)));
      const rows = unknown.filter(
        ({ id, losses }) => !preparing.some(({ row }) => row.id === id && row.losses === losses),
      );
      // If a preparing handler is outdated and ends, the page does not change. So poll instead of waiting.
      const mayWait = rows.length === unknown.length;
      if (rows.length > 0 || page.next_cursor === null) return { rows, etag: mayWait ? etag : null };
      const next = listingPath({ ...query, cursor: page.next_cursor });
      page = await http.json<ConversationPage>("GET", next, undefined, { signal });
    }
  }

  private async take(row: ListedConversation, turn: DueTurn): Promise<void> {
    const { id, losses = 0 } = row;
    try {
      await this.context.run(turn, () => this.handler(row));
    } catch (error) {
      if (!isRefused(error, ...LOST_RACE)) console.warn(`fastpaca: the handler for ${id} failed:`, error);
    }
    await Promise.all(turn.replies);
    if (turn.hasBegun) return;
    await this.countLoss(turn, losses).catch(async (error) => {
      if (isRefused(error, ...LOST_RACE)) return;
      console.warn(`fastpaca: the turn in ${id} could not be given up:`, error);
      await sleep(POLL_MS);
    });
  }

  /**
   * Counts a loss if the turn is still due, or workers would run a broken handler forever. It begins a reply and leaves
   * it silent, so that the server abandons the reply after a few seconds.
   */
  private async countLoss({ id, version, options }: DueTurn, listedLosses: number): Promise<void> {
    const { queue, losses = 0 } = await this.http.json<Partial<ListedConversation>>("GET", path(id, "/queue"));
    if (queue !== "due" || losses !== listedLosses) return;
    const begin = { format: "json", idle_seconds: IDLE_SECONDS_MIN, if_transcript: version, ...options };
    await this.http.json("PUT", path(id, `/replies/${randomId()}`), begin);
    console.warn(`fastpaca: the handler for ${id} began no reply. That counts as one of the turn's attempts.`);
  }
}

/** Identifies one attempt at a turn. A handler that hangs must not keep its worker from the turn's next attempt. */
function attemptOf({ id, version, losses = 0 }: ListedConversation): string {
  return `${version} ${losses} ${id}`;
}
