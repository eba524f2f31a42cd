// One chat in one tab: the SDK's `Chat`, and a loop that keeps it in step with the log while it has no request of its
// own.

import { Chat } from "@ai-sdk/react";
import { type ChatInit, convertFileListToFileUIParts, DefaultChatTransport, type FileUIPart, type UIMessage } from "ai";

import type { History } from "../ai-sdk/page.js";
import type { Loaded, Update } from "../ai-sdk/serve.js";
import { Alarm, pause } from "./alarm.js";
import { Awaited } from "./awaited.js";
import { Call, callsOf, merge, messagesOf, transcriptOf, unloadedIds } from "./merge.js";
import { jsonOf, RouteOptions, Routes } from "./routes.js";

const POLL_MS = 2_000;
const UPDATE_MAX_MS = 60_000;
/** How often `stop` looks for a reply whose request it has overtaken. */
const STOP_POLL_MS = 200;

export interface StoredChatOptions<Message extends UIMessage = UIMessage, Stored = History<Message>>
  extends Omit<ChatInit<Message>, "id" | "messages" | "transport">, RouteOptions {
  id: string;
  /** The result of `history` or `branches`. The hook reads it once for each `id`. Without it, the page begins empty. */
  stored?: (Stored & Loaded<Message>) | undefined;
  /** How often a visible, idle page looks for changes: every 2,000 ms by default. It also looks on focus. */
  poll_ms?: number | undefined;
  /** Renders a streaming reply at most this often, in milliseconds. */
  throttle?: number | undefined;
  /** Called after each later load of the chat. `isChanged` says that the transcript has replaced the page's messages. */
  onLoad?: ((stored: Stored, load: { isChanged: boolean }) => void) | undefined;
}

export type NewMessage<Message extends UIMessage = UIMessage> = { metadata?: Message["metadata"] } & (
  { text: string; files?: FileList | FileUIPart[] } | { parts: Message["parts"] }
);

export interface TabState<Message> {
  /** The user messages that wait for the current turn to end. `queued` is their number for `withdraw`. */
  queued: { queued: number; message: Message }[];
  /** User messages that were never stored, and have given way to another tab's. The next request empties the list. */
  unsent: Message[];
  /** False until the page has first looked for changes, and has shown any open reply to its end. */
  hasCaughtUp: boolean;
}

export class Tab<Message extends UIMessage, Stored extends Loaded<Message>> {
  readonly chat: Chat<Message>;
  private readonly routes: Routes;
  private readonly awaited: Awaited;
  private readonly alarm = new Alarm();
  private readonly listeners = new Set<() => void>();
  private state: TabState<Message>;
  /** The newest load. */
  private stored: Loaded<Message>;
  /** The IDs of all messages that the page has shown. `turn` rewinds no others. */
  private readonly seen = new Set<string>();
  private isOpen = false;

  /** Counts the page's own writes. A read that one of them has overtaken is discarded. */
  private writes = 0;
  /** The request to `turn`, until its response begins. */
  private posting?: Promise<unknown>;
  private stopping?: Promise<unknown>;

  /** The stream that is open belongs to another tab. */
  private isWatching = false;
  /** The newest response has begun a stream. */
  private isAccepted = false;
  /** The open reply has reported its own failure. To resume it would repeat or clear that error. */
  private hasReplyFailed = false;
  /** The calls that a resumed stream will repeat, as the page had them. */
  private replayed: Call[] = [];

  /** A message that `queueMessage` has stored when there was nothing to wait for. The log does not call it due. */
  private unansweredId?: string;
  /** The version for which the page has requested the reply to the queue. */
  private requestedAt?: number;
  private isForQueue = false;

  constructor(
    id: string,
    private readonly options: () => StoredChatOptions<Message, Stored>,
  ) {
    const { stored = { messages: [], version: 0, details: {} } as History<Message>, ...given } = options();
    this.stored = stored;
    this.see(messagesOf(stored));
    this.state = { queued: ("queued" in stored && stored.queued) || [], unsent: [], hasCaughtUp: false };
    this.routes = new Routes(id, options);
    this.awaited = new Awaited(id);
    const init: ChatInit<Message> = {
      ...given,
      id,
      messages: transcriptOf(stored),
      transport: this.transport(),
      onData: (part) => options().onData?.(part),
      onError: (error) => options().onError?.(error),
      onToolCall: (event) => (this.isNewCall(event.toolCall) ? options().onToolCall?.(event) : undefined),
      onFinish: (event) => {
        this.see(event.messages);
        if (!event.isAbort && !event.isError) this.awaited.messageId = undefined;
        // `fetch` reports a lost connection as a `TypeError`.
        this.hasReplyFailed = event.isError && this.isAccepted && !(this.chat.error instanceof TypeError);
        this.alarm.ring();
        options().onFinish?.(event);
      },
      sendAutomaticallyWhen: (event) => {
        const hasDecided = callsOf(event.messages.at(-1)).some(({ state }) => state === "approval-responded");
        return (!this.isWatching || hasDecided) && (options().sendAutomaticallyWhen?.(event) ?? false);
      },
    };
    // `@ai-sdk/react` may have a copy of `ai` of its own, whose types then differ in name.
    this.chat = new Chat<Message>(init as never);
  }

  readonly getState = (): TabState<Message> => this.state;

  readonly subscribe = (listener: () => void): (() => void) => {
    this.listeners.add(listener);
    return () => this.listeners.delete(listener);
  };

  /** Returns the function that closes the tab's connections. React's strict mode calls that, and opens the tab again. */
  open(): () => void {
    const closed = new AbortController();
    this.isOpen = true;
    void this.follow(closed.signal);
    return () => {
      this.isOpen = false;
      closed.abort();
      void pause(0).then(() => (this.isOpen ? undefined : this.chat.stop()));
    };
  }

  /** The stream stays open, so that the page ends with exactly the text that is stored. */
  readonly stop = async (): Promise<void> => {
    const stop = async (): Promise<void> => {
      const mayBeEarly = this.posting !== undefined;
      const { stopped } = await jsonOf<{ stopped: number }>(await this.routes.request({}, { method: "DELETE" }));
      if (stopped === 0 && mayBeEarly) await pause(STOP_POLL_MS).then(stop);
    };
    this.stopping ??= stop().finally(() => (this.stopping = undefined));
    await this.stopping;
  };

  readonly queueMessage = async (given: NewMessage<Message>): Promise<void> => {
    const parts = "parts" in given ? given.parts : await partsOf(given);
    const message = { id: this.chat.generateId(), role: "user", parts, metadata: given.metadata } as Message;
    // Only `turn` creates a chat.
    if (this.chat.messages.length === 0) return void this.chat.sendMessage(message as never);
    await this.posting;
    const body = await this.routes.body({ messages: [...this.chat.messages, message], trigger: "queue-message" });
    const { queued } = await jsonOf<{ queued?: number }>(await this.routes.post({ body: JSON.stringify(body) }));
    this.writes++;
    if (queued === undefined) this.unansweredId = message.id;
    else this.set({ queued: [...this.state.queued.filter((other) => other.queued !== queued), { queued, message }] });
    this.alarm.ring();
  };

  private set(changes: Partial<TabState<Message>>): void {
    const state = { ...this.state, ...changes };
    if (JSON.stringify(state) === JSON.stringify(this.state)) return;
    this.state = state;
    for (const listener of this.listeners) listener();
  }

  private see(messages: Message[]): void {
    for (const { id } of messages) if (id) this.seen.add(id);
  }

  private get isIdle(): boolean {
    return ["ready", "error"].includes(this.chat.status) && !this.posting && !this.stopping;
  }

  private transport(): DefaultChatTransport<Message> {
    return new DefaultChatTransport({
      prepareSendMessagesRequest: async ({ messages, trigger, messageId, body }) => {
        this.see(messages);
        const fields = { messages, trigger: this.isForQueue ? "reply-to-queue" : trigger, messageId };
        return { body: await this.routes.body({ ...body, ...fields, seen: [...this.seen] }) };
      },
      fetch: async (_, init = {}) => {
        const response = await (init.method === "POST" ? this.post(init) : this.reconnect(init));
        this.isAccepted = response.ok;
        return response;
      },
    });
  }

  private async post(init: RequestInit): Promise<Response> {
    const { isForQueue } = this;
    this.writes++;
    this.isForQueue = false;
    this.isWatching = false;
    this.replayed = [];
    this.awaited.messageId = this.chat.lastMessage?.id;
    if (!isForQueue) this.set({ unsent: [] });
    // A stop that is under way must not hit this reply.
    if (this.stopping) await this.stopping.catch(() => {});
    const request = this.routes.post(init);
    this.posting = request.catch(() => {});
    const response = await request.finally(() => (this.posting = undefined));
    if (response.ok) return response;
    this.awaited.messageId = undefined;
    if (isForQueue && response.status === 409 && !(await response.clone().text()).includes("over_budget"))
      throw Object.assign(new Error("another request has got the turn"), { name: "AbortError" });
    return response;
  }

  private async reconnect(init: RequestInit): Promise<Response> {
    const { writes } = this;
    const last = this.chat.messages.filter(({ id, role }) => id && role !== "system").at(-1);
    const response = await this.routes.request({ version: String(this.stored.version), last: last?.id ?? "" }, init);
    if (writes === this.writes || this.isIdle) return response;
    await response.body?.cancel();
    return new Response(null, { status: 204 });
  }

  private async follow(closed: AbortSignal): Promise<void> {
    await pause(0);
    if (!closed.aborted) this.alarm.listen(closed);
    while (!closed.aborted) {
      if (this.isIdle) await this.catchUp(closed).catch((error) => console.error(error));
      if (closed.aborted) return;
      this.set({ hasCaughtUp: true });
      const isWaiting = this.state.queued.length > 0 || this.unansweredId !== undefined;
      await this.alarm.wait(this.options().poll_ms ?? POLL_MS, isWaiting);
    }
  }

  private async catchUp(closed: AbortSignal): Promise<void> {
    const { writes, chat } = this;
    const update = await this.readUpdate();
    if (update === undefined || closed.aborted || writes !== this.writes || !this.isIdle) return;
    const calls = callsOf(chat.lastMessage);
    if (update.stored) this.show(update.stored, update.gone);
    this.set({ queued: update.queued.filter(({ message }) => !this.seen.has(message.id)) });
    this.hasReplyFailed &&= update.replying;

    const last = transcriptOf(this.stored)
      .filter(({ role }) => role !== "system")
      .at(-1);
    if (last?.id !== this.unansweredId || update.replying) this.unansweredId = undefined;
    if (update.replying) {
      this.isWatching = last === undefined || this.awaited.messageId !== last.id;
      // The stored copy of a continued message lacks the calls of the open reply.
      const stored = callsOf(chat.lastMessage);
      this.replayed = chat.lastMessage?.role === "assistant" && calls.length > stored.length ? calls : stored;
      if (!this.hasReplyFailed) await this.resume();
      this.isWatching = false;
    } else if ((update.due || this.unansweredId) && this.requestedAt !== this.stored.version) {
      // `regenerate` would drop a message of the assistant.
      if (chat.lastMessage?.role === "assistant") return;
      this.requestedAt = this.stored.version;
      this.isForQueue = true;
      // If this fails before its request, the user's next message must not count as one for the queue.
      await chat.regenerate().finally(() => (this.isForQueue = false));
    }
  }

  /** The stream repeats its whole message. Early releases of AI SDK 6 would add it to the parts of the last message. */
  private resume(): Promise<void> {
    const { chat } = this;
    const { messages } = chat;
    chat.messages = messages.filter((message) => message !== chat.lastMessage || message.role !== "assistant");
    const resumed = chat.resumeStream();
    chat.messages = messages;
    return resumed;
  }

  /** `undefined` during an outage, which the next attempts wait out. Any other failure is a fault of the route. */
  private async readUpdate(): Promise<Update<Message, Stored> | undefined> {
    const version = String(this.stored.version);
    const query = [...unloadedIds(this.chat.messages, this.stored).map((id) => ["unloaded", id]), ["version", version]];
    const response = await this.routes.request(query, { signal: AbortSignal.timeout?.(UPDATE_MAX_MS) }).catch(() => {});
    if (response && response.status < 500) return jsonOf(response);
    this.requestedAt = undefined;
    return undefined;
  }

  private show(stored: Stored, gone: string[] = []): void {
    const { messages, isChanged, unsent, isComplete } = merge(this.chat.messages, this.stored, stored, gone);
    this.stored = stored;
    this.see(messagesOf(stored));
    this.chat.messages = messages;
    if (isComplete) this.chat.clearError();
    this.set({ unsent: [...this.state.unsent, ...unsent] });
    this.options().onLoad?.(stored, { isChanged });
  }

  /** A resumed stream begins at the start of its message. A call that it repeats gets back the page's result. */
  private isNewCall({ toolCallId, toolName }: { toolCallId: string; toolName: string }): boolean {
    if (this.isWatching) return false;
    const at = this.replayed.findIndex((call) => call.toolCallId === toolCallId);
    if (at < 0) return true;
    const [call] = this.replayed.splice(at, 1);
    const hasResult = call.state === "output-error" || (call.state === "output-available" && !call.preliminary);
    if (hasResult) void this.chat.addToolOutput({ ...call, tool: toolName } as never);
    return false;
  }
}

async function partsOf({ text, files }: { text: string; files?: FileList | FileUIPart[] }): Promise<object[]> {
  return [...(Array.isArray(files) ? files : await convertFileListToFileUIParts(files)), { type: "text", text }];
}
