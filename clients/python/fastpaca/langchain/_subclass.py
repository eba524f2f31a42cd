"""Runs the `before_agent` hook of a subclass of the middleware after the middleware's own, in the same node."""

from __future__ import annotations

import functools
import weakref
from collections.abc import Callable, Coroutine
from typing import Any

from langchain.agents.middleware import AgentMiddleware
from langgraph.runtime import get_runtime
from langgraph.types import Command

from .._runtime import finish, resolved
from .._types import Json
from . import _framework
from ._hook import first_states

NAMES = ("before_agent", "abefore_agent")

# The middleware's own start of a run, which returns a state update. Its arguments are those of `before_agent`.
Start = Callable[..., Coroutine[Any, Any, Json | None]]

# Maps each wrapper to the application's hook of the same name, if any, so that a further subclass inherits only that.
originals: weakref.WeakKeyDictionary[object, Callable[..., Any] | None] = weakref.WeakKeyDictionary()


def chain_start(subclass: type, base: type, start: Start) -> None:
    """Makes `start` precede the `before_agent` and `abefore_agent` that `subclass` has from any class except `base`.

    As in LangChain, an asynchronous run calls the blocking hook if there is no other.
    """
    blocking, asynchronous = (own_hook(subclass, base, name) for name in NAMES)
    if (either := asynchronous or blocking) is None:
        return

    async def both(hook: Callable[..., Any], blocks: bool, self: Any, state: Json, *given: Any, **named: Any) -> Any:
        if not (update := await start(self, state, get_runtime(), blocks=blocks)):
            return await resolved(hook(self, state, *given, **named))
        own = await resolved(hook(self, dict(first_states[_framework.current_run()]), *given, **named))
        # LangGraph applies a list of updates in order.
        return [Command(update=update), own] if own else update

    def before_agent(self: Any, state: Json, *given: Any, **named: Any) -> Any:
        return finish(both(blocking or either, True, self, state, *given, **named))

    async def abefore_agent(self: Any, state: Json, *given: Any, **named: Any) -> Any:
        return await both(either, False, self, state, *given, **named)

    # `wraps` keeps the hook's signature and `can_jump_to`, and the module by which it counts as the application's.
    originals[functools.wraps(blocking or either)(before_agent)] = blocking
    originals[functools.wraps(either)(abefore_agent)] = asynchronous
    hooks = before_agent if blocking else AgentMiddleware.before_agent, abefore_agent
    for name, hook in zip(NAMES, hooks, strict=True):
        setattr(subclass, name, hook)


def has_own_start(subclass: type, base: type) -> bool:
    return any(own_hook(subclass, base, name) for name in NAMES)


def own_hook(subclass: type, base: type, name: str) -> Callable[..., Any] | None:
    hook = next(vars(each)[name] for each in subclass.__mro__ if each is not base and name in vars(each))
    return None if hook is getattr(AgentMiddleware, name) else originals.get(hook, hook)
