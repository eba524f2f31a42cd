// Shows what one model call was sent.

import { addressOf } from "./address.js";
import { h } from "./dom.js";
import { count, shortened } from "./format.js";
import { gist } from "./parts.js";
import { rangeOf } from "./verdict.js";
import { ALL_REASONS, CUTS, STEPS, logBar, messages, tableOfFates } from "./window.js";

const PREVIEW_CHARS_MAX = 300;
const WHY = {
  ...ALL_REASONS,
  ...CUTS,
  emptied: "the fallback left nothing of it",
  shortened: "a long part was cut down to its beginning and end",
  results_cleared: "tool results were cut to a few words",
  parts_skipped: "some parts were left out, such as reasoning",
  files_replaced: "pictures or files were replaced with placeholders",
  rewritten: "the fallback kept its text, and dropped any reasoning and provider-specific parts",
};
const FATES = { whole: "in", reduced: "in part", summarised: "summarised", left_out: "left out", unknown: "unknown" };

/** The log marks the words of the search `q` in that message. */
export function logLink(id, seq, text, q) {
  return h("a", { href: addressOf({ id, seq, params: { q } }) }, text);
}

/** Says in a few sentences what a call was sent. `step` names the call among several steps of its reply. */
export function overview(id, sent, reply, step) {
  const said = shortened(gist(reply), PREVIEW_CHARS_MAX);
  return h(
    "div",
    {},
    h("h2", {}, "What ", step && `${step} of `, logLink(id, sent.seq, `reply #${sent.seq}`), " was sent"),
    said && h("p", { class: "preview muted", dir: "auto" }, said),
    sent.message && h("p", {}, h("span", { class: "chip", "data-level": "warn" }, sent.status), ` ${sent.message}`),
    sent.ranges.length > 0 && h("p", { class: "lead" }, tally(sent)),
    sent.ranges.length > 0 && logBar(rowsOf(sent)),
    sent.fallback &&
      h(
        "p",
        {},
        h("span", { class: "chip", "data-level": "warn" }, `fallback: ${sent.fallback}`),
        ` The provider had rejected a request, so this one was sent ${STEPS[sent.fallback]}.`,
      ),
    sent.excerpts.length > 0 &&
      h(
        "p",
        {},
        h("span", { class: "chip" }, "excerpts"),
        " This request had excerpts of other chats, which are not stored. Their references are in",
        sent.excerpts.flatMap((seq, at) => [at === 0 ? " " : ", ", logLink(id, seq, `#${seq}`)]),
        ".",
      ),
  );
}

/** Counts the messages by their fate. Rewound messages were not in the transcript. */
function tally(sent) {
  const ranges = sent.ranges.filter(({ reasons }) => !reasons.includes("taken_back"));
  const inState = (...states) => ranges.filter(({ state }) => states.includes(state));
  const size = (some) => some.reduce((sum, each) => sum + each.to_seq - each.from_seq + 1, 0);
  const [all, received] = [size(ranges), size(inState("whole", "reduced"))];
  const sentence = (state, text) => {
    const some = inState(state);
    const reasons = [...new Set(some.map((each) => why(sent, each)))].join("; ");
    const number = (some.some((each) => each.approximate) ? "Up to " : "") + count(size(some));
    return some.length > 0 && ` ${number} ${size(some) === 1 ? "was" : "were"} ${text(reasons)}.`;
  };
  const share = received < all ? `${count(received)} of ${count(all)}` : all === 1 ? "the" : `all ${count(all)}`;
  return [
    h("strong", {}, `The model received ${share} earlier ${all === 1 ? "message" : "messages"}.`),
    sentence("reduced", (reasons) => `sent in another form (${reasons})`),
    sentence("summarised", () => "replaced by a summary"),
    sentence("left_out", (reasons) => `left out (${reasons})`),
    sentence("unknown", () => "not recorded, and may have been sent too"),
  ];
}

/**
 * The known figures of a call. `isLater` says that it is not the first step of its reply. `changes` are those since the
 * previous call or the first step, if they are known.
 */
export function sizes(sent, isLater, changes) {
  const fact = (name, value, text = count(value)) =>
    value !== null && h("div", {}, h("dt", {}, name), h("dd", {}, text));
  const used = `${count(sent.used_tokens)} of ${count(sent.budget_tokens)}`;
  const facts = [
    fact("Model", sent.model, sent.model),
    fact(isLater ? "Tokens of earlier messages" : "Message tokens", sent.used_tokens, used),
    fact("Instructions, tools", sent.reserved_tokens),
    fact("Room for output", sent.output_tokens),
    fact("Estimated input", sent.input_tokens),
    fact("Billed input", sent.billed_tokens),
    fact("From the cache", sent.cached_tokens),
  ];
  return h(
    "div",
    { class: "card", hidden: !facts.some(Boolean) },
    h("dl", { class: "facts" }, facts),
    changes && h("h3", {}, isLater ? "Since the first step" : "Since the previous call"),
    changes?.length === 0 && h("p", {}, "Only new messages were added."),
    changes?.length > 0 &&
      h(
        "ul",
        { class: "changes" },
        changes.map(([, text]) => h("li", {}, text)),
      ),
    changes?.length > 0 && h("p", { class: "muted" }, "A prompt cache ends at the first thing that has changed."),
  );
}

/** What became of each message of the log. */
export function fates(sent) {
  if (sent.ranges.length === 0) return [];
  const note = ({ seq, to_seq }) => {
    const within = rangeOf(sent, seq);
    const chip = (text) => h("span", { class: "chip note", "data-level": "warn" }, text);
    if (to_seq !== undefined) return null;
    return h(
      "p",
      { class: "about" },
      within.state === "reduced" && chip(why(sent, within)),
      sent.removed.includes(seq) && chip("removed since"),
    );
  };
  const all = [...sent.events, ...sent.summaries.flatMap((summary) => summary.messages)].sort((a, b) => a.seq - b.seq);
  return [tableOfFates(rowsOf(sent), false), messages(all, "of the request, in their current form", note)];
}

function rowsOf(sent) {
  return sent.ranges.map((each) => ({
    fate: fateOf(each),
    from: each.from_seq,
    to: each.to_seq,
    why: why(sent, each),
  }));
}

function fateOf({ state, reasons }) {
  if (reasons.includes("taken_back")) return "rewound";
  // A fallback also rewrites messages that lose nothing by it.
  return String(reasons) === "rewritten" ? "rewritten" : FATES[state];
}

export function why(sent, { from_seq, to_seq, state, reasons, approximate }) {
  if (state === "unknown") return "the receipt had no room for it";
  if (state !== "summarised")
    return (approximate ? "in some of these, " : "") + reasons.map((it) => WHY[it] ?? it).join("; ");
  const summaries = sent.summaries.filter((each) => each.from_seq <= to_seq && from_seq <= each.to_seq);
  if (summaries.length === 0) return "replaced by a summary that the log no longer has";
  return summaries.some((each) => each.redacted)
    ? "replaced by a summary, which is withheld because it covers a redacted message"
    : "replaced by a summary";
}
