import assert from "node:assert/strict";

import { setTracingDisabled, tool as agentTool } from "@openai/agents";
import { tool as langchainTool } from "langchain";
import { z } from "zod";

import { REPLY, requests } from "./providers.js";

setTracingDisabled(true);
process.env.LANGSMITH_TRACING = "false";
const stock = { name: "stock", description: "How many are left" };
const schema = z.object({ sku: z.string() });
const langchainTools = [langchainTool(() => "7", { ...stock, schema })];
const agentTools = [agentTool({ ...stock, parameters: schema, execute: () => "7" })];

// The page's examples.

for (const id of ["langchain-1", "agents-1"]) {
  const stored = await fp.conversation(id, options).messages();
  const kinds = stored.map(({ role, type }) => role ?? type);
  assert.deepEqual(kinds, ["user", "function_call", "function_call_output", "assistant", "user", "assistant"]);
  assert.equal(stored.at(-1).content[0].text, REPLY);
}
assert.deepEqual(
  requests.map(({ instructions, input }) => [instructions, input.length]),
  [1, 3, 5, 1, 3, 5].map((length) => ["Be brief.", length]),
);
await assert.rejects(fp.conversation("agents-2", options).sync(history), { status: 400, message: /callId/ });
