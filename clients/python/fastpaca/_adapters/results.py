"""Stores a tool's result only while the message with its call is in the transcript.

A tool can outlast its turn. Meanwhile the user may stop the reply and write again, rewind the call, or erase the
conversation and create another one with the same ID. The run may not know of that yet, so every result is appended with
`if_version`. Only a conflict makes the run read the log.
"""

from __future__ import annotations

import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from concurrent.futures import Future
from contextlib import aclosing, asynccontextmanager
from itertools import dropwhile

from .._http import Refused, log
from .._types import Appended, Json
from .chat import Chat
from .tool_parts import parts_of

# Appends events at a version of the conversation.
Append = Callable[[Sequence[Json], int], Awaitable[Appended]]


class StoredCalls:
    """The position of a model response's tool calls in the log. Appends the results of these calls.

    The transcript contained the calls at `version`, and no event after `last_seq` belongs to the response.
    """

    def __init__(self, version: int, last_seq: int) -> None:
        self._version = version
        self._last_seq = last_seq
        # The IDs of later turns' calls that have no result at `_version`.
        self._newer_ids: set[str] = set()
        self._last_write: Future[None] | None = None
        self._mutex = threading.Lock()

    @classmethod
    async def find(cls, chat: Chat, results: Sequence[Json]) -> StoredCalls:
        """Finds the calls of these results by ID, if the run has not seen them stored. Raises if they are gone."""
        conversation = await chat.get()
        calls = cls(conversation["version"], conversation["last_seq"])
        await calls._advance(chat, await calls._caller(chat, result_ids(results)), conversation["version"])
        return calls

    async def append_results(self, chat: Chat, results: Sequence[Json], append: Append) -> Appended:
        """Appends results, unless their calls have left the transcript, or a newer call would receive them.

        Raises `moved_on` in those cases, or `erased` if the conversation was cleared.
        """
        caller = None
        async with self._one_at_a_time(chat):
            while True:
                version = self.version_for(chat, results)
                try:
                    appended = await append(results, version)
                    break
                except Refused as rejection:
                    version = await chat.version_after(rejection, version)
                # Read after learning the version, so that the next append fails after any change that a read misses.
                caller = caller or await self._caller(chat, result_ids(results))
                await self._advance(chat, caller, version)
            if not appended.get("deduped"):
                self._version = appended["version"]
            return appended

    def version_for(self, chat: Chat, results: Sequence[Json]) -> int:
        """Returns the `if_version` for a write of these results.

        Raises if a later turn's call has the same ID and no result, because the server would pair the two.
        """
        if result_ids(results) & self._newer_ids:
            message = f"A newer tool call in {chat.id!r} has the same ID as a late result, which was not stored."
            log.warning(message)
            raise Refused(409, {"error": "moved_on", "message": message})
        return self._version

    @asynccontextmanager
    async def _one_at_a_time(self, chat: Chat) -> AsyncIterator[None]:
        """Keeps the writes of parallel tools from conflicting with each other, on threads as well as in tasks."""
        write = Future[None]()
        # Mark the future as running, so that cancelling the next writer cannot cancel it.
        write.set_running_or_notify_cancel()
        with self._mutex:
            previous, self._last_write = self._last_write, write
        try:
            if previous is not None and not previous.done():
                await chat._http.runtime.wait(previous)
            yield
        finally:
            write.set_result(None)

    async def _advance(self, chat: Chat, caller: Json | None, version: int) -> None:
        """Advances to a newer version. Raises if the transcript no longer contains the event with the calls."""
        newer = await events_after(chat, caller) if caller else None
        if newer is None:
            raise call_is_gone(chat)
        self._version = version
        self._newer_ids = open_calls(list(dropwhile(lambda event: event["role"] != "user", newer)))

    async def _caller(self, chat: Chat, ids: set[str]) -> Json | None:
        """Reads the event in which the model made these calls, even if that event was rewound."""
        events = chat.events(to_seq=self._last_seq, order="desc", versions=True, media="link", limit=20)
        async with aclosing(events):
            async for event in events:
                if ids & call_ids(event):
                    return event
        return None


def call_is_gone(chat: Chat) -> Refused:
    message = f"{chat.id!r} no longer has the tool call, so its result was not stored"
    return Refused(409, {"error": "moved_on", "message": message})


async def events_after(chat: Chat, message: Json) -> list[Json] | None:
    """Reads the transcript after a message. Returns `None` if it contains neither the message, a copy nor an edit."""
    events = chat.events(message["seq"], include_taken_back=False, versions=True, media="link")
    transcript = [event async for event in events]
    for at, event in enumerate(transcript):
        is_copy = event.get("copy_of", event["seq"]) == message.get("copy_of", message["seq"])
        if is_copy or ("id" in message and event.get("id") == message["id"] and call_ids(event) == call_ids(message)):
            return transcript[at + 1 :]
    return None


def open_calls(events: list[Json]) -> set[str]:
    """Returns the IDs of the tool calls in these events that have no result."""
    ids = set[str]()
    for event in events:
        ids = ids - linked_ids(parts_of(event)) if event["role"] == "tool" else ids | call_ids(event)
    return ids


def call_ids(event: Json) -> set[str]:
    return linked_ids(parts_of(event)) if event["role"] == "assistant" else set()


def result_ids(results: Sequence[Json]) -> set[str]:
    """Returns the call IDs in unstored results: items of OpenAI Responses, or messages of the AI SDK."""
    return linked_ids(part for each in results for part in (each["content"] if each.get("role") == "tool" else [each]))


def linked_ids(parts: Iterable[Json]) -> set[str]:
    return {part[name] for part in parts for name in ("toolCallId", "call_id") if isinstance(part.get(name), str)}
