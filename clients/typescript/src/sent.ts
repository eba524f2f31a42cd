// Reads what a reply was sent.

import { eventPath, Http, path } from "./http/transport.js";
import type { Format, LogEvent, SeqRange } from "./types.js";

export interface SentRange extends SeqRange {
  state: "whole" | "reduced" | "summarised" | "left_out" | "unknown";
  reasons: string[];
  /** The reasons apply only to some of its messages. */
  approximate?: true;
}

/** A figure is `null` if it is not known. */
export interface Sent {
  seq: number;
  status: "recorded" | "first_step_only" | "incomplete" | "changed" | "unknown";
  /** What is not known, and why. */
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
  /** The events that were sent, as the log has them now. */
  events: LogEvent[];
  /** The seqs of those that were removed since. */
  removed: number[];
  /** The seqs of those whose tool results stood for excerpts of other chats. For the last step, also the reply's own. */
  excerpts: number[];
}

export interface SentOptions {
  /** Which step of an AI SDK reply to read. By default, the first. */
  step?: "first" | "last" | undefined;
}

/** An older server has no `excerpts`. */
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
