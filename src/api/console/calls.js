// The tab "Sent": what one reply was sent, and next to that a chart of the model calls around it.

import { MARKS, chart, figures } from "./chart.js";
import { h, problem } from "./dom.js";
import { count, dateOf, elapsed, range } from "./format.js";
import { searchForm } from "./search.js";
import { fates, overview, sizes } from "./sent.js";
import { stepsOf } from "./steps.js";
import { STEPS, redactedAmong } from "./window.js";

/** Each call in the chart takes one request, or two if it has several steps. */
const CALLS_MAX = 60;
/** How many events are searched for calls, and how many of them follow the reply that was asked for. */
const EVENTS_MAX = 500;
const EVENTS_AFTER = 40;
/** How long most providers keep a prompt in their cache. */
const CACHE_SECONDS = 300;

export function callsView({ root, id, place, read, latest }) {
  const [answer, picker, details, bottom] = [h("div"), h("div"), h("div"), h("div")];
  const search = searchForm(id, place, read);
  const card = h("div", { class: "card answer" }, answer, search.element);
  const pagers = h("p", { class: "row" });
  root.append(h("div", { class: "halves" }, card, h("div", {}, picker, pagers, details)), bottom);
  let calls = [];
  /** The seqs that the chart covers. */
  let [from, to] = [];
  let press = () => {};
  /** The reply that is shown. */
  let chosen;
  let drawn;

  /** Shows an error in place of a reply, since what was shown may be redacted by now. */
  function fail(error) {
    drawn = undefined;
    answer.replaceChildren(problem(error));
    details.replaceChildren();
    bottom.replaceChildren();
    search.element.hidden = true;
  }

  /** Shows a reply: its last step if that is recorded, unless `wantsFirst`. */
  async function show(at, wantsFirst) {
    const choice = (chosen = { at, wantsFirst });
    const call = calls.find(({ seqs }) => seqs.includes(at));
    press(calls.indexOf(call));
    const reply = await read(`/events/${at}`);
    const steps = stepsOf(reply);
    const isLast = Boolean(steps.hasLast) && !wantsFirst;
    const sent = await readSent((params) => read(`/events/${at}/sent`, { ...params, step: isLast ? "last" : null }));
    const skipped = sent.ranges.filter(isSkipped);
    for (const each of await redactedAmong(skipped, read)) each.reasons = ["redacted"];
    if (chosen !== choice) return;
    const searched = search.show({ sent, reply, isLast });
    // Drawing the same again would fold what the reader has unfolded.
    const content = JSON.stringify([sent, reply, isLast, call?.changes]);
    if (content === drawn) return searched;
    drawn = content;
    const isLater = isLast && steps.count > 1;
    const changes = isLater ? (call?.seq === at ? call.ownChanges : undefined) : call?.changes;
    const step = steps.count > 1 && (isLast ? "the last step" : "the first step");
    const onclick = () => choose(at, isLast).then(() => answer.querySelector("button")?.focus(), fail);
    const other = h("button", { type: "button", class: "link", onclick }, `Show the ${isLast ? "first" : "last"} step`);
    answer.replaceChildren(overview(id, sent, reply, step), step && steps.hasLast ? other : "");
    details.replaceChildren(sizes(sent, isLater, changes), stepsChart(at, steps) ?? "");
    bottom.replaceChildren(...fates(sent));
    await searched;
  }

  /** Shows a reply, and returns to it after a reload. */
  function choose(at, wantsFirst = false) {
    place.keep({ seq: at, step: wantsFirst ? "first" : null });
    return show(at, wantsFirst);
  }

  /** Draws the calls at one end of a range of seqs, and shows the reply `at`, or else the newest of them. */
  async function draw(bounds, at, wantsFirst) {
    const isBackwards = bounds.from_seq === undefined;
    const query = { order: isBackwards ? "desc" : "asc", limit: EVENTS_MAX, versions: true, media: "link" };
    const { events } = await read("/events", { ...query, ...bounds });
    const all = responsesOf(isBackwards ? events.reverse() : events);
    const responses = isBackwards ? all.slice(-CALLS_MAX) : all.slice(0, CALLS_MAX);
    calls = await Promise.all(responses.map((each) => readCall(each, read)));
    calls.forEach((call, at) => (call.changes = at > 0 ? changesSince(calls[at - 1].last, call.first) : undefined));

    const isCut = all.length > responses.length;
    from = (isCut && isBackwards ? calls[0].seqs[0] : events[0]?.seq) ?? 1;
    to = (isCut && !isBackwards ? calls.at(-1).seqs.at(-1) : events.at(-1)?.seq) ?? latest().last_seq;
    const bars = chart("The input of each reply.", calls.map(barOf), (at) => choose(calls[at].seq).catch(fail));
    press = bars?.press ?? (() => {});
    picker.replaceChildren(
      bars?.element ?? h("p", { class: "muted" }, `No reply within #${range(from, to)} has recorded its request.`),
    );
    drawPagers();
    // Until the reader moves, the tab opens at whichever reply is the newest.
    const hasMoved = Object.keys(bounds).length > 0;
    if (at ?? calls.at(-1)) await (hasMoved ? choose : show)(at ?? calls.at(-1).seq, wantsFirst);
    // Only the chart scrolls to its chosen bar. On a phone, scrolling the page would hide the answer.
    const bar = picker.querySelector("[aria-pressed=true]");
    const plot = bar?.closest(".plot");
    if (plot) plot.scrollLeft = bar.offsetLeft - plot.offsetLeft - plot.clientWidth / 2;
  }

  function drawPagers() {
    const focus = () => (picker.querySelector("[aria-pressed=true]") ?? pagers.firstChild)?.focus();
    const pager = (name, bounds) =>
      h("button", { type: "button", onclick: () => draw(bounds).then(focus, fail) }, name);
    pagers.replaceChildren(
      ...(from > 1 ? [pager("Older calls", { to_seq: from - 1 })] : []),
      ...(to < latest().last_seq ? [pager("Newer calls", { from_seq: to + 1 })] : []),
    );
  }

  return async function update(isEdited) {
    const { seq, params } = place;
    const wantsFirst = params.step === "first";
    try {
      if (from === undefined) await draw(seq > 0 ? { to_seq: seq + EVENTS_AFTER } : {}, seq || undefined, wantsFirst);
      else if (chosen && isEdited) await show(chosen.at, chosen.wantsFirst);
      drawPagers();
    } catch (error) {
      fail(error);
      if (error.mayPass) throw error;
    }
  };
}

function isSkipped({ reasons }) {
  return reasons.includes("message_skipped");
}

async function readSent(read) {
  const sent = await read({});
  while (sent.next_cursor !== null) {
    const page = await read({ cursor: sent.next_cursor });
    for (const name of ["events", "removed", "excerpts"]) sent[name] = [...new Set([...sent[name], ...page[name]])];
    sent.next_cursor = page.next_cursor;
  }
  return sent;
}

/** A response with its `first` and `last` request, without their messages. `last` is absent if it is not recorded. */
async function readCall(response, read) {
  const { seq, steps, date } = response;
  const readStep = async (step) => ({ ...(await read(`/events/${seq}/sent`, { limit: 0, step })), date });
  const first = await readStep(null);
  if (steps.count === 1) return { ...response, first, last: first };
  const last = steps.hasLast ? await readStep("last") : undefined;
  const ownChanges = last && changesSince(first, last);
  if (steps.wholeSteps < steps.count - 1)
    ownChanges?.push([null, "Earlier steps of this reply may have been shortened or left out."]);
  return { ...response, first, last, ownChanges };
}

/** A reply of several steps is as high as its highest. */
function barOf({ seq, steps, first, last, changes = [], ownChanges = [] }) {
  const marks = new Set([...changes, ...ownChanges].map(([mark]) => mark).filter(Boolean));
  if (first.fallback || last?.fallback) marks.add("fallback");
  const ofFirst = { billed: first.billed_tokens, cached: first.cached_tokens, estimated: first.input_tokens };
  const [highest] = steps.entries.filter(({ billed }) => billed !== null).sort((a, b) => b.billed - a.billed);
  const input = steps.count > 1 && highest ? highest : { ...ofFirst, mayBeHigher: steps.count > 1 };
  const which = highest ? "the highest with " : "of which only the first is recorded, with ";
  const text = (steps.count > 1 ? `${count(steps.count)} steps, ${which}` : "") + figures(input);
  const label = [`Reply #${seq}: ${text}`, ...[...marks].map((mark) => MARKS[mark])].join(", ");
  return { ...input, name: `#${count(seq)}`, label, marks: steps.count > 1 ? ["steps", ...marks] : [...marks] };
}

function stepsChart(seq, { count: all, entries }) {
  if (all === 1) return null;
  const bars = entries.map((entry) => {
    const steps = range(entry.from, entry.to);
    const label = `${entry.from < entry.to ? "The highest of steps" : "Step"} ${steps}: ${figures(entry)}`;
    const marks = entry.isCut ? ["cut"] : [];
    return { ...entry, name: `step ${steps}`, label: [label, ...marks].join(", "), marks };
  });
  const grouped = entries[0]?.to > 1 ? ` Each bar is the highest of ${count(entries[0].to)} steps.` : "";
  return chart(`The input of the ${count(all)} steps of reply #${seq}.${grouped}`, bars)?.element;
}

/** One entry for each call. Its response may be several messages, and edits may have copied them. */
function responsesOf(events) {
  const responses = [];
  for (const event of events) {
    const receipt = event.metadata?.window?.receipt;
    if (typeof receipt !== "string") continue;
    const steps = stepsOf(event);
    const same = responses.findLast(
      (other) =>
        other.receipt === receipt &&
        (steps.entries.length === 0 || other.id === event.id) &&
        (receipt.includes(":") || other.seqs.includes(event.copy_of ?? event.seq - 1)),
    );
    same?.seqs.push(event.seq);
    // An approval continues an AI SDK message under a new seq.
    if (same && steps.count > same.steps.count) Object.assign(same, { seq: event.seq, steps });
    if (!same) responses.push({ id: event.id, seq: event.seq, seqs: [event.seq], receipt, steps, date: dateOf(event) });
  }
  return responses;
}

/** What can have made a call miss the cache, as pairs of a mark and a sentence. Undefined if it is not known. */
function changesSince(previous, call) {
  if (previous === undefined || previous.ranges.length === 0 || call.ranges.length === 0) return undefined;
  const isSent = ({ state }) => state === "whole" || state === "reduced";
  /** The seqs that were sent before, and whose ranges `has` now holds for. */
  const seqsThat = (has) => {
    const overlaps = previous.ranges
      .filter(isSent)
      .flatMap((then) =>
        call.ranges
          .filter((now) => now.from_seq <= then.to_seq && then.from_seq <= now.to_seq && has(now, then))
          .map((now) => [Math.max(now.from_seq, then.from_seq), Math.min(now.to_seq, then.to_seq)]),
      );
    return overlaps.length > 0 && `#${range(overlaps[0][0], overlaps.at(-1)[1])}`;
  };
  const isRewound = ({ reasons }) => reasons.includes("taken_back");
  const cut = seqsThat((now) => now.state === "left_out" && !isRewound(now) && !isSkipped(now));
  const emptied = seqsThat(isSkipped);
  const newlyReduced = (matches) =>
    seqsThat(
      (now, then) =>
        now.state === "reduced" && now.reasons.some((reason) => matches(reason) && !then.reasons.includes(reason)),
    );
  // A thinking model loses its reasoning after every turn, which is no cut.
  const skipped = newlyReduced((reason) => reason === "parts_skipped");
  const reduced = newlyReduced((reason) => reason !== "parts_skipped" && reason !== "rewritten");
  const rewound = seqsThat(isRewound);
  const summaries = ({ summaries }) => summaries.map((each) => `#${range(each.from_seq, each.to_seq)}`).join(", ");
  const pause = (new Date(call.date) - new Date(previous.date)) / 1_000;
  const changes = [
    call.model !== previous.model && ["setup", `The model changed from ${previous.model ?? "an unnamed one"}.`],
    call.preamble_digest !== previous.preamble_digest && ["setup", "The instructions or tools changed."],
    summaries(call) !== summaries(previous) && ["summary", `The summaries changed, to ${summaries(call) || "none"}.`],
    cut && ["cut", `A cut left out messages within ${cut}.`],
    reduced && [call.fallback ? "fallback" : "cut", `Messages within ${reduced} lost some of their content.`],
    emptied && [null, `Messages within ${emptied} had nothing left for a model, as after a redaction.`],
    skipped && [null, `Some parts within ${skipped} were left out, such as earlier reasoning.`],
    call.fallback !== previous.fallback && [
      "fallback",
      call.fallback ? `After a rejection, the request was sent ${STEPS[call.fallback]}.` : "The fallback ended.",
    ],
    rewound && [null, `Messages within ${rewound} were rewound, edited or removed.`],
    pause > CACHE_SECONDS && [null, `${elapsed(pause)} passed, so the provider's cache may have expired.`],
  ];
  return changes.filter(Boolean);
}
