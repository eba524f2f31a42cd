// A model on loopback, behind the APIs of OpenAI, Anthropic and Gemini. Their SDKs find it through the environment.
// It calls the first tool that it is offered, unless the request has a result already. Otherwise it says `REPLY`.

import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { json } from "node:stream/consumers";
import { after } from "node:test";

import { createAnthropic } from "@ai-sdk/anthropic";
import { createOpenAI } from "@ai-sdk/openai";

const PIECES = ["Seven ", "are left."];
export const REPLY = PIECES.join("");
export const INPUT = { sku: "A-19" };
export const BILL = 40;
/** The bodies that the SDKs have sent. */
export const requests: any[] = [];

/** A response, whole and as a stream. */
interface Written {
  whole: object;
  chunks: { type?: string; [more: string]: unknown }[];
}

function responses(id: string, tool?: string): Written {
  const content = [{ type: "output_text", text: REPLY, annotations: [] }];
  const item = tool
    ? {
        type: "function_call",
        id: `fc_${id}`,
        call_id: `call_${id}`,
        name: tool,
        arguments: JSON.stringify(INPUT),
        status: "completed",
      }
    : { type: "message", id: `msg_${id}`, role: "assistant", content, status: "completed" };
  const whole = {
    id,
    object: "response",
    created_at: 1,
    model: "m",
    status: "completed",
    output: [item],
    usage: { input_tokens: BILL, output_tokens: 4 },
  };
  const at = { item_id: item.id, output_index: 0, content_index: 0 };
  const deltas = tool
    ? []
    : [
        { type: "response.content_part.added", ...at, part: { ...content[0], text: "" } },
        ...PIECES.map((delta) => ({ type: "response.output_text.delta", ...at, delta })),
      ];
  return {
    whole,
    chunks: [
      { type: "response.created", response: { ...whole, status: "in_progress", output: [], usage: null } },
      {
        type: "response.output_item.added",
        output_index: 0,
        item: { ...item, ...(tool ? { arguments: "" } : { content: [] }) },
      },
      ...deltas,
      { type: "response.output_item.done", output_index: 0, item },
      { type: "response.completed", response: whole },
    ],
  };
}

function completions(id: string, tool?: string): Written {
  const call = { id: `call_${id}`, type: "function", function: { name: tool, arguments: JSON.stringify(INPUT) } };
  const message = {
    role: "assistant",
    refusal: null,
    ...(tool ? { content: null, tool_calls: [call] } : { content: REPLY }),
  };
  const deltas = tool ? [{ tool_calls: [{ index: 0, ...call }] }] : PIECES.map((content) => ({ content }));
  const finish_reason = tool ? "tool_calls" : "stop";
  const usage = { prompt_tokens: BILL, completion_tokens: 4 };
  const chunk = (choice: object) => ({
    id,
    object: "chat.completion.chunk",
    created: 1,
    model: "m",
    choices: [{ index: 0, ...choice }],
  });
  return {
    whole: { ...chunk({ message, finish_reason }), object: "chat.completion", usage },
    chunks: [
      ...[{ role: "assistant" }, ...deltas].map((delta) => chunk({ delta })),
      { ...chunk({ delta: {}, finish_reason }), usage },
    ],
  };
}

function messages(id: string, tool?: string): Written {
  const block = tool
    ? { type: "tool_use", id: `toolu_${id}`, name: tool, input: INPUT }
    : { type: "text", text: REPLY };
  const deltas = tool
    ? [{ type: "input_json_delta", partial_json: JSON.stringify(INPUT) }]
    : PIECES.map((text) => ({ type: "text_delta", text }));
  const stop_reason = tool ? "tool_use" : "end_turn";
  const usage = { input_tokens: BILL, output_tokens: 4 };
  const whole = {
    id: `msg_${id}`,
    type: "message",
    role: "assistant",
    model: "m",
    content: [block],
    stop_reason,
    usage,
  };
  return {
    whole,
    chunks: [
      { type: "message_start", message: { ...whole, content: [], stop_reason: null } },
      { type: "content_block_start", index: 0, content_block: { ...block, ...(tool ? { input: {} } : { text: "" }) } },
      ...deltas.map((delta) => ({ type: "content_block_delta", index: 0, delta })),
      { type: "content_block_stop", index: 0 },
      { type: "message_delta", delta: { stop_reason }, usage },
      { type: "message_stop" },
    ],
  };
}

function interactions(id: string, tool?: string): Written {
  const step = tool
    ? { type: "function_call", id: `call_${id}`, name: tool, arguments: INPUT }
    : { type: "model_output", content: [{ type: "text", text: REPLY }] };
  const usage = { total_input_tokens: BILL, total_output_tokens: 4 };
  const interaction = { id, status: tool ? "requires_action" : "completed", usage };
  const deltas = tool ? [] : PIECES.map((text) => ({ type: "text", text }));
  return {
    whole: { ...interaction, steps: [step] },
    chunks: [
      { event_type: "interaction.created", interaction: { id, status: "in_progress" } },
      { event_type: "step.start", index: 0, step: tool ? step : { type: step.type } },
      ...deltas.map((delta) => ({ event_type: "step.delta", index: 0, delta })),
      { event_type: "step.stop", index: 0 },
      { event_type: "interaction.completed", interaction },
    ],
  };
}

const RESULT = /function_call_output|function_result|tool_call_id|tool_result/;
const ROUTES = { responses, completions, messages, interactions };

const server = createServer(async (request, response) => {
  const body: any = await json(request);
  const [tool] = RESULT.test(JSON.stringify(body)) ? [] : (body.tools ?? []);
  const write = Object.entries(ROUTES).find(([route]) => request.url!.includes(route))![1];
  const { whole, chunks } = write(String(requests.push(body)), tool?.name ?? tool?.function.name);
  const events = chunks.map(
    (chunk) => `${chunk.type ? `event: ${chunk.type}\n` : ""}data: ${JSON.stringify(chunk)}\n\n`,
  );
  response.setHeader("content-type", body.stream ? "text/event-stream" : "application/json");
  response.end(body.stream ? events.join("") : JSON.stringify(whole));
});
await once(server.listen(0, "127.0.0.1"), "listening");
after(() => server.close());

const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
Object.assign(process.env, {
  OPENAI_BASE_URL: url,
  OPENAI_API_KEY: "none",
  ANTHROPIC_BASE_URL: url,
  ANTHROPIC_API_KEY: "none",
  GOOGLE_GEMINI_BASE_URL: url,
  GOOGLE_API_KEY: "none",
});

// The AI SDK's default providers have read the environment already.
export const openai = createOpenAI({ baseURL: url });
export const anthropic = createAnthropic({ baseURL: url });

// No example or test may reach a real provider.
const { fetch: send } = globalThis;
globalThis.fetch = (target, init) => {
  const { hostname } = new URL(target instanceof Request ? target.url : target);
  return hostname === "127.0.0.1" ? send(target, init) : Promise.reject(new Error(`a test has called ${hostname}`));
};
