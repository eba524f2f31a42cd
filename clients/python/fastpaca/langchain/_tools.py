"""Runs a LangChain tool call and stores its result. A call whose result is already stored does not run again."""

from __future__ import annotations

import base64
import contextvars
import uuid
import weakref
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from typing import Any, TypeVar, cast

from langchain_core.messages import AIMessage, BaseMessage, HumanMessage, ToolMessage
from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer
from langgraph.errors import GraphBubbleUp
from langgraph.prebuilt.tool_node import ToolCallRequest
from langgraph.types import Command

from .._adapters import Chat
from .._adapters import events as shared
from .._adapters.cancellation import to_the_end
from .._adapters.guards import WITHHELD, unchecked
from .._adapters.langchain_messages import FRAMEWORK, call_ids, jsonable, original, to_event, to_parts
from .._adapters.locks import Claim
from .._adapters.results import StoredCalls
from .._adapters.tool_parts import parts_of
from .._http import Refused, log, present
from .._http.outage import noting_cancellation
from .._recall import other_chats
from .._recall.excerpts import bypassing
from .._runtime import Work, setting
from .._types import Json
from ._framework import config, is_blocking, loop_of
from ._graph import Graph
from ._hook import Hook
from ._output import Output, watcher
from ._step import Step

T = TypeVar("T")
ToolResult = ToolMessage | Command[Any]
Handler = Callable[[ToolCallRequest], Awaitable[ToolResult]]

# A key in a tool result's metadata. Its value is the serialised `Command` that the tool has returned, or `None` if the
# command could not be stored.
COMMAND = "command"
SERIALISER = JsonPlusSerializer()
TOO_LARGE = "The tool has run, but its result was too large to store."

# The ID of the conversation whose tool is running. A subagent inside the tool inherits the `thread_id`, but its
# messages must not be stored in that conversation.
calling: contextvars.ContextVar[str | None] = contextvars.ContextVar("fastpaca_calling", default=None)
# Maps each run, and then a model response's ID, to that response's position in the log. Parallel tool calls share the
# position, so that each knows the version after the others' results.
stored_calls: weakref.WeakKeyDictionary[object, dict[str | None, StoredCalls]] = weakref.WeakKeyDictionary()


async def save_pause(chat: Chat, state: Mapping[str, Any]) -> None:
    """Stores the tool calls that await approval when a graph pauses.

    `FastpacaSaver` calls this function, because no middleware hook runs at a pause.
    """
    if calling.get() != chat.id:
        await Step(chat, Graph(chat.id, {**state, "fastpaca_running": True}, True, ())).save_pause()


class ToolCall:
    """Runs one tool call. Stores the call before the tool runs, and stores the result as soon as the tool returns."""

    def __init__(self, hook: Hook, request: ToolCallRequest) -> None:
        self._hook = hook
        self._step = step = hook.step
        self._request = request
        self._call = request.tool_call
        self._ends_turn = bool(request.tool and request.tool.return_direct)
        self._caller = next((m.id for m in reversed(step.graph.messages) if isinstance(m, AIMessage)), None)
        # Derive the result's ID from the tool call and its message, so that every attempt uses the same ID. The call's
        # ID alone would not do, because models reuse call IDs.
        name = [self._caller, self._call["id"], self._call["name"], self._call["args"]]
        self._id = str(uuid.uuid5(uuid.NAMESPACE_OID, shared.digest(jsonable(name))))
        self._claim = Claim(step.chat, shared.digest(self._caller), self._id)
        self._output = Output()
        run = loop_of(config())
        self._stored_calls = {} if run is None else stored_calls.setdefault(run, {})

    async def run(self, handler: Handler) -> ToolResult:
        with self._hook.storing():
            try:
                if (stored := await self._surely(self._begin())) is not None:
                    return stored
                # If the tool runs on a thread, wait for its result even if the run is cancelled. A thread cannot be
                # stopped, so the tool finishes anyway, and its result must be stored.
                is_on_thread = not self._hook.blocks and is_blocking(self._request.tool)
                return await (to_the_end(self._call_tool(handler)) if is_on_thread else self._call_tool(handler))
            finally:
                await self._surely(self._claim.release())

    async def _surely(self, work: Work[T]) -> T:
        return await (self._hook.run(work) if self._hook.blocks else to_the_end(self._hook.run(work)))

    async def _call_tool(self, handler: Handler) -> ToolResult:
        with setting(calling, self._step.chat.id), setting(watcher, self._output), noting_cancellation():
            try:
                with bypassing(self._call["name"] != other_chats.NAME):
                    result = await handler(self._request)
            except Exception as error:
                await self._surely(self._save_blocked(error))
                raise
            return await self._surely(self._save(result))

    async def _begin(self) -> ToolResult | None:
        """Stores the tool call, and returns the stored result if the tool has run before.

        Returns `None` if the tool should run now, and raises if the tool must not run.
        """
        step = self._step
        is_only_call = bool(step.graph.messages) and call_ids(step.graph.messages[-1]) == [self._call["id"]]
        with step.probing() as probed:
            version = await step.save_response() if is_only_call else None
        if not version:
            await step.save()
        # Lock this tool call, so that no other run executes it at the same time. A run inside a streamed reply needs no
        # lock, because the open reply already excludes other runs.
        if step.reply is None:
            await self._claim.take(version)
        if self._claim.exclusive or (version and step.reply):
            # Skip the search for a stored result, because the log still ends with the tool call. Only check that the
            # run's reply has not been stopped.
            await step.check(probed)
            return None
        version = 0 if self._caller in self._stored_calls else await step.known_version()
        with step.probing() as probed:
            known = {event.get("id"): event for event in await step.read() if "id" in event}
        if (caller := known.get(self._caller)) is None or caller.get("taken_back"):
            raise Refused(409, {"error": "moved_on", "message": f"{step.chat.id!r} no longer has this tool call"})
        step.calls = self._stored_calls.setdefault(self._caller, StoredCalls(version, caller["seq"]))
        if (event := known.get(self._id)) is None:
            await step.check(probed)
            return None
        result = self._replayed(event)
        return await self._save(result) if event.get("taken_back") and not event.get("erased") else result

    def _replayed(self, event: Json) -> ToolResult:
        kept = event["metadata"].get(FRAMEWORK, {})
        message = original(event)
        if not isinstance(message, ToolMessage):
            words = next((part["text"] for part in parts_of(event) if part["type"] == "tool-result"), "erased")
            message = ToolMessage(words, id=self._id, tool_call_id=self._call["id"], name=self._call["name"])
        if COMMAND not in kept:
            return message
        if kept[COMMAND] is None:
            raise ValueError(f"{self._call['name']} has run before, but its update of the state could not be stored")
        known = {each.id: each for each in [*self._step.graph.messages, message]}
        command = SERIALISER.loads_typed((kept[COMMAND][0], base64.b64decode(kept[COMMAND][1])))
        return cast(ToolResult, with_messages(command, lambda each: known.get(each.id, each)))

    def _serialised(self, command: object) -> list[str] | None:
        """Serialises a tool's `Command`, or returns `None` if the command cannot be serialised.

        Stored messages in the command are reduced to their IDs, so that redacting a message leaves no copy here.
        """
        known = {self._id, *(message.id for message in self._step.graph.messages)}
        command = with_messages(command, lambda each: HumanMessage("", id=each.id) if each.id in known else each)
        try:
            kind, data = SERIALISER.dumps_typed(command)
        except TypeError:
            return None
        return [kind, base64.b64encode(data).decode()]

    async def _save(self, result: T) -> T:
        with self._step.probing() as probed, self._step.saving_results():
            for message in self._own(result)[:1]:
                message.id = self._id
                await self._append(message, {} if result is message else {COMMAND: self._serialised(result)})
        await self._step.check(probed)
        return result

    def _own(self, result: object) -> list[ToolMessage]:
        messages = (each for each in messages_of(result) if isinstance(each, ToolMessage))
        return [message for message in messages if message.tool_call_id == self._call["id"]]

    async def _save_blocked(self, error: Exception) -> None:
        """Stores a notice in place of a tool's result, if the tool succeeded but a hook around it then raised `error`.

        The notice counts as the call's result, so a retry does not run the tool again.
        """
        finished = [message for message in self._own(self._output.results) if message.status == "success"]
        if finished and not isinstance(error, GraphBubbleUp):
            notice = ToolMessage(WITHHELD, id=self._id, tool_call_id=self._call["id"], name=self._call["name"])
            with self._step.saving_results():
                await self._append(notice, {}, unchecked(self._step.chat, error, to_parts(finished[0])))

    async def _append(self, message: ToolMessage, kept: Json, metadata: Json | None = None) -> None:
        """Stores a tool's result.

        If the server rejects the result as too large, retries without the result's artifact. If it is still too large,
        stores the notice `TOO_LARGE` instead.
        """
        whole = shared.digest(to_parts(message))
        updates: list[Json] = [{}, {"artifact": None}, {"artifact": None, "content": TOO_LARGE}]
        for update in updates:
            is_last = update is updates[-1]
            event = to_event(message.model_copy(update=update))
            event["metadata"] |= metadata if metadata and not update else {}
            # Store the digest of the complete message even if the event is shortened, so that later steps do not
            # mistake the graph's complete message for an edit.
            event["metadata"][FRAMEWORK] |= dict.fromkeys(kept) if is_last else kept
            event["metadata"][FRAMEWORK] |= present(digest=whole, ends_turn=self._ends_turn or None)
            if (lock := self._claim.exclusive) and not update and await self._step.end_lock_with(lock, [event]):
                return
            try:
                await self._step.append([event])
                return
            except Refused as rejection:
                if rejection.status != 413 or is_last:
                    raise
                log.warning("A result of %s is too large to store whole in %r.", self._call["name"], self._step.chat.id)


def with_messages(result: Any, change: Callable[[BaseMessage], BaseMessage]) -> Any:
    """Returns a copy of a tool's result, with `change` applied to each message."""
    if isinstance(result, Command) and isinstance(result.update, dict) and "messages" in result.update:
        return replace(result, update=result.update | {"messages": with_messages(result.update["messages"], change)})
    if isinstance(result, list):
        return [with_messages(item, change) for item in result]
    return change(result) if isinstance(result, BaseMessage) else result


def messages_of(result: object) -> list[object]:
    """The messages that a tool has returned, newest first."""
    if isinstance(result, Command):
        result = result.update.get("messages", []) if isinstance(result.update, dict) else []
    if isinstance(result, list):
        return [message for item in reversed(result) for message in messages_of(item)]
    return [result]
