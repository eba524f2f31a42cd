// Ends requests whose connections have died without an error, as they do when a phone sleeps. Silence alone proves
// nothing: a model may think for minutes, and an upload may be slow. So the tab polls, and compares the request with
// the log.

import type { UIMessage } from "ai";

import type { Context } from "./context.js";
import type { Failure, PollResult } from "./log.js";
import { isSame, lastOf, withResponses } from "./messages.js";
import { pause } from "./poll-scheduler.js";
import { endOf, transcriptOf } from "./protocol.js";
import type { StreamRequest } from "./stream-request.js";

/** How long a request may be silent before the tab polls. It is also the shortest interval between those polls. */
const SILENCE_MS = 4_000;
const POLL_MAX_MS = 15_000;
/** How long a stored chunk may take to arrive on a healthy stream. */
export const GRACE_MS = 1_000;
/** How long a request may be silent while no reply is open. A route may be preparing the turn, or writing a title. */
export const SILENCE_MAX_MS = 55_000;

export class StallDetector<Message extends UIMessage> {
  private polledAt = 0;

  constructor(private readonly context: Context<Message>) {}

  /** Polls the log if a request has been silent for a while, and ends each request that the result shows to be dead. */
  async check(): Promise<void> {
    const { openRequests, log } = this.context;
    const now = Date.now();
    const isSilent = (request: StreamRequest) =>
      openRequests.has(request) && !request.isStopped && now - request.lastByteAt > SILENCE_MS;
    const silent = [...openRequests].filter(isSilent);
    if (!silent.some((request) => now >= this.nextPollAt(request))) return;

    this.polledAt = now;
    const result = await log.poll({ isStreaming: silent.every(({ hasArrived }) => hasArrived) });
    await pause(GRACE_MS);
    for (const request of silent.filter(isSilent)) this.endIfDead(request, result);
  }

  /** Spaces the polls further apart as the silence goes on, and adds one at the request's deadline. */
  private nextPollAt(request: StreamRequest): number {
    const intervalMs = Math.min(Math.max(SILENCE_MS, (this.polledAt - request.lastByteAt) / 3), POLL_MAX_MS);
    const deadline = deadlineOf(request);
    return Math.min(this.polledAt + intervalMs, deadline > this.polledAt ? deadline : Infinity);
  }

  private endIfDead(request: StreamRequest, result: PollResult<Message> | Failure): void {
    const isOverdue = this.polledAt >= deadlineOf(request);
    if (!("update" in result)) {
      // Keep the request open after a failed poll, unless the poll was rejected and the upload is overdue. Some routes
      // reject all polls until a chat's first message has arrived, so a lost first message would otherwise hang.
      if (isOverdue && result.rejection && !request.hasArrived) request.lose();
      return;
    }
    request.hasArrived ||= this.hasStored(request, transcriptOf(result.stored));
    if (result.update.replying) this.replaceIfBehind(request, result.update.progress);
    // No reply is open, so close a resumed stream, which carries only the reply. Give the response of `turn` more time,
    // because the route may send more data after the reply.
    else if (!request.posted) request.close();
    else if (request.hasArrived && (isOverdue || this.hasMissed(request, endOf(result.stored)))) request.close();
    else if (isOverdue) request.lose();
  }

  /** Closes a stream that stayed silent while its reply grew. The loop then resumes the reply on a new connection. */
  private replaceIfBehind(request: StreamRequest, progress?: string): void {
    // Keep a request to `turn` that has received no bytes yet. A proxy may be buffering the whole response, and would
    // buffer a resumed stream too.
    if (request.posted && !request.hasBytes) return;
    request.progress ??= progress;
    if (request.progress === progress) return;
    this.context.isReplyRunning = true;
    this.context.tab.publish();
    request.close();
  }

  /** Whether the transcript reflects the request's message, edit or tool responses, which proves that it arrived. */
  private hasStored({ posted }: StreamRequest, transcript: Message[]): boolean {
    const at = transcript.findIndex(({ id }) => id === posted?.message.id);
    if (posted === undefined || at < 0) return false;
    const stored = transcript[at];
    if (stored.role === "assistant") return isSame(withResponses(stored, posted.message), stored);
    const hasOldReply = transcript.slice(at + 1).some(({ id }) => this.context.log.seen.has(id));
    return !hasOldReply && (!posted.isEdit || isSame(stored, posted.message));
  }

  /** Whether the log ends with a new message, `last`, that the stream has not fully delivered. */
  private hasMissed(request: StreamRequest, last?: Message): boolean {
    if (request.hasFinished || last === undefined || isSame(last, endOf(this.context.log.stored))) return false;
    const shown = lastOf(this.context.tab.chat.messages);
    return !isSame(withResponses(last, shown), shown);
  }
}

/** Returns the time at which a silent request ends, unless a reply is open. */
function deadlineOf({ lastByteAt, hasArrived, uploadMs }: StreamRequest): number {
  return lastByteAt + SILENCE_MAX_MS + (hasArrived ? 0 : uploadMs);
}
