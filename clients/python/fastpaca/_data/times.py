"""The option `time_zone`: dates user messages, so that the model knows when each one was sent.

A *timed* message has a `created_at` with the user's UTC offset, and the flag `metadata.window.timed`. The model reads
a line such as `[Sent Friday 2027-03-26 10:00 +01:00]` before the message. That line is never stored. The server writes
it into requests, and adapters write it into their framework's messages, so both must use the same wording.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime, timedelta, timezone, tzinfo
from zoneinfo import ZoneInfo

from .._types import Json
from .messages import has_result, has_user_role, with_metadata

# The English names of the weekdays. `strftime` is avoided, because it would use the language of the process's locale.
WEEKDAYS = ("Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday")
LINE = re.compile(r"\[Sent \w+day \d{4}-\d\d-\d\d ")
# Matches the ISO 8601 dates that the server accepts. Python 3.10's `fromisoformat` parses only a few of these forms.
ISO_DATE = re.compile(
    r"""(?P<year>\d{4}) -? (?P<month>\d\d) -? (?P<day>\d\d)
    ( [T ] (?P<hour>\d\d) (:? (?P<minute>\d\d) (:? (?P<second>\d\d ([.,]\d+)?))? [\d:.,]*)?
      ( Z | (?P<sign>[+-]) (?P<offset_hours>\d\d) (:? (?P<offset_minutes>\d\d) [\d:]*)? )?
    )?
    ( \[ .* \] )?""",
    re.VERBOSE | re.IGNORECASE,
)
EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)
# A Unix time above this value is read as milliseconds, as on the server.
UNIX_SECONDS_MAX = 10**11


def zone_of(time_zone: str | tzinfo | None, warn_once: Callable[[str, str], None]) -> tzinfo | None:
    """Returns the zone that the option `time_zone` names, or UTC if the name is unknown. Returns `None` for `None`.

    The name usually comes from a browser, whose user could do nothing about an error.
    """
    if time_zone is None or isinstance(time_zone, tzinfo):
        return time_zone
    try:
        return ZoneInfo(time_zone)
    except Exception:  # `ZoneInfo` treats the name as a path, and passes on the errors of files and imports.
        advice = "Pass an IANA name such as 'Europe/Berlin'. Further unknown zones are not reported."
        warn_once("time_zone", f"The time_zone {time_zone!r:.80} is unknown, so UTC is used. {advice}")
        return timezone.utc


def timed(message: Json, zone: tzinfo | None) -> Json:
    """Returns a copy of a user message with `created_at` set to now, and with the flag `metadata.window.timed`.

    A message that has a date keeps that moment, and a message that has the flag keeps its value. Messages of other
    roles are returned unchanged, as are all messages if `zone` is `None`.
    """
    if zone is None or not is_from_user(message):
        return message
    window = (message.get("metadata") or {}).get("window") or {}
    if not isinstance(window, dict):
        raise ValueError("time_zone stores a flag in a message's `metadata.window`, so rename your own key `window`")
    date = message.get("created_at")
    if date is None:
        date = datetime.now(zone).replace(microsecond=0)
    if isinstance(date, datetime):
        date = date.astimezone(zone).isoformat()
    elif "timed" not in window:
        date = as_local(date, zone)
    return with_metadata(message, window={"timed": True, **window}) | {"created_at": date}


def as_local(date: object, zone: tzinfo) -> object:
    """Converts a `created_at` in UTC to the user's zone.

    Any other value is returned unchanged. Another offset already tells the sender's local time, and a day without a
    time must not become the previous day.
    """
    is_day = isinstance(date, str) and (found := ISO_DATE.fullmatch(date)) and not found["hour"]
    with suppress(ValueError, OverflowError):
        if not (is_day or (moment := parse_date(date)).utcoffset()):
            return moment.astimezone(zone).isoformat()
    return date


def is_from_user(message: Json) -> bool:
    """Whether the user wrote a message. That excludes tool results, which have the role `user` in several formats."""
    return has_user_role(message) and not has_result(message)


def line_of(event: Json) -> str | None:
    """Returns the `[Sent ...]` line that tells the model when a stored user message was sent.

    Returns `None` unless the message has a valid date and the flag `metadata.window.timed`.
    """
    window = (event.get("metadata") or {}).get("window")
    is_timed = isinstance(window, dict) and window.get("timed") is True
    if not is_timed or event.get("role") != "user":
        return None
    try:
        date = parse_date(event.get("created_at"))
    except (ValueError, OverflowError):
        return None
    offset = f"{date:%z}"
    return f"[Sent {WEEKDAYS[date.weekday()]} {date.date()} {date:%H:%M} {offset[:3]}:{offset[3:]}]"


def parse_date(value: object) -> datetime:
    """Reads a `created_at`, and keeps its offset. A date without an offset is in UTC."""
    if isinstance(value, int | float) and not isinstance(value, bool):
        return EPOCH + timedelta(seconds=value / 1000 if value > UNIX_SECONDS_MAX else value)
    if not isinstance(value, str) or value.isdigit() or not (found := ISO_DATE.fullmatch(value)):
        raise ValueError(f"{value!r:.80} is not a date")
    fields = found.groupdict(default="0")
    offset = timedelta(hours=int(fields["offset_hours"]), minutes=int(fields["offset_minutes"]))
    year, month, day, hour, minute = (int(fields[name]) for name in ("year", "month", "day", "hour", "minute"))
    date = datetime(year, month, day, hour, minute, tzinfo=timezone(-offset if fields["sign"] == "-" else offset))
    # Keep a leap second, or a fraction that would be rounded up, within its minute.
    return date + timedelta(seconds=min(float(fields["second"].replace(",", ".")), 59.999999))
