// All steps of a reply become one message with one receipt: that of its first request. This notices when a step reasons
// after something that a later window will not repeat, and then marks the message as changed.

import type { ModelMessage, ToolResultPart } from "ai";

import { changed } from "../model-call/receipts.js";
import type { UIMessage } from "./message.js";
import type { WindowFields } from "./metadata.js";
import { partsOf } from "./parts.js";
import { Chunk, isRunningResult, Tools } from "./sdk.js";

/** What the model was sent for a reply. */
export interface Sent {
  /** The receipt and the bill of the first request. */
  first: WindowFields;
  /** The receipt of the newest request, if that was a fallback. */
  fallback?: string;
  /** The messages of the newest request. */
  messages: ModelMessage[];
  /** Those that convert the stored results. */
  tools?: Tools;
  /** That request is not the first one followed by the steps since. */
  hasChanged: boolean;
}

export class MessageReceipt {
  /** The results of this reply as the log has them, by call ID. */
  private readonly results = new Map<string | undefined, unknown>();
  private hasChanged = false;

  /** A `continued` message keeps the receipt and the bill of its own first step. */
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
    // The stored receipt makes a fallback last, also one that a later step has needed.
    if (sent.fallback && (this.continued || sent.fallback !== sent.first.receipt)) this.hasChanged = true;
    return {
      ...(this.continued ? {} : sent.first),
      ...(this.hasChanged && { receipt: changed(sent.fallback ?? sent.first.receipt) }),
    };
  }

  /** Whether the stored message yields its earlier steps as the model has read them. */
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
    // An asynchronous tool has two results. The log records the position of the second, so only the first must be in order.
    const running = new Set(results.filter(isRunningResult).map(({ toolCallId }) => toolCallId));
    const firstResults = results.filter((result) => isRunningResult(result) || !running.has(result.toolCallId));
    const isInCallOrder = firstResults.every(({ toolCallId }, at) => toolCallId === calls[at]);
    return isInCallOrder && results.every((result) => isRunningResult(result) || this.isStored(result, tools));
  }

  /** A page may get another error text than the model, and the server has its own words for a denial. */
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
