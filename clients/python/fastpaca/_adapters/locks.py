"""Locks a conversation against other runs while tools execute.

A lock is an open reply without text. The server ends that reply if the process that opened it dies.
"""

from __future__ import annotations

import os
import threading
import uuid
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field

from .._data.messages import has_result
from .._http import Refused, Unreachable, outage, path, present
from .._reply import AsyncReply
from .._types import Format, Json, ReplyOptions
from .chat import Chat

INSTANCE = uuid.uuid4().hex[:12]


async def lock(chat: Chat, options: ReplyOptions, prefix: str = "") -> AsyncReply:
    reply = AsyncReply(chat, f"{prefix}{uuid.uuid4()}", "text", options)
    reply._outage = outage.current.get() or reply._outage
    await reply._begin()
    chat._http.runtime.spawn(reply._write(lambda: None))
    return reply


async def unlock(reply: AsyncReply) -> None:
    reply._end_of_stream()
    # Ignore a failure, because the lock expires anyway. Raising would hide the run's own error or cancellation.
    with suppress(Refused, Unreachable):
        await reply._wait()


async def unlock_with(
    reply: AsyncReply, events: list[Json], format: Format | None, if_transcript: int | None
) -> int | None:
    """Appends events and unlocks, in one request. Returns the new version, or `None` if nothing was appended."""

    async def end() -> None:
        body = present(next=0, events=events, format=format, estimator=reply._chat._estimator)
        body |= present(if_transcript=if_transcript)
        reply._outcome = await reply._request("POST", "end", body, writer=reply._writer)
        reply._end_of_stream()

    # Ignore an unreachable server if the events contain a tool result. The caller then appends the events in a separate
    # request, which is retried for longer. The result's ID prevents a duplicate.
    ignored = (Refused, Unreachable) if any(map(has_result, events)) else (Refused,)
    with suppress(*ignored):
        await reply._http.runtime.wait(reply._step(end))
    return reply._outcome["version"] if reply._outcome.get("status") == "completed" else None


@dataclass
class Round:
    """The tool calls of one model response that are running in this process.

    The calls share one lock, because each lock is a reply, and the server limits the number of open replies.
    """

    lock: Future[AsyncReply] = field(default_factory=Future)
    calls: set[str] = field(default_factory=set)


rounds: dict[tuple[str, str], Round] = {}
mutex = threading.Lock()


class Claim:
    """The exclusive right to run one tool call of a model response. Call `release` even if `take` has raised."""

    def __init__(self, chat: Chat, round: str, call: str) -> None:
        self._chat = chat
        self._name = round
        self._call = call
        self._prefix = f"{round}-{INSTANCE}-{os.getpid()}-"
        self._round: Round | None = None
        # The lock that the response's tool calls share. Set only if this object has acquired the lock itself, while
        # the transcript was as expected, and while no other reply was open.
        self.exclusive: AsyncReply | None = None

    async def take(self, version: int | None = None) -> None:
        """Acquires the lock for a response's tool calls, or shares it with the response's other calls in this process.

        Raises `replying` if this call is already running, or if another process is running any call of the response.
        """
        with mutex:
            round = rounds.setdefault((self._chat.id, self._prefix), Round())
            if self._call in round.calls:
                raise self._taken()
            is_first = not round.calls
            self._round = round
            round.calls.add(self._call)
        if is_first:
            # Mark the shared future as running, so that cancelling one waiting tool call cannot cancel the future for
            # the other calls.
            round.lock.set_running_or_notify_cancel()
            try:
                round.lock.set_result(await self._lock(version))
            except BaseException as error:
                round.lock.set_exception(error)
        await self._chat._http.runtime.wait(round.lock)

    async def release(self) -> None:
        if (round := self._round) is None:
            return
        with mutex:
            round.calls.remove(self._call)
            if round.calls:
                return
            del rounds[self._chat.id, self._prefix]
        if round.lock.exception() is None:
            await unlock(round.lock.result())

    async def _lock(self, version: int | None) -> AsyncReply:
        """Locks a response's tool calls by opening an empty reply. Among processes, the earliest such reply wins."""
        if version is not None:
            with suppress(Refused):
                self.exclusive = await lock(self._chat, {"if_transcript": version}, self._prefix)
                return self.exclusive
        reply = await lock(self._chat, {"if_replying": "proceed"}, self._prefix)
        try:
            for other in (await self._chat._http.json("GET", path(self._chat.id, "replies")))["replies"]:
                if other["id"] == reply.id:
                    break
                if other["id"].startswith(self._name) and not other["id"].startswith(self._prefix):
                    raise self._taken()
        except BaseException:
            await unlock(reply)
            raise
        return reply

    def _taken(self) -> Refused:
        return Refused(409, {"error": "replying", "message": f"another run of {self._chat.id!r} is running this tool"})
