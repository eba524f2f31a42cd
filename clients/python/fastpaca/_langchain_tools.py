"""Runs a tool call of LangChain at most once."""

from __future__ import annotations

import contextvars
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

from langchain_core.messages import AIMessage, ToolMessage
from langgraph.prebuilt.tool_node import ToolCallRequest
from langgraph.types import Command

from . import _adapters as shared
from ._http import Refused
from ._langchain_messages import FRAMEWORK, jsonable, original, to_event
from ._langchain_step import Step
from ._locks import Claim

T = TypeVar("T")
ToolResult = ToolMessage | Command[Any]

# The conversation whose tool is running. A subagent inherits its thread, but is no part of that conversation.
calling: contextvars.ContextVar[str | None] = contextvars.ContextVar("fastpaca_calling", default=None)


class ToolCall:
    """Stores a call before its tool runs, and the result as soon as it exists."""

    def __init__(self, step: Step, request: ToolCallRequest) -> None:
        self._step, self._call = step, request.tool_call
        self._ends_turn = bool(request.tool and request.tool.return_direct)
        self._caller = next((m.id for m in reversed(step.messages) if isinstance(m, AIMessage)), None)
        # Models reuse call IDs, but every attempt at this call of this message gets the same ID for its result.
        name = [self._caller, self._call["id"], self._call["name"], self._call["args"]]
        self._id = str(uuid.uuid5(uuid.NAMESPACE_OID, shared.digest(jsonable(name))))
        self._claim = Claim(step.chat, shared.digest(self._caller), self._id)

    async def begin(self) -> ToolMessage | None:
        """Returns the result if the tool has run before. Raises if it must not run."""
        step = self._step
        await step.save()
        # A run in a reply has the turn already.
        if step.reply is None:
            await self._claim.take()
        await step.read()
        if (caller := step.known.get(self._caller)) is None or caller.get("taken_back"):
            raise Refused(409, {"error": "moved_on", "message": f"{step.chat.id!r} no longer has this tool call"})
        if (event := step.known.get(self._id)) is None:
            await step.check()
            return None
        result = original(event)
        if not isinstance(result, ToolMessage):
            return ToolMessage("erased", id=self._id, tool_call_id=self._call["id"], name=self._call["name"])
        return await self.save(result) if event.get("taken_back") else result

    @contextmanager
    def running(self) -> Iterator[None]:
        token = calling.set(self._step.chat.id)
        try:
            yield
        finally:
            calling.reset(token)

    async def save(self, result: T) -> T:
        for message in messages_of(result):
            if isinstance(message, ToolMessage) and message.tool_call_id == self._call["id"]:
                message.id = self._id
                event = to_event(message)
                event["metadata"][FRAMEWORK] |= {"ends_turn": True} if self._ends_turn else {}
                await self._step.append([event])
                break
        await self._step.check()
        return result

    async def end(self) -> None:
        await self._claim.release()


def messages_of(result: object) -> list[object]:
    """The messages that a tool has returned, newest first."""
    if isinstance(result, Command):
        result = result.update.get("messages", []) if isinstance(result.update, dict) else []
    return (
        [message for item in reversed(result) for message in messages_of(item)]
        if isinstance(result, list)
        else [result]
    )
