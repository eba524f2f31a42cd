// The callbacks with which the SDK reports its calls. A route may spread one request into several calls, such as one
// for suggestions, so each call gets a `Run` of its own.

import type { ModelMessage } from "ai";

import { copy, digest, isEqual } from "../data/json.js";
import { isRefused } from "../http/transport.js";
import { normalised, staysApart } from "../model-call/instructions.js";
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
  onStart?: (call: any) => any;
  /** The name of `onStart` in AI SDK 6. */
  experimental_onStart?: (call: any) => any;
  prepareStep?: (step: any) => any;
}

type Started = Call & { messages?: ModelMessage[]; headers?: Record<string, string> };

/** What a turn needs of its model calls. */
export interface Calls {
  prompt: Prompt & Callbacks;
  excerpts: Excerpts;
  sentBefore(chunk: Chunk): Sent;
  /** Describes the step that the reply's stream has just begun, counted from 0. */
  requestOf(step: number): StepRequest;
  /** That of the reply's last step. Summaries are planned for it. */
  room: Room;
  tools?: Tools;
}

/** Without a context size, no step is fitted, and nothing more is learnt about the call. */
export async function unfitted(
  { prepareStep, onStart, cache_ttl, ...call }: Call & Callbacks & { cache_ttl?: string },
  { read, excerpts }: Pick<RunContext, "read" | "excerpts">,
): Promise<Calls> {
  const { model, instructions, tools } = await roomOf(call);
  // The call is not posted, so that the budget stays for the messages alone.
  const preamble_id = digest([instructions, staysApart(normalised("ai-sdk", call.instructions), cache_ttl), tools]);
  const window = await read({ model, preamble_id, recall: Object.hasOwn(tools ?? {}, RECALL_TOOL) || undefined });
  const expanding = async (step: Step) => excerpts.prepare(step, await prepareStep?.(step));
  const prepare = excerpts.others.isGiven ? expanding : prepareStep;
  const callbacks = {
    ...(prepare && { prepareStep: prepare }),
    ...(onStart && { onStart, experimental_onStart: onStart }),
  };
  const prompt = promptOf(window, call.instructions);
  // Version 5 takes only a text as `system`.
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

/** The application may have changed the messages of a step that our `prepareStep` has not prepared. */
function unseen({ tools }: Call): StepRequest {
  return { wholeSteps: 0, ...converting(tools) };
}

export class Steps implements Calls {
  /** The calls that have begun, but not yet their first step. */
  private readonly started: Started[] = [];
  /** By the SDK's list of finished steps, which is one object throughout a call. */
  private readonly runs = new Map<unknown[], Run>();
  /** A copy of the messages that the application was given, and may change. */
  private readonly given: ModelMessage[];

  /** Reads a window for what is known before the call. The SDK needs its approvals, and reports the rest to the callbacks. */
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
      // The call may offer only a few of the tools. Its first step is fitted to those.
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
    // Nothing tells which of two calls the step belongs to.
    if (second) return { receipt: CHANGED, wholeSteps: 0 };
    return run?.requests[step] ?? unseen(this.context.options);
  }

  /** The calls that may write to the reply. */
  private get streams(): Run[] {
    return [...this.runs.values()].filter(({ call }) => call.operationId !== "ai.generateText");
  }

  private start(event: Started): unknown {
    const call = callOf(event);
    this.started.push(call);
    const { agent, prepareStep, onStart, instructions } = this.context.options;
    // An agent's settings give way to those of the request, and only its header tells that there is one.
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
