// A tool's `toModelOutput` decides what the model learns of its output. The text that it yields is stored with the
// result, as `toolMetadata.modelOutput`, and the server uses that for recall and summaries. Pages never get it.

import { callsOf, toolNameOf, UIMessage } from "./message.js";
import { Chunk, modelOutputOf, Tools } from "./sdk.js";

/** Names the tools that convert their output. The server hides those of their results that were stored without the text. */
export function converting(tools: Tools = {}): { converted?: string } {
  const names = Object.keys(tools).filter((name) => Object(tools[name]).toModelOutput);
  return names.length > 0 ? { converted: names.join(",") } : {};
}

export async function* withModelOutputs(
  chunks: AsyncIterable<Chunk>,
  toolsOf: (chunk: Chunk) => Tools | undefined,
  continued?: UIMessage,
): AsyncGenerator<Chunk> {
  const stored = callsOf(continued?.parts ?? []).map((call) => ({ ...call, toolName: toolNameOf(call) }) as Chunk);
  const calls = new Map(stored.map((call) => [call.toolCallId, call]));
  for await (const chunk of chunks) {
    const { type, toolCallId, output } = chunk;
    if (type === "tool-input-available") calls.set(toolCallId, chunk);
    const call = type === "tool-output-available" && !chunk.preliminary ? calls.get(toolCallId) : undefined;
    const tool = call && Object(toolsOf(chunk)?.[call.toolName ?? ""]);
    if (!call || !tool.toModelOutput) {
      yield chunk;
      continue;
    }
    // The SDK reports an error of the conversion itself, and the result of a tool that has run must still be stored.
    const convert = async () => textOf(await modelOutputOf(tool, { toolCallId, input: call.input, output }));
    const modelOutput = await convert().catch(() => "");
    yield { ...chunk, toolMetadata: { ...(chunk.toolMetadata ?? call.toolMetadata), modelOutput } };
  }
}

function textOf({ type, value }: { type: string; value?: any }): string {
  if (type === "content") return value.map((part: any) => part.text ?? "[file]").join("\n");
  return typeof value === "string" ? value : (JSON.stringify(value) ?? "");
}

/** A chunk or a part as the page has it. */
export function withoutModelOutput<Holder extends object>(holder: Holder): Holder {
  const { toolMetadata, ...rest } = holder as Holder & Pick<Chunk, "toolMetadata">;
  if (toolMetadata?.modelOutput === undefined) return holder;
  const { modelOutput: _, ...own } = toolMetadata;
  return (Object.keys(own).length > 0 ? { ...rest, toolMetadata: own } : rest) as Holder;
}
