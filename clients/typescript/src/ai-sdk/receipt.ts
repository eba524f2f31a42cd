// Chooses the receipt to store with a reply. A *receipt* is the server's identifier for a request that it built. All
// model calls of a reply become one message, which is stored with the receipt of the first request. Signed reasoning is
// valid only after the exact prompt that produced it. So if a later model call produces reasoning from a prompt that
// future windows will not reproduce, the receipt is marked as changed, and the server omits that reasoning.

import type { ModelMessage, ToolResultPart } from "ai";

import { changed } from "../model-call/receipts.js";
import type { UIMessage } from "./message.js";
import type { WindowFields } from "./metadata.js";
import { partsOf } from "./parts.js";
import { Chunk, isRunningResult, Tools } from "./sdk.js";

/** Describes the requests that were sent to the model for one reply. */
export interface Sent {
  /** The receipt and the billed tokens of the first request. */
  first: WindowFields;
  /** The receipt of the newest request, if the server simplified that request with a fallback step. */
  fallback?: string;
  /** The messages of the newest request. */
  messages: ModelMessage[];
  /** The tools whose `toModelOutput` is applied to stored results. */
  tools?: Tools;
  /** Whether the newest request differs from the first request plus the messages generated since. */
  hasChanged: boolean;
}

export class MessageReceipt {
  /** The tool results of this reply as they are stored, by call ID. */
  private readonly results = new Map<string | undefined, unknown>();
  private hasChanged = false;

  /**
   * @param continued The stored message that the reply continues, if any. It keeps its original receipt and token
   *   counts.
   */
  constructor(
    private readonly sent: (chunk: Chunk) => Sent,
    private readonly continued?: UIMessage,
  ) {}

  fieldsBefore(chunk: Chunk): WindowFields {
    const { type, toolCallId, output, errorText } = chunk;
    if (type === "tool-output-available") this.results.set(toolCallId, output);
    if (type === "tool-output-error" || type === "tool-input-error") this.results.set(toolCallId, errorText);
    const sent = this.sent(chunk);
    if (type === "reasoning-start" && sent.first.receipt !== undefined)
      this.hasChanged ||= sent.hasChanged || !this.willRepeat(sent);
    // If a model call other than the message's first needed a fallback step (a simplified request), mark the receipt as
    // changed. The stored receipt then names that fallback step, so the server applies the step in future turns too.
    if (sent.fallback && (this.continued || sent.fallback !== sent.first.receipt)) this.hasChanged = true;
    return {
      ...(this.continued ? {} : sent.first),
      ...(this.hasChanged && { receipt: changed(sent.fallback ?? sent.first.receipt) }),
    };
  }

  /** Whether future windows will reproduce this reply's earlier steps exactly as the model has just read them. */
  private willRepeat({ messages, tools }: Sent): boolean {
    const turn = messages.slice(messages.map(({ role }) => role).lastIndexOf("user") + 1).flatMap(partsOf);
    const isReasoning = ({ type }: { type: string }) => type === "reasoning";
    if (this.continued?.parts.some(isReasoning) && !turn.some(isReasoning)) return false;
    const calls = turn.flatMap((part) =>
      part.type === "tool-call" && !part.providerExecuted ? [part.toolCallId] : [],
    );
    const results = turn
      .filter((part) => part.type === "tool-result")
      .filter(({ toolCallId }) => calls.includes(toolCallId));
    // Check that the results are in the order of their calls. An asynchronous tool has two results: a "running" notice
    // and the real result. Check only the notice, because the position of the real result is stored.
    const running = new Set(results.filter(isRunningResult).map(({ toolCallId }) => toolCallId));
    const firstResults = results.filter((result) => isRunningResult(result) || !running.has(result.toolCallId));
    const isInCallOrder = firstResults.every(({ toolCallId }, at) => toolCallId === calls[at]);
    return isInCallOrder && results.every((result) => isRunningResult(result) || this.isStored(result, tools));
  }

  /**
   * Whether a tool result is stored exactly as the model received it. The two can differ, because the stream may mask
   * an error's text, and the server rewords the result of a denied call.
   */
  private isStored({ toolCallId, toolName, output }: ToolResultPart, tools: Tools = {}): boolean {
    if (output.type === "execution-denied") return false;
    const isConverted = Object(tools[toolName]).toModelOutput && !output.type.startsWith("error");
    return (
      isConverted ||
      !this.results.has(toolCallId) ||
      JSON.stringify(output.value) === JSON.stringify(this.results.get(toolCallId) ?? null)
    );
  }
}
