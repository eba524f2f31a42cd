// Records a tab's pending work for one chat: messages, tool responses and a stop. Each is recorded before it is sent,
// and stays until a response or a poll confirms it. The ledger outlives its component, so that a request or a tool can
// finish after the user has opened another chat. A copy in the tab's session storage survives a reload.
//
// Another person may sign in to the same tab and open a chat with the same ID, so each `user` has a separate ledger.
// Without the option `user`, messages and approvals are discarded with their component. The chat's content cannot
// identify the user, because all empty chats look the same, and several users may share a chat.

import type { ChatRequestOptions, UIMessage } from "ai";

import type { Call } from "./messages.js";

/**
 * The maximum length, in characters, of a file's data URL that is saved in the session storage with an unsent message.
 * A larger file is saved without its URL, because the storage is small and is shared with the application.
 */
const SAVED_URL_MAX = 100_000;
/**
 * How many ledgers (records of unconfirmed work, one for each chat and user) stay in memory. The least recently opened
 * ledger is evicted, and is restored from the session storage when it is needed again.
 */
const LEDGERS_MAX = 20;
/** How many of its most recent requests a tab remembers, by token and message ID, to recognise the replies to them. */
const RECENT_MAX = 16;
/**
 * How many tool calls a tab remembers having run, so that no call runs twice. Older calls can be forgotten, because
 * only the calls in the model's last response can still run.
 */
const RAN_MAX = 200;

export interface Outgoing {
  message: UIMessage;
  /** Whether the message replaces a stored message with the same ID. */
  isEdit: boolean;
}

/** Identifies a tool call. Some providers reuse IDs, so `nth` counts the message's earlier calls with the same ID. */
export interface CallName {
  messageId: string;
  toolCallId: string;
  nth: number;
}

/** The page's response to a tool call: an approval, a denial or a result. */
export interface ToolResponse extends CallName {
  fields: Partial<Call> & { state: string };
  wasPosted?: boolean;
}

/**
 * A tab's unconfirmed work for one chat. This object is saved in the session storage, so its field names must not
 * change between releases.
 */
export interface PendingWork {
  messages: Outgoing[];
  answers: ToolResponse[];
  /** The ID of the user message whose reply the user has stopped. */
  stop?: string;
  /**
   * The ID of a message from `queueMessage` that may have been appended directly to the transcript, because no reply
   * was running. The server reports that a reply is needed (`due`) only for messages that waited in the queue, so this
   * tab must remember to request the reply.
   */
  unanswered?: string;
  /** The random tokens that identify the tab's recent requests to `turn`. See `ownership.ts`. */
  tokens: string[];
  /**
   * One message ID for each request in the tab's unfinished turn. Each entry starts as the posted message's ID, and is
   * replaced by the reply's ID once the reply begins.
   */
  turn: string[];
  /**
   * The ID of the old reply that the last edit or regenerate should replace. If the request is lost, the old reply
   * stays in the transcript, and must not be mistaken for the reply that this tab requested.
   */
  replaced?: string;
  /**
   * How many model calls the assistant message contained when the tab last asked to continue it, or 0 for a new reply.
   * The tab compares this count with the stored message to detect that another tab may have continued the reply.
   */
  postedSteps?: number;
  /**
   * A message ID that only the tab's newest request can have stored: the ID of its new user message, or the reply's ID
   * from its response. If no request token (`fastpaca_requester`) is stored with the reply, this ID is the evidence
   * that a reply belongs to this tab.
   */
  proof?: string;
  /**
   * The ID of the failed reply that the last poll reported. The tab remembers the ID so that it does not report the
   * same failure again as the result of a later request.
   */
  knownFailure?: string;
  /** The calls for which `onToolCall` has run. */
  ran: CallName[];
}

const NO_WORK: PendingWork = { messages: [], answers: [], tokens: [], turn: [], ran: [] };

const ledgers = new Map<string, Ledger>();

export class Ledger {
  /**
   * The mounted `Tab` that uses this ledger of pending work. That `Tab` renders every change to the ledger, including
   * changes made by an earlier `Tab` that has since unmounted.
   */
  holder?: { publish(): void; wake(): void };
  /**
   * The calls whose tools started before the last reload. If such a call has no result, the reload aborted its tool.
   */
  ranBeforeReload: CallName[];
  /**
   * The headers and body fields of the newest request, for retries. They may contain credentials, so they are not saved
   * in the session storage.
   */
  options: ChatRequestOptions = {};
  /**
   * The signed-in user's ledger of pending work, which replaced this anonymous ledger when the option `user` was set.
   * Requests and tools that finish after the replacement record their results in the user's ledger.
   */
  successor?: Ledger;

  /**
   * Returns the ledger of pending work for a chat and a user. If another mounted component is using that ledger,
   * returns an empty ledger that is not saved in the session storage.
   */
  static of(api: string, chatId: string, user?: string): Ledger {
    const key = keyOf(api, chatId, user);
    const persist = (state: PendingWork) => save(key, user ? state : withoutUserInput(state));
    const ledger = ledgers.get(key) ?? new Ledger(restore(key), persist);
    if (ledger.holder) return new Ledger(NO_WORK, () => {});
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
    private state: PendingWork,
    private readonly persist: (state: PendingWork) => void,
  ) {
    this.ranBeforeReload = state.ran;
  }

  get pending(): Readonly<PendingWork> {
    return this.state;
  }

  record(changes: Partial<PendingWork>): void {
    const entries = Object.entries(changes) as [keyof PendingWork, unknown][];
    if (entries.every(([name, value]) => isShallowEqual(value, this.state[name]))) return;
    this.state = { ...this.state, ...changes };
    this.persist(this.state);
    this.holder?.publish();
  }

  /** Records that the tab has requested a reply to this message. */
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

  /**
   * Moves the state of a turn that began before the option `user` was set from the anonymous ledger into this user's
   * ledger, so that each of the turn's tools still runs exactly once.
   */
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

function restore(key: string): PendingWork {
  try {
    return { ...NO_WORK, ...JSON.parse(sessionStorage.getItem(key) ?? "{}") };
  } catch {
    return NO_WORK;
  }
}

function save(key: string, pending: PendingWork): void {
  const messages = pending.messages.map((outgoing) => ({ ...outgoing, message: withoutLargeFiles(outgoing.message) }));
  try {
    // Remove the old copy first, so that a full storage leaves no outdated copy behind.
    sessionStorage.removeItem(key);
    sessionStorage.setItem(key, JSON.stringify({ ...pending, messages }));
  } catch {
    // Keep the pending work only in memory if the session storage is full or unavailable, as in a sandboxed frame or
    // React Native.
  }
}

/**
 * Returns the pending work without what a person entered (messages and approvals), which the tab's next user must not
 * see. Tool results are kept, because the turn cannot continue without them. Keeping a result is safe: it is shown only
 * inside its stored message, and so only to a user who is allowed to load that message.
 */
function withoutUserInput(pending: PendingWork): PendingWork {
  return { ...pending, messages: [], answers: pending.answers.filter(({ fields }) => fields.approval === undefined) };
}

/** Empties each file's URL that exceeds `SAVED_URL_MAX`. The part stays, so that the user sees what to attach again. */
function withoutLargeFiles(message: UIMessage): UIMessage {
  const parts = message.parts.map((part) =>
    part.type === "file" && part.url.length > SAVED_URL_MAX ? { ...part, url: "" } : part,
  );
  return { ...message, parts };
}
