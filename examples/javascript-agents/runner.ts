// Runs agents of the OpenAI Agents SDK with the `fetch` of through.ts, and finds what that has not stored.

import { NoopTrace, OpenAIProvider, OpenAIResponsesModel, Runner, type RunResult, withTrace } from "@openai/agents";
import OpenAI from "openai";

/** Its agents call their models with `fetch`, also after a handoff. An agent that runs as a tool does not. */
export function runnerWith(fetch: typeof globalThis.fetch): Runner {
  const own = new OpenAIProvider({ openAIClient: new OpenAI({ fetch }), useResponses: true });
  const ordinary = new Runner().config.modelProvider;
  let tools = 0;
  const getModel = (name?: string) => (tools === 0 ? own : ordinary).getModel(name);
  const runner = new Runner({ modelProvider: { getModel } });
  runner.on("agent_tool_start", () => tools++);
  runner.on("agent_tool_end", () => tools--);
  runner.on("agent_start", (_, { name, model }) => {
    if (typeof model !== "string")
      console.warn(`${name} reads no earlier turns or excerpts. Give its model as a name.`);
  });
  return runner;
}

/** What follows the last response that `through` has stored, such as the result of a tool that ends the run. */
export async function unstored({ newItems, rawResponses }: Pick<RunResult<any, any>, "newItems" | "rawResponses">) {
  // A gateway may send items without IDs.
  const key = (item: any) => item.id ?? item.callId ?? JSON.stringify(item.content);
  const keys = rawResponses.flatMap(({ output }) => output.map((item) => item.type + key(item)));
  const items = newItems.filter((item) => item.type !== "tool_approval_item");
  const last = items.findLastIndex(
    ({ agent, rawItem }: any) => typeof agent?.model === "string" && keys.includes(rawItem.type + key(rawItem)),
  );
  const input = items.slice(last + 1).map((item) => item.rawItem);
  // The SDK converts its items only for a request, so this makes one that is never sent.
  let converted: object[] = [];
  const fetch = async (_: unknown, init?: RequestInit) => {
    converted = JSON.parse(String(init?.body)).input;
    return Response.json({ output: [] });
  };
  const model = new OpenAIResponsesModel(new OpenAI({ fetch }), "gpt-5.5");
  await withTrace(new NoopTrace(), () =>
    model.getResponse({ input, tools: [], handoffs: [], modelSettings: {}, outputType: "text", tracing: false }),
  );
  return converted;
}
