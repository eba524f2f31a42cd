// Ends requests whose connections have died without an error, as they do when a phone sleeps. Silence alone proves
// nothing: a model may think for minutes, and an upload may be slow. So the tab polls, and compares the request with
// the log.

import type { UIMessage } from "ai";

import type { Context } from "./context.js";
import type { Failure, PollResult } from "./log.js";
import { isSame, lastOf, withResponses } from "./messages.js";
import { pause } from "./poll-scheduler.js";
import { endOf, transcriptOf } from "./protocol.js";
import { within } from "./routes.js";
import type { PostedMessage, StreamRequest } from "./stream-request.js";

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
    const { openRequests, log, tab } = this.context;
    const now = Date.now();
    const silent = () =>
      [...openRequests].filter(({ isStopped, lastByteAt }) => !isStopped && now - lastByteAt > SILENCE_MS);
    if (!silent().some((request) => now >= this.nextPollAt(request))) return;

    this.polledAt = now;
    // Test for buffering before the poll. If the reply is still open then, its end cannot have released the bytes.
    const isBuffered = silent().some(mayBeBuffered) && !(await this.doesReplayArrive());
    const result = await log.poll(silent().every(({ hasArrived }) => hasArrived) ? { streaming: "" } : {});
    await pause(GRACE_MS);
    for (const request of silent()) {
      if (!this.isDead(request, result, isBuffered)) continue;
      // The loop resumes an open reply on a new connection, and the page stays busy meanwhile.
      this.context.isReplyRunning ||= "update" in result && result.update.replying;
      tab.publish();
      request.abandon();
    }
  }

  /** Whether a new stream of the reply begins promptly. A proxy that buffers responses would hold it back too. */
  private doesReplayArrive(): Promise<boolean> {
    const connection = new AbortController();
    const readFirstBytes = async () => {
      const { ok, body } = await this.context.requestReplay({ signal: connection.signal });
      await body?.getReader().read();
      return ok;
    };
    return within(SILENCE_MS, connection, readFirstBytes)
      .catch(() => false)
      .finally(() => connection.abort());
  }

  /** Spaces the polls further apart as the silence goes on, and adds one at the request's deadline. */
  private nextPollAt(request: StreamRequest): number {
    const intervalMs = Math.min(Math.max(SILENCE_MS, (this.polledAt - request.lastByteAt) / 3), POLL_MAX_MS);
    const deadline = deadlineOf(request);
    return Math.min(this.polledAt + intervalMs, deadline > this.polledAt ? deadline : Infinity);
  }

  private isDead(request: StreamRequest, result: PollResult<Message> | Failure, isBuffered: boolean): boolean {
    const isOverdue = this.polledAt >= deadlineOf(request);
    // Keep the request open after a failed poll, unless the poll was rejected and the upload is overdue. Some routes
    // reject all polls until a chat's first message has arrived, so a lost first message would otherwise hang.
    if (!("update" in result)) return isOverdue && result.rejection !== undefined && !request.hasArrived;

    const { replying, progress } = result.update;
    request.hasArrived ||= this.hasStored(request.posted!, transcriptOf(result.stored));
    if (!request.hasArrived) return isOverdue && !replying;
    // A resumed stream carries only the reply, whereas the route of `turn` may send more data after it.
    if (!replying) return isOverdue || !request.posted || this.hasMissed(request, endOf(result.stored));
    // The stream is dead if it has stayed silent while its reply grew.
    request.progress ??= progress;
    return request.progress !== progress && !isBuffered;
  }

  /** Whether the transcript reflects the request's message, edit or tool responses, which proves that it arrived. */
  private hasStored(posted: PostedMessage, transcript: Message[]): boolean {
    const at = transcript.findIndex(({ id }) => id === posted.message.id);
    if (at < 0) return false;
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

/** Whether a poll has found the request's reply open, although not a single byte of it has arrived. */
function mayBeBuffered({ progress, hasBytes }: StreamRequest): boolean {
  return progress !== undefined && !hasBytes;
}

/** Returns the time at which a silent request ends, unless a reply is open. */
function deadlineOf({ lastByteAt, hasArrived, uploadMs }: StreamRequest): number {
  return lastByteAt + SILENCE_MAX_MS + (hasArrived ? 0 : uploadMs);
}
