// Three workers with the AI SDK's `turn` for `test_workers.py`: `worker.js PROVIDER_URL`. See `worker.py`.

import cluster from "node:cluster";

import { createAnthropic } from "@ai-sdk/anthropic";
import { createOpenAI } from "@ai-sdk/openai";
import { isStepCount, jsonSchema, streamText, toUIMessageStream } from "ai";
import { Fastpaca } from "fastpaca";
import { turn } from "fastpaca/ai-sdk";

const PROCESSES = 3;
const SCHEMA = { type: "object", properties: { crate: { type: "string" } }, required: ["crate"] };

function work(url) {
  const fp = new Fastpaca();
  const connection = { baseURL: url, apiKey: "none" };
  const models = {
    "claude-sonnet-5-5": createAnthropic(connection)("claude-sonnet-5-5"),
    "gpt-5.6": createOpenAI(connection)("gpt-5.6"),
    "gpt-4.1": createOpenAI(connection).chat("gpt-4.1"),
  };
  const providerOptions = {
    anthropic: { thinking: { type: "adaptive" } },
    openai: { store: false, include: ["reasoning.encrypted_content"] },
  };

  async function execute(input) {
    const response = await fetch(`${url}/tool`, { method: "POST", body: JSON.stringify(input) });
    return (await response.json()).result;
  }

  async function answer({ id, metadata }) {
    const model = models[metadata.model];
    const tools = { look_up: { description: "Describes a crate.", inputSchema: jsonSchema(SCHEMA), execute } };
    const options = { model, tools, context_tokens: 200_000, idle_seconds: 5 };
    const { request, save } = await turn(fp, { id, trigger: "reply-to-queue" }, options);
    const call = { model, providerOptions, maxOutputTokens: 1_100, stopWhen: isStepCount(20) };
    save(() => toUIMessageStream(streamText({ ...call, ...request })));
  }

  return fp.work(answer, { attempts: 3 });
}

if (cluster.isPrimary) {
  for (let count = 0; count < PROCESSES; count++) cluster.fork();
  cluster.on("exit", () => cluster.fork());
  console.log("ready");
  // The workers end with their primary.
  process.stdin.on("end", () => process.exit()).resume();
} else {
  await work(`${process.argv[2]}/${process.pid}`);
}
