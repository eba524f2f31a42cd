"""Corrects the transcript when a run's guardrails or input callback mask or block a text that is already stored.

Queued and appended messages are checked before the run, with extra calls of the guardrails and the callback. A tool's
result that serves as the final output is replaced if an output guardrail rejects it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, cast

from agents import Agent, InputGuardrailTripwireTriggered, OutputGuardrailTripwireTriggered, RunContextWrapper

from .._adapters import Chat, guards, trials
from .._adapters.events import text_of
from .._adapters.guards import Stop
from .._data.cache import clone
from .._runtime import Work, resolved
from .._types import Format, Json
from . import _items as convert
from ._input import Input
from ._items import FRAMEWORK, call_id, is_result, is_user, parts_of


class GuardRunner:
    """Applies one run's guardrails and input callback to texts that are already stored, such as queued messages.

    `do` runs a coroutine that sends requests to the server.
    """

    format: Format = "openai-responses"

    def __init__(
        self, input: Input, agent: Agent[Any], context: Any, do: Callable[[Work[Any]], Awaitable[Any]]
    ) -> None:
        self._chat = input.log.chat
        self._input = input
        self._agent = agent
        self._context = context if isinstance(context, RunContextWrapper) else RunContextWrapper(context)
        self._do = do
        self.input_guardrails = agent.input_guardrails + (input.config.get("input_guardrails") or [])
        self._callback = input.callback
        input.callback = self._callback and self._combine
        # Whether the guards have accepted a queued or appended message before the run. Reset when the SDK calls the
        # input callback.
        self._has_waiting = False
        self._has_input = True
        # The stored tool results of the last response that an output guardrail may still reject, by call ID.
        self.unchecked: dict[str, object] = {}

    async def before_run(self, input: list[Json]) -> bool:
        """Runs the guards on queued or appended messages, and returns whether any message was edited or removed.

        Raises if the guards could not check a message, or have blocked every message that the run could reply to.
        """
        self._has_input = bool(input)
        has_hooks = self._chat.has_trials and (self.input_guardrails or self._callback)
        if not (has_hooks and (waiting := await self._do(waiting_items(self._chat)))):
            return False
        history = await self._do(items_before(self._chat, waiting[0][0]["seq"]))
        user_messages = list(filter(is_user, [*history, *(item for _, items in waiting for item in items), *input]))
        found = await trials.try_messages(
            self, history, waiting, user_messages, convert.message_item("user", trials.GREETING)
        )
        await self._do(guards.carry_out(self._chat, found.verdicts))
        if stop := found.stop(has_input=self._has_input):
            raise stop.error or guards.nothing_left(self._chat)
        self._has_waiting = bool(found.passed)
        return bool(found.verdicts)

    def guards_output(self, agent: Agent[Any]) -> bool:
        return bool(agent.output_guardrails or self._input.config.get("output_guardrails"))

    def guards_results(self, agent: Agent[Any]) -> bool:
        return self.guards_output(agent) and agent.tool_use_behavior != "run_llm_again"

    async def before_saving(self, items: list[Json]) -> None:
        """Replaces each stored tool result that an output guardrail has rejected with the SDK's notice from `items`."""
        outputs = {str(call_id(item)): item.get("output") for item in items if is_result(item)}
        await self._replace({id: outputs[id] for id, old in self.unchecked.items() if outputs.get(id, old) != old})

    async def after_error(self, error: Exception, *, is_before_model: bool) -> None:
        """Corrects the transcript if the run's error means that a guard has blocked a stored text."""
        is_verdict = is_before_model and isinstance(error, self._chat.guard_errors)
        if isinstance(error, InputGuardrailTripwireTriggered):
            # Count only this run's own tripwire. A hook may have run another agent with the same guardrail on another
            # input.
            own = error.run_data.input_guardrail_results if error.run_data else []
            result = error.guardrail_result
            is_verdict = result.guardrail in self.input_guardrails and any(each is result for each in own)
        if isinstance(error, OutputGuardrailTripwireTriggered):
            await self._replace(dict.fromkeys(self.unchecked, guards.WITHHELD))
        elif is_verdict and not self._chat.has_trials:
            await self._do(self._follow_block(error))

    async def ask(self, history: list[Json], message: Json) -> Json | Stop:
        limit = self._input.limit
        history = history if limit is None else history[max(0, len(history) - limit) :]
        try:
            items, left = await self._combined(clone(history), message)
            for guardrail in self.input_guardrails:
                result = await guardrail.run(self._agent, cast(Any, clone(items)), self._context)
                if result.output.tripwire_triggered:
                    return Stop(InputGuardrailTripwireTriggered(result))
        except Exception as error:
            return Stop(error)
        return left or Stop()

    def parts(self, message: Json) -> list[Json]:
        return parts_of(message)

    async def _follow_block(self, error: Exception) -> None:
        """Removes a queued or appended message that a guard has blocked during a run with `trials=False`.

        The message is removed only if it was the run's only new text. Its original is not redacted if a callback, a
        limit or the window may have hidden part of the message from the guardrails.
        """
        waiting = [item for _, items in await waiting_items(self._chat) for item in items]
        is_whole = not self._callback and self._input.view.items[-1:] == waiting
        await guards.remove_blocked(self._chat, FRAMEWORK, error, has_input=self._has_input, is_whole=is_whole)

    async def _combine(self, history: list[Json], new: list[Json]) -> list[Json]:
        """Calls the application's input callback.

        In a run without input, passes the newest queued or appended message as the input. `before_run` has already
        stored the callback's changes to that message, so they are not applied again.
        """
        has_waiting, self._has_waiting = self._has_waiting, False
        if new or not (has_waiting and history and is_user(history[-1])):
            return cast(list[Json], await resolved(self._callback(history, new)))
        items, left = await self._combined(history[:-1], history[-1])
        return [history[-1] if item is left else item for item in items]

    async def _combined(self, history: list[Json], message: Json) -> tuple[list[Json], Json | None]:
        """Calls the input callback with this user message.

        Returns all resulting items, and the message's item among them, or `None` if the callback has dropped it.
        """
        old = list(history)
        own = clone(message)
        items = await resolved(self._callback(history, [own])) if self._callback else [*history, own]
        if any(item is own for item in items):
            return items, own
        # The callback has copied the message, and items have no ID. So look for the most similar new item.
        known = set(map(id, old))
        new = [item for item in trials.added(items, old, lambda item: item) if is_user(item) and id(item) not in known]
        new += [item for item in items if item == message and id(item) not in known]
        return items, trials.counterpart(text_of(parts_of(message)), new[::-1], lambda item: text_of(parts_of(item)))

    async def _replace(self, outputs: dict[str, Any]) -> None:
        if not outputs:
            return
        for call in outputs:
            del self.unchecked[call]
        verdicts = []
        for event in await self._do(guards.last_turn(self._chat)):
            if (id := call_id(item := convert.to_item(event, {}))) in outputs and is_result(item):
                verdicts.append(guards.Verdict(event, item | {"output": outputs[id]}))
        await self._do(guards.carry_out(self._chat, verdicts))


async def waiting_items(chat: Chat) -> list[tuple[Json, list[Json]]]:
    """Reads each queued or appended user message that has no reply yet, as an event and as items."""
    found = []
    for event in guards.unguarded(FRAMEWORK, await guards.last_turn(chat)):
        if guards.RESULTS_APART in event:
            # Convert the text and files locally if the user message also contains tool results. The server can
            # translate such a message only together with the tool calls.
            found.append((event, [{"role": "user", "content": convert.content_of(event["parts"])}]))
        else:
            found.append((event, await convert.to_items(chat, [event])))
    return found


async def items_before(chat: Chat, seq: int) -> list[Json]:
    window = await chat.guess_window()
    window["messages"] = [event for event in window["messages"] if event["seq"] < seq]
    return [item for _, item in await convert.window_items(chat, window)]
