// One request of `useChat`: stores the browser's message, reads the model's request, and begins the reply.

import type { Chat, ChatOptions } from "../chat.js";
import type { Fastpaca } from "../client.js";
import { checkTimeZone } from "../data/times.js";
import { Owner, withoutOwner } from "../http/owner.js";
import { isRefused } from "../http/transport.js";
import { estimatorFor } from "../model-call/room.js";
import { Others } from "../recall/other-chats.js";
import { differences, missingMetadata, withDefaults } from "../settings.js";
import type { Conversation, Instructions, Metadata, RequestOptions, Room, Settings } from "../types.js";
import { Excerpts } from "./excerpts.js";
import { ConvertDataPart, invalid } from "./message.js";
import { converting } from "./outputs.js";
import { Pace } from "./pace.js";
import { Prompt, readWindow } from "./request.js";
import { nameOf } from "./room.js";
import type { Chunk, Tools } from "./sdk.js";
import { Shortcut } from "./shortcut.js";
import { Callbacks, Steps, unfitted } from "./steps.js";
import { requesterOf, Store, Stored, TurnBody } from "./store.js";
import { checkNames, waitingUntilStored } from "./tools.js";
import { Streamed, Writer } from "./writer.js";

/** How often a turn starts again because another write came first. */
const ATTEMPTS_MAX = 8;

/** The settings also apply to a conversation that exists. Of `metadata`, that gets the keys that it lacks. */
export interface TurnOptions<T extends Tools | undefined = undefined> extends Omit<ChatOptions, "format" | keyof Room> {
  /** The model's context size. Each step is fitted to it, and a new conversation gets it as its budget, with the policy `auto`. */
  context_tokens?: number | undefined;
  /** What to leave of the context for the output. By default, the call's `maxOutputTokens`. */
  output_tokens?: number | undefined;
  /** The call's model. If `turn` knows all of the call, the window is not read again when that begins. */
  model?: string | { modelId: string } | undefined;
  /** The model's family, if its name does not tell. */
  family?: Room["family"] | undefined;
  old_reasoning?: Room["old_reasoning"] | undefined;
  /** The `ToolLoopAgent` that gets the request. It supplies the defaults of `model`, `tools`, `activeTools` and `prepareStep`. */
  agent?: {
    settings: {
      instructions?: unknown;
      model?: string | { modelId: string };
      tools?: Tools | undefined;
      activeTools?: readonly string[] | undefined;
      prepareStep?: Callbacks["prepareStep"];
    };
  };
  /** Your own `prepareStep`. Give it here, because with `context_tokens` or `others` the request has one too. */
  prepareStep?: Callbacks["prepareStep"] | undefined;
  /** Your own `onStart`. Give it here, because with `context_tokens` the request has one too. */
  onStart?: Callbacks["onStart"] | undefined;
  /** The system prompt. Give it either here, or to `streamText` or the agent. */
  instructions?: Instructions | undefined;
  /** All tools of the call. Their `toModelOutput` is applied, and they wait until their call is stored. */
  tools?: T | undefined;
  /** Passed on in `request`. Early releases of AI SDK 6 do not report the call's own. */
  activeTools?: readonly string[] | undefined;
  /** What a new turn does to a reply that is still being written. The default is `stop`. */
  if_replying?: "reject" | "stop" | undefined;
  /** Rewinds the stored messages that a page with a new user message lacks. Let the page send `seen` too. */
  rewind?: boolean | undefined;
  /** What the model gets for a data part of a user message. It is applied once, when the message is stored. */
  convertDataPart?: ConvertDataPart | undefined;
  /** Names the reply. By default, the `start` chunk does if the stream begins with one that has an ID. */
  generateMessageId?: (() => string) | undefined;
  /** How long the reply waits for this process, if it goes silent. */
  idle_seconds?: number | undefined;
  /** Writes text at most this often: every 200 ms by default. Raise it for a host that limits outgoing requests. */
  batch_ms?: number | undefined;
}

export interface Turn<T extends Tools | undefined = undefined> {
  /** Spread this into `streamText`, or pass it to an agent. Its signal is aborted when the reply is stopped. */
  request: Prompt & Callbacks & { abortSignal: AbortSignal } & (T extends Tools ? { tools: T } : unknown);
  /**
   * Writes the UI message stream to the reply, even if the browser leaves, and returns the stream for it. If you pass
   * a function, whatever it throws ends the reply.
   */
  save<C extends { type: string }>(stream: Streamed<C>): ReadableStream<C>;
  /** Resolves when the reply and any summary are stored, and never rejects. For `after` or `waitUntil`. */
  done: Promise<void>;
}

/** Its request always has the callbacks, so TypeScript rejects a call in which they would replace the application's own. */
export type FittedTurn<T extends Tools | undefined = undefined> = Turn<T> & { request: Required<Callbacks> };

/**
 * Stores the browser's message, reads the model's request, and begins the reply. Pass `owned_by`, or check first
 * that the user owns `body.id`. A body that the browser may not send throws `Refused` with a status of 400, 403 or 409.
 */
export function turn<T extends Tools | undefined = undefined>(
  client: Fastpaca,
  body: TurnBody,
  options: TurnOptions<T> & ({ context_tokens: number } | { others: Metadata | null }),
): Promise<FittedTurn<T>>;
export function turn<T extends Tools | undefined = undefined>(
  client: Fastpaca,
  body: TurnBody,
  options?: TurnOptions<T>,
): Promise<Turn<T>>;
export async function turn<T extends Tools | undefined = undefined>(
  client: Fastpaca,
  body: TurnBody,
  options: TurnOptions<T> = {},
): Promise<Turn<T>> {
  const { agent, context_tokens, output_tokens, instructions, cache_ttl, fallback, onStart, ...more } = options;
  const { family, old_reasoning, ...given } = withoutOwner(more);
  const {
    model = agent?.settings.model,
    prepareStep = agent?.settings.prepareStep,
    tools = agent?.settings.tools,
    activeTools = agent?.settings.activeTools,
    ...rest
  } = given;
  const {
    if_replying = "stop",
    rewind = false,
    idle_seconds,
    batch_ms,
    generateMessageId,
    convertDataPart,
    summarise,
    time_zone,
    ...settings
  } = rest;
  const call = { output_tokens, model, prepareStep, onStart, instructions, tools, activeTools };
  const estimator = estimatorFor(nameOf(model));
  if (typeof body?.id !== "string") throw invalid("the body has no chat id");
  const owner = Owner.of(client, body.id, options);
  client = owner?.client ?? client;
  const others = new Others(client.http, body.id, options);
  checkNames(tools);
  checkTimeZone(time_zone);
  const create = withDefaults(owner?.addTo(settings) ?? settings, context_tokens);
  if (String(if_replying) === "queue") throw new TypeError("a turn cannot wait: store the message with `enqueue`");
  if (body.trigger === "queue-message") throw invalid("the route must pass a `queue-message` to `enqueue`");
  const warn = (message: string) => client.http.warnOnce(message);
  const chat = client.conversation(body.id, { format: "ai-sdk", summarise });
  const storing = { create, if_replying, rewind, estimator, convertDataPart, time_zone };
  const shortcut = new Shortcut(client, body, storing);
  const store = async (): Promise<Stored> => {
    const { end } = client.recent.get(chat.id);
    const conversation = await withSettings(chat, settings);
    const wasOvertaken = end !== undefined && end.version !== conversation?.version;
    client.recent.update(chat.id, { end: undefined, wasOvertaken, calls: undefined });
    return new Store(client, body, conversation, storing).run();
  };

  for (let attempt = 1; ; attempt++) {
    let mayStop = false;
    try {
      const stored = (attempt === 1 && (await shortcut.take())) || (await store());
      const { version: if_version, messageId = generateMessageId?.() } = stored;
      const continued = stored.continues ? stored : undefined;
      mayStop = stored.replaces === true && if_replying === "stop";
      const read = (query: RequestOptions, ofCall?: Tools) =>
        readWindow(client, chat.id, { ...query, cache_ttl, family, old_reasoning }, stored, ofCall ?? tools);
      const excerpts = new Excerpts(others, read, warn);
      const context = { client, id: chat.id, read: excerpts.read, excerpts };
      const steps = await (context_tokens === undefined
        ? unfitted({ ...call, cache_ttl }, context)
        : Steps.read({ ...context, options: { ...call, context_tokens, agent, fallback } }));
      const { prompt } = steps;
      const pace = new Pace(batch_ms);
      const fields = { from_queue: stored.fromQueue, requester: requesterOf(body, continued?.message) };
      const writer = new Writer(messageId, continued?.message, fields, steps, pace, warn);
      const batches = { batch_ms: pace.batchMs, isUrgent: (chunk: Chunk) => pace.isUrgent(chunk) };
      // This is the lock: of several equal requests, only one begins its reply and gets to call the model.
      const reply = await chat.reply((signal) => writer.chunks(signal), {
        if_version,
        continues: continued?.seq,
        idle_seconds,
        estimator,
        ...batches,
      });
      reply.outcome.then(
        (outcome) => shortcut.remember(stored, outcome, writer.closedId),
        () => {},
      );
      const done = reply.settled
        .then(() => writer.drained)
        .then(() => chat.summariseOrWarn({ ...steps.room, ...converting(steps.tools) }));
      client.track(`turn ${reply.id}`, done);
      const waiting = tools && waitingUntilStored(tools, (id) => writer.isStored(reply, id), warn);
      // An agent of AI SDK 6 ignores `system`.
      const forAgent = agent && !agent.settings.instructions && { instructions: prompt.system };
      const request = {
        ...prompt,
        ...forAgent,
        abortSignal: reply.signal,
        ...(waiting && { tools: waiting }),
        ...(given.activeTools && { activeTools }),
      };
      return { request: request as Turn<T>["request"], save: (stream) => writer.save(reply, stream), done };
    } catch (error) {
      const isInTheWay = mayStop && isRefused(error, "replying");
      if (attempt === ATTEMPTS_MAX || !(isInTheWay || isRefused(error, "conflict"))) throw error;
      if (isInTheWay) await chat.stop();
    }
  }
}

/** The conversation, if it exists. Applications often create it before the first turn, to record its owner. */
async function withSettings(chat: Chat, settings: Settings): Promise<Conversation | undefined> {
  const conversation = await chat
    .get()
    .catch((error) => (isRefused(error, "not_found") ? undefined : Promise.reject(error)));
  if (conversation === undefined) return undefined;
  const metadata = missingMetadata(settings, conversation);
  const changes = {
    ...differences(settings, conversation),
    ...(metadata.length > 0 && { metadata: Object.fromEntries(metadata) }),
  };
  return Object.keys(changes).length > 0 ? chat.update(changes) : conversation;
}
