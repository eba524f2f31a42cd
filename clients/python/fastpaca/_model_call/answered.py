"""Stores a model's response only while the message that it answers is in the transcript.

The append has the request's version as `if_transcript`, so it usually takes one request. That condition also fails
after harmless changes, such as a new message or the removal of an older one. The append is then repeated.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import TYPE_CHECKING, Protocol

from .._http import ATTEMPTS_MAX, Http, Refused, path
from .._http.errors import is_outdated
from .._types import EventsQuery, Json

if TYPE_CHECKING:
    from typing_extensions import Unpack


class Log(Protocol):
    """The members of a conversation's handle that this module uses."""

    id: str
    _http: Http

    def events(self, /, from_seq: int, **query: Unpack[EventsQuery]) -> AsyncIterator[Json]: ...


async def append_answer(chat: Log, read_at: int, append: Callable[[int | None], Awaitable[object]]) -> None:
    """Calls `append` with its `if_transcript`. Raises `moved_on` if the last message at `read_at` is gone."""
    version = read_at
    for _ in range(ATTEMPTS_MAX):
        try:
            await append(version)
            return
        except Refused as rejection:
            if not is_outdated(rejection):
                raise
            if rejection.body["rewritten"] and not await is_in_transcript(chat, await last_seq(chat, read_at)):
                raise
            version = rejection.body["current_version"]
    # Other writers keep coming first, which must not cost the response.
    await append(None)


async def last_seq(chat: Log, version: int) -> int:
    window = await chat._http.json("GET", path(chat.id, "window"), at_version=version)
    # The request may have had a larger budget than this window.
    required = [window["over_budget"]] if "over_budget" in window else []
    return max((message["seq"] for message in window["messages"] + required), default=1)


async def is_in_transcript(chat: Log, seq: int) -> bool:
    """Whether the transcript has this event or a copy of it, which an edit of an older message makes."""
    events = [event async for event in chat.events(seq, versions=True, media="link")]
    originals = [event.get("copy_of", event["seq"]) for event in events]
    kept = {original for original, event in zip(originals, events, strict=True) if not event.get("taken_back")}
    return not events or originals[0] in kept
