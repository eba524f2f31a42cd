"""Has the server translate groups of events into items, in a number of requests that does not grow with the chat.

In a group chat, messages that need translation alternate with the agent's own items. So one request translates a whole
span of events. Its items carry no seqs, but each user message becomes exactly one item, which shows where a group next
to that message begins or ends. Any other group gets a request of its own.
"""

from __future__ import annotations

from contextlib import suppress

from .._adapters import Chat
from .._adapters.events import text_of
from .._adapters.tool_parts import has_results
from .._http import Refused
from .._types import Json

Group = list[Json]

# Up to this many groups are read one by one, which downloads less than their whole span.
SEPARATE_READS_MAX = 3
# Notes and rewinds leave short gaps in a window's seqs. A longer gap is usually the old turns that the policy `last_n`
# omits without a marker, after the system prompt or a pinned message.
GAP_MAX = 50


async def translations(chat: Chat, events: list[Json], groups: list[Group]) -> dict[int, list[Json]]:
    """Returns the items of each of these groups of `events`, by the group's first seq."""
    found: dict[int, list[Json]] = {}
    for span in spans(events):
        inside = [group for group in groups if span[0]["seq"] <= group[0]["seq"] <= span[-1]["seq"]]
        if len(inside) > SEPARATE_READS_MAX:
            # The span may be too large for one response.
            with suppress(Refused):
                found |= split(span, await read(chat, span), inside)
    for group in groups:
        if group[0]["seq"] not in found:
            found[group[0]["seq"]] = await read(chat, group)
    return found


def spans(events: list[Json]) -> list[list[Json]]:
    """Splits a window at its summaries, markers and long gaps, which stand for events that must not be downloaded."""
    found: list[list[Json]] = [[]]
    for event in events:
        if "to_seq" in event or (found[-1] and event["seq"] - found[-1][-1]["seq"] > GAP_MAX):
            found.append([])
        if "to_seq" not in event:
            found[-1].append(event)
    return [span for span in found if span]


async def read(chat: Chat, events: list[Json]) -> list[Json]:
    query = {"format": "openai-responses", "from_seq": events[0]["seq"], "to_seq": events[-1]["seq"]}
    return list((await chat.read("transcript", **query))["request"]["input"])


def split(span: list[Json], items: list[Json], groups: list[Group]) -> dict[int, list[Json]]:
    """Returns the items of those groups whose boundaries are certain, by the group's first seq."""
    # The index of the first item that comes from this seq or a later one.
    starts: dict[int, int] = {}
    for event, at in user_positions(span, items):
        starts[event["seq"] + 1] = at + 1
        if not has_results(event):
            starts[event["seq"]] = at
    found = {}
    for group in groups:
        start, end = starts.get(group[0]["seq"]), starts.get(group[-1]["seq"] + 1)
        if start is not None and end is not None and start < end:
            found[group[0]["seq"]] = items[start:end]
    return found


def user_positions(events: list[Json], items: list[Json]) -> list[tuple[Json, int]]:
    """Pairs each user message with the index of its item. Returns `[]` if the translation has changed their number."""
    sent = [each for each in events if each["role"] == "user" and (text_of(each["parts"]) or not has_results(each))]
    positions = [at for at, item in enumerate(items) if item.get("role") == "user"]
    return list(zip(sent, positions, strict=True)) if len(sent) == len(positions) else []
