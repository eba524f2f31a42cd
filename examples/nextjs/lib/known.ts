// What a page knows of its chat, to notice what other tabs have changed.

import type { UIMessage } from "ai";
import type { Branches } from "fastpaca/ai-sdk";

export class Known {
  /** How each message looked when the page last had it, by its ID. */
  private readonly looks = new Map<string, string>();

  constructor(public tree: Branches<UIMessage>) {
    this.update(tree);
  }

  /** With these, the route rejects a request that would rewind a message from another tab. */
  get seen(): string[] {
    return [...this.looks.keys()];
  }

  show(messages: UIMessage[]): void {
    for (const message of messages) this.looks.set(message.id, lookOf(message));
  }

  /** Takes the stored chat, and returns whether it differs from the page's. */
  update(tree: Branches<UIMessage>): boolean {
    const messages = tree.messages.map(({ message }) => message);
    const ids = new Set(messages.map(({ id }) => id));
    const hasLost = this.tree.messages.some(({ message }) => !ids.has(message.id));
    const hasNew = messages.some((message) => this.looks.get(message.id) !== lookOf(message));
    this.tree = tree;
    this.show(messages);
    return hasLost || hasNew;
  }

  /** `undefined` if nothing has changed, or if the server cannot be reached. */
  async fetchNewer(id: string): Promise<Branches<UIMessage> | undefined> {
    const response = await fetch(`/api/chat/${id}?version=${this.tree.version}`).catch(() => undefined);
    return response?.status === 200 ? response.json() : undefined;
  }
}

function lookOf({ parts }: UIMessage): string {
  return parts.map((part) => ("text" in part ? part.text : "state" in part ? part.state : "")).join("");
}
