// Erasing a conversation, which asks for its ID first, and redacting a message.

import { erase, redactEvent, getJson } from "./client.js";
import { field, h, problem, repeat, say } from "./dom.js";
import { time } from "./format.js";

/** Time between two looks at how far the erasure is. */
const LOOK_MS = 2_000;

/** A form that erases a conversation, and then shows how far that is. */
export function eraseForm(id) {
  const typed = h("input", { type: "text", autocomplete: "off", spellcheck: "false" });
  const button = h("button", { type: "submit", disabled: true }, "Erase");
  const said = h("div");
  typed.addEventListener("input", () => (button.disabled = typed.value !== id));
  async function submit(event) {
    event.preventDefault();
    button.disabled = true;
    try {
      // The browser remembers the page's addresses, and the one of the conversation names it.
      location.replace(`#/erasures/${await erase(id)}`);
    } catch (error) {
      said.replaceChildren(problem(error));
      button.disabled = false;
    }
  }
  return h(
    "details",
    {},
    h("summary", {}, "Erase this conversation"),
    h("p", {}, "This removes the conversation from every node and the archive. It cannot be undone."),
    h(
      "form",
      { class: "row", "aria-label": "Erase", onsubmit: submit },
      field("Type its ID to confirm", typed),
      button,
    ),
    said,
  );
}

/** A form that redacts a message, and then shows how far that is. */
export function redactEventForm(id, seq) {
  const button = h("button", { type: "submit" }, "Redact");
  const said = h("div");
  async function submit(event) {
    event.preventDefault();
    button.disabled = true;
    try {
      location.hash = `#/erasures/${await redactEvent(id, seq)}`;
    } catch (error) {
      said.replaceChildren(problem(error));
      button.disabled = false;
    }
  }
  return h(
    "details",
    {},
    h("summary", {}, "Redact"),
    h("p", {}, "This erases the content. The event keeps its seq. It cannot be undone."),
    h("form", { class: "row", "aria-label": "Redact", onsubmit: submit }, button),
    said,
  );
}

/** Tells how far an erasure is, until it is done. */
export function showErasure(root, signal, number) {
  const said = h("p", { role: "status" }, "The data can no longer be read.");
  const obstacles = h("ul");
  root.replaceChildren(
    h("p", { class: "back" }, h("a", { href: "#/conversations" }, "All conversations")),
    h("h1", {}, `Erasure ${number}`),
    h("section", { class: "card" }, said, obstacles),
  );
  let isDone = false;
  async function look() {
    const { due_at, done_at, waits_for } = await getJson(`v1/erasures/${number}`, signal);
    isDone = done_at !== null;
    say(
      said,
      isDone
        ? `Done: wiped from every node and the archive at ${time(done_at)}.`
        : `The data can no longer be read. By ${time(due_at)} it will be wiped from every file.`,
    );
    obstacles.replaceChildren(
      ...waits_for.map(({ node, why, archive, forks }) =>
        h("li", {}, node ? `${node}: ${why}` : archive ? `the archive: ${archive}` : `forks: ${forks}`),
      ),
    );
  }
  // Errors are ignored: the next round tries again.
  repeat(LOOK_MS, signal, () => (isDone ? undefined : look().catch(() => {})));
}
