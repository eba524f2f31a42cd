// Ends requests whose connections have died without an error, as they do when a phone sleeps. Silence alone proves
// nothing: a model may think for minutes, and an upload may be slow. So the tab polls, and compares what the request
// has sent and received with what the server has stored.

import type { UIMessage } from "ai";

import type { Context } from "./context.js";
import type { Failure, PollResult } from "./log.js";
import { isSame, lastOf, withResponses } from "./messages.js";
import { pause } from "./poll-scheduler.js";
import { endOf, transcriptOf } from "./protocol.js";
import { within } from "./routes.js";
import type { PostedMessage, StreamRequest } from "./stream-request.js";

/**
 * How long a request may receive no bytes before the tab polls to check whether the connection is dead. This is also
 * the shortest regular interval between those polls.
 */
const SILENCE_MS = 4_000;
const POLL_MAX_MS = 15_000;
/**
 * How long a chunk that the server has stored may take to reach the page on a healthy stream. The tab waits this long
 * after a poll before it decides that a stream is dead.
 */
export const GRACE_MS = 1_000;
/**
 * How long a request may receive no bytes, while no reply is running, before the tab aborts the request. The limit is
 * generous because the route may be preparing the turn, or generating a title after the reply.
 */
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
    // Test whether a proxy buffers responses, by checking whether a second stream of the reply delivers bytes. Run this
    // test before the poll: if the poll then finds the reply still running, the bytes cannot have come from a proxy
    // that flushed its buffer at the end of the reply.
    const isBuffered = silent().some(mayBeBuffered) && !(await this.doesReplayArrive());
    const result = await log.poll(silent().every(({ hasArrived }) => hasArrived) ? { streaming: "" } : {});
    await pause(GRACE_MS);
    for (const request of silent()) {
      if (!this.isDead(request, result, isBuffered)) continue;
      // If the reply may still be running, keep the hook's `status` busy until the polling loop has polled again, and
      // has resumed any running reply on a new connection.
      this.context.isReplyRunning ||= "update" in result ? result.update.replying : request.hasArrived;
      tab.publish();
      request.abandon();
    }
  }

  /**
   * Opens a second stream of the reply, and returns whether its first bytes arrive within `SILENCE_MS`. If they do, no
   * proxy is buffering the responses.
   */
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

  /**
   * Returns when to poll next for a request that receives no bytes. The interval grows the longer the request is
   * silent, and an extra poll is scheduled for the moment at which the request times out.
   */
  private nextPollAt(request: StreamRequest): number {
    const intervalMs = Math.min(Math.max(SILENCE_MS, (this.polledAt - request.lastByteAt) / 3), POLL_MAX_MS);
    const deadline = deadlineOf(request);
    return Math.min(this.polledAt + intervalMs, deadline > this.polledAt ? deadline : Infinity);
  }

  private isDead(request: StreamRequest, result: PollResult<Message> | Failure, isBuffered: boolean): boolean {
    const isOverdue = this.polledAt >= deadlineOf(request);
    // Keep the request open after a failed poll, unless the poll was rejected and the request has timed out. A route
    // may reject every poll, as after a login has expired or before a chat's first message has arrived, so a dead
    // request would otherwise hang.
    if (!("update" in result)) return isOverdue && result.rejection !== undefined;

    const { replying, progress } = result.update;
    request.hasArrived ||= this.hasStored(request.posted!, transcriptOf(result.stored));
    if (!request.hasArrived) return isOverdue && !replying;
    // If no reply is running, end a resumed stream at once, because it carries only the reply. The route of `turn` may
    // send more data after the reply, so end its stream only if it has timed out or has missed part of the reply.
    if (!replying) return isOverdue || !request.posted || this.hasMissed(request, endOf(result.stored));
    // Treat the stream as dead if the stored reply grew between two polls while the stream delivered no bytes, unless a
    // proxy is buffering the response.
    request.progress ??= progress;
    return request.progress !== progress && !isBuffered;
  }

  /**
   * Whether the transcript contains the posted message, edit or tool responses. If so, the request reached the route.
   * Returns false while the old reply that an edit or a regenerate should replace is still in the transcript.
   */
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

/** Whether a proxy may be buffering the response: a poll has found the reply running, but no bytes have arrived. */
function mayBeBuffered({ progress, hasBytes }: StreamRequest): boolean {
  return progress !== undefined && !hasBytes;
}

/**
 * Returns the time at which a request that receives no bytes times out. The timeout does not apply while polls find a
 * running reply.
 */
function deadlineOf({ lastByteAt, hasArrived, uploadMs }: StreamRequest): number {
  return lastByteAt + SILENCE_MAX_MS + (hasArrived ? 0 : uploadMs);
}
