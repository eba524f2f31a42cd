"""One call of a middleware's hook. Each is written once, as a coroutine that never suspends in a blocking run."""

from __future__ import annotations

import weakref
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, NamedTuple, TypeVar

from .._adapters import Store
from .._runtime import Work
from ._framework import Position
from ._parallel import alone
from ._step import Step

T = TypeVar("T")

# For each run: its state before any hook.
first_states: weakref.WeakKeyDictionary[object, Mapping[str, Any]] = weakref.WeakKeyDictionary()


class Hook(NamedTuple):
    store: Store
    step: Step
    state: Mapping[str, Any]
    blocks: bool
    position: Position

    async def run(self, work: Work[T]) -> T:
        """Runs work that sends requests. Call the application's code outside, so that it stays on the run's thread."""
        return await run_work(self.store, self.blocks, work)

    @contextmanager
    def storing(self, *, is_end: bool = False) -> Iterator[None]:
        id = self.step.chat.id
        with alone(id, self.position, self.step.graph.messages, is_end=is_end), self.store.outage(id).shared():
            yield

    def note_end(self) -> None:
        """Records that this caller has finished, so that a task that follows it does not count as parallel."""
        with self.storing(is_end=True):
            pass


async def run_work(store: Store, blocks: bool, work: Work[T]) -> T:
    return store.run_blocking(work) if blocks else await store.run(work)
