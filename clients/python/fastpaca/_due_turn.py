"""The turn that a handler of `work` is answering, for the handler's replies and appends to find.

Several workers may run a handler for the same turn, and a slow worker may have been replaced. So each write that starts
or continues the turn is conditional on the transcript that the handler last saw, and only one worker's write succeeds.
"""

from __future__ import annotations

import contextvars
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from ._data.ids import Id, conversation_id
from ._types import Json, ReplyOptions


@dataclass
class DueTurn:
    id: str
    # The `attempts` and `tool_seconds` of `work`, which every reply of the turn repeats.
    options: ReplyOptions
    # How many workers the turn had lost when it was listed.
    losses: int
    # The listed version, or the newest one that the handler has written.
    version: int
    has_begun: bool = False
    # Whether the next reply is still to begin: at first, and while the handler runs tools between two replies.
    is_between_replies: bool = True
    # For each reply of the handler, a function that waits for its end.
    replies: list[Callable[[], Awaitable[None]]] = field(default_factory=list)

    def note_begin(self) -> None:
        self.has_begun = True
        self.is_between_replies = False

    def note_write(self, response: Json) -> None:
        self.version = max(self.version, response.get("version", 0))

    def note_end(self, outcome: Json, has_open_calls: bool) -> None:
        self.note_write(outcome)
        self.is_between_replies = has_open_calls


current: contextvars.ContextVar[DueTurn | None] = contextvars.ContextVar("fastpaca_due_turn", default=None)


def due_turn(conversation: Id) -> DueTurn | None:
    """Returns the turn of the `work` handler that the current code runs in, if it belongs to this conversation."""
    turn = current.get()
    return turn if turn is not None and turn.id == conversation_id(conversation) else None


def is_conditional(options: Json | ReplyOptions) -> bool:
    return options.get("if_version") is not None or options.get("if_transcript") is not None
