"""Passes queued messages through a run's input callback and input guardrails, each as if it were the run's input."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, cast

from agents import Agent, InputGuardrail, InputGuardrailTripwireTriggered, RunContextWrapper

from .._adapters import guards
from .._cache import clone
from .._types import Json
from ._input import resolved
from ._items import FRAMEWORK, to_items
from ._log import SessionLog


class Screen:
    def __init__(
        self,
        log: SessionLog,
        agent: Agent[Any],
        context: Any,
        guardrails: Sequence[InputGuardrail[Any]],
        combine: Callable[[list[Json], list[Json]], list[Json] | Awaitable[list[Json]]] | None,
    ) -> None:
        self._log = log
        self._agent = agent
        self._context = context if isinstance(context, RunContextWrapper) else RunContextWrapper(context)
        self._guardrails = guardrails
        self._combine = combine
        self._tripwire: Exception | None = None

    async def run(self, has_input: bool) -> None:
        """Raises if the guards leave the run nothing to reply to."""
        if not (self._guardrails or self._combine):
            return
        chat = self._log.chat
        call = self._log.store.run
        verdicts: list[guards.Verdict] = []
        events = guards.unguarded(FRAMEWORK, await call(guards.last_turn(chat)))
        for event in events:
            given = await call(to_items(chat, [event]))
            if given and (left := await self._left_of(given)) != given:
                verdicts.append((event, parts_of(left[-1]) if left else None))
        await call(guards.carry_out(chat, verdicts, "openai-responses"))
        if not has_input and guards.blocks_all(verdicts, events):
            raise self._tripwire or guards.nothing_left(chat)

    async def _left_of(self, given: list[Json]) -> list[Json]:
        items = clone(given) if self._combine is None else await resolved(self._combine([], clone(given)))
        for guardrail in self._guardrails:
            result = await guardrail.run(self._agent, cast(Any, clone(items)), self._context)
            if result.output.tripwire_triggered:
                self._tripwire = InputGuardrailTripwireTriggered(result)
                return []
        # The callback may add items of its own.
        return given if all(item in items for item in given) else [item for item in items if item.get("role") == "user"]


def parts_of(item: Json) -> list[Json]:
    content = item["content"]
    return [{"type": "input_text", "text": content}] if isinstance(content, str) else list(content)
