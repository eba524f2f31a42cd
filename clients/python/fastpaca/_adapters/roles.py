"""Arranges a framework's messages so that the model's chat template accepts them.

Many templates reject a second system message, or two messages of one role in a row, which a summary or a cut can
create. With a `format`, the server repairs that. An adapter's window only names the model's rule, in `roles`.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Protocol, TypeVar

from .._types import Json
from .events import text_of

T = TypeVar("T")

# The server writes the same texts.
NO_REPLY = "(The assistant did not reply.)"
OPENING = "(The assistant speaks first.)"
SYSTEM = "[System message]\n\n{}\n\n[End of the system message]"


class Dialect(Protocol[T]):
    """How to read and write the messages of one framework."""

    def role(self, message: T) -> str | None:
        """Returns `system`, `user`, `assistant` or `tool`, or `None` for a message that must stay unchanged."""

    def text(self, message: T) -> str: ...

    def make(self, role: str, text: str) -> T: ...

    def join(self, first: T, second: T) -> T | None:
        """Merges two messages of the same role. Returns `None` if they must stay apart."""


@dataclass(frozen=True)
class Layout:
    # `joined`, `one_system` or `alternating`. Models that accept any order have none.
    rule: str | None = None
    # The texts that stand for missing messages: summaries and markers.
    gaps: frozenset[str] = frozenset()
    is_cut: bool = False
    # Whether the user must speak first, even before a cut.
    needs_opening: bool = False
    # Whether a step of the fallback is in force. A system message that loses its role then gets a label.
    is_fallback: bool = False

    @classmethod
    def of(cls, window: Json) -> Layout:
        opens = window.get("needs_opening", False)
        if "roles" not in window:
            return cls(needs_opening=opens)
        gaps = frozenset(text_of(message["parts"]) for message in window["messages"] if "to_seq" in message)
        return cls(window["roles"], gaps, bool(gaps or window.get("omitted")), opens, "fallback" in window)

    def arrange(self, messages: Iterable[T], dialect: Dialect[T]) -> list[T]:
        """Changes no message in place. Leading system messages are left to the caller."""
        # Until the first cut, the order is the application's own.
        joins = self.rule == "alternating" or (self.rule is not None and self.is_cut)
        arranged = list(messages)
        if joins or self.rule not in (None, "joined"):
            arranged = self._with_one_system(arranged, dialect)
        if joins:
            arranged = self._joined(arranged, dialect)
        return opened(arranged, dialect) if joins or self.needs_opening else arranged

    def _with_one_system(self, messages: Iterable[T], dialect: Dialect[T]) -> list[T]:
        """Makes user messages of the later system messages that the model would reject."""
        changed: list[T] = []
        has_begun = False
        for message in messages:
            role = dialect.role(message)
            if role == "system" and has_begun:
                text = dialect.text(message)
                if text in self.gaps:
                    message = dialect.make("user", text)
                elif self.rule != "joined":
                    message = dialect.make("user", SYSTEM.format(text) if self.is_fallback else text)
            has_begun = has_begun or role not in ("system", None)
            changed.append(message)
        return changed

    def _joined(self, messages: list[T], dialect: Dialect[T]) -> list[T]:
        """Joins neighbours of the same role, and puts a reply between a tool's result and a user message."""
        joined: list[T] = []
        for message in messages:
            role = dialect.role(message)
            before = dialect.role(joined[-1]) if joined else None
            if role == before in ("user", "assistant") and (both := dialect.join(joined[-1], message)):
                joined[-1] = both
                continue
            follows_result = role == "user" and before == "tool"
            if follows_result and (self.rule == "alternating" or dialect.text(message) in self.gaps):
                joined.append(dialect.make("assistant", NO_REPLY))
            joined.append(message)
        return joined


def opened(messages: list[T], dialect: Dialect[T]) -> list[T]:
    """Puts a user message before a reply that would come first."""
    first = next((at for at, message in enumerate(messages) if dialect.role(message) not in ("system", None)), None)
    if first is None or dialect.role(messages[first]) != "assistant":
        return messages
    return [*messages[:first], dialect.make("user", OPENING), *messages[first:]]
