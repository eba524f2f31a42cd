"""Recognises the runs of the SDK's own `Runner`, so that their late writes stay out of a cleared chat.

The SDK passes a run's context, `wrapper`, only if all four session methods declare it, which most subclasses prevent.
But it also surrounds a run's first read and each of its writes with two private hooks, and keeps a value for them
between the calls. That value is a `Binding`.
"""

from __future__ import annotations

import contextvars
import threading
import weakref
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TypeVar

from .._runtime import setting

T = TypeVar("T")

# Bounds `starting`, because the SDK does not report the end of a run.
STARTING_MAX = 8


@dataclass(eq=False)
class Binding:
    """The conversation to which one run belongs. `version` is its `Run.belongs_to`."""

    conversation: str
    version: int | None = None
    has_written: bool = False
    # A run that the session knows by its `wrapper` ends at every clear but its own.
    has_wrapper: bool = False


@dataclass
class Call:
    """The SDK's call of `get_items` or `add_items`, during which a subclass may call any method of the session."""

    hooks: RunnerHooks | None
    binding: Binding
    is_write: bool
    # Whether the SDK has no `Binding` for the run, usually because it resumes a `RunState` that was loaded from JSON.
    resumes: bool = False
    # If the subclass has cleared the session during this call, the other runs that were in progress then.
    interrupted: list[Binding] = field(default_factory=list)


calls = contextvars.ContextVar[Call | None]("fastpaca_agents_call", default=None)
# The runs that have read their history in this context, newest first. A callback may start one run inside another.
starting = contextvars.ContextVar[tuple[Binding, ...]]("fastpaca_agents_starting", default=())


class RunnerHooks:
    def __init__(self, conversation: str) -> None:
        self._conversation = conversation
        self._bindings = weakref.WeakSet[Binding]()
        self._mutex = threading.Lock()

    def bindings(self) -> list[Binding]:
        with self._mutex:
            return list(self._bindings)

    @property
    def call(self) -> Call | None:
        call = calls.get()
        return call if call is not None and call.hooks is self else None

    @property
    def unwritten(self) -> Binding | None:
        """The run of the current context, if it has read its history but has yet to save its input."""
        latest = next((each for each in starting.get() if each in self._bindings), None)
        return None if latest is None or latest.has_written else latest

    async def around_read(self, read: Callable[[], Awaitable[T]], **_: object) -> tuple[T, Binding]:
        binding = Binding(self._conversation)
        starting.set((binding, *starting.get())[:STARTING_MAX])
        with self._calling(Call(self, binding, is_write=False)):
            return await read(), binding

    async def around_write(
        self, write: Callable[[], Awaitable[object]], *, expected_generation: object = None, **_: object
    ) -> Binding:
        # The SDK keeps the value on the `wrapper`, so another run with the same `wrapper` replaces it.
        kept = expected_generation
        known = kept if isinstance(kept, Binding) and kept.conversation == self._conversation else self.unwritten
        binding = known or Binding(self._conversation)
        binding.has_written = True
        with self._calling(Call(self, binding, is_write=True, resumes=known is None)):
            await write()
        return binding

    @contextmanager
    def _calling(self, call: Call) -> Iterator[None]:
        with self._mutex:
            self._bindings.add(call.binding)
        try:
            with setting(calls, call):
                yield
        finally:
            # A task that the subclass has started keeps a copy of the context, and may serve later runs.
            call.hooks = None
