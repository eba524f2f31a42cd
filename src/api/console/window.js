// Draws the window: how the budget is filled, and which parts of the log are included, summarised, or left
// out and why.

import { conversationPath, getLocal } from "./client.js";
import { field, h, problem } from "./dom.js";
import { count, plural, range } from "./format.js";
import { cut, message, roleClass } from "./message.js";
import { json } from "./parts.js";

const ROWS_MAX = 200;
const MESSAGES_MAX = 50;
const REQUEST_LINES_MAX = 400;
/** How many of the newest events are searched for a reply. */
const REPLY_SEARCHED_MAX = 100;

/** The formats for which requests can be made. */
const FORMATS = ["openai-chat", "openai-responses", "anthropic", "gemini", "bedrock", "ai-sdk"];

export const REASONS = {
  over_limit: "older than the newest messages that the policy keeps",
  over_max_tokens: "cut when the window reached the policy's max_tokens, or its maximum number of messages",
  over_budget: "cut when the window reached its budget, or its maximum number of messages",
  exceeds_budget: "larger than the budget, alone or with its turn or tool round",
  message_skipped: "nothing of it is for a model: empty, of skipped kinds, or an interrupted call",
  parts_skipped: "some of its parts are not for a model, the rest is in",
  result_compacted: "a tool call whose result was compacted away",
  results_cleared: "in the window, with its tool results cut to a few words",
  taken_back: "rewound; the log keeps it",
};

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

export async function windowView({ root, id, signal, load }) {
  const call = await newestCall(id, signal).catch((error) => void root.append(problem(error)));
  const number = (value) =>
    h("input", { type: "number", min: "0", step: "1", inputmode: "numeric", placeholder: "as it is", value });
  const model = h("input", { placeholder: "none", value: call?.model });
  const budget = number(call?.budget_tokens);
  const version = number();
  const format = h(
    "select",
    { onchange: () => draw() },
    h("option", { value: "" }, "no provider"),
    FORMATS.map((name) => h("option", { value: name }, name)),
  );
  const drawn = h("div");
  root.append(
    h(
      "form",
      { class: "row", onsubmit: (event) => (event.preventDefault(), draw()) },
      field("For the model", model),
      field("With a budget of", budget),
      field("As of version", version),
      field("As a request for", format),
      h("button", { type: "submit", class: "primary" }, "Draw"),
    ),
    drawn,
  );
  async function draw() {
    const isAsCall = call && budget.value === String(call.budget_tokens) && model.value === (call.model ?? "");
    try {
      const [conversation, found] = await Promise.all([
        load(),
        getLocal(conversationPath(id, "/window"), signal, {
          explain: "true",
          model: model.value,
          budget_tokens: budget.value,
          reserved_tokens: call?.reserved_tokens ?? null,
          at_version: version.value,
          format: format.value,
        }),
      ]);
      const inForce = budget.value === "" ? conversation.token_budget : Number(budget.value);
      // For a whole request, the threshold of compaction refers to its own budget.
      const settings = Number.isInteger(call?.reserved_tokens)
        ? { ...conversation, token_budget: inForce }
        : conversation;
      // The budget of that call is already the halved one.
      if (isAsCall && call.ranges.some(({ reasons }) => reasons.includes("half"))) found.cut_by ??= "half";
      drawn.replaceChildren(
        basis(id, call, isAsCall, found),
        format.value === "" ? diagram(found, inForce, settings) : nextRequest(found, inForce),
      );
    } catch (error) {
      if (signal.aborted) return;
      const isWaiting = ["nothing_to_answer", "awaiting_results"].includes(error.code);
      const notice = h("p", { role: "status" }, `There is no request to make yet: ${error.message}.`);
      drawn.replaceChildren(isWaiting ? h("div", {}, notice, call && sentLink(id, call.seq)) : problem(error));
    }
  }
  draw();
}

/** What the newest reply that has recorded its request was sent. */
async function newestCall(id, signal) {
  const query = { order: "desc", limit: REPLY_SEARCHED_MAX, include_taken_back: false, media: "link" };
  const { events } = await getLocal(conversationPath(id, "/events"), signal, query);
  const reply = events.find(({ metadata }) => String(metadata?.window?.receipt).includes(":"));
  const call = reply && (await getLocal(conversationPath(id, `/events/${reply.seq}/sent`), signal, { limit: 0 }));
  return call?.budget_tokens === null ? undefined : call;
}

export function sentLink(id, seq, text = `What reply #${seq} was sent`) {
  return h("a", { class: "sent", href: `#/conversations/${encodeURIComponent(id)}/${seq}/sent` }, text);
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
    const kind = each.to_seq === undefined ? roleClass(each.role) : "summary";
    const title = `#${range(each.seq, each.to_seq ?? each.seq)} ${each.role}: ${plural(each.token_count, "token")}`;
    bar.append(slice(kind, each.token_count, title));
  }
  bar.append(
    slice("free", Math.max(0, budget - found.used_tokens), `${count(budget - found.used_tokens)} tokens free`),
  );
  const trigger = conversation.trigger_ratio * conversation.token_budget;
  const mark = h("span", { class: "mark", title: `needs compaction from ${count(Math.round(trigger))} tokens` });
  mark.style.insetInlineStart = `${(100 * trigger) / budget}%`;
  const kinds = ["summary", "system", "user", "assistant", "tool", "other", "free"];
  const tokens = new Map(kinds.map((kind) => [kind, 0]));
  for (const each of found.messages) {
    const kind = each.to_seq === undefined ? roleClass(each.role) : "summary";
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
        h("li", {}, h("span", { class: "swatch line" }), ` needs compaction from ${count(Math.round(trigger))}`),
    ),
  );
}

/** What happened to each stretch of the log, in order. */
function fates(found) {
  const tokensIn = (from, to, isSummary) =>
    found.messages
      .filter((each) => (each.to_seq !== undefined) === isSummary && each.seq >= from && each.seq <= to)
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
  const leftOut = found.left_out
    .map(({ from_seq, to_seq, reason }) => {
      const inPart = reason === "parts_skipped" || reason === "results_cleared";
      const tokens = inPart ? tokensIn(from_seq, to_seq, false) : null;
      const fate = inPart ? "in part" : reason === "taken_back" ? "rewound" : "left out";
      const why = (reason === "over_budget" && CUTS[found.cut_by]) || (REASONS[reason] ?? reason);
      return { fate, from: from_seq, to: to_seq, tokens, why };
    })
    .sort((a, b) => a.from - b.from);
  const kept = found.segments.flatMap(({ type, from_seq, to_seq }) => {
    if (type === "summary") {
      const tokens = tokensIn(from_seq, to_seq, true);
      return [{ fate: "summarised", from: from_seq, to: to_seq, tokens, why: "replaced by a summary" }];
    }
    return between(from_seq, to_seq, leftOut).map(([from, to]) => ({
      fate: "in",
      from,
      to,
      tokens: tokensIn(from, to, false),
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
