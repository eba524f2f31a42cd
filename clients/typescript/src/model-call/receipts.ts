// Remembers which request a handle's next reply belongs to. The server needs the request's receipt to keep the reply's
// reasoning valid, and to compare the billed tokens with the tokens that were sent.

import type { RetryQuery } from "./recovery.js";
import type { GivenRequest } from "./tool-runs.js";

/** In place of a receipt: the reply's request is not one that the server made. */
export const CHANGED = "changed";

/** Says that the model got something other than the window. The end of the receipt makes a fallback last. */
export function changed(receipt = ""): string {
  return receipt.replace(/^[^~]*/, CHANGED);
}

export class Receipts {
  /** The receipt of the last request. */
  newest?: string;
  /** The query parameters that requests add while a reply's model call can be retried. */
  retry?: RetryQuery;
  /** The last request, if it was read with that query. */
  repeatable?: { query: RetryQuery; given: GivenRequest; probe?: boolean };
  /** The requests since the last write, and how many of them still lack their reply. */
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

  /** The receipt for a reply that has begun. */
  take(): string | undefined {
    this.moveOn();
    if (this.waiting.count === 0) return undefined;
    this.waiting.count--;
    return this.waiting.receipt;
  }

  /** Gives the receipt to a write that has a reply. If the write fails, its retry gets the receipt again. */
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
