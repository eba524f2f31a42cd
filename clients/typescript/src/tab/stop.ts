// Stops the reply on the server. The stream stays open briefly, so that the page ends with exactly the stored text. The
// stop request is recorded (see `ledger.ts`) until the route confirms it, so that the tab can repeat it after an outage
// or a reload.

import type { UIMessage } from "ai";

import type { Context } from "./context.js";
import { lastUserMessage } from "./messages.js";
import { pause } from "./poll-scheduler.js";
import { jsonWithin } from "./routes.js";

const EMPTY_JSON = { headers: { "content-type": "application/json" }, body: "{}" };
const REQUEST_MAX_MS = 10_000;
/**
 * The interval at which a stop request is repeated while the message is still uploading, and so there is no reply to
 * stop yet.
 */
const OVERTAKEN_POLL_MS = 200;
/**
 * The minimum delay before an unconfirmed stop request is sent again. Each failed stop request triggers a poll, so
 * without this delay the tab would retry in a tight loop.
 */
const REPEAT_MS = 2_000;

export class Stop<Message extends UIMessage> {
  /** The stop request in flight, if any. */
  request?: Promise<void>;
  private endedAt = -Infinity;

  constructor(private readonly context: Context<Message>) {}

  /** Whether the user has requested a stop that the route has not confirmed, and no stop request is in flight. */
  get isPending(): boolean {
    return this.context.ledger.pending.stop !== undefined && this.request === undefined;
  }

  /** Handles the user's call of `stop()`. */
  begin(): Promise<void> {
    const { openRequests, ledger, tab } = this.context;
    for (const request of openRequests) request.stop();
    this.context.isReplyRunning = false;
    const sending = this.send();
    ledger.record({ stop: lastUserMessage(tab.chat.messages)?.id ?? "" });
    tab.publish();
    return sending;
  }

  /**
   * Whether the unconfirmed stop is meant for the reply to this transcript's last user message. The check prevents a
   * repeated stop from ending a later turn.
   */
  isFor(transcript: UIMessage[]): boolean {
    return this.context.ledger.pending.stop === (lastUserMessage(transcript)?.id ?? "");
  }

  /**
   * Repeats the request to stop the reply, unless the last attempt ended less than `REPEAT_MS` ago. Errors are ignored,
   * because the stop stays recorded as unconfirmed.
   */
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
    const { ledger, openRequests } = this.context;
    const covered = [...openRequests];
    for (; ; await pause(OVERTAKEN_POLL_MS)) {
      const mayBeEarly = covered.some((request) => request.isUploading);
      const { stopped } = await jsonWithin<{ stopped: number }>(REQUEST_MAX_MS, (signal) => this.sendOnce(signal));
      if (stopped === 0 && mayBeEarly) continue;
      // Keep the stop recorded as unconfirmed, so that it is repeated, in two cases: a `POST` that seemed to fail may
      // still begin its reply, or the user has also stopped a request that began after this stop was sent.
      const mayBeginLater = stopped === 0 && this.context.failedPost?.outcome === "lost";
      const hasNewer = [...openRequests].some((request) => request.isStopped && !covered.includes(request));
      if (!mayBeginLater && !hasNewer) ledger.record({ stop: undefined });
      return;
    }
  }

  /**
   * Some load balancers reject a `DELETE` with a body, so the first attempt has none. But SvelteKit takes a request
   * without a content type for a form, and forbids it behind a proxy. The second attempt is therefore JSON.
   */
  private async sendOnce(signal: AbortSignal): Promise<Response> {
    const send = (content?: RequestInit) => this.context.routes.request({}, { method: "DELETE", signal, ...content });
    const response = await send();
    return response.status === 403 ? send(EMPTY_JSON) : response;
  }
}
