"""Gives the turn to exactly one of the replies that are asked for without input, as for a queued message."""

from __future__ import annotations

from .._http import Refused
from .._types import Json, ReplyOptions
from .chat import Chat
from .guards import is_response, last_turn, nothing_left, unguarded
from .tool_parts import has_calls, has_results

RECENT_EVENTS = 100


class Due:
    """The end of a conversation, as a reply without input finds it."""

    def __init__(self, chat: Chat, framework: str, queue: Json, turn: list[Json]) -> None:
        self._chat = chat
        self._framework = framework
        self._version = queue.get("version")
        # Whether a message waits that is no run's own input.
        self.is_waiting = queue.get("queue") == "due" or bool(unguarded(framework, turn))
        # Whether the transcript ends with a finished reply.
        last = turn[-1] if turn and is_response(turn[-1]) else None
        self.is_answered = bool(last and not has_calls(last) and "interrupted" not in last["metadata"])

    @classmethod
    async def read(cls, chat: Chat, framework: str) -> Due:
        # The version is read first, so that the reply's condition fails if anything is appended from then on.
        try:
            queue = await chat.read("queue")
        except Refused as rejection:
            if rejection.code != "not_found":
                raise
            return cls(chat, framework, {}, [])
        return cls(chat, framework, queue, await last_turn(chat))

    async def is_late(self, options: ReplyOptions) -> bool:
        """Whether another request has replied already. With `if_version`, the server decides that.

        If runs have brought all recent user messages, no workers compete: the caller wants the model to speak again.
        """
        if not self.is_answered or self.is_waiting or options.get("if_version"):
            return False
        # This includes a message that a guard has removed.
        log = (await self._chat.read("events", order="desc", limit=RECENT_EVENTS, media="link"))["events"]
        return any(e["role"] == "user" and self._framework not in e["metadata"] and not has_results(e) for e in log)

    def claim(self, options: ReplyOptions) -> ReplyOptions:
        if not self.is_waiting:
            return options
        return options | {"if_version": options.get("if_version") or self._version, "if_replying": "reject"}


async def claim(chat: Chat, framework: str, options: ReplyOptions) -> ReplyOptions:
    """The options of a reply without input. Raises `moved_on` if another request has replied already."""
    due = await Due.read(chat, framework)
    if await due.is_late(options):
        raise nothing_left(chat)
    return due.claim(options)
