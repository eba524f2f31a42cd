// Tracks the page's responses to tool calls (approvals, denials and results) until they are stored. They are kept apart
// from the page's messages, because a resumed stream or a poll may replace those messages at any time.

import type { UIMessage } from "ai";

import type { ToolResponse, CallName, Ledger } from "./ledger.js";
import { Call, callsOf, lacks, lastOf } from "./messages.js";

type ShownCall = { message: UIMessage; call: Call; name: CallName };

export class ToolResponses {
  constructor(private readonly ledger: () => Ledger) {}

  get all(): ToolResponse[] {
    return this.ledger().pending.answers;
  }

  to(call: CallName): ToolResponse | undefined {
    return this.all.find((response) => isSameCall(response, call));
  }

  addResult(page: UIMessage[], { toolCallId, ...given }: { toolCallId: string } & Partial<Call>): void {
    const { state = "output-available", output, errorText } = given;
    const shown = findCall(page, (call) => call.toolCallId === toolCallId && lacks(call, state));
    // If the page does not show the call, look among the calls that this tab has run. A call disappears from the page
    // for a moment while a resumed stream replays its message.
    const name =
      shown?.name ??
      this.ledger()
        .pending.ran.filter((call) => call.toolCallId === toolCallId)
        .at(-1);
    if (name) this.add(name, { ...this.to(name)?.fields, state, output, errorText } as ToolResponse["fields"]);
  }

  addDecision(page: UIMessage[], { id, approved, reason }: { id: string; approved: boolean; reason?: string }): void {
    const shown = findCall(page, (call) => call.state === "approval-requested" && call.approval.id === id);
    const approval = { ...shown?.call.approval, id, approved, reason };
    if (shown) this.add(shown.name, { state: "approval-responded", approval });
  }

  /** Returns `messages` with the unstored approvals and tool results applied to the last message's tool calls. */
  shownIn<Message extends UIMessage>(messages: Message[]): Message[] {
    const last = lastOf(messages)!;
    const missing = this.all.filter((response) => isMissingIn(last, response));
    if (missing.length === 0) return messages;
    const parts = last.parts.map((part) => {
      const response = missing.find((each) => callIn(last, each) === part);
      return response ? { ...part, ...response.fields } : part;
    });
    return messages.map((message) => (message === last ? { ...last, parts } : message));
  }

  /**
   * Marks the approvals and tool results in `message` as posted. Returns a function that stops tracking them, to be
   * called once the route has accepted the request.
   */
  post(message: UIMessage): () => void {
    const isCarried = (response: ToolResponse) => callIn(message, response)?.state === response.fields.state;
    const answers = this.all.map((response) => (isCarried(response) ? { ...response, wasPosted: true } : response));
    this.ledger().record({ answers });
    return () => this.keep((response) => !isCarried(response));
  }

  /**
   * Stops tracking each approval or tool result that is now stored, or that can no longer be stored because a newer
   * message follows the message with its tool call.
   */
  settle(transcript: UIMessage[]): void {
    const last = lastOf(transcript);
    this.keep((response) => {
      const stored = transcript.find(({ id }) => id === response.messageId);
      // Keep the approval or result if its tool call may belong to a running reply, which is not in the transcript yet.
      if (stored === undefined) return last?.role === "user";
      return stored === last && (callIn(stored, response) === undefined || isMissingIn(stored, response));
    });
  }

  keep(isKept: (response: ToolResponse) => boolean): void {
    this.ledger().record({ answers: this.all.filter(isKept) });
  }

  private add(name: CallName, fields: ToolResponse["fields"]): void {
    const others = this.all.filter((response) => !isSameCall(response, name));
    this.ledger().record({ answers: [...others, { ...name, fields }] });
  }
}

export function nameOf(message: UIMessage, call: Call): CallName {
  const { toolCallId } = call;
  return { messageId: message.id, toolCallId, nth: callsWithId(message, toolCallId).indexOf(call) };
}

export function isSameCall(one: CallName, other: CallName): boolean {
  return one.messageId === other.messageId && one.toolCallId === other.toolCallId && one.nth === other.nth;
}

export function callIn(message: UIMessage | undefined, { messageId, toolCallId, nth }: CallName): Call | undefined {
  return message?.id === messageId ? callsWithId(message, toolCallId)[nth] : undefined;
}

/** Returns the page's newest tool call that satisfies `fits`. */
export function findCall(page: UIMessage[], fits: (call: Call) => boolean): ShownCall | undefined {
  for (const message of [...page].reverse()) {
    const call = callsOf(message).filter(fits).at(-1);
    if (call) return { message, call, name: nameOf(message, call) };
  }
  return undefined;
}

function isMissingIn(message: UIMessage | undefined, response: ToolResponse): boolean {
  const call = callIn(message, response);
  return call !== undefined && lacks(call, response.fields.state);
}

function callsWithId(message: UIMessage, toolCallId: string): Call[] {
  return callsOf(message).filter((call) => call.toolCallId === toolCallId);
}
