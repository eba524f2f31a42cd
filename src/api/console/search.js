// The form that tells whether a word reached the model of one call.

import { field, h, problem } from "./dom.js";
import { count, plural, range, shortened } from "./format.js";
import { logLink, why } from "./sent.js";
import { stepsOf } from "./steps.js";
import { termsOf } from "./terms.js";
import { findWord, rangeOf } from "./verdict.js";

/** A search reads at most this many pages of the log, the newest first. */
const PAGES_MAX = 20;
const HITS_MAX = 20;
/** Characters on each side of a hit. */
const CONTEXT = 60;

const LEVELS = { yes: "ok", perhaps: "warn", no: "bad" };
const GAPS = {
  excerpts: "Excerpts of other chats are not stored, so they cannot be searched.",
  summary: "The model also received a summary that cannot be read any more.",
  redacted: "The model also received a message that was redacted since.",
  unread: "The model may have received older messages that were not searched.",
};

/** `show` names the call to search. The word stays, and is searched again in each call. */
export function searchForm(id, place, read) {
  const word = h("input", { type: "search", name: "word", required: true, value: place.params.word });
  const found = h("div", { class: "found", role: "status" });
  const submit = h("button", { type: "submit", class: "primary" }, "Find");
  function onsubmit(event) {
    event.preventDefault();
    place.keep({ word: word.value });
    find().catch((error) => found.replaceChildren(problem(error)));
  }
  const element = h(
    "div",
    { hidden: true },
    h("form", { class: "row", onsubmit }, field("Did a word reach the model?", word), submit),
    found,
  );
  let current;
  async function find() {
    const call = current;
    if (element.hidden || termsOf(place.params.word ?? "").length === 0) return found.replaceChildren();
    call.log ??= await readLog(read, call.sent.ranges.at(-1).to_seq);
    if (call !== current) return;
    const fresh = answer(id, call, place.params.word);
    // A screen reader would read an unchanged answer again.
    if (fresh.textContent !== found.textContent) found.replaceChildren(fresh);
  }
  function show(call) {
    if (call.reply.seq !== current?.reply.seq || call.isLast !== current.isLast) found.replaceChildren();
    current = { ...call };
    element.hidden = call.sent.ranges.length === 0;
    return find();
  }
  return { element, show };
}

/** Includes rewound events, because an edit or a switch may since have rewound those that were sent. */
async function readLog(read, to_seq) {
  const events = [];
  for (let pages = 0, cursor = null; ;) {
    const params = { order: "desc", to_seq, cursor, limit: 1_000 };
    const page = await read("/events", params);
    events.push(...page.events);
    if (!page.has_more || ++pages === PAGES_MAX) return { events, isWhole: !page.has_more };
    cursor = page.next_cursor;
  }
}

function answer(id, call, search) {
  const terms = termsOf(search);
  const { verdict, hits, gap } = findWord(call, ...terms);
  const steps = stepsOf(call.reply);
  const isFirstOfSeveral = steps.count > 1 && !call.isLast;
  const item = (hit) => {
    const [index, end] = hit.term.locate(hit.text);
    return h(
      "li",
      {},
      logLink(id, hit.seq, `#${hit.seq}`, search),
      ` ${explanation(call.sent, hit)}: `,
      h(
        "q",
        { dir: "auto" },
        index > CONTEXT && "…",
        hit.text.slice(Math.max(0, index - CONTEXT), index).replace(/^[\udc00-\udfff]/, ""),
        h("mark", {}, hit.text.slice(index, end)),
        shortened(hit.text.slice(end), CONTEXT),
      ),
    );
  };
  const notes = [
    GAPS[gap],
    terms.length > 1 && "A message counts only if it has all of these words.",
    steps.count > 1 && call.isLast && `This is about the last of ${count(steps.count)} steps.`,
    isFirstOfSeveral && !steps.hasLast && "The later steps are not recorded, and may have differed.",
    verdict !== "yes" && "The search does not cover instructions, tools, the contents of files or redacted text.",
    verdict !== "yes" &&
      !call.log.isWhole &&
      `Only the ${plural(call.log.events.length, "event")} before this reply were searched.`,
  ].filter(Boolean);
  return h(
    "div",
    { class: "verdict", "data-level": isFirstOfSeveral ? "warn" : LEVELS[verdict] },
    h(
      "h2",
      {},
      headline(
        gap === "excerpts" ? gap : verdict,
        isFirstOfSeveral && `the first of ${count(steps.count)} steps`,
        call.log.isWhole,
      ),
    ),
    h("ul", {}, hits.slice(0, HITS_MAX).map(item)),
    hits.length > HITS_MAX && h("p", { class: "muted" }, `and ${count(hits.length - HITS_MAX)} more`),
    notes.length > 0 && h("p", { class: "muted" }, notes.join(" ")),
  );
}

/** The first of several steps has not written the reply, so it gets no plain yes or no. */
function headline(verdict, firstStep, isWhole) {
  return {
    yes: firstStep ? `It reached ${firstStep}.` : "Yes, it reached the model.",
    perhaps: `It may not have reached ${firstStep || "the model"}.`,
    excerpts: "It may have been in an excerpt of another chat.",
    no: firstStep ? `It did not reach ${firstStep}.` : "No, it did not reach the model.",
    none: isWhole ? "No message before this reply has it." : "No message that was searched has it.",
  }[verdict];
}

function explanation(sent, { seq, to_seq, step, cause }) {
  const reason = () => why(sent, rangeOf(sent, seq));
  return {
    sent: () => "was sent",
    summary: () => `is in the summary of #${range(seq, to_seq)}`,
    left_out: () => `was left out (${reason()})`,
    summarised: () => `was ${reason()}`,
    unknown: () => `is not recorded (${reason()})`,
    reduced: () => `was sent in another form (${reason()})`,
    step: () => `has it in step ${count(step)}, which the last step received`,
    cut_step: () => `has it in step ${count(step)}, which the last step may have received shortened, or not at all`,
    error_text: () => "has it in a tool's error, for which the model may have received another text",
    hidden: () => "has it in a tool's output, but not in the text that toModelOutput made of it",
    converted: () => "has it in a tool's result, which toModelOutput may have replaced",
    reference: () => "has it in a reference, in whose place the model receives excerpts",
    file_name: () => "has it in the name or address of a file, which not every provider receives",
    optional_part: () => "has it in a part that not every provider receives, such as reasoning",
  }[cause]();
}
