// Shows what one reply was sent, and tells whether a word reached its model.

import { conversationPath, getLocal } from "./client.js";
import { field, h, problem } from "./dom.js";
import { count, plural, range } from "./format.js";
import { blocksOf } from "./parts.js";
import { CUTS, REASONS, STEPS, logBar, messages, tableOfFates } from "./window.js";

/** A search reads at most this many pages of the log, the newest first. */
const PAGES_MAX = 20;
const HITS_MAX = 20;
/** Characters on each side of a hit. */
const CONTEXT = 60;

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

/** `changes` are those since the previous call, if they are known. */
export function sentView(id, sent, changes, signal) {
  const fact = (name, value) => h("div", {}, h("dt", {}, name), h("dd", {}, value));
  const logLink = (seq, text) => h("a", { href: `#/conversations/${encodeURIComponent(id)}/${seq}` }, text);
  const overview = h(
    "div",
    { class: "card" },
    h("h2", {}, "What ", logLink(sent.seq, `reply #${sent.seq}`), " was sent"),
    sent.message && h("p", {}, h("span", { class: "chip", "data-level": "warn" }, sent.status), ` ${sent.message}`),
    h(
      "dl",
      { class: "facts" },
      fact("Model", sent.model ?? "–"),
      fact("Message tokens", `${count(sent.used_tokens)} of ${count(sent.budget_tokens)}`),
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
    changes && h("h3", {}, "Since the previous call"),
    changes?.length === 0 && h("p", {}, "Only new messages were added."),
    changes?.length > 0 &&
      h(
        "ul",
        { class: "changes" },
        changes.map(([, text]) => h("li", {}, text)),
      ),
    changes?.length > 0 && h("p", { class: "muted" }, "A prompt cache ends at the first thing that has changed."),
  );
  if (sent.ranges.length === 0) return overview;

  const rows = sent.ranges.map((each) => ({
    fate: each.reasons.includes("taken_back") ? "rewound" : FATES[each.state],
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
  return h(
    "div",
    {},
    overview,
    search(id, sent, signal, logLink),
    logBar(rows),
    tableOfFates(rows, false),
    messages(all, "that were sent, as the log has them now", note),
  );
}

function rangeOf(sent, seq) {
  return sent.ranges.find((each) => each.from_seq <= seq && seq <= each.to_seq);
}

function why(sent, { from_seq, to_seq, state, reasons, approximate }) {
  if (state === "unknown") return "the receipt had no room for it";
  if (state !== "summarised")
    return (approximate ? "in some of these, " : "") + reasons.map((it) => WHY[it] ?? it).join("; ");
  const summaries = sent.summaries.filter((each) => each.from_seq <= to_seq && from_seq <= each.to_seq);
  if (summaries.length === 0) return "replaced by a summary that the log no longer has";
  return summaries.some((each) => each.redacted)
    ? "replaced by a summary, which is withheld because it covers a redacted message"
    : "replaced by a summary";
}

function search(id, sent, signal, logLink) {
  const word = h("input", { type: "search", name: "word", required: true });
  const found = h("div", { class: "found", role: "status" });
  let log;
  async function find(event) {
    event.preventDefault();
    try {
      log ??= await readLog(id, sent.ranges.at(-1).to_seq, signal);
      found.replaceChildren(answer(sent, log, word.value.trim(), logLink));
    } catch (error) {
      if (!signal.aborted) found.replaceChildren(problem(error));
    }
  }
  const submit = h("button", { type: "submit", class: "primary" }, "Find");
  return h(
    "div",
    {},
    h("form", { class: "row", onsubmit: find }, field("Did a word reach the model?", word), submit),
    found,
  );
}

/** The server's search skips rewound events, but an edit or a switch may since have rewound those that were sent. */
async function readLog(id, to_seq, signal) {
  const events = [];
  for (let pages = 0, cursor = null; ;) {
    const params = { order: "desc", to_seq, cursor, limit: 1_000 };
    const page = await getLocal(conversationPath(id, "/events"), signal, params);
    events.push(...page.events);
    if (!page.has_more || ++pages === PAGES_MAX) return { events, isWhole: !page.has_more };
    cursor = page.next_cursor;
  }
}

const VERDICTS = ["yes", "perhaps", "no"];
const LEVELS = { yes: "ok", perhaps: "warn", no: "bad" };

function answer(sent, { events, isWhole }, word, logLink) {
  const pattern = new RegExp(word.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"), "iu");
  const hits = [...sent.summaries.flatMap((summary) => summary.messages), ...events].flatMap((event) => {
    const texts = textsOf(blocksOf(event));
    const own = texts
      .filter(({ text }) => pattern.test(text))
      .map((hit) => ({ ...hit, ...judge(sent, event, hit, texts) }));
    return own.sort(byVerdict).slice(0, 1);
  });
  hits.sort(byVerdict);
  const unread = isWhole ? "" : ` Only the ${plural(events.length, "event")} before this reply were searched.`;
  const verdict = hits[0]?.verdict ?? "none";
  const headline = {
    yes: "Yes, it reached the model.",
    perhaps: "It may not have reached the model.",
    no: "No, it did not reach the model.",
    none: "No message before this reply has it.",
  }[verdict];
  const item = ({ seq, text, explanation }) => {
    const { index, 0: match } = pattern.exec(text);
    const end = index + match.length;
    return h(
      "li",
      {},
      logLink(seq, `#${seq}`),
      ` ${explanation}: `,
      h(
        "q",
        { dir: "auto" },
        text.slice(Math.max(0, index - CONTEXT), index),
        h("mark", {}, match),
        text.slice(end, end + CONTEXT),
      ),
    );
  };
  return h(
    "div",
    { class: "verdict", "data-level": LEVELS[verdict] },
    h("h2", {}, headline),
    h("ul", {}, hits.slice(0, HITS_MAX).map(item)),
    hits.length > HITS_MAX && h("p", { class: "muted" }, `and ${count(hits.length - HITS_MAX)} more`),
    verdict !== "yes" &&
      h("p", { class: "muted" }, `The search does not cover instructions, tools or redacted text.${unread}`),
  );
}

function byVerdict(a, b) {
  return VERDICTS.indexOf(a.verdict) - VERDICTS.indexOf(b.verdict);
}

/** The searchable texts of blocks. Those within a tool result have the kind `result`, unless they are files. */
function textsOf(blocks) {
  return blocks.flatMap(({ kind, text, name, input, blocks }) =>
    kind === "result"
      ? textsOf(blocks).map((inner) => (inner.kind === "file" ? inner : { ...inner, kind }))
      : [{ kind: kind === "image" ? "file" : kind, text: text ?? `${name ?? kind} ${input ?? ""}` }],
  );
}

/** Whether one of an event's `texts` was sent. The receipt does not say which of its parts were reduced. */
function judge(sent, { seq, to_seq }, { kind }, texts) {
  if (to_seq !== undefined) return { seq, verdict: "yes", explanation: `is in the summary of #${range(seq, to_seq)}` };
  const within = rangeOf(sent, seq);
  const reason = why(sent, within);
  if (within.state === "left_out") return { seq, verdict: "no", explanation: `was left out (${reason})` };
  if (within.state === "unknown") return { seq, verdict: "perhaps", explanation: `is not recorded (${reason})` };
  if (within.state === "summarised") {
    const isRead = sent.summaries.some((each) => each.from_seq <= seq && seq <= each.to_seq && !each.redacted);
    return { seq, verdict: isRead ? "no" : "perhaps", explanation: `was ${reason}` };
  }
  const affects = {
    shortened: true,
    // The AI SDK has a call and its result in one part, which is cleared as a whole.
    results_cleared: kind === "result" || kind === "call",
    parts_skipped: kind !== "text" || texts.every((other) => other.kind === "text"),
    files_replaced: kind === "file",
    rewritten: kind !== "text" && kind !== "file",
  };
  return within.reasons.some((each) => affects[each])
    ? { seq, verdict: "perhaps", explanation: `was sent in part (${reason})` }
    : { seq, verdict: "yes", explanation: "was sent" };
}
