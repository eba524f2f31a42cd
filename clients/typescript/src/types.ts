// The types of the HTTP API's requests and responses. Fields have the same names as in the API.

/** The message format of a provider's API or of an SDK. */
export type Format =
  "openai-chat" | "openai-responses" | "anthropic" | "gemini" | "gemini-interactions" | "bedrock" | "ai-sdk";
/**
 * The format of a reply's chunks: a provider's stream, plain strings (`text`), or JSON that is only relayed to readers
 * (`json`).
 */
export type ReplyFormat = Format | "text" | "json";
/** Your own JSON data about a conversation or a message. The values are `any`, so that you can pass an interface. */
export type Metadata = Record<string, any>;
export type Query = Record<string, string | number | boolean | undefined>;
/**
 * What a write does while a model's reply is still streaming. `reject` (the default) throws the error `replying`,
 * `stop` stops the reply first, and `proceed` writes while the reply continues. A rewind or a switch of branches
 * supports only `reject` and `stop`.
 */
export type IfReplying = "reject" | "stop" | "proceed";
/**
 * What queued messages wait for: the end of the open reply (`awaits_reply`), or the result or approval of a tool call
 * (`awaits_results`). `due` means that your application should now begin a reply. `failed` means that a turn with
 * `attempts` has failed, or has lost its last worker.
 */
export type QueueState = "awaits_reply" | "awaits_results" | "due" | "failed";

/**
 * A system prompt: a string, your provider's content blocks, or system messages. Any cache breakpoints that you set in
 * the prompt are kept, and count towards the provider's maximum number of breakpoints.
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
  /** The content as a list of parts. There is no default: pass either `parts` or `content`. */
  parts?: Part[];
  /** The content as plain text. There is no default: pass either `content` or `parts`. */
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
  /**
   * When the message was written. Present if it was appended with `created_at`, which `time_zone` adds to user
   * messages.
   */
  created_at?: string;
  /** Whether the event is no longer in the transcript, as after a rewind, an edit or a switch of branches. */
  taken_back?: boolean;
  /** Whether the event was redacted, so that a placeholder has replaced its content. */
  erased?: boolean;
  /**
   * The seqs of this message and its alternatives, such as regenerated replies, oldest first. Present only if you read
   * with `versions: true` and the message has alternatives.
   */
  versions?: number[];
  /**
   * The seqs of rewound messages that directly followed this message. A page can use the seqs to offer the old reply
   * after a regenerate has failed. Present only on the transcript's last event, if you read with `versions: true`.
   */
  next_versions?: number[];
  /**
   * The seq of the original event, if this event is a copy. A switch of branches appends copies of the new branch's
   * events. An edit, or a sync that changes an earlier message, appends copies of the later messages. Present only if
   * you read with `versions: true`.
   */
  copy_of?: number;
  /** Where the search matched. Present only in search results. */
  hit?: Hit;
}

/** Where a search has matched. Pass the hit to `highlight` to mark the matches on a page. */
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
  /**
   * The search query. A result must contain every word of the query, and words in double quotes must occur as a phrase.
   * A word also matches inside longer words, and case and accents are ignored. By default, results are not filtered by
   * text.
   */
  q?: string | undefined;
  /**
   * What `q` searches. `text` (the default) is the text that the user and the assistant wrote. `all` adds tool calls
   * and results, reasoning, system messages and file names. A search for conversations also covers the strings in their
   * metadata.
   */
  q_in?: "text" | "all" | undefined;
  /**
   * Which versions of messages the query `q` searches. `current` (the default) searches only the transcript. `all` also
   * searches the other branches, such as replies that were replaced by a regenerate.
   */
  q_versions?: "current" | "all" | undefined;
}

/** A message of a window: an event of the log, a summary, or a marker for omitted messages. */
export interface WindowMessage extends LogEvent {
  /** If this message is a summary or a marker for omitted messages: the seq of the last event that it stands for. */
  to_seq?: number;
}

interface WindowSize {
  /** The conversation's version that the window reflects: the current version, unless you pass `at_version`. */
  version: number;
  /** The total number of tokens in the window's messages. The total never exceeds the token budget. */
  used_tokens: number;
  /**
   * Whether the messages fill more than `trigger_ratio` of the token budget, or content was dropped or shortened to fit
   * the budget. Prefer `compaction_due`, because this flag can stay `true` when no summary would help.
   */
  needs_compaction: boolean;
  /** Whether the server recommends summarising older messages now. `Chat.summarise` writes the summary. */
  compaction_due?: boolean;
  /**
   * How many changes the server made to messages for this window, such as shortening a tool result or omitting an
   * image. Absent if there are none. Read with `explain: true` to list the changes.
   */
  omitted?: number;
  /**
   * The number of tokens available for messages, after subtracting the instructions, tools, output and a safety margin
   * from the context size. The option `budget_tokens` can lower it. Present if you describe the model call, as with
   * `context_tokens` or `tools`.
   */
  budget_tokens?: number;
  /**
   * The number of tokens that the instructions, tools and output schema use. Present if you describe the model call, as
   * with `context_tokens` or `tools`.
   */
  reserved_tokens?: number;
  /**
   * The estimated number of input tokens that the provider will bill for the whole request. Present if you describe the
   * model call, as with `context_tokens` or `tools`.
   */
  input_tokens?: number;
  /**
   * Identifies the model request that this window is for. Pass the receipt to `append` with the model's reply, to
   * record what the model was sent.
   */
  receipt?: string;
  /** Whether the provider rejects the model's signed reasoning if anything before it in the request has changed. */
  binds_reasoning?: boolean;
  /**
   * Present if the provider's token usage suggests that the model's server silently truncates long requests.
   * `context_tokens` is the likely context size of the model's server.
   */
  truncation?: { sent_tokens: number; billed_tokens: number; context_tokens: number };
  /**
   * The tokens of recent reasoning that was sent but not billed, so the model probably ignores it. Pass
   * `old_reasoning: "dropped"` to free that space.
   */
  unread_reasoning_tokens?: number;
  /** The family of the named model, such as `claude`, if the server knows it. */
  family?: string;
  /** Whether the model's provider requires a user message first. Present with `family`, or if true. */
  needs_opening?: boolean;
  /**
   * The name of the simplification (fallback step), such as `clean`, that the server applied to this window because the
   * provider rejected an earlier request.
   */
  fallback?: string;
  /**
   * Whether this window is a probe. After a provider rejects a request, the server simplifies later requests. A probe
   * is built without these simplifications, to test whether they are still needed.
   */
  probe?: boolean;
  /**
   * The order of roles that the model requires. `joined` merges messages of one role that dropping others has made
   * adjacent, `one_system` also allows only one system message, and `alternating` merges all adjacent messages of one
   * role. A request in a provider's format already follows this rule.
   */
  roles?: "joined" | "one_system" | "alternating";
}

/** The messages that fit a model's context, in their stored form. */
export interface Window extends WindowSize {
  messages: WindowMessage[];
  /** Names a required message, such as the newest user message, if it does not fit the budget. */
  over_budget?: { seq: number; token_count: number };
  /**
   * The ranges of the log that the window omits wholly or partly, and why. Without `explain`, it is present only with
   * `over_budget`, and lists only the message that does not fit.
   */
  left_out?: { from_seq: number; to_seq: number; reason: string }[];
}

/** The fields of each format's request. Its messages are untyped, so that they fit every version of a provider's SDK. */
interface RequestFields {
  "openai-chat": { messages: any[] };
  "openai-responses": { instructions?: string; input: any[] };
  anthropic: { system?: any; messages: any[] };
  gemini: { config?: { systemInstruction: any }; contents: any[] };
  "gemini-interactions": { system_instruction?: string; input: any[]; store: false };
  bedrock: { system?: any[]; messages: any[] };
  "ai-sdk": { system?: any; messages: any[] };
}

/** What to spread into the call of a provider's SDK. `any` unless `F` names a format. */
export type ModelRequest<F extends Format> = Format extends F ? any : RequestFields[F];

/** A window that was read with `format`, as a request for that provider. */
export interface NextRequest extends WindowSize {
  /** The seq from which the window continues, after the older messages that were dropped or summarised. */
  cut_seq: number;
  /**
   * The conversation's version when the window's older content was last dropped or changed. While this value stays the
   * same, each request begins with the messages of the previous request, so the provider's prompt cache stays valid.
   */
  cut_version: number;
  /** The fields to spread into the model call. They are untyped, so that they fit any provider's SDK. */
  request: any;
  /**
   * The prompt cache breakpoint to add at the end of your instructions, in the request's format. Absent if caching is
   * off, or the provider allows no further breakpoint.
   */
  instructions_breakpoint?: object;
  /** The ranges of the log that the request omits wholly or partly, and why. Present with `explain`. */
  left_out?: Window["left_out"];
  /** What was left out of each message or changed in it. Present with `explain`. */
  notes?: { seq: number; text: string }[];
}

/** The rule that selects the messages of a window. */
export interface Policy {
  /** The rule's name, such as `auto` or `last_n`. */
  strategy: string;
  /** The strategy's options, such as `{ limit: 50 }` for `last_n`. An omitted option uses the strategy's default. */
  config?: Record<string, unknown>;
}

/** The settings that the server stores with a conversation. */
export interface Settings {
  /**
   * The maximum number of tokens in the window (the messages that a model receives), unless a read sets its own size.
   * If omitted, an existing conversation keeps its value. A new conversation uses 8,000, or the `context_tokens` passed
   * to `conversation()` or `turn`.
   */
  token_budget?: number | undefined;
  /**
   * How full the window may become before the server recommends a summary, as a fraction of the token budget (above 0,
   * at most 1). If omitted, an existing conversation keeps its value, and a new conversation uses 0.7.
   */
  trigger_ratio?: number | undefined;
  /**
   * The rule that selects which messages a model receives. If omitted, an existing conversation keeps its policy. A new
   * conversation uses `auto` if a `Chat`, `create` or `turn` creates it, and otherwise the server's `last_n` (up to 400
   * of the newest messages).
   */
  policy?: "auto" | "last_n" | "skip_parts" | "strip_tool_results" | "manual" | "budget" | Policy | undefined;
  /**
   * Your own data about the conversation, such as its user and title. If the conversation exists, `put` replaces all
   * its metadata, `update` merges these keys, `turn` and a `Chat`'s first message add only missing keys, and other
   * calls change nothing. If omitted, existing metadata is kept, and a new conversation has none.
   */
  metadata?: Metadata | undefined;
  /**
   * Erases the conversation this many seconds after its last change (`updated_at`). `null` means never. Pass either
   * this option or `expires_at`. With neither, an existing conversation keeps its expiry, and a new conversation never
   * expires.
   */
  expires_in_seconds?: number | null | undefined;
  /**
   * Erases the conversation at this RFC 3339 time. `null` means never. Pass either this option or `expires_in_seconds`.
   * With neither, an existing conversation keeps its expiry, and a new conversation never expires. `turn` never changes
   * an existing expiry date with this option.
   */
  expires_at?: string | null | undefined;
}

/** Identifies the messages of a chat that were shared by link. */
export interface SharedOptions {
  /** The conversation's version at the time of sharing, as returned by `Chat.fingerprint`. Required. */
  at_version: number;
  /**
   * The digest that `Chat.fingerprint` returned. The server uses the digest to verify that `at_version` still refers to
   * the shared messages, even after a restore from backup. Required.
   */
  fingerprint: string;
  /**
   * How much of the shared chat to copy. Pass the same value as in the share token. `text` (the default) copies the
   * text and files of the user and the assistant, `messages` adds tool calls, results and reasoning, and `all` copies
   * everything.
   */
  see?: "text" | "messages" | "all" | undefined;
}

export interface PutOptions extends Settings {
  /**
   * Creates the conversation as a copy of another. `{ id, at_seq }` copies the events of the conversation `id` up to
   * that seq, and also its settings, so you cannot pass other settings. `{ id, at_version, fingerprint, see? }` copies
   * only what a share link shows. With `since`, a version of the source, it throws `erased` if the source was cleared
   * since. By default, a new conversation starts empty.
   */
  fork_of?: ({ id: string; since?: number } & ({ at_seq: number } | SharedOptions)) | undefined;
  /** Throws `conflict` unless the conversation is at this version. Not checked by default. */
  if_version?: number | undefined;
  /**
   * Backdates the conversation's creation to this RFC 3339 time, as for an import. The time can only move back. If
   * omitted, an existing conversation keeps its time, and a new conversation uses the current time.
   */
  created_at?: string | undefined;
  /**
   * Backdates the conversation's last change to this RFC 3339 time, as for an import. The time can only move back.
   * Ignored if the same call changes an existing conversation's metadata, budget, ratio or policy. By default, each
   * change records the current time.
   */
  updated_at?: string | undefined;
}

/** A conversation's settings and state. */
export interface Conversation extends Settings {
  id: string;
  /**
   * The conversation's status: `active`, or `tombstoned` after `delete`, or an append with `close`, has made the
   * conversation read-only.
   */
  status: string;
  /**
   * A counter that increases with every appended event and with other changes, such as a rewind, a summary or new
   * metadata. The chunks of an open reply do not increase it.
   */
  version: number;
  /** The seq of the log's newest event, even if that event is rewound, or 0 if the log is empty. */
  last_seq: number;
  /**
   * The maximum number of tokens in the window (the messages that a model receives), unless a read sets its own size.
   */
  token_budget: number;
  /** The rule that selects which messages a model receives. */
  policy?: Policy;
  /** Your own data about the conversation, such as its user and title. */
  metadata: Metadata;
  created_at: string;
  updated_at: string;
}

export interface ListedConversation extends Conversation {
  /** Whether a reply is being written. */
  replying: boolean;
  /**
   * What the conversation's queued messages wait for. Absent if the queue is empty and no message from the queue still
   * needs a reply.
   */
  queue?: QueueState;
  /** How many workers the current turn has lost. Absent if it has lost none. */
  losses?: number;
  /** Where the search matched. Present only in search results. */
  hit?: Hit;
}

/**
 * Metadata values to filter by, such as `{ user: "42" }`. A stored array matches if the value is among its first 64
 * items. Each item of a list is a separate filter, so `metadata: { tags: ["a", "b"] }` requires both tags.
 */
export type MetadataFilter = Record<string, string | number | boolean | (string | number | boolean)[]>;

export interface ListOptions extends SearchOptions {
  /**
   * The sort order: by ID (`id`), most recently changed first (`updated`), or most recently created first (`created`).
   * With `queue: "due"`, `oldest` begins with the conversation that has been due longest. The default is `updated` in a
   * search or with `queue`, and otherwise `id`.
   */
  order?: "id" | "updated" | "created" | "oldest" | undefined;
  /** Lists only conversations whose ID begins with this string. By default, any ID matches. */
  prefix?: string | undefined;
  /** Lists `active`, `tombstoned` (deleted) or `all` conversations. The default is `all`, but `active` with a token. */
  status?: string | undefined;
  /**
   * Lists only conversations whose queued messages are in this state. For example, `due` finds the conversations in
   * which your application should now begin a reply. By default, the list is not filtered by queue state.
   */
  queue?: QueueState | undefined;
  /**
   * Lists only the conversations that a handle with this `owned_by` could open. A missing or empty value throws a
   * `TypeError`. By default, the conversations of all owners are listed.
   */
  owned_by?: Metadata;
  /** Lists only conversations whose metadata contains all of these values. By default, no such filter applies. */
  metadata?: MetadataFilter | undefined;
  /**
   * Lists only conversations whose metadata contains all of these values. This is an alias of `metadata` that matches
   * the Python package's name. If you pass both, both filters apply. By default, no such filter applies.
   */
  metadata_contains?: MetadataFilter | undefined;
  /** Leaves out the conversations that have any of these metadata values. By default, none are left out. */
  not_metadata?: MetadataFilter | undefined;
  /**
   * The maximum number of conversations to return. The default is all for `conversations`, 20 for `search`, and 100 for
   * `conversationPage`, which accepts at most 1,000.
   */
  limit?: number | undefined;
  /**
   * The maximum number of conversations to return. This is an alias of `limit` that matches the Python package's name,
   * and overrides `limit` if you pass both. If it is omitted, `limit` applies.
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

export interface SearchDamage {
  /** `true` if a search has skipped messages that are damaged on all replicas. Otherwise absent. */
  damaged?: boolean;
}

export interface EventPage<Event = LogEvent> extends Pick<ConversationPage, "trimmed"> {
  events: Event[];
  next_cursor: number | null;
  has_more: boolean;
}

export interface ReadOptions {
  /**
   * How up to date the read must be. `linearizable` (the default) reflects every acknowledged write. `local` reads the
   * node's own copy, which works without a quorum of nodes, but may be stale.
   */
  consistency?: "linearizable" | "local" | undefined;
  /**
   * Waits until the node that serves the read has caught up to at least this version of the conversation. After five
   * seconds, the node responds with `unavailable`. By default, the read does not wait for a version.
   */
  min_version?: number | undefined;
}

/**
 * Describes a model's context, and everything in it besides the messages. The window is fitted into the space that
 * remains.
 */
export interface Room {
  /**
   * The size of the model's context in tokens, which the messages share with the instructions, tools and output. If
   * neither the call nor its `Chat` sets it, the default is `budget_tokens`, or else the conversation's `token_budget`.
   * On a `Chat`, the default budget of 8,000 covers only the messages.
   */
  context_tokens?: number | undefined;
  /**
   * The tokens to keep free for the model's output. If neither the call nor its `Chat` sets it, the default is a
   * quarter of the context, capped at 4,096. No tokens are kept free unless some option describes the model call, such
   * as `context_tokens`, `model` or `tools`. On a `Chat`, `instructions` alone is not enough.
   */
  output_tokens?: number | undefined;
  /**
   * The name of the model that you will call, such as `gpt-4o`. The name selects how tokens are counted, and which of
   * the provider's rules the request follows. If neither the call nor its `Chat` sets it, no model is assumed.
   */
  model?: string | undefined;
  /**
   * The model's family, such as `claude` or `gemma`, which selects the rules that the request follows. Set it if
   * `model` is an alias that does not reveal the family. The real model's name works too. If neither the call nor its
   * `Chat` sets it, the family is derived from `model`.
   */
  family?: string | undefined;
  /**
   * Whether the plain-text (unsigned) reasoning of earlier turns is sent to the model and counted (`read`), or left out
   * (`dropped`). If neither the call nor its `Chat` sets it, the default is `dropped` for models that are known to
   * discard such reasoning, and otherwise `read`.
   */
  old_reasoning?: "read" | "dropped" | undefined;
  /**
   * The system prompt, which is never stored. `request` and `complete` add it to the request, but `window` only counts
   * its tokens. A `Chat` counts them only together with another option such as `context_tokens` or `model`. If neither
   * the call nor its `Chat` sets it, `request` and `complete` use the leading system messages of the last `sync`, if
   * any.
   */
  instructions?: Instructions | undefined;
  /**
   * The tool definitions of your model call, with JSON schemas. Fastpaca reserves tokens for them but does not add them
   * to the request, so pass them to your provider's SDK too. If neither the call nor its `Chat` sets them, no tools are
   * counted.
   */
  tools?: object | undefined;
  /**
   * The tool choice that you pass to the provider. It only affects the token count. If neither the call nor its `Chat`
   * sets it, no tool choice is counted.
   */
  tool_choice?: string | object | undefined;
  /**
   * The JSON schema for the model's structured output. Fastpaca reserves tokens for it but does not add it to the
   * request, so pass it to your provider's SDK too. If neither the call nor its `Chat` sets it, no schema is counted.
   */
  output_schema?: object | undefined;
}

export interface WindowOptions extends ReadOptions, Room {
  /**
   * The token budget for this read only, in place of the conversation's `token_budget` (the default). With
   * `context_tokens`, the budget is the space that the context leaves for messages, and this option can only lower it.
   */
  budget_tokens?: number | undefined;
  /** Reads the window as it was at this version. The default is the current version. */
  at_version?: number | undefined;
  /** Throws `conflict` unless the conversation is at this version. Not checked by default. */
  if_version?: number | undefined;
  /**
   * Adds `left_out` and `notes`, which say what was left out and why, to the result of `window`. `request` and
   * `complete` do not return these fields. The default is `false`.
   */
  explain?: boolean | undefined;
  /**
   * If `true`, the placeholders that replace omitted content tell the model how to fetch that content with the tool
   * `recall_conversation`. The default is `false`, but the hint is always added if `tools` contains that tool.
   */
  recall?: boolean | undefined;
  /**
   * The comma-separated names of AI SDK tools whose raw output the model must not read, because the tools define
   * `toModelOutput`. When the server rewrites such a tool's result as text, as for a retry, it uses the stored
   * `toModelOutput` text, or omits the output if no such text is stored. The AI SDK adapter sets this option
   * automatically. None by default.
   */
  converted?: string | undefined;
  /**
   * A string, such as a hash, that identifies the instructions and tools that you send to the model but do not pass in
   * these options. Change the string whenever they change, so that the server can drop signed reasoning that the change
   * has invalidated. None by default.
   *
   * Normally, any option that describes the model call makes the server keep part of the budget free for the model's
   * output (see `output_tokens`). With `preamble_id`, the options `model`, `family` and `old_reasoning` do not have
   * that effect. Others, such as `context_tokens` or `tools`, still do.
   */
  preamble_id?: string | undefined;
  /**
   * @internal A digest that identifies which excerpts of other chats could not be loaded. The digest is mixed into
   * `preamble_id`, so that the server notices that the model's input has changed.
   */
  lacks?: string | undefined;
  /** @internal Set if the model's context size is unknown, so that the budget covers only the messages. */
  messages_only?: boolean | undefined;
  /**
   * Selects a shorter or simpler request after the provider has rejected a request. Pass the `retry` value that the
   * server's `/recovery` route returned. `complete` and `reply` set this option automatically. By default, the normal
   * request is read.
   */
  retry?: string;
  /**
   * Lets the server return a probe: a request without the simplifications made after a provider's rejection, to test
   * whether they are still needed. Set it only if you retry rejected calls. The default is `false`, but `complete` and
   * `reply` turn it on when they can retry.
   */
  probe?: boolean;
  /**
   * With `probe`, also allows probes in the middle of a turn, such as after a tool result. A probe is a request that
   * tests whether the simplifications made after a provider's rejection are still needed. Set it only if you report the
   * provider's `5xx` errors and connection failures to `/recovery`. The default is `false`, but `complete` and `reply`
   * turn it on when they can retry.
   */
  probe_in_turn?: boolean;
}

export interface RequestOptions extends WindowOptions {
  /**
   * The provider format of the model's request, and with `complete` also of its response. On a `Chat`, the default is
   * the `format` passed to `conversation()`.
   */
  format?: Format | undefined;
  /**
   * Builds the request with a single system message, followed by strictly alternating user and assistant messages, as
   * some chat templates require. Requires the format `openai-chat`. The default is `false`, but Gemma and Mistral
   * models always receive this form.
   */
  strict?: boolean | undefined;
  /**
   * Prefixes a message's text with the speaker's `name`, as in `Noor: Hello`, if the provider's format has no field for
   * names. Requires a format. The default is `false`, which omits the name if there is no such field.
   */
  names?: boolean | undefined;
  /**
   * Adds breakpoints for Claude's prompt cache, which last five minutes (`5m`) or one hour (`1h`), if the request's
   * format and model support them. If neither the call nor its `Chat` sets it, the policy `auto` adds five-minute
   * breakpoints, and other policies add none.
   */
  cache_ttl?: "5m" | "1h" | undefined;
}

/** Options for reading messages in order to display them on a chat page. */
export interface ShowOptions {
  /**
   * For each message that has alternatives, such as a regenerated reply, lists the seqs of the message and its
   * alternatives in a field `versions`. The field is on the event, or for `history` in `details`. The default is
   * `false`.
   */
  versions?: boolean | undefined;
  /**
   * Reads the branch that contains the event with this seq, without switching to that branch. A branch is one path
   * through the conversation's edits and regenerated replies. By default, `events` reads the whole log, while searches,
   * `watch` and `history` read the current branch.
   */
  branch?: number | undefined;
  /**
   * How files are returned. `inline` (the default) embeds their data in the messages. `link` replaces the data with
   * URLs that work in an `<img>`. If the server requires keys, the URLs expire within two hours.
   */
  media?: "inline" | "link" | undefined;
}

export interface EventsOptions extends ReadOptions, ShowOptions, SearchOptions {
  /**
   * Returns the oldest (`asc`) or the newest (`desc`) events first. The default is `desc` in a search (`search` or
   * `q`), and otherwise `asc`.
   */
  order?: "asc" | "desc" | undefined;
  /** The maximum number of events to return. The default is all for `events`, and 20 for `search`. */
  limit?: number | undefined;
  /**
   * Continues past the event with this seq, in the chosen order. By default, the read starts at the first event in that
   * order.
   */
  cursor?: number | undefined;
  /**
   * Starts the read just past the message with this ID, in the chosen order. `cursor` does the same with a seq. By
   * default, the read starts at the first event in that order.
   */
  after?: string | undefined;
  /**
   * Returns only the message with this ID. Cannot be combined with `cursor`, `after`, `wait` or a range of seqs. By
   * default, any message matches.
   */
  id?: string | undefined;
  /**
   * Whether `events` also returns rewound events. The default is `true`. Ignored with `branch`, and in a search, where
   * `q_versions: "all"` finds rewound events instead.
   */
  include_taken_back?: boolean | undefined;
  /**
   * How many seconds `events` waits for a new event if there is none yet, up to 60. Requires ascending order, and
   * `cursor` or `after`. In a search or with `branch`, it throws `invalid_request`. By default, the read does not wait.
   */
  wait?: number | undefined;
  /**
   * Returns each message as you appended it, in the event's `message` field. Pass the provider format in which you
   * appended the messages, because messages of other formats are not translated. By default, events are returned in
   * Fastpaca's stored form, with `role` and `parts`.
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
   * A unique key for this write. The server applies a repeated call with the same key only once, and remembers at least
   * a conversation's newest 1,000 keys. Pass your own key if a job can run again after a crash. The default is a new
   * random key for each call, which makes the client's automatic retries safe.
   */
  idempotency_key?: string | undefined;
  /**
   * The provider format of the messages, such as `openai-chat`. On a `Chat`, the default is the `format` passed to
   * `conversation()`. `sync` requires a format. `append` works without one, but then does not skip messages whose IDs
   * are already stored.
   */
  format?: Format | undefined;
  /**
   * Creates the conversation with these settings if it does not exist. On a `Chat`, the default is the settings passed
   * to `conversation()`. On the `Fastpaca` client, there is no default, so a missing conversation throws `not_found`.
   */
  create?: Settings | undefined;
  /**
   * Keys to merge into the conversation's metadata, atomically with the write. `null` removes a key. None by default.
   */
  metadata?: Metadata | undefined;
  /**
   * Makes a reply due, so that a worker (`work`) answers even if this process dies. Not with `if_replying: "proceed"`.
   * The default is `false`.
   */
  due?: boolean | undefined;
  /**
   * Removes all events after this seq from the transcript before appending, in one atomic step. A negative value counts
   * from the end: -2 rewinds the newest two events. The log keeps the rewound events. By default, nothing is rewound.
   */
  rewind_to?: number | undefined;
  /**
   * Throws `conflict` unless the conversation is at this version. A sync that changes nothing succeeds at any version.
   * Not checked by default.
   */
  if_version?: number | undefined;
  /**
   * Throws `moved_on` if the transcript has changed since this version. Unlike `if_version`, it allows notes, metadata
   * and summaries. Not checked by default.
   */
  if_transcript?: number | undefined;
  /**
   * What to do if this write adds a user message or rewinds while a model's reply is still streaming. `reject` (the
   * default) throws the error `replying`, and `stop` stops the reply first. `proceed` adds the message while the reply
   * continues, but acts as `reject` if the write rewinds. Other writes, such as a note without a rewind, ignore this
   * option.
   */
  if_replying?: IfReplying | undefined;
  /**
   * How the tokens of new messages are counted, such as `anthropic:claude-sonnet-4-5`. The default is the server's
   * configured estimator. If a `Chat` has a Claude or Gemini `model`, its `append` and `sync` default to that model's
   * estimator instead.
   */
  estimator?: string | undefined;
  /**
   * Appends every message even if its ID is already stored, and records the IDs even without `format`. Use it to copy
   * another conversation's log exactly. It has no effect on a note, which has no ID. The default is `false`.
   */
  keep_ids?: boolean | undefined;
  /**
   * Makes the conversation permanently read-only after this write, and stops any open reply. The messages remain
   * readable, and later writes throw `tombstoned`. The default is `false`.
   */
  close?: boolean | undefined;
  /**
   * Pins the appended messages, so that the model still receives them after other old messages are dropped or
   * summarised. A pin lasts until its message is rewound or redacted. A note is never sent to the model, even if
   * pinned. The default is `false`.
   */
  pin?: boolean | undefined;
  /**
   * The provider's token `usage` for the model's reply that you append. The policy `auto` corrects its token estimates
   * with it. Omit it for notes and user messages. None by default.
   */
  usage?: object | null | undefined;
  /**
   * Records which request produced the model's reply that you append: pass the `receipt` that was returned with that
   * request's window. Omit it for notes and user messages. `Chat.append` defaults to the receipt of the `request()`
   * that still awaits its reply, and other methods record none by default.
   */
  receipt?: string | undefined;
  /**
   * Aborting this signal stops the retries and rejects the call's promise. The server may still apply a request that
   * was already sent. None by default.
   */
  signal?: AbortSignal | null | undefined;
}

export interface SyncOptions extends Pick<
  AppendOptions,
  "idempotency_key" | "format" | "create" | "metadata" | "if_version" | "if_transcript" | "if_replying" | "estimator"
> {
  /**
   * Allows the list to drop or change stored messages, as after an edit or a regenerate. The server then rewinds the
   * transcript to the first difference, and appends the rest of the list. The default is `false`, so such a list throws
   * `moved_on`.
   */
  rewind?: boolean | undefined;
  /**
   * Ignores some differences when the list is compared with the stored messages: whitespace around text, the query
   * string of a file's URL, the content of tool results, and system messages that have moved. Use this option if your
   * client rewrites old messages. The default is `false`.
   */
  loose?: boolean | undefined;
  /**
   * The `version` that the previous sync of this list returned. The server compares the list with the transcript at
   * that version, so later changes by other writers are kept. By default, the current transcript is compared, but
   * `Chat.sync` passes the version itself if the list extends its previous list and `rewind` is not set.
   */
  base_version?: number | undefined;
  /**
   * The `fingerprint` that the previous sync returned. Requires `base_version`. The sync throws `moved_on` if that
   * version now refers to different messages, as after a restore from backup. By default, this is checked only when
   * `Chat.sync` passes `base_version` itself.
   */
  base_fingerprint?: string | undefined;
  /**
   * Adds `fingerprint`, a digest of the conversation's history, to the result. Pass the digest as `base_fingerprint` to
   * the next sync. In `Fastpaca.sync`, the default is `false`. In `Chat.sync`, the default is `true`, unless you pass
   * `base_version`, `idempotency_key` or `partial`.
   */
  fingerprint?: boolean | undefined;
  /**
   * The number of messages that your list contained at `base_version`. If the conversation has been erased since then,
   * the server uses this number to avoid storing the erased messages again. If omitted, such a sync throws `moved_on`.
   * Requires `base_version`, and cannot be combined with `partial`.
   */
  base_count?: number | undefined;
  /**
   * Declares that the list contains only the messages added since an earlier sync, instead of the whole history. You
   * must also pass that sync's `version` as `base_version`. The default is `false`.
   */
  partial?: boolean | undefined;
  /**
   * Aborting this signal stops the retries and rejects the call's promise. The server may still apply a request that
   * was already sent. None by default.
   */
  signal?: AbortSignal | null | undefined;
}

/** What a sync has changed. */
export interface Synced {
  /**
   * The conversation's version after the sync. Pass it as `if_transcript` when you begin the reply, so that a duplicate
   * request cannot start a second reply.
   */
  version: number;
  fingerprint?: string;
  /** The seqs of the appended events, including copies of stored messages that follow a changed message. */
  appended: number[];
  /** The range of events that the sync has rewound, if any. */
  rewound?: SeqRange;
  /** The seq of the list's last message. Absent if that message is not in the transcript. */
  seq?: number;
  /**
   * The indexes in your list of the messages that were not stored again, because they had been rewound, redacted or
   * erased.
   */
  skipped: number[];
  /** How many messages other writers have appended since `base_version` that are missing from your list. */
  unseen: number;
  /**
   * `true` if this write created the conversation. Absent with `owned_by` or `others`, because the ownership check
   * creates the conversation first.
   */
  created?: boolean;
  /**
   * `true` if an earlier request with this idempotency key was applied. `version` and `appended` describe that request.
   */
  deduped?: boolean;
}

/**
 * Where the appended messages are in the log. For one message, the result has `seq` and `token_estimate`. For a list,
 * it has `first_seq` and `last_seq` instead. `Chat.append` treats a list of one message as one message.
 */
export interface Appended {
  seq: number;
  /** The conversation's version after the append. */
  version: number;
  token_estimate: number;
  first_seq?: number;
  last_seq?: number;
  seqs?: number[];
  /**
   * `true` if this write created the conversation. Absent with `owned_by` or `others`, because the ownership check
   * creates the conversation first.
   */
  created?: boolean;
  /** `true` if nothing was appended, because the idempotency key or all of the messages' IDs were already stored. */
  deduped?: boolean;
}

/** The options of an append whose messages wait in the server's queue while a reply or a tool call is unfinished. */
export interface QueueOptions extends Omit<AppendOptions, "if_replying" | "rewind_to" | "close"> {
  /**
   * Queues the messages on the server, and appends them once no reply is streaming and no tool call awaits its result
   * or approval. If there is nothing to wait for, they are appended immediately. Required: messages are never queued by
   * default.
   */
  if_replying: "queue";
}

export interface Queued {
  /** The ID (not a count) of the queue entry that contains these messages. Pass it to `withdraw` to remove them. */
  queued: number;
  /** The conversation's version after the messages were queued. */
  version: number;
  /**
   * What the conversation's queued messages wait for. Absent if the queue is empty and no message from the queue still
   * needs a reply.
   */
  queue?: QueueState;
  /** `true` if an earlier request with the same idempotency key or message IDs had already queued the messages. */
  deduped?: boolean;
}

export type QueuedMessage = Pick<LogEvent, "role" | "parts" | "metadata" | "token_count" | "inserted_at"> & {
  queued: number;
};

export interface RewindOptions {
  /** The provider format in which the result lists the rewound events. The default is Fastpaca's stored form. */
  format?: Format | undefined;
  /**
   * A unique key for this write. The server applies a repeated call with the same key only once, and remembers at least
   * a conversation's newest 1,000 keys. Pass your own key if a job can run again after a crash. The default is a new
   * random key for each call, which makes the client's automatic retries safe.
   */
  idempotency_key?: string | undefined;
  /**
   * Throws `conflict` unless the conversation is at this version. Not checked by default, or by an `edit` that changes
   * nothing.
   */
  if_version?: number | undefined;
  /**
   * Throws `moved_on` if the transcript has changed since this version. Unlike `if_version`, it allows notes, metadata
   * and summaries. Not checked by default.
   */
  if_transcript?: number | undefined;
  /**
   * What to do if a model's reply is still streaming. `reject` (the default) throws the error `replying`, and `stop`
   * stops the reply first.
   */
  if_replying?: "reject" | "stop" | undefined;
}

export interface Rewound {
  /** The conversation's version after the rewind. */
  version: number;
  events: LogEvent[];
}

export type SwitchOptions = Omit<RewindOptions, "idempotency_key" | "format">;

export interface Switched {
  /** The conversation's version after the switch. */
  version: number;
  /**
   * The seq that the event you switched to now has in the transcript. The seq differs from the one you passed if the
   * switch appended a copy of the event.
   */
  seq: number;
  /** Whether the switch changed the transcript. `false` if the requested branch was already the current branch. */
  changed: boolean;
}

export interface EditOptions extends Omit<RewindOptions, "if_replying"> {
  /**
   * What to do if a model's reply is still streaming. `reject` (the default) throws the error `replying`, and `stop`
   * stops the reply first. `proceed` makes the edit while the reply continues, but acts as `reject` if several replies
   * are open, or the reply extends a stored message.
   */
  if_replying?: IfReplying | undefined;
  /**
   * The provider format of the new message. On a `Chat`, the default is the `format` passed to `conversation()`. On the
   * `Fastpaca` client, it is optional and has no default.
   */
  format?: Format | undefined;
  /**
   * How the tokens of new messages are counted, such as `anthropic:claude-sonnet-4-5`. On a `Chat` with a Claude or
   * Gemini `model`, the default is that model's estimator. Otherwise it is the server's configured estimator.
   */
  estimator?: string | undefined;
}

/** The result of an edit. */
export interface Edited {
  /** The conversation's version after the edit. */
  version: number;
  /** The seq of the new message. */
  seq: number;
  /**
   * Whether the edit changed the message. `false` if the message already had this content, or the request was a retry.
   */
  changed: boolean;
}

/** A message's metadata after a patch. */
export interface Patched {
  /** The conversation's version after the patch. */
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
  /**
   * The messages and earlier summaries to summarise, as plain text. Long tool calls and results are shortened, and
   * reasoning is left out.
   */
  transcript: string;
}

/** How a reply has ended. */
export interface Outcome {
  /**
   * Why the reply ended. `completed` includes output that reached the token limit, and `failed` includes a stream that
   * broke off. `abandoned` means that the writer was silent for `idle_seconds`, or the reply lasted an hour.
   * `too_large` means that the reply exceeded a size limit of the server, and its message was truncated to fit.
   */
  status: "completed" | "stopped" | "failed" | "abandoned" | "too_large";
  /** The seqs of the events that store the reply. Empty if the reply left no message. */
  seqs: number[];
  /** The conversation's version when the reply ended, before any queued messages moved into the transcript. */
  version: number;
  /** Why the model's output ended, such as `stop`, `tool_calls` or `length`. */
  finish_reason?: string;
  provider_finish_reason?: string;
  /** The provider's explanation of the finish reason, such as the `stop_details` of Claude's refusal. */
  provider_finish_details?: Record<string, unknown>;
  model?: string;
  usage?: { input_tokens?: number; output_tokens?: number; [field: string]: unknown };
  sources?: { url?: string; title?: string; [field: string]: unknown }[];
  error?: { message: string; type?: string; code?: string | number };
  /**
   * What the conversation's queued messages wait for. Absent if the queue is empty and no message from the queue still
   * needs a reply.
   */
  queue?: QueueState;
  /**
   * The version to pass as `if_version` when you begin the next reply, so that only one worker begins it. Present only
   * if queued messages have moved into the transcript and now need a reply.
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
   * Reports an edit or a switch of branches as a single `rewrite` frame. The default is `false`, which reports a
   * `rewind` frame, followed by an `event` frame for each message that is appended again.
   */
  rewrites?: boolean | undefined;
  /**
   * Detects a restore from backup when you resume a stream. Pass the `history` ID of the frame whose `version` you pass
   * as the cursor. If the cluster has been restored since that frame, the stream begins with a `reset` frame. By
   * default, a restore before this call is not checked for.
   */
  history?: string | undefined;
  /** Called with `false` after each failed attempt to connect, and with `true` once connected. None by default. */
  onConnection?: ((isConnected: boolean) => void) | undefined;
  /** Aborting this signal closes the stream and ends the iteration without an error. None by default. */
  signal?: AbortSignal | undefined;
}

export interface SeqRange {
  from_seq: number;
  to_seq: number;
}

/** What a redaction has reached, and what it has left. */
export interface Redaction {
  erasure: number;
  version: number;
  /** The summaries that were ended, because they may have repeated the message. */
  ended_summaries: SeqRange[];
  /** The seqs of the events in which a result of the recall tool quoted the message, and was redacted too. */
  redacted_results: number[];
  /** The seqs of events that still quote the message in such a result. Empty once an upgrade is final. */
  quoted_by: number[];
  /** The summaries that cover the message and stay. */
  summaries: SeqRange[];
}

/**
 * One change of a conversation. To resume after a frame, pass its `version` as the cursor, together with its `history`.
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
