// What the HTTP API takes and returns. Fields keep the names that they have there.

export type Format = "openai-chat" | "openai-responses" | "anthropic" | "gemini" | "bedrock" | "ai-sdk";
export type ReplyFormat = Format | "text" | "json";
/** With `unknown`, this would reject an interface. */
export type Metadata = Record<string, any>;
export type Query = Record<string, string | number | boolean | undefined>;
/** What a request does while a reply is open. The default is `reject`. */
export type IfReplying = "reject" | "stop" | "proceed";
/** What queued messages wait for. With `due`, they wait only for somebody to begin a reply. */
export type QueueState = "awaits_reply" | "awaits_results" | "due";

/** A system prompt: a text, your provider's blocks, or system messages. Their cache breakpoints are kept and counted. */
export type Instructions = string | object | readonly object[];

export interface Part {
  type: string;
  [more: string]: unknown;
}

export interface NewEvent {
  role: string;
  parts?: Part[];
  content?: string;
  metadata?: Metadata;
  token_count?: number;
}

export interface LogEvent {
  seq: number;
  id?: string;
  role: string;
  parts: Part[];
  metadata: Metadata;
  token_count: number;
  inserted_at: string;
  created_at?: string;
  /** The event was rewound. */
  taken_back?: boolean;
  /** The event was redacted. */
  erased?: boolean;
  /** With `versions`, if it has alternatives: their seqs and its own, oldest first. */
  versions?: number[];
  /** With `versions`, on the last event: the rewound ones that followed it, as after a regenerate that failed. */
  next_versions?: number[];
  /** With `versions`: the event that a switch has copied. */
  copy_of?: number;
  /** In the results of a search. */
  hit?: Hit;
}

/** Where a search has matched. `highlight` splits it for a page. */
export interface Hit {
  /** The message, or else the `key` of the conversation's metadata. */
  seq?: number;
  key?: string;
  /** Plain text. */
  snippet: string;
  /** In code points of the snippet. */
  matches: { start: number; end: number }[];
}

export interface SearchOptions {
  /** Terms that must all occur. Double quotes make a phrase. */
  q?: string | undefined;
  /** `all` adds tool calls and results, reasoning, system messages and the names of files. */
  q_in?: "text" | "all" | undefined;
  /** `all` searches every branch, not only the transcript. */
  q_versions?: "current" | "all" | undefined;
}

/** A message of a window. A summary, or the marker of a gap, has the last seq that it stands for. */
export interface WindowMessage extends LogEvent {
  to_seq?: number;
}

interface WindowSize {
  version: number;
  used_tokens: number;
  needs_compaction: boolean;
  /** The server has a plan for a summary. */
  compaction_due?: boolean;
  /** The number of things that were left out of messages or changed in them. `explain` lists them. */
  omitted?: number;
  /** With a `Room`: what it leaves for the messages. */
  budget_tokens?: number;
  /** With a `Room`: the tokens of its instructions, tools and output schema. */
  reserved_tokens?: number;
  /** With a `Room`: the estimate of the input that the provider will bill. */
  input_tokens?: number;
  /** Records this request. Store it with the reply. */
  receipt?: string;
  /** The named model rejects its reasoning once anything before that has changed. */
  binds_reasoning?: boolean;
  /** The billed input shows that the model's server cuts requests, probably to `context_tokens`. */
  truncation?: { sent_tokens: number; billed_tokens: number; context_tokens: number };
  /** Recent reasoning that the billed input lacks. With `old_reasoning: "dropped"`, it would take no room. */
  unread_reasoning_tokens?: number;
  /** The family of the named model, such as `claude`, if the server knows it. */
  family?: string;
  /** With `family`: whether the model's provider needs a user message first. */
  needs_opening?: boolean;
  /** After a rejection: the step that has made the history plainer. */
  fallback?: string;
  /** Whether the window ignores the steps of the fallback that are in force. */
  probe?: boolean;
  /** The named model restricts the order of roles, or may do so. */
  roles?: "joined" | "one_system" | "alternating";
}

export interface Window extends WindowSize {
  messages: WindowMessage[];
  /** The newest user message, or something else that a model needs, does not fit the budget. */
  over_budget?: { seq: number; token_count: number };
  /** With `explain`, or `over_budget`. */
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

/** A window with `format`. */
export interface NextRequest extends WindowSize {
  /** The first message after everything that was left out. */
  cut_seq: number;
  /** While this stays, requests begin with the same messages. */
  cut_version: number;
  /** Untyped, so that it fits the parameters of any provider's SDK. */
  request: any;
  /** The cache breakpoint for the instructions, in the request's format. */
  instructions_breakpoint?: object;
  /** With `explain`. */
  left_out?: Window["left_out"];
  notes?: { seq: number; text: string }[];
}

export interface Policy {
  strategy: string;
  config?: Record<string, unknown>;
}

export interface Settings {
  token_budget?: number | undefined;
  trigger_ratio?: number | undefined;
  policy?: "auto" | "last_n" | "skip_parts" | "strip_tool_results" | "manual" | "budget" | Policy | undefined;
  metadata?: Metadata | undefined;
  expires_in_seconds?: number | null | undefined;
  expires_at?: string | null | undefined;
}

/** The claims of a share token. */
export interface SharedOptions {
  at_version: number;
  fingerprint: string;
  see?: "text" | "messages" | "all" | undefined;
}

export interface PutOptions extends Settings {
  fork_of?: ({ id: string } & ({ at_seq: number } | SharedOptions)) | undefined;
  if_version?: number | undefined;
  /** The dates of an imported conversation. */
  created_at?: string | undefined;
  updated_at?: string | undefined;
}

export interface Conversation extends Settings {
  id: string;
  status: string;
  version: number;
  last_seq: number;
  token_budget: number;
  policy?: Policy;
  metadata: Metadata;
  created_at: string;
  updated_at: string;
}

export interface ListedConversation extends Conversation {
  /** A reply is open. */
  replying: boolean;
  queue?: QueueState;
  /** In the results of a search. */
  hit?: Hit;
}

/** Every value must match, also of a list. A stored array matches if one of its elements does. */
export type MetadataFilter = Record<string, string | number | boolean | (string | number | boolean)[]>;

export interface ListOptions extends SearchOptions {
  order?: "id" | "updated" | "created" | undefined;
  prefix?: string | undefined;
  status?: string | undefined;
  queue?: QueueState | undefined;
  metadata?: MetadataFilter | undefined;
  /** As `metadata`. In Python, only this name matches the elements of a list. */
  metadata_contains?: MetadataFilter | undefined;
  /** Leaves out the conversations that match any of these values. */
  not_metadata?: MetadataFilter | undefined;
  /** The most conversations to return. By default, all. */
  limit?: number | undefined;
  /** As `limit`. In Python, only this name limits the total. */
  max_results?: number | undefined;
  /** The `next_cursor` of a page. */
  cursor?: string | undefined;
}

export interface ConversationPage {
  conversations: ListedConversation[];
  /** `null` on the last page. */
  next_cursor: string | null;
  /** Some messages were not searched, because only the archive has them. */
  trimmed?: boolean;
}

export interface EventPage<Event = LogEvent> extends Pick<ConversationPage, "trimmed"> {
  events: Event[];
  next_cursor: number | null;
  has_more: boolean;
}

export interface ReadOptions {
  consistency?: "linearizable" | "local" | undefined;
  min_version?: number | undefined;
}

/** A model's context, and what shares it with the messages. The window takes what is left. */
export interface Room {
  /** The model's context size. By default, the conversation's budget. */
  context_tokens?: number | undefined;
  /** What to leave for the output. By default a quarter of the context, at most 4,096. */
  output_tokens?: number | undefined;
  /** Selects the estimator, and the rules for reasoning and cache breakpoints. */
  model?: string | undefined;
  /** Selects those rules for an alias: a family such as `claude` or `gemma`, or the name of the model behind it. */
  family?: string | undefined;
  /** What the model does with the unsigned reasoning of earlier turns, if its name does not tell. */
  old_reasoning?: "read" | "dropped" | undefined;
  instructions?: Instructions | undefined;
  /** As your provider's SDK takes them, with JSON schemas. They are only counted, as are the following fields. */
  tools?: object | undefined;
  tool_choice?: string | object | undefined;
  output_schema?: object | undefined;
}

export interface WindowOptions extends ReadOptions, Room {
  budget_tokens?: number | undefined;
  at_version?: number | undefined;
  if_version?: number | undefined;
  explain?: boolean | undefined;
  /** Placeholders name the recall tool. They also do if `tools` has it. */
  recall?: boolean | undefined;
  /** Tools whose stored outputs the model may not read, with commas. The AI SDK adapter passes them itself. */
  converted?: string | undefined;
  /** Stands in the receipt for instructions and tools that are not posted. With it, a `model` alone posts nothing. */
  preamble_id?: string | undefined;
  /** @internal What the excerpts of other chats lack. It becomes a part of `preamble_id`. */
  lacks?: string | undefined;
  /** After a rejection: the token for the next attempt. `complete` and `reply` pass it themselves. */
  retry?: string;
  /** You retry a rejected call, so the window may ignore the steps of the fallback. `complete` and `reply` set it. */
  probe?: boolean;
  /** You also report a `5xx` or a lost connection, so probes may come within an agent's turn. */
  probe_in_turn?: boolean;
}

export interface RequestOptions extends WindowOptions {
  format?: Format | undefined;
  strict?: boolean | undefined;
  names?: boolean | undefined;
  /** The lifetime of Claude's cache. It also turns breakpoints on under any policy. */
  cache_ttl?: "5m" | "1h" | undefined;
}

/** How a chat page reads messages. */
export interface ShowOptions {
  /** Adds `versions` to the events that have alternatives. */
  versions?: boolean | undefined;
  /** Reads the branch through this seq. Its events that are not in the transcript have `taken_back`. */
  branch?: number | undefined;
  /** `link` replaces files by URLs that need no header, and expire. */
  media?: "inline" | "link" | undefined;
}

export interface EventsOptions extends ReadOptions, ShowOptions, SearchOptions {
  order?: "asc" | "desc" | undefined;
  /** The most events to return. By default, all. */
  limit?: number | undefined;
  /** Begins after this seq. */
  cursor?: number | undefined;
  /** Begins after the message with this ID. */
  after?: string | undefined;
  /** Only the message with this ID. */
  id?: string | undefined;
  include_taken_back?: boolean | undefined;
  /** With `cursor`: waits this many seconds for an event. */
  wait?: number | undefined;
  format?: Format | undefined;
}

/** An event that was read with `format`. */
export interface FormattedEvent<Message = any> extends Omit<
  LogEvent,
  "id" | "role" | "parts" | "metadata" | "token_count"
> {
  message: Message;
  /** The patched keys, and metadata that the format has no field for. */
  metadata?: Metadata;
  /** `null` if the message is not valid in that format, and keeps its stored form. */
  format?: Format | null;
}

export interface AppendOptions {
  /** Random by default. Store your own with a job that can run again after a crash. */
  idempotency_key?: string | undefined;
  format?: Format | undefined;
  create?: Settings | undefined;
  /** Merged into the conversation's metadata. */
  metadata?: Metadata | undefined;
  /** Rewinds the events after this seq in the same step. */
  rewind_to?: number | undefined;
  /** Rewinds a message with the same ID and other content, and everything after it. */
  replace?: boolean | undefined;
  if_version?: number | undefined;
  if_replying?: IfReplying | undefined;
  estimator?: string | undefined;
  keep_ids?: boolean | undefined;
  close?: boolean | undefined;
  /** Keeps the messages in the window until they are rewound or redacted. */
  pin?: boolean | undefined;
  /** The provider's usage for the model call that wrote the messages. The policy `auto` corrects its estimates with it. */
  usage?: object | null | undefined;
  /** That of the window for that call. A `Chat` passes the one of its last `request`. */
  receipt?: string | undefined;
  /** Ends the wait during an outage. A request that is under way may still be applied. */
  signal?: AbortSignal | null | undefined;
}

export interface SyncOptions extends Pick<
  AppendOptions,
  "idempotency_key" | "format" | "create" | "metadata" | "if_version" | "if_replying" | "estimator"
> {
  /** Allows an edit or a regenerate. Otherwise, a list that differs from the log is rejected with `moved_on`. */
  rewind?: boolean | undefined;
  /** For a list that rewrites old messages: whitespace, the query of a file's URL and tool results may differ. */
  loose?: boolean | undefined;
  /** The version at which the list was last in step. */
  base_version?: number | undefined;
  /** The `fingerprint` that came with `base_version`. It tells whether a restore has lost that history. */
  base_fingerprint?: string | undefined;
  /** Adds `fingerprint` to the result. */
  fingerprint?: boolean | undefined;
  /** The length that the list had at `base_version`. */
  base_count?: number | undefined;
  /** The list has only the messages that are new since `base_version`. */
  partial?: boolean | undefined;
  /** Ends the wait during an outage. A request that is under way may still be applied. */
  signal?: AbortSignal | null | undefined;
}

export interface Synced {
  /** Begin the reply with this as `if_version`. */
  version: number;
  fingerprint?: string;
  /** The seqs of the new events. */
  appended: number[];
  rewound?: SeqRange;
  /** The event of the last message that was sent. */
  seq?: number;
  /** The positions in the list of messages that stay out, such as redacted, rewound or erased ones. */
  skipped: number[];
  /** How many messages others have appended that the list lacks. */
  unseen: number;
  created?: boolean;
  deduped?: boolean;
}

/** One message has `seq` and `token_estimate`; a list has `first_seq` and `last_seq`. */
export interface Appended {
  seq: number;
  version: number;
  token_estimate: number;
  first_seq?: number;
  last_seq?: number;
  seqs?: number[];
  created?: boolean;
  deduped?: boolean;
}

/** The messages wait until no reply is open and no tool call awaits its result. */
export interface QueueOptions extends Omit<AppendOptions, "if_replying" | "rewind_to" | "replace" | "close"> {
  if_replying: "queue";
}

export interface Queued {
  /** The number with which to withdraw the messages. */
  queued: number;
  version: number;
  queue?: QueueState;
  deduped?: boolean;
}

export type QueuedMessage = Pick<LogEvent, "role" | "parts" | "metadata" | "token_count" | "inserted_at"> & {
  queued: number;
};

export interface RewindOptions {
  /** That of the events in the result. By default, they have their stored form. */
  format?: Format | undefined;
  idempotency_key?: string | undefined;
  if_version?: number | undefined;
  if_replying?: "reject" | "stop" | undefined;
}

export interface Rewound {
  version: number;
  events: LogEvent[];
}

export type SwitchOptions = Omit<RewindOptions, "idempotency_key" | "format">;

export interface Switched {
  version: number;
  /** Where the named event is in the transcript now. */
  seq: number;
  /** `false` if the branch was the transcript already. */
  changed: boolean;
}

export interface EditOptions extends Omit<RewindOptions, "if_replying"> {
  /** With `proceed`, an open reply goes on. */
  if_replying?: IfReplying | undefined;
  format?: Format | undefined;
  estimator?: string | undefined;
}

/** `seq` is that of the new message. `changed` is `false` if it had this content already. */
export interface Edited {
  version: number;
  seq: number;
  changed: boolean;
}

/** A message's metadata after a patch. */
export interface Patched {
  version: number;
  seq: number;
  metadata: Metadata;
}

/** The server's plan for the next summary. */
export interface Plan {
  from_seq: number;
  to_seq: number;
  read_version: number;
  max_tokens: number;
  transcript: string;
}

export interface Outcome {
  status: "completed" | "stopped" | "failed" | "abandoned" | "too_large";
  /** The events that the reply became. */
  seqs: number[];
  version: number;
  /** Why the model's output ended, such as `stop`, `tool_calls` or `length`. */
  finish_reason?: string;
  provider_finish_reason?: string;
  model?: string;
  usage?: { input_tokens?: number; output_tokens?: number; [field: string]: unknown };
  sources?: { url?: string; title?: string; [field: string]: unknown }[];
  error?: { message: string; type?: string; code?: string | number };
  queue?: QueueState;
  /** If queued messages have joined the transcript: the `if_version` of the reply to them. */
  due_version?: number;
}

export interface FollowOptions extends Pick<ShowOptions, "media"> {
  /** Adds the frames `replies`, `chunks` and `reply_ended`. */
  replies?: boolean | undefined;
  /** An edit, a switch or a sync that appends copies sends one `rewrite` frame, without the messages. */
  rewrites?: boolean | undefined;
  /** The `history` of the frame that `cursor` is from. After a restore, the first frame is then a `reset`. */
  history?: string | undefined;
  /** Gets `false` after each attempt to connect that has failed, and `true` after one that has succeeded. */
  onConnection?: ((isConnected: boolean) => void) | undefined;
  /** Ends the iteration. */
  signal?: AbortSignal | undefined;
}

export interface SeqRange {
  from_seq: number;
  to_seq: number;
}

/** To resume after a frame, pass its `version` as the cursor, and its `history`. Servers up to 0.6.0 name none. */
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
