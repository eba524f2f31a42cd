// What the responding node is doing: numbers, each with a line of its last minutes.

import { h, say, svg } from "./dom.js";
import { bytes, count, elapsed, plural, short } from "./format.js";

/** Rates and quantiles are over this time. */
const SPAN_MS = 30_000;
/** Most points of a line. Every sample adds one. */
const POINTS_MAX = 90;

const rate = (name) => (history) => history.rate(name, SPAN_MS);
const gauge = (name) => (history) => history.gauge(name);
const per = (limit) => (history) => `of ${count(history.gauge(limit))} allowed`;

/** The tile of a histogram. `factor` converts its unit to milliseconds. */
function latency(title, name, factor = 1) {
  const quantile = (history, share) => history.quantile(name, share, SPAN_MS);
  // A histogram gives only estimates, however round they are.
  const write = ({ value, isAbove }) => short(value * factor).replace(/^≈?/, isAbove ? ">" : "≈");
  const others = (history) => {
    const [p50, p99] = [quantile(history, 0.5), quantile(history, 0.99)];
    const unbroken = (name, found) => [name, write(found), "ms"].join("\u00a0");
    return p50 === null ? "none in 30 s" : `${unbroken("p50", p50)}, ${unbroken("p99", p99)}`;
  };
  const p95 = (history) => quantile(history, 0.95);
  return [title, "ms", (history) => p95(history)?.value ?? null, (_, history) => write(p95(history)), others];
}

/** For each tile: name, unit, value, how the value is written, and a second line of text. */
const METRICS = [
  [
    "Appended",
    "events/s",
    rate("fastpaca_appended_events_total"),
    short,
    (history) => `${bytes(history.rate("fastpaca_appended_bytes_total", SPAN_MS))}/s of messages`,
  ],
  latency("Append p95", "fastpaca_append_latency_ms"),
  latency("Window p95", "fastpaca_window_latency_ms"),
  latency("Disk sync p95", "fastpaca_journal_fsync_seconds", 1000),
  [
    "Server errors",
    "/s",
    rate('fastpaca_http_requests_total{status="5xx"}'),
    short,
    (history) => `${short(history.rate('fastpaca_http_requests_total{status="4xx"}', SPAN_MS))}/s client errors`,
  ],
  [
    "Windows",
    "/s",
    rate("fastpaca_window_latency_ms_count"),
    short,
    (history) => `${short(history.rate("fastpaca_compaction_requests_total", SPAN_MS))}/s compactions`,
  ],
  [
    "Forwarded",
    "/s",
    rate("fastpaca_forwarded_requests_total"),
    short,
    (history) => `${short(history.rate("fastpaca_forward_failures_total", SPAN_MS))}/s without a response`,
  ],
  [
    "Requests in flight",
    "",
    gauge("fastpaca_http_requests_inflight"),
    short,
    (history) => plural(history.gauge("fastpaca_proposals_inflight"), "proposal") + " under way",
  ],
  ["Streams", "", gauge("fastpaca_streams"), short, per("fastpaca_stream_limit")],
  [
    "Open replies",
    "",
    gauge("fastpaca_replies_open"),
    short,
    (history) => `${short(history.rate("fastpaca_reply_chunks_written_total", SPAN_MS))} chunks/s`,
  ],
  ["Connections", "", gauge("fastpaca_connections"), short, per("fastpaca_connection_limit")],
  [
    "Memory",
    "",
    gauge("process_resident_memory_bytes"),
    bytes,
    (history) => `${short((history.rate("process_cpu_seconds_total", SPAN_MS) ?? NaN) * 100)} % of one core`,
  ],
  [
    "Disk free",
    "",
    gauge("fastpaca_disk_free_bytes"),
    bytes,
    (history) => plural(history.gauge("fastpaca_journal_segments"), "journal segment"),
  ],
  [
    "Archive backlog",
    "",
    gauge("fastpaca_raft_pending_flush_messages"),
    short,
    (history) => `for ${elapsed(history.gauge("fastpaca_archive_lag_seconds"))}`,
  ],
];

/** Returns the tiles, and a function that draws them from the history. */
export function rates() {
  const tiles = METRICS.map(tile);
  const element = h(
    "ul",
    { class: "tiles" },
    tiles.map(({ element }) => element),
  );
  return { element, draw: (history) => tiles.forEach(({ draw }) => draw(history)) };
}

function tile([name, unit, read, write, more]) {
  const value = h("strong", {}, "–");
  const note = h("span", { class: "muted" }, " ");
  const line = svg("polyline", { class: "line", "vector-effect": "non-scaling-stroke" });
  const chart = svg(
    "svg",
    { viewBox: `0 0 ${POINTS_MAX} 24`, preserveAspectRatio: "none", "aria-hidden": "true" },
    line,
  );
  const element = h(
    "li",
    {},
    h("span", { class: "name" }, name),
    h("span", { class: "value" }, value, " ", h("small", {}, unit)),
    chart,
    note,
  );
  const points = [];
  return {
    element,
    draw(history) {
      const now = read(history);
      say(value, now === null ? "–" : write(now, history));
      say(note, more(history));
      points.push(now ?? 0);
      if (points.length > POINTS_MAX) points.shift();
      const top = Math.max(...points, 1e-9);
      const from = POINTS_MAX - points.length;
      line.setAttribute(
        "points",
        points.map((point, at) => `${from + at},${(22.5 - (point / top) * 21).toFixed(1)}`).join(" "),
      );
    },
  };
}
