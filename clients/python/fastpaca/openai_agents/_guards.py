"""Tries the user messages that no run has brought on a run's input callback and input guardrails."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, cast

from agents import Agent, InputGuardrail, InputGuardrailTripwireTriggered, RunContextWrapper

from .._adapters import guards, trials
from .._adapters.guards import Stop
from .._data.cache import clone
from .._types import Format, Json
from ._input import Combine, combined_with
from ._items import FRAMEWORK, content_of, is_user, message_item, parts_of, to_items, window_items
from ._log import SessionLog


class Screen:
    format: Format = "openai-responses"

    def __init__(
        self,
        log: SessionLog,
        agent: Agent[Any],
        context: Any,
        guardrails: Sequence[InputGuardrail[Any]],
        combine: Combine | None,
        limit: int | None,
    ) -> None:
        self._log = log
        self._agent = agent
        self._context = context if isinstance(context, RunContextWrapper) else RunContextWrapper(context)
        self._guardrails = guardrails
        self._combine = combine
        self._limit = limit

    async def run(self, input: list[Json]) -> bool:
        """Returns whether a waiting message has passed. Raises if no model may be called."""
        if not (self._guardrails or self._combine):
            return False
        chat = self._log.chat
        call = self._log.store.run
        if not (events := guards.unguarded(FRAMEWORK, await call(guards.last_turn(chat)))):
            return False
        window = await call(chat.guess_window())
        window["messages"] = [event for event in window["messages"] if event["seq"] < events[0]["seq"]]
        history = [item for _, item in await call(window_items(chat, window))]
        waiting = [(event, await self._items(event)) for event in events]
        said = list(filter(is_user, [*history, *(item for _, items in waiting for item in items), *input]))
        found = await trials.try_messages(self, history, waiting, said, message_item("user", trials.GREETING))
        await call(guards.carry_out(chat, found.verdicts))
        if stop := found.stop(has_input=bool(input)):
            raise stop.error or guards.nothing_left(chat)
        return bool(found.passed)

    async def ask(self, history: list[Json], message: Json) -> Json | Stop:
        history = history if self._limit is None else history[max(0, len(history) - self._limit) :]
        try:
            items, left = await combined_with(self._combine, clone(history), message)
            for guardrail in self._guardrails:
                result = await guardrail.run(self._agent, cast(Any, clone(items)), self._context)
                if result.output.tripwire_triggered:
                    return Stop(InputGuardrailTripwireTriggered(result))
        except Exception as error:
            return Stop(error)
        return left or Stop()

    def parts(self, message: Json) -> list[Json]:
        return parts_of(message)

    async def _items(self, event: Json) -> list[Json]:
        if guards.RESULTS_APART in event:
            # The server translates such a message only together with its calls.
            return [{"role": "user", "content": content_of(event["parts"])}]
        return await self._log.store.run(to_items(self._log.chat, [event]))
