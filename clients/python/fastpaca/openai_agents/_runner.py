"""Keeps the late writes of the SDK's own `Runner` out of a cleared chat.

The SDK passes a run's context, `wrapper`, only if all four session methods declare it, which most subclasses prevent.
But it also surrounds a run's first read and each of its writes with two private hooks, and keeps a value for them
between the calls. That value is a `Binding`.
"""

from __future__ import annotations

import contextvars
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Hashable, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager, nullcontext
from dataclasses import dataclass
from typing import NamedTuple, TypeVar

from .._adapters import Chat, Run
from .._adapters.results import StoredCalls, result_ids
from .._adapters.run import is_tools
from .._http import log
from .._http.errors import ignoring
from .._http.generation import cleared
from .._runtime import setting
from .._types import Json
from ._framework import RunScope, is_recovery, run_scope
from ._items import is_result

T = TypeVar("T")

# The names that the SDK looks up on a session, each with the method of `RunnerRuns` that implements it.
SESSION_HOOKS = {"_get_items_with_generation": "around_read", "_add_items_with_generation": "around_write"}
CLEARS_ITSELF = (
    "An override clears its %s, which looks like a user's clear. So a `Runner` in progress can now write into a "
    "cleared chat. Use `summarise` to shorten the history."
)


@dataclass(eq=False)
class Binding:
    """The conversation to which one run belongs. `version` is its `Run.belongs_to`."""

    address: Hashable
    version: int | None = None
    has_written: bool = False
    # A run that the session knows by its `wrapper` ends at every clear, even if the session is then refilled.
    has_wrapper: bool = False
    # Whether the run's tool or callback has cleared the session. The runs that it then starts belong to the new chat.
    has_cleared: bool = False
    # Whether the run continues if its tool or callback now refills the session, as through an override that trims.
    awaits_refill: bool = False

    def continue_at(self, version: int | None) -> None:
        self.version = version
        self.has_cleared = self.awaits_refill = False


class Enclosing(NamedTuple):
    scope: RunScope
    binding: Binding


@dataclass
class Call:
    """The SDK's call of `get_items` or `add_items`, during which a subclass may call any method of the session."""

    runs: RunnerRuns | None
    binding: Binding
    is_write: bool
    # Whether the SDK has no `Binding` for the run, usually because it resumes a `RunState` that was loaded from JSON.
    resumes: bool = False


calls = contextvars.ContextVar[Call | None]("fastpaca_agents_call", default=None)
# The runs that the current code is part of, innermost first. A tool or a callback may start one run inside another.
enclosing = contextvars.ContextVar[tuple[Enclosing, ...]]("fastpaca_agents_enclosing", default=())
# The session classes whose overrides have cleared a session, usually to trim it. Other runs cannot tell that from a
# user's clear, and a rejection would lose their replies. So the runs of these classes are known only by `wrapper`.
self_clearing = weakref.WeakSet[type]()


class RunnerRuns:
    """The runs that use one session object."""

    def __init__(self, chat: Chat, session_class: type) -> None:
        self._chat = chat
        self._session_class = session_class
        self._address = chat.address
        self._bindings = weakref.WeakSet[Binding]()
        # A session that delegates to this one has no hooks, so its runs are known only by their `wrapper`.
        self._versions = weakref.WeakKeyDictionary[object, int | None]()

    @property
    def has_hooks(self) -> bool:
        return self._session_class not in self_clearing

    @property
    def inherited(self) -> int | None:
        """The version for a run that starts inside another run, because it takes its input from that run's history."""
        return next((each.binding.version for each in self._enclosing if not each.binding.has_cleared), None)

    async def around_read(self, read: Callable[[], Awaitable[T]], **_: object) -> tuple[T, Binding | None]:
        if is_recovery(read):
            return await read(), None
        inherited = self.inherited
        binding = Binding(self._address, inherited)
        with self._calling(Call(self, binding, is_write=False)):
            history = await read()
        if not history and inherited is None:
            # The run holds nothing old, even if an override has read the history and then cleared it elsewhere.
            binding.version = None
        return history, binding

    async def around_write(
        self, write: Callable[[], Awaitable[object]], *, expected_generation: object = None, **_: object
    ) -> Binding:
        # The SDK keeps the value on the `wrapper`, which runs may share. So only a resumed run relies on it.
        kept = expected_generation
        known = self._own or (kept if isinstance(kept, Binding) and kept.address == self._address else None)
        binding = known or Binding(self._address)
        binding.has_written = True
        with self._calling(Call(self, binding, is_write=True, resumes=known is None)):
            await write()
        return binding

    def note_read(self, version: int | None, wrapper: object, *, is_window: bool) -> None:
        """Records the version at which a run begins. Runs may reuse a `wrapper`, so each read replaces its entry."""
        call = self._call
        if call and not call.is_write and call.binding.version is None:
            call.binding.version = version
            call.binding.has_wrapper = wrapper is not None
        if wrapper is not None:
            # Without the hooks, a read with a limit may be part of a write that trims the history by clearing it.
            self._versions[wrapper] = version if is_window else None

    @asynccontextmanager
    async def writing(self, run: Run, items: list[Json], wrapper: object) -> AsyncIterator[None]:
        """Ties the block's write to the conversation of the calling run. The application's own write stays plain."""
        call = self._call
        run.belongs_to = call.binding.version if call else None
        if wrapper is not None and run.belongs_to is None:
            run.belongs_to = self._versions.get(wrapper)
        if items and (call or wrapper is not None):
            with patience_for(run, items):
                await self._bind(run, items, has_wrapper=wrapper is not None, resumes=bool(call and call.resumes))
        yield
        if wrapper is not None:
            self._versions[wrapper] = run.belongs_to
        if items and call:
            call.binding.has_wrapper = wrapper is not None
            call.binding.continue_at(run.belongs_to)
        elif items and (own := self._own) and own.awaits_refill:
            own.continue_at(run.belongs_to)

    async def _bind(self, run: Run, items: list[Json], *, has_wrapper: bool, resumes: bool) -> None:
        """Prepares a write of `Runner`. A run that resumes an approval first writes after its tools have run."""
        has_results = is_tools(items[0]) and result_ids(items[:1])
        if has_results and has_wrapper:
            run.calls = await StoredCalls.find(self._chat, items)
            return
        # A resumed run may come from any earlier generation.
        since = 0 if resumes and run.belongs_to is None else run.belongs_to
        await run.bind()
        if has_results:
            # A subclass may omit calls on purpose, so they are required only after a clear.
            if await self._was_cleared(since):
                run.calls = await StoredCalls.find(self._chat, items)
        elif resumes and "role" not in items[0] and await self._was_cleared(since):
            # There is no readable call to look for. But an empty log lacks even the input of this run.
            conversation = await self._chat.get()
            if not conversation["last_seq"]:
                raise cleared(self._chat.id)

    async def clear(self) -> None:
        """Clears the conversation. A run whose own code is replacing the history continues."""
        if call := self._call:
            self_clearing.add(self._session_class)
            if not call.binding.has_wrapper:
                log.warning(CLEARS_ITSELF, self._session_class.__name__)
        own = self._own if self.has_hooks and self._own in self._bindings else None
        if own and not own.has_wrapper:
            own.awaits_refill = not await self._was_cleared(own.version)
        await self._chat.clear()
        if own and not own.has_written:
            own.version = None
        for each in self._enclosing:
            each.binding.has_cleared = True

    async def _was_cleared(self, since: int | None) -> bool:
        with ignoring("erased"):
            if since is not None:
                await self._chat.check_generation(since)
            return False
        return True

    @property
    def _call(self) -> Call | None:
        call = calls.get()
        return call if call and call.runs is self and self.has_hooks else None

    @property
    def _enclosing(self) -> list[Enclosing]:
        return [each for each in in_progress() if each.binding.address == self._address]

    @property
    def _own(self) -> Binding | None:
        return next((each.binding for each in self._enclosing if each.scope is run_scope()), None)

    @contextmanager
    def _calling(self, call: Call) -> Iterator[None]:
        self._bindings.add(call.binding)
        if (scope := run_scope()) and self._own is not call.binding:
            enclosing.set(entering(scope, call.binding))
        try:
            with setting(calls, call):
                yield
        finally:
            # A task that the subclass has started keeps a copy of the context, and may serve later runs.
            call.runs = None


def in_progress() -> list[Enclosing]:
    """Returns the enclosing runs that have not ended. The context outlives a run, in its caller and in other tasks."""
    return [each for each in enclosing.get() if not each.scope.closed]


def entering(scope: RunScope, binding: Binding) -> tuple[Enclosing, ...]:
    return Enclosing(scope, binding), *in_progress()


def inside(scope: RunScope, binding: Binding) -> AbstractContextManager[object]:
    """Makes the runs that start inside the block, or in its tasks, belong to the conversation of `binding`."""
    return setting(enclosing, entering(scope, binding))


def patience_for(run: Run, items: list[Json]) -> AbstractContextManager[None]:
    """Returns a context that retries requests through an outage if the items contain a tool's result."""
    return run.saving_results() if any(map(is_result, items)) else nullcontext()
