// Reads a response of `turn` to its end, even after the tab has closed the request as stalled. The response may only be
// late, as behind a proxy that buffers. For a page without `post`, it can be the only proof that this tab requested the
// reply, and so should run its tools.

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
    // Ignore errors here, because the `StreamRequest` reports them from its own copy.
    this.read(copy.pipeThrough(new TextDecoderStream()).getReader()).catch(() => {});
    return { ok, status, headers, body } as Response;
  }

  /**
   * Lets the connection close together with its `StreamRequest`. A dead connection would otherwise stay open forever.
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
