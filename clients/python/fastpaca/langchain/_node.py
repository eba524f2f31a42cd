"""Makes the middleware's model call from a node of the application's own graph.

An agent calls the middleware's hooks, and keeps the middleware's fields in its state. Another graph does neither. So
this module builds the request and the state that an agent would pass, and then runs the same `Call` and `Step`.
"""

from __future__ import annotations

import itertools
import uuid
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

from langchain.agents.middleware import ModelRequest, ModelResponse
from langchain_core.language_models import LanguageModelInput
from langchain_core.messages import AIMessage, BaseMessage, convert_to_messages
from langchain_core.runnables import RunnableConfig
from langchain_core.runnables.config import var_child_runnable_config

from .._adapters.events import kept_by
from .._adapters.langchain_messages import FRAMEWORK, MARK, call_ids, is_user
from .._http.errors import ignoring
from .._runtime import setting
from .._types import Json
from . import _framework
from ._call import Call
from ._events import is_tool_use
from ._graph import is_stored, with_ids
from ._hook import Hook
from ._model import BoundModel, Model
from ._rebuilt import is_same
from ._step import Step


class LastCall(NamedTuple):
    reply: AIMessage
    is_saved: bool


# Maps each run of a graph, and then a conversation's ID, to the outcome of the run's last `invoke`.
last_calls: weakref.WeakKeyDictionary[object, dict[str, LastCall]] = weakref.WeakKeyDictionary()


class Node:
    """Performs one call of the middleware's `invoke` or `save` from a node of the application's own graph.

    `blocks` is true for a blocking call. The coroutines of this class then never suspend, so they need no event loop.
    """

    def __init__(
        self, id_of: Callable[[object], str], hook_in: Callable[[str, Json, bool], Hook | None], blocks: bool
    ) -> None:
        self._id_of = id_of
        self._hook_in = hook_in
        self._blocks = blocks

    async def invoke(
        self,
        model: Model,
        input: LanguageModelInput,
        config: RunnableConfig | None,
        send: LanguageModelInput | None,
        save: bool,
    ) -> AIMessage:
        bound = BoundModel(model, config)
        messages = as_messages(input)
        requested = messages if send is None else as_messages(send)

        async def handler(request: ModelRequest[Any]) -> ModelResponse[Any]:
            system = [request.system_message] if request.system_message else []
            reply = await self._call_model(bound.for_request(request), [*system, *request.messages], config, save)
            reply.id = reply.id or str(uuid.uuid4())
            return ModelResponse([reply])

        with self._in_node(config):
            if (hook := await self._hook(messages)) is None:
                return await self._call_model(model, requested, config, is_streamed=False)
            call = Call(hook, bound.request(requested))
            reply: AIMessage = (await call.run(handler)).result[0]
            warn_of_dropped(hook.step, call.window)
            last_calls.setdefault(_framework.current_run(), {})[self._id] = LastCall(reply, save)
            if save:
                await self._save([*messages, reply])
            else:
                hook.note_end()
            return reply

    async def save(self, state: Any) -> None:
        given = state["messages"] if isinstance(state, Mapping) else getattr(state, "messages", state)
        messages = as_messages(given)
        with self._in_node(None):
            if any(map(is_stored, messages)):
                await self._save(messages)

    @contextmanager
    def _in_node(self, config: RunnableConfig | None) -> Iterator[None]:
        """Records the running node's conversation ID and position. Raises if no node of a graph is running."""
        # Use `config` as the running node's config if LangGraph has not set the context variable. Before Python 3.11,
        # LangGraph cannot set that variable for an asynchronous node.
        with setting(var_child_runnable_config, var_child_runnable_config.get() or config):
            if _framework.loop_of(_framework.config()) is None:
                raise RuntimeError("call the middleware's `invoke` and `save` in a node or a task of a running graph")
            self._id = self._id_of(_framework.config()["configurable"].get("thread_id"))
            self._position = _framework.position_of_call()
            yield

    async def _hook(self, messages: list[BaseMessage]) -> Hook | None:
        """Returns the context for storing these messages, or `None` in a tool or subagent, which stores none."""
        task = next(_framework.tasks())
        caller = tool_caller(self._id, task)
        # Detect a model call inside a tool. A node that runs tools continues the chat only if its messages contain the
        # tool call, followed by results. Any other list is a tool's private prompt.
        if caller and task.runs_tools() and not contains(messages[:-1], caller):
            return None
        name_additions(messages)
        state: Json = {"messages": messages}
        last = last_calls.get(task.loop, {}).get(self._id)
        if last is not None:
            # Treat this call as a continuation of the run, unless the graph has discarded the model's last stored
            # reply. In that case, treat the call as the start of a run, which is allowed to rewind the discarded reply.
            state["fastpaca_running"] = not last.is_saved or contains(messages, last.reply)
            state["fastpaca_stored"] = last.reply.response_metadata.get(MARK)
        if (hook := self._hook_in(self._id, state, self._blocks)) is None:
            return None
        await hook.run(recover_ids(hook.step))
        return hook._replace(position=self._position)

    async def _call_model(
        self, model: Model, messages: Sequence[BaseMessage], config: RunnableConfig | None, is_streamed: bool
    ) -> AIMessage:
        config = config or {}
        metadata = {**_framework.config().get("metadata", {}), **config.get("metadata", {})}
        config = {**config, "metadata": metadata | {_framework.IS_STREAMED: is_streamed}}
        return model.invoke(messages, config) if self._blocks else await model.ainvoke(messages, config)

    async def _save(self, messages: list[BaseMessage]) -> None:
        if hook := await self._hook(messages):
            with hook.storing(is_end=True):
                await hook.run(save_output(hook.step))


async def save_output(step: Step) -> None:
    step.is_node_output = True
    graph = step.graph
    ends_turn = graph.messages[-1].type == "ai" and not call_ids(graph.messages[-1])
    # Detect a history that the application keeps itself. Its messages have new IDs in each run, so they must be matched
    # with the log by content, which only `Step.save` does.
    is_unmarked_history = not (graph.mark or graph.has_checkpointer) and sum(map(is_user, graph.messages)) > 1
    if ends_turn and not is_unmarked_history:
        await step.save_end()
    elif not await step.save_response():
        await step.save()


def as_messages(input: LanguageModelInput) -> list[BaseMessage]:
    return convert_to_messages([input] if isinstance(input, str) else input)


def contains(messages: Sequence[BaseMessage], wanted: BaseMessage) -> bool:
    return any(message.id == wanted.id for message in reversed(messages))


def name_additions(messages: list[BaseMessage]) -> None:
    """Assigns IDs to the messages that the node has added, so that the state and the log will have the same IDs."""
    stored = list(filter(is_stored, messages))
    # Assign IDs only if the first message has one. Otherwise the application's graph does not use message IDs, and the
    # class `Graph` derives them at every step.
    if stored and stored[0].id:
        for message, named in zip(stored, with_ids(stored, ""), strict=True):
            if not message.id:
                message.id = named.id


async def recover_ids(step: Step) -> None:
    """Recovers the message IDs of a graph that assigns none, starting from the ID of the transcript's first event.

    The IDs usually derive from a random seed that `invoke` saves in the first reply's metadata. This function is needed
    if that reply did not come from `invoke`, and so contains no seed.
    """
    graph = step.graph
    messages = list(filter(is_stored, graph.given))
    first_reply = next((message for message in messages if message.type == "ai"), None)
    if first_reply is None or MARK in first_reply.response_metadata or messages[0].id:
        return
    with ignoring("not_found"):
        for event in (await step.chat.read("events", limit=1, include_taken_back=False))["events"]:
            if "id" in event and (event.get("erased") or is_same(event, messages[0])):
                messages[0] = messages[0].model_copy(update={"id": event["id"]})
                graph.messages = with_ids(messages, graph.seed)


def warn_of_dropped(step: Step, window: list[Json]) -> None:
    """Warns once if the graph has a checkpointer, and the model has received messages that the state has dropped."""
    if not step.graph.has_checkpointer:
        return
    known = step.graph.by_id()
    missing = (event for event in window if "id" in event and event["id"] not in known)
    # Ignore other writers' messages, which were never in the state. Also ignore tool calls and results, which the state
    # may omit after a failed or stopped run.
    own = (event for event in missing if FRAMEWORK in event["metadata"])
    if any(not (is_tool_use(event) or was_tool_message(event)) for event in own):
        step.chat.warn_once(
            "dropped",
            f"The model still receives messages of {step.chat.id!r} that the graph's state has dropped. To forget "
            "them, call the conversation's `remove`, `rewind` or `clear`. To change the messages of one call only, "
            "pass the whole state to `invoke`, and the changed list as `send`.",
        )


def was_tool_message(event: Json) -> bool:
    """Whether the event was originally stored as a `ToolMessage`.

    The event's role cannot show this, because the window presents a tool result that arrived late as a user message.
    """
    original = kept_by(FRAMEWORK, event).get("original")
    return isinstance(original, dict) and original.get("type") == "tool"


def tool_caller(conversation: str, task: _framework.Task) -> AIMessage | None:
    """Returns the last message of the task's graph if it is a model's reply in this conversation and calls tools."""
    last_call = last_calls.get(task.loop, {}).get(conversation)
    # Fall back to the reply of the run's last `invoke`, because LangGraph's functional API has no state to read
    # messages from.
    last = task.last_message() or (last_call and last_call.reply)
    if not (isinstance(last, AIMessage) and last.tool_calls):
        return None
    return last if last.response_metadata.get(MARK, {}).get("conversation") == conversation else None


def has_called_tool(conversation: str) -> bool:
    """Whether the running tool was called by a model that receives this conversation's window."""
    return any(tool_caller(conversation, task) for task in _framework.tasks())


def is_subagent(conversation: str, messages: Sequence[BaseMessage]) -> bool:
    """Whether the running graph is a subagent, which handles a tool call of an enclosing graph."""
    for task in itertools.islice(_framework.tasks(), 1, None):
        caller = tool_caller(conversation, task)
        # Count the subgraph as a subagent if it runs inside a tool node, or if its messages omit the tool call. Any
        # other subgraph continues the same chat, as after a handoff between agents.
        if caller and (task.runs_tools() or not contains(messages, caller)):
            return True
    return False
