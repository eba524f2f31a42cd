"""Tries what they would miss on the agent's `before_agent` and `before_model` hooks, which see only the graph's state.

These are the user messages that no run has brought, and the last results of a run that has failed. The trials use a
copy of the state, so no checkpoint has a text that a guard would hide.
"""

from __future__ import annotations

import itertools
import weakref
from collections.abc import Mapping, Sequence
from typing import Any

from langchain_core.messages import BaseMessage, HumanMessage
from langchain_core.runnables import Runnable, RunnableConfig, RunnableLambda
from langgraph.constants import TAG_NOSTREAM
from langgraph.errors import GraphBubbleUp
from langgraph.graph import add_messages
from langgraph.types import Command, Overwrite

from .._adapters import guards, trials
from .._adapters.events import digest
from .._adapters.guards import Stop, Verdict
from .._adapters.langchain_messages import (
    FRAMEWORK,
    MARK,
    NO_INPUT,
    UNGUARDED,
    as_input,
    from_events,
    input_id,
    is_instruction,
    role_of,
    to_parts,
)
from .._data.cache import clone
from .._types import Format, Json
from . import _framework
from ._events import ends_turn, is_edited, masked
from ._graph import has_input
from ._rebuilt import restore_later
from ._step import Step

# A guard may ask a model, whose text is not the agent's.
HIDDEN: RunnableConfig = {"tags": [TAG_NOSTREAM]}
State = dict[str, Any]
OVERTAKEN = "fastpaca_overtaken"

# For each run: the identities of the messages, and the IDs of the results, that its hooks have passed.
passed_in: weakref.WeakKeyDictionary[object, set[str]] = weakref.WeakKeyDictionary()
# For each run: its state before any hook.
first_states: weakref.WeakKeyDictionary[object, State] = weakref.WeakKeyDictionary()
# For each run without input: the waiting message that its hooks have got as their input, if there is one.
newest_in: weakref.WeakKeyDictionary[object, list[BaseMessage]] = weakref.WeakKeyDictionary()


class Screen:
    """For one step of a run. If `find` returns true, call `read_history`, `run` and `carry_out`."""

    format: Format = "ai-sdk"

    def __init__(self, step: Step, state: Mapping[str, Any], *, blocks: bool) -> None:
        self._step = step
        self._state = state
        self._blocks = blocks
        self._waiting: list[Json] = []
        self._results: list[Json] = []
        self._window: list[Json] = []
        self._result_verdicts: list[Verdict] = []
        self._found = trials.Findings()

    @property
    def _passed(self) -> set[str]:
        return passed_in.setdefault(_framework.current_run(), set())

    async def find(self, window: list[Json] | None = None) -> bool:
        """Whether anything has yet to pass the guards. A `window` may show without a request that nothing has."""
        if window is not None and not (self._unpassed(window) or self._lost_results(window)):
            return False
        if not _framework.hooks("before_agent", "before_model"):
            return False
        turn = await guards.last_turn(self._step.chat)
        self._waiting = self._unpassed(turn)
        self._results = self._lost_results(turn)
        return bool(self._waiting or self._results)

    async def read_history(self, window: Json | None = None) -> None:
        """The window, with the whole texts of the results."""
        whole = {event["seq"]: event for event in self._results}
        events = (window or await self._step.chat.guess_window())["messages"]
        self._window = [event if "to_seq" in event else whole.get(event["seq"], event) for event in events]

    async def run(self) -> None:
        """With `blocks`, it never suspends."""
        await self._run(self._state)
        if not (stop := self._found.undecided) or trials.is_outage(stop):
            return
        # A limit has already counted the call that is about to be made, so the trial is repeated as in a new run.
        first = first_states.get(_framework.current_run())
        if first is None or not (has_own_fields(self._state) or (self._results and _framework.hooks("before_agent"))):
            return
        begun = await self._through(first, first["messages"], "before_agent") if self._results else first
        if not isinstance(begun, Stop):
            self._state = first
            await self._run(begun)

    async def _run(self, state_for_results: Mapping[str, Any]) -> None:
        self._found = trials.Findings()
        if self._results:
            self._found.undecided = await self._try_results(state_for_results)
        if self._waiting and not self._found.undecided:
            waiting = [(event, from_events([event])) for event in self._waiting]
            said = [message for message in from_events(self._window) if role_of(message) == "user"]
            self._found = await trials.try_messages(self, self._history(), waiting, said, HumanMessage(trials.GREETING))

    async def carry_out(self) -> list[BaseMessage]:
        """If no model may be called, raises the hooks' error, or returns their own response."""
        await guards.carry_out(self._step.chat, [*self._result_verdicts, *self._found.verdicts])
        self._passed.update(self._found.passed)
        if not (stop := self._found.stop(has_input(self._step.graph.messages))):
            return []
        if stop.error or not stop.refusal:
            raise stop.error or guards.nothing_left(self._step.chat)
        return list(stop.refusal)

    async def newest(self) -> list[BaseMessage]:
        """The newest message that has passed, as the input of a run that has none."""
        waiting = guards.unguarded(FRAMEWORK, await guards.last_turn(self._step.chat))
        passed = [as_input(event) for event in waiting if trials.identity(event["parts"]) in self._passed]
        messages = list(filter(None, passed))[-1:]
        if any(message.id == NO_INPUT for message in self._step.graph.given):
            messages = [message.model_copy(update={"id": NO_INPUT}) for message in messages]
        newest_in[_framework.current_run()] = clone(messages)
        return messages

    async def ask(self, history: list[BaseMessage], message: BaseMessage) -> BaseMessage | Stop:
        history = history if self._step.graph.has_history else []
        own = message.model_copy(update={"id": f"{NO_INPUT}-trial"})
        left = await self._try(self._state, [*history, own], "before_agent", "before_model")
        if isinstance(left, Stop):
            return left
        known = {each.id for each in history}
        new = [each for each in left if each.id == own.id] or trials.added(left, history, to_parts)
        candidates = [each for each in new if role_of(each) == "user" and each.id not in known]
        found = trials.counterpart(message.text, candidates, lambda each: each.text)
        return found.model_copy(update={"id": None}) if found else Stop()

    def parts(self, message: BaseMessage) -> list[Json]:
        return to_parts(message)

    def _unpassed(self, events: list[Json]) -> list[Json]:
        if not (waiting := guards.unguarded(FRAMEWORK, events)):
            return []
        # A run that was paused or has failed has its input in the state, which had passed before it got there.
        ids = set(map(input_id, waiting))
        self._passed.update(
            trials.identity(to_parts(message)) for message in self._step.graph.given if message.id in ids
        )
        return trials.unpassed(waiting, self._passed)

    def _lost_results(self, events: list[Json]) -> list[Json]:
        """The results that no model has seen, and that the graph lacks, or has only before a later run's input."""
        results = [e for e in guards.unseen(events) if e["role"] == "tool" and FRAMEWORK in e["metadata"] and "id" in e]
        if not (results and self._step.graph.is_first):
            return []
        overtaken = () if ends_turn(results[-1]) else self._state.get(OVERTAKEN, ())
        known = {*(message.id for message in self._step.graph.messages if message.id not in overtaken), *self._passed}
        return [event for event in results if event["id"] not in known and not guards.is_notice(event)]

    def _history(self) -> list[BaseMessage]:
        """What the hooks get before a run's input. The window may have more, which they never see in a real run."""
        messages = [message for message in self._step.graph.given if not is_instruction(message)]
        end = max((at for at, message in enumerate(messages, 1) if role_of(message) != "user"), default=0)
        return messages[:end] if self._step.graph.has_history else []

    async def _try_results(self, state: Mapping[str, Any]) -> Stop | None:
        """Returns a stop that no result is the cause of."""
        events = [event for event in self._window if event["seq"] <= self._results[-1]["seq"]]
        asked = max((at for at, event in enumerate(events) if event["role"] == "user"), default=0)
        called = max((at for at, event in enumerate(events) if guards.is_response(event)), default=0)
        turns = [events[asked:], [events[asked], *events[called:]]] if called > asked + 1 else [events[asked:]]
        in_turn = {message.id for message in from_events(turns[0])} - {None}
        earlier = list(itertools.takewhile(lambda message: message.id not in in_turn, self._history()))
        histories = [[*earlier, *from_events(turn)] for turn in turns]
        ids = [event["id"] for event in self._results]

        async def ask(history: list[BaseMessage], withheld: set[str]) -> list[BaseMessage] | Stop:
            return await self._try_round(state, with_texts(history, dict.fromkeys(withheld, guards.WITHHELD)))

        async def ask_about(texts: dict[str, str]) -> dict[str, str]:
            messages = with_texts(histories[-1], dict.fromkeys(blocked, guards.WITHHELD) | texts)
            again = await self._try_round(state, messages)
            return {} if isinstance(again, Stop) else {each.id or "": each.text for each in again}

        async def ask_without() -> list[BaseMessage] | Stop:
            own = [
                message
                for message in self._step.graph.messages
                if role_of(message) == "user" and has_input(self._step.graph.messages)
            ]
            return await self._try(state, [*earlier, *(own[-1:] or from_events([events[asked]]))], "before_model")

        left, blocked = await trials.try_results(ids, histories, ask, ask_without)
        if isinstance(left, Stop):
            return left
        withheld = with_texts([x for x in histories[0] if x.id in blocked], dict.fromkeys(blocked, guards.WITHHELD))
        results = {each.id: each for each in [*left, *withheld]}
        edited = [e for e in self._results if e["id"] in results and is_edited(e, results[e["id"]])]
        masks = {event["id"] for event in edited} - set(blocked) if self._step.chat.redacts_guarded else set()
        doubted = await trials.taken_for_repeats({str(x.id): x.text for x in histories[0] if x.id in masks}, ask_about)
        for event in edited:
            edit = masked(event, results[event["id"]])
            # The graph keeps its own copy, which a later step must not take for a newer edit.
            if own := next((each for each in self._step.graph.messages if each.id == event["id"]), None):
                edit["metadata"][FRAMEWORK][UNGUARDED] = digest(to_parts(own))
            verdict = Verdict(event["seq"], edit, self.format, blocked.get(event["id"]))
            self._result_verdicts.append(verdict._replace(is_certain=event["id"] not in doubted))
        self._passed.update(ids)
        self._results = []
        return None

    async def _try_round(self, state: Mapping[str, Any], messages: list[BaseMessage]) -> list[BaseMessage] | Stop:
        left = await self._try(state, messages, "before_model")
        if not isinstance(left, Stop):
            last = itertools.takewhile(lambda message: message.type != "ai", reversed(left))
            restore_later([message for message in last if message.type == "tool"], self._results, lambda _: True)
        return left

    async def _try(
        self, state: Mapping[str, Any], messages: list[BaseMessage], *kinds: str
    ) -> list[BaseMessage] | Stop:
        left = await self._through(state, [*filter(is_instruction, self._step.graph.given), *messages], *kinds)
        return left if isinstance(left, Stop) else list(left["messages"])

    async def _through(self, start: Mapping[str, Any], messages: list[BaseMessage], *kinds: str) -> State | Stop:
        """The state after the hooks of these kinds."""
        state = updated({**start, "messages": [], "jump_to": None}, {"messages": clone(messages)})
        given = {message.id for message in state["messages"]}
        try:
            for hook in map(hidden, _framework.hooks(*kinds)):
                result = hook.invoke(state, HIDDEN) if self._blocks else await hook.ainvoke(state, HIDDEN)
                state = updated(state, result)
                if state["jump_to"] == "end":
                    return Stop(refusal=[m for m in state["messages"] if m.type == "ai" and m.id not in given])
        except GraphBubbleUp:
            raise
        except Exception as error:
            return Stop(error)
        return state


def with_texts(messages: list[BaseMessage], texts: Mapping[str, str]) -> list[BaseMessage]:
    """With stand-ins for the results that have these IDs."""
    updates: dict[str | None, Json] = {id: {"content": text, "artifact": None} for id, text in texts.items()}
    return [each.model_copy(update=updates[each.id]) if each.id in updates else each for each in messages]


def restore_input_id(messages: Sequence[BaseMessage], before_hooks: Sequence[BaseMessage]) -> None:
    """A hook may have replaced a waiting message by one with another ID, which would be stored a second time."""
    given = newest_in.get(_framework.current_run())
    if not given or any(message.id == given[0].id for message in messages):
        return
    known = {message.id for message in before_hooks}
    new = itertools.takewhile(lambda each: role_of(each) == "user" and each.id not in known, reversed(messages))
    if found := trials.counterpart(given[0].text, list(new), lambda each: each.text):
        found.id = given[0].id


def has_own_fields(state: Mapping[str, Any]) -> bool:
    return any(name not in ("messages", "jump_to") and not name.startswith("fastpaca_") for name in state)


def note_overtaken(messages: Sequence[BaseMessage]) -> State | None:
    """Notes the results that a run's input follows. Later on, a hook's message could not be told from that input."""
    start = max((at for at, message in enumerate(messages, 1) if message.type == "ai"), default=0)
    if not start or MARK not in messages[start - 1].response_metadata or messages[-1].type == "tool":
        return None
    results = [message.id for message in messages[start:] if message.type == "tool"]
    return {OVERTAKEN: results} if results else None


def hidden(hook: Runnable[Any, Any]) -> Runnable[Any, Any]:
    """A node passes its config on only if something around it makes that the current one."""
    return RunnableLambda(hook.invoke, afunc=hook.ainvoke)


def updated(state: State, result: Any) -> State:
    update = dict((result.update if isinstance(result, Command) else result) or {})
    new = update.get("messages", [])
    messages = add_messages([], new.value) if isinstance(new, Overwrite) else add_messages(state["messages"], new)
    return state | update | {"messages": messages}
