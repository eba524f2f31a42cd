// The log or one branch of it, from its end backwards, or from any seq in both directions. While its end is shown,
// new messages are added.

import { h, problem, say } from "./dom.js";
import { redactEventForm } from "./erase.js";
import { forkForm } from "./fork.js";
import { range } from "./format.js";
import { markTerms, message, roleClass, showWaiting } from "./message.js";
import { openReplies } from "./replies.js";
import { followStream } from "./stream.js";
import { termsOf } from "./terms.js";
import { branchBar, versionsOf } from "./versions.js";
import { waitingCalls } from "./waiting.js";
import { sentLink } from "./window.js";

const PAGE = 50;
/** How many messages are shown before the one that is asked for. */
const CONTEXT = 3;
/** Most messages that are kept on the page. When more are loaded, those at the other end are removed. */
const SHOWN_MAX = 400;
/** A reader who is at most this many pixels from the end is kept at the end. */
const AT_END = 40;

export function log({ root, id, signal, place, read, latest }) {
  const list = h("div", { class: "messages scrolled", role: "log", "aria-label": "Messages", tabindex: "0" });
  const said = h("p", { class: "muted", role: "status" });
  const older = h("button", { type: "button", disabled: true, onclick: () => attempt(showOlder) }, "Older");
  const newer = h("button", { type: "button", disabled: true, onclick: () => attempt(showNewer) }, "Newer");
  const seq = h("input", {
    type: "number",
    min: "1",
    step: "1",
    required: true,
    inputmode: "numeric",
    placeholder: "seq",
    "aria-label": "Go to seq",
  });
  const bar = h("div");
  const replies = openReplies(id, signal);
  followStream(id, signal, { cursor: latest().version, includeEvents: false }, replies.onFrame);
  root.append(
    h(
      "div",
      { class: "toolbar" },
      said,
      older,
      newer,
      h("button", { type: "button", onclick: () => attempt(newest) }, "Newest"),
      h(
        "form",
        { onsubmit: (event) => (event.preventDefault(), attempt(() => jump(Number(seq.value)))) },
        seq,
        h("button", { type: "submit" }, "Go"),
      ),
    ),
    bar,
    list,
    ...replies.elements,
  );
  // An image has no height until it is decoded, and would then push the end out of view.
  list.addEventListener(
    "load",
    ({ target }) => {
      if (belowView() - target.height < AT_END) list.scrollTop = list.scrollHeight;
    },
    { capture: true },
  );
  const belowView = () => list.scrollHeight - list.scrollTop - list.clientHeight;
  // So would a growing reply, which takes height from the list.
  let height = 0;
  const resized = new ResizeObserver(() => {
    if (belowView() - (height - list.clientHeight) < AT_END) list.scrollTop = list.scrollHeight;
    height = list.clientHeight;
  });
  resized.observe(list);
  signal.addEventListener("abort", () => resized.disconnect());

  /** The messages on the page, in order and without gaps. */
  let shown = [];
  let hasEnd = false;
  /** A seq of the branch that is shown, or null for the whole log. */
  let branch = null;
  const withForms = (event) =>
    message(event, {
      actions: () => [forkForm(id, event.seq), event.erased !== true && redactEventForm(id, event.seq)],
      footer: versionsOf(event, (through) => attempt(() => view(through))),
      link: roleClass(event.role) === "assistant" && sentLink(id, event.seq, "What was sent"),
      previous: shown[shown.indexOf(event) - 1],
    });
  /** Only the end of the whole log tells whether a call still waits. */
  const markWaiting = () => {
    const calls = hasEnd && branch === null ? waitingCalls(shown) : [];
    const callsOf = (event) => calls.filter(({ seq }) => seq === event.seq);
    shown.forEach((event, at) => showWaiting(list.children[at], callsOf(event)));
  };
  const pageOf = (params) => read("/events", { limit: PAGE, versions: true, branch, ...params });

  /** Reads take turns. Otherwise a slow one could bring back a message that a later one has found redacted. */
  let turn = Promise.resolve();
  const inTurn = (work) => (turn = turn.then(work, work));
  function attempt(work) {
    older.disabled = newer.disabled = true;
    inTurn(work).catch((error) => {
      describe();
      said.replaceChildren(problem(error));
    });
  }
  function describe() {
    const [first, last] = [shown.at(0), shown.at(-1)];
    say(said, first ? `Showing ${range(first.seq, last.seq)}` : "The log is empty here.");
    older.disabled = !first || first.seq <= 1;
    newer.disabled = !first || hasEnd;
    markWaiting();
  }
  /**
   * Draws `events`, and scrolls the one at `seq` to the position `block`, or without a seq to the end. If that message
   * has a word of the search `q`, it scrolls to the word. Returns the message's element.
   */
  async function draw(events, seq = 0, block, q) {
    shown = events;
    list.replaceChildren(...shown.map(withForms));
    describe();
    place.keep({ seq, branch, q });
    const target = seq > 0 ? list.children[shown.findIndex((event) => event.seq >= seq)] : undefined;
    const mark = target && markTerms(target, termsOf(q ?? ""));
    await Promise.all([...list.querySelectorAll("img")].map(sized));
    if (mark) mark.scrollIntoView({ block: "center" });
    else if (target) target.scrollIntoView({ block });
    else list.scrollTop = list.scrollHeight;
    return target;
  }

  async function newest() {
    const { events } = await pageOf({ order: "desc" });
    hasEnd = true;
    await draw(events.reverse());
  }
  async function jump(from, q) {
    const [before, page] = await Promise.all([
      pageOf({ order: "desc", cursor: from, limit: CONTEXT }),
      pageOf({ from_seq: from }),
    ]);
    hasEnd = !page.has_more;
    list.scrollTop = 0;
    const target = await draw([...before.events.reverse(), ...page.events], from, "nearest", q);
    target?.setAttribute("aria-current", "true");
    // The button that led here may be gone.
    if (!document.activeElement.matches("[role=tab]")) list.focus({ preventScroll: true });
  }
  function view(through, from = through, q) {
    branch = through;
    list.classList.toggle("of-branch", branch !== null);
    bar.replaceChildren(branch === null ? "" : branchBar(id, branch, () => attempt(() => view(null))));
    return from > 0 ? jump(from, q) : newest();
  }
  async function showOlder() {
    const { events } = await pageOf({ order: "desc", cursor: shown[0].seq });
    const all = [...events.toReversed(), ...shown];
    hasEnd &&= all.length <= SHOWN_MAX;
    await draw(all.slice(0, SHOWN_MAX), (events[0] ?? shown[0]).seq, "end");
  }
  async function showNewer() {
    const { events, has_more } = await pageOf({ cursor: shown.at(-1).seq });
    hasEnd = !has_more;
    await draw([...shown, ...events].slice(-SHOWN_MAX), events[0]?.seq, "start");
  }

  /** Reads the messages on the page again, and draws those that have changed, as by a redaction or a rewind. */
  async function refresh() {
    const old = shown;
    const fresh = [];
    for (let cursor = old[0].seq - 1; cursor < old.at(-1).seq;) {
      const { events, next_cursor, has_more } = await pageOf({ cursor, to_seq: old.at(-1).seq, limit: SHOWN_MAX });
      fresh.push(...events);
      cursor = has_more ? next_cursor : Infinity;
    }
    // The branch continues with other messages now.
    if (fresh.map(({ seq }) => seq).join() !== old.map(({ seq }) => seq).join()) return newest();
    shown = fresh;
    fresh.forEach((event, at) => {
      if (JSON.stringify(event) !== JSON.stringify(old[at])) list.children[at].replaceWith(withForms(event));
    });
  }

  let isOpen = false;
  /** Adds new messages, and updates changed ones. The rest of the page stays as it is, because somebody may be reading it. */
  async function update(isEdited) {
    if (!isOpen) {
      await view(Number(place.params.branch) || null, place.seq, place.params.q);
      isOpen = true;
      return;
    }
    const isAtEnd = belowView() < AT_END;
    if (isEdited && shown.length > 0) await refresh();
    if (hasEnd) {
      const { events, has_more, reset } = await pageOf({ cursor: shown.at(-1)?.seq ?? 0, limit: SHOWN_MAX });
      if (reset || (has_more && isAtEnd)) return newest();
      hasEnd = !has_more;
      shown = [...shown, ...events].slice(-SHOWN_MAX);
      list.append(...events.map(withForms));
      while (list.children.length > shown.length) list.firstChild.remove();
      if (isAtEnd) list.scrollTop = list.scrollHeight;
      // A new version of a message changes the earlier ones too.
      if (events.some((event) => event.versions)) await refresh();
    }
    describe();
  }
  return (isEdited) => inTurn(() => update(isEdited));
}

/** Resolves when an image has its height. Until then, the position of everything below it is not known. */
function sized(image) {
  return image.complete ? null : new Promise((resolve) => (image.onload = image.onerror = resolve));
}
