// The log or one branch of it, from its end backwards, or from any seq in both directions. While its end is shown,
// new messages are added.

import { conversationPath, currentHistory, getLocal } from "./client.js";
import { h, problem, repeat } from "./dom.js";
import { redactEventForm } from "./erase.js";
import { forkForm } from "./fork.js";
import { range } from "./format.js";
import { message, roleClass, showWaiting } from "./message.js";
import { openReplies } from "./replies.js";
import { branchBar, versionsOf } from "./versions.js";
import { waitingCalls } from "./waiting.js";
import { sentLink } from "./window.js";

const PAGE = 50;
/** How many messages are shown before the one that is asked for. */
const CONTEXT = 3;
/** Most messages that are kept on the page. When more are loaded, those at the other end are removed. */
const SHOWN_MAX = 400;
/** Time between two checks for new messages. */
const LOOK_MS = 1_000;
/** A reader who is at most this many pixels from the end is kept at the end. */
const AT_END = 40;

export function log({ root, id, seq: start, signal, load }) {
  const list = h("div", { class: "messages scrolled", role: "log", "aria-label": "Messages", tabindex: "0" });
  const said = h("p", { class: "muted", role: "status" });
  const older = h("button", { type: "button" }, "Older");
  const newer = h("button", { type: "button" }, "Newer");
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
  root.append(
    h(
      "div",
      { class: "toolbar" },
      said,
      older,
      newer,
      h("button", { type: "button", onclick: () => newest() }, "Newest"),
      h(
        "form",
        { onsubmit: (event) => (event.preventDefault(), jump(Number(seq.value))) },
        seq,
        h("button", { type: "submit" }, "Go"),
      ),
    ),
    bar,
    list,
    ...openReplies(id, signal),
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
  /** The version up to which the page has followed the conversation. */
  let version = null;
  let history = currentHistory;
  let otherChanges = 0;
  const withForms = (event) =>
    message(event, {
      actions: () => [forkForm(id, event.seq), event.erased !== true && redactEventForm(id, event.seq)],
      footer: versionsOf(event, view),
      link: roleClass(event.role) === "assistant" && sentLink(id, event.seq, "What was sent"),
      previous: shown[shown.indexOf(event) - 1],
    });
  /** Only the end of the whole log tells whether a call still waits. */
  const markWaiting = () => {
    const calls = hasEnd && branch === null ? waitingCalls(shown) : [];
    const callsOf = (event) => calls.filter(({ seq }) => seq === event.seq);
    shown.forEach((event, at) => showWaiting(list.children[at], callsOf(event)));
  };
  const pageOf = (params) =>
    getLocal(conversationPath(id, "/events"), signal, { limit: PAGE, versions: true, branch, ...params });
  const attempt = async (work) => {
    older.disabled = newer.disabled = true;
    try {
      await work();
      const below = list.scrollHeight - list.scrollTop;
      list.replaceChildren(...shown.map(withForms));
      markWaiting();
      list.scrollTop = list.scrollHeight - below;
      const first = shown.at(0);
      const last = shown.at(-1);
      said.textContent = first ? `Showing ${range(first.seq, last.seq)}` : "The log is empty here.";
      older.disabled = !first || first.seq <= 1;
      newer.disabled = !first || hasEnd;
    } catch (error) {
      if (!signal.aborted) said.replaceChildren(problem(error));
      older.disabled = newer.disabled = false;
    }
  };
  const newest = () =>
    attempt(async () => {
      shown = (await pageOf({ order: "desc" })).events.reverse();
      hasEnd = true;
    }).then(() => (list.scrollTop = list.scrollHeight));
  async function jump(from) {
    await attempt(async () => {
      const [before, page] = await Promise.all([
        pageOf({ order: "desc", cursor: from, limit: CONTEXT }),
        pageOf({ from_seq: from }),
      ]);
      shown = [...before.events.reverse(), ...page.events];
      hasEnd = !page.has_more;
    });
    const target = list.children[shown.findIndex((event) => event.seq >= from)];
    target?.setAttribute("aria-current", "true");
    target?.scrollIntoView({ block: "nearest" });
    // The button that led here may be gone.
    list.focus({ preventScroll: true });
  }
  function view(through) {
    branch = through;
    list.classList.toggle("of-branch", branch !== null);
    bar.replaceChildren(branch === null ? "" : branchBar(id, branch, () => view(null)));
    return branch === null ? newest() : jump(branch);
  }
  older.addEventListener("click", () =>
    attempt(async () => {
      const { events } = await pageOf({ order: "desc", cursor: shown[0].seq });
      const all = [...events.reverse(), ...shown];
      hasEnd &&= all.length <= SHOWN_MAX;
      shown = all.slice(0, SHOWN_MAX);
    }),
  );
  newer.addEventListener("click", () =>
    attempt(async () => {
      const { events, has_more } = await pageOf({ cursor: shown.at(-1).seq });
      shown = [...shown, ...events].slice(-SHOWN_MAX);
      hasEnd = !has_more;
    }),
  );

  /** Reads the messages on the page again, and draws those that have changed, as by a rewind or new metadata. */
  async function refresh() {
    const old = shown;
    const fresh = [];
    for (let cursor = old[0].seq - 1; cursor < old.at(-1).seq;) {
      const { events, next_cursor, has_more } = await pageOf({ cursor, to_seq: old.at(-1).seq, limit: SHOWN_MAX });
      fresh.push(...events);
      cursor = has_more ? next_cursor : Infinity;
    }
    if (shown !== old) return;
    // The branch continues with other messages now.
    if (fresh.map(({ seq }) => seq).join() !== old.map(({ seq }) => seq).join()) return newest();
    shown = fresh;
    fresh.forEach((event, at) => {
      if (JSON.stringify(event) !== JSON.stringify(old[at])) list.children[at].replaceWith(withForms(event));
    });
    markWaiting();
  }

  /** Adds new messages, and updates changed ones. The rest of the page stays as it is, because somebody may be reading it. */
  async function follow() {
    const conversation = await load();
    if (history !== currentHistory) {
      history = currentHistory;
      version = null;
      return view(null);
    }
    if (conversation.version === version) return;
    const isAtEnd = belowView() < AT_END;
    // Each append adds one version and one seq. Only other changes, and new versions, affect earlier messages.
    const others = conversation.version - conversation.last_seq;
    if (others !== otherChanges && shown.length > 0) await refresh();
    otherChanges = others;
    const before = shown;
    const { events, has_more, reset } = await pageOf({ cursor: shown.at(-1)?.seq ?? 0 });
    // The conversation was erased, and another one has its ID.
    if (reset) return newest();
    if (!hasEnd || shown !== before) return;
    if (!has_more) version = conversation.version;
    shown = [...shown, ...events].slice(-SHOWN_MAX);
    list.append(...events.map(withForms));
    while (list.children.length > shown.length) list.firstChild.remove();
    markWaiting();
    if (events.length > 0) said.textContent = `Showing ${range(shown[0].seq, shown.at(-1).seq)}`;
    if (isAtEnd) list.scrollTop = list.scrollHeight;
    if (events.some((event) => event.versions)) await refresh();
  }
  /** Shows nothing more of a conversation that was erased. Other errors are ignored: the next round tries again. */
  function missed(error) {
    if (error.status !== 404) return;
    shown = [];
    // A cluster that is being restored may not have the conversation yet.
    hasEnd = history !== currentHistory;
    list.replaceChildren();
    said.replaceChildren(problem(error));
  }
  if (start > 0) jump(start);
  else newest();
  repeat(LOOK_MS, signal, () => (hasEnd ? follow().catch(missed) : undefined));
}
