// Shows what one model call was sent.

import { h } from "./dom.js";
import { count } from "./format.js";
import { rangeOf } from "./verdict.js";
import { CUTS, REASONS, STEPS, logBar, messages, tableOfFates } from "./window.js";

const WHY = {
  ...REASONS,
  ...CUTS,
  emptied: "the fallback left nothing of it",
  shortened: "a long part was cut down to its beginning and end",
  results_cleared: "tool results were cut to a few words",
  parts_skipped: "some parts were left out, such as reasoning",
  files_replaced: "pictures or files were replaced with placeholders",
  rewritten: "the fallback kept its text, and dropped any reasoning and provider-specific parts",
};
const FATES = { whole: "in", reduced: "in part", summarised: "summarised", left_out: "left out", unknown: "unknown" };

export function logLink(id, seq, text) {
  return h("a", { href: `#/conversations/${encodeURIComponent(id)}/${seq}` }, text);
}

/**
 * The figures of a call. `step` names it among several steps of its reply, and `isLater` says that it is not the first.
 * `changes` are those since the previous call or the first step, if they are known.
 */
export function overview(id, sent, { step, isLater, changes }) {
  const fact = (name, value) => h("div", {}, h("dt", {}, name), h("dd", {}, value));
  return h(
    "div",
    { class: "card" },
    h("h2", {}, "What ", step && `${step} of `, logLink(id, sent.seq, `reply #${sent.seq}`), " was sent"),
    sent.message && h("p", {}, h("span", { class: "chip", "data-level": "warn" }, sent.status), ` ${sent.message}`),
    h(
      "dl",
      { class: "facts" },
      fact("Model", sent.model ?? "–"),
      fact(
        isLater ? "Tokens of earlier messages" : "Message tokens",
        `${count(sent.used_tokens)} of ${count(sent.budget_tokens)}`,
      ),
      fact("Instructions, tools", count(sent.reserved_tokens)),
      fact("Room for output", count(sent.output_tokens)),
      fact("Estimated input", count(sent.input_tokens)),
      fact("Billed input", count(sent.billed_tokens)),
      fact("From the cache", count(sent.cached_tokens)),
    ),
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
  const rows = sent.ranges.map((each) => ({
    fate: fateOf(each),
    from: each.from_seq,
    to: each.to_seq,
    why: why(sent, each),
  }));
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
  return [logBar(rows), tableOfFates(rows, false), messages(all, "that were sent, as the log has them now", note)];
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
