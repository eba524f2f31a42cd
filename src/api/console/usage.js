// Reads the tokens and the duration of a reply from what is stored with it. Clients may store any JSON there.

import { count, dateOf, elapsed } from "./format.js";
import { stepsOf } from "./steps.js";

// The providers' and frameworks' names for each figure. `Usage::counts` in `formats/reply/report.rs` has the rules.
const INPUTS = ["prompt_tokens", "input_tokens", "inputTokens.total", "promptTokenCount", "total_input_tokens"];
/** Anthropic and Bedrock report the cache apart from the other input. */
const MORE_INPUTS = ["cache_read_input_tokens", "cache_creation_input_tokens", "cacheWriteInputTokens"];
const OUTPUTS = ["output_tokens", "completion_tokens", "outputTokens.total"];
const GEMINI_OUTPUTS = ["candidatesTokenCount", "thoughtsTokenCount", "total_output_tokens", "total_thought_tokens"];
const CACHED = [
  "cache_read_tokens",
  "cache_read_input_tokens",
  "prompt_tokens_details.cached_tokens",
  "input_tokens_details.cached_tokens",
  "inputTokenDetails.cacheReadTokens",
  "inputTokens.cacheRead",
  "input_token_details.cache_read",
  "cachedContentTokenCount",
  "total_cached_tokens",
  "prompt_cache_hit_tokens",
  "cached_tokens",
];
/** Messages that were stored closer together than this had no model call between them. */
const CALL_MS_MIN = 100;

/** Such as `2,000 tokens in (1,920 cached), 85 out`, or `null` if no figure is stored. */
export function tokensOf(reply) {
  const { input, cached, output } = reported(reply) ?? billed(reply);
  const figures = [
    input > 0 && `${count(input)} tokens in${cached > 0 ? ` (${count(cached)} cached)` : ""}`,
    output > 0 && `${count(output)}${input > 0 ? "" : " tokens"} out`,
  ];
  return figures.filter(Boolean).join(", ") || null;
}

/**
 * Such as `≈4.2 s after #7`. A reply is stored when it ends, so the time since the message that it follows is its
 * duration. Returns `null` for a regenerated, copied or imported reply, whose start is not stored.
 */
export function durationOf(reply, previous) {
  if (previous?.seq !== reply.seq - 1 || ["assistant", "model"].includes(previous.role)) return null;
  if (reply.copy_of || dateOf(reply) !== reply.inserted_at) return null;
  const ms = new Date(reply.inserted_at) - new Date(previous.inserted_at);
  if (!(ms >= CALL_MS_MIN)) return null;
  return `${elapsed(ms / 1_000)} after #${count(previous.seq)}`;
}

/** The provider's usage, wherever a streamed reply, an application or an adapter keeps it. */
function reported({ metadata, usage: own }) {
  const usage =
    metadata?.reply?.usage ??
    metadata?.usage ??
    own ??
    metadata?.langchain?.original?.data?.usage_metadata ??
    metadata?.pydantic_ai?.original?.usage;
  const known = (paths) => paths.map((path) => figure(usage, path)).filter(Number.isFinite);
  const [prompt] = known(["prompt_tokens"]);
  const input = prompt ?? sum([known(INPUTS)[0] ?? 0, ...known(MORE_INPUTS)]);
  const output = known(OUTPUTS)[0] ?? sum(known(GEMINI_OUTPUTS));
  return input + output > 0 ? { input, cached: known(CACHED)[0], output } : undefined;
}

/** The input that an adapter has recorded. A reply of several steps has a sum only if each step has its own figure. */
function billed(reply) {
  const { count: steps, entries } = stepsOf(reply);
  if (steps === 1) {
    const window = reply.metadata?.window;
    return { input: figure(window, "billed_tokens"), cached: figure(window, "cached_tokens") };
  }
  const total = (name) => (entries.every((entry) => entry[name] !== null) ? sum(entries.map((it) => it[name])) : 0);
  return entries.length === steps ? { input: total("billed"), cached: total("cached") } : {};
}

/** The number at a path such as `details.cached_tokens`, in snake case or camel case. */
function figure(object, path) {
  const plain = (name) => name.replaceAll("_", "").toLowerCase();
  const step = (value, name) => Object.entries(Object(value)).find(([key]) => plain(key) === plain(name))?.[1];
  const found = path.split(".").reduce(step, object);
  return Number.isFinite(found) ? found : undefined;
}

function sum(figures) {
  return figures.reduce((all, each) => all + each, 0);
}
