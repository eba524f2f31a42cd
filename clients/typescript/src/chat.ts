// Defines `Chat`, the handle for one conversation. The handle remembers the format, settings and summariser.

import { withDefaults, withExpiryOf } from "./data/defaults.js";
import { conversationId, Id } from "./data/ids.js";
import { digest } from "./data/json.js";
import { messagesIn, withMessages } from "./data/messages.js";
import { isFromModel } from "./data/metadata.js";
import { rejectNarrowing, rejectUnknown } from "./data/options.js";
import { knownZone, timed } from "./data/times.js";
import type { Endpoints, WithFormat } from "./endpoints.js";
import { unlessAborted } from "./http/abort.js";
import { Fence, fenced } from "./http/fence.js";
import { Owner, OWNER_OPTIONS, OwnerOptions, withoutOwner } from "./http/owner.js";
import type { TokenOptions } from "./http/token.js";
import { backoff, ifAbsent, isRefused, path, randomId, segment, sleep } from "./http/transport.js";
import { appendAnswer } from "./model-call/answered.js";
import { normalised, ofMessages, staysApart, withInstructions } from "./model-call/instructions.js";
import { Receipts } from "./model-call/receipts.js";
import {
  announceProbe,
  FAILED_PROBES_MAX,
  mayBeProbe,
  Caller,
  Recovery,
  reportOverflow,
  RetryQuery,
} from "./model-call/recovery.js";
import { stored, throwIfRejected } from "./model-call/responses.js";
import { estimatorFor, queryFor, ROOM_OPTIONS, splitRoom } from "./model-call/room.js";
import { areRunnable, GivenRequest, watched } from "./model-call/tool-runs.js";
import { ExcerptSource, Others, OTHERS_DEFINITION, RecallOthersOptions } from "./recall/other-chats.js";
import { recall, RECALL_DEFINITION, RecallOptions, toolFor } from "./recall/this-chat.js";
import { Reply, ReplyOptions, Source } from "./reply.js";
import { readSent, Sent, SentOptions } from "./sent.js";
import { expectsAuto, missingMetadata, SETTINGS, warnOfIgnored } from "./settings.js";
import { Summarise, summariseByPlan } from "./summaries.js";
import { ChatSynced, ChatSyncOptions, SyncBase } from "./sync.js";
import { Transcript, watch, WatchOptions } from "./transcript.js";
import type {
  Appended,
  AppendOptions,
  Conversation,
  Edited,
  EditOptions,
  EventPage,
  EventsOptions,
  FollowOptions,
  Format,
  FormattedEvent,
  Frame,
  LogEvent,
  Metadata,
  ModelRequest,
  Outcome,
  Part,
  Patched,
  Queued,
  QueuedMessage,
  QueueOptions,
  RequestOptions,
  RewindOptions,
  Rewound,
  Room,
  SearchDamage,
  Settings,
  SharedOptions,
  ShowOptions,
  Switched,
  SwitchOptions,
  Synced,
  SyncOptions,
  Window,
  WindowOptions,
} from "./types.js";

/** The interval at which `stop` polls the server while it waits for a reply to begin. */
const STOP_POLL_MS = 100;
/** How many times `reviseMetadata` tries its write while other writers keep coming first. */
const CONFLICTS_MAX = 6;

/**
 * The arguments of `append(...messages)`. This type rejects `append(list, options)`, so that TypeScript matches such a
 * call only against the overloads that check the options.
 */
type Spread<Messages extends object[]> = Messages &
  (Messages extends [infer First, unknown] ? NotList<First> : unknown);
type NotList<T> = T extends readonly unknown[] ? never : unknown;

interface SeqBounds {
  /** The seq of the oldest event to read, whatever the `order`. The default is 1. */
  from_seq?: number;
  /** The seq of the newest event to read, whatever the `order`. The default is the end of the log. */
  to_seq?: number;
}

interface ToolFormat {
  /** The provider format of the tool's definition. The default is the `format` passed to `conversation()`. */
  format?: Format;
}

export interface CompleteOptions extends RequestOptions {
  /**
   * Aborting this signal rejects the promise of `complete`, and prevents further attempts. To cancel a running model
   * call, pass the signal to your provider's SDK too. None by default.
   */
  signal?: AbortSignal | null | undefined;
}

export interface StopOptions {
  /**
   * How many seconds to wait for a reply to begin, and then stop it, if no reply is open yet. This helps if a browser's
   * stop request arrives before the request that begins the reply. The default is 0, which does not wait.
   */
  wait_seconds?: number | undefined;
}

/**
 * The options of `Fastpaca.conversation`. The `Settings` apply only when the conversation is created. If an existing
 * conversation has different settings, it keeps them and a warning is logged: call `update` to change them. The options
 * that describe the model call (`Room`), such as `context_tokens`, apply to every read of the window. An unknown
 * option throws a `TypeError`.
 */
export interface ChatOptions extends Settings, Room, OwnerOptions, Pick<RequestOptions, "cache_ttl"> {
  /**
   * The provider format of the messages that you append, and of the requests that you read. There is no default:
   * `request`, `complete` and `sync` need a format here or in their own options.
   */
  format?: Format | undefined;
  /**
   * Your function that summarises older messages with a model. It runs in the background if the server recommends a
   * summary: a `Chat` checks at each read of the window, and `turn` after the reply. By default, nothing is summarised.
   */
  summarise?: Summarise | undefined;
  /**
   * Whether a model call that the provider rejects is retried with a simpler request. With `false`, only a request that
   * was too long is retried. Applies to `complete` and `reply`, and to `turn` only with `context_tokens`. The default
   * is `true`.
   */
  fallback?: boolean | undefined;
  /**
   * The user's IANA time zone, such as `Europe/Berlin`. If it is set, new user messages are timestamped (in a sync,
   * only the list's last message), and model requests include a line with the local time at which each was sent. Chat
   * pages do not show that line. An unknown zone counts as UTC, and logs one warning. By default, no times are added.
   */
  time_zone?: string | null | undefined;
  /**
   * The conversation's `version` when your job or page read it. If the conversation was cleared or erased since, every
   * request throws `erased`. Unlike `if_version`, it allows any other change. By default, requests reach whichever
   * conversation has the ID.
   */
  since?: number | undefined;
}

/** @internal The names of the `ChatOptions`. */
export const CHAT_OPTIONS = [
  ...SETTINGS,
  ...ROOM_OPTIONS,
  ...OWNER_OPTIONS,
  "cache_ttl",
  "format",
  "summarise",
  "fallback",
  "time_zone",
  "since",
];

/** A handle for one conversation, which remembers its format and settings. `Fastpaca.conversation` returns one. */
export class Chat {
  readonly id: string;
  /** The client for this conversation's requests. Unlike `root`, it applies `owned_by` and `since`. */
  private readonly client: Endpoints;
  private readonly owner?: Owner<Endpoints>;
  private readonly others: Others;
  private readonly format?: Format;
  private readonly summariser?: Summarise;
  private readonly zone?: string;
  private readonly cacheTtl?: RequestOptions["cache_ttl"];
  private readonly settings: Settings;
  private readonly create: Settings;
  /** The model, context size, instructions and tools of the last window read. Summaries are planned to fit these. */
  private room: Room;
  private readonly receipts = new Receipts();
  private readonly base = new SyncBase(this.receipts);
  /**
   * Tracks whether a tool may be running inside a model call: `running` counts the active callbacks of `complete`, and
   * `runsTools` is set if the provider's SDK runs tools itself. `recallOthers` then warns that the model will not
   * receive the excerpts of other chats.
   */
  private readonly calls = { running: 0, runsTools: false };

  /** @internal */
  constructor(
    private readonly root: Endpoints,
    id: Id,
    private readonly options: ChatOptions,
  ) {
    rejectUnknown(options, CHAT_OPTIONS);
    this.id = conversationId(id);
    this.owner = Owner.of(root, id, options);
    this.client = fenced(this.owner?.client ?? root, id, options.since);
    this.others = new Others(this.client.http, this.id, options);
    const [room, { fallback, time_zone, since, ...rest }] = splitRoom(withoutOwner(options));
    this.zone = knownZone(time_zone, root.http);
    ({ format: this.format, summarise: this.summariser, cache_ttl: this.cacheTtl, ...this.settings } = rest);
    this.create = withDefaults(this.owner?.addTo(this.settings) ?? this.settings, room.context_tokens);
    this.room = this.roomWith({});
  }

  /**
   * Appends messages in your SDK's format, atomically and exactly once. To add options, pass the messages as a list.
   *
   * Throws `Refused` with the code `replying` for a user message while a reply is open, `conflict` if `if_version` does
   * not match, or `tombstoned` if the conversation is deleted.
   *
   * ```ts
   * await chat.append({ role: "user", content: "Hello" });
   * ```
   */
  append(messages: object[], options?: AppendOptions): Promise<Appended>;
  append(messages: object[], options: QueueOptions): Promise<Appended | Queued>;
  append<Messages extends object[]>(...messages: Spread<Messages>): Promise<Appended>;
  append(...given: (object | undefined)[]): Promise<Appended | Queued> {
    const [list, options = {}] = (Array.isArray(given[0]) ? given : [given]) as [object[], AppendOptions?];
    return this.appendWith(this.client, list, options);
  }

  private appendWith(client: Endpoints, list: object[], options: AppendOptions): Promise<Appended> {
    const messages = list.map((message) => timed(message, this.zone));
    const defaults = { format: this.format, create: this.create, estimator: this.estimator };
    const events = messages.length === 1 ? messages[0] : messages;
    const send = (receipt?: string) => client.append(this.id, events, { ...defaults, receipt, ...options });
    return this.checked(this.receipts.write(messages.some(isFromModel), send));
  }

  /**
   * Stores a list of messages that you hold, so that the transcript ends with that list. If the list extends this
   * handle's previous one, and `rewind` is not set, only the new messages are sent. Leading system messages are not
   * stored, and become the default `instructions` of `request`.
   *
   * Throws `Refused` with the code `moved_on` if the list contradicts the transcript and `rewind` is not set, or
   * `replying` if it adds a user message or rewinds while a reply is open.
   *
   * ```ts
   * await chat.sync(messages, { rewind: true });
   * ```
   */
  async sync(
    messages: readonly object[],
    { format = this.format, ...options }: ChatSyncOptions = {},
  ): Promise<ChatSynced> {
    if (format === undefined) throw new TypeError("a sync needs a format: conversation(id, { format })");
    const send = (list: readonly object[], options: SyncOptions) => {
      // Timestamp only the last message, because the earlier messages were sent at unknown times. If the last message
      // is already stored, the server keeps its original timestamp.
      const dated = list.map((message, at) => (at === list.length - 1 ? timed(message, this.zone) : message));
      const all = { create: this.create, estimator: this.estimator, ...options, format };
      return this.client.sync(this.id, dated, all);
    };
    return unlessAborted(this.checked(this.base.sync(messages, options, send)), options.signal);
  }

  /** The name of the token estimator for the handle's current model, or `undefined` to use the server's default. */
  private get estimator(): string | undefined {
    return estimatorFor(this.room.model ?? this.options.model);
  }

  private async checked<Written extends Appended | Synced>(write: Promise<Written>): Promise<Written> {
    const written = await this.labelled(write);
    warnOfIgnored(this.client, this.id, this.settings, expectsAuto(this.options), written.created);
    return written;
  }

  /**
   * Gives a conversation that was empty until this write, as after a clear, the metadata keys that it lacks. The
   * write's `version` then includes that change, unless another writer has come between.
   */
  private async labelled<Written extends Appended | Synced>(write: Promise<Written>): Promise<Written> {
    const written = await write;
    const { appended, first_seq, seq }: Partial<Appended & Synced> = written;
    if ((appended ? appended[0] : (first_seq ?? seq)) !== 1 || written.created || !this.settings.metadata)
      return written;
    let isNext = false;
    const missing = (now: Conversation) => {
      isNext = now.version === written.version;
      const entries = missingMetadata(this.settings, now);
      return entries.length > 0 ? Object.fromEntries(entries) : undefined;
    };
    // The messages are stored, so an error would only make the caller store them twice.
    const isAdded = await this.reviseMetadata(missing, { since: written.version }).catch((error) =>
      console.warn(`fastpaca: could not add the handle's metadata to ${this.id}:`, error),
    );
    return isAdded && isNext ? { ...written, version: written.version + 1 } : written;
  }

  /**
   * Appends a note: application data that is never sent to a model, such as a record of a handover to a person. The
   * note is stored as an event with one part, whose type is `data-` followed by `kind`.
   */
  note(kind: string, data: unknown, options: Omit<AppendOptions, "format"> = {}): Promise<Appended> {
    const event = { role: "assistant", parts: [{ type: `data-${kind}`, data }] };
    return this.labelled(this.client.append(this.id, event, { create: this.create, ...options }));
  }

  /**
   * Merges keys, such as a rating, into the metadata of the message with this seq or ID. A `null` value removes its
   * key.
   */
  async patchEvent(event: number | string, metadata: Metadata): Promise<Patched> {
    rejectNarrowing(arguments[2]);
    return this.client.patchEvent(this.id, event, metadata);
  }

  /**
   * Returns the next request for the model, to spread into the call of its SDK. Pass `instructions` here, since passing
   * them to the SDK would overwrite the summaries. `tools` are only counted, so pass them to the SDK too.
   *
   * The result is `any`, unless you name the format, as in `request<"anthropic">()`.
   */
  async request<F extends Format = Format>(options: RequestOptions = {}): Promise<ModelRequest<F>> {
    const query = this.receipts.retry;
    const { request, version, receipt, given, probe } = await this.repeatableRequest(this.client, options, query);
    this.receipts.add(receipt, version);
    this.receipts.repeatable = query && { query, given, probe };
    return request;
  }

  /**
   * Passes the next `request` to `call`, appends the model's response that `call` returns, and resolves to that
   * response. If the provider rejects the request, `call` runs again with a shorter or simpler one. So `call` must call
   * the model once, and run no tools.
   *
   * `call` may also return the `Response` of `fetch`. If that `Response` is a stream of OpenAI's Responses API, it is
   * stored when you read its last event. Other streams need `reply`.
   *
   * If no attempt succeeds, throws the provider's first rejection of an invalid request, or the last error if that is
   * of another kind. Throws `Refused` with the code `over_budget` if a required message does not fit,
   * `awaiting_results` if a tool call has no result yet, `moved_on` if the request's last message was rewound or edited
   * during the call, or `erased` if the conversation was cleared.
   *
   * ```ts
   * const response = await chat.complete((request) => openai.chat.completions.create({ model, ...request }));
   * ```
   */
  async complete<T>(
    call: (request: any) => T | PromiseLike<T>,
    { signal, ...options }: CompleteOptions = {},
  ): Promise<T> {
    const { format = this.format } = options;
    if (format === undefined) throw new TypeError("a request needs a format: conversation(id, { format })");
    // Reject the AI SDK's format. One AI SDK call may run tools between several model calls, so a retry would run those
    // tools again.
    if (format === "ai-sdk") throw new TypeError("with the AI SDK, use turn() of fastpaca/ai-sdk");
    let receipt: string | undefined;
    let version: number;
    const fence = new Fence(this.client, this.id);
    const recovery = new Recovery(this.callerWith(fence.client), () => ({ receipt }));
    recovery.isInFunction = true;
    const { failedProbes } = this.client.http;
    if ((failedProbes.get(this.id) ?? 0) >= FAILED_PROBES_MAX) recovery.query = {};
    let hasResponse = false;
    const attempt = async (): Promise<T> => {
      let given: GivenRequest | undefined;
      try {
        const read = await this.repeatableRequest(fence.client, options, recovery.query);
        fence.bind(read.version);
        ({ receipt, given, version } = read);
        signal?.throwIfAborted();
        const response = await this.running(() => call(read.request));
        await throwIfRejected(response, this.others.hasExpanded);
        return response;
      } catch (error) {
        signal?.throwIfAborted();
        if (await recovery.shouldRetry(error, given)) return attempt();
        throw recovery.error;
      }
    };
    const finish = async (response: T): Promise<T> => {
      hasResponse = true;
      failedProbes.delete(this.id);
      await recovery.succeeded();
      return stored(response, format, this.others.hasExpanded, async ({ messages, usage }) => {
        if (messages.length === 0) return;
        const append = (if_transcript?: number) =>
          this.appendWith(fence.client, messages, { format, usage, receipt, if_transcript });
        await unlessAborted(appendAnswer(fence.client, this.id, version, append), signal);
      });
    };
    return unlessAborted(attempt().then(finish), signal).finally(() => {
      if (!hasResponse && mayBeProbe(receipt)) failedProbes.set(this.id, (failedProbes.get(this.id) ?? 0) + 1);
    });
  }

  private async running<T>(call: () => T | PromiseLike<T>): Promise<T> {
    this.calls.running++;
    try {
      return await call();
    } finally {
      this.calls.running--;
    }
  }

  private callerWith({ http }: Endpoints): Caller {
    const { id, others } = this;
    return { http, id, others, room: () => this.room, fallback: this.options.fallback };
  }

  /**
   * Reads the request for a model call that may be retried, adding the retry parameters in `query`. Omits `query` if
   * the provider's SDK runs the tools itself: such a call is never retried, and `query` could select a probe, which is
   * a test request that the provider may reject (see `model-call/recovery.ts`).
   */
  private async repeatableRequest(client: Endpoints, options: RequestOptions, query: RetryQuery | undefined) {
    const tools = options.tools ?? this.options.tools;
    this.calls.runsTools = areRunnable(tools);
    const retry = this.calls.runsTools ? undefined : query;
    let read = await this.requestWithReceipt(client, { ...options, ...retry });
    // Tell the server only once that a probe (a test request without fallback steps) is about to be sent, even if a
    // reply reads its request twice. The server would conclude from a second announcement that the first probe had
    // failed.
    const { repeatable } = this.receipts;
    const isAnnounced = repeatable?.probe && repeatable.query === retry;
    const skipping = isAnnounced ? undefined : await announceProbe(this.callerWith(client), read, retry);
    if (skipping) read = await this.requestWithReceipt(client, { ...options, ...skipping });
    return { ...read, given: watched(read.request, tools) };
  }

  private async requestWithReceipt(
    client: Endpoints,
    given: RequestOptions,
  ): Promise<{ request: any; version: number; receipt?: string; probe?: boolean }> {
    const { format = this.format, cache_ttl = this.cacheTtl, ...options } = given;
    if (format === undefined) throw new TypeError("a request needs a format: conversation(id, { format })");
    const own = options.instructions ?? this.options.instructions;
    const instructions = own == null ? ofMessages(format, this.base.instructions) : normalised(format, own);
    const send = (query: WindowOptions) => {
      const preamble = [
        query.instructions ? undefined : instructions,
        staysApart(instructions, cache_ttl),
        query.preamble_id,
      ];
      return client.window(this.id, {
        ...query,
        format,
        cache_ttl,
        preamble_id: instructions && preamble.some(Boolean) ? digest(preamble) : query.preamble_id,
      });
    };
    const read = await this.others.read((lacks) =>
      this.read({ ...options, instructions: instructions ?? "", lacks }, send),
    );
    const window = { ...read.window, request: withMessages(read.window.request, read.messages) };
    const { policy } = this.create;
    const isAuto = (typeof policy === "object" ? policy.strategy : policy) === "auto";
    const merged = instructions ? withInstructions(format, window, instructions, isAuto) : window.request;
    const { systemInstruction, ...rest } = merged;
    // Move `systemInstruction` into `config`, because Gemini's SDK ignores the field anywhere else.
    const request = systemInstruction ? { ...rest, config: { systemInstruction } } : rest;
    return { request, version: window.version, receipt: window.receipt, probe: window.probe };
  }

  /**
   * Reports the provider's error for the last `request`. Resolves to `true` if the error says that the request was too
   * long. The next request is then shorter, so call the model again. To report an overflow whose error the server would
   * not recognise, pass no error. Never rejects.
   */
  async reportOverflow(error?: unknown): Promise<boolean> {
    rejectNarrowing(arguments[1]);
    this.receipts.moveOn();
    const caller = this.callerWith(this.client);
    return (await reportOverflow(caller, { receipt: this.receipts.newest }, error)) !== undefined;
  }

  /**
   * Returns the definition of the tool `recall_conversation`, for your provider's list of tools. The model uses it to
   * look up messages that no longer fit its window.
   */
  recallTool({ format = this.format, ...options }: RecallOptions & ToolFormat = {}): any {
    rejectNarrowing(options);
    return toolFor(format, RECALL_DEFINITION, (input) => this.recall(input, options));
  }

  /** Runs a call of `recall_conversation`, given its arguments as an object or as JSON, and returns the result. */
  async recall(input: unknown, options: RecallOptions = {}): Promise<string> {
    rejectNarrowing(options);
    return recall(this.client.http, this.id, input, options);
  }

  /**
   * Returns the definition of the tool `recall_other_chats`, for your provider's list of tools. The model uses it to
   * search the chats that the option `others` selects.
   */
  recallOthersTool({ format = this.format, ...options }: RecallOthersOptions & ToolFormat = {}): any {
    rejectNarrowing(options);
    this.others.checkIsGiven();
    return toolFor(format, OTHERS_DEFINITION, (input) => this.recallOthers(input, options));
  }

  /**
   * Runs a call of the tool `recall_other_chats`, given the model's arguments as an object or as JSON. Append the
   * returned string unchanged as the tool's result. The string contains only a reference to the excerpts, which
   * `request`, `complete` and `reply` replace with their text for each model call.
   */
  async recallOthers(input: unknown, options: RecallOthersOptions = {}): Promise<string> {
    rejectNarrowing(options);
    if (this.calls.running > 0 || this.calls.runsTools) {
      const remedy = "Run the tool outside it, append the result, and read the next request.";
      this.client.http.warnOnce(`a function that runs tools gives its model no excerpts of other chats. ${remedy}`);
    }
    return this.others.search(input, options);
  }

  /**
   * Returns the conversation ID and seq of each still available message that a result of `recall_other_chats` quotes.
   */
  async sources(result: string): Promise<ExcerptSource[]> {
    rejectNarrowing(arguments[1]);
    return this.others.sources(result);
  }

  /** Reads the messages that fit the model's context, in their stored form. */
  window(options: WindowOptions = {}): Promise<Window> {
    return this.read(options, (query) => this.client.window(this.id, query));
  }

  private async read<W extends { compaction_due?: boolean }>(
    options: WindowOptions,
    send: (query: WindowOptions) => Promise<W>,
  ): Promise<W> {
    const [given, query] = splitRoom(options);
    this.room = this.roomWith(given);
    const window = await send({ ...query, ...this.room, ...queryFor(this.room) });
    warnOfIgnored(this.client, this.id, this.settings, expectsAuto(this.options));
    if (window.compaction_due && !this.client.jobs.has(`summary ${this.id}`)) void this.summariseOrWarn();
    return window;
  }

  /**
   * Merges the handle's options that describe the model call (`Room`) with those of one read. Returns no options if
   * only `instructions` is set, because an application that states no context size expects the whole token budget to be
   * available for messages.
   */
  private roomWith(given: Room): Room {
    const { instructions, ...room } = { ...splitRoom(this.options)[0], ...given };
    if (Object.keys(room).length === 0) return {};
    return {
      ...room,
      instructions: typeof instructions === "object" ? [instructions].flat() : instructions || undefined,
    };
  }

  /**
   * Returns all messages as they were appended, without notes and rewound or redacted messages. If some are in another
   * format than the handle's, the server translates the transcript, unless it contains `UIMessage`s and the format is
   * `ai-sdk`. Without a format, returns the stored events. A missing conversation returns an empty list.
   */
  async messages<Message = any>({ media, ...unknown }: Pick<ShowOptions, "media"> = {}): Promise<Message[]> {
    this.client.http.warnOfUnknown("messages", unknown);
    const messages: Message[] = [];
    const query = { format: this.format, include_taken_back: false, media };
    let hasForeign = false;
    let hasUIMessages = false;
    try {
      for await (const event of this.client.events<any>(this.id, 1, undefined, query)) {
        const message = this.format ? event.message : event;
        if (event.erased || message.erased || isNote(message)) continue;
        hasForeign ||= event.format === null;
        hasUIMessages ||= this.format === "ai-sdk" && event.format !== null && "parts" in message;
        messages.push(message);
      }
    } catch (error) {
      if (isRefused(error, "not_found")) return [];
      throw error;
    }
    // Let the server translate the transcript if some messages have another format. Do not translate `UIMessage`s,
    // because they would become `ModelMessage`s, which a page cannot show.
    return hasForeign && !hasUIMessages ? this.translated() : messages;
  }

  private async translated(): Promise<any[]> {
    const { request } = await this.client.http.json<{ request: any }>(
      "GET",
      path(this.id, "/transcript", { format: this.format }),
    );
    return messagesIn(request);
  }

  /** Yields the events of the log, by default in their stored form and including rewound ones. */
  events(query: EventsOptions & SeqBounds & WithFormat): AsyncGenerator<FormattedEvent & LogEvent>;
  events(query?: EventsOptions & SeqBounds): AsyncGenerator<LogEvent>;
  events(query: EventsOptions & SeqBounds = {}): AsyncGenerator<LogEvent> {
    const { from_seq, to_seq, ...rest } = query;
    return this.client.events(this.id, from_seq, to_seq, rest);
  }

  /**
   * Searches this conversation for messages that contain every word of `q`. Returns the newest 20 by default, in their
   * stored form, with a `next_cursor` for more.
   */
  async search(
    q: string,
    { limit = 20, ...query }: Omit<EventsOptions, "q" | "format"> = {},
  ): Promise<Required<EventPage> & SearchDamage> {
    let found: Required<EventPage> = { events: [], next_cursor: null, has_more: false, trimmed: false };
    for await (const { events, trimmed = false, ...rest } of this.client.eventPages<LogEvent>(this.id, 1, undefined, {
      ...query,
      q,
      limit,
    })) {
      found = { ...found, ...rest, events: found.events.concat(events), trimmed: found.trimmed || trimmed };
    }
    return found;
  }

  /**
   * Begins a reply, and writes the model's stream to it in the background, so that any client can follow or stop it. If
   * `source` is a function and the provider rejects the handle's `request`, the function is called again, as in
   * `complete`.
   *
   * Throws `Refused` with the code `replying` if another reply is open, or `conflict` if `if_version` does not match.
   * The code is `erased` if `source` is an open stream, and the conversation was cleared since this handle read its
   * `request`. The model's own errors are thrown by `Reply.wait`.
   *
   * ```ts
   * const reply = await chat.reply(async (signal) =>
   *   openai.chat.completions.create({ model, ...(await chat.request()), stream: true }, { signal }),
   * );
   * await reply.wait();
   * ```
   */
  reply<Chunk>(source: Source<Chunk>, options?: ReplyOptions): Promise<Reply<Chunk>>;
  /** Begins a reply from a call whose stream TypeScript cannot infer, because an untyped `request` was spread into it. */
  reply(source: (signal: AbortSignal) => PromiseLike<object>, options?: ReplyOptions): Promise<Reply<any>>;
  async reply(source: any, options: ReplyOptions = {}): Promise<Reply<unknown>> {
    const defaults = { format: this.format ?? "text", estimator: this.estimator } as const;
    // An open stream answers the handle's last request. A function reads its own, after the reply has begun.
    const version = this.receipts.takeVersion();
    const client = fenced(this.client, this.id, typeof source === "function" ? undefined : version);
    const requests = { receipts: this.receipts, caller: this.callerWith(client) };
    const reply = await Reply.begin(client.http, this.id, source, { ...defaults, ...options }, requests);
    this.client.track(`reply ${randomId()}`, reply.settled);
    return reply;
  }

  /**
   * Stops all open replies, or the one with this ID, even if another process writes them. Their text so far is stored.
   * Without an ID, it also stops a turn with `due` or `attempts` that waits for a worker or runs tools.
   */
  async stop(which: string | StopOptions = {}): Promise<Outcome[]> {
    rejectNarrowing(arguments[1]);
    const { http } = this.client;
    const stop = (id: string) => http.json<Outcome>("POST", path(this.id, `/replies/${segment(id)}/stop`));
    if (which && typeof which === "string") return [await stop(which)];
    const outcomes = await Promise.all((await this.openReplies(Object(which))).map(({ id }) => stop(id)));
    // A listed reply may have ended meanwhile, with tool calls or a loss, so that its turn would go on.
    if (outcomes.every(({ status }) => status !== "stopped")) await this.stopOwedTurn();
    return outcomes;
  }

  /**
   * Returns `{ status: "open" }` while the reply with this ID is open, and its outcome for ten minutes after its end.
   * Otherwise returns `undefined`.
   */
  async replyStatus(id: string): Promise<Outcome | { status: "open" } | undefined> {
    rejectNarrowing(arguments[1]);
    return this.client.http
      .json<Outcome | { status: "open" }>("GET", path(this.id, `/replies/${segment(id)}`))
      .catch(ifAbsent(undefined));
  }

  /** Stops a turn that has opted in, which has `losses`. The calls of any other turn may await an approval. */
  private async stopOwedTurn(): Promise<void> {
    const { http } = this.client;
    try {
      const { losses } = await http.json<{ losses?: number }>("GET", path(this.id, "/queue"));
      if (losses !== undefined) await http.json("POST", path(this.id, "/replies/current/stop"));
    } catch (error) {
      if (!isRefused(error, "not_found")) throw error;
    }
  }

  private async openReplies({ wait_seconds = 0, ...unknown }: StopOptions): Promise<{ id: string }[]> {
    const { http } = this.client;
    http.warnOfUnknown("stop", unknown);
    for (const deadline = Date.now() + 1000 * wait_seconds; ; await sleep(STOP_POLL_MS)) {
      const { replies } = await http
        .json<{ replies: { id: string }[] }>("GET", path(this.id, "/replies"))
        // Keep waiting if the conversation does not exist, because the request that begins the reply may create it.
        .catch((error) =>
          wait_seconds > 0 && isRefused(error, "not_found") ? { replies: [] } : Promise.reject(error),
        );
      if (replies.length > 0 || Date.now() >= deadline) return replies;
    }
  }

  /** Returns the messages that wait after an append with `if_replying: "queue"`, in their stored form, oldest first. */
  async queued(): Promise<QueuedMessage[]> {
    rejectNarrowing(arguments[0]);
    return (await this.client.http.json<{ messages: QueuedMessage[] }>("GET", path(this.id, "/queue"))).messages;
  }

  /**
   * Removes messages from the queue, given the `queued` number that `append` returned for them. Throws `joined` if the
   * messages have already moved into the transcript.
   */
  async withdraw(queued: number): Promise<void> {
    rejectNarrowing(arguments[1]);
    await this.client.http.json("DELETE", path(this.id, `/queue/${segment(String(queued))}`));
  }

  /**
   * Moves the queued messages into the transcript now, and returns the seqs of those that await a reply. While a reply
   * is open, use `Reply.takeQueued` instead.
   */
  async takeQueued(
    options: {
      /**
       * Moves the queued messages into the transcript even if tool calls still await their results, and abandons those
       * calls. The default is `false`, which throws `awaiting_results` in that case.
       */
      interrupt?: boolean;
    } = {},
  ): Promise<number[]> {
    return (await this.client.http.json<{ seqs: number[] }>("POST", path(this.id, "/queue/take", options))).seqs;
  }

  /**
   * Summarises older messages until the server needs no further summary, and returns how many summaries were stored. If
   * this client is already summarising the conversation, waits for that job to finish first.
   */
  async summarise(summarise = this.summariser): Promise<number> {
    rejectNarrowing(arguments[1] ?? summarise);
    if (summarise === undefined) throw new TypeError("summaries need a model: conversation(id, { summarise })");
    const name = `summary ${this.id}`;
    while (this.client.jobs.has(name)) await this.client.jobs.get(name);
    const job = summariseByPlan(this.client.http, this.id, summarise, this.room);
    this.client.track(name, job);
    return job;
  }

  /** @internal */
  async summariseOrWarn(room = this.room): Promise<void> {
    this.room = room;
    if (!this.summariser) return;
    await this.summarise().catch((error) => {
      // A chat that was cleared meanwhile needs no summary.
      if (!isRefused(error, "erased")) console.warn(`fastpaca: could not summarise ${this.id}:`, error);
    });
  }

  /**
   * Reports which messages the model was sent for a reply, and why the others were left out. Pass the seq or the ID of
   * the reply's stored message.
   */
  async sent(reply: number | string, options: SentOptions = {}): Promise<Sent> {
    rejectNarrowing(options);
    return readSent(this.client.http, this.id, reply, options);
  }

  /**
   * Yields the transcript with its open replies, and yields it again after each change. Ends when the conversation is
   * deleted or erased.
   */
  watch(options: WatchOptions = {}): AsyncGenerator<Transcript> {
    return watch(this.client, this.id, options);
  }

  /**
   * Yields a frame for each change after the version `cursor`, or from now on by default. Reconnects automatically, and
   * ends when the conversation is deleted or erased. After a `gap` or `reset` frame, read the log again.
   */
  follow(cursor?: number, options?: FollowOptions): AsyncGenerator<Frame> {
    return this.client.follow(this.id, cursor, options);
  }

  /**
   * Takes all events after `toSeq` out of the transcript, but keeps them in the log. A negative `toSeq` counts from the
   * end: -2 rewinds the newest two events.
   */
  rewind(toSeq: number, options?: RewindOptions): Promise<Rewound> {
    this.receipts.moveOn();
    return this.client.rewind(this.id, toSeq, options);
  }

  /**
   * Switches the transcript to the branch that contains this event. If you hold a list of the messages, read it again
   * afterwards.
   */
  switch(toSeq: number, options?: SwitchOptions): Promise<Switched> {
    // Forget the last sync. Otherwise the next sync would append the rest of the old branch's list to the new branch.
    this.base.forget();
    this.receipts.moveOn();
    return this.client.switch(this.id, toSeq, options);
  }

  /** Replaces one message, named by its seq or its ID. Later messages stay in the transcript, but get new seqs. */
  edit(event: number | string, message: object, options?: EditOptions): Promise<Edited> {
    this.base.forget();
    this.receipts.moveOn();
    const all = { format: this.format, estimator: this.estimator, ...options };
    return this.client.edit(this.id, event, message, all);
  }

  /**
   * Takes one message out of the transcript, named by its seq or its ID. A tool call and its results are removed
   * together.
   */
  remove(
    event: number | string,
    options?: {
      /** Throws `conflict` unless the conversation is at this version. Not checked by default. */
      if_version?: number;
    },
  ): Promise<{ version: number }> {
    this.base.forget();
    return this.client.remove(this.id, event, options);
  }

  /**
   * Creates this conversation as a copy of the shared chat `source`, so that a guest can continue the chat. Copies only
   * the content that a share token with the same `at_version`, `fingerprint` and `see` would show.
   */
  async continueShared(source: Id, claims: SharedOptions): Promise<Conversation> {
    return this.client.put(this.id, { ...this.create, fork_of: { ...claims, id: conversationId(source) } });
  }

  /**
   * Copies the settings and the first `atSeq` events, by default all, to the new conversation `id`. Returns its handle.
   */
  async fork(id: Id, atSeq?: number): Promise<Chat> {
    rejectNarrowing(arguments[2] ?? atSeq);
    const fork = new Chat(this.root, id, { ...this.options, since: undefined });
    const source = await this.get();
    const fork_of = { id: this.id, at_seq: atSeq ?? source.last_seq, since: source.version };
    await fork.client.put(id, { fork_of });
    return fork;
  }

  /** Returns the conversation's settings and state. Throws `not_found` if it does not exist. */
  async get(): Promise<Conversation> {
    rejectNarrowing(arguments[0]);
    return this.client.get(this.id);
  }

  /**
   * Returns the conversation's current version and a digest of its history, which identify the messages that a share
   * link shows. Store both values with the link, and pass them to `token` for each guest.
   */
  async fingerprint(): Promise<{ at_version: number; fingerprint: string }> {
    rejectNarrowing(arguments[0]);
    return this.client.http.json("GET", path(this.id, "/fingerprint"));
  }

  /** Changes the conversation's stored settings, and merges the keys of `metadata` into its existing metadata. */
  async update({
    metadata,
    touch,
    create,
    ...settings
  }: Settings & {
    /**
     * Whether a change of `metadata` sets `updated_at`, which moves the conversation to the top of lists in the order
     * `updated`, and restarts `expires_in_seconds`. A change of other settings always does. The default is `true`.
     */
    touch?: boolean;
    /**
     * Creates the conversation if it does not exist, as `append` does. The default is `false`, which throws
     * `not_found`, so that a delayed job cannot recreate a conversation that was erased or has expired.
     */
    create?: boolean;
  }): Promise<Conversation> {
    // A condition would cover only the settings, and not the request for the metadata.
    rejectNarrowing(metadata ? settings : { ...settings, if_version: undefined });
    const patch = async () => {
      if (metadata) await this.client.patchMetadata(this.id, metadata, { touch });
      return this.get();
    };
    const current = await patch().catch(async (error) => {
      if (!create || !isRefused(error, "not_found")) throw error;
      await this.createEmpty();
      return patch();
    });
    if (Object.keys(settings).length === 0) return current;
    // Without `since`, the `PUT` would recreate a conversation that was just erased.
    return fenced(this.client, this.id, current.version).put(this.id, settings);
  }

  /**
   * Merges the keys that `change` returns into the metadata, without overwriting another writer's change. Use it for a
   * write that may be late, such as a generated title or a read mark. The conversation keeps its position in lists.
   *
   * `change` receives the conversation, and may return `undefined` to write nothing. It is called again if the
   * conversation changes before the write, so it must be quick.
   *
   * Resolves to whether the keys were merged. They are not if the conversation is missing or deleted. Throws `conflict`
   * if other writers keep coming first.
   *
   * ```ts
   * await chat.reviseMetadata(({ metadata }) => ({ title: metadata.title ?? title }), { since: version });
   * ```
   */
  async reviseMetadata(
    change: (now: Conversation) => Metadata | undefined,
    {
      since,
      ...unknown
    }: {
      /**
       * The conversation's `version` when your job began. If the conversation was cleared since, nothing is written. The
       * default is the current version.
       */
      since?: number | undefined;
    } = {},
  ): Promise<boolean> {
    this.client.http.warnOfUnknown("reviseMetadata", unknown);
    const fence = new Fence(this.client, this.id, since);
    for (let attempt = 1; ; attempt++) {
      try {
        const now = await fence.client.get(this.id);
        fence.bind(now.version);
        const keys = change(now);
        if (keys) await fence.client.patchMetadata(this.id, keys, { touch: false, if_version: now.version });
        return Boolean(keys);
      } catch (error) {
        if (isRefused(error, "not_found", "tombstoned", "erased")) return false;
        if (!isRefused(error, "conflict") || attempt === CONFLICTS_MAX) throw error;
        await sleep(backoff(attempt - 1));
      }
    }
  }

  /**
   * Creates the conversation without messages. Does nothing if it was just erased, or another writer has created it.
   */
  private async createEmpty(): Promise<void> {
    try {
      await this.client.sync(this.id, [], { format: "openai-chat", create: this.create });
    } catch (error) {
      if (!isRefused(error, "erased", "moved_on")) throw error;
    }
  }

  /** Permanently erases the content of one message, named by its seq or its ID. A placeholder keeps its position. */
  async redact(event: number | string): ReturnType<Endpoints["redact"]> {
    rejectNarrowing(arguments[1]);
    return this.client.redact(this.id, event);
  }

  /** Marks the conversation as deleted, which makes it read-only but keeps its data. Use `erase` to remove the data. */
  async delete(): Promise<void> {
    rejectNarrowing(arguments[0]);
    return this.client.delete(this.id);
  }

  /**
   * Permanently erases the conversation. It becomes unreadable immediately, and its data is deleted from disk in the
   * background. Returns the number that identifies this erasure. To continue under the same ID, use `clear`.
   */
  async erase(): Promise<{ erasure: number }> {
    rejectNarrowing(arguments[0]);
    return this.client.erase(this.id);
  }

  /**
   * Erases the conversation, and resolves to an empty one with the same ID and this handle's settings and owner.
   *
   * The expiry stays, unless this handle sets one. The stored metadata, such as a title, is erased too. Forks keep
   * their copy of the text. Replies and summaries that are in progress store nothing more, but your own appends need
   * the option `since` for that.
   *
   * The conversation need not exist. If this call fails, repeat it, because appends may be rejected until then. Throws
   * `not_owner` if the conversation has another owner than `owned_by`, or if another owner has created it between the
   * two steps.
   */
  async clear(): Promise<Conversation> {
    rejectNarrowing(arguments[0]);
    const old = await this.get().catch(ifAbsent({}));
    // `precondition_failed` means that the erasure's response was lost, and that the ID was created again meanwhile.
    await this.erase().catch((error) => isRefused(error, "not_found", "precondition_failed") || Promise.reject(error));
    this.base.forget();
    this.receipts.moveOn();
    this.client.http.failedProbes.delete(this.id);
    return (this.owner?.client ?? this.root).create(this.id, withExpiryOf(old, this.create));
  }

  /**
   * Signs a token with which a browser can read this conversation. With `owned_by` or `others`, first checks the owner,
   * and creates the conversation if it does not exist.
   */
  async token(user: string, options: TokenOptions = {}): Promise<string> {
    // Signing sends no request that the server could fence, so an earlier check does not count.
    this.owner?.forget();
    await this.owner?.check(this.create, this.options.since);
    return this.root.token(user, { ...options, conversation: this.id });
  }
}

/**
 * @internal Whether an event was appended by `note`. An AI SDK message may also consist of one data part, but it has an
 * ID.
 */
export function isNote({ id, parts }: { id?: string; parts?: Part[] }): boolean {
  return id === undefined && parts?.length === 1 && parts[0].type?.startsWith("data-");
}
