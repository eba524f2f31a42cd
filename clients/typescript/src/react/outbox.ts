// Tracks the user's messages from the moment they are sent until they are stored. Meanwhile, each is in one of three
// places: among the page's messages, on its way to the queue, or in `unsent`. The hook never retries a message on its
// own, because the user may no longer want to send it.

import type { UIMessage } from "ai";

import type { Ledger, Outgoing } from "./ledger.js";
import { isSame } from "./messages.js";

type Place = "page" | "queue";

export class Outbox<Message extends UIMessage> {
  /** The place of each message, by its ID. A message without a place is in `unsent`, as all are after a reload. */
  private readonly places = new Map<string, Place>();

  constructor(private readonly ledger: () => Ledger) {}

  get ids(): string[] {
    return this.all.map(({ message }) => message.id);
  }

  get unsent(): Message[] {
    return this.at(undefined);
  }

  find(id?: string): Outgoing | undefined {
    return this.all.find(({ message }) => message.id === id);
  }

  add(message: Message, place: Place, isEdit = false): void {
    this.places.set(message.id, place);
    this.ledger().addMessage(message, isEdit);
  }

  /** Takes a message out of its place. It then appears in `unsent`, unless a poll has found it stored. */
  release(message: Message): void {
    this.places.delete(message.id);
  }

  /** Moves a message to `unsent`, even if it was not tracked. */
  displace(message: Message): void {
    this.release(message);
    this.ledger().addMessage(message, this.find(message.id)?.isEdit);
  }

  /** Stops tracking a message, because it is stored or is being sent again under a new ID. */
  remove(message: UIMessage): void {
    this.ledger().removeMessages((outgoing) => isSame(outgoing.message, message));
  }

  /** Discards the messages in `unsent`. A user who writes a new message has seen them, and chose not to resend them. */
  clearUnsent(): void {
    this.ledger().removeMessages(({ message }) => !this.places.has(message.id));
  }

  /** Stops tracking the messages that are stored, and those that the application has removed from the page. */
  settle(page: Message[], stored: Message[], arrived: string[] = []): void {
    this.ledger().removeMessages(({ message, isEdit }) => {
      if (this.places.get(message.id) === "page" && !page.some(({ id }) => id === message.id)) return true;
      // Match an edit by its content, since its ID was stored before. Match a new message by its ID alone, since the
      // route may have masked its text.
      if (isEdit) return stored.some((other) => isSame(other, message));
      return arrived.includes(message.id) || stored.some(({ id }) => id === message.id);
    });
  }

  /** The messages that the page shows, although they are not stored. */
  get shown(): Message[] {
    return this.at("page");
  }

  private at(place: Place | undefined): Message[] {
    return this.all.map(({ message }) => message as Message).filter(({ id }) => this.places.get(id) === place);
  }

  private get all(): Outgoing[] {
    return this.ledger().pending.messages;
  }
}
