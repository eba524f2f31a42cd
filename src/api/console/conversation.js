// One conversation: its log, calls, window, stream and settings under tabs.

import { keepAddress } from "./address.js";
import { about, titleOf } from "./browser.js";
import { callsView } from "./calls.js";
import { conversationPath, currentHistory, getListed, getLocal, orMissing } from "./client.js";
import { stayCurrent } from "./current.js";
import { h, problem } from "./dom.js";
import { eraseForm } from "./erase.js";
import { count, period, rounded, time } from "./format.js";
import { live } from "./live.js";
import { log } from "./log.js";
import { windowView } from "./window.js";

/** Time between two checks for changes. They are local reads, since a stream needs a quorum. */
const LOOK_MS = 1_000;

/**
 * Each view fills `root`, and gets:
 *
 * - `place`: its `seq` and `params` in the address, and `keep` to change them
 * - `latest()`: the conversation
 * - `read(path, params)`: a read below the conversation's path that is at least as new
 *
 * It returns `update(isEdited)`, which is called at once, after each change, and again if it fails. `isEdited` says that
 * more has happened than appends, so any message may have changed. With `update.isPolled`, it is called at every check.
 */
const TABS = [
  ["Log", log],
  ["Sent", callsView],
  ["Window", windowView],
  ["Live", live],
  ["Settings", settings],
];

export function showConversation(root, signal, { id, tab: first, seq, params }) {
  const heading = h("div", { class: "heading" }, h("h1", { dir: "auto" }, id));
  const notice = h("div", { class: "notices" });
  /** Where each tab was left. */
  const places = new Map([[first ?? "log", { seq, params }]]);
  function start(panel, leaving, tab, view) {
    const place = places.get(tab) ?? { seq: 0, params: {} };
    places.set(tab, place);
    place.keep = ({ seq = place.seq, ...params } = {}) => {
      Object.assign(place, { seq, params: { ...place.params, ...params } });
      if (!leaving.aborted) keepAddress({ id, tab, ...place });
    };
    place.keep();
    notice.replaceChildren(showCurrent(view, { heading, panel, id, place, signal: leaving }));
  }
  root.append(heading, notice, tabs(start, signal, first));
}

/** Shows a view, and keeps it and the heading current. Returns the element that reports failures. */
function showCurrent(view, { heading, panel, id, place, signal }) {
  let conversation;
  /** The view on the page, and the conversation that it was last updated with. */
  let open = null;
  let inHeading;
  let onResponse;
  const missing = problem(new Error("There is no such conversation. It may have been erased."));
  function start(identity) {
    const leaving = new AbortController();
    const own = AbortSignal.any([signal, leaving.signal]);
    // Behind a load balancer, the next node may not have a redaction yet.
    const read = (path, params) =>
      getLocal(conversationPath(id, path), own, { ...params, min_version: conversation.version }).finally(onResponse);
    const root = h("div");
    panel.replaceChildren(root);
    return { identity, leaving, update: view({ root, id, signal: own, place, read, latest: () => conversation }) };
  }
  /** Drops the view, unless it has no `update` and so looks after itself. */
  function close() {
    if (open?.update === undefined) return;
    open.leaving.abort();
    open = null;
  }
  async function look(_, alive) {
    onResponse = alive;
    const found = await getLocal(conversationPath(id), signal).catch(orMissing);
    const state = JSON.stringify(found);
    if (state !== inHeading) {
      heading.replaceChildren(h("h1", { dir: "auto" }, found ? titleOf(found) : id), found ? about(found) : "");
      inHeading = state;
    }
    if (found === null) {
      close();
      if (!open && !missing.isConnected) panel.replaceChildren(missing);
      return;
    }
    conversation = found;
    // After a restore, or an erasure whose ID is used again, the same seqs are other messages.
    const identity = `${currentHistory} ${conversation.created_at}`;
    if (open?.identity !== identity) close();
    open ??= start(identity);
    if (state === open.state && !open.update?.isPolled) return;
    // Each append adds one version and one seq.
    const edits = conversation.version - conversation.last_seq;
    await open.update?.(edits !== open.edits);
    Object.assign(open, { state, edits });
  }
  return stayCurrent(signal, LOOK_MS, look);
}

function settings({ root, id, signal, latest }) {
  const card = h("div");
  root.append(card, eraseForm(id));
  let retention;
  function draw() {
    const fresh = facts(latest(), retention);
    if (!fresh.isEqualNode(card.firstChild)) card.replaceChildren(fresh);
  }
  async function update() {
    // A listing asks every node, so the other settings do not wait for it.
    draw();
    retention = (await getListed(id, signal))?.retention;
    draw();
  }
  // Setting or cancelling a retention period changes nothing in `latest()`.
  return Object.assign(update, { isPolled: true });
}

function facts(conversation, retention) {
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
      fact("Compaction above", `${rounded(conversation.trigger_ratio * 100, 2)} %`),
      fact("Created", time(conversation.created_at)),
      fact("Updated", time(conversation.updated_at)),
      (end || after) && fact("Expires", end ? time(end) : `${period(after)} after its last write`),
      retention && fact("Retention period", `${period(retention.seconds)}, ends ${time(retention.expires_at)}`),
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
  const buttons = TABS.map(([name], at) =>
    h(
      "button",
      {
        type: "button",
        role: "tab",
        id: `tab-${at}`,
        "aria-controls": "panel",
        onclick: () => choose(at),
        onkeydown: (event) => {
          const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
          if (step) buttons[(at + step + TABS.length) % TABS.length].click();
        },
      },
      name,
    ),
  );
  function choose(at) {
    leaving.abort();
    leaving = new AbortController();
    buttons.forEach((button, other) => {
      button.setAttribute("aria-selected", String(other === at));
      button.tabIndex = other === at ? 0 : -1;
    });
    if (buttons.includes(document.activeElement)) buttons[at].focus();
    panel.setAttribute("aria-labelledby", `tab-${at}`);
    panel.replaceChildren();
    const [name, view] = TABS[at];
    start(panel, leaving.signal, name.toLowerCase(), view);
  }
  const at = Math.max(
    0,
    TABS.findIndex(([name]) => name.toLowerCase() === first),
  );
  choose(at);
  return h(
    "section",
    { "aria-label": "Contents" },
    h("div", { role: "tablist", class: "tabs", "aria-label": "Contents" }, buttons),
    panel,
  );
}
