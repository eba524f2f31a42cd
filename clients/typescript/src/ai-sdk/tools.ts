// Provides the recall tools, and wraps the application's tools so that they wait until their call is stored.

import type { Fastpaca } from "../client.js";
import { owned, OwnerOptions, withoutOwner } from "../http/owner.js";
import { OTHERS_DEFINITION, RecallOthersOptions } from "../recall/other-chats.js";
import type { RecallOptions } from "../recall/this-chat.js";
import type { Metadata } from "../types.js";
import { converting } from "./outputs.js";
import { Tools, unsupported } from "./sdk.js";

/** The key under which all of the turn's tools are added to the options argument of each tool's `execute`. */
const TOOLS = Symbol.for("fastpaca.tools");

/**
 * Returns a tool with which the model searches this chat for messages that no longer fit its context. Register it as
 * `recall_conversation`, because the placeholders for omitted messages use that name.
 */
export function recallTool(client: Fastpaca, id: string, options: RecallOptions & OwnerOptions = {}): any {
  const chat = owned(client, id, options, ["max_tokens", "converted"]).conversation(id, { format: "ai-sdk" });
  const execute = (input: unknown, call?: { [TOOLS]?: Tools }) =>
    chat.recall(input, { converted: converting(call?.[TOOLS]).converted?.split(","), ...withoutOwner(options) });
  return { ...chat.recallTool(), execute };
}

/**
 * Returns a tool with which the model searches the user's other chats. Register it as `recall_other_chats`, and pass
 * the same `others` to `turn`.
 */
export function recallOthersTool(
  client: Fastpaca,
  id: string,
  {
    max_tokens,
    ...scope
  }: RecallOthersOptions &
    OwnerOptions & {
      /**
       * Selects the chats that the tool may search, by metadata such as `{ user: "42" }`. Required. The current chat
       * must match too, as for `owned_by`. `null` turns the search off, and requires `owned_by`.
       */
      others: Metadata | null;
    },
): any {
  return client.conversation(id, { ...scope, format: "ai-sdk" }).recallOthersTool({ max_tokens });
}

/**
 * Throws if `recallOthersTool` is registered under a name other than `recall_other_chats`. The references that the tool
 * returns are replaced with excerpts only under that name.
 */
export function checkNames(tools?: Tools): void {
  const { name, description } = OTHERS_DEFINITION;
  for (const [given, tool] of Object.entries(tools ?? {}))
    if (given !== name && Object(tool).description === description)
      throw new TypeError(`the model would get no excerpts from the tool \`${given}\`. Name it \`${name}\`.`);
}

/**
 * Wraps each tool so that it waits until its call is stored, and does not start after the reply was stopped. A call
 * that never appears in the reply's stream, such as a subagent's, runs unstored after a short wait. `isStored` rejects
 * if the reply has ended.
 */
export function waitingUntilStored<T extends Tools>(
  tools: T,
  isStored: (toolCallId: string) => Promise<void>,
  warn: (message: string) => void,
): T {
  const wrap = (tool: any) => {
    if (typeof tool?.execute !== "function") return tool;
    const start = async (input: unknown, options: { toolCallId: string }) => {
      if (typeof options?.toolCallId !== "string") throw unsupported("a tool is not told the ID of its call");
      await isStored(options.toolCallId);
      return tool.execute(input, { ...options, [TOOLS]: tools });
    };
    // Wrap an async generator in another async generator, because the SDK streams a tool's preliminary results only if
    // `execute` directly returns an async iterable.
    const reportsProgress = tool.execute[Symbol.toStringTag] === "AsyncGeneratorFunction";
    const execute = reportsProgress
      ? async function* (...call: Parameters<typeof start>) {
          yield* await start(...call);
        }
      : async (...call: Parameters<typeof start>) => lastOf(await start(...call), warn);
    return { ...tool, execute };
  };
  return Object.fromEntries(Object.entries(tools).map(([name, tool]) => [name, wrap(tool)])) as T;
}

async function lastOf(result: any, warn: (message: string) => void): Promise<unknown> {
  if (typeof result?.[Symbol.asyncIterator] !== "function") return result;
  warn("a tool's progress is reported only if its `execute` is an `async function*`.");
  let last: unknown;
  for await (last of result);
  return last;
}
