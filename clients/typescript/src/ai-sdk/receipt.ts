// All steps of a reply become one message with one receipt: that of its first request. This notices when a step reasons
// after something that a later window will not repeat, and then marks the message as changed.

import type { ModelMessage, ToolResultPart } from "ai";

import { CHANGED } from "../receipts.js";
import type { UIMessage } from "./message.js";
import type { WindowFields } from "./metadata.js";
import { partsOf } from "./parts.js";
import type { Chunk } from "./stream.js";
import type { Tools } from "./tools.js";

/** What the model was sent for a reply. */
export interface Sent {
  /** The receipt and the bill of the first request. */
  first: WindowFields;
  /** The messages of the newest request. */
  messages: ModelMessage[];
  /** That request is not the first one followed by the steps since. */
  hasChanged: boolean;
}

export class MessageReceipt {
  /** The results of this reply as the log has them, by call ID. */
  private readonly results = new Map<string | undefined, unknown>();
  private hasChanged = false;

  /** A `continued` message keeps the receipt and the bill of its own first step. */
  constructor(private readonly sent: () => Sent, private readonly tools: Tools = {}, private readonly continued?: UIMessage) {}

  fieldsBefore({ type, toolCallId, output, errorText }: Chunk): WindowFields {
    if (type === "tool-output-available") this.results.set(toolCallId, output);
    if (type === "tool-output-error" || type === "tool-input-error") this.results.set(toolCallId, errorText);
    const { first, messages, hasChanged } = this.sent();
    if (type === "reasoning-start" && first.receipt !== undefined) this.hasChanged ||= hasChanged || !this.willRepeat(messages);
    return { ...(this.continued ? {} : first), ...(this.hasChanged && { receipt: CHANGED }) };
  }

  /** Whether the stored message yields its earlier steps as the model has read them. */
  private willRepeat(messages: ModelMessage[]): boolean {
    const turn = messages.slice(messages.map(({ role }) => role).lastIndexOf("user") + 1).flatMap(partsOf);
    const isReasoning = ({ type }: { type: string }) => type === "reasoning";
    if (this.continued?.parts.some(isReasoning) && !turn.some(isReasoning)) return false;
    const calls = turn.flatMap((part) => (part.type === "tool-call" && !part.providerExecuted ? [part.toolCallId] : []));
    const results = turn.filter((part) => part.type === "tool-result").filter(({ toolCallId }) => calls.includes(toolCallId));
    return results.every((result, at) => result.toolCallId === calls[at] && this.isStored(result));
  }

  /** A page may get another error text than the model, and the server has its own words for a denial. */
  private isStored({ toolCallId, toolName, output }: ToolResultPart): boolean {
    if (output.type === "execution-denied") return false;
    const isConverted = Object(this.tools[toolName]).toModelOutput && !output.type.startsWith("error");
    return isConverted || !this.results.has(toolCallId) || JSON.stringify(output.value) === JSON.stringify(this.results.get(toolCallId) ?? null);
  }
}
