// Stops the reply on the server. The stream stays open, so that the page ends with exactly the text that is stored.
// The ledger has the stop until the route confirms it, so that the tab can repeat it after an outage or a reload.

import type { UIMessage } from "ai";

import type { Context } from "./context.js";
import { lastUserMessage } from "./messages.js";
import { pause } from "./poll-scheduler.js";
import { jsonWithin } from "./routes.js";

const REQUEST_MAX_MS = 10_000;
/** How often a stop looks for the reply to a request that it has overtaken. */
const OVERTAKEN_POLL_MS = 200;
/** The pause before a stop is repeated. Each failure wakes the tab, which would otherwise repeat it immediately. */
const REPEAT_MS = 2_000;

export class Stop<Message extends UIMessage> {
  /** The request that is under way. */
  request?: Promise<void>;
  private endedAt = -Infinity;

  constructor(private readonly context: Context<Message>) {}

  /** Whether the tab owes a stop that is not under way. */
  get isPending(): boolean {
    return this.context.ledger.pending.stop !== undefined && this.request === undefined;
  }

  /** The user has stopped the reply. */
  begin(): Promise<void> {
    const { openRequests, ledger, tab } = this.context;
    for (const request of openRequests) request.stop();
    this.context.isReplyRunning = false;
    const sending = this.send();
    ledger.record({ stop: lastUserMessage(tab.chat.messages)?.id ?? "" });
    tab.publish();
    return sending;
  }

  /** Whether the tab owes a stop for the reply that follows this transcript. It must never hit a later turn. */
  isFor(transcript: UIMessage[]): boolean {
    return this.context.ledger.pending.stop === (lastUserMessage(transcript)?.id ?? "");
  }

  /** A failure leaves the stop pending. */
  repeat(): void {
    if (Date.now() - this.endedAt >= REPEAT_MS) this.send().catch(() => {});
  }

  private send(): Promise<void> {
    this.request ??= this.sendUntilInTime().finally(() => {
      this.request = undefined;
      this.endedAt = Date.now();
      this.context.tab.wake();
    });
    return this.request;
  }

  private async sendUntilInTime(): Promise<void> {
    const { routes, ledger, openRequests } = this.context;
    const covered = [...openRequests];
    const send = (signal: AbortSignal) => routes.request({}, { method: "DELETE", signal });
    for (; ; await pause(OVERTAKEN_POLL_MS)) {
      const mayBeEarly = covered.some((request) => request.isUploading);
      const { stopped } = await jsonWithin<{ stopped: number }>(REQUEST_MAX_MS, send);
      if (stopped === 0 && mayBeEarly) continue;
      // A request that was lost may still arrive, and the user may have stopped a newer one meanwhile.
      const mayBeginLater = stopped === 0 && this.context.failedPost?.outcome === "lost";
      const hasNewer = [...openRequests].some((request) => request.isStopped && !covered.includes(request));
      if (!mayBeginLater && !hasNewer) ledger.record({ stop: undefined });
      return;
    }
  }
}
