"""Passes what the graph's state lacks through the agent's `before_agent` and `before_model` hooks, which see only that.

These are queued messages, and the last results of a run that has failed. Each message gets a state of its own. So a
guard that checks only the first or the last one meets them all, and no checkpoint has a text that a guard would hide.
"""

from __future__ import annotations

import itertools
from collections.abc import Mapping
from typing import Any, NamedTuple

from langchain_core.messages import AIMessage, BaseMessage
from langchain_core.runnables import Runnable, RunnableConfig, RunnableLambda
from langgraph.constants import TAG_NOSTREAM
from langgraph.errors import GraphBubbleUp
from langgraph.graph import add_messages
from langgraph.types import Command, Overwrite

from .._adapters import guards
from .._adapters.langchain_messages import FRAMEWORK, from_events, role_of, to_parts
from .._types import Json
from ._framework import hooks
from ._step import Step, is_edited, masked

# A guard may ask a model, whose text is not the agent's.
HIDDEN: RunnableConfig = {"tags": [TAG_NOSTREAM]}
State = dict[str, Any]


class Check(NamedTuple):
    """A user message, or a response and its results."""

    events: list[Json]
    hooks: list[Runnable[Any, Any]]


class Screen:
    """For one step of a run. Call `find`, then `run` or `arun`, then `carry_out`."""

    def __init__(self, step: Step, state: Mapping[str, Any]) -> None:
        self._step = step
        self._state = state
        self._checks: list[Check] = []
        self._verdicts: list[guards.Verdict] = []
        self._results: list[tuple[Json, BaseMessage]] = []
        # How the guards have blocked the last of the blocked messages: with an error, or with messages of their own.
        self.error: Exception | None = None
        self.refusal: list[BaseMessage] = []

    @property
    def blocks_all(self) -> bool:
        return guards.blocks_all(self._verdicts, [c.events[0] for c in self._checks if c.events[-1]["role"] != "tool"])

    async def find(self, window: list[Json] | None = None) -> bool:
        """Whether anything has to pass the guards."""
        if window is not None and not (guards.unguarded(FRAMEWORK, window) or self._lost_round(window)):
            return False
        if not (input_hooks := hooks("before_agent") + hooks("before_model")):
            return False
        turn = await guards.last_turn(self._step.chat)
        self._checks = [Check([event], input_hooks) for event in guards.unguarded(FRAMEWORK, turn)]
        if round := self._lost_round(turn):
            self._checks.append(Check(round, hooks("before_model")))
        return bool(self._checks)

    def run(self) -> None:
        for check in self._checks:
            state = self._state_for(check)
            try:
                for hook in check.hooks:
                    state = state if has_ended(state) else updated(state, hidden(hook).invoke(state, HIDDEN))
            except Exception as error:
                self._block(check, error)
            else:
                self._judge(check, state)

    async def arun(self) -> None:
        for check in self._checks:
            state = self._state_for(check)
            try:
                for hook in check.hooks:
                    state = state if has_ended(state) else updated(state, await hidden(hook).ainvoke(state, HIDDEN))
            except Exception as error:
                self._block(check, error)
            else:
                self._judge(check, state)

    async def carry_out(self) -> None:
        await guards.carry_out(self._step.chat, self._verdicts)
        for event, message in reversed(self._results):
            await guards.mask(self._step.chat, event["seq"], masked(event, message))

    def _lost_round(self, events: list[Json]) -> list[Json]:
        """The last response and its results, if no model has seen these, and the graph lacks them."""
        turn = list(itertools.takewhile(lambda event: not guards.is_response(event), reversed(events)))
        results = [event for event in reversed(turn) if event["role"] == "tool" and FRAMEWORK in event["metadata"]]
        if not (results and self._step.is_first):
            return []
        ids = {message.id for message in self._step.messages}
        lost = [event for event in results if event.get("id") not in ids]
        return [*events[-len(turn) - 1 : -len(turn)], *lost] if lost else []

    def _state_for(self, check: Check) -> State:
        return updated({**self._state, "messages": [], "jump_to": None}, {"messages": from_events(check.events)})

    def _judge(self, check: Check, state: State) -> None:
        if check.events[-1]["role"] == "tool":
            left = {message.id: message for message in state["messages"]}
            results = (event for event in check.events if event["role"] == "tool" and event["id"] in left)
            self._results = [(event, left[event["id"]]) for event in results if is_edited(event, left[event["id"]])]
            return
        given = [to_parts(message) for message in from_events(check.events)]
        said = [to_parts(message) for message in state["messages"] if role_of(message) == "user"]
        if has_ended(state) or (given and not said):
            self._block(check, None)
            self.refusal = [message for message in state["messages"] if isinstance(message, AIMessage)]
        elif given and given[0] not in said:
            self._verdicts.append((check.events[0], said[0]))

    def _block(self, check: Check, error: Exception | None) -> None:
        if isinstance(error, GraphBubbleUp):
            raise error
        if check.events[-1]["role"] != "tool":
            self._verdicts.append((check.events[0], None))
            self.error = error
            return
        notice = {"content": guards.WITHHELD, "artifact": None}
        left = {message.id: message.model_copy(update=notice) for message in from_events(check.events)}
        self._results = [(e, left[e["id"]]) for e in check.events if e["role"] == "tool" and e["id"] in left]


def hidden(hook: Runnable[Any, Any]) -> Runnable[Any, Any]:
    """A node passes its config on only if something around it makes that the current one."""
    return RunnableLambda(hook.invoke, afunc=hook.ainvoke)


def has_ended(state: State) -> bool:
    return bool(state["jump_to"] == "end")


def updated(state: State, result: Any) -> State:
    update = dict((result.update if isinstance(result, Command) else result) or {})
    new = update.get("messages", [])
    messages = add_messages([], new.value) if isinstance(new, Overwrite) else add_messages(state["messages"], new)
    return state | update | {"messages": messages}
