// What a tab owes the log of one chat. Everything is recorded here before it is sent, and stays until a response or
// the log confirms it. The ledger outlives its component, so that a request or a tool can finish after the user has
// opened another chat. A copy in the session storage, which belongs to one tab, survives a reload.

import type { ChatRequestOptions, UIMessage } from "ai";

import type { Call } from "./messages.js";

/** The session storage is small, and the application needs it too. */
const SAVED_URL_MAX = 100_000;
/** How many ledgers stay in memory. An older one is read from the session storage again. */
const LEDGERS_MAX = 20;
/** How many tokens and message IDs of its requests a tab keeps. */
const RECENT_MAX = 16;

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
export interface Answer extends CallName {
  fields: Partial<Call> & { state: string };
  wasPosted?: boolean;
}

export interface Owed {
  messages: Outgoing[];
  answers: Answer[];
  /** The ID of the user message whose reply the user has stopped. */
  stop?: string;
  /** The ID of a queued message that may have had nothing to wait for. The log never calls its reply due. */
  unanswered?: string;
  /** The tokens of the tab's newest requests for a reply. */
  tokens: string[];
  /** The IDs of the messages that the tab has posted or received in a turn that is not over. */
  turn: string[];
}

const ledgers = new Map<string, Ledger>();

export class Ledger {
  /** The tab that a component shows. It publishes each change, also one that a tab before it has made. */
  holder?: { publish(): void; wake(): void };
  /** The calls for which `onToolCall` has run. A reload ends a running tool, so these are not saved. */
  ran: CallName[] = [];
  /** The options of the newest request, for its repetitions. They may have credentials, so they are not saved. */
  options: ChatRequestOptions = {};
  private state: Owed;
  private hasCopy: boolean;

  /** A second component for a chat that is on the page already counts as another tab. */
  static of(api: string, chatId: string): Ledger {
    const key = `fastpaca:owes:${api}/${chatId}`;
    const known = ledgers.get(key);
    const ledger = known === undefined || known.wasCleared() ? new Ledger(key) : known;
    if (ledger.holder) return new Ledger();
    ledgers.delete(key);
    ledgers.set(key, ledger);
    if (ledgers.size > LEDGERS_MAX) ledgers.delete([...ledgers.keys()][0]);
    return ledger;
  }

  private constructor(private key?: string) {
    const copy = key === undefined ? undefined : restore(key);
    this.state = { messages: [], answers: [], tokens: [], turn: [], ...copy };
    this.hasCopy = copy !== undefined;
  }

  get owed(): Readonly<Owed> {
    return this.state;
  }

  record(changes: Partial<Owed>): void {
    const entries = Object.entries(changes) as [keyof Owed, unknown][];
    if (entries.every(([name, value]) => isShallowEqual(value, this.state[name]))) return;
    this.state = { ...this.state, ...changes };
    if (!this.wasCleared()) this.hasCopy = save(this.key!, this.state);
    this.holder?.publish();
  }

  /** The tab awaits the reply to a new request. */
  addRequest(token: string, messageId: string): void {
    this.record({ tokens: [...this.state.tokens, token].slice(-RECENT_MAX) });
    this.addToTurn(messageId);
  }

  addToTurn(messageId: string): void {
    const { turn } = this.state;
    if (!turn.includes(messageId)) this.record({ turn: [...turn, messageId].slice(-RECENT_MAX) });
  }

  addMessage(message: UIMessage, isEdit = false): void {
    const others = this.state.messages.filter((other) => other.message.id !== message.id);
    this.record({ messages: [...others, { message, isEdit }] });
  }

  removeMessages(isRemoved: (outgoing: Outgoing) => boolean): void {
    this.record({ messages: this.state.messages.filter((outgoing) => !isRemoved(outgoing)) });
  }

  /** An application clears the session storage at a sign-out. Nothing of this ledger may then reach the next user. */
  private wasCleared(): boolean {
    if (this.key && this.hasCopy && sessionStorage.getItem(this.key) === null) this.key = undefined;
    return this.key === undefined;
  }
}

export function isShallowEqual(one: unknown, other: unknown): boolean {
  if (!Array.isArray(one) || !Array.isArray(other)) return one === other;
  return one.length === other.length && one.every((item, at) => item === other[at]);
}

function restore(key: string): Partial<Owed> | undefined {
  try {
    return JSON.parse(sessionStorage.getItem(key) ?? "null") ?? undefined;
  } catch {
    return undefined;
  }
}

/** Returns whether there is a copy now. */
function save(key: string, owed: Owed): boolean {
  const messages = owed.messages.map((outgoing) => ({ ...outgoing, message: withoutLargeFiles(outgoing.message) }));
  try {
    // If the storage is full, no copy is better than an outdated one.
    sessionStorage.removeItem(key);
    sessionStorage.setItem(key, JSON.stringify({ ...owed, messages }));
    return true;
  } catch {
    // A sandboxed frame and React Native have no session storage.
    return false;
  }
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
