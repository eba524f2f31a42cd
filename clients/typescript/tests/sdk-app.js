// An application on the real AI SDK: a scripted model, tools, the guide's routes, and pages that call them.
// The same application can run without Fastpaca, which tells what is right.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

import { Chat } from "@ai-sdk/react";
import { Fastpaca, Refused } from "fastpaca";
import { enqueue, history, resume, serveChat, turn } from "fastpaca/ai-sdk";

import * as ai from "./sdk-version.js";
import { fp, KEY, until } from "./support.js";

globalThis.AI_SDK_LOG_WARNINGS = false;

export const copy = (value) => JSON.parse(JSON.stringify(value));
export const texts = (messages) => messages.map(({ parts }) => parts.map((part) => part.text ?? "").join(""));

// A response of the model is a list of stream parts. It may also have pauses, or be an error.
const finish = (unified) => ({
  type: "finish",
  finishReason: { unified },
  usage: { inputTokens: { total: 1 }, outputTokens: { total: 1 } },
});
export const words = (...pieces) => [
  { type: "text-start", id: "0" },
  ...pieces.map((delta) => (typeof delta === "string" ? { type: "text-delta", id: "0", delta } : delta)),
  { type: "text-end", id: "0" },
];
export const says = (...pieces) => [...words(...pieces), finish("stop")];
export const use = (toolName, toolCallId = toolName) => ({ type: "tool-call", toolCallId, toolName, input: "{}" });
export const calls = (...parts) => [
  ...parts.map((part) => (typeof part === "string" ? use(part) : part)),
  finish("tool-calls"),
];
export const thinks = (delta) => [
  { type: "reasoning-start", id: "r" },
  { type: "reasoning-delta", id: "r", delta },
  { type: "reasoning-end", id: "r", providerMetadata: { anthropic: { signature: "S" } } },
];

/** A point at which a model or a tool waits until the test lets it go on, or its call is aborted. */
export class Pause {
  reached = new Promise((resolve) => (this.reach = resolve));
  released = new Promise((resolve) => (this.release = resolve));

  wait(signal) {
    this.reach();
    return Promise.race([
      this.released,
      new Promise((_, reject) => signal?.addEventListener("abort", () => reject(signal.reason))),
    ]);
  }
}

async function* play(parts, signal, bill) {
  for (const part of parts) {
    if (part instanceof Pause) await part.wait(signal);
    else
      yield part.usage
        ? { ...part, usage: { ...part.usage, inputTokens: { total: bill, cacheRead: bill >> 1 } } }
        : part;
  }
}

/** How many more tokens the model's tokenizer needs than the server's, which takes four characters for one. */
export const SURCHARGE = 1.25;
const IMAGE_TOKENS = 1_000;

function billOf({ prompt, tools = [], responseFormat }) {
  const parts = prompt
    .flatMap(({ content }) => content)
    .map((part) => part.text ?? part.input ?? part.output?.value ?? part);
  const text = [...parts, ...tools, responseFormat ?? ""]
    .map((each) => (typeof each === "string" ? each : JSON.stringify(each)))
    .join("");
  const rest = text.split(/iVBOR\w+/);
  return Math.ceil(SURCHARGE * (rest.join("").length / 4 + 4 * prompt.length)) + IMAGE_TOKENS * (rest.length - 1);
}

export class App {
  id = crypto.randomUUID();
  /** What the model was sent, what it billed, what the routes were sent, and the tools that ran. */
  prompts = [];
  bills = [];
  bodies = [];
  ran = [];
  #jobs = [];
  #fp;
  #client;

  /**
   * @param script The model's responses, or a function that returns the next one.
   * @param setup.options More options for `turn`.
   * @param setup.context The model's context size, which `turn` is told.
   * @param setup.fp The client of another server than the usual one.
   * @param setup.client Returns the client for a request, which stands for the process that gets it.
   * @param setup.stream Replaces the usual call of `streamText`.
   * @param setup.during What happens while a tool runs.
   * @param setup.mask What the route makes of the JSON of a body.
   * @param setup.isPlain Uses only the SDK, with the page's own history.
   */
  constructor(script, setup = {}) {
    this.setup = setup;
    this.#fp = setup.fp ?? fp;
    this.#client = new Fastpaca(this.#fp.url, KEY);
    this.chat = this.#fp.conversation(this.id, { format: "ai-sdk" });
    const doStream = async (call) => {
      const { prompt, abortSignal, maxOutputTokens = 0 } = call;
      const bill = billOf(call);
      this.prompts.push(copy(prompt));
      this.bills.push(bill);
      if (bill + maxOutputTokens > setup.context) throw new Error(`${bill} tokens exceed the context`);
      const parts = Array.isArray(script) ? (script.shift() ?? says("Fine.")) : script();
      if (parts instanceof Error) throw parts;
      return { stream: ReadableStream.from(play(parts, abortSignal, bill)) };
    };
    this.model = {
      specificationVersion: ai.MODEL_VERSION,
      provider: "test",
      modelId: "test",
      supportedUrls: { "*/*": [/./] },
      doStream,
    };

    const inputSchema = ai.jsonSchema({ type: "object" });
    const run = async (name, { abortSignal }, result) => (
      this.ran.push(name),
      await setup.during?.(abortSignal),
      result
    );
    const image = "iVBORw0KGgo".padEnd(400_000, "aB3x");
    this.tools = {
      look: { inputSchema, execute: (_, call) => run("look", call, { left: 7 }) },
      pay: { inputSchema, needsApproval: true, execute: (_, call) => run("pay", call, "paid") },
      pick: { inputSchema },
      crash: { inputSchema, execute: (_, call) => run("crash", call).then(() => Promise.reject(new Error("no"))) },
      load: {
        inputSchema,
        async *execute(_, call) {
          yield "loading";
          yield run("load", call, "loaded");
        },
      },
      query: {
        inputSchema,
        execute: (_, call) =>
          run("query", call, { count: this.ran.filter((name) => name === "query").length, rows: ["FOR THE PAGE"] }),
        toModelOutput: ({ output }) => ({ type: "text", value: `${output.count} rows` }),
      },
      photo: {
        inputSchema,
        execute: () => ({ image }),
        toModelOutput: ({ output }) => ({
          type: "content",
          value: [{ type: "file", mediaType: "image/png", data: { type: "data", data: output.image } }],
        }),
      },
    };
  }

  get lastPrompt() {
    return JSON.stringify(this.prompts.at(-1));
  }

  #stream(request) {
    const call = { model: this.model, stopWhen: ai.isStepCount(4), onError() {}, ...request };
    return this.setup.stream?.(call) ?? ai.toUIMessageStream({ stream: ai.streamText(call).stream });
  }

  #masked(value) {
    return this.setup.mask ? JSON.parse(this.setup.mask(JSON.stringify(value))) : value;
  }

  enqueue(text) {
    const message = { id: crypto.randomUUID(), role: "user", parts: [{ type: "text", text }] };
    return enqueue(this.#fp, this.#masked({ id: this.id, message }));
  }

  async post(sent) {
    const { tools, setup } = this;
    const body = this.#masked(sent);
    if (setup.isPlain) {
      this.plainCall = new AbortController();
      const messages = await ai.convertToModelMessages(body.messages, { tools });
      return ai.createUIMessageStreamResponse({
        stream: this.#stream({ instructions: "Be brief.", tools, messages, abortSignal: this.plainCall.signal }),
      });
    }
    const size = setup.context ? { context_tokens: setup.context } : { token_budget: 50_000 };
    const { request, save, done } = await turn(setup.client?.() ?? this.#client, body, {
      instructions: "Be brief.",
      ...size,
      tools,
      ...setup.options,
    });
    this.#jobs.push(done);
    return ai.createUIMessageStreamResponse({ stream: save(() => this.#stream(request)) });
  }

  /** The two routes of the guide. */
  async routes(request) {
    if (request.method !== "POST") return serveChat(this.#fp, this.id, request, this.setup.serve);
    const body = await request.json();
    this.bodies.push(body);
    try {
      return body.trigger === "queue-message" ? Response.json(await enqueue(this.#fp, body)) : await this.post(body);
    } catch (error) {
      if (!(error instanceof Refused)) throw error;
      return new Response(error.code, { status: error.status });
    }
  }

  async stop() {
    if (this.setup.isPlain) this.plainCall.abort();
    else await this.chat.stop({ wait_seconds: 2 });
  }

  settled() {
    return Promise.all(this.#jobs);
  }

  async stored() {
    return (await history(this.#fp, this.id)).messages;
  }

  /** Opens a page, as `useChat` would. The plain application takes `messages` from the last page. */
  async page({ messages: kept = [], sendsAutomatically = true, ...init } = {}) {
    const { messages, version } = this.setup.isPlain ? { messages: copy(kept) } : await history(this.#fp, this.id);
    const fetch = async (_, { method, body }) => {
      if (page.isOffline) throw new TypeError("Failed to fetch");
      if (method === "GET") return resume(this.#fp, this.id, version, page.lastMessage?.id);
      this.bodies.push(JSON.parse(body));
      return this.post(JSON.parse(body));
    };
    const isComplete = (chat) =>
      ai.lastAssistantMessageIsCompleteWithToolCalls(chat) ||
      ai.lastAssistantMessageIsCompleteWithApprovalResponses(chat);
    const page = new Page({
      id: this.id,
      messages,
      transport: new ai.DefaultChatTransport({ fetch }),
      sendAutomaticallyWhen: sendsAutomatically ? isComplete : undefined,
      onError: (error) => page.errors.push(error.code ?? error.message),
      ...init,
    });
    return page;
  }

  /** A reload would show what the page shows, and the page has seen no error. */
  async assertShows(page) {
    await this.settled();
    const messages = await this.stored();
    await ai.validateUIMessages({ messages });
    assert.deepEqual(page.errors, []);
    assert.deepEqual(visible(messages), visible(this.#masked(page.messages)));
  }
}

/** Messages without what only tells how they were streamed. */
export function visible(messages) {
  return copy(messages).flatMap(({ metadata = {}, ...message }) => {
    delete metadata.interrupted;
    const parts = message.parts
      .filter(({ type }) => type !== "step-start")
      .map((part) => (part.state === "streaming" ? { ...part, state: "done" } : part));
    // A resumed call gets its input as a delta, whose text the SDK keeps until the call has a result.
    for (const part of parts) if (part.rawInput === JSON.stringify(part.input)) delete part.rawInput;
    // The server stores the ID of reasoning, as later versions do.
    if (!ai.isAtLeast("7.1")) for (const part of parts) if (part.type === "reasoning") delete part.id;
    return parts.length > 0 ? [{ ...message, metadata, parts }] : [];
  });
}

class Page extends Chat {
  errors = [];
  isOffline = false;

  ask(text) {
    return this.sendMessage({ text });
  }

  /** The last message's calls in a state. */
  calls(state) {
    return this.lastMessage?.parts.filter((part) => part.toolCallId && part.state === state) ?? [];
  }

  async decide(approved, reason) {
    await this.addToolApprovalResponse({ id: this.calls("approval-requested")[0].approval.id, approved, reason });
  }

  async answer(output) {
    await this.addToolOutput({ tool: "pick", toolCallId: this.calls("input-available")[0].toolCallId, output });
  }

  shows(text) {
    return until(() => texts(this.messages).at(-1) === text);
  }

  /** Waits for the requests that the page sends by itself. */
  async idle() {
    await sleep(1);
    await until(() => ["ready", "error"].includes(this.status));
  }
}
