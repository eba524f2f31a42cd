"""Compares the log with a history that the application keeps itself.

Such messages have neither stored IDs nor a `Mark`, so they are matched by content. Equal texts are matched in order.
"""

from __future__ import annotations

import itertools
from collections import Counter, defaultdict, deque

from .._adapters import Chat
from .._adapters import events as shared
from .._adapters.langchain_messages import FRAMEWORK
from .._adapters.stale import finished_turns
from .._types import Json
from ._events import ends_turn, finishes_turn, is_copy, is_tool_use, transcript


def content_of(event: Json) -> tuple[str, str]:
    """Returns a key that is equal for a stored event and for the application's copy, which may have only its text."""
    parts = event["parts"] if "parts" in event else event["content"]
    return event["role"], shared.text_of(parts) or shared.digest(parts)


async def removed_positions(chat: Chat, events: list[Json], log: list[Json]) -> set[int]:
    """Finds the messages of the history that were removed from the chat. Its last message counts as new.

    `log` is the whole log, read with `versions`.
    """
    surplus = Counter(map(content_of, events[:-1])) - Counter(map(content_of, transcript(log)))
    suspects = [event for event in log if content_of(event) in surplus and not event.get("erased")]
    if not any(event.get("taken_back") for event in suspects):
        return set()
    # The log marks rewound and removed events alike, but a history may return to a rewound branch.
    removals = [
        range(edit["from_seq"], edit["to_seq"] + 1)
        for edit in (await chat.read("edits"))["edits"]
        if edit["type"] in ("compaction", "removed") and "replacement" not in edit
    ]
    are_removed = defaultdict[tuple[str, str], deque[bool]](deque)
    for event in suspects:
        if not event.get("taken_back"):
            are_removed[content_of(event)].append(False)
        elif not is_copy(event) and any(event["seq"] in removal for removal in removals):
            are_removed[content_of(event)].append(True)
    return {at for at, event in enumerate(events[:-1]) if (fates := are_removed[content_of(event)]) and fates.popleft()}


def drops_turn(events: list[Json], log: list[Json], from_seq: int) -> bool:
    """Whether the history lacks a finished turn from this seq on.

    A turn counts as kept if the history has its user message or its reply, since a guard may have masked the other.
    """
    left = Counter(map(content_of, events))
    for asked, reply in finished_turns(log, finishes_turn):
        turn = Counter(map(content_of, (asked, reply)))
        if asked["seq"] >= from_seq and not turn & left:
            return True
        left.subtract(turn & left)
    return False


def with_tool_rounds(events: list[Json], log: list[Json]) -> list[Json]:
    """Returns the application's history, `events`, with the tool calls and results from `log` inserted into its turns.

    An application may keep only the texts of its history. Inserting the stored tool events lets a sync preserve them.
    """
    merged: list[Json] = []
    users = (at for at, event in enumerate(log) if event["role"] == "user")
    for event, following in itertools.zip_longest(events, events[1:]):
        merged.append(event)
        if event["role"] != "user" or (at := next(users, None)) is None or log[at]["parts"] != event["content"]:
            continue
        turn = list(itertools.takewhile(lambda stored: stored["role"] != "user", log[at + 1 :]))
        # Insert the turn's stored tool calls and results, unless the history contains its own. Also skip them if the
        # history ends here although the turn has finished: the application is then regenerating the reply.
        if not (is_tool_use(following) if following else any(map(ends_turn, turn))):
            rounds = (e for e in turn if FRAMEWORK in e["metadata"] and is_tool_use(e))
            merged += [{"role": e["role"], "content": e["parts"], "metadata": e["metadata"]} for e in rounds]
    return merged
