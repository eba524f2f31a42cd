// What the HTTP API takes and returns. Fields keep the names that they have there.

export type Format = "openai-chat" | "openai-responses" | "anthropic" | "gemini" | "bedrock" | "ai-sdk";
export type ReplyFormat = Format | "text" | "json";
export type Metadata = Record<string, unknown>;
export type Query = Record<string, string | number | boolean | undefined>;
/** What a request does while a reply is open. The default is `reject`. */
export type IfReplying = "reject" | "stop" | "proceed";

export interface Part { type: string; [more: string]: unknown }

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
  /** The event was rewound. */
  taken_back?: boolean;
  /** The event was redacted. */
  erased?: boolean;
}

/** A message of a window. A summary has the last seq that it covers. */
export interface WindowMessage extends LogEvent { to_seq?: number }

interface WindowSize {
  version: number;
  used_tokens: number;
  needs_compaction: boolean;
  /** The server has a plan for a summary. */
  compaction_due?: boolean;
  /** The number of things that were left out of messages or changed in them. `explain` lists them. */
  omitted?: number;
}

export interface Window extends WindowSize {
  messages: WindowMessage[];
  /** The newest user message, or something else that a model needs, does not fit the budget. */
  over_budget?: { seq: number; token_count: number };
  /** With `explain`, or `over_budget`. */
  left_out?: { from_seq: number; to_seq: number; reason: string }[];
}

/** A window with `format`. */
export interface NextRequest extends WindowSize {
  /** The first message after everything that was left out. */
  cut_seq: number;
  /** While this stays, requests begin with the same messages. */
  cut_version: number;
  /** Untyped, so that it fits the parameters of any provider's SDK. */
  request: any;
}

export interface Settings {
  token_budget?: number;
  trigger_ratio?: number;
  policy?: { strategy: string; config?: Record<string, unknown> };
  metadata?: Metadata;
  expires_in_seconds?: number | null;
  expires_at?: string | null;
}

export interface Conversation extends Settings {
  id: string;
  status: string;
  version: number;
  last_seq: number;
  token_budget: number;
  metadata: Metadata;
  created_at: string;
  updated_at: string;
}

export interface ListOptions {
  order?: "id" | "updated";
  prefix?: string;
  status?: string;
  metadata?: Record<string, string | number | boolean>;
  /** The most conversations to return. By default, all. */
  limit?: number;
}

export interface AppendOptions {
  /** Random by default. Store your own with a job that can run again after a crash. */
  idempotency_key?: string;
  format?: Format;
  create?: Settings;
  /** Merged into the conversation's metadata. */
  metadata?: Metadata;
  /** Rewinds the events after this seq in the same step. */
  rewind_to?: number;
  /** Rewinds a message with the same ID and other content, and everything after it. */
  replace?: boolean;
  if_version?: number;
  if_replying?: IfReplying;
  estimator?: string;
  close?: boolean;
}

/** One message has `seq` and `token_estimate`; a list has `first_seq` and `last_seq`. */
export interface Appended {
  seq: number;
  version: number;
  token_estimate: number;
  first_seq?: number;
  last_seq?: number;
  deduped?: boolean;
}

export interface RewindOptions {
  idempotency_key?: string;
  if_version?: number;
  if_replying?: "reject" | "stop";
}

export interface Rewound { version: number; events: LogEvent[] }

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
}

export interface FollowOptions {
  /** Adds the frames `replies`, `chunks` and `reply_ended`. */
  replies?: boolean;
  /** Ends the iteration. */
  signal?: AbortSignal;
}

export type Frame =
  | { type: "event"; version: number; seq: number; event: LogEvent }
  | { type: "window"; version: number; used_tokens: number; needs_compaction: boolean }
  | { type: "compaction" | "rewind"; version: number; range: { from_seq: number; to_seq: number } }
  | { type: "gap"; version: number; expected: number; actual: number }
  | { type: "erased"; version: number; seq?: number }
  | { type: "reset" | "tombstoned" | "ping"; version: number }
  | { type: "replies"; version: number; open: { id: string; format: ReplyFormat }[] }
  | { type: "chunks"; version: number; reply: string; from: number; chunks: unknown[]; replaced?: { from: number; next: number }[] }
  | { type: "reply_ended"; version: number; reply: string; status: Outcome["status"]; seqs: number[] };
