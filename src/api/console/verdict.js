// Decides whether a word was in the request of one model call. `yes` and `no` are certain, and all else is `perhaps`.
// It uses no DOM, so that tests can compare it with the requests that a model has received.

import { blocksOf, hasExcerpts } from "./parts.js";
import { stepsOf } from "./steps.js";

const VERDICTS = ["yes", "perhaps", "no"];

/**
 * `sent` describes the first step of `reply`, or with `isLast` its last. `log` has the `events` before the reply, and
 * says whether they are all. A message is a hit if each of the `terms` accepts one of its texts in `test`. Each hit has a
 * `verdict` and its `cause`, which are those of its least certain `term`. `gap` names what keeps a `no` from being certain.
 */
export function findWord({ sent, reply, isLast, log }, ...terms) {
  const steps = stepsOf(reply);
  // Only this adapter applies `toModelOutput`, and the record names the tools of the last step.
  const converted = sent.format !== "ai-sdk" ? [] : isLast || steps.count === 1 ? steps.converted : undefined;
  const best = (seq, texts, judge) => {
    const bestOf = (term) =>
      texts
        .filter(({ text }) => term.test(text))
        .map((hit) => ({ seq, term, text: hit.text, ...withDoubts(judge(hit), hit, sent, converted, term) }))
        .sort(byVerdict)[0];
    const hits = terms.map(bestOf);
    return hits.includes(undefined) ? [] : hits.sort(byVerdict).slice(-1);
  };
  const events = new Map([...log.events, ...sent.events].map((event) => [event.seq, event]));
  const hits = [
    ...sent.summaries
      .flatMap((summary) => summary.messages)
      .flatMap((message) =>
        best(message.seq, textsOf(message), () => ({ verdict: "yes", cause: "summary", to_seq: message.to_seq })),
      ),
    ...[...events.values()].flatMap((event) => {
      const texts = textsOf(event);
      return best(event.seq, texts, (hit) => judgeEvent(sent, event.seq, hit, texts));
    }),
    ...(isLast ? best(reply.seq, earlierSteps(reply, steps.count), (hit) => judgeStep(steps, hit)) : []),
  ].sort(byVerdict);
  const verdict = hits[0]?.verdict ?? "none";
  if (verdict !== "yes" && mayHaveHadExcerpts({ sent, reply, isLast, log }))
    return { verdict: "perhaps", hits, gap: "excerpts" };
  const gap = verdict === "no" ? gapIn(sent, log) : undefined;
  return { verdict: gap ? "perhaps" : verdict, hits, gap };
}

export function rangeOf(sent, seq) {
  return sent.ranges.find((each) => each.from_seq <= seq && seq <= each.to_seq);
}

function byVerdict(a, b) {
  return VERDICTS.indexOf(a.verdict) - VERDICTS.indexOf(b.verdict);
}

/** The searchable texts of a message. Those within a tool result have the kind `result`, unless they are files or excerpts. */
function textsOf({ role, parts }) {
  const read = ({ kind, text, name, input, blocks, outcome }) => {
    // A model gets no preliminary output, and not always the reason for a denial.
    const within = { kind: ["preliminary", "denied"].includes(outcome) ? "other" : kind, failed: outcome === "failed" };
    if (kind === "result")
      return blocks
        .flatMap(read)
        .map((inner) => (["file", "excerpts"].includes(inner.kind) ? inner : { ...inner, ...within }));
    return kind === "image" ? [] : [{ kind, text: text ?? `${name} ${input}` }];
  };
  const all = parts.flatMap((part) => {
    const blocks = blocksOf({ role, parts: [part] });
    const tool = part.toolName ?? blocks[0]?.name;
    const modelOutput = part.toolMetadata?.modelOutput;
    const texts = blocks.flatMap(read);
    if (typeof part.approval?.reason === "string") texts.push({ kind: "other", text: part.approval.reason });
    if (typeof modelOutput !== "string") return texts.map((text) => ({ ...text, tool }));
    const forModel = { kind: "result", text: modelOutput, isForModel: true };
    return [...texts, forModel].map((text) => ({ ...text, tool, modelOutput }));
  });
  const said = all.filter(({ kind }) => kind === "text");
  // Claude begins a new part at each citation, in mid-sentence.
  const joined = said.length > 1 ? [{ kind: "text", text: said.map(({ text }) => text).join("") }] : [];
  return [...all, ...joined, ...all.flatMap(unescaped)];
}

/** The arguments and results of tools are often JSON, in which `São` may be `S\u00e3o`. */
function unescaped(each) {
  if (each.kind === "text") return [];
  const text = each.text.replace(/\\(u[\da-fA-F]{4}|["\\/bfnrt])/g, (escape) => JSON.parse(`"${escape}"`));
  return text === each.text ? [] : [{ ...each, text }];
}

/** The texts of a reply that preceded its last model call, each with the number of its step. */
function earlierSteps({ role, parts }, count) {
  let step = 0;
  return parts.flatMap((part) => {
    if (part.type === "step-start") step++;
    if (step === count && part.type !== "steering-message") return [];
    return textsOf({ role, parts: [part] }).map((text) => ({ ...text, step }));
  });
}

function judgeStep({ count, wholeSteps }, { step, failed }) {
  if (step < count - wholeSteps) return { verdict: "perhaps", cause: "cut_step", step };
  // The page may get another text for an error than the model.
  return failed ? { verdict: "perhaps", cause: "error_text" } : { verdict: "yes", cause: "step", step };
}

/** The receipt does not say which parts of an event were reduced. */
function judgeEvent(sent, seq, { kind, text }, texts) {
  const range = rangeOf(sent, seq);
  if (range.state === "left_out") return { verdict: "no", cause: "left_out" };
  if (range.state === "summarised")
    return { verdict: isSummaryRead(sent, seq) ? "no" : "perhaps", cause: "summarised" };
  if (range.state === "unknown") return { verdict: "perhaps", cause: "unknown" };
  const affects = {
    // The AI SDK has a call and its result in one part, which is cleared as a whole.
    results_cleared: kind === "result" || kind === "call",
    parts_skipped: kind !== "text" || text.includes("</think>") || texts.every((other) => other.kind === "text"),
    files_replaced: kind === "file",
    rewritten: (kind !== "text" && kind !== "file") || text.includes("</think>"),
  };
  return range.reasons.some((reason) => affects[reason] ?? true)
    ? { verdict: "perhaps", cause: "reduced" }
    : { verdict: "yes", cause: "sent" };
}

/** What was sent may still have lacked the text, through what happens after the server. */
function withDoubts(judged, { kind, tool, failed, modelOutput, isForModel }, sent, converted, term) {
  if (judged.verdict !== "yes") return judged;
  const doubt = (cause) => ({ verdict: "perhaps", cause });
  if (kind === "file") return doubt("file_name");
  if (kind === "excerpts") return doubt("reference");
  if (kind === "other" || (kind === "reasoning" && sent.format === "ai-sdk")) return doubt("optional_part");
  if (kind !== "result" || failed) return judged;
  const isConverted = converted?.includes(tool);
  // Unless the tools are recorded, both the output and its conversion must have the word.
  if (isForModel) return isConverted ? judged : doubt("converted");
  if (isConverted === false || (modelOutput !== undefined && term.test(modelOutput))) return judged;
  return doubt(isConverted && modelOutput !== undefined ? "hidden" : "converted");
}

function isSummaryRead(sent, seq) {
  return sent.summaries.some((each) => each.from_seq <= seq && seq <= each.to_seq && !each.redacted);
}

/** Excerpts of other chats are stored nowhere, so they may have had any word. */
function mayHaveHadExcerpts({ sent, reply, isLast, log }) {
  const unknown = log.events.filter(({ seq }) => rangeOf(sent, seq)?.state === "unknown");
  // Unless the last step is recorded, the answer for the first is the only one.
  const own = isLast || !stepsOf(reply).hasLast ? [reply] : [];
  return sent.excerpts?.length > 0 || [...unknown, ...own].some(hasExcerpts);
}

/** Something that the model may have received, and that the search cannot read. */
function gapIn(sent, log) {
  const isUnread = ({ state, from_seq, to_seq }) =>
    state === "summarised" && !(isSummaryRead(sent, from_seq) && isSummaryRead(sent, to_seq));
  if (sent.ranges.some(isUnread)) return "summary";
  if (sent.events.some((event) => event.erased === true)) return "redacted";
  return !log.isWhole && sent.ranges.some(({ state }) => state === "unknown") ? "unread" : undefined;
}
