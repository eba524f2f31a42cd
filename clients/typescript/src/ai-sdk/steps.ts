// Provides the `onStart` and `prepareStep` callbacks of a turn's `request`. A route may spread one request into several
// SDK calls, such as a second one for suggestions, so each call gets its own `Run`.

import type { ModelMessage } from "ai";

import { copy, digest, isEqual } from "../data/json.js";
import { isRefused } from "../http/transport.js";
import { ofMessages, staysApart } from "../model-call/instructions.js";
import { CHANGED } from "../model-call/receipts.js";
import { RECALL_TOOL } from "../recall/this-chat.js";
import type { NextRequest, Room } from "../types.js";
import type { Excerpts } from "./excerpts.js";
import { converting } from "./outputs.js";
import type { Sent } from "./receipt.js";
import type { StepRequest } from "./record.js";
import { Prompt, promptOf } from "./request.js";
import { roomOf } from "./room.js";
import { Added, Run, RunContext } from "./run.js";
import { Call, callOf, Chunk, isVersion5, Step, stepOf, Tools } from "./sdk.js";

export interface Callbacks {
  /**
   * The callback through which the adapter learns the call's instructions and tools. Do not override it in
   * `streamText`. Pass your own `onStart` to `turn` instead.
   */
  onStart?: (call: any) => any;
  /** The same callback as `onStart`, under the name that AI SDK 6 uses. */
  experimental_onStart?: (call: any) => any;
  /**
   * The callback through which the adapter fits each model call to `context_tokens`, and inserts excerpts of other
   * chats if `others` is set. Do not override it in `streamText`. Pass your own `prepareStep` to `turn` instead.
   */
  prepareStep?: (step: any) => any;
}

type Started = Call & { messages?: ModelMessage[]; headers?: Record<string, string> };

/** The prompt for a turn's model calls, and the facts about those calls that are stored with the reply. */
export interface Calls {
  prompt: Prompt & Callbacks;
  excerpts: Excerpts;
  sentBefore(chunk: Chunk): Sent;
  /** Returns the request of the model call that has just begun in the reply's stream. `step` is counted from 0. */
  requestOf(step: number): StepRequest;
  /**
   * The context size, instructions and tools of the reply's last model call. They determine how much context is left
   * for messages, and so whether the chat needs a summary after the turn.
   */
  room: Room;
  tools?: Tools;
}

/**
 * Reads the window for a turn without the option `context_tokens`. The model calls of such a turn are not counted or
 * shortened to fit the model's context.
 */
export async function unfitted(
  { prepareStep, onStart, cache_ttl, ...call }: Call & Callbacks & { cache_ttl?: string },
  { read, excerpts }: Pick<RunContext, "read" | "excerpts">,
): Promise<Calls> {
  const { model, instructions, tools } = await roomOf(call);
  // Send only a digest of the instructions and tools, so that they do not count against the chat's token budget.
  const preamble_id = digest([instructions, staysApart(ofMessages("ai-sdk", call.instructions), cache_ttl), tools]);
  const recall = Object.hasOwn(tools ?? {}, RECALL_TOOL) || undefined;
  const window = await read({ model, preamble_id, recall, messages_only: true });
  const expanding = async (step: Step) => excerpts.prepare(step, await prepareStep?.(step));
  const prepare = excerpts.others.isGiven ? expanding : prepareStep;
  const callbacks = {
    ...(prepare && { prepareStep: prepare }),
    ...(onStart && { onStart, experimental_onStart: onStart }),
  };
  const prompt = promptOf(window, call.instructions);
  // AI SDK 5 accepts only a string as `system`, so move structured instructions into the messages.
  const isMisplaced = typeof prompt.system === "object" && (await isVersion5());
  const moved = isMisplaced && { messages: [prompt.system, ...prompt.messages].flat(), allowSystemInMessages: true };
  return {
    prompt: { ...(moved || prompt), ...callbacks },
    excerpts,
    sentBefore: () => sentWith(window, call),
    requestOf: () => unseen(call),
    room: {},
    tools: call.tools,
  };
}

function sentWith({ receipt, fallback, request }: NextRequest, { tools }: Call): Sent {
  return { first: { receipt }, fallback: fallback && receipt, messages: request.messages, tools, hasChanged: false };
}

/**
 * Describes a model call that the adapter's `prepareStep` did not prepare. The description contains no receipt, because
 * the application may have changed the messages that the server returned.
 */
function unseen({ tools }: Call): StepRequest {
  return { wholeSteps: 0, ...converting(tools) };
}

export class Steps implements Calls {
  /** The SDK calls for which `onStart` has run, but `prepareStep` has not run yet. */
  private readonly started: Started[] = [];
  /**
   * The `Run` that prepares the model calls of each `streamText` or `generateText` call. The key is the call's `steps`
   * array, which stays the same object throughout the call.
   */
  private readonly runs = new Map<unknown[], Run>();
  /** A copy of the messages in `request`, to detect whether the application has changed them. */
  private readonly given: ModelMessage[];

  /**
   * Reads an initial window, using the options of `turn`. The read cannot wait for `prepareStep`, because the SDK
   * processes the tool approvals in the messages before the first step. The window is read again if the actual call
   * uses different instructions or tools.
   */
  static async read(context: RunContext): Promise<Steps> {
    const { options } = context;
    const room = {
      ...(await roomOf(options)),
      context_tokens: options.context_tokens,
      output_tokens: options.output_tokens,
    };
    try {
      return new Steps(context, room, await context.read(room));
    } catch (error) {
      // If the tool definitions do not all fit the context, read the window without counting them. The call may
      // activate only a few tools, and the window is read again with the active tools before the first step.
      if (!room.tools || !isRefused(error, "over_budget", "invalid_request")) throw error;
      const withoutTools = { ...room, tools: undefined };
      return new Steps(context, withoutTools, await context.read(withoutTools));
    }
  }

  private constructor(
    private readonly context: RunContext,
    private readonly firstRoom: Room,
    private readonly window: NextRequest,
  ) {
    this.given = copy(promptOf(window).messages);
  }

  get prompt(): Prompt & Callbacks {
    const { instructions: system } = this.context.options;
    const messages = [...promptOf(this.window).messages];
    const onStart = (event: Started) => this.start(event);
    const prepareStep = (given: Step) => {
      const step = stepOf(given);
      return this.runOf(step).prepare(step);
    };
    const callbacks: Callbacks = { onStart, experimental_onStart: onStart, prepareStep };
    return { ...(system && { system }), messages, allowSystemInMessages: true, ...callbacks };
  }

  get excerpts(): Excerpts {
    return this.context.excerpts;
  }

  get room(): Room {
    return this.streams.at(-1)?.room ?? this.firstRoom;
  }

  get tools(): Tools | undefined {
    return this.streams.at(-1)?.tools ?? this.context.options.tools;
  }

  sentBefore({ type }: Chunk): Sent {
    if (type === "start-step" && this.started.length > 0 && this.runs.size === 0) {
      this.warn(
        "a `prepareStep` has replaced that of `request`, so steps are not fitted to the context. Give yours to `turn`.",
      );
    }
    const [run, second] = this.streams;
    if (run === undefined) return sentWith(this.window, this.context.options);
    return second ? { ...run.sent, hasChanged: true } : run.sent;
  }

  requestOf(step: number): StepRequest {
    const [run, second] = this.streams;
    // If the route made several streaming calls with this turn's `request`, report the step's request as unknown,
    // because the step could belong to any of the calls.
    if (second) return { receipt: CHANGED, wholeSteps: 0 };
    return run?.requests[step] ?? unseen(this.context.options);
  }

  /** The `Run` objects of the SDK calls that may stream into the reply: all calls except those of `generateText`. */
  private get streams(): Run[] {
    return [...this.runs.values()].filter(({ call }) => call.operationId !== "ai.generateText");
  }

  private start(event: Started): unknown {
    const call = callOf(event);
    this.started.push(call);
    const { agent, prepareStep, onStart, instructions } = this.context.options;
    // Warn if an agent was not passed to `turn`. Its `user-agent` header is the only sign that an agent made the call.
    if (!agent && !prepareStep && call.headers?.["user-agent"]?.includes("ai-sdk-agent")) {
      this.warn("`request` replaces any `prepareStep` of your agent. Give the `agent` to `turn`.");
    }
    const textOf = (given: Call["instructions"]) =>
      [given ?? []]
        .flat()
        .map((each) => each.content ?? each)
        .join("\n");
    if (!textOf(call.instructions).includes(textOf(instructions))) {
      this.warn("the `instructions` of the call or of its agent replace those of `turn`. Give them in only one place.");
    }
    return onStart?.(event);
  }

  private warn(message: string): void {
    this.context.client.http.warnOnce(message);
  }

  private runOf({ steps, initialMessages }: Step): Run {
    let run = this.runs.get(steps);
    if (run === undefined) {
      const isItsStart = ({ messages = initialMessages }: Started) =>
        messages.length === initialMessages.length && messages.every((message, at) => message === initialMessages[at]);
      const at = this.started.findIndex(isItsStart);
      if (at < 0)
        this.warn(
          "an `onStart` has replaced that of `request`, or this AI SDK has none, so only what `turn` was given is counted. Give yours to `turn`.",
        );
      const call = at < 0 ? this.context.options : this.started.splice(at, 1)[0];
      run = new Run(this.context, call, this.firstRoom, this.window, this.addedIn(initialMessages), steps);
      this.runs.set(steps, run);
    }
    return run;
  }

  private addedIn(messages: ModelMessage[]): Added | undefined {
    const start = messages.findIndex((message) => isEqual(message, this.given[0]));
    if (this.given.every((message, at) => isEqual(message, messages[start + at])))
      return [messages.slice(0, start), messages.slice(start + this.given.length)];
    this.warn("the messages of `request` were changed, so its steps are not fitted to the context.");
    return undefined;
  }
}
