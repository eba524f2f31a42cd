// Connects the reply, which `turn` has already begun, to the stream that the route later passes to `save`.

import { readable } from "../data/streams.js";
import { sleep } from "../http/transport.js";
import type { Reply } from "../reply.js";
import type { UIMessage } from "./message.js";
import { forPage, requesterChunk, WindowFields, withWindow } from "./metadata.js";
import { withModelOutputs } from "./outputs.js";
import { closesCall, Pace } from "./pace.js";
import { MessageReceipt } from "./receipt.js";
import { StepRecord } from "./record.js";
import { Chunk, isKnownChunk } from "./sdk.js";
import type { Calls } from "./steps.js";
import { after, drain, framed, untilErased, withoutAutoSend, written } from "./stream.js";

/** How long the reply waits for the route to call `save`, before it ends as failed. */
const SAVE_MAX_MS = 120_000;
/**
 * How long a tool waits for its call to appear in the stream while no chunks arrive. After this time the tool runs
 * anyway, because a subagent's calls never appear in the stream.
 */
const CALL_MAX_MS = 1_000;
const CALL_POLL_MS = 2;

export type Streamed<C> = ReadableStream<C> | (() => ReadableStream<C> | PromiseLike<ReadableStream<C>>);

export class Writer {
  private provide!: (stream: Streamed<Chunk>) => void;
  private readonly provided = new Promise<Streamed<Chunk>>((resolve) => (this.provide = resolve));
  /**
   * The IDs of the tool calls whose tools may start but have not yet: the calls that were passed to the `Reply` for
   * storing, and the stored calls that required an approval.
   */
  private readonly calls = new Set<string | undefined>();
  /** The IDs of the tool calls that have no result yet. */
  private readonly open = new Set<string | undefined>();
  private readAt = 0;
  drained?: Promise<void>;

  constructor(
    private messageId: string | undefined,
    private readonly continued: UIMessage | undefined,
    private readonly fields: WindowFields,
    private readonly steps: Calls,
    private readonly pace: Pace,
    private readonly warn: (message: string) => void,
  ) {
    for (const part of steps.prompt.messages.flatMap(({ content }) => content))
      if (part.type === "tool-approval-request") this.calls.add(part.toolCallId);
  }

  /** The reply's message ID, or `undefined` while any of its tool calls has no result. */
  get closedId(): string | undefined {
    return this.open.size === 0 ? this.messageId : undefined;
  }

  async chunks(signal: AbortSignal): Promise<AsyncIterable<Chunk>> {
    const timer = setTimeout(
      () => this.provide(() => Promise.reject(new Error("the route did not call `save`"))),
      SAVE_MAX_MS,
    );
    signal.addEventListener("abort", () => clearTimeout(timer));
    const stream = await this.provided.finally(() => clearTimeout(timer));
    const reader = (typeof stream === "function" ? await stream() : stream).getReader();
    const onAbort = () => void (this.drained = drain(reader));
    if (signal.aborted) onAbort();
    signal.addEventListener("abort", onAbort);
    const chunks = framed(reader, this.messageId, (chunk, messageId) => {
      this.readAt = Date.now();
      this.messageId = messageId;
      if (chunk.type === "tool-input-available")
        for (const calls of [this.calls, this.open]) calls.add(chunk.toolCallId);
      if (closesCall(chunk)) this.open.delete(chunk.toolCallId);
      this.steps.excerpts.check(chunk);
      if (!isKnownChunk(chunk.type))
        this.warn(
          `a chunk of the unknown type ${chunk.type} is stored as a part \`data-unknown-chunk\`, which no model reads.`,
        );
    });
    const sentBefore = (chunk: Chunk) => ({
      ...this.steps.sentBefore(chunk),
      ...(this.steps.excerpts.hasChanged && { hasChanged: true }),
    });
    const receipt = new MessageReceipt(sentBefore, this.continued);
    const record = new StepRecord((step) => this.steps.requestOf(step), this.continued);
    const converted = withModelOutputs(chunks, (chunk) => sentBefore(chunk).tools, this.continued);
    return withWindow(converted, (chunk) => ({
      ...this.fields,
      ...receipt.fieldsBefore(chunk),
      steps: record.before(chunk),
    }));
  }

  save<C extends Chunk>(reply: Reply<Chunk>, stream: Streamed<C>): ReadableStream<C> {
    this.provide(stream);
    const chunks = forPage(this.pace.smoothed(untilErased(written(reply)), reply.settled));
    const shown = withoutAutoSend(chunks, this.continued ? this.messageId : undefined);
    // Only the hook sends a token. Getting it back tells the hook that its message is stored.
    const { requester } = this.fields;
    return readable(requester ? after(requesterChunk(requester), shown) : shown) as ReadableStream<C>;
  }

  async isStored(reply: Reply<Chunk>, toolCallId: string): Promise<void> {
    const calledAt = Date.now();
    // Keep waiting for the tool call to appear in the stream as long as other chunks arrive, because a transform such
    // as `smoothStream` may still be emitting earlier text.
    const mayCome = () => !reply.signal.aborted && Date.now() < Math.max(calledAt, this.readAt) + CALL_MAX_MS;
    while (!this.calls.delete(toolCallId) && mayCome()) await sleep(CALL_POLL_MS);
    await reply.flush();
  }
}
