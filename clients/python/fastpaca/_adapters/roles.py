"""Arranges a framework's messages so that the model's chat template accepts them.

Many templates reject a second system message, or two messages of one role in a row, which a window can create by
summarising or omitting messages. The server repairs the order only in a window that is read with a `format`. Adapters
read without one, so the window names the model's rule in its field `roles`, and this module applies the rule.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Protocol, TypeVar

from .._types import Json
from .events import text_of

T = TypeVar("T")

# These placeholders match the texts that the server inserts when it arranges a request itself.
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
    # The model's rule for roles: `joined`, `one_system` or `alternating`. `None` if the model accepts any order.
    rule: str | None = None
    # The texts that the window contains in place of omitted messages: summaries and omission markers.
    gaps: frozenset[str] = frozenset()
    is_cut: bool = False
    # Whether the provider requires a user message before the first reply, even if the window has dropped nothing.
    needs_opening: bool = False
    # Whether a fallback step is active. A system message that becomes a user message is then wrapped in `SYSTEM`.
    is_fallback: bool = False

    @classmethod
    def of(cls, window: Json) -> Layout:
        opens = window.get("needs_opening", False)
        if "roles" not in window:
            return cls(needs_opening=opens)
        gaps = frozenset(text_of(message["parts"]) for message in window["messages"] if "to_seq" in message)
        return cls(window["roles"], gaps, bool(gaps or window.get("omitted")), opens, "fallback" in window)

    def arrange(self, messages: Iterable[T], dialect: Dialect[T]) -> list[T]:
        """Returns a new list in which the messages follow the model's rule.

        No message is modified. The caller must join the system messages at the start.
        """
        # Unless the model requires alternating roles, merge messages only once the window omits something. Until then,
        # the order is what the application has chosen.
        joins = self.rule == "alternating" or (self.rule is not None and self.is_cut)
        arranged = list(messages)
        if joins or self.rule not in (None, "joined"):
            arranged = self._with_one_system(arranged, dialect)
        if joins:
            arranged = self._joined(arranged, dialect)
        return opened(arranged, dialect) if joins or self.needs_opening else arranged

    def _with_one_system(self, messages: Iterable[T], dialect: Dialect[T]) -> list[T]:
        """Turns the system messages in mid-conversation into user messages.

        With the rule `joined`, converts only summaries and omission markers.
        """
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
        """Merges consecutive user messages, and consecutive assistant messages.

        Also inserts a placeholder reply between a tool result and a user message, if roles must alternate or if the
        user message is a summary or an omission marker.
        """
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
    """Inserts a placeholder user message if the assistant would otherwise speak first."""
    first = next((at for at, message in enumerate(messages) if dialect.role(message) not in ("system", None)), None)
    if first is None or dialect.role(messages[first]) != "assistant":
        return messages
    return [*messages[:first], dialect.make("user", OPENING), *messages[first:]]
