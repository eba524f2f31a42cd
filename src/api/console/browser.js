// The conversations of the whole cluster, the most recently changed first.
//
// The rows in view follow their conversations, but keep their order. A busy cluster would otherwise replace the whole list
// faster than anybody can read it.

import { addressOf, keepAddress } from "./address.js";
import { conversationPath, getListed, getLocal, getText, orMissing } from "./client.js";
import { stayCurrent } from "./current.js";
import { field, h, problem, say } from "./dom.js";
import { count, plural, shortened, time } from "./format.js";
import { chips } from "./message.js";
import { gist } from "./parts.js";

const PAGE = 50;
const TITLE_CHARS_MAX = 200;
const PREVIEW_CHARS_MAX = 300;
const PREVIEW_READS_MAX = 5;
/** Time between two checks of the rows in view. */
const LOOK_MS = 2_000;
/** Most pages that are read in one go. With a filter, a page covers at most 2,000 conversations, and may be empty. */
const PAGES_MAX = 50;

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
  let isDamaged;
  let isLoading;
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
    const href = addressOf({ id, seq: hit?.seq, params: { q: hit?.seq ? asked.q : null } });
    Object.assign(link, { href, textContent: titleOf(conversation) });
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
    const now = await getListed(id, signal);
    if (now === null) return drop(row);
    if (now.version === version && now.created_at === created_at) {
      // A reply begins, and a turn fails, without a new version.
      const [old, fresh] = [row.querySelector(".about"), about(now)];
      if (!fresh.isEqualNode(old)) old.replaceWith(fresh);
      return preview(row);
    }
    const matching = await getListed(id, signal, filtersOf(asked));
    return matching ? preview(fill(row, matching)) : drop(row);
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
    const some = shown === 0 ? "None found so far. Press More to search on." : `${count(shown)} so far`;
    more.hidden = cursor === null;
    more.disabled = isLoading;
    if (isLoading) return say(said, "Searching…");
    said.textContent = cursor === null ? all : some;
    if (isTrimmed) said.append(" (archived messages were not searched)");
    if (isDamaged) said.append(" (damaged messages were not searched)");
    if (shown === 0 && asked.q) said.append(" Summaries and rewound messages are not searched.");
  }

  /** Reads pages until there are `PAGE` more rows, or enough to scroll to the row with the number `row`. */
  async function load(row = 0) {
    const mine = asked;
    const wanted = Math.max(rows.children.length + PAGE, row + 1);
    retry = null;
    isLoading = true;
    tally();
    try {
      for (let pages = 0; pages < PAGES_MAX; pages++) {
        const query = { ...filtersOf(asked), order: "updated", limit: PAGE, cursor };
        const page = await getLocal("v1/conversations", signal, query);
        if (mine !== asked) return;
        cursor = page.next_cursor;
        isTrimmed ||= page.trimmed;
        isDamaged ||= page.damaged;
        rows.append(...page.conversations.map((conversation) => fill(h("li"), conversation)));
        if (cursor === null || rows.children.length >= wanted) break;
      }
      if (row > 0) rows.children[row]?.scrollIntoView({ block: "center" });
      isLoading = false;
      tally();
    } catch (error) {
      if (mine !== asked) return;
      isLoading = more.disabled = false;
      if (error.mayPass) retry = () => load(row);
      said.replaceChildren(problem(error), h("a", { href: "#/cluster" }, "Check the cluster"));
    }
  }
  function list(row) {
    asked = Object.fromEntries(filters.filter(({ value }) => value !== "").map(({ name, value }) => [name, value]));
    keep(row);
    cursor = null;
    isTrimmed = isDamaged = false;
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

/** The listing's parameters for the form's values. An operator also looks for what tools have said. */
function filtersOf({ q, prefix, status, metadata = "" }) {
  const [, key, value] = metadata.match(/^([^=]+)=(.+)$/) ?? [];
  return { q, q_in: q && "all", prefix, status, ...(key && { [`metadata.${key}`]: value }) };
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
    const line = shortened(gist(event), PREVIEW_CHARS_MAX);
    if (line !== "") return [h("b", {}, `${event.role}: `), h("bdi", {}, line)];
    newest.cursor = event.seq;
  }
  return [];
}

/** The `title` in a conversation's metadata, or else its ID. */
export function titleOf({ id, metadata: { title } }) {
  return typeof title === "string" && title.trim() !== "" ? shortened(title, TITLE_CHARS_MAX) : id;
}

/** One line with what the title does not say: ID, size, status and metadata. */
export function about(conversation) {
  const { id, metadata, last_seq, status, replying, queue, losses } = conversation;
  const hasTitle = titleOf(conversation) !== id;
  const entries = Object.entries(metadata).filter(([key]) => key !== "title" || !hasTitle);
  return h(
    "p",
    { class: "about muted" },
    hasTitle && h("bdi", { class: "id" }, id),
    h("span", { title: "All events of the log, also those that were rewound" }, plural(last_seq, "event")),
    status !== "active" && h("span", { class: "chip", "data-level": "warn" }, "deleted"),
    replying && h("span", { class: "chip", "data-level": "ok" }, "replying"),
    queue === "failed" && h("span", { class: "chip", "data-level": "bad" }, "turn failed"),
    queue === "due" && h("span", { class: "chip", "data-level": "info" }, "reply due"),
    queue?.startsWith("awaits") && h("span", { class: "chip", "data-level": "info" }, "messages queued"),
    losses && h("span", { class: "chip", "data-level": "warn" }, `${plural(losses, "worker")} lost`),
    chips(entries),
  );
}
