// Reads the record of which messages the model was sent for a reply.

import { eventPath, Http, path } from "./http/transport.js";
import type { Format, LogEvent, SeqRange } from "./types.js";

/** A range of consecutive events with the same state in a model request, such as sent whole or left out. */
export interface SentRange extends SeqRange {
  state: "whole" | "reduced" | "summarised" | "left_out" | "unknown";
  reasons: string[];
  /** Present if `reasons`, such as `shortened`, apply only to some messages of this `reduced` range. */
  approximate?: true;
}

/** What the model was sent for one reply. A value is `null` if it was not recorded. */
export interface Sent {
  seq: number;
  status: "recorded" | "first_step_only" | "incomplete" | "changed" | "unknown";
  /** Explains what is not known about the request, unless `status` is `recorded`. */
  message: string | null;
  model: string | null;
  format: Format | null;
  fallback: string | null;
  budget_tokens: number | null;
  used_tokens: number | null;
  reserved_tokens: number | null;
  output_tokens: number | null;
  input_tokens: number | null;
  billed_tokens: number | null;
  cached_tokens: number | null;
  preamble_digest: string | null;
  ranges: SentRange[];
  summaries: (SeqRange & { redacted: boolean; messages: LogEvent[] })[];
  /** The events that were sent to the model, with their current content in the log. */
  events: LogEvent[];
  /** The seqs of the sent events that have since been removed, as by `Chat.remove`. */
  removed: number[];
  /**
   * The seqs of the events whose tool results the model received as excerpts of other chats. With `step: "last"`, they
   * can include the reply itself.
   */
  excerpts: number[];
}

export interface SentOptions {
  /**
   * Whether to report on the `first` or the `last` model call of an AI SDK reply that made several calls. The default
   * is `first`.
   */
  step?: "first" | "last" | undefined;
}

/** One page of the `/sent` response. Older servers omit `excerpts`. */
type Page = Omit<Sent, "excerpts"> & { excerpts?: number[]; next_cursor: number | null };

export async function readSent(http: Http, id: string, reply: number | string, { step }: SentOptions): Promise<Sent> {
  const { next_cursor, excerpts = [], ...sent } = await http.json<Page>("GET", eventPath(id, reply, "/sent", { step }));
  for (let cursor = next_cursor; cursor !== null;) {
    const page: Page = await http.json("GET", path(id, `/events/${sent.seq}/sent`, { cursor, step }));
    sent.events.push(...page.events);
    sent.removed.push(...page.removed);
    excerpts.push(...(page.excerpts ?? []));
    cursor = page.next_cursor;
  }
  return { ...sent, excerpts: [...new Set(excerpts)].sort((a, b) => a - b) };
}
