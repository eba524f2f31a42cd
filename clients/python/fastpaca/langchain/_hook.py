"""Holds the context for one call of a middleware hook.

Blocking and asynchronous hooks share one implementation: a coroutine, which never suspends in a blocking run.
"""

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

# Maps each run to the state that it had before any hook ran.
first_states: weakref.WeakKeyDictionary[object, Mapping[str, Any]] = weakref.WeakKeyDictionary()


class Hook(NamedTuple):
    store: Store
    step: Step
    state: Mapping[str, Any]
    blocks: bool
    position: Position

    async def run(self, work: Work[T]) -> T:
        """Runs a coroutine that sends requests to Fastpaca.

        Do not call the application's code inside `work`, because that code must stay on the run's own thread.
        """
        with self.step.fenced():
            return await run_work(self.store, self.blocks, work)

    @contextmanager
    def storing(self, *, is_end: bool = False) -> Iterator[None]:
        id = self.step.chat.id
        with alone(id, self.position, self.step.graph.messages, is_end=is_end), self.store.outage(id).shared():
            yield

    def note_end(self) -> None:
        """Records that this agent or node has finished, so that the next task is not rejected as a parallel one."""
        with self.storing(is_end=True):
            pass


async def run_work(store: Store, blocks: bool, work: Work[T]) -> T:
    return store.run_blocking(work) if blocks else await store.run(work)
