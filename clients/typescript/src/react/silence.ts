// Ends the lines that have died without an error, as they do when a phone sleeps. Silence alone proves nothing: a model
// may think for minutes, and an upload may be slow. So a silent line is compared with the log.

import type { UIMessage } from "ai";

import { pause } from "./alarm.js";
import type { Context } from "./context.js";
import type { Line } from "./line.js";
import type { Reading } from "./log.js";
import { isSame, lastOf, withResponses } from "./messages.js";
import { endOf, transcriptOf } from "./protocol.js";

/** After this silence, the tab polls. It waits as long between polls, and longer as the silence goes on. */
const SILENCE_MS = 4_000;
const POLL_MAX_MS = 15_000;
/** How long a chunk that the log has may take to arrive. */
export const GRACE_MS = 1_000;
/** How long a line may be silent without an open reply. A route may prepare a turn, or write a title after it. */
export const PATIENCE_MS = 30_000;

export class Silence<Message extends UIMessage> {
  private polledAt = 0;

  constructor(private readonly context: Context<Message>) {}

  async check(): Promise<void> {
    const now = Date.now();
    const silent = [...this.context.lines].filter(({ heardAt }) => now - heardAt > SILENCE_MS);
    // A stop must free the page even while it is offline.
    for (const line of silent.filter(({ stoppedAt = now }) => now - stoppedAt > GRACE_MS)) {
      if (line.isUploading) line.lose();
      else line.close();
    }
    const intervalMs = ({ heardAt }: Line) => Math.min(Math.max(SILENCE_MS, (now - heardAt) / 4), POLL_MAX_MS);
    if (!silent.some((line) => now - this.polledAt > intervalMs(line) && line.stoppedAt === undefined)) return;

    this.polledAt = now;
    const reading = await this.context.log.poll({ isStreaming: silent.every(({ hasArrived }) => hasArrived) });
    if ("wasInterrupted" in reading && reading.wasInterrupted) return;
    await pause(GRACE_MS);
    for (const line of silent) if (line.heardAt < now) this.judge(line, "update" in reading ? reading : undefined);
  }

  private judge(line: Line, reading?: Reading<Message>): void {
    line.hasArrived ||= reading !== undefined && this.hasStored(line, transcriptOf(reading.stored));
    if (reading && line.hasArrived) {
      const { replying, progress } = reading.update;
      line.progress ??= progress;
      if (replying ? line.progress !== progress : this.hasMissed(endOf(reading.stored))) return line.close();
      if (replying) return;
    }
    if (Date.now() - line.heardAt < PATIENCE_MS + (line.hasArrived ? 0 : line.uploadMs)) return;
    if (reading && line.hasArrived) line.close();
    else line.lose();
  }

  /** Whether the transcript shows what the request has asked for. Until then, its upload must go on. */
  private hasStored({ posted }: Line, transcript: Message[]): boolean {
    const at = transcript.findIndex(({ id }) => id === posted?.message.id);
    if (posted === undefined || at < 0) return false;
    const stored = transcript[at];
    if (stored.role === "assistant") return isSame(withResponses(stored, posted.message), stored);
    const hasOldReply = transcript.slice(at + 1).some(({ id }) => this.context.log.seen.has(id));
    return !hasOldReply && (!posted.isEdit || isSame(stored, posted.message));
  }

  /** Whether a reply has ended, of which the page lacks a part. */
  private hasMissed(last?: Message): boolean {
    const shown = lastOf(this.context.tab.chat.messages);
    return (
      last !== undefined && !isSame(last, endOf(this.context.log.stored)) && !isSame(withResponses(last, shown), shown)
    );
  }
}
