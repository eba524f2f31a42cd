// Erasing a conversation, which asks for its ID first, and redacting a message.

import { erase, getJson, orMissing, redactEvent } from "./client.js";
import { stayCurrent } from "./current.js";
import { field, h, problem, say } from "./dom.js";
import { time } from "./format.js";

/** Time between two looks at how far the erasure is. */
const LOOK_MS = 2_000;

/** The responses to this page's redactions, by erasure. The server does not keep them. */
const redactions = new Map();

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
      const redaction = await redactEvent(id, seq);
      redactions.set(String(redaction.erasure), redaction);
      location.hash = `#/erasures/${redaction.erasure}`;
    } catch (error) {
      said.replaceChildren(problem(error));
      button.disabled = false;
    }
  }
  return h(
    "details",
    {},
    h("summary", {}, "Redact"),
    h("p", {}, "This erases the content, and ends the summaries that may repeat it. It cannot be undone."),
    h("form", { class: "row", "aria-label": "Redact", onsubmit: submit }, button),
    said,
  );
}

/** Tells how far an erasure is. */
export function showErasure(root, signal, number) {
  const said = h("p", { role: "status" }, "Loading");
  const obstacles = h("ul");
  async function look() {
    const erasure = await getJson(`v1/erasures/${number}`, signal).catch(orMissing);
    say(said, progressOf(erasure));
    obstacles.replaceChildren(
      ...(erasure?.waits_for ?? []).map(({ node, why, archive, forks }) =>
        h("li", {}, node ? `${node}: ${why}` : archive ? `the archive: ${archive}` : `forks: ${forks}`),
      ),
      ...(erasure?.left_with ?? []).map((node) =>
        h("li", {}, `${node} left the cluster before it wiped its files. Destroy its data yourself.`),
      ),
    );
  }
  root.append(
    h("p", { class: "back" }, h("a", { href: "#/conversations" }, "All conversations")),
    h("h1", {}, `Erasure ${number}`),
    stayCurrent(signal, LOOK_MS, look),
    h("section", { class: "card" }, said, obstacles, reachOf(redactions.get(String(number)) ?? {})),
  );
}

function reachOf({ ended_summaries = [], redacted_results = [], quoted_by = [], summaries = [] }) {
  const summary = ({ from_seq, to_seq }) => `The summary of #${from_seq} to #${to_seq}`;
  const lines = [
    ...ended_summaries.map((each) => `${summary(each)} was ended, because it may have repeated the message.`),
    ...summaries.map((each) => `${summary(each)} stays, and may repeat the message.`),
    ...redacted_results.map(
      (seq) => `#${seq} quoted the message in a result of the recall tool, which was redacted too.`,
    ),
    ...quoted_by.map(
      (seq) => `#${seq} still quotes the message in a recall result. Finish the upgrade, and redact again.`,
    ),
  ];
  return h("ul", {}, ...lines.map((line) => h("li", {}, line)));
}

function progressOf(erasure) {
  if (erasure === null) return "There is no such erasure. An erasure is forgotten 30 days after it is done.";
  return erasure.done_at === null
    ? `The data can no longer be read. By ${time(erasure.due_at)} it will be wiped from every file.`
    : `Done: wiped from every node and the archive at ${time(erasure.done_at)}.`;
}
