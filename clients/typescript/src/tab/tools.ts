// Calls `onToolCall` once for each tool call, in the tab that requested the reply. That tab may find the call in its
// own stream, in a resumed stream, or only in the log, if it was away.
//
// A call is *held* if its tool may have run already: in this tab before a reload, or in another tab. Running it again
// could repeat a side effect, and failing it could discard a form that the user is still filling in. So the hook
// reports the call as `pending`, and the user decides.

import { type ChatInit, getToolName, type UIMessage } from "ai";

import type { Context } from "./context.js";
import type { CallName } from "./ledger.js";
import { Call, callsOf, isWholeReply, lastOf } from "./messages.js";
import { Ownership, ownershipOfLastReply, ownsOpenReply } from "./ownership.js";
import type { StreamRequest } from "./stream-request.js";
import { callIn, findCall, isSameCall, nameOf } from "./tool-responses.js";

type ToolCallEvent<Message extends UIMessage> = Parameters<NonNullable<ChatInit<Message>["onToolCall"]>>[0];

/**
 * Identifies who requested the stream that delivered a tool call. `posted` is set if the stream responds to this tab's
 * own request. `requester` is the request token that a resumed stream has reported.
 */
type Source = Pick<StreamRequest, "posted" | "requester">;

export class Tools<Message extends UIMessage> {
  /** Records who requested the stream that delivered each tool call, by call ID, for use when `onToolCall` fires. */
  private readonly sources = new Map<string, Source>();
  /** The tool calls that may have run already, but that the user has chosen to run anyway through `resend()`. */
  private released: CallName[] = [];
  /** The tool calls found in the response to this tab's own request. They prove that this tab requested the reply. */
  private claimed: CallName[] = [];

  constructor(private readonly context: Context<Message>) {}

  /** Whether this tab may have requested the reply with which the log ends. */
  get ownsLastReply(): boolean {
    return this.ownership !== "other";
  }

  /**
   * The tool calls in the last stored reply that await a result from the page, whether or not their tools have run.
   * Empty if another tab requested the reply, or if the reply was interrupted.
   */
  get openCalls(): Call[] {
    const calls = this.ownsLastReply ? callsOf(lastOf(this.context.log.transcript)) : [];
    return calls.filter(({ state, providerExecuted }) => state === "input-available" && !providerExecuted);
  }

  /**
   * The tool calls that the page shows without a result, but that do not run automatically because their tools may have
   * run already: before a reload, or in another tab.
   */
  get held(): CallName[] {
    const { log, toolResponses, tab, isBehind } = this.context;
    const names = isBehind ? [] : this.openCalls.map((call) => nameOf(lastOf(log.transcript)!, call));
    const isShownOpen = (name: CallName) => callIn(lastOf(tab.chat.messages), name)?.state === "input-available";
    return names.filter((name) => isShownOpen(name) && !toolResponses.to(name) && this.isHeld(name));
  }

  /** Allows `runMissed` to run the tool calls that were held back because their tools may have run already. */
  release(): void {
    this.released = this.held;
    for (const name of this.released) this.forgetInterrupted(name);
  }

  claim(calls: CallName[]): void {
    this.claimed = calls;
    if (calls.some((name) => this.isNew(name))) this.context.tab.wake();
  }

  expect(toolCallId: string, { posted, requester }: Source): void {
    this.sources.set(toolCallId, { posted, requester });
  }

  /** Handles the SDK's `onToolCall`. A resumed stream replays earlier calls, which must not run again. */
  onCall(event: ToolCallEvent<Message>): void | PromiseLike<void> {
    const { toolCallId, toolName } = event.toolCall;
    const { chat, options } = this.context.tab;
    const source = this.sources.get(toolCallId);
    const shown = findCall(chat.messages, (call) => call.toolCallId === toolCallId);
    // Skip a tool call that the page does not show in its message's newest step. This happens when a provider reuses a
    // call ID, because early SDK releases then overwrite the earlier call. `runMissed` later finds the new call in the
    // log, and runs it.
    if (shown === undefined || isInEarlierStep(shown.message, shown.call)) return;
    const { name } = shown;
    if (source?.posted) return this.run(event, name);

    const response = this.context.toolResponses.to(name);
    if (response?.fields.state.startsWith("output-"))
      void chat.addToolOutput({ ...response.fields, tool: toolName, toolCallId } as never);
    const isStored = this.context.log.transcript.some((message) => callIn(message, name));
    if (isStored || !ownsOpenReply(this.context, name.messageId, source?.requester)) return;
    // If the hook's option `post` is not set, automatically restart a tool that a reload aborted. Such an application
    // may predate `resend()`, and so may offer the user no way to restart the tool.
    if (options.post === undefined) this.forgetInterrupted(name);
    if (this.isNew(name)) return this.run(event, name);
  }

  /**
   * Calls `onToolCall` for the tool calls in the last stored reply that this tab should have run but has not, for
   * example because it was disconnected.
   */
  async runMissed(): Promise<void> {
    const last = lastOf(this.context.log.transcript)!;
    const runs = this.openCalls.map(async (call) => {
      const name = nameOf(last, call);
      const dynamic = call.type === "dynamic-tool";
      const toolName = getToolName(call);
      const toolCall = { toolCallId: call.toolCallId, toolName, input: call.input, ...(dynamic && { dynamic }) };
      if (this.isNew(name) && !this.isHeld(name)) await this.run({ toolCall } as ToolCallEvent<Message>, name);
    });
    await Promise.all(runs);
  }

  private get ownership(): Ownership {
    const last = lastOf(this.context.log.transcript);
    const isClaimed = this.claimed.some((name) => callIn(last, name)?.state === "input-available");
    return isClaimed && isWholeReply(last) ? "own" : ownershipOfLastReply(this.context);
  }

  private isHeld(name: CallName): boolean {
    const { ledger, tab } = this.context;
    if (includes(ledger.ranBeforeReload, name)) return true;
    const isInDoubt = this.ownership === "in-doubt" && !includes(this.released, name);
    return isInDoubt && this.isNew(name) && tab.options.onToolCall !== undefined;
  }

  private run(event: ToolCallEvent<Message>, name: CallName): void | PromiseLike<void> {
    const { ledger, tab } = this.context;
    if (tab.options.onToolCall) ledger.addRun(name);
    return tab.options.onToolCall?.(event);
  }

  private isNew(name: CallName): boolean {
    const { toolResponses, ledger } = this.context;
    return toolResponses.to(name) === undefined && !includes(ledger.pending.ran, name);
  }

  /** Forgets that a tool call was started before the last page reload, so that its tool can run again. */
  private forgetInterrupted(name: CallName): void {
    const { ledger } = this.context;
    if (!includes(ledger.ranBeforeReload, name)) return;
    const isOther = (other: CallName) => !isSameCall(other, name);
    ledger.ranBeforeReload = ledger.ranBeforeReload.filter(isOther);
    ledger.record({ ran: ledger.pending.ran.filter(isOther) });
  }
}

function includes(names: CallName[], name: CallName): boolean {
  return names.some((other) => isSameCall(other, name));
}

function isInEarlierStep({ parts }: UIMessage, call: Call): boolean {
  return parts.slice(parts.indexOf(call)).some(({ type }) => type === "step-start");
}
