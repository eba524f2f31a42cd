// Ends the lines that have died without an error, as they do when a phone sleeps. Silence alone proves nothing: a model
// may think for minutes, and an upload may be slow. So a silent line is compared with the log.

import type { UIMessage } from "ai";

import { pause } from "./alarm.js";
import type { Context } from "./context.js";
import type { Line } from "./line.js";
import type { Failure, Reading } from "./log.js";
import { isSame, lastOf, withResponses } from "./messages.js";
import { endOf, transcriptOf } from "./protocol.js";

/** After this silence, the tab polls. It waits as long between polls, and longer as the silence goes on. */
const SILENCE_MS = 4_000;
const POLL_MAX_MS = 15_000;
/** How long a chunk that the log has may take to arrive. */
export const GRACE_MS = 1_000;
/** How long a line may be silent without an open reply. A route may prepare a turn, or write a title after it. */
export const PATIENCE_MS = 55_000;

export class Silence<Message extends UIMessage> {
  private polledAt = 0;

  constructor(private readonly context: Context<Message>) {}

  /** Polls the log if a request has been silent for a while, and ends each request that the result shows to be dead. */
  async check(): Promise<void> {
    const { lines, log } = this.context;
    const now = Date.now();
    const isSilent = (line: Line) => lines.has(line) && !line.isStopped && now - line.heardAt > SILENCE_MS;
    const silent = [...lines].filter(isSilent);
    if (!silent.some((line) => now >= this.nextPollAt(line))) return;

    this.polledAt = now;
    const reading = await log.poll({ isStreaming: silent.every(({ hasArrived }) => hasArrived) });
    await pause(GRACE_MS);
    for (const line of silent.filter(isSilent)) this.judge(line, reading);
  }

  /** Spaces the polls further apart as the silence goes on, and adds one at the request's deadline. */
  private nextPollAt(line: Line): number {
    const intervalMs = Math.min(Math.max(SILENCE_MS, (this.polledAt - line.heardAt) / 3), POLL_MAX_MS);
    const deadline = deadlineOf(line);
    return Math.min(this.polledAt + intervalMs, deadline > this.polledAt ? deadline : Infinity);
  }

  private judge(line: Line, reading: Reading<Message> | Failure): void {
    const isOverdue = this.polledAt >= deadlineOf(line);
    if (!("update" in reading)) {
      // A failed poll proves nothing. But some routes reject all polls until a chat's first message has arrived.
      if (isOverdue && reading.rejection && !line.hasArrived) line.lose();
      return;
    }
    line.hasArrived ||= this.hasStored(line, transcriptOf(reading.stored));
    if (reading.update.replying) this.replaceIfBehind(line, reading.update.progress);
    else if (line.hasArrived && (isOverdue || this.hasMissed(line, endOf(reading.stored)))) line.close();
    else if (isOverdue) line.lose();
  }

  /** Closes a stream that stayed silent while its reply grew. The loop then resumes the reply on a new connection. */
  private replaceIfBehind(line: Line, progress?: string): void {
    // A proxy may hold back the whole response of `turn`. It would hold back a resumed stream too.
    if (line.posted && !line.hasBytes) return;
    line.progress ??= progress;
    if (line.progress === progress) return;
    this.context.isReplyRunning = true;
    this.context.tab.publish();
    line.close();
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
  private hasMissed(line: Line, last?: Message): boolean {
    if (line.hasFinished || last === undefined || isSame(last, endOf(this.context.log.stored))) return false;
    const shown = lastOf(this.context.tab.chat.messages);
    return !isSame(withResponses(last, shown), shown);
  }
}

/** Returns the time at which a silent request ends, unless a reply is open. */
function deadlineOf({ heardAt, hasArrived, uploadMs }: Line): number {
  return heardAt + PATIENCE_MS + (hasArrived ? 0 : uploadMs);
}
