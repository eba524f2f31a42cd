"""Caches the last window of each conversation, so that an adapter downloads and converts only what has changed.

Every read still goes to the server, which reports which of the cached messages are in the window. So a read never
returns stale messages, and an entry can be evicted at any time.
"""

from __future__ import annotations

import copy
import dataclasses
import functools
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Any, TypeVar, cast

from .._types import Json, ModelCall
from .formats import encode

T = TypeVar("T")
# The parameters with which a window was read: the application's limits, the framework's description of the model call,
# and the `preamble_id`.
ReadFor = tuple[ModelCall, ModelCall, str | None]

CACHE_BYTES = 128 << 20
IDLE_SECONDS = 600
# The estimated memory overhead of Python's objects, excluding text. It is counted once for each cache entry, and once
# for each message together with its converted forms.
OVERHEAD_BYTES = 5_000
IMMUTABLE = {str, int, float, bool, type(None), bytes, datetime, timedelta, Decimal}
CONTAINERS = {dict, list}
MODEL_SLOTS = {"__dict__", "__pydantic_fields_set__", "__pydantic_extra__", "__pydantic_private__"}
set_slot = object.__setattr__


@dataclass(eq=False)
class Origin:
    """Describes the HTTP response in which a group of cached messages arrived.

    It records the response's size, and whether it may refer to excerpts of other chats, so that the messages need not
    be inspected one by one.
    """

    size: int
    may_have_reference: bool


class Message(dict[str, Any]):
    """A cached message.

    Several reads share this object, so never modify it or a value that `derived` returns for it.
    """

    __slots__ = ("derived", "origin")

    def __init__(self, message: Json, origin: Origin) -> None:
        super().__init__(message)
        self.derived: dict[Hashable, Any] = {}
        self.origin = origin


def derived(message: Json, make: Callable[..., T], *arguments: Hashable) -> T:
    """Returns `make(message, *arguments)`, and remembers the result if the message is cached."""
    if type(message) is not Message:
        return make(message, *arguments)
    key = (make, *arguments) if arguments else make
    if key not in message.derived:
        message.derived[key] = make(message, *arguments)
    result: T = message.derived[key]
    return result


def clone(value: T) -> T:
    """Copies a value like `deepcopy`, but faster. Frameworks receive copies, since their hooks may change messages."""
    given: Any = value
    new: Any
    kind: Any = type(given)
    if kind is list:
        new = [item if type(item) in IMMUTABLE else clone(item) for item in given]
        return cast(T, new)
    if kind is dict:
        new = fields = given.copy()
    elif is_plain_model(kind) and not given.__pydantic_extra__:
        # Make a shallow copy by hand, because `given.__copy__()` takes three times as long.
        new = object.__new__(kind)
        set_slot(new, "__dict__", fields := given.__dict__.copy())
        set_slot(new, "__pydantic_fields_set__", given.__pydantic_fields_set__.copy())
        set_slot(new, "__pydantic_extra__", None if given.__pydantic_extra__ is None else {})
        set_slot(new, "__pydantic_private__", None)
    elif is_plain_dataclass(kind):
        new = object.__new__(kind)
        (fields := new.__dict__).update(given.__dict__)
    else:
        return copy.deepcopy(value)
    for name, item in fields.items():
        if (kind := type(item)) not in IMMUTABLE:
            fields[name] = item.copy() if kind in CONTAINERS and not item else clone(item)
    return cast(T, new)


@functools.lru_cache
def is_plain_model(kind: type) -> bool:
    """Whether a class is a Pydantic model whose whole state `clone` can copy."""
    slots = {name for each in kind.__mro__ for name in vars(each).get("__slots__", ())}
    return slots == MODEL_SLOTS and not getattr(kind, "__private_attributes__", True)


@functools.lru_cache
def is_plain_dataclass(kind: type) -> bool:
    return dataclasses.is_dataclass(kind) and not any(vars(each).get("__slots__") for each in kind.__mro__)


@dataclass
class Entry:
    """The cached state of one conversation, as this process last saw it."""

    delta: str = "start"
    messages: list[Message] = dataclasses.field(default_factory=list)
    read_for: ReadFor | None = None
    # The conversation's version when a run last finished a turn.
    finished_at: int | None = None
    # Identifies the messages with which the last turn ended. The next run compares this value with its framework's
    # messages to decide whether the version `finished_at` applies to them.
    finished_with: Hashable = None
    size: int = 0
    used_at: float = 0

    @functools.cached_property
    def origins(self) -> set[Origin]:
        return {message.origin for message in self.messages}

    def completed(self, window: Json, origin: Origin) -> list[Message]:
        """Rebuilds a window's full list of messages from a `delta` response, which contains only the uncached messages.

        The server sends `[start, count]` in place of messages that this entry already contains.
        """
        messages: list[Message] = []
        for sent in window["messages"]:
            if isinstance(sent, list):
                messages += self.messages[sent[0] : sent[0] + sent[1]]
            else:
                messages.append(Message(sent, origin))
        return messages


class Cache:
    """A thread-safe cache with one entry for each conversation.

    It evicts the least recently stored entries when it exceeds `bytes_max`. Entries also expire after ten minutes.
    """

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.bytes = 0
        self.has_guessed_wrong = False
        self._entries: OrderedDict[str, Entry] = OrderedDict()
        self._lock = threading.Lock()

    def get(self, id: str) -> Entry:
        entry = self._entries.get(id)
        return entry if entry and entry.used_at > time.monotonic() - IDLE_SECONDS else Entry()

    def put(self, id: str, entry: Entry) -> None:
        # Count the full size of each HTTP response for as long as any of its messages is in the window.
        texts = len(encode(entry.read_for)) + sum(origin.size for origin in entry.origins)
        entry.size = texts + OVERHEAD_BYTES * (1 + len(entry.messages))
        entry.used_at = time.monotonic()
        with self._lock:
            self._remove(id)
            if entry.size <= self.bytes_max:
                self._entries[id] = entry
                self.bytes = self.bytes + entry.size
            while self._entries:
                oldest = next(iter(self._entries))
                if self.bytes <= self.bytes_max and self._entries[oldest].used_at > entry.used_at - IDLE_SECONDS:
                    break
                self._remove(oldest)

    def forget(self, id: str) -> None:
        with self._lock:
            self._remove(id)

    def _remove(self, id: str) -> None:
        if entry := self._entries.pop(id, None):
            self.bytes -= entry.size
