"""Runs trials: extra calls of the `before_agent` and `before_model` hooks, with texts that the hooks would miss.

The hooks see only the graph's state, which omits queued or appended messages, and the last tool results of a failed
run. A trial uses a copy of the state, so that no checkpoint contains a text that a guard would hide. The rest of the
adapter calls only the functions above `GuardRunner`.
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
    is_user,
    to_parts,
)
from .._data.cache import clone
from .._types import Format, Json
from . import _framework
from ._events import ends_turn, is_edited, masked
from ._graph import has_input, is_by_hook
from ._hook import Hook, first_states
from ._rebuilt import restore_later

# The config for the adapter's extra calls of hooks. If a hook calls a model, this tag keeps that model's text out of
# the agent's stream.
HIDDEN: RunnableConfig = {"tags": [TAG_NOSTREAM]}
State = dict[str, Any]
OVERTAKEN = "fastpaca_overtaken"
KINDS = ("before_agent", "before_model")

# Maps each run to the texts that its hooks have already checked. Each set contains a content digest (`trials.identity`)
# for each accepted user message, and the ID of each checked tool result.
passed_in: weakref.WeakKeyDictionary[object, set[str]] = weakref.WeakKeyDictionary()
# Maps each run without input to the queued or appended message, if any, that its hooks have received as input.
newest_in: weakref.WeakKeyDictionary[object, list[BaseMessage]] = weakref.WeakKeyDictionary()


def may_bring_input(messages: Sequence[BaseMessage]) -> bool:
    return not has_input(messages) and bool(_framework.hooks(*KINDS))


async def bring_input(hook: Hook) -> Json | None:
    """Passes queued or appended messages through the guards, at the start of a run that has no input.

    Returns a state update that makes the newest accepted message the run's input, or ends the run with a hook's reply.
    Returns `None` if there is nothing to check.
    """
    runner = GuardRunner(hook)
    update = None
    with hook.storing():
        if await hook.run(runner.take_turn()):
            if refusal := await runner.run():
                return {"messages": refusal, "jump_to": "end"}
            update = {"messages": await hook.run(runner.newest())}
    _framework.hide_step()
    return update


async def before_model(hook: Hook, window: Json) -> list[BaseMessage] | None:
    """Runs the application's hooks on any texts in the window that they have not checked, before a model call.

    Returns `None` if there are no such texts. Otherwise returns a list, and the caller must read the window again. The
    list is empty if the model may be called, or else contains the reply that a hook has given instead of the model.
    """
    runner = GuardRunner(hook)
    if runner.may_find(window["messages"]) and await hook.run(runner.find()):
        return await runner.run(window)
    return None


async def leaves_waiting(hook: Hook) -> bool:
    """Whether a stored text is still unchecked because a hook, such as a limit on model calls, has replied first."""
    return any(map(is_by_hook, hook.step.graph.messages[-1:])) and await hook.run(GuardRunner(hook).find())


def restore_input_id(messages: Sequence[BaseMessage], before_hooks: Sequence[BaseMessage]) -> None:
    """Restores the ID of the queued or appended message that is this run's input, if a hook has rebuilt the message.

    With a new ID, the message would be stored a second time.
    """
    given = newest_in.get(_framework.current_run())
    if not given or any(message.id == given[0].id for message in messages):
        return
    known = {message.id for message in before_hooks}
    new = itertools.takewhile(lambda each: is_user(each) and each.id not in known, reversed(messages))
    if found := trials.counterpart(given[0].text, list(new), lambda each: each.text):
        found.id = given[0].id


def note_overtaken(messages: Sequence[BaseMessage]) -> State | None:
    """Returns a state update that lists the tool results between the model's last response and the run's input.

    These results come from a failed run, and guards may not have checked them. Call this function before any hook of
    the application runs, because a message that a hook adds looks like input.
    """
    start = max((at for at, message in enumerate(messages, 1) if message.type == "ai"), default=0)
    if not start or MARK not in messages[start - 1].response_metadata or messages[-1].type == "tool":
        return None
    results = [message.id for message in messages[start:] if message.type == "tool"]
    return {OVERTAKEN: results} if results else None


class GuardRunner:
    """Makes extra calls of the application's hooks (trials), so that they check stored texts that they would miss.

    Call `find` to look for unchecked texts, and then `run` if there are any.
    """

    format: Format = "ai-sdk"

    def __init__(self, hook: Hook) -> None:
        self._hook = hook
        self._chat = hook.step.chat
        self._graph = hook.step.graph
        self._state = hook.state
        self._waiting: list[Json] = []
        self._results: list[Json] = []
        self._window: list[Json] = []
        self._result_verdicts: list[Verdict] = []
        self._found = trials.Findings()

    @property
    def _passed(self) -> set[str]:
        return passed_in.setdefault(_framework.current_run(), set())

    def may_find(self, window: list[Json]) -> bool:
        """Whether the window appears to contain a user message or tool result that the guards have not checked.

        If it does not, the caller can skip `find`, which sends a request to the server.
        """
        return bool(self._unpassed(window) or self._lost_results(window))

    async def find(self) -> bool:
        """Reads the texts that the guards have yet to check, and returns whether there are any.

        Returns false with `trials=False`, or if the application has no `before_agent` or `before_model` hook.
        """
        if not (self._chat.has_trials and _framework.hooks(*KINDS)):
            return False
        turn = await guards.last_turn(self._chat)
        self._waiting = self._unpassed(turn)
        self._results = self._lost_results(turn)
        return bool(self._waiting or self._results)

    async def take_turn(self) -> bool:
        """Returns whether there are texts for the guards to check now. If so, also saves the graph's messages.

        Saving begins the run's streamed reply, if there is one. The reply may begin only at an expected version of the
        conversation, so that only one worker replies. It must therefore begin before a guard's edit changes that
        version.
        """
        step = self._hook.step
        await step.bind_without_input()
        if not await self.find() or await step.ends_unsaved():
            return False
        step.calls_model = True
        await step.save()
        if step.has_gone_back:
            await self.find()
        return True

    async def run(self, window: Json | None = None) -> list[BaseMessage]:
        """Passes the unchecked texts through the hooks, and edits or removes the events that the hooks mask or block.

        Returns an empty list if the model may be called. Otherwise returns the hooks' reply, or raises their error.
        """
        whole = {event["seq"]: event for event in self._results}
        events = (window or await self._hook.run(self._chat.guess_window()))["messages"]
        self._window = [event if "to_seq" in event else whole.get(event["seq"], event) for event in events]
        await self._try_all()
        await self._hook.run(guards.carry_out(self._chat, [*self._result_verdicts, *self._found.verdicts]))
        self._passed.update(self._found.passed)
        if not (stop := self._found.stop(has_input(self._graph.messages))):
            return []
        if stop.error or not stop.refusal:
            raise stop.error or guards.nothing_left(self._chat)
        return list(stop.refusal)

    async def newest(self) -> list[BaseMessage]:
        """Returns the newest queued or appended message that the guards have accepted, to use as the run's input."""
        waiting = guards.unguarded(FRAMEWORK, await guards.last_turn(self._chat))
        passed = [as_input(event) for event in waiting if trials.identity(event["parts"]) in self._passed]
        messages = list(filter(None, passed))[-1:]
        if any(message.id == NO_INPUT for message in self._graph.given):
            messages = [message.model_copy(update={"id": NO_INPUT}) for message in messages]
        newest_in[_framework.current_run()] = clone(messages)
        _framework.hide_messages(messages)
        return messages

    async def ask(self, history: list[BaseMessage], message: BaseMessage) -> BaseMessage | Stop:
        history = history if self._graph.has_history else []
        own = message.model_copy(update={"id": f"{NO_INPUT}-trial"})
        left = await self._try(self._state, [*history, own], *KINDS)
        if isinstance(left, Stop):
            return left
        known = {each.id for each in history}
        new = [each for each in left if each.id == own.id] or trials.added(left, history, to_parts)
        candidates = [each for each in new if is_user(each) and each.id not in known]
        found = trials.counterpart(message.text, candidates, lambda each: each.text)
        return found.model_copy(update={"id": None}) if found else Stop()

    def parts(self, message: BaseMessage) -> list[Json]:
        return to_parts(message)

    async def _try_all(self) -> None:
        await self._run(self._state)
        if not (stop := self._found.undecided) or trials.is_outage(stop):
            return
        # Repeat the check with the state from the start of the run, because the hooks have stopped without objecting to
        # a particular text. The cause may be a hook that limits model calls, and has already counted the coming call.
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
            user_messages = [message for message in from_events(self._window) if is_user(message)]
            self._found = await trials.try_messages(
                self, self._history(), waiting, user_messages, HumanMessage(trials.GREETING)
            )

    def _unpassed(self, events: list[Json]) -> list[Json]:
        if not (waiting := guards.unguarded(FRAMEWORK, events)):
            return []
        # Count a queued or appended message as checked by the guards if the graph's state already contains it. An
        # earlier run, which then paused or failed, checked the message before adding it to the state.
        ids = set(map(input_id, waiting))
        self._passed.update(trials.identity(to_parts(message)) for message in self._graph.given if message.id in ids)
        return trials.unpassed(waiting, self._passed)

    def _lost_results(self, events: list[Json]) -> list[Json]:
        """Returns the last tool results of a failed run, if the hooks would miss them.

        Hooks miss a result if the state omits it, or if newer input follows it.
        """
        results = [e for e in guards.unseen(events) if e["role"] == "tool" and FRAMEWORK in e["metadata"] and "id" in e]
        if not (results and self._graph.is_first):
            return []
        overtaken = () if ends_turn(results[-1]) else self._state.get(OVERTAKEN, ())
        known = {*(message.id for message in self._graph.messages if message.id not in overtaken), *self._passed}
        return [event for event in results if event["id"] not in known and not guards.is_notice(event)]

    def _history(self) -> list[BaseMessage]:
        """Returns the state's messages before the run's input, as the history for an extra call of the hooks.

        The history comes from the graph's state instead of the window, to match what hooks receive in a real run.
        """
        messages = [message for message in self._graph.given if not is_instruction(message)]
        end = max((at for at, message in enumerate(messages, 1) if not is_user(message)), default=0)
        return messages[:end] if self._graph.has_history else []

    def _histories(self) -> tuple[list[BaseMessage], Json, list[list[BaseMessage]]]:
        """Builds the message lists in which the hooks check a failed turn's last tool results.

        Returns the messages before that turn, the event of the turn's user message, and one or two histories. The first
        history ends with the whole turn. The second, if any, omits the turn's earlier tool calls and results.
        """
        events = [event for event in self._window if event["seq"] <= self._results[-1]["seq"]]
        asked = max((at for at, event in enumerate(events) if event["role"] == "user"), default=0)
        called = max((at for at, event in enumerate(events) if guards.is_response(event)), default=0)
        turns = [events[asked:], [events[asked], *events[called:]]] if called > asked + 1 else [events[asked:]]
        in_turn = {message.id for message in from_events(turns[0])} - {None}
        earlier = list(itertools.takewhile(lambda message: message.id not in in_turn, self._history()))
        return earlier, events[asked], [[*earlier, *from_events(turn)] for turn in turns]

    async def _try_results(self, state: Mapping[str, Any]) -> Stop | None:
        """Passes a failed run's last tool results through the hooks, and records edits for masked or blocked results.

        Returns a `Stop` if the hooks stop the run, but none of the results is the cause.
        """
        earlier, asked, histories = self._histories()
        ids = [event["id"] for event in self._results]

        async def ask(history: list[BaseMessage], withheld: set[str]) -> list[BaseMessage] | Stop:
            return await self._try_round(state, with_texts(history, dict.fromkeys(withheld, guards.WITHHELD)))

        async def ask_about(texts: dict[str, str]) -> dict[str, str]:
            messages = with_texts(histories[-1], dict.fromkeys(blocked, guards.WITHHELD) | texts)
            again = await self._try_round(state, messages)
            return {} if isinstance(again, Stop) else {each.id or "": each.text for each in again}

        async def ask_without() -> list[BaseMessage] | Stop:
            own = [message for message in self._graph.messages if is_user(message) and has_input(self._graph.messages)]
            return await self._try(state, [*earlier, *(own[-1:] or from_events([asked]))], "before_model")

        left, blocked = await trials.try_results(ids, histories, ask, ask_without)
        if isinstance(left, Stop):
            return left
        withheld = with_texts([x for x in histories[0] if x.id in blocked], dict.fromkeys(blocked, guards.WITHHELD))
        results = {each.id: each for each in [*left, *withheld]}
        edited = [e for e in self._results if e["id"] in results and is_edited(e, results[e["id"]])]
        masks = {event["id"] for event in edited} - set(blocked) if self._chat.redacts_guarded else set()
        doubted = await trials.taken_for_repeats({str(x.id): x.text for x in histories[0] if x.id in masks}, ask_about)
        for event in edited:
            edit = masked(event, results[event["id"]])
            # Record the digest of the unmasked result, which the state still contains. Otherwise a later step would
            # store the unmasked result as a newer edit.
            if own := next((each for each in self._graph.messages if each.id == event["id"]), None):
                edit["metadata"][FRAMEWORK][UNGUARDED] = digest(to_parts(own))
            verdict = Verdict(event, edit, self.format, blocked.get(event["id"]))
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
        left = await self._through(state, [*filter(is_instruction, self._graph.given), *messages], *kinds)
        return left if isinstance(left, Stop) else list(left["messages"])

    async def _through(self, start: Mapping[str, Any], messages: list[BaseMessage], *kinds: str) -> State | Stop:
        """Runs the hooks of these kinds on a copy of the state. Returns the new state.

        Returns a `Stop` instead if a hook raises an error or ends the run.
        """
        state = updated({**start, "messages": [], "jump_to": None}, {"messages": clone(messages)})
        given = {message.id for message in state["messages"]}
        try:
            for hook in map(hidden, _framework.hooks(*kinds)):
                result = hook.invoke(state, HIDDEN) if self._hook.blocks else await hook.ainvoke(state, HIDDEN)
                state = updated(state, result)
                if state["jump_to"] == "end":
                    return Stop(refusal=[m for m in state["messages"] if m.type == "ai" and m.id not in given])
        except GraphBubbleUp:
            raise
        except Exception as error:
            return Stop(error)
        return state


def with_texts(messages: list[BaseMessage], texts: Mapping[str, str]) -> list[BaseMessage]:
    """Returns `messages`, with the content replaced and the artifact removed wherever `texts` contains the ID."""
    updates: dict[str | None, Json] = {id: {"content": text, "artifact": None} for id, text in texts.items()}
    return [each.model_copy(update=updates[each.id]) if each.id in updates else each for each in messages]


def has_own_fields(state: Mapping[str, Any]) -> bool:
    return any(name not in ("messages", "jump_to") and not name.startswith("fastpaca_") for name in state)


def hidden(hook: Runnable[Any, Any]) -> Runnable[Any, Any]:
    """Wraps a hook so that any model that the hook calls inherits the config `HIDDEN`, which hides its output.

    Without the wrapper, the hook's graph node would not pass that config on to the model.
    """
    return RunnableLambda(hook.invoke, afunc=hook.ainvoke)


def updated(state: State, result: Any) -> State:
    update = dict((result.update if isinstance(result, Command) else result) or {})
    new = update.get("messages", [])
    messages = add_messages([], new.value) if isinstance(new, Overwrite) else add_messages(state["messages"], new)
    return state | update | {"messages": messages}
