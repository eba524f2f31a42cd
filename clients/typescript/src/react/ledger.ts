// What a tab owes the log of one chat. Everything is recorded here before it is sent, and stays until a response or
// the log confirms it. The ledger outlives its component, so that a request or a tool can finish after the user has
// opened another chat. A copy in the session storage, which belongs to one tab, survives a reload.
//
// A tab also outlives a login, and its next user may open a chat with the same ID. So each `user` has a ledger of their
// own. If the page names no user, whatever a person has entered ends with its component. The log cannot stand in for
// the user: all empty chats look the same, and several users may share a chat.

import type { ChatRequestOptions, UIMessage } from "ai";

import type { Call } from "./messages.js";

/** The session storage is small, and the application needs it too. */
const SAVED_URL_MAX = 100_000;
/** How many ledgers stay in memory. An older one is read from the session storage again. */
const LEDGERS_MAX = 20;
/** How many tokens and message IDs of its requests a tab keeps. */
const RECENT_MAX = 16;
/** How many calls a tab remembers. Only those of the last step matter. */
const RAN_MAX = 200;

export interface Outgoing {
  message: UIMessage;
  /** The log has another text under the message's ID. */
  isEdit: boolean;
}

/** Names a call. Some providers repeat IDs, so `nth` counts the earlier calls with this ID in the message. */
export interface CallName {
  messageId: string;
  toolCallId: string;
  nth: number;
}

/** A decision on a call, or its result. */
export interface ToolResponse extends CallName {
  fields: Partial<Call> & { state: string };
  wasPosted?: boolean;
}

export interface PendingWork {
  messages: Outgoing[];
  answers: ToolResponse[];
  /** The ID of the user message whose reply the user has stopped. */
  stop?: string;
  /** The ID of a queued message that may have had nothing to wait for. The log never calls its reply due. */
  unanswered?: string;
  /** The tokens of the tab's newest requests for a reply. */
  tokens: string[];
  /** For each request of a turn that is not over: the ID of its reply, or of its last message until that is known. */
  turn: string[];
  /** The reply that the tab's last edit or regenerate was to replace. It is still there if that request was lost. */
  replaced?: string;
  /** How many steps the last message of the tab's newest request had. */
  postedSteps?: number;
  /** What only that request can have stored: the ID of its new message, or of the reply that its response has named. */
  proof?: string;
  /** The calls for which `onToolCall` has run. */
  ran: CallName[];
}

const NO_WORK: PendingWork = { messages: [], answers: [], tokens: [], turn: [], ran: [] };

const ledgers = new Map<string, Ledger>();

export class Ledger {
  /** The tab that a component shows. It publishes each change, also one that a tab before it has made. */
  holder?: { publish(): void; wake(): void };
  /** The calls that ran before a reload. One without a result will never get it. */
  ranBeforeReload: CallName[];
  /** The options of the newest request, for its repetitions. They may have credentials, so they are not saved. */
  options: ChatRequestOptions = {};
  /** The ledger that took over when the page learned its `user`. Requests and tools that finish later write there. */
  successor?: Ledger;
  private state: PendingWork;

  /** A second component for a chat that is on the page already counts as another tab. */
  static of(api: string, chatId: string, user?: string): Ledger {
    const key = keyOf(api, chatId, user);
    const ledger = ledgers.get(key) ?? new Ledger(key, Boolean(user));
    if (ledger.holder) return new Ledger();
    if (user) {
      ledger.takeOver(keyOf(api, chatId));
    } else {
      ledger.state = withoutUserInput(ledger.state);
      ledger.options = {};
    }
    ledgers.delete(key);
    ledgers.set(key, ledger);
    if (ledgers.size > LEDGERS_MAX) ledgers.delete([...ledgers.keys()][0]);
    return ledger;
  }

  private constructor(
    private readonly key?: string,
    private readonly hasUser = false,
  ) {
    const copy = key === undefined ? undefined : restore(key);
    this.state = { ...NO_WORK, ...copy };
    this.ranBeforeReload = this.state.ran;
  }

  get pending(): Readonly<PendingWork> {
    return this.state;
  }

  record(changes: Partial<PendingWork>): void {
    const entries = Object.entries(changes) as [keyof PendingWork, unknown][];
    if (entries.every(([name, value]) => isShallowEqual(value, this.state[name]))) return;
    this.state = { ...this.state, ...changes };
    if (this.key) save(this.key, this.hasUser ? this.state : withoutUserInput(this.state));
    this.holder?.publish();
  }

  /** The tab awaits the reply to a new request. */
  addRequest(token: string, messageId: string): void {
    this.record({ tokens: [...this.state.tokens, token].slice(-RECENT_MAX) });
    this.addToTurn(messageId);
  }

  addToTurn(messageId: string, inPlaceOf?: string): void {
    const others = this.state.turn.filter((id) => id !== messageId && id !== inPlaceOf);
    this.record({ turn: [...others, messageId].slice(-RECENT_MAX) });
  }

  addRun(call: CallName): void {
    this.record({ ran: [...this.state.ran, call].slice(-RAN_MAX) });
  }

  addMessage(message: UIMessage, isEdit = false): void {
    const others = this.state.messages.filter((other) => other.message.id !== message.id);
    this.record({ messages: [...others, { message, isEdit }] });
  }

  removeMessages(isRemoved: (outgoing: Outgoing) => boolean): void {
    this.record({ messages: this.state.messages.filter((outgoing) => !isRemoved(outgoing)) });
  }

  /** Takes over a turn that the page began before it knew its `user`, so that the turn's tools still run, and only once. */
  private takeOver(anonymousKey: string): void {
    const anonymous = ledgers.get(anonymousKey);
    if (anonymous === undefined || anonymous.holder || anonymous.state.tokens.length === 0) return;
    const older = this.state;
    const newer = withoutUserInput(anonymous.state);
    this.record({
      ...newer,
      messages: older.messages,
      answers: [...older.answers, ...newer.answers],
      tokens: [...older.tokens, ...newer.tokens].slice(-RECENT_MAX),
      ran: [...older.ran, ...newer.ran].slice(-RAN_MAX),
    });
    this.ranBeforeReload = [...this.ranBeforeReload, ...anonymous.ranBeforeReload];
    anonymous.successor = this;
    ledgers.delete(anonymousKey);
    save(anonymousKey, NO_WORK);
  }
}

function keyOf(api: string, chatId: string, user?: string): string {
  return `fastpaca:owes:${JSON.stringify([api, chatId, user || undefined])}`;
}

export function isShallowEqual(one: unknown, other: unknown): boolean {
  if (!Array.isArray(one) || !Array.isArray(other)) return one === other;
  return one.length === other.length && one.every((item, at) => item === other[at]);
}

function restore(key: string): Partial<PendingWork> | undefined {
  try {
    return JSON.parse(sessionStorage.getItem(key) ?? "null") ?? undefined;
  } catch {
    return undefined;
  }
}

function save(key: string, pending: PendingWork): void {
  const messages = pending.messages.map((outgoing) => ({ ...outgoing, message: withoutLargeFiles(outgoing.message) }));
  try {
    // If the storage is full, no copy is better than an outdated one.
    sessionStorage.removeItem(key);
    sessionStorage.setItem(key, JSON.stringify({ ...pending, messages }));
  } catch {
    // A sandboxed frame and React Native have no session storage.
  }
}

/** A tool's result stays, or its turn would hang. It shows only in its own message, to a user who may load that. */
function withoutUserInput(pending: PendingWork): PendingWork {
  return { ...pending, messages: [], answers: pending.answers.filter(({ fields }) => fields.approval === undefined) };
}

/** The name of each file takes its place, so that the user sees what to attach again. */
function withoutLargeFiles(message: UIMessage): UIMessage {
  const parts = message.parts.map((part) =>
    part.type === "file" && part.url.length > SAVED_URL_MAX
      ? { type: "text" as const, text: `[${part.filename ?? part.mediaType}]` }
      : part,
  );
  return { ...message, parts };
}
