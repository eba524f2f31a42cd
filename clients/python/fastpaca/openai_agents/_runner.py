"""Keeps the late writes of the SDK's own `Runner` out of a cleared chat.

The SDK passes a run's context, `wrapper`, only if all four session methods declare it, which most subclasses prevent.
But it also surrounds a run's first read and each of its writes with two private hooks, and keeps a value for them
between the calls. That value is a `Binding`.
"""

from __future__ import annotations

import contextvars
import threading
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager, nullcontext
from dataclasses import dataclass, field
from typing import TypeVar

from agents.tool_context import ToolContext

from .._adapters import Chat, Run
from .._adapters.results import StoredCalls, result_ids
from .._adapters.run import is_tools
from .._http.errors import ignoring
from .._http.generation import cleared
from .._runtime import setting
from .._types import Json
from ._framework import reading_context
from ._items import is_result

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
    # The run's `Usage`. This reference keeps its `id`, which is a key of `top_level`, from being reused.
    usage: object = None


@dataclass
class Call:
    """The SDK's call of `get_items` or `add_items`, during which a subclass may call any method of the session."""

    runs: RunnerRuns | None
    binding: Binding
    is_write: bool
    # Whether the SDK has no `Binding` for the run, usually because it resumes a `RunState` that was loaded from JSON.
    resumes: bool = False
    # If the subclass has cleared the session during this call, the other runs that were in progress then.
    interrupted: list[Binding] = field(default_factory=list)


calls = contextvars.ContextVar[Call | None]("fastpaca_agents_call", default=None)
# The runs that have read their history in this context, newest first. A callback may start one run inside another.
starting = contextvars.ContextVar[tuple[Binding, ...]]("fastpaca_agents_starting", default=())
# The runs that are not tools, by their conversation and the `id` of their `Usage`, which their agent tools share.
top_level = weakref.WeakValueDictionary[tuple[str, int], Binding]()


class RunnerRuns:
    """The runs that use one session object."""

    def __init__(self, chat: Chat) -> None:
        self._chat = chat
        self._bindings = weakref.WeakSet[Binding]()
        self._mutex = threading.Lock()
        # A session that delegates to this one hides the hooks, so its runs are known only by their `wrapper`.
        self._versions = weakref.WeakKeyDictionary[object, int | None]()

    async def around_read(self, read: Callable[[], Awaitable[T]], **_: object) -> tuple[T, Binding]:
        binding = self._new_binding(reading_context())
        starting.set((binding, *starting.get())[:STARTING_MAX])
        with self._calling(Call(self, binding, is_write=False)):
            return await read(), binding

    def _new_binding(self, wrapper: object) -> Binding:
        """Ties an agent that runs as a tool to its caller's conversation, since its input comes from that history."""
        binding = Binding(self._chat.id, usage=getattr(wrapper, "usage", None))
        key = (self._chat.id, id(binding.usage))
        if not isinstance(wrapper, ToolContext):
            top_level[key] = binding
        elif caller := top_level.get(key):
            binding.version = caller.version
        return binding

    async def around_write(
        self, write: Callable[[], Awaitable[object]], *, expected_generation: object = None, **_: object
    ) -> Binding:
        # The SDK keeps the value on the `wrapper`, so another run with the same `wrapper` replaces it.
        kept = expected_generation
        known = kept if isinstance(kept, Binding) and kept.conversation == self._chat.id else self._unwritten
        binding = known or Binding(self._chat.id)
        binding.has_written = True
        with self._calling(Call(self, binding, is_write=True, resumes=known is None)):
            await write()
        return binding

    def note_read(self, version: int | None, wrapper: object, *, is_window: bool) -> None:
        """Records the version at which a run begins. Runs may reuse a `wrapper`, so each read replaces its entry."""
        call = self._call
        if call and call.is_write:
            return
        if call and call.binding.version is None:
            call.binding.version = version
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
        if call:
            call.binding.has_wrapper |= wrapper is not None
            for binding in [call.binding, *(call.interrupted if items else [])]:
                binding.version = run.belongs_to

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
        elif resumes and await self._was_cleared(since):
            # There is no readable call to look for. But an empty log lacks even the input of this run.
            conversation = await self._chat.get()
            if not conversation["last_seq"]:
                raise cleared(self._chat.id)

    async def clear(self) -> None:
        """Clears the conversation. A run whose own override or callback is replacing the history continues."""
        if (call := self._call) is None:
            await self._chat.clear()
            if binding := self._unwritten:
                binding.version = None
            return
        if own := call.binding.version:
            await self._chat.check_generation(own)
        # The session's other runs continue too if the override goes on to refill it.
        with self._mutex:
            others = [each for each in self._bindings if each is not call.binding and not each.has_wrapper]
        call.interrupted = [each for each in others if not await self._was_cleared(each.version)]
        call.binding.version = (await self._chat.clear())["version"]

    async def _was_cleared(self, since: int | None) -> bool:
        with ignoring("erased"):
            if since is not None:
                await self._chat.check_generation(since)
            return False
        return True

    @property
    def _call(self) -> Call | None:
        call = calls.get()
        return call if call is not None and call.runs is self else None

    @property
    def _unwritten(self) -> Binding | None:
        """The run of the current context, if it has read its history but has yet to save its input."""
        latest = next((each for each in starting.get() if each in self._bindings), None)
        return None if latest is None or latest.has_written else latest

    @contextmanager
    def _calling(self, call: Call) -> Iterator[None]:
        with self._mutex:
            self._bindings.add(call.binding)
        try:
            with setting(calls, call):
                yield
        finally:
            # A task that the subclass has started keeps a copy of the context, and may serve later runs.
            call.runs = None


def patience_for(run: Run, items: list[Json]) -> AbstractContextManager[None]:
    """Returns a context that retries requests through an outage if the items contain a tool's result."""
    return run.saving_results() if any(map(is_result, items)) else nullcontext()
