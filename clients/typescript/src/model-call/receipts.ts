// Remembers which model request a handle's next reply belongs to. A *receipt* is the string with which the server
// identifies a request. The server needs the receipt to keep the reply's reasoning valid, and to compare the billed
// tokens with the tokens that were sent.

import type { RetryQuery } from "./recovery.js";
import type { GivenRequest } from "./tool-runs.js";

/**
 * The value that is stored instead of a receipt (a model request's identifier) if the request was modified after the
 * server built it, or if it is unknown which request a reply belongs to.
 */
export const CHANGED = "changed";

/**
 * Replaces the part of a receipt that identifies the request with `changed`, to record that the model's input may
 * differ from the request that the server built. Keeps the suffix from `~` on, which the server needs to apply the same
 * simplifications (fallback steps) in later turns.
 */
export function changed(receipt = ""): string {
  return receipt.replace(/^[^~]*/, CHANGED);
}

export class Receipts {
  /** The receipt (the server's identifier) of the model request that was read last. */
  newest?: string;
  /** The query parameters that `Chat.request` adds to its read. Set only while a reply can retry its model call. */
  retry?: RetryQuery;
  /** The last request, if it was read with the parameters in `retry`. Only such a request can be retried. */
  repeatable?: { query: RetryQuery; given: GivenRequest; probe?: boolean };
  /**
   * The receipt (identifier) of the most recent model requests, and how many of these requests still await their reply.
   */
  private waiting = { receipt: CHANGED, count: 0 };
  private hasWritten = false;
  /** The conversation's version when the last request was read, until that request has its reply. */
  private version?: number;

  /**
   * Records the receipt of a request that was just read, to store it with the model's reply. If a different request
   * still awaits its reply, marks the receipt as `changed`, because replies can no longer be matched to requests.
   */
  add(receipt: string | undefined, version: number): void {
    this.version = version;
    if (this.hasWritten) this.waiting = { receipt: CHANGED, count: 0 };
    this.newest = receipt;
    this.hasWritten = false;
    if (receipt === undefined) return;
    const { waiting } = this;
    waiting.receipt = waiting.count === 0 || waiting.receipt === receipt ? receipt : changed(receipt);
    waiting.count++;
  }

  /**
   * Records that the handle has written to the conversation, or that a model call has responded or failed. Clears the
   * retry parameters, and makes the next `add` discard the receipts of earlier requests.
   */
  moveOn(): void {
    this.hasWritten = true;
    this.retry = undefined;
  }

  /**
   * Returns the receipt of the request that a new reply belongs to, and decrements the number of requests that await a
   * reply. Returns `undefined` if no request awaits a reply.
   */
  take(): string | undefined {
    this.moveOn();
    this.version = undefined;
    if (this.waiting.count === 0) return undefined;
    this.waiting.count--;
    return this.waiting.receipt;
  }

  /** Returns the conversation's version when the request that awaits a reply was read, and forgets that version. */
  takeVersion(): number | undefined {
    const { version } = this;
    this.version = undefined;
    return version;
  }

  /**
   * Calls `send` to write messages. If they include a model's reply, passes `send` the receipt of the request that
   * awaits this reply. If the write fails, the receipt stays available for a retry.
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
