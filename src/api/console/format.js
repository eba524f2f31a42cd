// Writes numbers and times for people.

/** 12,345 */
export function count(value) {
  return value === null || value === undefined ? "–" : Number(value).toLocaleString("en");
}

/** A number with at most four characters and a suffix: 0.42, 7.3, 128, 4.5k, 1.2M. */
export function short(value) {
  if (value === null || !Number.isFinite(value)) return "–";
  if (Number.isInteger(value) && value < 1e4) return String(value);
  const [divided, suffix] = value >= 1e6 ? [value / 1e6, "M"] : value >= 1e4 ? [value / 1e3, "k"] : [value, ""];
  const digits = divided === 0 || divided >= 100 ? 0 : divided >= 1 ? 1 : 2;
  return divided.toFixed(digits) + suffix;
}

/** Bytes with a binary unit. */
export function bytes(value) {
  if (value === null || !Number.isFinite(value)) return "–";
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const step = Math.min(units.length - 1, value > 0 ? Math.floor(Math.log2(value) / 10) : 0);
  const divided = value / 1024 ** step;
  return `${divided.toFixed(step === 0 || divided >= 100 ? 0 : 1)} ${units[step]}`;
}

/** 45 s, 12 min, 3 h, 5 d */
export function seconds(value) {
  if (value === null || value === undefined) return "–";
  if (value < 120) return `${Math.round(value)} s`;
  if (value < 7200) return `${Math.round(value / 60)} min`;
  if (value < 172800) return `${Math.round(value / 3600)} h`;
  return `${Math.round(value / 86400)} d`;
}

/** The local time of an RFC 3339 timestamp, without the date if it is today. */
export function time(stamp) {
  const date = new Date(stamp);
  if (Number.isNaN(date.getTime())) return String(stamp);
  const clock = date.toLocaleTimeString("en-GB");
  return date.toDateString() === new Date().toDateString() ? clock : `${date.toLocaleDateString("en-CA")} ${clock}`;
}

/** A number with very many digits arrives as an object. */
function isNumber(value) {
  return Object(value) instanceof Number;
}

const RFC_3339 = /^\d{4}-\d\d-\d\d[t ]\d\d:\d\d:\d\d(\.\d+)?(z|[+-]\d\d:\d\d)$/i;

/** The date that a message brought, or else the time at which it was stored. */
export function dateOf({ created_at, inserted_at }) {
  const ms = isNumber(created_at) ? created_at * 1_000 : NaN;
  const own = new Date(RFC_3339.test(created_at) ? created_at : ms);
  return Math.abs(own.getUTCFullYear()) <= 9_999 ? own.toISOString() : inserted_at;
}

const ISO_8601 = /^(\d{4}-\d\d-\d\d)(?:[t ](\d\d:\d\d)[:.,\d]*(?:([+-]\d\d):?(\d\d)?)?)?/i;
/** Larger Unix times are in milliseconds. */
const SECONDS_MAX = 1e11;

/** Returns the line that a model reads before a timed user message, or `null` for any other message. */
export function timeLine({ role, metadata, created_at }) {
  if (metadata?.window?.timed !== true || !/^(user|human)$/i.test(role)) return null;
  const fromUnix = (number) => new Date(number > SECONDS_MAX ? number : number * 1_000).toJSON();
  const fields = ISO_8601.exec(isNumber(created_at) ? fromUnix(created_at) : created_at);
  if (fields === null) return null;
  const [, day, clock = "00:00", hours = "+00", minutes = "00"] = fields;
  const weekday = new Date(day).toLocaleDateString("en-GB", { weekday: "long", timeZone: "UTC" });
  return `[Sent ${weekday} ${day} ${clock} ${hours}:${minutes}]`;
}

/** 7, or 7–12 */
export function range(from, to) {
  return from === to ? `${count(from)}` : `${count(from)}–${count(to)}`;
}

/** A number with its noun in the singular or plural. */
export function plural(number, one, many = `${one}s`) {
  return `${count(number)} ${number === 1 ? one : many}`;
}
