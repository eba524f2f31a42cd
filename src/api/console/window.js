// Draws the window: how the budget is filled, and which parts of the log are included, summarised, or left
// out and why.

import { addressOf } from "./address.js";
import { field, h, problem } from "./dom.js";
import { count, plural, range } from "./format.js";
import { cut, message, roleClass, standIn } from "./message.js";
import { json } from "./parts.js";

const ROWS_MAX = 200;
const MESSAGES_MAX = 50;
const REQUEST_LINES_MAX = 400;
/** How many of the newest events are searched for a reply. */
const REPLY_SEARCHED_MAX = 100;
/** How many events are searched for redactions. */
const REDACTED_SEARCHED_MAX = 1_000;

/** The formats for which requests can be made. */
const FORMATS = ["openai-chat", "openai-responses", "anthropic", "gemini", "gemini-interactions", "bedrock", "ai-sdk"];

/** The reasons that the server reports. */
const REASONS = {
  over_limit: "older than the newest messages that the policy keeps",
  over_max_tokens: "cut when the window reached the policy's max_tokens, or its maximum number of messages",
  over_budget: "cut when the window reached its budget, or its maximum number of messages",
  exceeds_budget: "larger than the budget, alone or with its turn or tool round",
  message_skipped: "nothing of it is for a model: redacted, empty, of skipped kinds, or an interrupted call",
  parts_skipped: "some of its parts are not for a model, the rest is in",
  result_compacted: "a tool call whose result was compacted away",
  results_cleared: "in the window, with its tool results cut to a few words",
  taken_back: "rewound; the log keeps it",
};

/** Those, and the reason that the console finds out itself. */
export const ALL_REASONS = { ...REASONS, redacted: "redacted" };

/** Cuts that a rejection has caused. */
export const CUTS = {
  overflow: "cut after an overflow: the provider found a request too long",
  half: "cut by the fallback, which halved the window after a rejection",
};

/** Completes "The request was sent ...". */
export const STEPS = {
  strict: "with one system message and alternating roles",
  clean: "without earlier reasoning and provider-specific fields",
  files: "with placeholders for earlier pictures and files",
  text: "with earlier tool calls as text, and placeholders for files",
  half: "with half of the window",
};

export function windowView({ root, id, place, read, latest }) {
  const number = (name) =>
    h("input", { name, type: "number", min: "0", step: "1", inputmode: "numeric", placeholder: "as it is" });
  const model = h("input", { name: "model", placeholder: "none" });
  const budget = number("budget_tokens");
  const format = h(
    "select",
    { name: "format", onchange: () => form.requestSubmit() },
    h("option", { value: "" }, "no provider"),
    FORMATS.map((name) => h("option", { value: name }, name)),
  );
  const form = h(
    "form",
    { class: "row", onsubmit },
    field("For the model", model),
    field("With a budget of", budget),
    field("As of version", number("at_version")),
    field("As a request for", format),
    h("button", { type: "submit", class: "primary" }, "Draw"),
  );
  for (const input of form.querySelectorAll("[name]")) {
    if (input.name in place.params) input.value = place.params[input.name];
  }
  const shown = h("div");
  root.append(form, shown);
  let call;
  let newest;
  let drawn;

  function onsubmit(event) {
    event.preventDefault();
    place.keep(Object.fromEntries(new FormData(form)));
    draw().catch(fail);
  }
  async function draw() {
    const { at_version, format, ...own } = place.params;
    const asked = { model: own.model ?? model.defaultValue, budget_tokens: own.budget_tokens ?? budget.defaultValue };
    const isAsCall = call && asked.model === model.defaultValue && asked.budget_tokens === budget.defaultValue;
    const query = { ...asked, at_version, format, reserved_tokens: call?.reserved_tokens, explain: true };
    const reading = (newest = read("/window", query));
    const found = await reading;
    const skipped = (found.left_out ?? []).filter(({ reason }) => reason === "message_skipped");
    for (const each of await redactedAmong(skipped, read)) each.reason = "redacted";
    const conversation = latest();
    const inForce = asked.budget_tokens === "" ? conversation.token_budget : Number(asked.budget_tokens);
    // Drawing the same again would fold what the reader has unfolded.
    const content = JSON.stringify([found, query, inForce, call]);
    if (reading !== newest || content === drawn) return;
    drawn = content;
    // For a whole request, the threshold of compaction refers to its own budget.
    const settings = Number.isInteger(call?.reserved_tokens)
      ? { ...conversation, token_budget: inForce }
      : conversation;
    // The budget of that call is already the halved one.
    if (isAsCall && call.ranges.some(({ reasons }) => reasons.includes("half"))) found.cut_by ??= "half";
    shown.replaceChildren(
      basis(id, call, isAsCall, found),
      format ? nextRequest(found, inForce) : diagram(found, inForce, settings),
    );
  }
  function fail(error) {
    drawn = undefined;
    const isWaiting = ["nothing_to_answer", "awaiting_results"].includes(error.code);
    const notice = h("p", { role: "status" }, `There is no request to make yet: ${error.message}.`);
    shown.replaceChildren(isWaiting ? h("div", {}, notice, call && sentLink(id, call.seq)) : problem(error));
  }

  return async function update() {
    try {
      call = await newestCall(read);
      // A default replaces nothing that the user has typed.
      model.defaultValue = call?.model ?? "";
      budget.defaultValue = call?.budget_tokens ?? "";
      await draw();
    } catch (error) {
      fail(error);
      if (error.mayPass) throw error;
    }
  };
}

/** What the newest reply that has recorded its request was sent. */
async function newestCall(read) {
  const query = { order: "desc", limit: REPLY_SEARCHED_MAX, include_taken_back: false, media: "link" };
  const { events } = await read("/events", query);
  const hasManifest = (receipt) => typeof receipt === "string" && receipt.includes(":");
  const reply = events.find(({ metadata }) => hasManifest(metadata?.window?.receipt));
  const call = reply && (await read(`/events/${reply.seq}/sent`, { limit: 0 }));
  return call?.budget_tokens === null ? undefined : call;
}

/** Those of the ranges, which are in order, that have only redacted messages. The server reports them as skipped. */
export async function redactedAmong(ranges, read) {
  if (ranges.length === 0) return [];
  const bounds = { from_seq: ranges[0].from_seq, to_seq: ranges.at(-1).to_seq };
  const { events } = await read("/events", { ...bounds, order: "desc", limit: REDACTED_SEARCHED_MAX, media: "link" });
  const seqs = events.filter(({ erased }) => erased === true).map(({ seq }) => seq);
  return ranges.filter(
    ({ from_seq, to_seq }) => seqs.filter((seq) => from_seq <= seq && seq <= to_seq).length > to_seq - from_seq,
  );
}

export function sentLink(id, seq, text = `What reply #${seq} was sent`) {
  return h("a", { class: "sent", href: addressOf({ id, seq, tab: "sent" }) }, text);
}

/** Says what the window assumes, since only the application knows its next call. */
function basis(id, call, isAsCall, found) {
  const step = found.fallback ?? (isAsCall && call.fallback);
  const sentences = [
    isAsCall && `This uses the model and budget of the newest reply: ${call.model ?? "no named model"}, `,
    isAsCall && `with ${plural(call.budget_tokens, "token")} for messages. `,
    isAsCall &&
      call.reserved_tokens !== null &&
      `Instructions and tools took another ${count(call.reserved_tokens)}, and ${count(call.output_tokens)} were kept for the output. `,
    !call && "No recent reply has recorded its model and budget. A real call may have less room than this. ",
    found.binds_reasoning && "Reasoning that is bound to instructions or tools is shown as left out. ",
  ];
  return h(
    "div",
    { class: "basis" },
    h("p", { class: "muted" }, sentences, call && sentLink(id, call.seq)),
    step &&
      h(
        "p",
        {},
        h("span", { class: "chip", "data-level": "warn" }, `fallback: ${step}`),
        found.fallback
          ? ` After a rejection, this request is sent ${STEPS[step]}.`
          : ` The newest reply's request was sent ${STEPS[step]}. That may still apply in its format, ${call.format}.`,
      ),
  );
}

/** The request as the model gets it, and what happened to messages on the way. */
function nextRequest(found, budget) {
  const notes = found.notes.map(({ seq, text }) => h("tr", {}, h("td", {}, `#${seq}`), h("td", {}, text)));
  return h(
    "div",
    {},
    h(
      "p",
      { class: "lead", role: "status" },
      h("strong", {}, `${count(found.used_tokens)} of ${count(budget)} tokens`),
      ` at version ${count(found.version)}. Verbatim messages start at #${found.cut_seq}, and the prefix has been stable since version ${count(found.cut_version)}.`,
    ),
    cut(json(found.request), "pre", REQUEST_LINES_MAX),
    notes.length > 0 &&
      h(
        "table",
        {},
        h("thead", {}, h("tr", {}, h("th", { scope: "col" }, "Seq"), h("th", { scope: "col" }, "What became of it"))),
        h("tbody", {}, notes),
      ),
  );
}

function diagram(found, budget, conversation) {
  const rows = fates(found);
  return h(
    "div",
    {},
    h(
      "p",
      { class: "lead", role: "status" },
      h("strong", {}, `${count(found.used_tokens)} of ${count(budget)} tokens`),
      ` at version ${count(found.version)}. `,
      found.needs_compaction
        ? h("span", { class: "chip", "data-level": "warn" }, "needs compaction")
        : h("span", { class: "chip", "data-level": "ok" }, "needs no compaction"),
    ),
    budgetBar(found, budget, conversation),
    logBar(rows),
    tableOfFates(rows),
    messages(found.messages, "of this window"),
  );
}

/**
 * The budget as one bar: a slice per message, then the free rest. A line shows from where on compaction is
 * wanted.
 */
function budgetBar(found, budget, conversation) {
  const bar = h("div", {
    class: "bar",
    role: "img",
    "aria-label": `${count(found.used_tokens)} of ${count(budget)} tokens used`,
  });
  const slice = (kind, tokens, title) => {
    const element = h("span", { class: "slice", "data-role": kind, title });
    element.style.flexGrow = String(tokens);
    return element;
  };
  for (const each of found.messages) {
    const kind = standIn(each) ?? roleClass(each.role);
    const title = `#${range(each.seq, each.to_seq ?? each.seq)} ${standIn(each) ?? each.role}: ${plural(each.token_count, "token")}`;
    bar.append(slice(kind, each.token_count, title));
  }
  bar.append(
    slice("free", Math.max(0, budget - found.used_tokens), `${count(budget - found.used_tokens)} tokens free`),
  );
  // As in `Settings::trigger_tokens`.
  const trigger = Math.floor(conversation.trigger_ratio * conversation.token_budget + 1e-6);
  const mark = h("span", { class: "mark", title: `needs compaction above ${count(trigger)} tokens` });
  mark.style.insetInlineStart = `${(100 * trigger) / budget}%`;
  const kinds = ["summary", "marker", "system", "user", "assistant", "tool", "other", "free"];
  const tokens = new Map(kinds.map((kind) => [kind, 0]));
  for (const each of found.messages) {
    const kind = standIn(each) ?? roleClass(each.role);
    tokens.set(kind, tokens.get(kind) + each.token_count);
  }
  tokens.set("free", budget - found.used_tokens);
  const legend = kinds
    .filter((kind) => tokens.get(kind) > 0)
    .map((kind) =>
      h("li", {}, h("span", { class: "swatch", "data-role": kind }), ` ${kind} `, h("b", {}, count(tokens.get(kind)))),
    );
  return h(
    "figure",
    {},
    h("figcaption", {}, "The budget, in tokens"),
    h("div", { class: "barbox" }, bar, trigger <= budget && mark),
    h(
      "ul",
      { class: "keys" },
      legend,
      trigger <= budget &&
        h("li", {}, h("span", { class: "swatch line" }), ` needs compaction above ${count(trigger)}`),
    ),
  );
}

/** What happened to each stretch of the log, in order. */
function fates(found) {
  const tokensIn = (from, to, kind = null) =>
    found.messages
      .filter((each) => standIn(each) === kind && each.seq >= from && each.seq <= to)
      .reduce((sum, each) => sum + each.token_count, 0);
  // Only a pin keeps a user message that a summary covers. The task is pinned without any metadata.
  const isSummarised = (seq) =>
    found.segments.some((each) => each.type === "summary" && each.from_seq <= seq && seq <= each.to_seq);
  const isPinned = (each) => each.metadata?.window?.pinned === true || (each.role === "user" && isSummarised(each.seq));
  const pinnedIn = (from, to) =>
    found.messages
      .filter((each) => each.to_seq === undefined && each.seq >= from && each.seq <= to && isPinned(each))
      .map((each) => `#${each.seq} is pinned`)
      .join(", ");
  const leftOut = found.left_out.map(({ from_seq, to_seq, reason }) => {
    const inPart = reason === "parts_skipped" || reason === "results_cleared";
    const tokens = inPart ? tokensIn(from_seq, to_seq) : null;
    const fate = inPart ? "in part" : reason === "taken_back" ? "rewound" : "left out";
    const why = (reason === "over_budget" && CUTS[found.cut_by]) || (ALL_REASONS[reason] ?? reason);
    return { fate, from: from_seq, to: to_seq, tokens, why };
  });
  // Only the notes tell that a message was shortened, or has lost its files.
  for (const { seq, text } of found.notes ?? []) {
    if (!found.messages.some((each) => each.seq === seq && standIn(each) === null)) continue;
    const row = leftOut.find(({ fate, from, to }) => fate === "in part" && from <= seq && seq <= to);
    if (row) row.why += `; ${row.from < row.to ? `in #${seq}, ` : ""}${text}`;
    else leftOut.push({ fate: "in part", from: seq, to: seq, tokens: tokensIn(seq, seq), why: text });
  }
  leftOut.sort((a, b) => a.from - b.from);
  const kept = found.segments.flatMap(({ type, from_seq, to_seq }) => {
    if (type === "summary") {
      const tokens = tokensIn(from_seq, to_seq, "summary");
      return [{ fate: "summarised", from: from_seq, to: to_seq, tokens, why: "replaced by a summary" }];
    }
    return between(from_seq, to_seq, leftOut).map(([from, to]) => ({
      fate: "in",
      from,
      to,
      tokens: tokensIn(from, to),
      why: pinnedIn(from, to),
    }));
  });
  return [...kept, ...leftOut].sort((a, b) => a.from - b.from || b.to - a.to);
}

/** The parts of a stretch that lie between `others`, which are in order. */
function between(from, to, others) {
  const pieces = [];
  for (const other of others) {
    if (other.to < from || other.from > to) continue;
    if (other.from > from) pieces.push([from, other.from - 1]);
    from = other.to + 1;
  }
  return from <= to ? [...pieces, [from, to]] : pieces;
}

export function logBar(rows) {
  const last = rows.reduce((most, row) => Math.max(most, row.to), 0);
  if (last === 0) return h("p", { class: "muted" }, "The log is empty.");
  const bar = h("div", {
    class: "bar log",
    role: "img",
    "aria-label": "What of the log is in the window; the table below says the same",
  });
  for (const row of rows.slice(0, ROWS_MAX)) {
    const piece = h("span", {
      class: "piece",
      "data-fate": row.fate,
      title: `${range(row.from, row.to)}: ${row.fate}`,
    });
    piece.style.insetInlineStart = `${(100 * (row.from - 1)) / last}%`;
    piece.style.inlineSize = `${(100 * (row.to - row.from + 1)) / last}%`;
    bar.append(piece);
  }
  const present = [...new Set(rows.map((row) => row.fate))];
  return h(
    "figure",
    {},
    h("figcaption", {}, `The log, by seq: 1 to ${count(last)}`),
    h("div", { class: "barbox" }, bar),
    h(
      "ul",
      { class: "keys" },
      present.map((fate) => h("li", {}, h("span", { class: "swatch", "data-fate": fate }), ` ${fate}`)),
    ),
  );
}

export function tableOfFates(rows, hasTokens = true) {
  const columns = ["Seq", "In the window", ...(hasTokens ? ["Tokens"] : []), "Why"];
  const cells = (row) => [
    range(row.from, row.to),
    h("span", { class: "fate", "data-fate": row.fate }, row.fate),
    ...(hasTokens ? [row.tokens === null ? "" : count(row.tokens)] : []),
    row.why,
  ];
  const more = rows.length - ROWS_MAX;
  return h(
    "div",
    { class: "scroll" },
    h(
      "table",
      { class: "fates" },
      h(
        "thead",
        {},
        h(
          "tr",
          {},
          columns.map((name) => h("th", { scope: "col" }, name)),
        ),
      ),
      h(
        "tbody",
        {},
        rows.slice(0, ROWS_MAX).map((row) =>
          h(
            "tr",
            {},
            cells(row).map((cell) => h("td", {}, cell)),
          ),
        ),
      ),
    ),
    more > 0 && h("p", { class: "muted" }, `and ${plural(more, "more stretch", "more stretches")}`),
  );
}

/** `which` completes the heading, and `footer` makes what follows a message. */
export function messages(all, which, footer = () => null) {
  const shown = (some) => some.map((each) => message(each, { footer: footer(each) }));
  const list = h("div", { class: "messages" }, shown(all.slice(-MESSAGES_MAX)));
  const hidden = all.length - MESSAGES_MAX;
  const before =
    hidden > 0 &&
    h(
      "button",
      { type: "button", onclick: () => (list.replaceChildren(...shown(all)), before.remove()) },
      `Show the ${plural(hidden, "message")} before`,
    );
  return h(
    "details",
    { open: all.length <= MESSAGES_MAX },
    h("summary", {}, `The ${plural(all.length, "message")} ${which}`),
    before,
    list,
  );
}
