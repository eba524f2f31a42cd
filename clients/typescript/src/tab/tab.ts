// Represents one chat in one browser tab: the SDK's `Chat`, the hook's additional state, and the user's actions.
//
// A tab relies on the stored log, and never on its connection. `ledger.ts` records the work that the server has not
// confirmed: user messages (`outbox.ts`), responses to tool calls (`tool-responses.ts`) and a stop (`stop.ts`).
// `loop.ts` polls the log, and completes that work. So one mechanism recovers from a failed request, a dead stream, a
// visit to another chat and a reload.

import type { ChatInit, UIMessage } from "ai";

import type { Chat, CreateChat } from "./chat.js";
import { Context } from "./context.js";
import { isShallowEqual } from "./ledger.js";
import { Loop } from "./loop.js";
import { lostFilesOf, without } from "./messages.js";
import { type NewMessage, type StoredChatOptions, type TabState, warnIfMissing } from "./options.js";
import { pause } from "./poll-scheduler.js";
import { cursorOf, Loaded, numbersOf } from "./protocol.js";
import { enqueue, partsOf } from "./queue.js";
import { Requests } from "./requests.js";
import { showPendingWork } from "./show.js";
import { Stop } from "./stop.js";
import { Tools } from "./tools.js";
import { Transport } from "./transport.js";

/**
 * Whether the chat's component has not mounted yet (`new`), is mounted (`shown`), or has unmounted (`left`). Uploads
 * and tools that are running continue after the component unmounts.
 */
type Presence = "new" | "shown" | "left";

/** The state that a tab adds to the SDK's. `failure` is an error that did not come through the SDK, such as a rejected poll. */
type State<Message> = TabState<Message> & { failure?: Error; isReplyRunning: boolean };

/** Combines the state of the SDK's chat with the tab's own, into what the page renders. */
export function viewOf<Message extends UIMessage>(
  { messages, status, error }: Pick<Chat<Message>, "messages" | "status" | "error">,
  { failure, isReplyRunning, ...state }: State<Message>,
): Pick<Chat<Message>, "messages" | "status" | "error"> & TabState<Message> {
  // Choose the status to report while a reply is running on the server but this tab has no stream. The AI SDK itself
  // would report `ready` in that case.
  const busyStatus = messages.at(-1)?.role === "assistant" ? "streaming" : "submitted";
  return {
    ...state,
    messages,
    status: isReplyRunning && status === "ready" ? busyStatus : status,
    error: error ?? failure,
  };
}

export class Tab<Message extends UIMessage, Stored extends Loaded<Message>> {
  readonly chat: Chat<Message>;
  private readonly context: Context<Message>;
  private readonly tools: Tools<Message>;
  private readonly stop: Stop<Message>;
  private readonly loop: Loop<Message>;
  private readonly transport: Transport<Message>;
  private readonly listeners = new Set<() => void>();
  private state: State<Message>;
  private presence: Presence = "new";

  constructor(
    public options: StoredChatOptions<Message, Stored>,
    createChat: CreateChat<Message>,
  ) {
    const context = (this.context = new Context<Message>(this));
    const tools = (this.tools = new Tools(context));
    this.stop = new Stop(context);
    this.loop = new Loop(context, tools, this.stop, (error) => this.onPoll(error));
    this.transport = new Transport(context, tools, this.stop, () => this.closeStreamsIfLeft());
    this.chat = createChat(this.chatInit(), () => this.transport.isResumed);
    const { queued, stored } = context.log;
    const hasOlder = cursorOf(stored) !== undefined;
    this.state = {
      queued,
      unsent: [],
      pending: undefined,
      hasCaughtUp: false,
      hasOlder,
      isErased: false,
      isReplyRunning: false,
    };
  }

  readonly getState = (): State<Message> => this.state;

  readonly subscribe = (listener: () => void): (() => void) => {
    this.listeners.add(listener);
    return () => this.listeners.delete(listener);
  };

  /**
   * Starts polling, and returns the cleanup function. In React's strict mode, this method runs again on the same `Tab`
   * after the cleanup.
   */
  open(): () => void {
    const { ledger } = this.context;
    const closed = new AbortController();
    warnIfMissing(this.options.post);
    if (this.presence === "new") showPendingWork(this.context);
    this.presence = "shown";
    ledger.holder = this;
    this.publish();
    void this.loop.run(closed.signal);
    return () => {
      this.presence = "left";
      if (ledger.holder === this) ledger.holder = undefined;
      closed.abort();
      void pause(0).then(() => this.closeStreamsIfLeft());
    };
  }

  /** The functions that the hook returns. Some replace the SDK's functions of the same name. */
  readonly actions = {
    stop: (): Promise<void> => this.stop.begin(),

    queueMessage: async (given: NewMessage<Message>): Promise<void> => {
      const parts = await partsOf(given);
      const message = { id: this.chat.generateId(), role: "user", parts, metadata: given.metadata } as Message;
      await enqueue(this.context, message);
    },

    resend: async (message?: Message): Promise<void> => {
      const { failedPost, isReplyRunning } = this.context;
      const requests = new Requests(this.context);
      const isConnected = this.loop.phase === "connected";
      // Check for `parts`, because `onClick={resend}` passes a click event instead of a message.
      if (message?.parts) {
        const lost = lostFilesOf(message);
        if (lost.length > 0) return this.reportLostFiles(lost);
        return requests.resend(message, isConnected || isReplyRunning).catch(() => {});
      }
      if (failedPost && !isConnected) return requests.repeat(failedPost);
      if (this.state.pending === "tool") this.tools.release();
      this.wake();
    },

    discard: (message: Message): void => this.context.outbox.discard(message),

    loadOlder: async (): Promise<void> => {
      const { log } = this.context;
      try {
        const older = await log.loadOlder();
        this.chat.messages = [...without(older, this.chat.messages), ...this.chat.messages];
        this.options.onLoad?.(log.stored as Stored, { isChanged: false });
        this.wake();
      } catch (error) {
        this.fail(error as Error);
      }
    },

    addToolOutput: (async (result) => {
      this.context.toolResponses.addResult(this.chat.messages, result as never);
      await this.chat.addToolOutput(result);
      this.afterToolResponse();
    }) as Chat<Message>["addToolOutput"],

    addToolApprovalResponse: (async (decision) => {
      this.context.toolResponses.addDecision(this.chat.messages, decision);
      await this.chat.addToolApprovalResponse(decision);
      this.afterToolResponse();
    }) as Chat<Message>["addToolApprovalResponse"],

    clearError: (): void => {
      this.chat.clearError();
      this.publish({ failure: undefined });
    },
  };

  /** Requests a poll. If this tab is unmounted and a newer component shows the chat, that component polls. */
  wake(): void {
    const { holder } = this.context.ledger;
    if (holder !== this) holder?.wake();
    this.publish();
    this.loop.scheduler.requestPoll();
  }

  publish(changes: Partial<State<Message>> = {}): void {
    const { log, outbox, isErased, isReplyRunning } = this.context;
    const before = this.state;
    const queued = log.queued.filter(({ message }) => !log.seen.has(message.id));
    const { unsent } = outbox;
    const state = {
      ...before,
      ...changes,
      // Keep the identity of unchanged lists, because an application may use them as dependencies of an effect.
      queued: numbersOf(queued) === numbersOf(before.queued) ? before.queued : queued,
      unsent: isShallowEqual(unsent, before.unsent) ? before.unsent : unsent,
      pending: this.pending,
      isErased,
      isReplyRunning,
      hasOlder: cursorOf(log.stored) !== undefined,
    };
    if (Object.entries(state).every(([name, value]) => value === before[name as keyof State<Message>])) return;
    this.state = state;
    for (const listener of this.listeners) listener();
  }

  private get pending(): TabState<Message>["pending"] {
    const { failedPost, isBehind, toolResponses } = this.context;
    if (failedPost) return failedPost.message.role === "user" ? "message" : "answer";
    if (this.stop.isPending) return "stop";
    if (this.tools.held.length > 0) return "tool";
    return isBehind && this.loop.lastStep === "outage" && toolResponses.all.length > 0 ? "answer" : undefined;
  }

  private chatInit(): ChatInit<Message> {
    const { context, transport } = this;
    return {
      ...this.options,
      // Include `user` in the ID. A new `user` creates a new `Chat`, and AI SDK 6 resubscribes only if the ID changes.
      id: JSON.stringify([this.options.id, this.options.user]),
      messages: context.log.transcript,
      transport,
      onData: (part) => this.options.onData?.(part),
      onToolCall: (event) => this.tools.onCall(event),
      onError: (error) => {
        // Record whether the error came from the reply itself and not from the network. `fetch` reports a lost
        // connection as a `TypeError`.
        this.loop.hasReplyFailed = transport.hasStreamed && !(error instanceof TypeError);
        this.options.onError?.(error);
      },
      onFinish: (event) => {
        context.log.see(event.messages);
        if (!event.isAbort) context.isReplyRunning = false;
        this.wake();
        this.options.onFinish?.(event);
      },
      sendAutomaticallyWhen: (event) => {
        const { holder = this } = context.ledger;
        return !context.isBehind && holder === this && (this.options.sendAutomaticallyWhen?.(event) ?? false);
      },
    };
  }

  /**
   * Requests a poll, after which the polling loop can send the new approval or tool result. This is needed when the SDK
   * may not send it automatically: the page's copy of the reply may be incomplete, or the component has unmounted.
   */
  private afterToolResponse(): void {
    if (this.context.isBehind || this.presence === "left") this.wake();
  }

  /** Closes the streams of an unmounted tab, since nothing renders them. Uploads continue. */
  private closeStreamsIfLeft(): void {
    if (this.presence === "left") this.transport.closeStreams();
  }

  private onPoll(error?: Error): void {
    const { lastStep } = this.loop;
    this.publish({ hasCaughtUp: this.state.hasCaughtUp || lastStep !== "resume" });
    if (error) this.fail(error);
    else if (lastStep !== "outage") this.publish({ failure: undefined });
  }

  private reportLostFiles(names: string[]): void {
    const error = new Error(`Attach ${names.join(", ")} again. Large files are not kept through a reload.`);
    // The SDK's error outlasts the next poll, but would end the status of a running reply.
    if (this.loop.phase === "idle") this.chat.showError(error);
    this.fail(error);
  }

  private fail(error: Error): void {
    if (this.state.failure?.message === error.message) return;
    this.publish({ failure: error });
    this.options.onError?.(error);
  }
}
