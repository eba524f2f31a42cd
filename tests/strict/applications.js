// The TypeScript package and its adapter for the AI SDK, as the manual shows them. `applications.py` posts the turns.

import { once } from "node:events";
import { createServer } from "node:http";
import { connect } from "node:net";
import { json } from "node:stream/consumers";

import { createAnthropic } from "@ai-sdk/anthropic";
import { createOpenAI } from "@ai-sdk/openai";
import Anthropic from "@anthropic-ai/sdk";
import { GoogleGenAI } from "@google/genai";
import { isStepCount, jsonSchema, streamText, toUIMessageStream } from "ai";
import { Fastpaca } from "fastpaca";
import * as adapter from "fastpaca/ai-sdk";
import OpenAI from "openai";

// The SDK warns of each piece of reasoning that it leaves out after a change of provider.
globalThis.AI_SDK_LOG_WARNINGS = false;

const SCHEMA = { type: "object", properties: { crate: { type: "string" } }, required: ["crate"] };
const STATELESS = { store: false, include: ["reasoning.encrypted_content"] };

let fp, connection, anthropic, openai, google, run;

/** Begins an application with new clients. The process serves one application after another. */
function begin({ name, url, key, baseURL }) {
  fp = new Fastpaca(url, key);
  connection = { baseURL, apiKey: "none" };
  anthropic = new Anthropic(connection);
  openai = new OpenAI(connection);
  google = new GoogleGenAI({ apiKey: "none", vertexai: false, httpOptions: { baseUrl: baseURL } });
  run = name === "ai-sdk" ? withAISDK : withPackage;
}

async function summarise(content) {
  const response = await anthropic.messages.create({
    model: "claude-haiku-4-5",
    max_tokens: 4_000,
    messages: [{ role: "user", content }],
  });
  return response.content[0].text;
}

const optionsOf = ({ context_tokens, output_tokens, summarises }) => ({
  context_tokens,
  output_tokens,
  summarise: summarises ? summarise : undefined,
});
const toolsOf = ({ tools, tools_ttl }) =>
  Object.entries(tools).map(([name, description], at) => ({ name, description, ttl: at < 2 && tools_ttl }));

function runTool(turn, crate) {
  turn.ran.push(crate);
  return turn.results[crate];
}

/** Waits at the test's `Depot`. The tool `haul` ignores the signal, as a blocking tool does in Python. */
async function runSlowTool(turn, name, crate, signal) {
  const result = runTool(turn, crate);
  const socket = connect({ host: "127.0.0.1", port: turn.depot_port, signal: name === "haul" ? undefined : signal });
  socket.write(crate);
  await once(socket.resume(), "close");
  return result;
}

const FORMATS = {
  anthropic: {
    tool: (definition) => ({ ...definition, input_schema: SCHEMA }),
    call: (request, turn, signal) =>
      anthropic.messages.create({ ...request, max_tokens: turn.output_tokens, thinking: turn.thinking }, { signal }),
    messages: (response) => [response],
    calls: ({ content }) => content.filter(({ type }) => type === "tool_use").map(({ id, input }) => [id, input]),
    results: (results) => [
      {
        role: "user",
        content: results.map(([tool_use_id, content]) => ({ type: "tool_result", tool_use_id, content })),
      },
    ],
  },
  "openai-responses": {
    tool: (definition) => ({ type: "function", ...definition, parameters: SCHEMA }),
    call: (request, turn, signal) =>
      openai.responses.create({ ...request, ...STATELESS, max_output_tokens: turn.output_tokens }, { signal }),
    messages: (response) => response.output,
    calls: (item) => (item.type === "function_call" ? [[item.call_id, JSON.parse(item.arguments)]] : []),
    results: (results) => results.map(([call_id, output]) => ({ type: "function_call_output", call_id, output })),
  },
  "openai-chat": {
    tool: (definition) => ({ type: "function", function: { ...definition, parameters: SCHEMA } }),
    call: (request, turn, signal) =>
      openai.chat.completions.create(
        {
          ...request,
          max_completion_tokens: turn.output_tokens,
          ...(turn.streams && { stream_options: { include_usage: true } }),
        },
        { signal },
      ),
    messages: (response) => [response.choices[0].message],
    calls: ({ tool_calls }) => (tool_calls ?? []).map((call) => [call.id, JSON.parse(call.function.arguments)]),
    results: (results) => results.map(([tool_call_id, content]) => ({ role: "tool", tool_call_id, content })),
  },
  "gemini-interactions": {
    tool: (definition) => ({ type: "function", ...definition, parameters: SCHEMA }),
    user: (text) => ({ type: "user_input", content: [{ type: "text", text }] }),
    call: (request, turn, signal) =>
      google.interactions.create(
        { ...request, generation_config: { max_output_tokens: turn.output_tokens, thinking_summaries: "auto" } },
        { signal },
      ),
    messages: (response) => response.steps,
    calls: (step) => (step.type === "function_call" ? [[step, step.arguments]] : []),
    results: (results) =>
      results.map(([{ id, name }, result]) => ({ type: "function_result", call_id: id, name, result })),
  },
};

async function withPackage(turn) {
  const { model, format } = turn;
  const chat = fp.conversation(turn.chat, { format, model, ...optionsOf(turn) });
  const api = FORMATS[format];
  const mark = (ttl) => (ttl && model.includes("claude") ? { cache_control: { type: "ephemeral", ttl } } : undefined);
  const marked = (text, ttl) => (mark(ttl) ? [{ type: "text", text, ...mark(ttl) }] : text);
  const tools = toolsOf(turn).map(({ ttl, ...definition }) => ({ ...api.tool(definition), ...mark(ttl) }));
  if (turn.recalls) tools.push(chat.recallTool());
  const instructions = marked(turn.instructions, turn.instructions_ttl);
  const call = (request, signal) => api.call({ model, tools, stream: turn.streams, ...request }, turn, signal);
  const stream = async (signal) => call(await chat.request({ instructions, tools }), signal);

  /** Stores the model's response, and returns its messages. */
  async function respond() {
    if (turn.streams) {
      const { status, seqs } = await (await chat.reply(stream)).wait();
      const events = status === "completed" ? await Array.fromAsync(chat.events({ from_seq: seqs[0], format })) : [];
      return events.map(({ message }) => message);
    }
    return api.messages(await chat.complete(call, { instructions, tools }));
  }

  if (turn.image) {
    const image = { type: "image_url", image_url: { url: `data:image/png;base64,${turn.image}` } };
    const content = [{ type: "text", text: turn.text }, image];
    await chat.append([{ role: "user", content }], { format: "openai-chat" });
  } else if (!turn.regenerates) {
    await chat.append(api.user?.(turn.text) ?? { role: "user", content: marked(turn.text, turn.ttl) });
  }
  for (let calls; (calls = (await respond()).flatMap(api.calls)).length > 0;) {
    await chat.append(
      api.results(
        await Promise.all(
          calls.map(async ([id, input]) => [id, input.crate ? runTool(turn, input.crate) : await chat.recall(input)]),
        ),
      ),
    );
  }
}

async function withAISDK(turn) {
  const { format, thinking } = turn;
  const provider = (format === "anthropic" ? createAnthropic : createOpenAI)(connection);
  const model = format === "openai-chat" ? provider.chat(turn.model) : provider(turn.model);
  const mark = (ttl) => (ttl ? { anthropic: { cacheControl: { type: "ephemeral", ttl } } } : undefined);
  const tools = Object.fromEntries(
    toolsOf(turn).map(({ name, description, ttl }) => [
      name,
      {
        description,
        inputSchema: jsonSchema(SCHEMA),
        providerOptions: mark(ttl),
        execute: ({ crate }, { abortSignal }) =>
          turn.depot_port ? runSlowTool(turn, name, crate, abortSignal) : runTool(turn, crate),
      },
    ]),
  );
  if (turn.recalls) tools.recall_conversation = adapter.recallTool(fp, turn.chat);
  const instructions = turn.instructions_ttl
    ? { role: "system", content: turn.instructions, providerOptions: mark(turn.instructions_ttl) }
    : turn.instructions;

  const message = {
    id: turn.id,
    role: "user",
    parts: [{ type: "text", text: turn.text, providerMetadata: mark(turn.ttl) }],
  };
  if (turn.image)
    message.parts.push({ type: "file", mediaType: "image/png", url: `data:image/png;base64,${turn.image}` });
  const body = JSON.parse(
    JSON.stringify({ id: turn.chat, message, trigger: turn.regenerates ? "regenerate-message" : "submit-message" }),
  );
  const { request, save, done } = await adapter.turn(fp, body, { model, instructions, tools, ...optionsOf(turn) });

  // Anthropic's provider adds the thinking budget to the output.
  const budgetTokens = format === "anthropic" ? thinking.budget_tokens : undefined;
  const providerOptions = {
    anthropic: { thinking: { type: thinking.type, budgetTokens } },
    openai: format === "openai-chat" ? {} : STATELESS,
  };
  const call = {
    model,
    providerOptions,
    maxOutputTokens: turn.output_tokens - (budgetTokens ?? 0),
    stopWhen: isStepCount(50),
    onError() {},
  };
  const chunks = await Array.fromAsync(
    save(() => toUIMessageStream({ stream: streamText({ ...call, ...request }).stream, onError: String })),
  );
  // `done` also waits for a summary, which the chat may hold back.
  for (let isDone = false; !isDone && !isSummarising();)
    isDone = await Promise.race([done.then(() => true), new Promise((go) => setTimeout(go, 5))]);
  for (const { type, errorText } of chunks) if (type === "error") throw new Error(errorText);
}

const isSummarising = () => [...fp.jobs.keys()].some((job) => job.startsWith("summary"));
const server = createServer(async (request, response) => {
  const { application, turn } = await json(request);
  if (application) begin(application);
  const error = turn && (await run(turn).catch((error) => error.stack ?? String(error)));
  response.end(JSON.stringify({ error, ran: turn?.ran, isSummarising: isSummarising(), hasJobs: fp.jobs.size > 0 }));
});
server.listen(0, "127.0.0.1", () => console.log(`http://127.0.0.1:${server.address().port}`));
process.stdin.on("end", () => process.exit()).resume();
