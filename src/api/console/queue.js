// The user messages that wait for the current turn to end. One disappears when it joins: it is then in the log.

import { conversationPath, getLocal } from "./client.js";
import { h } from "./dom.js";
import { cut } from "./message.js";
import { gist } from "./parts.js";

/** A list of the queued messages, and a function that reads them again. */
export function queuedMessages(id, signal) {
  const element = h("div", { class: "messages replies", "aria-label": "Queued messages" });
  let newest;
  const refresh = async () => {
    const reading = (newest = getLocal(conversationPath(id, "/queue"), signal).catch(() => ({ messages: [] })));
    const { messages } = await reading;
    if (reading === newest) element.replaceChildren(...messages.map(waiting));
  };
  return { element, refresh };
}

function waiting(message) {
  return h(
    "article",
    { class: "message", "data-role": "user" },
    h("header", {}, h("b", { class: "role" }, message.role), h("span", { class: "muted" }, "queued")),
    h("div", { class: "body" }, cut(gist(message), "p")),
  );
}
