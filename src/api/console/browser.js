// The conversations of the whole cluster, the most recently changed first.
//
// The rows in view follow their conversations, but keep their order. A busy cluster would otherwise replace the whole list
// faster than anybody can read it.

import { addressOf, keepAddress } from "./address.js";
import { conversationPath, getLocal, getText, orMissing } from "./client.js";
import { stayCurrent } from "./current.js";
import { field, h, problem } from "./dom.js";
import { count, plural, time } from "./format.js";
import { chips } from "./message.js";
import { gist } from "./parts.js";

const PAGE = 50;
const TITLE_CHARS_MAX = 200;
const PREVIEW_READS_MAX = 5;
/** Time between two checks of the rows in view. */
const LOOK_MS = 2_000;
/** Most pages that are read to return to a row. */
const PAGES_MAX = 20;

/** `params` has the values of the filters, and the number of the `row` to scroll to. */
export function showBrowser(root, signal, params) {
  const q = h("input", { type: "search", name: "q", autocomplete: "off", placeholder: 'words or "a phrase"' });
  const prefix = h("input", {
    type: "search",
    name: "prefix",
    autocomplete: "off",
    spellcheck: "false",
    placeholder: "any",
  });
  const status = h(
    "select",
    { name: "status" },
    [
      ["", "any"],
      ["active", "active"],
      ["tombstoned", "deleted"],
    ].map(([value, text]) => h("option", { value }, text)),
  );
  const metadata = h("input", {
    type: "search",
    name: "metadata",
    autocomplete: "off",
    spellcheck: "false",
    placeholder: "key=value",
    pattern: "[^=]+=.+",
    title: "key=value",
  });
  const filters = [q, prefix, metadata, status];
  for (const input of filters) input.value = params[input.name] ?? "";
  const rows = h("ul", { class: "conversations" });
  const more = h("button", { type: "button", hidden: true }, "More");
  const said = h("p", { class: "muted", role: "status" });
  root.append(
    h(
      "div",
      { class: "row spread" },
      h("h1", {}, "Conversations"),
      h(
        "form",
        { class: "row filters", role: "search", onsubmit: (event) => (event.preventDefault(), list()) },
        field("Text", q),
        field("ID or prefix", prefix),
        field("Metadata", metadata),
        field("Status", status),
        h("button", { type: "submit", class: "primary" }, "Filter"),
        h(
          "button",
          { type: "button", onclick: () => prefix.value && (location.hash = addressOf({ id: prefix.value })) },
          "Open ID",
        ),
      ),
    ),
    rows,
    said,
    more,
  );

  /** What the list was read with. The form may have changed since. */
  let asked;
  let cursor;
  let isTrimmed;
  /** Repeats a read that has failed, but may succeed later. */
  let retry;
  /** For each row: its conversation, and whether its preview is loaded. */
  const states = new WeakMap();
  const inView = new Set();
  const keep = (row) => keepAddress({ params: { ...asked, row: row || null } });

  // Each preview costs a request and may be large, so it is loaded when its row comes into view.
  const observer = new IntersectionObserver((entries) => {
    for (const { target, isIntersecting } of entries) {
      if (isIntersecting) inView.add(target);
      else inView.delete(target);
      // After an error, the next check of the row tries again.
      if (isIntersecting) preview(target).catch(() => {});
    }
  });
  signal.addEventListener("abort", () => observer.disconnect());
  function fill(row, conversation) {
    const { id, hit, updated_at } = conversation;
    const onclick = () => keep([...rows.children].indexOf(row));
    const link = row.firstChild ?? row.appendChild(h("a", { dir: "auto", onclick }));
    Object.assign(link, { href: addressOf({ id, seq: hit?.seq }), textContent: titleOf(conversation) });
    // The link stays, since it may have the focus.
    while (link.nextSibling) link.nextSibling.remove();
    row.append(
      h("time", { class: "muted", datetime: updated_at }, time(updated_at)),
      hit ? snippet(hit) : h("p", { class: "preview muted" }),
      about(conversation),
    );
    states.set(row, { conversation, hasPreview: Boolean(hit) });
    observer.observe(row);
    return row;
  }
  async function preview(row) {
    const state = states.get(row);
    if (state.hasPreview) return;
    const element = row.querySelector(".preview");
    element.replaceChildren(...(await lastMessage(state.conversation, signal)));
    state.hasPreview = true;
  }
  /** Draws a row again if its conversation has changed, and removes it if that is erased or no longer matches. */
  async function check(row) {
    const { id, version, created_at } = states.get(row).conversation;
    const now = await getLocal(conversationPath(id), signal).catch(orMissing);
    if (now === null) return drop(row);
    if (now.version === version && now.created_at === created_at) return preview(row);
    // Only a listing has the hit. An ID comes first among those that begin with it.
    const [listed] = (await readPage({ ...asked, prefix: id }, { order: "id", limit: 1 }, signal)).conversations;
    return listed?.id === id ? preview(fill(row, listed)) : drop(row);
  }
  function drop(row) {
    observer.unobserve(row);
    inView.delete(row);
    row.remove();
    tally();
  }
  function tally() {
    const shown = rows.children.length;
    const all = shown === 0 ? "No conversations found." : plural(shown, "conversation");
    said.textContent = cursor === null ? all : `${count(shown)} so far`;
    if (isTrimmed) said.append(" (archived messages were not searched)");
    if (shown === 0 && asked.q) said.append(" Summaries and rewound messages are not searched.");
  }

  /** Reads one more page, or as many as it takes to scroll to the row with the number `row`. */
  async function load(row = 0) {
    const mine = asked;
    retry = null;
    more.disabled = true;
    try {
      for (let pages = 0; pages < (row > 0 ? PAGES_MAX : 1); pages++) {
        const page = await readPage(asked, { order: "updated", limit: PAGE, cursor }, signal);
        if (mine !== asked) return;
        cursor = page.next_cursor;
        isTrimmed ||= page.trimmed;
        rows.append(...page.conversations.map((conversation) => fill(h("li"), conversation)));
        if (cursor === null || rows.children.length > row) break;
      }
      if (row > 0) rows.children[row]?.scrollIntoView({ block: "center" });
      more.hidden = cursor === null;
      tally();
    } catch (error) {
      if (mine !== asked) return;
      if (error.mayPass) retry = () => load(row);
      said.replaceChildren(problem(error), h("a", { href: "#/cluster" }, "Check the cluster"));
    } finally {
      more.disabled = false;
    }
  }
  function list(row) {
    asked = Object.fromEntries(filters.filter(({ value }) => value !== "").map(({ name, value }) => [name, value]));
    keep(row);
    cursor = null;
    isTrimmed = false;
    observer.disconnect();
    inView.clear();
    rows.replaceChildren();
    load(row);
  }
  more.addEventListener("click", () => (keep(rows.children.length), load()));
  status.addEventListener("change", () => list());
  // `load` puts the row of the address in the middle of the screen, so record the row that is there.
  function keepMiddle() {
    const middle = [...rows.children].findIndex((row) => row.getBoundingClientRect().bottom > innerHeight / 2);
    if (middle >= 0) keep(scrollY > 0 ? middle : 0);
  }
  addEventListener("scrollend", keepMiddle, { signal });
  list(Number(params.row) || 0);

  async function look() {
    await (inView.size > 0 ? Promise.all([...inView].map(check)) : getText("health/live", signal));
    retry?.();
  }
  rows.before(stayCurrent(signal, LOOK_MS, look));
}

/** A page of the listing. An operator also looks for what tools have said, so a search covers that too. */
function readPage({ q, prefix, status, metadata = "" }, paging, signal) {
  const [, key, value] = metadata.match(/^([^=]+)=(.+)$/) ?? [];
  const filters = { q, q_in: q && "all", prefix, status, ...(key && { [`metadata.${key}`]: value }) };
  return getLocal("v1/conversations", signal, { ...filters, ...paging });
}

/** The text that a search has found, with its matches marked. Their offsets count code points. */
function snippet({ seq, key, snippet: text, matches }) {
  const points = [...text];
  const piece = (from, to) => points.slice(from, to).join("");
  const marked = matches.flatMap(({ start, end }, at) => [
    h("mark", {}, piece(start, end)),
    piece(end, matches[at + 1]?.start),
  ]);
  return h(
    "p",
    { class: "hit muted" },
    h("b", {}, `${key ?? `#${count(seq)}`}: `),
    h("bdi", {}, piece(0, matches[0]?.start), marked),
  );
}

/** The role and gist of the newest message that was not rewound. Notes, such as ratings, have no gist. */
async function lastMessage({ id, version }, signal) {
  const newest = { order: "desc", limit: 1, include_taken_back: "false", min_version: version };
  for (let reads = 0; reads < PREVIEW_READS_MAX; reads++) {
    const page = await getLocal(conversationPath(id, "/events"), signal, newest).catch(orMissing);
    const event = page?.events[0];
    if (!event) break;
    const line = gist(event);
    if (line !== "") return [h("b", {}, `${event.role}: `), h("bdi", {}, line)];
    newest.cursor = event.seq;
  }
  return [];
}

/** The `title` in a conversation's metadata, or else its ID. */
export function titleOf({ id, metadata: { title } }) {
  return typeof title === "string" && title.trim() !== "" ? title.slice(0, TITLE_CHARS_MAX) : id;
}

/** One line with what the title does not say: ID, size, status and metadata. */
export function about(conversation) {
  const { id, metadata, last_seq, status, replying, queue } = conversation;
  const hasTitle = titleOf(conversation) !== id;
  const entries = Object.entries(metadata).filter(([key]) => key !== "title" || !hasTitle);
  return h(
    "p",
    { class: "about muted" },
    hasTitle && h("bdi", { class: "id" }, id),
    h("span", { title: "All events of the log, also those that were rewound" }, plural(last_seq, "event")),
    status !== "active" && h("span", { class: "chip", "data-level": "warn" }, "deleted"),
    replying && h("span", { class: "chip", "data-level": "ok" }, "replying"),
    queue && h("span", { class: "chip" }, queue === "due" ? "reply due" : "messages queued"),
    chips(entries),
  );
}
