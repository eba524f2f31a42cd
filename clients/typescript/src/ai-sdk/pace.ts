// A reply is written in batches, which saves most of its requests. This keeps its own page from noticing: what the user
// waits for is written immediately, and the rest of the text arrives one batch late, at the model's pace.

import { sleep } from "../http/transport.js";
import type { Chunk } from "./sdk.js";

const BATCH_MS = 200;

export class Pace {
  private readonly showAt = new WeakMap<Chunk, number>();
  private hasBegun = false;

  constructor(readonly batchMs = BATCH_MS) {}

  /** Must see each chunk as it arrives. A tool's result is urgent because a stop would lose it. */
  isUrgent(chunk: Chunk): boolean {
    if (!chunk.type.endsWith("-delta")) return closesCall(chunk);
    const isFirst = !this.hasBegun;
    this.hasBegun = true;
    if (!isFirst) this.showAt.set(chunk, Date.now() + this.batchMs);
    return isFirst;
  }

  /** Once the reply is `over`, nothing waits. */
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
