// Remembers which request a handle's next reply belongs to. The server needs the request's receipt to keep the reply's
// reasoning valid, and to compare the billed tokens with the tokens that were sent.

import type { RetryQuery } from "./recovery.js";
import type { GivenRequest } from "./tool-runs.js";

/** The value that is stored instead of a receipt if the model's request was not the one that the server built. */
export const CHANGED = "changed";

/**
 * Marks a receipt to record that the model received something other than the window. Keeps the suffix from `~` on,
 * which the server needs to apply the same fallback steps in later turns.
 */
export function changed(receipt = ""): string {
  return receipt.replace(/^[^~]*/, CHANGED);
}

export class Receipts {
  /** The receipt of the last request. */
  newest?: string;
  /** The query parameters that requests add while a reply's model call can be retried. */
  retry?: RetryQuery;
  /** The last request, if it was read with the parameters in `retry`. Only such a request can be retried. */
  repeatable?: { query: RetryQuery; given: GivenRequest; probe?: boolean };
  /** The receipt for the most recent requests, and how many of these requests still await their reply. */
  private waiting = { receipt: CHANGED, count: 0 };
  private hasWritten = false;

  /**
   * Records a request's receipt. If different requests await replies, marks the receipt as changed, because a reply
   * cannot be matched to its request.
   */
  add(receipt?: string): void {
    if (this.hasWritten) this.waiting = { receipt: CHANGED, count: 0 };
    this.newest = receipt;
    this.hasWritten = false;
    if (receipt === undefined) return;
    const { waiting } = this;
    waiting.receipt = waiting.count === 0 || waiting.receipt === receipt ? receipt : changed(receipt);
    waiting.count++;
  }

  /** Records a write or a failed call, after which the next request replaces the earlier requests. */
  moveOn(): void {
    this.hasWritten = true;
    this.retry = undefined;
  }

  /** Returns the receipt for a reply that has begun, and counts one waiting request as replied to. */
  take(): string | undefined {
    this.moveOn();
    if (this.waiting.count === 0) return undefined;
    this.waiting.count--;
    return this.waiting.receipt;
  }

  /**
   * Runs the write `send`, and passes it the waiting receipt if the write contains a model's reply. If the write fails,
   * the receipt stays available for a retry.
   */
  async write<T>(hasReply: boolean, send: (receipt?: string) => Promise<T>): Promise<T> {
    this.moveOn();
    const { waiting } = this;
    const receipt = hasReply ? this.take() : undefined;
    try {
      return await send(receipt);
    } catch (error) {
      if (receipt !== undefined) waiting.count++;
      throw error;
    }
  }
}
