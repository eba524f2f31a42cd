"""Keeps the history of a Pydantic AI agent in Fastpaca, and gives its model the window.

agent = Agent(model, capabilities=[FastpacaHistory(fp, token_budget=50_000)])
await agent.run("Hello", conversation_id="chat-1")
"""

from __future__ import annotations

import copy
import json
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from pydantic_ai import AgentRunResult, RunContext
from pydantic_ai import messages as m
from pydantic_ai.capabilities import AbstractCapability
from pydantic_ai.models import ModelRequestContext

from . import AsyncConversation, AsyncFastpaca, Fastpaca, Json, Summarise
from . import _adapters as shared

__all__ = ["FastpacaHistory"]

FRAMEWORK = "pydantic_ai"
# The other parts of a request, such as system prompts and changes of tools, describe only the current run.
STORED_PARTS = (m.UserPromptPart, m.ToolReturnPart, m.RetryFeedbackPart)


class FastpacaHistory(AbstractCapability[Any]):
    """Stores each run in the conversation `prefix + conversation_id`, which is created with `settings`.

    It replaces the messages of every model request, so list it before other capabilities that change them.
    """

    def __init__(
        self, client: Fastpaca | AsyncFastpaca, *, summarise: Summarise | None = None, prefix: str = "", **settings: Any
    ) -> None:
        self._store, self._prefix = shared.Store(client, summarise, settings), prefix
        self._stored: set[str] = set()

    @classmethod
    def get_serialization_name(cls) -> None:
        """A client cannot be written into an agent's spec."""

    async def for_run(self, ctx: RunContext[Any]) -> FastpacaHistory:
        run = copy.copy(self)
        run._stored = set()
        return run

    async def before_model_request(
        self, ctx: RunContext[Any], request_context: ModelRequestContext
    ) -> ModelRequestContext:
        chat = self._chat(ctx)
        await self._store.run(self._save(chat, ctx, ctx.messages))
        window = await self._store.run(shared.fitting_window(chat))
        request_context.messages = from_window(window, request_context.messages)
        return request_context

    async def after_run(self, ctx: RunContext[Any], *, result: AgentRunResult[Any]) -> AgentRunResult[Any]:
        await self._store.run(self._save(self._chat(ctx), ctx, result.all_messages()))
        return result

    def _chat(self, ctx: RunContext[Any]) -> AsyncConversation:
        return self._store.conversation(f"{self._prefix}{ctx.conversation_id}")

    async def _save(self, chat: AsyncConversation, ctx: RunContext[Any], messages: list[m.ModelMessage]) -> None:
        new = [message for message in messages if message.run_id == ctx.run_id]
        # A `message_history` from elsewhere begins a new conversation. This conversation's own is stored already.
        foreign = [message for message in messages if message.conversation_id != ctx.conversation_id]
        if foreign and not self._stored and not [event async for event in chat.events(1, 1)]:
            new = foreign + new
        events = {event["id"]: event for message in new for event in to_events(message)}
        if unstored := [event for id, event in events.items() if id not in self._stored]:
            await shared.append(chat, unstored)
            self._stored.update(events)


def to_events(message: m.ModelMessage) -> Iterator[Json]:
    if isinstance(message, m.ModelRequest):
        yield from (request_event(part) for part in message.parts if isinstance(part, STORED_PARTS))
    elif message.state != "suspended":
        original = dump(message)
        id = shared.digest([original["timestamp"], original["parts"]])
        yield shared.event(FRAMEWORK, id, "assistant", list(response_parts(message)), original)


def request_event(part: m.UserPromptPart | m.ToolReturnPart | m.RetryFeedbackPart) -> Json:
    if isinstance(part, m.ToolReturnPart):
        content = [shared.text(part.model_response_str(wrap_if_error=False)), *content_parts(part.files)]
        role, parts = (
            "tool",
            [shared.tool_result(part.tool_call_id, part.tool_name, content, part.outcome != "success")],
        )
    elif isinstance(part, m.UserPromptPart):
        role, parts = "user", list(content_parts([part.content] if isinstance(part.content, str) else part.content))
    else:
        # As a user message, it would begin a new turn, and the task could leave the window.
        role, parts = "system", [shared.text(str(part.content))]
    original = dump(m.ModelRequest([part]))
    return shared.event(FRAMEWORK, shared.digest(original), role, parts, original)


def dump(message: m.ModelMessage) -> Any:
    return json.loads(m.ModelMessagesTypeAdapter.dump_json([message], fallback=repr))[0]


def content_parts(content: Sequence[object]) -> Iterator[Json]:
    for item in content:
        if isinstance(item, str):
            yield shared.text(item)
        elif isinstance(item, m.BinaryContent):
            yield shared.file(item.base64, item.media_type)
        elif isinstance(item, m.FileUrl):
            yield shared.file(item.url, "image/*" if isinstance(item, m.ImageUrl) else "application/octet-stream")
        elif (words := getattr(item, "content", None)) is not None:
            yield shared.text(str(words))


def response_parts(response: m.ModelResponse) -> Iterator[Json]:
    for part in response.parts:
        if isinstance(part, m.ToolCallPart):
            yield shared.tool_call(part.tool_call_id, part.tool_name, part.args_as_dict())
        elif isinstance(part, m.ThinkingPart):
            yield shared.text(part.content, "reasoning")
        elif isinstance(part, m.TextPart | m.FilePart):
            yield from content_parts([part.content])


def from_window(window: list[Json], run: list[m.ModelMessage]) -> list[m.ModelMessage]:
    """The window's messages, with the parts of the current run that are not stored."""
    # Such a part stays after the stored part that it followed, or moves to the start if that has left the window.
    present = {message.get("id") for message in window}
    parts_after: dict[str | None, list[m.ModelRequestPart]] = {}
    for request in run:
        if isinstance(request, m.ModelRequest) and not all(isinstance(part, STORED_PARTS) for part in request.parts):
            id = None
            for part in request.parts:
                if isinstance(part, STORED_PARTS):
                    id = request_event(part)["id"]
                else:
                    parts_after.setdefault(id if id in present else None, []).append(part)

    messages: list[m.ModelMessage] = []

    def add(message: m.ModelMessage) -> None:
        if isinstance(message, m.ModelRequest) and messages and isinstance(messages[-1], m.ModelRequest):
            messages[-1].parts = [*messages[-1].parts, *message.parts]
        elif message.parts:
            messages.append(message)

    add(m.ModelRequest(parts_after.get(None, [])))
    for stored, role, parts in shared.readable(window):
        if original := shared.original(FRAMEWORK, stored):
            add(m.ModelMessagesTypeAdapter.validate_json(json.dumps([original]))[0])
        else:
            add(rebuilt(role, parts))
        if "id" in stored:
            add(m.ModelRequest(parts_after.get(stored["id"], [])))
    if isinstance(run[-1], m.ModelResponse):
        # The provider has suspended this response, and continues it now.
        messages.append(run[-1])
    elif messages and isinstance(messages[-1], m.ModelRequest):
        messages[-1] = replace(run[-1], parts=messages[-1].parts)
    return messages


def rebuilt(role: str, parts: list[Json]) -> m.ModelMessage:
    if role == "assistant":
        return m.ModelResponse(
            [
                m.TextPart(part["text"])
                if "text" in part
                else m.ToolCallPart(part["toolName"], part["input"], part["toolCallId"])
                for part in parts
            ]
        )
    prompt = m.SystemPromptPart if role == "system" else m.UserPromptPart
    return m.ModelRequest(
        [
            prompt(part["text"])
            if part["type"] == "text"
            else m.ToolReturnPart(part["toolName"], part["text"], part["toolCallId"])
            for part in parts
        ]
    )
