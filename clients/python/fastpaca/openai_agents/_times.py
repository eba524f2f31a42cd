"""Adds the times of user messages to the input of a model call of the OpenAI Agents SDK.

Each time comes from the message's event. But a user's item has no ID, and two messages can have the same text. So the
events are found by aligning the whole input with the stored items, as in a diff.
"""

from __future__ import annotations

from collections.abc import Iterable
from difflib import SequenceMatcher

from .._adapters.times import time_line, with_line
from .._types import Json
from ._items import Found, fingerprint, is_user


def with_times(items: list[Json], sources: Found) -> list[Json]:
    """Returns the items with a `[Sent ...]` line at the start of each user message that is marked as `timed`."""
    lines = [time_line(event) for event, _ in sources]
    if not any(lines):
        return items
    timed = list(items)
    for source, at in aligned([item for _, item in sources], items):
        if (line := lines[source]) and is_user(items[at]):
            timed[at] = items[at] | {"content": with_line(line, items[at]["content"], "input_text")}
    return timed


def aligned(old: list[Json], new: list[Json]) -> Iterable[tuple[int, int]]:
    """Returns an index into `old` and an index into `new` for each item that a filter has kept or changed in place.

    The indexes may be negative, counting from the end.
    """
    if old == new[: len(old)]:
        return enumerate(range(len(old)))
    # Filters usually keep the newest items, so the lists are compared from their ends.
    old_keys = list(map(fingerprint, reversed(old)))
    new_keys = list(map(fingerprint, reversed(new)))
    pairs = []
    for _, old_start, old_end, new_start, new_end in SequenceMatcher(None, old_keys, new_keys, False).get_opcodes():
        if old_end - old_start == new_end - new_start:
            pairs += [(-1 - old_start - step, -1 - new_start - step) for step in range(old_end - old_start)]
    return pairs
