// Stops the reply on the server. The stream stays open, so that the page ends with exactly the text that is stored.
// The ledger has the stop until the route confirms it, so that the tab can repeat it after an outage or a reload.

import type { UIMessage } from "ai";

import { pause } from "./alarm.js";
import type { Context } from "./context.js";
import { lastUserMessage } from "./messages.js";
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
    return this.context.ledger.owed.stop !== undefined && this.request === undefined;
  }

  /** The user has stopped the reply. */
  begin(): Promise<void> {
    const { lines, ledger, tab } = this.context;
    for (const line of lines) line.stop();
    this.context.isReplyRunning = false;
    const request = this.send();
    ledger.record({ stop: lastUserMessage(tab.chat.messages)?.id ?? "" });
    tab.publish();
    return request;
  }

  /** Whether the tab owes a stop for the reply that follows this transcript. It must never hit a later turn. */
  isFor(transcript: UIMessage[]): boolean {
    return this.context.ledger.owed.stop === (lastUserMessage(transcript)?.id ?? "");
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
    const { routes, ledger, lines } = this.context;
    const covered = [...lines];
    const send = (signal: AbortSignal) => routes.request({}, { method: "DELETE", signal });
    for (; ; await pause(OVERTAKEN_POLL_MS)) {
      const mayBeEarly = covered.some((line) => line.isUploading);
      const { stopped } = await jsonWithin<{ stopped: number }>(REQUEST_MAX_MS, send);
      if (stopped === 0 && mayBeEarly) continue;
      // A request that was lost may still arrive, and the user may have stopped a newer one meanwhile.
      const mayBeginLater = stopped === 0 && this.context.failedPost?.outcome === "lost";
      const hasNewer = [...lines].some((line) => line.isStopped && !covered.includes(line));
      if (!mayBeginLater && !hasNewer) ledger.record({ stop: undefined });
      return;
    }
  }
}
