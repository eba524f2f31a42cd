// One conversation: its log, calls, window, stream and settings under tabs.

import { about, titleOf } from "./browser.js";
import { callsView } from "./calls.js";
import { conversationPath, currentHistory, getLocal } from "./client.js";
import { h, problem } from "./dom.js";
import { eraseForm } from "./erase.js";
import { count, seconds, time } from "./format.js";
import { live } from "./live.js";
import { log } from "./log.js";
import { windowView } from "./window.js";

const TABS = [
  ["Log", log],
  ["Sent", callsView],
  ["Window", windowView],
  ["Live", live],
  ["Settings", settings],
];

/** `tab` is the name of the first one to show, in lower case. */
export async function showConversation(root, signal, id, seq, tab) {
  const heading = h("div", { class: "heading" }, h("h1", { dir: "auto" }, id));
  root.append(heading);
  let drawn = null;
  /** Reads the conversation, and updates the heading if it has changed. */
  const load = async () => {
    const conversation = await getLocal(conversationPath(id), signal);
    const state = `${conversation.version}@${currentHistory}`;
    if (state !== drawn) heading.replaceChildren(h("h1", { dir: "auto" }, titleOf(conversation)), about(conversation));
    drawn = state;
    return conversation;
  };
  try {
    await load();
    root.append(tabs((panel, leaving, show) => show({ root: panel, id, seq, signal: leaving, load }), signal, tab));
  } catch (error) {
    if (!signal.aborted) root.append(problem(error));
  }
}

async function settings({ root, id, signal, load }) {
  try {
    root.append(facts(await load()), eraseForm(id));
  } catch (error) {
    if (!signal.aborted) root.append(problem(error));
  }
}

function facts(conversation) {
  const fact = (name, value) => h("div", {}, h("dt", {}, name), h("dd", {}, value));
  const json = (value) => h("pre", {}, JSON.stringify(value, null, 2));
  const { expires_at: end, expires_in_seconds: after } = conversation;
  return h(
    "div",
    { class: "card" },
    h(
      "dl",
      { class: "facts" },
      fact("Version", count(conversation.version)),
      fact("Token budget", count(conversation.token_budget)),
      fact("Compaction from", `${count(conversation.trigger_ratio * 100)} %`),
      fact("Created", time(conversation.created_at)),
      fact("Updated", time(conversation.updated_at)),
      (end || after) && fact("Expires", end ? time(end) : `${seconds(after)} after its last write`),
    ),
    h("h3", {}, "Policy"),
    json(conversation.policy),
    h("h3", {}, "Metadata"),
    json(conversation.metadata),
  );
}

/**
 * Tabs that follow the ARIA practices: arrow keys move between them. Only one panel runs at a time, from when
 * it is shown until it is left.
 */
function tabs(start, signal, first) {
  const panel = h("div", { role: "tabpanel", id: "panel", class: "panel" });
  let leaving = new AbortController();
  signal.addEventListener("abort", () => leaving.abort());
  const buttons = TABS.map(([name, show], at) =>
    h(
      "button",
      {
        type: "button",
        role: "tab",
        id: `tab-${at}`,
        "aria-controls": "panel",
        onclick: () => choose(at, show),
        onkeydown: (event) => {
          const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
          if (step) buttons[(at + step + TABS.length) % TABS.length].click();
        },
      },
      name,
    ),
  );
  function choose(at, show) {
    leaving.abort();
    leaving = new AbortController();
    buttons.forEach((button, other) => {
      button.setAttribute("aria-selected", String(other === at));
      button.tabIndex = other === at ? 0 : -1;
    });
    if (buttons.includes(document.activeElement)) buttons[at].focus();
    panel.setAttribute("aria-labelledby", `tab-${at}`);
    const root = h("div");
    panel.replaceChildren(root);
    start(root, leaving.signal, show);
  }
  const at = Math.max(
    0,
    TABS.findIndex(([name]) => name.toLowerCase() === first),
  );
  choose(at, TABS[at][1]);
  return h(
    "section",
    { "aria-label": "Contents" },
    h("div", { role: "tablist", class: "tabs", "aria-label": "Contents" }, buttons),
    panel,
  );
}
