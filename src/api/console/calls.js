// The tab "Sent": a chart of the model calls around one reply, and below it what that reply was sent.

import { conversationPath, getLocal } from "./client.js";
import { h, problem } from "./dom.js";
import { count, dateOf, range, seconds } from "./format.js";
import { sentView } from "./sent.js";
import { STEPS } from "./window.js";

/** Each call in the chart takes one request. */
const CALLS_MAX = 60;
/** How many events are searched for calls, and how many of them follow the reply that was asked for. */
const EVENTS_MAX = 500;
const EVENTS_AFTER = 40;
/** How long most providers keep a prompt in their cache. */
const CACHE_SECONDS = 300;
const INPUTS = { cached: "from the cache", billed: "other billed input", estimated: "estimate" };
const MARKS = { cut: "cut", summary: "summary", fallback: "fallback", setup: "other model, instructions or tools" };

export async function callsView({ root, id, seq, signal }) {
  const read = (at, params) => getLocal(conversationPath(id, `/events/${at}/sent`), signal, params);
  const chart = h("div");
  const detail = h("div");
  root.append(chart, detail);
  let calls = [];
  let chosen;
  async function choose(at) {
    chosen = at;
    const call = calls.find(({ seqs }) => seqs.includes(at));
    for (const bar of chart.querySelectorAll(".call"))
      bar.setAttribute("aria-pressed", String(Number(bar.dataset.seq) === call?.seq));
    history.replaceState(null, "", `#/conversations/${encodeURIComponent(id)}/${at}/sent`);
    try {
      const sent = await read(at);
      while (sent.next_cursor !== null) {
        const { events, removed, next_cursor } = await read(at, { cursor: sent.next_cursor });
        Object.assign(sent, {
          events: [...sent.events, ...events],
          removed: [...sent.removed, ...removed],
          next_cursor,
        });
      }
      if (chosen === at) detail.replaceChildren(sentView(id, sent, call?.changes, signal));
    } catch (error) {
      if (!signal.aborted) detail.replaceChildren(problem(error));
    }
  }
  try {
    const { events } = await getLocal(conversationPath(id, "/events"), signal, {
      order: "desc",
      limit: EVENTS_MAX,
      to_seq: seq > 0 ? seq + EVENTS_AFTER : null,
      versions: true,
      media: "link",
    });
    const responses = responsesOf(events.reverse()).slice(-CALLS_MAX);
    calls = await Promise.all(responses.map(async (each) => ({ ...each, ...(await read(each.seq, { limit: 0 })) })));
    calls.forEach((call, at) => (call.changes = at > 0 ? changesSince(calls[at - 1], call) : undefined));
    chart.append(
      calls.length > 0 ? draw(calls, choose) : h("p", { class: "muted" }, "No recent reply has stored its receipt."),
    );
    if (seq > 0 || calls.length > 0) await choose(seq > 0 ? seq : calls.at(-1).seq);
    chart.querySelector("[aria-pressed=true]")?.scrollIntoView({ block: "nearest", inline: "center" });
  } catch (error) {
    if (!signal.aborted) chart.replaceChildren(problem(error));
  }
}

/** One entry for each call. Its response may be several messages, and edits may have copied them. */
function responsesOf(events) {
  const responses = [];
  for (const event of events) {
    const receipt = event.metadata?.window?.receipt;
    if (typeof receipt !== "string") continue;
    const same = responses.findLast(
      (other) =>
        other.receipt === receipt && (receipt.includes(":") || other.seqs.includes(event.copy_of ?? event.seq - 1)),
    );
    if (same) same.seqs.push(event.seq);
    else responses.push({ seq: event.seq, seqs: [event.seq], receipt, date: dateOf(event) });
  }
  return responses;
}

/** What can have made a call miss the cache, as pairs of a mark and a sentence. Undefined if it is not known. */
function changesSince(previous, call) {
  if (previous.ranges.length === 0 || call.ranges.length === 0) return undefined;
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
  const cut = seqsThat((now) => now.state === "left_out" && !isRewound(now));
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
    skipped && [null, `Some parts within ${skipped} were left out, such as earlier reasoning.`],
    call.fallback !== previous.fallback && [
      "fallback",
      call.fallback ? `After a rejection, the request was sent ${STEPS[call.fallback]}.` : "The fallback ended.",
    ],
    rewound && [null, `Messages within ${rewound} were rewound, edited or removed.`],
    pause > CACHE_SECONDS && [null, `${seconds(pause)} passed, so the provider's cache may have expired.`],
  ];
  return changes.filter(Boolean);
}

function draw(calls, choose) {
  const inputOf = (call) => call.billed_tokens ?? call.input_tokens ?? 0;
  const most = Math.max(1, ...calls.map(inputOf));
  const bar = (call) => {
    const marks = new Set((call.changes ?? []).map(([mark]) => mark).filter(Boolean));
    if (call.fallback) marks.add("fallback");
    const cached = Math.min(call.cached_tokens ?? 0, inputOf(call));
    const piece = (kind, tokens) => {
      const element = h("span", { "data-input": kind });
      element.style.blockSize = `${(100 * tokens) / most}%`;
      return element;
    };
    const label = [
      `Reply #${call.seq}: ${count(inputOf(call) || null)} tokens${call.billed_tokens === null ? " (estimate)" : ""}`,
      call.cached_tokens !== null && `${count(cached)} cached`,
      ...[...marks].map((mark) => MARKS[mark]),
    ]
      .filter(Boolean)
      .join(", ");
    return h(
      "button",
      {
        type: "button",
        class: "call",
        "data-seq": call.seq,
        title: label,
        "aria-label": label,
        onclick: () => choose(call.seq),
      },
      h(
        "span",
        { class: "column" },
        piece(call.billed_tokens === null ? "estimated" : "billed", inputOf(call) - cached),
        piece("cached", cached),
      ),
      h(
        "span",
        { class: "marks" },
        [...marks].map((mark) => h("span", { "data-mark": mark })),
      ),
    );
  };
  const key = (props, name) => h("li", {}, h("span", props), ` ${name}`);
  return h(
    "figure",
    {},
    h(
      "figcaption",
      {},
      `The input of each call, for replies #${range(calls[0].seq, calls.at(-1).seq)}. The highest is ${count(most)} tokens.`,
    ),
    h("div", { class: "calls" }, calls.map(bar)),
    h(
      "ul",
      { class: "keys" },
      Object.entries(INPUTS).map(([kind, name]) => key({ class: "swatch", "data-input": kind }, name)),
      Object.entries(MARKS).map(([mark, name]) => key({ "data-mark": mark }, name)),
    ),
  );
}
