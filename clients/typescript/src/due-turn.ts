// The turn that a handler of `work` is answering, for the handler's replies and appends to find.
//
// Several workers may run a handler for the same turn, and a slow worker may have been replaced. So each write that
// starts or continues the turn is conditional on the transcript that the handler last saw, and only one worker's write
// succeeds.

import { conversationId, Id } from "./data/ids.js";

interface Conditions {
  if_version?: number | undefined;
  if_transcript?: number | undefined;
}

/** @internal */
export class DueTurn {
  hasBegun = false;
  /** Whether the next reply is still to begin: at first, and while the handler runs tools between two replies. */
  isBetweenReplies = true;
  /** Resolve once the handler's replies have ended. */
  readonly replies: Promise<void>[] = [];

  /**
   * @param options What every reply of the turn repeats.
   * @param version The listed version, and later the newest one that the handler has written.
   */
  constructor(
    readonly id: string,
    readonly options: { attempts: number; tool_seconds?: number },
    public version: number,
  ) {}

  /** Returns the precondition for a write of the handler, unless the write has its own. */
  conditionFor({ if_version, if_transcript }: Conditions): Conditions {
    return if_version === undefined && if_transcript === undefined ? { if_transcript: this.version } : {};
  }

  noteBegin(settled: Promise<void>): void {
    this.hasBegun = true;
    this.isBetweenReplies = false;
    this.replies.push(settled);
  }

  noteWrite({ version = 0 }: { version?: number }): void {
    this.version = Math.max(this.version, version);
  }

  noteEnd(outcome: { version?: number }, hasOpenCalls: boolean): void {
    this.noteWrite(outcome);
    this.isBetweenReplies = hasOpenCalls;
  }
}

/** The part of `AsyncLocalStorage` that is needed here. */
interface Context {
  run<T>(turn: DueTurn, handler: () => T): T;
  getStore(): DueTurn | undefined;
}

let context: Context | undefined;

/** @internal Returns the context in which handlers run. It is loaded on demand, because browsers have none. */
export function handlersContext(): Context {
  const hooks = globalThis.process?.getBuiltinModule?.("node:async_hooks");
  if (!hooks) throw new TypeError("`work` needs Node 20.16 or later, or another runtime with `AsyncLocalStorage`");
  return (context ??= new hooks.AsyncLocalStorage<DueTurn>());
}

/** @internal Returns the turn of the handler that the current code runs in, if it belongs to this conversation. */
export function dueTurn(conversation: Id): DueTurn | undefined {
  const turn = context?.getStore();
  return turn && turn.id === conversationId(conversation) ? turn : undefined;
}
