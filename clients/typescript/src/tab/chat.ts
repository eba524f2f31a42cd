// The SDK's chat, which holds the page's messages and reads streams into them. React has its own, in `../react.ts`.

import { AbstractChat, type ChatInit, type ChatState, type UIMessage } from "ai";

export interface Chat<Message extends UIMessage> extends AbstractChat<Message> {
  /** Sets `error` and `status` as a failed stream would. The next request clears the error. */
  showError(error: Error): void;
}

/** @param isResumed Returns whether the newest stream is a reconnection to a reply that was already running. */
export type CreateChat<Message extends UIMessage> = (
  init: ChatInit<Message>,
  isResumed: () => boolean,
) => Chat<Message>;

/** A chat for any framework. It never changes a list or a message in place, so a renderer can compare identities. */
export class PlainChat<Message extends UIMessage> extends AbstractChat<Message> {
  /** @param onChange Called with the name of each field of the state that the SDK has set, such as `messages`. */
  constructor({ messages = [], ...init }: ChatInit<Message>, onChange: (field: PropertyKey) => void) {
    const fields: ChatState<Message> = {
      status: "ready",
      error: undefined,
      messages,
      pushMessage: (message) => (state.messages = [...state.messages, snapshot(message)]),
      popMessage: () => (state.messages = state.messages.slice(0, -1)),
      replaceMessage: (position, message) =>
        (state.messages = state.messages.map((old, at) => (at === position ? snapshot(message) : old))),
      snapshot,
    };
    const state: ChatState<Message> = new Proxy(fields, {
      set(target, field, value) {
        Reflect.set(target, field, value);
        onChange(field);
        return true;
      },
    });
    super({ ...init, state });
  }

  showError(error: Error): void {
    this.setStatus({ status: "error", error });
  }
}

/**
 * Copies a message and its parts, which the SDK changes in place while it reads a stream. `structuredClone` would copy
 * every tool output for each chunk, and fails for Vue's and Svelte's reactive objects.
 */
function snapshot<T>(message: T): T {
  const { parts } = Object(message);
  return Array.isArray(parts) ? { ...message, parts: parts.map((part) => ({ ...part })) } : message;
}
