// The conversations of the whole cluster, the most recently changed first.

import { conversationPath, getLocal } from "./client.js";
import { field, h, problem } from "./dom.js";
import { count, plural, time } from "./format.js";
import { chips } from "./message.js";
import { gist } from "./parts.js";

const PAGE = 50;
const TITLE_CHARS_MAX = 200;
const PREVIEW_READS_MAX = 5;

export function showBrowser(root, signal) {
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
          { type: "button", onclick: () => prefix.value && (location.hash = linkTo(prefix.value)) },
          "Open ID",
        ),
      ),
    ),
    rows,
    said,
    more,
  );

  // Each preview costs a request and may be large, so it is loaded when its row comes into view.
  const previews = new WeakMap();
  const visible = new IntersectionObserver((entries) => {
    for (const { target } of entries.filter((entry) => entry.isIntersecting)) {
      visible.unobserve(target);
      lastMessage(previews.get(target), signal).then(
        (line) => target.append(...line),
        () => {},
      );
    }
  });
  signal.addEventListener("abort", () => visible.disconnect());
  function row(conversation) {
    const { id, hit } = conversation;
    const preview = hit ? snippet(hit) : h("p", { class: "preview muted" });
    previews.set(preview, conversation);
    if (!hit) visible.observe(preview);
    return h(
      "li",
      {},
      h("a", { href: linkTo(id, hit?.seq), dir: "auto" }, titleOf(conversation)),
      h("time", { class: "muted", datetime: conversation.updated_at }, time(conversation.updated_at)),
      preview,
      about(conversation),
    );
  }

  let cursor = null;
  let isTrimmed = false;
  let asked = 0;
  async function load() {
    const mine = ++asked;
    more.disabled = true;
    try {
      const params = { order: "updated", q: q.value, prefix: prefix.value, status: status.value, limit: PAGE, cursor };
      const [, key, value] = metadata.value.match(/^([^=]+)=(.+)$/) ?? [];
      if (key !== undefined) params[`metadata.${key}`] = value;
      const page = await getLocal("v1/conversations", signal, params);
      if (mine !== asked) return;
      cursor = page.next_cursor;
      rows.append(...page.conversations.map(row));
      const shown = rows.children.length;
      said.textContent =
        cursor !== null
          ? `${count(shown)} so far`
          : shown === 0
            ? "No conversations found."
            : plural(shown, "conversation");
      isTrimmed ||= page.trimmed;
      if (isTrimmed) said.append(" (archived messages were not searched)");
      more.hidden = cursor === null;
    } catch (error) {
      if (!signal.aborted) said.replaceChildren(problem(error), h("a", { href: "#/cluster" }, "Check the cluster"));
    } finally {
      more.disabled = false;
    }
  }
  function list() {
    cursor = null;
    isTrimmed = false;
    visible.disconnect();
    rows.replaceChildren();
    load();
  }
  more.addEventListener("click", load);
  status.addEventListener("change", list);
  list();
}

function linkTo(id, seq) {
  return `#/conversations/${encodeURIComponent(id)}${seq ? `/${seq}` : ""}`;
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
async function lastMessage({ id }, signal) {
  const newest = { order: "desc", limit: 1, include_taken_back: "false" };
  for (let reads = 0; reads < PREVIEW_READS_MAX; reads++) {
    const {
      events: [event],
    } = await getLocal(conversationPath(id, "/events"), signal, newest);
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
