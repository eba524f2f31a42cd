// The tools of a turn.

import type { Fastpaca } from "../client.js";
import type { RecallOptions } from "../recall.js";

export type Tools = Record<string, unknown>;

/** Lets the model find what has left its window. Name it `recall_conversation`, so that placeholders point to it. */
export function recallTool(client: Fastpaca, id: string, options: RecallOptions = {}): any {
  return client.conversation(id).recallTool({ ...options, format: "ai-sdk" });
}

/**
 * Makes each tool wait until its call is stored, so that whatever ran is in the log, and nothing starts after a stop.
 * `isStored` rejects if the reply has ended.
 */
export function guarded<T extends Tools>(
  tools: T,
  isStored: (toolCallId: string) => Promise<void>,
  warn: (message: string) => void,
): T {
  const guard = (tool: any) => {
    if (typeof tool?.execute !== "function") return tool;
    const start = async (input: unknown, options: { toolCallId: string }) => {
      await isStored(options.toolCallId);
      return tool.execute(input, options);
    };
    // The SDK decides by the returned value whether a tool reports progress, so that must be known before it runs.
    const reportsProgress = tool.execute[Symbol.toStringTag] === "AsyncGeneratorFunction";
    const execute = reportsProgress
      ? async function* (...call: Parameters<typeof start>) {
          yield* await start(...call);
        }
      : async (...call: Parameters<typeof start>) => lastOf(await start(...call), warn);
    return { ...tool, execute };
  };
  return Object.fromEntries(Object.entries(tools).map(([name, tool]) => [name, guard(tool)])) as T;
}

async function lastOf(result: any, warn: (message: string) => void): Promise<unknown> {
  if (typeof result?.[Symbol.asyncIterator] !== "function") return result;
  warn("a tool's progress is reported only if its `execute` is an `async function*`.");
  let last: unknown;
  for await (last of result);
  return last;
}
