// The types of the HTTP API's requests and responses. Fields have the same names as in the API.

/** The message format of a provider's API or of an SDK. */
export type Format = "openai-chat" | "openai-responses" | "anthropic" | "gemini" | "bedrock" | "ai-sdk";
/**
 * The format of a reply's chunks: a provider's stream, plain strings (`text`), or JSON that is only relayed to readers
 * (`json`).
 */
export type ReplyFormat = Format | "text" | "json";
/** Your own JSON data about a conversation or a message. The values are `any`, so that you can pass an interface. */
export type Metadata = Record<string, any>;
export type Query = Record<string, string | number | boolean | undefined>;
/**
 * What a write does while a reply is open: throw `replying` (`reject`, the default), `stop` the reply first, or
 * `proceed` alongside it.
 */
export type IfReplying = "reject" | "stop" | "proceed";
/**
 * What queued messages wait for: the end of a reply, or tool results. `due` means that they wait only for your
 * application to begin a reply.
 */
export type QueueState = "awaits_reply" | "awaits_results" | "due";

/**
 * A system prompt: a string, your provider's blocks, or system messages. Cache breakpoints in it are kept, and count
 * towards the provider's limit.
 */
export type Instructions = string | object | readonly object[];

/** A piece of a message's content, such as text, a file or a tool call. */
export interface Part {
  /** The kind of content, such as `text`. It determines the other fields. */
  type: string;
  [more: string]: unknown;
}

/** A message to append, in Fastpaca's own form. You can also append messages in a provider's format. */
export interface NewEvent {
  /** Who wrote the message, such as `user`, `assistant`, `system` or `tool`. */
  role: string;
  /** The content as a list of parts. Pass either this or `content`. */
  parts?: Part[];
  /** The content as plain text. Pass either this or `parts`. */
  content?: string;
  /** Your own data about the message, which is never sent to a model. Empty by default. */
  metadata?: Metadata;
  /** The number of tokens in the message. By default, the server counts them. */
  token_count?: number;
}

/** A message as the log stores it. */
export interface LogEvent {
  /** The event's position in the log, counted from 1. */
  seq: number;
  id?: string;
  role: string;
  parts: Part[];
  metadata: Metadata;
  token_count: number;
  /** When the server stored the message. */
  inserted_at: string;
  /** When the message was written, if it was appended with a date or a `time_zone`. */
  created_at?: string;
  /** Whether the event was rewound, so that it is no longer in the transcript. */
  taken_back?: boolean;
  /** Whether the event was redacted, so that a placeholder has replaced its content. */
  erased?: boolean;
  /**
   * The seqs of this message and its alternatives, oldest first. Present if you read with `versions`, and alternatives
   * exist.
   */
  versions?: number[];
  /**
   * The seqs of rewound messages that directly followed this one, for example after a failed regenerate. Present only
   * on the last event, if you read with `versions`.
   */
  next_versions?: number[];
  /**
   * The seq of the original, if a switch has appended this event as a copy. Present only if you read with `versions`.
   */
  copy_of?: number;
  /** Where the search matched. Present only in search results. */
  hit?: Hit;
}

/** Where a search has matched. Pass it to `highlight` to mark the matches on a page. */
export interface Hit {
  /** The seq of the matching message. Absent if only the conversation's metadata matches. */
  seq?: number;
  /** The key of the conversation's metadata that matches. Present only if `seq` is absent. */
  key?: string;
  /** Plain text around the first match. */
  snippet: string;
  /** The positions of the matches in the snippet, in Unicode code points. `end` is exclusive. */
  matches: { start: number; end: number }[];
}

export interface SearchOptions {
  /** Searches for these words, which must all occur. Double quotes make a phrase. By default, nothing is searched. */
  q?: string | undefined;
  /**
   * What `q` searches. `text` (the default) is what the user and the assistant wrote. `all` adds tool calls and
   * results, reasoning, system messages and file names.
   */
  q_in?: "text" | "all" | undefined;
  /** Whether `q` searches only the transcript (`current`, the default), or every branch (`all`). */
  q_versions?: "current" | "all" | undefined;
}

/** A message of a window: an event of the log, a summary, or a marker for omitted messages. */
export interface WindowMessage extends LogEvent {
  /** For a summary or a marker: the last seq of the range that it replaces. */
  to_seq?: number;
}

interface WindowSize {
  /** The conversation's version. */
  version: number;
  /** The tokens of the window's messages. They never exceed the budget. */
  used_tokens: number;
  /**
   * Whether the window is fuller than `trigger_ratio`, or the budget has forced something out. Prefer `compaction_due`.
   */
  needs_compaction: boolean;
  /** Whether a summary is due. `Chat.summarise` writes it. */
  compaction_due?: boolean;
  /** The number of things that were left out of messages or changed in them. `explain` lists them. */
  omitted?: number;
  /**
   * The tokens that remain for messages beside the instructions, tools and output. Present if you pass options of
   * `Room`.
   */
  budget_tokens?: number;
  /** The tokens of the instructions, tools and output schema. Present if you pass options of `Room`. */
  reserved_tokens?: number;
  /** An estimate of all input that the provider will bill. Present if you pass options of `Room`. */
  input_tokens?: number;
  /** Identifies this request. Pass it to `append` with the model's reply, to record what the model was sent. */
  receipt?: string;
  /** Whether the model rejects its earlier reasoning if anything before that reasoning has changed. */
  binds_reasoning?: boolean;
  /**
   * Present if the billed input shows that the model's server silently cuts requests. `context_tokens` is its likely
   * context size.
   */
  truncation?: { sent_tokens: number; billed_tokens: number; context_tokens: number };
  /**
   * The tokens of recent reasoning that was sent but not billed, so the model probably ignores it. Pass
   * `old_reasoning: "dropped"` to free that space.
   */
  unread_reasoning_tokens?: number;
  /** The family of the named model, such as `claude`, if the server knows it. */
  family?: string;
  /** Whether the model's provider requires a user message first. Present with `family`. */
  needs_opening?: boolean;
  /** The fallback step, such as `clean`, that has simplified this window after the provider rejected a request. */
  fallback?: string;
  /** Whether this window leaves out the active fallback steps, to test whether they are still needed. */
  probe?: boolean;
  /** The order of roles that the model requires. A request in a provider's format already follows it. */
  roles?: "joined" | "one_system" | "alternating";
}

/** The messages that fit a model's context, in their stored form. */
export interface Window extends WindowSize {
  messages: WindowMessage[];
  /** Names a required message, such as the newest user message, if it does not fit the budget. */
  over_budget?: { seq: number; token_count: number };
  /** The ranges of the log that are not in the window, and why. Present with `explain` or `over_budget`. */
  left_out?: { from_seq: number; to_seq: number; reason: string }[];
}

/** The fields of each format's request. Its messages are untyped, so that they fit every version of a provider's SDK. */
interface RequestFields {
  "openai-chat": { messages: any[] };
  "openai-responses": { instructions?: string; input: any[] };
  anthropic: { system?: any; messages: any[] };
  gemini: { config?: { systemInstruction: any }; contents: any[] };
  bedrock: { system?: any[]; messages: any[] };
  "ai-sdk": { system?: any; messages: any[] };
}

/** What to spread into the call of a provider's SDK. `any` unless `F` names a format. */
export type ModelRequest<F extends Format> = Format extends F ? any : RequestFields[F];

/** A window that was read with `format`, as a request for that provider. */
export interface NextRequest extends WindowSize {
  /** The seq of the first message after everything that was left out. */
  cut_seq: number;
  /** The version of the window's last cut. While it stays the same, each request only extends the previous one. */
  cut_version: number;
  /** The fields to spread into the model call. They are untyped, so that they fit any provider's SDK. */
  request: any;
  /** The cache breakpoint for the instructions, in the request's format. */
  instructions_breakpoint?: object;
  /** The ranges of the log that are not in the request, and why. Present with `explain`. */
  left_out?: Window["left_out"];
  /** What was left out of each message or changed in it. Present with `explain`. */
  notes?: { seq: number; text: string }[];
}

/** The rule that selects the messages of a window. */
export interface Policy {
  /** The rule's name, such as `auto` or `last_n`. */
  strategy: string;
  /** The strategy's options, such as `{ limit: 50 }` for `last_n`. Each option has a default. */
  config?: Record<string, unknown>;
}

/** The settings that the server stores with a conversation. */
export interface Settings {
  /** The window's maximum size in tokens. The default is 8,000, or a handle's `context_tokens`. */
  token_budget?: number | undefined;
  /** The share of the budget beyond which a summary is due, above 0 and up to 1. The default is 0.7. */
  trigger_ratio?: number | undefined;
  /** Selects the messages of the window. The default is `last_n`, or `auto` for a handle with `context_tokens`. */
  policy?: "auto" | "last_n" | "skip_parts" | "strip_tool_results" | "manual" | "budget" | Policy | undefined;
  /** Your own data about the conversation, such as its user and title. Empty by default. */
  metadata?: Metadata | undefined;
  /**
   * Erases the conversation this long after its last change. `null` cancels the expiry. By default, it never expires.
   */
  expires_in_seconds?: number | null | undefined;
  /** Erases the conversation at this RFC 3339 time. `null` cancels the expiry. By default, it never expires. */
  expires_at?: string | null | undefined;
}

/** Identifies the messages of a chat that were shared by link. */
export interface SharedOptions {
  /** The version of the conversation that was shared, as `Chat.fingerprint` returns it. */
  at_version: number;
  /**
   * The value that `Chat.fingerprint` returned. It ensures that `at_version` still has the messages that were shared.
   */
  fingerprint: string;
  /** How much of each message to copy: the same view as in the share token. The default is `text`. */
  see?: "text" | "messages" | "all" | undefined;
}

export interface PutOptions extends Settings {
  /**
   * Creates the conversation as a copy of another one: up to an event, or as it was shared. By default, it starts
   * empty.
   */
  fork_of?: ({ id: string } & ({ at_seq: number } | SharedOptions)) | undefined;
  /** Throws `conflict` unless the conversation is at this version. Not checked by default. */
  if_version?: number | undefined;
  /**
   * The original creation time of an imported conversation, in RFC 3339. Ignored unless it is earlier than the stored
   * time. The default is now.
   */
  created_at?: string | undefined;
  /**
   * The original time of an imported conversation's last change, in RFC 3339. Ignored unless it is earlier than the
   * stored time. The default is now.
   */
  updated_at?: string | undefined;
}

/** A conversation's settings and state. */
export interface Conversation extends Settings {
  id: string;
  /** `active`, or `tombstoned` once it is deleted and so read-only. */
  status: string;
  /** Increases with every event and every other change. */
  version: number;
  /** The seq of the newest event, or 0 if there is none. */
  last_seq: number;
  token_budget: number;
  policy?: Policy;
  metadata: Metadata;
  created_at: string;
  updated_at: string;
}

export interface ListedConversation extends Conversation {
  /** Whether a reply is being written. */
  replying: boolean;
  /** What the queued messages wait for. Absent if nothing is queued or due. */
  queue?: QueueState;
  /** Where the search matched. Present only in search results. */
  hit?: Hit;
}

/**
 * Metadata values to filter by, such as `{ user: "42" }`. A stored array matches if it contains the value, so
 * `{ tags: ["a", "b"] }` requires both tags.
 */
export type MetadataFilter = Record<string, string | number | boolean | (string | number | boolean)[]>;

export interface ListOptions extends SearchOptions {
  /**
   * Sorts by ID, or newest first by the last change or by creation. The default is `id`, or `updated` with `q` or
   * `queue`.
   */
  order?: "id" | "updated" | "created" | undefined;
  /** Lists only conversations whose ID begins with this string. By default, any ID matches. */
  prefix?: string | undefined;
  /** Lists only `active` or only `tombstoned` (deleted) conversations. By default, lists both. */
  status?: string | undefined;
  /** Lists only conversations whose queued messages are in this state. By default, the queue does not matter. */
  queue?: QueueState | undefined;
  /** Lists only conversations that have all of these metadata values. By default, metadata does not matter. */
  metadata?: MetadataFilter | undefined;
  /** Another name for `metadata`, which has the same meaning in the Python package. No filter by default. */
  metadata_contains?: MetadataFilter | undefined;
  /** Leaves out the conversations that have any of these metadata values. By default, none are left out. */
  not_metadata?: MetadataFilter | undefined;
  /**
   * The maximum number of conversations to return. The default is all for `conversations`, 100 for `conversationPage`,
   * and 20 for `search`.
   */
  limit?: number | undefined;
  /**
   * Another name for `limit`, which has the same meaning in the Python package. It takes precedence, and is unset by
   * default.
   */
  max_results?: number | undefined;
  /**
   * Continues after an earlier page: pass that page's `next_cursor`. By default, the listing starts at the beginning.
   */
  cursor?: string | undefined;
}

export interface ConversationPage {
  conversations: ListedConversation[];
  /** The `cursor` for the next page, or `null` on the last page. */
  next_cursor: string | null;
  /** Whether a search has skipped old messages that are stored only in the Postgres archive. */
  trimmed?: boolean;
}

export interface EventPage<Event = LogEvent> extends Pick<ConversationPage, "trimmed"> {
  events: Event[];
  next_cursor: number | null;
  has_more: boolean;
}

export interface ReadOptions {
  /** `linearizable` (the default) reflects every acknowledged write. `local` needs no quorum, but may be stale. */
  consistency?: "linearizable" | "local" | undefined;
  /**
   * Waits up to five seconds until the node has this version of the conversation. By default, the read does not wait.
   */
  min_version?: number | undefined;
}

/**
 * Describes a model's context, and everything in it besides the messages. The window is fitted into the space that
 * remains.
 */
export interface Room {
  /** The size of the model's context in tokens. The default is the conversation's `token_budget`. */
  context_tokens?: number | undefined;
  /** The tokens to keep free for the model's output. The default is a quarter of the context, and at most 4,096. */
  output_tokens?: number | undefined;
  /**
   * The model's name, which selects how tokens are counted and which of the provider's rules apply. By default, the
   * server's estimator counts.
   */
  model?: string | undefined;
  /**
   * For a `model` that is an alias: its family, such as `claude` or `gemma`, or the real model's name. By default, it
   * is derived from `model`.
   */
  family?: string | undefined;
  /**
   * Whether the model reads the unsigned reasoning of earlier turns. With `dropped`, that reasoning takes no space in
   * the window. By default, it is derived from `model`.
   */
  old_reasoning?: "read" | "dropped" | undefined;
  /** The system prompt, which `Chat.request` adds to the request. It is not stored. None by default. */
  instructions?: Instructions | undefined;
  /**
   * The tool definitions, with JSON schemas. Their tokens are only counted, so pass them to your provider's SDK too.
   * None by default.
   */
  tools?: object | undefined;
  /** The tool choice that you pass to the provider. It only affects the token count. None by default. */
  tool_choice?: string | object | undefined;
  /**
   * The JSON schema of structured output. Its tokens are only counted, so pass it to your provider's SDK too. None by
   * default.
   */
  output_schema?: object | undefined;
}

export interface WindowOptions extends ReadOptions, Room {
  /** The window's maximum size in tokens, for this read only. The default is the conversation's `token_budget`. */
  budget_tokens?: number | undefined;
  /** Reads the window as it was at this version. The default is the current version. */
  at_version?: number | undefined;
  /** Throws `conflict` unless the conversation is at this version. Not checked by default. */
  if_version?: number | undefined;
  /** Adds `left_out` and `notes` to a window, which say what was left out and why. The default is `false`. */
  explain?: boolean | undefined;
  /**
   * Makes the placeholders of omitted content point the model to the recall tool. By default, they do so only if
   * `tools` contains that tool.
   */
  recall?: boolean | undefined;
  /**
   * The comma-separated names of AI SDK tools that define `toModelOutput`. When the server rewrites their results as
   * text, as in a retry, it omits any output that has no stored `toModelOutput` text. The AI SDK adapter sets this
   * itself. None by default.
   */
  converted?: string | undefined;
  /**
   * Identifies instructions and tools that you do not pass here, so that the server notices when they change. Pass any
   * string that changes with them. If `model` is the only option of `Room` beside it, no space is reserved for output.
   * None by default.
   */
  preamble_id?: string | undefined;
  /** @internal A digest of the excerpts of other chats that are unavailable. It becomes a part of `preamble_id`. */
  lacks?: string | undefined;
  /**
   * Reads a shorter or simpler request after the provider has rejected one. The value comes from the server's
   * `recovery` route. `complete` and `reply` set it themselves. None by default.
   */
  retry?: string;
  /**
   * Lets the server leave out the active fallback steps, to test whether they are still needed. Set it only if you
   * retry a rejected model call, as `complete` and `reply` do. The default is `false`.
   */
  probe?: boolean;
  /**
   * With `probe`: also allows that test between the model calls of one turn. Set it only if you also report a `5xx` or
   * a lost connection to the server. The default is `false`.
   */
  probe_in_turn?: boolean;
}

export interface RequestOptions extends WindowOptions {
  /** The provider format of the request. The default is the handle's `format`. */
  format?: Format | undefined;
  /**
   * For `openai-chat`: sends one system message and then alternating roles, as some chat templates require. By default,
   * only Gemma and Mistral get such requests.
   */
  strict?: boolean | undefined;
  /** Puts each speaker's `name` before the text, if the format has no field for it. The default is `false`. */
  names?: boolean | undefined;
  /**
   * Adds breakpoints for Claude's prompt cache, with this lifetime. By default, only the policy `auto` adds
   * breakpoints, which last five minutes.
   */
  cache_ttl?: "5m" | "1h" | undefined;
}

/** How a chat page reads messages. */
export interface ShowOptions {
  /** Adds `versions` to each event that has alternatives, such as a regenerated reply. The default is `false`. */
  versions?: boolean | undefined;
  /**
   * Reads the branch that contains the event with this seq. Its events outside the current transcript are marked
   * `taken_back`. By default, the current branch is the transcript, and events of other branches count as rewound.
   */
  branch?: number | undefined;
  /**
   * `inline` (the default) returns files inside their messages. `link` returns expiring URLs instead, which work in an
   * `<img>`.
   */
  media?: "inline" | "link" | undefined;
}

export interface EventsOptions extends ReadOptions, ShowOptions, SearchOptions {
  /** Returns the oldest (`asc`) or the newest (`desc`) events first. The default is `asc`, or `desc` with `q`. */
  order?: "asc" | "desc" | undefined;
  /** The maximum number of events to return. The default is all, or 20 for `search`. */
  limit?: number | undefined;
  /**
   * Continues past the event with this seq, in the chosen order. By default, the read starts at the first event in that
   * order.
   */
  cursor?: number | undefined;
  /** Like `cursor`, but names the event by its message ID. Unset by default. */
  after?: string | undefined;
  /** Returns only the message with this ID. By default, any message matches. */
  id?: string | undefined;
  /** Whether to return events that were rewound. The default is `true`. */
  include_taken_back?: boolean | undefined;
  /** With `cursor`: waits up to this many seconds for an event if there is none yet, at most 60. The default is 0. */
  wait?: number | undefined;
  /**
   * Name the format in which you appended the messages, to get each one back unchanged in its event's `message`.
   * Messages of other formats are not translated. By default, events have their stored form.
   */
  format?: Format | undefined;
}

/** An event that was read with `format`. */
export interface FormattedEvent<Message = any> extends Omit<
  LogEvent,
  "id" | "role" | "parts" | "metadata" | "token_count"
> {
  /** The message as it was appended. */
  message: Message;
  /**
   * The metadata that `message` does not show: keys that `patchEvent` has set, and keys for which the format has no
   * field.
   */
  metadata?: Metadata;
  /** `null` if the message is not valid in the requested format. `message` then contains the stored form. */
  format?: Format | null;
}

export interface AppendOptions {
  /**
   * Makes a repetition of the call change nothing. Pass your own key if a job can run again after a crash. The default
   * is a random key, which covers the client's own retries.
   */
  idempotency_key?: string | undefined;
  /**
   * The provider format of the messages. With a format, a message whose ID is already stored is not appended again. The
   * default is the handle's `format`.
   */
  format?: Format | undefined;
  /**
   * Creates the conversation with these settings if it does not exist. A handle passes its own settings by default.
   * Without a handle, a missing conversation throws `not_found`.
   */
  create?: Settings | undefined;
  /**
   * Keys to merge into the conversation's metadata, atomically with the write. `null` removes a key. None by default.
   */
  metadata?: Metadata | undefined;
  /** Rewinds all events after this seq, atomically with the append. By default, nothing is rewound. */
  rewind_to?: number | undefined;
  /**
   * If a message has the ID of a stored one but other content, first rewinds the stored message and all later ones. The
   * default is `false`.
   */
  replace?: boolean | undefined;
  /** Throws `conflict` unless the conversation is at this version. Not checked by default. */
  if_version?: number | undefined;
  /**
   * What a user message or a rewind does while a reply is open: throw `replying` (`reject`, the default), `stop` the
   * reply first, or `proceed` alongside it.
   */
  if_replying?: IfReplying | undefined;
  /**
   * The token estimator for the new messages, such as `anthropic:claude-sonnet-4-5`. By default, the handle's `model`
   * selects it, or else the server.
   */
  estimator?: string | undefined;
  /**
   * For copying a log: appends every message without deduplication, and records its ID even without `format`. The
   * default is `false`.
   */
  keep_ids?: boolean | undefined;
  /** Deletes the conversation after the append, which makes it read-only. The default is `false`. */
  close?: boolean | undefined;
  /** Keeps the messages in every window, until they are rewound or redacted. The default is `false`. */
  pin?: boolean | undefined;
  /**
   * The provider's `usage` for the model call that wrote the messages. The policy `auto` corrects its token estimates
   * with it. None by default.
   */
  usage?: object | null | undefined;
  /**
   * The `receipt` of the window that the model replied to, which records what it was sent. By default, a handle passes
   * the receipt of its last `request`.
   */
  receipt?: string | undefined;
  /**
   * Stops the retries, and rejects the call, when it is aborted. A request that was already sent may still be applied.
   * None by default.
   */
  signal?: AbortSignal | null | undefined;
}

export interface SyncOptions extends Pick<
  AppendOptions,
  "idempotency_key" | "format" | "create" | "metadata" | "if_version" | "if_replying" | "estimator"
> {
  /**
   * Rewinds the stored messages that the list has dropped or changed, as after an edit or a regenerate. By default,
   * such a list throws `moved_on`.
   */
  rewind?: boolean | undefined;
  /**
   * Compares less strictly, for a client that rewrites old messages: whitespace, the query in a file's URL and tool
   * results may differ. The default is `false`.
   */
  loose?: boolean | undefined;
  /**
   * The `version` that the last sync of this list returned. Changes that others have made since then are kept. By
   * default, a handle tracks it.
   */
  base_version?: number | undefined;
  /**
   * The `fingerprint` that was returned with `base_version`. It lets the server detect that a restore has lost that
   * version. By default, a handle tracks it.
   */
  base_fingerprint?: string | undefined;
  /**
   * Adds `fingerprint` to the result, for the next `base_fingerprint`. Off by default, unless a handle tracks the base.
   */
  fingerprint?: boolean | undefined;
  /**
   * The length that the list had at `base_version`. The server needs it only if the conversation was erased since.
   * Unset by default.
   */
  base_count?: number | undefined;
  /** Declares that the list contains only the messages that are new since `base_version`. The default is `false`. */
  partial?: boolean | undefined;
  /**
   * Stops the retries, and rejects the call, when it is aborted. A request that was already sent may still be applied.
   * None by default.
   */
  signal?: AbortSignal | null | undefined;
}

/** What a sync has changed. */
export interface Synced {
  /**
   * The version after the sync. Pass it as `if_version` when you begin the reply, so that a duplicate request starts no
   * second one.
   */
  version: number;
  fingerprint?: string;
  /** The seqs of the new events. */
  appended: number[];
  /** The range of events that the sync has rewound, if any. */
  rewound?: SeqRange;
  /** The seq of the list's last message. Absent if that message is not in the transcript. */
  seq?: number;
  /**
   * The positions in the list of messages that were not stored again, for example because they had been redacted or
   * rewound.
   */
  skipped: number[];
  /** How many messages others have appended that are missing from the list. */
  unseen: number;
  /** Whether this call has created the conversation. */
  created?: boolean;
  /** Whether an earlier request had already made this change. */
  deduped?: boolean;
}

/**
 * Where the appended messages are in the log. For one message, the result has `seq` and `token_estimate`. For a list,
 * it has `first_seq` and `last_seq`.
 */
export interface Appended {
  seq: number;
  /** The conversation's version. */
  version: number;
  token_estimate: number;
  first_seq?: number;
  last_seq?: number;
  seqs?: number[];
  /** Whether this call has created the conversation. */
  created?: boolean;
  /** Whether an earlier request had already made this change. */
  deduped?: boolean;
}

/** The options of an append that waits for the current turn to end. */
export interface QueueOptions extends Omit<AppendOptions, "if_replying" | "rewind_to" | "replace" | "close"> {
  /** Queues the messages on the server until no reply is open, and no tool call awaits its result. */
  if_replying: "queue";
}

export interface Queued {
  /** The number to pass to `withdraw`, which removes these messages from the queue. */
  queued: number;
  /** The conversation's version. */
  version: number;
  /** What the queued messages wait for. Absent if nothing is queued or due. */
  queue?: QueueState;
  /** Whether an earlier request had already made this change. */
  deduped?: boolean;
}

export type QueuedMessage = Pick<LogEvent, "role" | "parts" | "metadata" | "token_count" | "inserted_at"> & {
  queued: number;
};

export interface RewindOptions {
  /** The format in which the result returns the rewound events. The default is their stored form. */
  format?: Format | undefined;
  /**
   * Makes a repetition of the call change nothing. Pass your own key if a job can run again after a crash. The default
   * is a random key, which covers the client's own retries.
   */
  idempotency_key?: string | undefined;
  /** Throws `conflict` unless the conversation is at this version. Not checked by default. */
  if_version?: number | undefined;
  /** What to do if a reply is open: throw `replying` (`reject`, the default), or `stop` the reply first. */
  if_replying?: "reject" | "stop" | undefined;
}

export interface Rewound {
  /** The conversation's version. */
  version: number;
  events: LogEvent[];
}

export type SwitchOptions = Omit<RewindOptions, "idempotency_key" | "format">;

export interface Switched {
  /** The conversation's version. */
  version: number;
  /** The seq of the named event in the new transcript. It is a new seq if the switch has copied the event. */
  seq: number;
  /** `false` if the branch was the transcript already. */
  changed: boolean;
}

export interface EditOptions extends Omit<RewindOptions, "if_replying"> {
  /**
   * What to do if a reply is open: throw `replying` (`reject`, the default), `stop` the reply first, or `proceed` and
   * leave it open.
   */
  if_replying?: IfReplying | undefined;
  /** The provider format of the new message. The default is the handle's `format`. */
  format?: Format | undefined;
  /**
   * The token estimator for the new messages, such as `anthropic:claude-sonnet-4-5`. By default, the handle's `model`
   * selects it, or else the server.
   */
  estimator?: string | undefined;
}

/** The result of an edit. */
export interface Edited {
  /** The conversation's version. */
  version: number;
  /** The seq of the new message. */
  seq: number;
  /** `false` if the message already had this content. */
  changed: boolean;
}

/** A message's metadata after a patch. */
export interface Patched {
  /** The conversation's version. */
  version: number;
  seq: number;
  metadata: Metadata;
}

/** The server's plan for the next summary. */
export interface Plan {
  /** The seq of the first event to summarise. */
  from_seq: number;
  /** The seq of the last event to summarise. */
  to_seq: number;
  /** The version of the conversation for which the plan was made. */
  read_version: number;
  /** The maximum length of the summary in tokens. */
  max_tokens: number;
  /** The messages and earlier summaries of the range, as plain text. */
  transcript: string;
}

/** How a reply has ended. */
export interface Outcome {
  status: "completed" | "stopped" | "failed" | "abandoned" | "too_large";
  /** The seqs of the events that store the reply. Empty if it left no message. */
  seqs: number[];
  /** The conversation's version. */
  version: number;
  /** Why the model's output ended, such as `stop`, `tool_calls` or `length`. */
  finish_reason?: string;
  provider_finish_reason?: string;
  model?: string;
  usage?: { input_tokens?: number; output_tokens?: number; [field: string]: unknown };
  sources?: { url?: string; title?: string; [field: string]: unknown }[];
  error?: { message: string; type?: string; code?: string | number };
  /** What the queued messages wait for. Absent if nothing is queued or due. */
  queue?: QueueState;
  /**
   * Present if queued messages have joined the transcript. Pass it as `if_version` when you begin the reply to them.
   */
  due_version?: number;
}

export interface FollowOptions extends Pick<ShowOptions, "media"> {
  /**
   * Also follows replies while they are written, with the frames `replies`, `chunks` and `reply_ended`. The default is
   * `false`.
   */
  replies?: boolean | undefined;
  /**
   * Reports an edit or a switch as one `rewrite` frame, instead of a rewind and a frame for each copied message. The
   * default is `false`.
   */
  rewrites?: boolean | undefined;
  /**
   * The `history` of the frame whose version you pass as the cursor. If the cluster was restored from a backup since,
   * the first frame is then a `reset`. Not checked by default.
   */
  history?: string | undefined;
  /** Called with `false` after each failed attempt to connect, and with `true` once connected. None by default. */
  onConnection?: ((isConnected: boolean) => void) | undefined;
  /** Ends the iteration when it is aborted. None by default. */
  signal?: AbortSignal | undefined;
}

export interface SeqRange {
  from_seq: number;
  to_seq: number;
}

/**
 * One change of a conversation. To resume after a frame, pass its `version` as the cursor, together with its `history`.
 * Servers up to 0.6.0 send no `history`.
 */
export type Frame = Change & { history?: string };

type Change =
  | { type: "event"; version: number; seq: number; event: LogEvent }
  | { type: "window"; version: number; used_tokens: number; needs_compaction: boolean }
  | { type: "compaction"; version: number; range: SeqRange; removed?: true }
  | { type: "rewind"; version: number; range: SeqRange }
  | {
      type: "rewrite";
      version: number;
      rewound?: SeqRange;
      appended: SeqRange;
      kept: (SeqRange & { was_seq: number })[];
    }
  | { type: "metadata"; version: number; seq: number; metadata: Metadata }
  | { type: "queue"; version: number; change: "added" | "withdrawn" | "joined"; queued?: number }
  | { type: "gap"; version: number; expected: number; actual: number }
  | { type: "erased"; version: number; seq?: number }
  | { type: "reset" | "tombstoned" | "ping"; version: number }
  | { type: "replies"; version: number; open: { id: string; format: ReplyFormat }[] }
  | {
      type: "chunks";
      version: number;
      reply: string;
      from: number;
      chunks: unknown[];
      replaced?: { from: number; next: number }[];
    }
  | { type: "reply_ended"; version: number; reply: string; status: Outcome["status"]; seqs: number[] };
