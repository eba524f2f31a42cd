// Publishes a `Tab` as a sequence of immutable states, for every framework except React.

import type { UIMessage } from "ai";

import { PlainChat } from "./chat.js";
import type { StoredChatOptions, StoredChatState } from "./options.js";
import type { Loaded } from "./protocol.js";
import { Tab, viewOf } from "./tab.js";

export class Store<Message extends UIMessage, Stored extends Loaded<Message>> {
  readonly tab: Tab<Message, Stored>;
  private readonly listeners = new Set<(state: StoredChatState<Message>) => void>();
  private state: StoredChatState<Message>;
  private timer?: ReturnType<typeof setTimeout>;

  constructor(options: StoredChatOptions<Message, Stored>) {
    this.tab = new Tab(options, (init, isResumed) => {
      const onChange = (field: PropertyKey) => (field === "messages" ? this.onMessages(isResumed()) : this.publish());
      return new PlainChat(init, onChange);
    });
    this.state = this.read();
    this.tab.subscribe(() => this.publish());
  }

  readonly getState = (): StoredChatState<Message> => this.state;

  readonly subscribe = (listener: (state: StoredChatState<Message>) => void): (() => void) => {
    this.listeners.add(listener);
    listener(this.state);
    return () => void this.listeners.delete(listener);
  };

  readonly open = (): (() => void) => this.tab.open();

  private readonly setMessages: StoredChatState<Message>["setMessages"] = (messages) => {
    const { chat } = this.tab;
    chat.messages = [...(typeof messages === "function" ? messages(chat.messages) : messages)];
  };

  /**
   * Publishes a change of the messages, at the pace of the option `throttle` during a stream. A resumed stream begins
   * by replaying all earlier chunks, so its chunks that arrive together are published once.
   */
  private onMessages(isResumed: boolean): void {
    const { experimental_throttle, throttle = experimental_throttle } = this.tab.options;
    if (this.tab.chat.status !== "streaming" || !(throttle || isResumed)) return this.publish();
    this.timer ??= setTimeout(() => this.publish(), throttle);
  }

  private publish(): void {
    clearTimeout(this.timer);
    this.timer = undefined;
    this.state = this.read();
    for (const listener of this.listeners) listener(this.state);
  }

  private read(): StoredChatState<Message> {
    const { chat, options, actions, getState } = this.tab;
    const { sendMessage, regenerate } = chat;
    const { setMessages } = this;
    return { id: options.id, ...viewOf(chat, getState()), sendMessage, regenerate, setMessages, ...actions };
  }
}
