// Timestamps user messages in their sender's time zone. In model requests, the server adds a line to each such message
// that states when it was sent.

import { hasResult } from "./metadata.js";

/**
 * Caches a date formatter for each lower-case time zone name, because formatters are slow to create. The cache needs no
 * limit, since there are only about 600 zones.
 */
const formatters = new Map<string, Intl.DateTimeFormat>();

/** Throws a `TypeError` if a zone is given and the runtime does not know it. */
export function checkTimeZone(zone: string | null | undefined): void {
  if (zone != null) formatterFor(zone);
}

/**
 * Returns a copy of a user message with the timestamp `created_at`, and the flag `metadata.window.timed`, which shows
 * the timestamp to the model. Keeps either field if it is already set. Returns the message unchanged if it is not from
 * a user, or if no zone is given.
 */
export function timed<Message>(message: Message, zone: string | null | undefined, now = new Date()): Message {
  if (zone == null || !isFromUser(message)) return message;
  const { created_at, metadata } = Object(message);
  return {
    ...message,
    created_at: created_at ?? dateIn(zone, now),
    metadata: { ...metadata, window: { timed: true, ...metadata?.window } },
  };
}

/** Formats a date as local time in a time zone, with its UTC offset, such as `2027-03-26T10:00:00+01:00`. */
export function dateIn(zone: string, now = new Date()): string {
  // Parse the zone's UTC offset. Default to +00:00, because some runtimes format a zero offset as just "GMT".
  const [, sign = "+", hours = "00", minutes = "00"] =
    /GMT([+-])(\d+):(\d+)/.exec(formatterFor(zone).format(now)) ?? [];
  const offsetMinutes = (sign === "-" ? -1 : 1) * (60 * Number(hours) + Number(minutes));
  const wallClock = new Date(now.getTime() + 60_000 * offsetMinutes).toISOString().slice(0, 19);
  return `${wallClock}${sign}${hours}:${minutes}`;
}

/**
 * Whether the user wrote a message. Excludes tool results, which have the role `user` in several formats. Includes
 * messages with `parts` and no role, because Gemini's user messages may omit the role.
 */
function isFromUser(message: unknown): boolean {
  const fields = Object(message);
  const hasUserRole = fields.role ? /^(user|human)$/i.test(fields.role) : "parts" in fields;
  return hasUserRole && !hasResult(fields);
}

function formatterFor(zone: string): Intl.DateTimeFormat {
  const name = String(zone).toLowerCase();
  let formatter = formatters.get(name);
  if (formatter) return formatter;
  try {
    formatter = new Intl.DateTimeFormat("en-US", { timeZone: zone, timeZoneName: "longOffset" });
  } catch {
    throw new TypeError(`unknown time_zone "${String(zone).slice(0, 80)}": use an IANA name such as "Europe/Berlin"`);
  }
  formatters.set(name, formatter);
  return formatter;
}
