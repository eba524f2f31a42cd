// Runs each tool of the page once, in the tab that has requested the reply. That tab may meet the call in its own
// stream, in a resumed one, or only in the log, if it was away.
//
// Each request to `turn` has a random token, which the reply stores. So the log tells a tab which replies are its own,
// even if their responses were lost. If `turn` receives no token, a reply counts as the tab's own if it follows a
// message that the tab has posted.
//
// After a reload, a call that has run may lack its result. The tool may have had its effect, or `onToolCall` may have
// left the call to a form on the page. So the tab neither repeats nor fails that call, and the user decides.

import type { ChatInit, UIMessage } from "ai";

import { callIn, findCall, isSameCall, nameOf } from "./answers.js";
import type { Context } from "./context.js";
import type { CallName } from "./ledger.js";
import { Call, callsOf, isWholeReply, lastOf } from "./messages.js";

type ToolCallEvent<Message extends UIMessage> = Parameters<NonNullable<ChatInit<Message>["onToolCall"]>>[0];

/** The stream that has brought a call. A resumed one may name the token of its reply. */
export type Source = { isResumed: false } | { isResumed: true; requester?: string };

export class Tools<Message extends UIMessage> {
  /** By the ID of each call that the SDK is about to read. */
  private readonly sources = new Map<string, Source>();

  constructor(private readonly context: Context<Message>) {}

  /** Whether this tab has requested the reply with which the log ends. */
  get ownsLastReply(): boolean {
    const { transcript, requester } = this.context.log;
    const last = lastOf(transcript);
    return isWholeReply(last) && this.isOwn(transcript, last!.id, requester);
  }

  /** The calls in the log's last reply that await a result, whether or not their tools have run. */
  get openCalls(): Call[] {
    const calls = this.ownsLastReply ? callsOf(lastOf(this.context.log.transcript)) : [];
    return calls.filter(({ state, providerExecuted }) => state === "input-available" && !providerExecuted);
  }

  /** Whether the page shows an open call whose tool a reload has ended. */
  get isInterrupted(): boolean {
    return this.interrupted.length > 0;
  }

  /** Lets `runMissed` run those tools again. */
  forgetInterrupted(): void {
    const { ledger } = this.context;
    const { interrupted } = this;
    ledger.ranBeforeReload = [];
    ledger.record({ ran: ledger.owed.ran.filter((name) => !interrupted.includes(name)) });
  }

  expect(toolCallId: string, source: Source): void {
    this.sources.set(toolCallId, source);
  }

  /** For the SDK's `onToolCall`. A resumed stream begins at the start of its message, so it repeats calls. */
  onCall(event: ToolCallEvent<Message>): void | PromiseLike<void> {
    const { toolCallId, toolName } = event.toolCall;
    const { chat } = this.context.tab;
    const { messages } = chat;
    const source = this.sources.get(toolCallId) ?? { isResumed: true };
    const { call, name } = findCall(messages, (each) => each.toolCallId === toolCallId) ?? {};
    // If an ID recurs, early releases of the SDK overwrite the earlier step's call. The log has both, for `runMissed`.
    if (call && isInEarlierStep(messages.at(-1)!, call)) return;
    if (!source.isResumed) return this.run(event, name);
    if (name === undefined) return;

    const answer = this.context.answers.to(name);
    if (answer?.fields.state.startsWith("output-"))
      void chat.addToolOutput({ ...answer.fields, tool: toolName, toolCallId } as never);
    const isStored = this.context.log.transcript.some((message) => callIn(message, name));
    if (!isStored && this.isNew(name) && this.isOwn(messages, name.messageId, source.requester))
      return this.run(event, name);
  }

  /** Runs the tools whose calls the tab has missed. */
  async runMissed(): Promise<void> {
    const last = lastOf(this.context.log.transcript)!;
    const runs = this.openCalls.map(async (call) => {
      const name = nameOf(last, call);
      const dynamic = call.type === "dynamic-tool";
      const toolName = dynamic ? call.toolName : call.type.slice("tool-".length);
      const toolCall = { toolCallId: call.toolCallId, toolName, input: call.input, ...(dynamic && { dynamic }) };
      if (this.isNew(name)) await this.run({ toolCall } as ToolCallEvent<Message>, name);
    });
    await Promise.all(runs);
  }

  private get interrupted(): CallName[] {
    const { ledger, log, answers, tab, isBehind } = this.context;
    if (isBehind || ledger.ranBeforeReload.length === 0) return [];
    const ends = [lastOf(log.transcript), lastOf(tab.chat.messages)];
    const isOpen = (name: CallName) => ends.every((last) => callIn(last, name)?.state === "input-available");
    return this.ownsLastReply ? ledger.ranBeforeReload.filter((name) => isOpen(name) && !answers.to(name)) : [];
  }

  private run(event: ToolCallEvent<Message>, name?: CallName): void | PromiseLike<void> {
    const { ledger, tab } = this.context;
    if (name && tab.options.onToolCall) ledger.addRun(name);
    return tab.options.onToolCall?.(event);
  }

  private isNew(name: CallName): boolean {
    const { answers, ledger } = this.context;
    return answers.to(name) === undefined && !ledger.owed.ran.some((other) => isSameCall(other, name));
  }

  private isOwn(messages: UIMessage[], replyId: string, requester?: string): boolean {
    const { tokens, turn, replaced } = this.context.ledger.owed;
    if (requester !== undefined) return tokens.includes(requester);
    const at = messages.findIndex(({ id }) => id === replyId);
    const before = lastOf(messages.slice(0, at));
    return turn.some((id) => id === replyId || (id === before?.id && replyId !== replaced));
  }
}

function isInEarlierStep({ parts }: UIMessage, call: Call): boolean {
  return parts.includes(call) && parts.slice(parts.indexOf(call)).some(({ type }) => type === "step-start");
}
