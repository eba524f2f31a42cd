"""Remembers what a saver has read, so that a late write stays out of a thread that was cleared since.

LangGraph does not say which read a write comes from. So the saver records the thread's origin (see `_entries`) under
whatever LangGraph carries from the one to the other:

    A write of                         carries
    a run, its tasks and subgraphs     the `Run`
    a run or an `update_state`         the ID of the checkpoint from which it continues
    a `__copy__`                       the `parents` of the original's metadata
    a wrapper's retry                  the very string that is the ID of its checkpoint

An `update_state` also carries the origin itself: see `_updates`.

A write without a record is accepted. The records contain no state, and outlast the cached entries of their thread.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import Generic, NamedTuple, TypeVar
from weakref import WeakKeyDictionary

from .._http import Refused

T = TypeVar("T")
# About 20 MB, or the checkpoints of several thousand runs.
CHECKPOINTS_MAX = 50_000
# A copy is saved right after its original is read, and a retry follows right after its first attempt.
RECENT_MAX = 2_048


class RunKey(NamedTuple):
    """Identifies one run of a graph or subgraph."""

    # LangGraph creates a stream writer for each run. Unlike the run's `Runtime`, it allows a weak reference.
    writer: Callable[..., object]
    # A subgraph may inherit its caller's writer. It differs by the calling task's ID and attempt, and by its namespace.
    call: tuple[str, int, str] | None


class Run(NamedTuple):
    """On whose behalf LangGraph reads or writes."""

    # `None` for a call such as `get_state` or `update_state`, unless its config looks like a subgraph's.
    key: RunKey | None = None
    # The runs whose nodes have made this call, outermost first. They may be on other threads.
    callers: tuple[RunKey, ...] = ()
    # What an `update_state` carries from its read: the origin, and whether its write may seem to begin a thread.
    origin: str | None = None
    looks_empty: bool = False
    # Whether a wrapper of the saver has made that read in another thread or task.
    is_wrapped: bool = False
    # Identifies the step of an `update_state` whose read has found nothing, and so carries no origin.
    miss: str | None = None
    # Whether a run or such a step had met no origin when its write was checked.
    is_unbound: bool = False

    @property
    def keys(self) -> tuple[RunKey, ...]:
        return (*self.callers, self.key) if self.key else self.callers


class Rejection(NamedTuple):
    """A run's first checkpoint, which the server has rejected because the conversation was erased."""

    checkpoint_id: str
    # The `time.monotonic()` until which a wrapper is expected to repeat it.
    until: float


class Identity:
    """A key that matches only this very object. It keeps the object alive, so that no other gets its `id`."""

    __slots__ = ("_value",)

    def __init__(self, value: object) -> None:
        self._value = value

    def __hash__(self) -> int:
        return id(self._value)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Identity) and other._value is self._value


class Records(Generic[T]):
    """A thread-safe dictionary that keeps only its latest `limit` items. A missing item is `None`."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._items = OrderedDict[Hashable, T]()
        self._lock = threading.Lock()

    def __getitem__(self, key: Hashable) -> T | None:
        with self._lock:
            return self._items.get(key)

    def __setitem__(self, key: Hashable, value: T | None) -> None:
        with self._lock:
            self._items.pop(key, None)
            if value is not None:
                self._items[key] = value
            if len(self._items) > self._limit:
                self._items.popitem(last=False)


# The origin of each conversation that a run has read, which is `None` until the thread has one. The records are kept
# while the run exists, however long that is. All savers share them, because a wrapper may choose one for each call.
runs = WeakKeyDictionary[Callable[..., object], dict[Hashable, dict[str, str | None]]]()
# The rejected first checkpoints, by the same keys.
rejections = WeakKeyDictionary[Callable[..., object], dict[Hashable, dict[str, Rejection]]]()
# The version at which a saver has deleted all checkpoints, by conversation and origin.
deleted = Records[int](RECENT_MAX)
# The origin under which a saver has tried to store a checkpoint, by URLs, conversation, its ID's string and `Run.miss`.
puts = Records[str](RECENT_MAX)


class Origins:
    """The records of one saver. The key of an origin is a conversation's ID and what a write carries."""

    def __init__(self, urls: frozenset[str]) -> None:
        self.checkpoints = Records[str](CHECKPOINTS_MAX)
        self.originals = Records[str](RECENT_MAX)
        # A run may write the same thread to two servers, where it has different origins. The cluster's ID would not
        # tell them apart, because a copy of a cluster keeps it.
        self.urls = urls

    def of_run(self, run: RunKey) -> dict[str, str | None]:
        """Returns a run's records by conversation. The caller may change them."""
        return runs.setdefault(run.writer, {}).setdefault((self.urls, run.call), {})

    def rejections_of(self, run: RunKey) -> dict[str, Rejection]:
        return rejections.setdefault(run.writer, {}).setdefault((self.urls, run.call), {})


def erased(conversation: str) -> Refused:
    message = f"the checkpoints of {conversation!r} were erased or deleted during this run"
    return Refused(409, {"error": "erased", "message": message})
