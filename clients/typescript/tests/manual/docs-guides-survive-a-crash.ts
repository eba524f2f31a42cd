import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

import { tool } from "ai";
import { z } from "zod";

import { anthropic, REPLY } from "./providers.js";

const model = anthropic("claude-sonnet-5-5");
const tools = { stock: tool({ inputSchema: z.object({ sku: z.string() }), execute: () => 7 }) };

// The page's examples.

const message = { id: "u1", role: "user", parts: [{ type: "text", text: "How many?" }] };
await answer({ id: "helpdesk-route", message }, { owned_by: { user: "42" } });
await fp.conversation("helpdesk-worker", { format: "ai-sdk" }).append([message], { due: true });
for (const id of ["helpdesk-route", "helpdesk-worker"])
  while (!JSON.stringify(await fp.conversation(id).messages()).includes(REPLY)) await sleep(50);

process.emit("SIGTERM");
await fp.close();
assert.deepEqual((await fp.conversation("helpdesk-worker").messages()).length, 2);
