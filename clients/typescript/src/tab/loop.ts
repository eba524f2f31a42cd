// Polls the log while the hook is mounted. While the tab is `connected`, polls only detect stalled streams. While it is
// `idle`, each poll updates the page, runs any tools whose calls the tab missed, and takes the action that `plan.ts`
// chooses.

import type { UIMessage } from "ai";

import type { Context } from "./context.js";
import type { Failure, PollResult } from "./log.js";
import { lastOf } from "./messages.js";
import { plan, Step } from "./plan.js";
import { PollScheduler, pause } from "./poll-scheduler.js";
import { Requests } from "./requests.js";
import { show } from "./show.js";
import { GRACE_MS, StallDetector } from "./stall-detector.js";
import type { Stop } from "./stop.js";
import type { Tools } from "./tools.js";

/** A tab is `connected` while a stream or a stop request is open, or the SDK is still processing a reply. */
export type Phase = "connected" | "idle";

/**
 * Whether any chat in this browser window has a long poll open. Only one long poll is allowed at a time, because
 * browsers limit the connections to a host to six.
 */
let isWaiting = false;

export class Loop<Message extends UIMessage> {
  /** What the tab did after its last poll, or `outage` if that poll has failed. */
  lastStep?: Step | "outage";
  /** Whether the last stream ended with an error from the reply itself, rather than from the network. */
  hasReplyFailed = false;
  readonly scheduler = new PollScheduler(() => this.context.log.interrupt());
  private readonly stallDetector: StallDetector<Message>;
  private readonly requests: Requests<Message>;

  /**
   * @param report Called after each poll of an idle tab, with the error if the route rejected the poll. Also called
   *   with any error that `onToolCall` throws for a tool call that a poll has found.
   */
  constructor(
    private readonly context: Context<Message>,
    private readonly tools: Tools<Message>,
    private readonly stop: Stop<Message>,
    private readonly report: (error?: Error) => void,
  ) {
    this.stallDetector = new StallDetector(context);
    this.requests = new Requests(context);
  }

  get phase(): Phase {
    const { status } = this.context.tab.chat;
    const isAtWork = status === "submitted" || status === "streaming";
    return isAtWork || this.context.openRequests.size > 0 || this.stop.request ? "connected" : "idle";
  }

  async run(closed: AbortSignal): Promise<void> {
    await pause(0);
    this.scheduler.listen(closed);
    while (!closed.aborted) {
      await (this.phase === "idle" ? this.catchUp(closed) : this.stallDetector.check()).catch((error) =>
        console.error(error),
      );
      if (!closed.aborted) await this.untilNextPoll();
    }
  }

  private untilNextPoll(): Promise<void> {
    const { scheduler, context } = this;
    const { poll_ms = scheduler.pollMs } = context.tab.options;
    if (this.phase === "connected") return scheduler.wait(GRACE_MS, true);
    const hasPendingWork = context.isBehind || this.stop.isPending || this.lastStep === "retry-later";
    if (hasPendingWork) return scheduler.wait(Math.min(poll_ms, scheduler.pollMs), true);
    // Wait for the poll interval, which is measured from the start of the previous poll. After a long poll that lasted
    // longer than the interval, the next poll therefore starts immediately.
    return scheduler.wait(poll_ms, context.log.queued.length > 0);
  }

  private async catchUp(closed: AbortSignal): Promise<void> {
    const { context } = this;
    const { generation } = context.log;
    const result = await this.poll();
    if (closed.aborted || generation !== context.log.generation || this.phase !== "idle") {
      this.lastStep = undefined;
    } else if ("update" in result) {
      await this.actOn(result);
    } else {
      this.lastStep = "outage";
      if (result.rejection) context.isReplyRunning = false;
      this.report(this.mayBeNew(result) ? undefined : result.rejection);
    }
  }

  /**
   * Whether a poll's 403 or 404 may only mean that the chat does not exist yet. Some routes reject all polls until the
   * chat's first message is stored.
   */
  private mayBeNew({ rejection }: Failure): boolean {
    const { log, post } = this.context;
    return (
      [403, 404].includes(Object(rejection).statusCode) && log.stored.version === 0 && post?.outcome !== "accepted"
    );
  }

  private async poll(): Promise<PollResult<Message> | Failure> {
    const { log, isBehind, tab } = this.context;
    const isAtRest = this.lastStep === "rest" && !this.scheduler.hasWoken && !isBehind;
    const isAllowed = log.waitSeconds !== undefined && tab.options.poll_ms !== Infinity;
    if (!isAtRest || !isAllowed || isWaiting || globalThis.document?.hasFocus?.() === false) return log.poll();
    isWaiting = true;
    return log.longPoll().finally(() => (isWaiting = false));
  }

  private async actOn(result: PollResult<Message>): Promise<void> {
    const { context, tools, requests } = this;
    const { chat, options } = context.tab;
    const { stored, replying, failed, due = false } = result.update;
    if (stored || replying) this.scheduler.recordActivity();
    show(context, result);
    context.isBehind = replying;
    if (failed && failed !== context.ledger.pending.knownFailure) this.reportMissedFailure();
    context.ledger.record({ knownFailure: failed });
    this.hasReplyFailed &&= replying;
    const hasPendingStop = this.stop.isFor(context.log.transcript);
    const { hasReplyFailed } = this;
    const step = plan(context, { replying, due, hasPendingStop, ownsLastReply: tools.ownsLastReply, hasReplyFailed });
    this.forgetWhatIsOver(step, replying);
    this.lastStep = step;
    context.isReplyRunning = step === "resume";
    this.report();

    if (!replying) tools.runMissed().catch(this.report);
    if (step === "stop") this.stop.repeat();
    if (step === "resume") requests.resume();
    if (step === "reply-to-queue") void requests.replyToQueue();
    if (step === "repeat-tool-responses") void requests.postToolResponses();
    if (step === "continue") {
      const { messages } = chat;
      const isWanted = await options.sendAutomaticallyWhen?.({ messages });
      if (isWanted && this.phase === "idle" && chat.messages === messages) void requests.postToolResponses();
      else this.lastStep = "rest";
    }
  }

  /**
   * Shows an error, once, if the reply that this tab requested has failed without leaving a message in the log. Shows
   * nothing if the request or its stream has already reported an error.
   */
  private reportMissedFailure(): void {
    const { ledger, log, failedPost, tab } = this.context;
    const awaitsReply = ledger.pending.turn.length > 0 && lastOf(log.transcript)?.role === "user";
    if (!awaitsReply || failedPost) return;
    ledger.record({ turn: [] });
    if (this.hasReplyFailed) return;
    const error = new Error("The reply failed.");
    tab.chat.showError(error);
    tab.options.onError?.(error);
  }

  /**
   * Clears the records that a poll shows to be obsolete: the unconfirmed request to stop a reply, the message IDs of
   * this tab's turn, and the reminder to request a reply to a message from `queueMessage`.
   */
  private forgetWhatIsOver(step: Step, replying: boolean): void {
    const { ledger, log, failedPost } = this.context;
    const { transcript } = log;
    const last = lastOf(transcript);
    const { unanswered } = ledger.pending;
    // Forget the user's unconfirmed request to stop the reply, unless that request is about to be sent again. Also keep
    // it if a `POST` that seemed to fail may still reach the route, and begin the reply that the user wanted to stop.
    if (step !== "stop" && failedPost?.outcome !== "lost") ledger.record({ stop: undefined });
    // Once the reply has ended, mark this tab's turn as finished, unless tool calls still await results. A later reply
    // is then attributed to another tab.
    if (!replying && !failedPost && last?.role === "assistant")
      ledger.record({ turn: this.tools.openCalls.length > 0 ? [last.id] : [] });
    if (transcript.some(({ id }) => id === unanswered) && (replying || last?.id !== unanswered))
      ledger.record({ unanswered: undefined });
  }
}
