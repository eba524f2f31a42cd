// Reads a copy of a response of `turn` to its end, even after the tab has closed the request as stalled. The response
// may only be delayed, for example by a proxy that buffers. If the hook's option `post` is not set, that response can
// be the only evidence that this tab requested the reply, and therefore must run the reply's tools.

import type { UIMessage, UIMessageChunk } from "ai";

import type { CallName } from "./ledger.js";
import { callsOf } from "./messages.js";
import type { StreamRequest } from "./stream-request.js";

export class ResponseTap {
  private readonly connection = new AbortController();
  private requestSignal?: AbortSignal | null;
  private isDismissed = false;

  constructor(
    private readonly request: StreamRequest,
    private readonly onEnd: (calls: CallName[]) => void,
  ) {}

  /** Sends the request, and splits the response: one copy is returned, and the other is read here. */
  async open(init: RequestInit, send: (init: RequestInit) => Promise<Response>): Promise<Response> {
    this.requestSignal = init.signal;
    init.signal?.addEventListener("abort", () => {
      if (this.isDismissed || !this.request.hasArrived) this.connection.abort();
    });
    const response = await send({ ...init, signal: this.connection.signal });
    const { ok, status, headers } = response;
    if (!ok || !response.body) return response;
    const [body, copy] = response.body.tee();
    // Read the copy of the response in the background. Ignore read errors, because the `StreamRequest` reports the same
    // errors from its own copy.
    this.read(copy.pipeThrough(new TextDecoderStream()).getReader()).catch(() => {});
    return { ok, status, headers, body } as Response;
  }

  /**
   * Stops waiting for a delayed response: the connection now closes as soon as its `StreamRequest` is aborted. Without
   * this call, a dead connection would stay open forever.
   */
  dismiss(): void {
    this.isDismissed = true;
    if (this.requestSignal?.aborted) this.connection.abort();
  }

  private async read(reader: ReadableStreamDefaultReader<string>): Promise<void> {
    let events = "";
    for (let step = await reader.read(); !step.done; step = await reader.read()) events += step.value;
    if (!this.isDismissed) this.onEnd(callsIn(events, this.request.posted!.message));
  }
}

function callsIn(events: string, posted: UIMessage): CallName[] {
  const chunks = events
    .split("\n")
    .filter((event) => /"(start|tool-input-available)"/.test(event))
    .map((event): UIMessageChunk => JSON.parse(event.slice("data:".length)));
  const messageId = chunks.find((chunk) => chunk.type === "start")?.messageId ?? posted.id;
  const earlier = messageId === posted.id ? callsOf(posted) : [];
  const calls = [...earlier, ...chunks.filter((chunk) => chunk.type === "tool-input-available")];
  const names = calls.map(({ toolCallId }, at) => {
    const nth = calls.slice(0, at).filter((call) => call.toolCallId === toolCallId).length;
    return { messageId, toolCallId, nth };
  });
  return names.slice(earlier.length);
}
