// Keeps a reply's stream smooth, although its chunks are stored in batches to save requests. The first token is stored
// and sent immediately. Later text is delayed by one batch interval, and then sent at the model's original pace.

import { sleep } from "../http/transport.js";
import type { Chunk } from "./sdk.js";

const BATCH_MS = 200;

export class Pace {
  private readonly showAt = new WeakMap<Chunk, number>();
  private hasBegun = false;

  constructor(readonly batchMs = BATCH_MS) {}

  /**
   * Returns whether a chunk must be stored immediately instead of with the next batch, and schedules when the page
   * receives the chunk. Call this method as each chunk arrives. The first token is urgent, and so is a tool's result,
   * which would be lost if the user stopped the reply before the next batch.
   */
  isUrgent(chunk: Chunk): boolean {
    if (!chunk.type.endsWith("-delta")) return closesCall(chunk);
    const isFirst = !this.hasBegun;
    this.hasBegun = true;
    if (!isFirst) this.showAt.set(chunk, Date.now() + this.batchMs);
    return isFirst;
  }

  /** Yields each chunk at its scheduled time. Once `over` resolves, yields the remaining chunks without delay. */
  async *smoothed(chunks: AsyncIterable<Chunk>, over: Promise<void>): AsyncGenerator<Chunk> {
    const ended = new AbortController();
    void over.then(() => ended.abort());
    for await (const chunk of chunks) {
      const earlyMs = (this.showAt.get(chunk) ?? 0) - Date.now();
      if (earlyMs > 0 && !ended.signal.aborted) await sleep(earlyMs, ended.signal);
      yield chunk;
    }
  }
}

export function closesCall({ type, preliminary }: Chunk): boolean {
  return type.startsWith("tool-output-") && !preliminary;
}
