// Stores the text from a tool's `toModelOutput` with its result, as `toolMetadata.modelOutput`. The server uses that
// text for recall and summaries, so that the model never reads more than the tool intended. Pages never receive it.

import { callsOf, toolNameOf, UIMessage } from "./message.js";
import { Chunk, modelOutputOf, Tools } from "./sdk.js";

/**
 * Lists the names of the tools that define `toModelOutput`. The server hides a result of such a tool from the recall
 * tool, unless the output of `toModelOutput` was stored with the result.
 */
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
    // Store an empty text if `toModelOutput` throws. The SDK reports that error itself, and the tool's result must
    // still be stored.
    const convert = async () => textOf(await modelOutputOf(tool, { toolCallId, input: call.input, output }));
    const modelOutput = await convert().catch(() => "");
    yield { ...chunk, toolMetadata: { ...(chunk.toolMetadata ?? call.toolMetadata), modelOutput } };
  }
}

function textOf({ type, value }: { type: string; value?: any }): string {
  if (type === "content") return value.map((part: any) => part.text ?? "[file]").join("\n");
  return typeof value === "string" ? value : (JSON.stringify(value) ?? "");
}

/** Removes `toolMetadata.modelOutput` from a chunk or a part, before it goes to a page. */
export function withoutModelOutput<Holder extends object>(holder: Holder): Holder {
  const { toolMetadata, ...rest } = holder as Holder & Pick<Chunk, "toolMetadata">;
  if (toolMetadata?.modelOutput === undefined) return holder;
  const { modelOutput: _, ...own } = toolMetadata;
  return (Object.keys(own).length > 0 ? { ...rest, toolMetadata: own } : rest) as Holder;
}
