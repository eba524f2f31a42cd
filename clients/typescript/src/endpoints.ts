// The state of a client, and the methods that wrap the HTTP API's routes for conversations.

import { withDefaults } from "./data/defaults.js";
import { conversationId, Id } from "./data/ids.js";
import { hasResult, withMetadata } from "./data/metadata.js";
import { rejectNarrowing } from "./data/options.js";
import { Recent } from "./data/recent.js";
import { dueTurn } from "./due-turn.js";
import { follow } from "./follow.js";
import { unlessAborted } from "./http/abort.js";
import { variable, withoutPassword } from "./http/foreign.js";
import { withUrls } from "./http/links.js";
import { isEmptyClaim, Scope, sign, TOKEN_OPTIONS, TokenOptions } from "./http/token.js";
import { Credential, eventPath, Http, isRefused, OUTLASTS_OUTAGE, path, randomId } from "./http/transport.js";
import { listingPath, onlyOwned, watchConversations, WatchConversationsOptions } from "./listing.js";
import { readFor } from "./model-call/room.js";
import type {
  Appended,
  AppendOptions,
  Conversation,
  ConversationPage,
  Edited,
  EditOptions,
  EventPage,
  EventsOptions,
  FollowOptions,
  Format,
  Frame,
  ListedConversation,
  ListOptions,
  LogEvent,
  Metadata,
  NewEvent,
  NextRequest,
  Patched,
  PutOptions,
  Queued,
  QueueOptions,
  Redaction,
  RequestOptions,
  RewindOptions,
  Rewound,
  SearchDamage,
  Switched,
  SwitchOptions,
  Synced,
  SyncOptions,
  Window,
  WindowOptions,
} from "./types.js";

const PAGE_MAX = 1_000;

export interface WithFormat {
  /**
   * The provider format, such as `openai-chat`. `sync` requires it, as the format of your messages. `window` returns a
   * request in this format, or the messages in Fastpaca's stored form if you omit it.
   */
  format: Format;
}

function nodeUrls(given: string | readonly string[]): string[] {
  const listed = (typeof given === "string" ? given.split(",") : given).map((url) => url.trim()).filter(Boolean);
  // Accept relative URLs for browsers: a path on the page's own origin, or "" for the origin itself.
  if (listed.length === 0 && given !== "") throw new TypeError("the list of URLs is empty");
  const wrong = listed.find((url) => !/^(https?:\/\/|\/)/i.test(url));
  if (wrong) throw new TypeError(`"${withoutPassword(wrong)}" must begin with http:// or https://`);
  return given === "" ? [""] : listed.map((url) => url.replace(/\/+$/, ""));
}

function rangeIn(options: object): object {
  const { from_seq, to_seq, fromSeq, toSeq } = Object(options);
  return { from_seq, to_seq, fromSeq, toSeq };
}

export class Endpoints {
  /** The URL of the first node in `urls`. */
  readonly url: string;
  /** The URLs of the nodes that this client sends requests to. */
  readonly urls: readonly string[];
  /** @internal */
  readonly http: Http;
  /**
   * @internal The background jobs, such as replies and summaries, that `close` waits for. The promises never reject.
   */
  readonly jobs = new Map<string, Promise<unknown>>();
  /** @internal The functions that stop this client's calls of `work`. */
  readonly onClose = new Set<() => void>();
  /** @internal The pairs of a conversation ID and a handle's settings that `warnOfIgnored` has already checked. */
  readonly checked = new Set<string>();
  /** @internal */
  readonly recent = new Recent();
  readonly #key?: Credential;
  readonly #keyName?: string;

  /**
   * @param url The URL of one node, or a list of them. The default is `FASTPACA_URL`, or else `http://localhost:4000`.
   * @param key The API key, `FASTPACA_API_KEY` by default. In a browser, pass a function that fetches a token.
   * @param options.keyName The key's name in the server's keys file. Only `token` needs it.
   * @param options.publicUrl The server's address in links to files, if browsers cannot reach `url`.
   */
  constructor(
    url?: string | readonly string[],
    key?: Credential,
    {
      keyName,
      publicUrl,
      ...unknown
    }: {
      /**
       * The name under which the API key is listed in the server's keys file. It is needed only to sign browser tokens.
       * There is no default, so `token` throws a `TypeError` without it.
       */
      keyName?: string;
      /**
       * The base URL for links to files. Set it if browsers reach the server at a different address than this client
       * does. The default is the URL of the node that the client currently uses.
       */
      publicUrl?: string;
    } = {},
  ) {
    const urls = nodeUrls(url ?? variable("FASTPACA_URL") ?? "http://localhost:4000");
    this.url = urls[0];
    this.urls = urls;
    // Use the first key in `FASTPACA_API_KEY`. The server reads the same variable as a comma-separated list of keys.
    this.#key = key ?? variable("FASTPACA_API_KEY")?.split(",")[0].trim();
    this.#keyName = keyName;
    this.http = new Http(urls, this.#key, publicUrl && nodeUrls(publicUrl)[0]);
    this.http.warnOfUnknown("new Fastpaca", unknown);
  }

  /** Creates a conversation, or changes its settings. To drop keys of its metadata, pass `if_version`. */
  async put(conversation: Id, settings: PutOptions = {}): Promise<Conversation> {
    return this.http.json("PUT", path(conversation), settings);
  }

  /**
   * Creates a conversation unless it exists, and returns it either way. An existing conversation keeps its settings and
   * metadata.
   */
  async create(conversation: Id, settings: Omit<PutOptions, "if_version"> = {}): Promise<Conversation> {
    // A fork inherits its settings.
    const body = settings.fork_of ? settings : withDefaults(settings);
    return this.http
      .json<Conversation>("PUT", path(conversation), body, { headers: { "if-none-match": "*" } })
      .catch((error) => (isRefused(error, "precondition_failed") ? this.get(conversation) : Promise.reject(error)));
  }

  /** Returns a conversation's settings and state. Throws `not_found` if it does not exist. */
  async get(conversation: Id): Promise<Conversation> {
    rejectNarrowing(arguments[1]);
    return this.http.json("GET", path(conversation));
  }

  /** Yields all conversations that match the filters, fetching further pages as needed. */
  async *conversations(options: ListOptions = {}): AsyncGenerator<ListedConversation> {
    for await (const page of this.conversationPages(options))
      for (const conversation of page.conversations) yield conversation;
  }

  /**
   * Searches for conversations whose messages or metadata contain every word of `q`. Returns the 20 most recently
   * changed by default, with a `next_cursor` for more.
   */
  async search(
    q: string,
    { limit = 20, ...filters }: Omit<ListOptions, "q"> = {},
  ): Promise<Required<ConversationPage> & SearchDamage & { has_more: boolean }> {
    let found: Required<ConversationPage> & SearchDamage = { conversations: [], next_cursor: null, trimmed: false };
    for await (const { conversations, next_cursor, trimmed = false, damaged } of this.conversationPages({
      order: "updated",
      ...filters,
      q,
      limit,
    })) {
      found = {
        conversations: found.conversations.concat(conversations),
        next_cursor,
        trimmed: found.trimmed || trimmed,
        ...((found.damaged || damaged) && { damaged: true }),
      };
    }
    return { ...found, has_more: found.next_cursor !== null };
  }

  private async *conversationPages({
    max_results,
    limit: given,
    cursor,
    ...filters
  }: ListOptions): AsyncGenerator<ConversationPage & SearchDamage> {
    for (let limit = max_results ?? given ?? Infinity; limit > 0;) {
      const page = await this.conversationPage({ ...filters, cursor, limit: Math.min(limit, PAGE_MAX) });
      yield page;
      if (page.next_cursor === null) return;
      cursor = page.next_cursor;
      limit -= page.conversations.length;
    }
  }

  /**
   * Returns one page of matching conversations, at most 100 by default. Pass its `next_cursor` as `cursor` for the next
   * page.
   */
  async conversationPage(options: Omit<ListOptions, "max_results"> = {}): Promise<ConversationPage> {
    return onlyOwned(await this.http.json("GET", listingPath(options)), options);
  }

  /**
   * Yields the first page of matching conversations, and yields it again whenever it changes. After the first page, or with
   * `onConnection`, it keeps retrying through outages. Throws `invalid_request` unless you filter by `queue` or by an indexed metadata key.
   *
   * ```ts
   * for await (const page of fp.watchConversations({ metadata: { user }, signal })) render(page.conversations);
   * ```
   */
  watchConversations(options: WatchConversationsOptions): AsyncGenerator<ConversationPage> {
    return watchConversations(this.http, options);
  }

  /**
   * Merges keys into a conversation's metadata. A `null` value removes its key. Pass `touch: false` to keep the
   * conversation's position in lists that are sorted by the last change.
   */
  async patchMetadata(
    conversation: Id,
    metadata: Metadata,
    options: {
      /**
       * Whether the change sets `updated_at`, which moves the conversation to the top of lists in the order `updated`,
       * and restarts `expires_in_seconds`. The default is `true`.
       */
      touch?: boolean;
      /** Throws `conflict` unless the conversation is at this version. Not checked by default. */
      if_version?: number;
    } = {},
  ): Promise<{ version: number; metadata: Metadata }> {
    return this.http.json("PATCH", path(conversation, "/metadata", options), { metadata });
  }

  /** Merges keys into the metadata of the message with this seq or ID. A `null` value removes its key. */
  async patchEvent(conversation: Id, event: number | string, metadata: Metadata): Promise<Patched> {
    rejectNarrowing(arguments[3]);
    return this.http.json("PATCH", eventPath(conversation, event, "/metadata"), { metadata });
  }

  /**
   * Appends one message or a list of messages, in your SDK's format, exactly once. If `options` is a string, it is used
   * as the idempotency key.
   */
  append(conversation: Id, event: NewEvent | object | object[], options?: string | AppendOptions): Promise<Appended>;
  append(conversation: Id, event: NewEvent | object | object[], options: QueueOptions): Promise<Appended | Queued>;
  async append(
    conversation: Id,
    event: NewEvent | object | object[],
    options: string | AppendOptions | QueueOptions = {},
  ): Promise<Appended | Queued> {
    const {
      idempotency_key = randomId(),
      pin,
      usage,
      receipt,
      signal,
      ...rest
    }: AppendOptions | QueueOptions = typeof options === "string" ? { idempotency_key: options } : options;
    if ("replace" in rest) throw new TypeError("the option `replace` was removed. Use `sync`, `edit` or `rewind_to`.");
    const events = withMetadata(Array.isArray(event) ? event : [event], { pin, usage, receipt });
    const body = Array.isArray(event) ? { events } : { event: events[0] };
    const patience = events.some(hasResult) ? OUTLASTS_OUTAGE : undefined;
    const url = path(conversation, "/events");
    const turn = dueTurn(conversation);
    const request = { ...rest, ...(turn?.isBetweenReplies && turn.conditionFor(rest)), ...body, idempotency_key };
    const sent = this.http.json<Appended | Queued>("POST", url, request, { patience, signal });
    const appended = await unlessAborted(sent, signal);
    turn?.noteWrite(appended);
    return appended;
  }

  /**
   * Stores a list of messages that you hold, so that the transcript ends with that list. Unlike `Chat.sync`, it uploads
   * the whole list each time.
   */
  async sync(conversation: Id, messages: readonly object[], options: SyncOptions & WithFormat): Promise<Synced> {
    const { idempotency_key = randomId(), signal, ...rest } = options;
    const patience = hasResult(messages.at(-1)) ? OUTLASTS_OUTAGE : undefined;
    const body = { ...rest, messages, idempotency_key };
    return unlessAborted(this.http.json("POST", path(conversation, "/sync"), body, { patience, signal }), signal);
  }

  /** Yields the events from `fromSeq` to `toSeq` inclusive, by default all, fetching further pages as needed. */
  async *events<Event = LogEvent>(
    conversation: Id,
    fromSeq = 1,
    toSeq?: number,
    query: EventsOptions = {},
  ): AsyncGenerator<Event> {
    for await (const page of this.eventPages<Event>(conversation, fromSeq, toSeq, query))
      for (const event of page.events) yield event;
  }

  /** @internal */
  async *eventPages<Event>(
    conversation: Id,
    fromSeq: number,
    toSeq: number | undefined,
    query: EventsOptions,
  ): AsyncGenerator<EventPage<Event>> {
    // The range comes from the arguments, and would overwrite one in `query`.
    for (const misplaced of [fromSeq, toSeq, rangeIn(query)]) rejectNarrowing(misplaced);
    const order = query.order ?? (query.q ? "desc" : undefined);
    let left = query.limit ?? Infinity;
    // Omit the default `from_seq`, because the server does not accept `from_seq` together with `id` or `after`.
    const from_seq = fromSeq === 1 ? undefined : fromSeq;
    let range: object = { from_seq, to_seq: toSeq };
    if (fromSeq > (toSeq ?? Infinity)) return;
    while (left > 0) {
      const url = path(conversation, "/events", { ...query, ...range, order, limit: Math.min(left, PAGE_MAX) });
      const page = await this.http.json<EventPage<Event>>("GET", url, undefined, { waitMs: 1000 * (query.wait ?? 0) });
      yield query.media === "link"
        ? { ...page, events: page.events.map((event) => withUrls(event, this.http.filesUrl)) }
        : page;
      if (!page.has_more || page.next_cursor === null) return;
      // Continue from the cursor, which replaces the starting bound. Keep only the bound at which the read ends.
      range = { after: undefined, cursor: page.next_cursor, ...(order === "desc" ? { from_seq } : { to_seq: toSeq }) };
      left -= page.events.length;
    }
  }

  /**
   * Reads the messages that fit the model's context: as a provider's request with `format`, and otherwise in their
   * stored form.
   */
  window(conversation: Id, query: RequestOptions & WithFormat): Promise<NextRequest>;
  window(conversation: Id, query?: WindowOptions): Promise<Window>;
  async window(conversation: Id, query: RequestOptions = {}): Promise<Window | NextRequest> {
    const window = await readFor<Window | NextRequest>(this.http, conversationId(conversation), "/window", query);
    if (window.omitted && !query.explain) {
      this.http.warnOnce("a window left out or changed parts of messages. Read it with explain=true to see which.");
    }
    if (window.truncation) {
      const context = `its context seems to have only ${window.truncation.context_tokens} tokens`;
      this.http.warnOnce(`the model's server cuts requests silently: ${context}. Raise it, or lower context_tokens.`);
    }
    if (window.unread_reasoning_tokens) {
      const advice = 'If so, pass old_reasoning: "dropped", and that reasoning takes no room in the window.';
      this.http.warnOnce(`the billed input suggests that the model does not read its old reasoning. ${advice}`);
    }
    return window;
  }

  /**
   * Takes all events after `toSeq` out of the transcript, but keeps them in the log. A negative `toSeq` counts from the
   * end: -2 rewinds the newest two events.
   */
  async rewind(conversation: Id, toSeq: number, options: RewindOptions = {}): Promise<Rewound> {
    rejectNarrowing(rangeIn(options));
    const { idempotency_key = randomId(), ...rest } = options;
    return this.http.json("POST", path(conversation, "/rewind"), { ...rest, to_seq: toSeq, idempotency_key });
  }

  /** Switches the transcript to the branch that contains this event. */
  async switch(conversation: Id, toSeq: number, options: SwitchOptions = {}): Promise<Switched> {
    rejectNarrowing(rangeIn(options));
    return this.http.json("POST", path(conversation, "/switch"), { ...options, to_seq: toSeq });
  }

  /** Replaces one message, named by its seq or its ID. Later messages stay in the transcript, but get new seqs. */
  async edit(conversation: Id, event: number | string, message: object, options: EditOptions = {}): Promise<Edited> {
    const { idempotency_key = randomId(), ...rest } = options;
    return this.http.json("PUT", eventPath(conversation, event), {
      ...rest,
      event: message,
      idempotency_key,
    });
  }

  /**
   * Takes one message out of the transcript, named by its seq or its ID. A tool call and its results are removed
   * together.
   */
  async remove(
    conversation: Id,
    event: number | string,
    options: {
      /** Throws `conflict` unless the conversation is at this version. Not checked by default. */
      if_version?: number;
    } = {},
  ): Promise<{ version: number }> {
    rejectNarrowing(rangeIn(options));
    const { seq } =
      typeof event === "number"
        ? { seq: event }
        : await this.http.json<LogEvent>("GET", eventPath(conversation, event));
    return this.http.json("POST", path(conversation, "/compact"), {
      ...options,
      from_seq: seq,
      to_seq: seq,
      replacement: [],
      whole_rounds: true,
    });
  }

  /** Creates the conversation `id` as a copy of the first `atSeq` events of `conversation`, by default all events. */
  async fork(conversation: Id, id: Id, atSeq?: number): Promise<Conversation> {
    rejectNarrowing(arguments[3] ?? atSeq);
    const target = conversationId(id);
    const at_seq = atSeq ?? (await this.get(conversation)).last_seq;
    return this.put(target, { fork_of: { id: conversationId(conversation), at_seq } });
  }

  /**
   * Yields a frame for each change after the version `cursor`, or from now on by default. Reconnects automatically, and
   * ends when the conversation is deleted or erased. After a `gap` or `reset` frame, read the log again.
   */
  follow(conversation: Id, cursor?: number, options: FollowOptions = {}): AsyncGenerator<Frame> {
    return follow(this.http, conversationId(conversation), cursor, options);
  }

  /** Permanently erases the content of one message, named by its seq or its ID. A placeholder keeps its position. */
  async redact(conversation: Id, event: number | string): Promise<Redaction> {
    rejectNarrowing(arguments[2]);
    this.recent.forget(conversationId(conversation));
    return this.http.json("DELETE", eventPath(conversation, event));
  }

  /** Marks a conversation as deleted, which makes it read-only but keeps its data. Use `erase` to remove the data. */
  async delete(conversation: Id): Promise<void> {
    rejectNarrowing(arguments[1]);
    await this.http.json("DELETE", path(conversation));
  }

  /**
   * Permanently erases the conversation. It becomes unreadable immediately, and its data is deleted from disk in the
   * background. Returns the number that identifies this erasure.
   */
  async erase(conversation: Id): Promise<{ erasure: number }> {
    rejectNarrowing(arguments[1]);
    this.recent.forget(conversationId(conversation));
    return this.http.json("DELETE", path(conversation, "", { erase: true }));
  }

  /**
   * Signs a token with which a browser can read one conversation, or all whose IDs have a prefix. Rate limits apply to
   * each `user`.
   */
  async token(user: string, options: TokenOptions & Scope): Promise<string> {
    if (typeof this.#key !== "string" || this.#keyName === undefined) {
      throw new TypeError("a token needs a key of the server's keys file: new Fastpaca(url, secret, { keyName })");
    }
    const unknown = Object.entries(options).filter(([name]) => !TOKEN_OPTIONS.includes(name));
    this.http.warnOfUnknown("token", Object.fromEntries(unknown));
    if (isEmptyClaim(options, "at_version"))
      throw new TypeError("`at_version` has no value, so the token would show messages that were not shared");
    if (isEmptyClaim(options, "fingerprint"))
      this.http.warnOnce(
        "token got no value for fingerprint. After a restore, it may show messages that were not shared.",
      );
    return sign(this.#keyName, this.#key, user, options);
  }

  /** Stops `work`, and waits for this client's background jobs, such as replies and summaries. */
  async close(): Promise<void> {
    for (const stop of this.onClose) stop();
    while (this.jobs.size > 0) await Promise.all(this.jobs.values());
  }

  /** @internal */
  track(name: string, job: Promise<unknown>): void {
    const forget = () => this.jobs.delete(name);
    this.jobs.set(name, job.then(forget, forget));
  }
}
