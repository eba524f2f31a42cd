// The Vue composable that talks to the routes of `fastpaca/ai-sdk`. It needs only the packages `ai` and `vue`. Like the
// React hook, it imports only types from the rest of this package.

import type { UIMessage } from "ai";
import { computed, type ComputedRef, type MaybeRefOrGetter, shallowRef, toRaw, toValue, watchPostEffect } from "vue";

import type { History } from "./ai-sdk/page.js";
import type { StoredChatOptions, StoredChatState } from "./tab/options.js";
import type { Loaded } from "./tab/protocol.js";
import { Store } from "./tab/store.js";

/** The result of Vue's `useStoredChat`: the actions of `StoredChatState`, and a read-only ref for each other field. */
export type StoredChatRefs<Message extends UIMessage = UIMessage, State = StoredChatState<Message>> = {
  [Name in keyof State]: State[Name] extends Function ? State[Name] : ComputedRef<State[Name]>;
};

/**
 * Shows a chat that Fastpaca stores, with the options and the behaviour of the React hook. Call it in a component's
 * `setup`. It follows the chat from the moment the component mounts until it unmounts, and sends nothing on the server.
 *
 * @param options To follow props or other reactive values, pass a getter. A new `id` or `user` then opens that chat.
 * @example
 * const { messages, sendMessage, stop } = useStoredChat(() => ({ id: props.id, user: props.user, post: "new" }));
 */
export function useStoredChat<Message extends UIMessage = UIMessage, Stored extends Loaded<Message> = History<Message>>(
  options: MaybeRefOrGetter<StoredChatOptions<Message, Stored>>,
): StoredChatRefs<Message> {
  type Shown = { store: Store<Message, Stored>; state: { value: StoredChatState<Message> } };
  /** The chat in which each running tool began. Its result belongs there, even if `id` has changed meanwhile. */
  const toolChats = new Map<string, Shown>();

  const current = computed<Shown>((previous) => {
    const { onToolCall, stored, ...rest } = toValue(options);
    const given: StoredChatOptions<Message, Stored> = { ...rest, stored: toRaw(stored) };
    if (onToolCall) {
      given.onToolCall = (event) => {
        toolChats.set(event.toolCall.toolCallId, shown);
        return onToolCall(event);
      };
    }
    const before = previous?.store.tab.options;
    const shown = previous && before?.id === given.id && before.user === given.user ? previous : create(given);
    shown.store.tab.options = given;
    return shown;
  });

  function create(given: StoredChatOptions<Message, Stored>): Shown {
    const store = new Store(given);
    const state = shallowRef(store.getState());
    store.subscribe((next) => (state.value = next));
    return { store, state };
  }

  // This effect never runs on the server. In the browser, it runs once the previous page has unmounted, and so has
  // released the chat's unsent messages.
  watchPostEffect((onCleanup) => onCleanup(current.value.store.open()));

  const fields = Object.entries(current.value.store.getState()).map(([name, value]) => {
    const read = () => Object(current.value.state.value)[name];
    return [name, typeof value === "function" ? (...given: unknown[]) => read()(...given) : computed(read)];
  });
  const addToolOutput: StoredChatState<Message>["addToolOutput"] = (result) => {
    const { store } = toolChats.get(result.toolCallId) ?? current.value;
    toolChats.delete(result.toolCallId);
    return store.getState().addToolOutput(result);
  };
  return { ...Object.fromEntries(fields), addToolOutput };
}
