// Handles one request of `useChat`: stores the browser's message, builds the model's request, and begins the reply.

import { CHAT_OPTIONS, ChatOptions } from "../chat.js";
import type { Fastpaca } from "../client.js";
import { withDefaults } from "../data/defaults.js";
import { rejectUnknown } from "../data/options.js";
import { knownZone } from "../data/times.js";
import { Fence, fenced } from "../http/fence.js";
import { Owner, withoutOwner } from "../http/owner.js";
import { ifAbsent, isRefused } from "../http/transport.js";
import { estimatorFor } from "../model-call/room.js";
import { Others } from "../recall/other-chats.js";
import { differences, expectsAuto, missingMetadata, warnOfDefaultPolicy } from "../settings.js";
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
import { requesterOf, Store, Stored, TurnBody, unlessChanged } from "./store.js";
import { checkNames, waitingUntilStored } from "./tools.js";
import { Streamed, Writer } from "./writer.js";

/** The maximum number of times that `turn` tries to store the message and begin the reply, if others change the transcript. */
const ATTEMPTS_MAX = 8;

/**
 * The options of `turn`. Conversation settings, such as `policy`, apply to a new chat and also update an existing chat.
 * There are two exceptions: `metadata` only adds missing keys, and `expires_at` never replaces an existing expiry date.
 */
export interface TurnOptions<T extends Tools | undefined = undefined> extends Omit<ChatOptions, "format" | keyof Room> {
  /**
   * The size of the model's context, in tokens. The request of every model call is shortened to fit this size. For a
   * new chat, `token_budget` then defaults to this size. If omitted, only the chat's own token
   * budget applies, and it limits only the stored messages, not the instructions, the tools or the reply's own steps.
   */
  context_tokens?: number | undefined;
  /**
   * How many tokens of `context_tokens` to reserve for the model's output. The default is the `maxOutputTokens` that
   * you pass to `streamText`. If that is not set either, the default is 4,096 or a quarter of `context_tokens`,
   * whichever is smaller. Has no effect without `context_tokens`.
   */
  output_tokens?: number | undefined;
  /**
   * The model that you pass to `streamText`, or its name. It selects how tokens are counted, and in `turn` also the
   * provider's rules for requests. If omitted, `enqueue` counts with the server's configured estimator. `turn` uses the
   * model of `agent`, or with `context_tokens` detects the model, which costs a second read of the window.
   */
  model?: string | { modelId: string } | undefined;
  /**
   * The model's family, such as `claude` or `gemma`, which selects the rules that requests must follow. Set it if the
   * model's name is an alias that does not reveal the family. By default, the family is inferred from the model's name.
   */
  family?: Room["family"] | undefined;
  /**
   * Whether the model reads the unsigned reasoning of earlier turns (`read`) or ignores it (`dropped`). Dropped
   * reasoning takes no context. By default, this is inferred from the model's name.
   */
  old_reasoning?: Room["old_reasoning"] | undefined;
  /**
   * The `ToolLoopAgent` to which you pass `request`. The agent's settings become the defaults of the options `model`,
   * `tools`, `activeTools` and `prepareStep`. By default, there is no agent: omit the option if you call `streamText`.
   */
  agent?: {
    /** The settings with which the agent was created. */
    settings: {
      /** The agent's system prompt. If omitted, the agent receives the `instructions` that you pass to `turn`. */
      instructions?: unknown;
      /** The agent's model. `turn` uses it if its own option `model` is omitted. */
      model?: string | { modelId: string };
      /** The agent's tools. `turn` uses them if its own option `tools` is omitted. */
      tools?: Tools | undefined;
      /** The names of the tools that the agent offers to the model. By default, the agent offers all its tools. */
      activeTools?: readonly string[] | undefined;
      /** The agent's callback before each model call. `turn` uses it if its own option `prepareStep` is omitted. */
      prepareStep?: Callbacks["prepareStep"];
    };
  };
  /**
   * Your own `prepareStep` callback, which the SDK runs before each model call. Pass it here instead of to
   * `streamText`, because with `context_tokens` or `others`, `request` contains the adapter's `prepareStep`, which
   * calls yours. The default is the `prepareStep` of `agent`, or else no callback.
   */
  prepareStep?: Callbacks["prepareStep"] | undefined;
  /**
   * Your own `onStart` callback, which the SDK runs when `streamText` begins. Pass it here instead of to `streamText`,
   * because with `context_tokens`, `request` contains the adapter's `onStart`, which calls yours. By default, none.
   */
  onStart?: Callbacks["onStart"] | undefined;
  /**
   * The system prompt. It is sent to the model, but not stored in the chat. Set it in only one place: here, in
   * `streamText`, or on the agent. By default, `turn` adds no system prompt.
   */
  instructions?: Instructions | undefined;
  /**
   * The tools that the model can call, by name. `request` contains wrapped copies, which wait until their tool call in
   * the reply's stream is stored. Each tool's `toModelOutput` is also applied to that tool's results from earlier
   * turns. The default is the tools of `agent`, or else no tools.
   */
  tools?: T | undefined;
  /**
   * The names of the tools that the model may use. Only these tools count against `context_tokens`. The default is the
   * `activeTools` of `agent`, or else all tools. With early releases of AI SDK 6, pass the option here, because the
   * adapter cannot see what you pass to `streamText`.
   */
  activeTools?: readonly string[] | undefined;
  /**
   * What a new message, an edit or a regenerate does if the chat's previous reply is still running: `stop` that reply
   * (the default), or `reject` this turn with 409.
   */
  if_replying?: "reject" | "stop" | undefined;
  /**
   * Lets a page remove messages from the transcript by leaving them out of the list that it posts, as assistant-ui does
   * for edits. The removed messages remain stored as another branch. The default is `false`. A page that does not use
   * `useStoredChat` should also send `seen` in the body, so that a stale tab cannot remove newer messages.
   */
  rewind?: boolean | undefined;
  /**
   * Converts a `data-*` part of a user message to text or a file for the model. The result is stored with the message,
   * so later turns do not convert the part again. By default, the model does not receive data parts.
   */
  convertDataPart?: ConvertDataPart | undefined;
  /**
   * Generates the message ID of a new reply. Not called if the page already shows the reply under an ID, as when a
   * message is continued after an approval. The default is the ID in the stream's `start` chunk, or else a random ID.
   */
  generateMessageId?: (() => string) | undefined;
  /**
   * How many seconds the server waits without a heartbeat from this process before it ends the reply as abandoned, for
   * example after a crash. Heartbeats are automatic, so a slow model does not cause this timeout, although any reply is
   * abandoned after one hour. The value must be from 5 to 600, and the default is 30.
   */
  idle_seconds?: number | undefined;
  /**
   * Lets a worker (`work`) or an open page continue the turn if this process dies. The turn is `failed` once it has
   * lost this many workers, from 1 to 20. The next `turn` with the trigger `reply-to-queue` keeps the finished steps,
   * and tells the model that calls without a result may have run. The default is the value of `work` in its handler.
   * Otherwise nobody continues the turn.
   */
  attempts?: number | undefined;
  /**
   * With `attempts`: how many seconds a reply that ends with tool calls waits for the page's results or approvals,
   * before the turn continues without them. From 5 to 3,600. The default is the value of `work` in its handler.
   * Otherwise the turn waits indefinitely.
   */
  tool_seconds?: number | undefined;
  /**
   * How often streamed text is stored, in milliseconds. The default is 200. Raise it if your host limits outgoing
   * requests.
   */
  batch_ms?: number | undefined;
}

/** @internal The names of the `TurnOptions`. */
export const TURN_OPTIONS = [
  ...CHAT_OPTIONS.filter((name) => !["format", "tool_choice", "output_schema"].includes(name)),
  "agent",
  "prepareStep",
  "onStart",
  "activeTools",
  "if_replying",
  "rewind",
  "convertDataPart",
  "generateMessageId",
  "idle_seconds",
  "attempts",
  "tool_seconds",
  "batch_ms",
];

/** The result of `turn`: the model's request, and the function that stores its reply. */
export interface Turn<T extends Tools | undefined = undefined> {
  /**
   * The messages, instructions and tools to spread into `streamText`, or to pass to an agent. Also contains an
   * `abortSignal`, which aborts the model call when the reply is stopped.
   */
  request: Prompt & Callbacks & { abortSignal: AbortSignal } & (T extends Tools ? { tools: T } : unknown);
  /**
   * Stores a UI message stream as the reply, even if the browser disconnects, and returns the stream to send to the
   * browser. Prefer to pass a function that creates the stream: if that function throws, the reply ends as failed. The
   * reply also fails if you do not call `save` within two minutes.
   */
  save<C extends { type: string }>(stream: Streamed<C>): ReadableStream<C>;
  /**
   * Resolves once the reply and any summary are stored, and never rejects. Pass it to your host's `after` or
   * `waitUntil`.
   */
  done: Promise<void>;
}

/**
 * The result of `turn` with `context_tokens` or `others`. The type of its `request` declares `onStart` and
 * `prepareStep` as required. TypeScript therefore reports a call in which spreading `request` would overwrite your own
 * callbacks.
 */
export type FittedTurn<T extends Tools | undefined = undefined> = Turn<T> & { request: Required<Callbacks> };

/**
 * Stores the browser's message, builds the model's request, and begins the reply. Pass `owned_by`, or check first that
 * the user owns `body.id`.
 *
 * @throws `Refused` with status 400 for an invalid body, 403 for another user's chat, 409 for a stale page or a
 * repeated request, or 413 for a message that is too large.
 * @example
 * const { request, save } = await turn(fp, body, { model, context_tokens: 128_000, owned_by: { user } });
 * const stream = save(() => toUIMessageStream(streamText({ model, ...request })));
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
  rejectUnknown(options, TURN_OPTIONS);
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
    attempts,
    tool_seconds,
    batch_ms,
    generateMessageId,
    convertDataPart,
    summarise,
    time_zone: zone,
    since,
    ...settings
  } = rest;
  const call = { output_tokens, model, prepareStep, onStart, instructions, tools, activeTools };
  const estimator = estimatorFor(nameOf(model));
  if (typeof body?.id !== "string") throw invalid("the body has no chat id");
  const owner = Owner.of(client, body.id, options);
  const unfenced = owner?.client ?? client;
  // `history` gives a missing chat the version 0, so with that `since` the turn may still have to create its chat.
  const fence = new Fence(unfenced, body.id, since || undefined);
  client = fence.client;
  const others = new Others(client.http, body.id, options);
  checkNames(tools);
  const time_zone = knownZone(zone, client.http);
  const create = withDefaults(owner?.addTo(settings) ?? settings, context_tokens);
  if (String(if_replying) === "queue") throw new TypeError("a turn cannot wait: store the message with `enqueue`");
  if (body.trigger === "queue-message") throw invalid("the route must pass a `queue-message` to `enqueue`");
  const warn = (message: string) => client.http.warnOnce(message);
  const chat = client.conversation(body.id, { format: "ai-sdk", summarise });
  const storing = { create, if_replying, rewind, estimator, convertDataPart, time_zone };
  const shortcut = new Shortcut(fenced(unfenced, body.id, since), body, storing);
  // After a clear, the body may contain erased messages. So unless the turn has created the chat, as after an expiry,
  // it stays with the chat that its page has seen, or in which the shortcut may have stored its message.
  const bindToExisting = (version: number) => {
    for (const known of [version, since, shortcut.mayBeStoredAt]) fence.bind(known);
  };
  const createChat = async (): Promise<number> => {
    await owner?.check(create);
    const { version, created } = owner?.creation ?? (await client.sync(chat.id, [], { create, format: "ai-sdk" }));
    if (created) fence.bind(version);
    else bindToExisting(version);
    return version;
  };
  const store = async (): Promise<Stored> => {
    const { end } = client.recent.get(chat.id);
    const conversation = await chat.get().catch(ifAbsent(undefined));
    if (conversation) {
      bindToExisting(conversation.version);
      await applySettings(client, settings, conversation);
      if (expectsAuto({ ...settings, context_tokens })) warnOfDefaultPolicy(client, conversation);
    }
    const wasOvertaken = end !== undefined && end.version !== conversation?.version;
    client.recent.update(chat.id, { end: undefined, wasOvertaken, calls: undefined });
    return new Store(client, body, conversation, storing, createChat).run();
  };

  for (let attempt = 1; ; attempt++) {
    let mayStop = false;
    let storedAt: number | undefined;
    try {
      const stored = (attempt === 1 && (await shortcut.take())) || (await store());
      const { messageId = generateMessageId?.() } = stored;
      storedAt = stored.version;
      fence.bind(storedAt);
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
      // Beginning the reply acts as a lock: of several identical requests, only one succeeds and calls the model.
      const timers = { idle_seconds, attempts, tool_seconds };
      const begin = { if_transcript: storedAt, continues: continued?.seq, estimator, ...timers, ...batches };
      const reply = await unlessChanged(chat.reply((signal) => writer.chunks(signal), begin));
      reply.outcome.then(
        (outcome) => shortcut.remember(stored, outcome, writer.closedId),
        () => {},
      );
      const done = reply.settled
        .then(() => writer.drained)
        .then(() => chat.summariseOrWarn({ ...steps.room, ...converting(steps.tools) }));
      client.track(`turn ${reply.id}`, done);
      const waiting = tools && waitingUntilStored(tools, (id) => writer.isStored(reply, id), warn);
      // Pass the system prompt as `instructions` too, because an agent of AI SDK 6 ignores `system`.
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
      // The reply to replace may have ended just after the sync that would have rewound it.
      const hasEnded = mayStop && isRefused(error, "nothing_to_answer") && (await chat.get()).version !== storedAt;
      if (attempt === ATTEMPTS_MAX || !(isInTheWay || hasEnded || isRefused(error, "conflict"))) throw error;
      if (isInTheWay) await chat.stop();
    }
  }
}

/**
 * Applies the settings to the conversation. Applications often create a conversation before its first turn, so settings
 * cannot apply only at creation.
 */
async function applySettings(client: Fastpaca, settings: Settings, conversation: Conversation): Promise<void> {
  const { id, version } = conversation;
  const addMissing = async (to: Conversation, if_version?: number) => {
    const missing = missingMetadata(settings, to);
    if (missing.length > 0) await client.patchMetadata(id, Object.fromEntries(missing), { if_version });
  };
  // The first attempt is conditional, so that a default title does not replace one that was just set. The second is
  // not, because a busy chat could reject every attempt.
  await addMissing(conversation, version).catch(async (error) => {
    if (!isRefused(error, "conflict")) throw error;
    await addMissing(await client.get(id));
  });
  const changes = differences(settings, conversation);
  if (Object.keys(changes).length > 0) await client.put(id, changes);
}
