// Timestamps user messages in their sender's time zone. In model requests, the server adds a line to each such message
// that states when it was sent.

import { hasResult, hasUserRole } from "./metadata.js";

/**
 * Caches a date formatter for each lower-case time zone name, because formatters are slow to create. The cache needs no
 * limit, since there are only about 600 zones.
 */
const formatters = new Map<string, Intl.DateTimeFormat>();

/** Matches an ISO 8601 date and time in UTC. A time without an offset is in UTC too. */
const IN_UTC = /^(\d{4})-?(\d\d)-?(\d\d)[T ](\d\d)(?::?(\d\d)(?::?(\d\d)(?:[.,](\d+))?)?)?(?:Z|[+-]00(?::?00)?)?$/i;
/** A Unix time above this value is read as milliseconds, as on the server. */
const UNIX_SECONDS_MAX = 1e11;

/**
 * Returns the option `time_zone`, or UTC if the runtime does not know that zone. The value usually comes from a browser,
 * whose user could do nothing about an error.
 */
export function knownZone(zone: unknown, log: { warnOnce(message: string, topic: string): void }): string | undefined {
  if (zone == null) return undefined;
  if (typeof zone === "string" && isKnown(zone)) return zone;
  const name = typeof zone === "string" ? JSON.stringify(zone.slice(0, 80)) : `of the type ${typeof zone}`;
  const advice = 'Pass an IANA name such as "Europe/Berlin". Further unknown zones are not reported.';
  log.warnOnce(`the time_zone ${name} is unknown, so UTC is used. ${advice}`, "time_zone");
  return "UTC";
}

function isKnown(zone: string): boolean {
  try {
    formatterFor(zone);
    return true;
  } catch {
    return false;
  }
}

/**
 * Returns a copy of a user message with the timestamp `created_at`, and the flag `metadata.window.timed`, which shows
 * the timestamp to the model. A message that has a date keeps that moment, and a message that has the flag keeps its
 * value. Returns the message unchanged if it is not from a user, or if no zone is given.
 */
export function timed<Message>(message: Message, zone: string | null | undefined): Message {
  if (zone == null || !isFromUser(message)) return message;
  const { created_at, metadata } = Object(message);
  const now = new Date(new Date().setUTCMilliseconds(0));
  const own = metadata?.window?.timed === undefined ? utcMoment(created_at) : undefined;
  return {
    ...message,
    created_at: own ? dateIn(zone, own) : (created_at ?? dateIn(zone, now)),
    metadata: { ...metadata, window: { timed: true, ...metadata?.window } },
  };
}

/**
 * Reads a `created_at` that is in UTC, and so has to be converted to the user's zone. Returns `undefined` for any other
 * value. Another offset already tells the sender's local time, and a day without a time must not become the previous day.
 */
function utcMoment(date: unknown): Date | undefined {
  let ms = NaN;
  const fields = typeof date === "string" && IN_UTC.exec(date);
  if (fields) {
    const [, year, month, day, hour, minute = "00", second = "00", fraction = "0"] = fields;
    ms = Date.parse(`${year}-${month}-${day}T${hour}:${minute}:${second}.${fraction}Z`);
  }
  if (typeof date === "number") ms = date > UNIX_SECONDS_MAX ? date : 1000 * date;
  if (date instanceof Date) ms = date.getTime();
  const moment = new Date(ms);
  // Leave out invalid dates, and those whose year might not have four digits in the user's zone.
  return moment.getUTCFullYear() > 0 && moment.getUTCFullYear() < 9999 ? moment : undefined;
}

/** Formats a date as local time in a time zone, with its UTC offset, such as `2027-03-26T10:00:00+01:00`. */
function dateIn(zone: string, date: Date): string {
  // Parse the zone's UTC offset. Default to +00:00, because some runtimes format a zero offset as just "GMT".
  const [, sign = "+", hours = "00", minutes = "00"] =
    /GMT([+-])(\d+):(\d+)/.exec(formatterFor(zone).format(date)) ?? [];
  const offsetMinutes = (sign === "-" ? -1 : 1) * (60 * Number(hours) + Number(minutes));
  const wallClock = new Date(date.getTime() + 60_000 * offsetMinutes).toISOString().replace(/(\.000)?Z$/, "");
  return `${wallClock}${sign}${hours}:${minutes}`;
}

/** Whether the user wrote a message. Excludes tool results, which have the role `user` in several formats. */
function isFromUser(message: unknown): boolean {
  const fields = Object(message);
  return hasUserRole(fields) && !hasResult(fields);
}

function formatterFor(zone: string): Intl.DateTimeFormat {
  const name = zone.toLowerCase();
  const formatter =
    formatters.get(name) ?? new Intl.DateTimeFormat("en-US", { timeZone: zone, timeZoneName: "longOffset" });
  formatters.set(name, formatter);
  return formatter;
}
