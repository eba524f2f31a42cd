// Shows a message of the log or of a window.

import { h } from "./dom.js";
import { beginning, count, dateOf, plural, range, shortened, time, timeLine } from "./format.js";
import { blocksOf, json } from "./parts.js";
import { durationOf, tokensOf } from "./usage.js";

/** Longer texts are folded until the user unfolds them. */
const LINES_MAX = 12;
const TOOL_LINES_MAX = 6;
const LINE_CHARS = 80;
const CHIPS_MAX = 6;
const CHIP_CHARS_MAX = 60;
/** Keys of a message's metadata that belong to the server or an adapter. */
const RESERVED = ["reply", "interrupted", "window", "langchain", "openai_agents", "pydantic_ai"];
const ROLES = ["system", "user", "assistant", "tool"];
/** Why a reply was cut short, by its `metadata.interrupted`. */
const INTERRUPTIONS = new Map([
  ["stopped", "stopped"],
  ["failed", "failed"],
  ["abandoned", "abandoned"],
  ["too_large", "too large"],
]);
/** The label and the level of a tool's result, by its outcome. */
const OUTCOMES = {
  failed: ["Failed", "bad"],
  flagged: ["Failed", "bad"],
  denied: ["Denied", "warn"],
  preliminary: ["Preliminary result", null],
};

/** For the element of each long text: the whole `text`, and a function to `unfold` it. */
const folds = new WeakMap();

/** The role for use in styles. Clients may send any role, so unknown ones become `other`. */
export function roleClass(role) {
  return ROLES.includes(role) ? role : role === "model" ? "assistant" : "other";
}

/** Returns `summary` or `marker` for a message of a window that stands for a range of the log, and `null` otherwise. */
export function standIn({ to_seq, metadata }) {
  if (to_seq === undefined) return null;
  return metadata?.window?.omitted ? "marker" : "summary";
}

/** The first of some keys of metadata, each with its value. */
export function chips(entries) {
  const chip = ([key, value]) => {
    const text = `${key}=${typeof value === "string" ? value : JSON.stringify(value)}`;
    return h("bdi", { class: "chip" }, shortened(text, CHIP_CHARS_MAX));
  };
  return [
    ...entries.slice(0, CHIPS_MAX).map(chip),
    entries.length > CHIPS_MAX && h("span", {}, `and ${entries.length - CHIPS_MAX} more`),
  ];
}

/**
 * `actions` returns more elements for the message's details, which are built when they are first opened.
 * `footer` follows the content, and `link` the role. `previous` is the event before it in the log.
 */
export function message(event, options = {}) {
  try {
    return article(event, options);
  } catch {
    // Clients may store any JSON. What cannot be drawn is shown as it is, and spoils no other row.
    const { seq, to_seq, role, token_count, inserted_at, taken_back, ...rest } = event;
    const parts = [{ type: "Malformed", message: rest }];
    return article({ seq, to_seq, role, token_count, inserted_at, taken_back, parts }, options);
  }
}

function article(event, { actions = () => [], footer = null, link = null, previous }) {
  const kind = standIn(event);
  const blocks = blocksOf(event);
  // Anthropic, Gemini and Bedrock send tool results in the user's role.
  const isResult = event.role === "user" && blocks.length > 0 && blocks.every((block) => block.kind === "result");
  const role = isResult ? "tool" : event.role;
  const seq = range(event.seq, event.to_seq ?? event.seq);
  const date = dateOf(event);
  const line = isResult ? null : timeLine(event);
  const tokens = plural(event.token_count, "token");
  const isReply = kind === null && roleClass(role) === "assistant";
  const usage = isReply && tokensOf(event);
  const figures = [usage, isReply && durationOf(event, previous)].filter(Boolean);
  const metadata = Object.entries(event.metadata ?? {}).filter(
    ([key]) => !RESERVED.includes(key) && !(key === "usage" && usage),
  );
  const details = h("div", { class: "details", hidden: true });
  const toggle = h(
    "button",
    { type: "button", class: "more", "aria-label": `Details of message ${seq}`, "aria-expanded": "false" },
    "⋯",
  );
  toggle.addEventListener("click", () => {
    if (details.children.length === 0) {
      details.append(
        h(
          "div",
          {},
          h("p", { class: "muted" }, tokens),
          actions(),
          h("details", {}, h("summary", {}, "JSON"), cut(json(event), "pre", 40)),
        ),
      );
    }
    details.hidden = !details.hidden;
    toggle.setAttribute("aria-expanded", String(!details.hidden));
    details.scrollIntoView({ block: "nearest" });
  });
  return h(
    "article",
    { class: event.taken_back ? "message rewound" : "message", "data-role": kind ?? roleClass(role) },
    h(
      "header",
      {},
      h("span", { class: "muted" }, `#${seq}`),
      h("b", { class: "role" }, kind ?? role),
      h("span", { class: "muted tokens" }, tokens),
      link,
    ),
    h(
      "div",
      { class: "body" },
      h("span", { class: "chip if-rewound" }, "rewound"),
      event.metadata?.window?.pinned === true && h("span", { class: "chip" }, "pinned"),
      line !== null && h("p", { class: "muted time-line", title: "Only the model reads this line" }, line),
      event.erased === true ? h("span", { class: "chip" }, "redacted") : blocks.map(draw),
      event.erased !== true && blocks.length === 0 && h("p", { class: "muted" }, "No content"),
      INTERRUPTIONS.has(event.metadata?.interrupted) &&
        h("span", { class: "chip", "data-level": "warn" }, INTERRUPTIONS.get(event.metadata.interrupted)),
      h("p", { class: "about waiting" }),
      figures.length > 0 && h("p", { class: "about muted figures" }, figures.join(" · ")),
      metadata.length > 0 && h("p", { class: "about muted" }, chips(metadata)),
      footer,
    ),
    h("time", { class: "muted", datetime: date }, time(date)),
    toggle,
    details,
  );
}

/** Marks the calls of a drawn message that wait. Later messages change this, so it is not drawn with the message. */
export function showWaiting(element, calls) {
  const chip = ({ name, isAsking }) =>
    h(
      "span",
      { class: "chip", "data-level": isAsking ? "warn" : null },
      `${name} awaits ${isAsking ? "approval" : "a result or an approval"}`,
    );
  const [place, marks] = [element.querySelector(".waiting"), calls.map(chip)];
  // A screen reader would read an unchanged mark again.
  if (place.textContent !== marks.map((mark) => mark.textContent).join("")) place.replaceChildren(...marks);
}

/** Marks the words of a search in a drawn message, and unfolds the texts that have them. Returns the first mark. */
export function markTerms(element, terms) {
  for (const shown of element.querySelectorAll(".body .text")) {
    const text = folds.get(shown)?.text ?? shown.textContent;
    const term = terms.find((each) => each.test(text));
    if (term === undefined) continue;
    folds.get(shown)?.unfold();
    shown.closest("details")?.setAttribute("open", "");
    const [start, end] = term.locate(text);
    shown.replaceChildren(text.slice(0, start), h("mark", {}, text.slice(start, end)), text.slice(end));
  }
  const mark = element.querySelector("mark");
  // A phrase may span several parts, and JSON may escape a word.
  if (mark === null && terms.length > 0)
    element.querySelectorAll(".body .text").forEach((it) => folds.get(it)?.unfold());
  return mark;
}

function draw(block) {
  const outcomeChip = (text, level) => h("span", { class: "chip", "data-level": level }, text);
  const labelled = (label, ...content) =>
    h("div", { class: `part ${block.kind}` }, h("span", { class: "label" }, label), content);
  switch (block.kind) {
    case "text":
      return cut(block.text, "p");
    case "reasoning":
      return h("details", { class: "muted" }, h("summary", {}, "Reasoning"), cut(block.text || "Not readable.", "p"));
    case "image":
      return h("img", { src: block.src, alt: "Image in the message" });
    case "file":
      return labelled("File", cut(block.text, "pre", 2));
    case "excerpts":
      return h("p", {}, h("span", { class: "chip" }, `excerpts of other chats, ${plural(block.tokens, "token")}`));
    case "call":
      return labelled(["Calls ", h("b", {}, block.name)], cut(block.input, "pre", TOOL_LINES_MAX));
    case "result":
      return labelled(
        block.outcome ? outcomeChip(...OUTCOMES[block.outcome]) : "Result",
        ...block.blocks.map((each) => (each.kind === "text" ? cut(each.text, "pre", TOOL_LINES_MAX) : draw(each))),
      );
    default:
      return labelled(block.name, cut(block.input, "pre", TOOL_LINES_MAX));
  }
}

/** A text, folded if it is long. The direction of people's text is detected; JSON has none. */
export function cut(text, tag, linesMax = LINES_MAX) {
  const shown = h(tag, { class: "text", dir: tag === "p" ? "auto" : null });
  const firstLines = beginning(text.split("\n", linesMax).join("\n"), linesMax * LINE_CHARS);
  if (firstLines.length === text.length) {
    shown.append(text);
    return shown;
  }
  const button = h("button", { type: "button", class: "link", onclick: () => fold(shown.textContent === text) });
  const fold = (isFolded) => {
    shown.textContent = isFolded ? firstLines : text;
    button.textContent = isFolded ? `Show all ${count(text.length)} characters` : "Show less";
    button.setAttribute("aria-expanded", String(!isFolded));
  };
  fold(true);
  folds.set(shown, { text, unfold: () => fold(false) });
  return h("div", {}, shown, button);
}
