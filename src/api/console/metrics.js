// Reads the Prometheus text of /metrics, and computes rates and quantiles from successive samples.

/** A map from series (name and labels as written) to value. */
export function parse(text) {
  const series = new Map();
  for (const line of text.split("\n")) {
    const space = line.lastIndexOf(" ");
    if (line.startsWith("#") || space < 0) continue;
    series.set(line.slice(0, space), Number(line.slice(space + 1)));
  }
  return series;
}

/** The samples of the last minutes, oldest first. */
export class History {
  #samples = [];
  #keptMs;

  constructor(keptMs) {
    this.#keptMs = keptMs;
  }

  add(timeMs, series) {
    const last = this.#samples.at(-1);
    // The process was restarted, so its counters began again and older samples mean nothing.
    const started = "process_start_time_seconds";
    if (last && last.series.get(started) !== series.get(started)) this.#samples = [];
    this.#samples.push({ timeMs, series });
    while (this.#samples[0].timeMs < timeMs - this.#keptMs) this.#samples.shift();
  }

  get latest() {
    return this.#samples.at(-1)?.series;
  }

  /** The value of a gauge; `null` if there is none. */
  gauge(name) {
    return this.latest?.get(name) ?? null;
  }

  /** The rate per second over the last `spanMs`; `null` if there are not two samples. */
  rate(name, spanMs) {
    const span = this.#span(spanMs);
    return span && (difference(span, name) * 1000) / (span.to.timeMs - span.from.timeMs);
  }

  /**
   * Estimates the value below which a `share` of the observations in the last `spanMs` lie; `null` if there are none.
   * `isAbove` says that it lies above the histogram's highest bound, which is then the `value`.
   */
  quantile(name, share, spanMs) {
    const span = this.#span(spanMs);
    if (!span) return null;
    const prefix = `${name}_bucket{le="`;
    const buckets = [...span.to.series.keys()]
      .filter((key) => key.startsWith(prefix))
      .map((key) => ({ bound: bound(key.slice(prefix.length, -2)), count: difference(span, key) }))
      .sort((a, b) => a.bound - b.bound);
    const wanted = share * (buckets.at(-1)?.count ?? 0);
    if (wanted <= 0) return null;
    let below = { bound: 0, count: 0 };
    for (const bucket of buckets) {
      if (bucket.count >= wanted) {
        if (bucket.bound === Infinity) return { value: below.bound, isAbove: true };
        const part = (wanted - below.count) / (bucket.count - below.count);
        return { value: below.bound + (bucket.bound - below.bound) * part, isAbove: false };
      }
      below = bucket;
    }
    return null;
  }

  #span(spanMs) {
    const to = this.#samples.at(-1);
    const from = this.#samples.find((sample) => sample.timeMs >= to.timeMs - spanMs);
    return from && from !== to ? { from, to } : null;
  }
}

function bound(text) {
  return text === "+Inf" ? Infinity : Number(text);
}

function difference({ from, to }, name) {
  return (to.series.get(name) ?? 0) - (from.series.get(name) ?? 0);
}
