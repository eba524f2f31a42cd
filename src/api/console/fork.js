// Forking a conversation: it goes on from one of its messages under another id.

import { addressOf } from "./address.js";
import { fork } from "./client.js";
import { field, h, problem } from "./dom.js";

/** A form that copies a conversation up to a message, and opens the copy. */
export function forkForm(id, seq) {
  const name = h("input", { type: "text", autocomplete: "off", spellcheck: "false", required: true });
  const button = h("button", { type: "submit" }, "Fork");
  const said = h("div");
  async function submit(event) {
    event.preventDefault();
    button.disabled = true;
    try {
      await fork(id, seq, name.value);
      location.hash = addressOf({ id: name.value });
    } catch (error) {
      said.replaceChildren(problem(error));
      button.disabled = false;
    }
  }
  return h(
    "details",
    {},
    h("summary", {}, "Fork from here"),
    h(
      "form",
      { class: "row", "aria-label": "Fork", onsubmit: submit },
      field("ID of the new conversation", name),
      button,
    ),
    said,
  );
}
