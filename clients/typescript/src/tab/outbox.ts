// Tracks the user's messages from the moment they are sent until they are stored. Meanwhile, each is in one of three
// places: among the page's messages, on its way to the queue, or in `unsent`. The hook never retries a message on its
// own, because the user may no longer want to send it. Nor does it drop one from `unsent`: only the user does.

import type { UIMessage } from "ai";

import type { Ledger, Outgoing } from "./ledger.js";
import { isSame } from "./messages.js";

type Place = "page" | "queue";

export class Outbox<Message extends UIMessage> {
  /**
   * Where each unstored message currently is, by message ID: shown on the page, or being posted to the queue. A message
   * without an entry is listed in `unsent`. After a reload the map is empty, so all unstored messages are in `unsent`.
   */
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

  /**
   * Marks a message as no longer shown on the page or being queued. The message then appears in `unsent`, unless a poll
   * has found that it is stored.
   */
  release(message: Message): void {
    this.places.delete(message.id);
  }

  /** Moves a message to the hook's `unsent` list, and adds the message to the outbox if it is not there yet. */
  displace(message: Message): void {
    this.release(message);
    this.ledger().addMessage(message, this.find(message.id)?.isEdit);
  }

  /** Stops tracking a message, because it is stored or is about to be added again for a resend. */
  remove(message: UIMessage): void {
    this.ledger().removeMessages((outgoing) => isSame(outgoing.message, message));
  }

  /** Removes a message from `unsent`. A message that is being sent again stays tracked. */
  discard({ id }: Message): void {
    if (!this.places.has(id)) this.ledger().removeMessages(({ message }) => message.id === id);
  }

  /** Stops tracking the messages that are stored, and those that the application has removed from the page. */
  settle(page: Message[], stored: Message[], arrived: string[] = []): void {
    this.ledger().removeMessages(({ message, isEdit }) => {
      if (this.places.get(message.id) === "page" && !page.some(({ id }) => id === message.id)) return true;
      // Check whether the message is stored. Compare an edit by its content too, because the original is stored under
      // the same ID. Compare a new message by its ID alone, because the route may have masked its text.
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
