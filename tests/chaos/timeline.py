"""What happened when, and which things overlapped."""

import asyncio
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

# Clients and faults aim at these, which are too short to be hit by chance.
TARGETS = ("a transfer", "a wipe", "a backup", "a rebuild")


_began = time.monotonic()


def now() -> float:
    """The seconds since the current seed began."""
    return time.monotonic() - _began


def reset_time() -> None:
    global _began
    _began = time.monotonic()


class Violation(Exception):
    """The product has broken a guarantee. The timeline then includes the history of `chat`."""

    def __init__(self, message: str, chat: str | None = None) -> None:
        super().__init__(f"{chat}: {message}" if chat else message)
        self.chat = chat


class Entry(NamedTuple):
    time: float
    subject: str
    text: str
    is_of_chat: bool

    def __str__(self) -> str:
        return f"{self.time:8.3f}  {self.subject:9} {self.text}"


class Timeline:
    def __init__(self) -> None:
        self.actions: Counter[str] = Counter()
        self.overlaps: Counter[str] = Counter()
        self._entries: list[Entry] = []
        self._conditions: list[tuple[str, object]] = []
        self._target_began = asyncio.Event()

    def note(self, subject: str, text: str) -> None:
        self._entries.append(Entry(now(), subject, text, is_of_chat=False))

    def note_request(self, chat: str, text: str) -> None:
        self._entries.append(Entry(now(), chat, text, is_of_chat=True))

    def whole(self) -> str:
        return "\n".join(map(str, self._entries))

    def about(self, chat: str | None) -> str:
        """Faults, commands and the nodes' own events, with the requests about one chat."""
        return "\n".join(str(entry) for entry in self._entries if not entry.is_of_chat or entry.subject == chat)

    def count(self, action: str) -> None:
        """Counts an action, and its overlap with each condition that holds, such as "a redaction during a wipe"."""
        self.actions[action] += 1
        self.overlaps.update({f"{action} during {condition}" for condition, _ in self._conditions})
        if action in TARGETS:
            self._target_began.set()
            self._target_began.clear()

    def begin(self, condition: str, owner: object) -> None:
        self.end(condition, owner)
        self.count(condition)
        self._conditions.append((condition, owner))

    def end(self, condition: str, owner: object) -> None:
        with suppress(ValueError):
            self._conditions.remove((condition, owner))

    @contextmanager
    def during(self, condition: str) -> Iterator[None]:
        owner = object()
        self.begin(condition, owner)
        yield
        self.end(condition, owner)

    async def await_target(self, seconds: float) -> bool:
        """Waits up to this long for one of the `TARGETS` to begin. Returns whether one did."""
        try:
            async with asyncio.timeout(seconds):
                return await self._target_began.wait()
        except TimeoutError:
            return False
