// Writes numbers, times and texts for people. A rounded figure begins with ≈, and a shortened text ends with ….

/** 12,345 */
export function count(value) {
  return value === null || value === undefined ? "–" : Number(value).toLocaleString("en");
}

/** With at most this many decimals: 7.5, or ≈7.5 if that is not the exact value. */
export function rounded(value, decimals) {
  const shown = Number(value.toFixed(decimals));
  // The last digits of a float are noise, as in 0.07 × 100.
  return (shown === Number(value.toPrecision(15)) ? "" : "≈") + count(shown);
}

/** A measurement in few characters: ≈0.42, 7.3, 128, ≈45.1k, 1.2M. */
export function short(value) {
  if (value === null || !Number.isFinite(value)) return "–";
  const [divided, suffix] = value >= 1e6 ? [value / 1e6, "M"] : value >= 1e4 ? [value / 1e3, "k"] : [value, ""];
  return rounded(divided, divided >= 100 ? 0 : divided >= 1 ? 1 : 2) + suffix;
}

/** Bytes with a binary unit. */
export function bytes(value) {
  if (value === null || !Number.isFinite(value)) return "–";
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const step = Math.min(units.length - 1, value >= 1 ? Math.floor(Math.log2(value) / 10) : 0);
  const divided = value / 1024 ** step;
  return `${rounded(divided, step === 0 || divided >= 100 ? 0 : 1)} ${units[step]}`;
}

const SECONDS_IN = [
  ["d", 86_400],
  ["h", 3_600],
  ["min", 60],
  ["s", 1],
];

/** A time that has passed: ≈4.2 s, 45 s, ≈12 min, ≈3 h, ≈5 d. */
export function elapsed(seconds) {
  if (seconds === null || seconds === undefined) return "–";
  const [unit, size] = SECONDS_IN.find(([, size]) => seconds >= 2 * size) ?? SECONDS_IN.at(-1);
  return `${rounded(seconds / size, seconds < 10 ? 1 : 0)} ${unit}`;
}

/** A time that somebody has set, in the largest unit that keeps it exact: 90 d, 60 h, 3,601 s. */
export function period(seconds) {
  const [unit, size] = SECONDS_IN.find(([, size]) => seconds % size === 0);
  return `${count(seconds / size)} ${unit}`;
}

/** The first `length` code units of a text, or one less if the last is half of a character. */
export function beginning(text, length) {
  return text.slice(0, text.codePointAt(length - 1) > 0xffff ? length - 1 : length);
}

/** A text, or its beginning with an ellipsis. */
export function shortened(text, lengthMax) {
  return text.length > lengthMax ? `${beginning(text, lengthMax)}…` : text;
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

const ISO_8601 = /^(\d{4}-\d\d-\d\d)(?:[t ](\d\d:\d\d)(:\d\d(?:[.,]\d+)?)?(?:([+-]\d\d):?(\d\d)?)?)?/i;
/** Larger Unix times are in milliseconds. */
const SECONDS_MAX = 1e11;

/** The fields of a message's `created_at`, or `null` if that is not a time. */
function ownTime({ created_at }) {
  const fromUnix = (number) => new Date(number > SECONDS_MAX ? +number : number * 1_000).toJSON();
  const text = isNumber(created_at) ? fromUnix(created_at) : created_at;
  const fields = typeof text === "string" && ISO_8601.exec(text);
  if (!fields) return null;
  const [, day, clock = "00:00", seconds = "", hours = "+00", minutes = "00"] = fields;
  return { day, clock, seconds: seconds.replace(",", "."), offset: `${hours}:${minutes}` };
}

/** The date that a message brought, or else the time at which it was stored. */
export function dateOf(message) {
  const own = ownTime(message);
  return (own && new Date(`${own.day}T${own.clock}${own.seconds}${own.offset}`).toJSON()) ?? message.inserted_at;
}

/** Returns the line that a model reads before a timed user message, or `null` for any other message. */
export function timeLine(message) {
  const own = message.metadata?.window?.timed === true && /^(user|human)$/i.test(message.role) && ownTime(message);
  if (!own) return null;
  const weekday = new Date(own.day).toLocaleDateString("en-GB", { weekday: "long", timeZone: "UTC" });
  return `[Sent ${weekday} ${own.day} ${own.clock} ${own.offset}]`;
}

/** 7, or 7–12 */
export function range(from, to) {
  return from === to ? `${count(from)}` : `${count(from)}–${count(to)}`;
}

/** A number with its noun in the singular or plural. */
export function plural(number, one, many = `${one}s`) {
  return `${count(number)} ${number === 1 ? one : many}`;
}
