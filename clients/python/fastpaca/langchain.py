"""Keeps the history of a LangChain agent in Fastpaca, and gives its model the window.

agent = create_agent(model, tools, middleware=[FastpacaMiddleware(fp, token_budget=50_000)])
agent.invoke({"messages": ["Hello"]}, {"configurable": {"thread_id": "chat-1"}})
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Annotated, Any

from langchain.agents.middleware import AgentMiddleware, AgentState, ModelRequest, ModelResponse
from langchain.agents.middleware.types import PrivateStateAttr
from langchain_core.messages import AIMessage, BaseMessage, HumanMessage, SystemMessage, ToolMessage, messages_from_dict
from langgraph.runtime import Runtime
from pydantic_core import to_jsonable_python
from typing_extensions import NotRequired

from . import AsyncConversation, AsyncFastpaca, Fastpaca, Json, Summarise
from . import _adapters as shared

__all__ = ["FastpacaMiddleware"]

FRAMEWORK = "langchain"


class State(AgentState[Any]):
    # The `id` and `seq` of the last stored message. Without them, a checkpointer would refill an erased conversation.
    fastpaca_stored: NotRequired[Annotated[Json, PrivateStateAttr]]


class FastpacaMiddleware(AgentMiddleware[State, Any, Any]):
    """Stores each thread as the conversation `prefix + thread_id`, which is created with `settings`.

    It replaces the messages of every model request, so list it before other middleware that changes them.
    """

    state_schema = State

    def __init__(
        self, client: Fastpaca | AsyncFastpaca, *, summarise: Summarise | None = None, prefix: str = "", **settings: Any
    ) -> None:
        self._store, self._prefix = shared.Store(client, summarise, settings), prefix

    def before_model(self, state: State, runtime: Runtime[Any]) -> Json | None:
        return self._store.run_blocking(save(self._chat(runtime), state))

    async def abefore_model(self, state: State, runtime: Runtime[Any]) -> Json | None:
        return await self._store.run(save(self._chat(runtime), state))

    after_agent = before_model
    aafter_agent = abefore_model

    def wrap_model_call(
        self, request: ModelRequest[Any], handler: Callable[[ModelRequest[Any]], ModelResponse[Any]]
    ) -> ModelResponse[Any]:
        return handler(self._store.run_blocking(with_window(self._chat(request.runtime), request)))

    async def awrap_model_call(
        self, request: ModelRequest[Any], handler: Callable[[ModelRequest[Any]], Awaitable[ModelResponse[Any]]]
    ) -> ModelResponse[Any]:
        return await handler(await self._store.run(with_window(self._chat(request.runtime), request)))

    def _chat(self, runtime: Runtime[Any]) -> AsyncConversation:
        thread = runtime.execution_info and runtime.execution_info.thread_id
        if thread is None:
            raise ValueError("name the conversation, as in invoke(..., {'configurable': {'thread_id': 'chat-1'}})")
        return self._store.conversation(f"{self._prefix}{thread}")


async def save(chat: AsyncConversation, state: Mapping[str, Any]) -> Json | None:
    """Makes the log end like the graph's messages, and returns the update of the state. Repeating it does nothing."""
    messages = [message for message in state["messages"] if not isinstance(message, SystemMessage)]
    if not messages:
        return None
    new, rewind_to, seq = await compare(chat, messages, state.get("fastpaca_stored"))
    if new:
        seq = await shared.append(chat, [to_event(message) for message in new], rewind_to)
    elif rewind_to is not None:
        await chat.rewind(rewind_to)
    return None if seq is None else {"fastpaca_stored": {"id": (new or messages)[-1].id, "seq": seq}}


async def compare(
    chat: AsyncConversation, messages: list[BaseMessage], stored: Json | None
) -> tuple[list[BaseMessage], int | None, int | None]:
    """The messages that the log lacks, the seq to rewind it to, and the seq of the last message that both have."""
    positions = {message.id: position for position, message in enumerate(messages)}

    def is_current(event: Json) -> bool:
        if event.get("taken_back") or not is_ours(event) or event["id"] not in positions:
            return False
        parts = to_parts(messages[positions[event["id"]]])
        return bool(event.get("erased")) or event["parts"] == (parts or [shared.text("")])

    if stored:
        log = [event async for event in chat.events(stored["seq"])]
        if not log or log[0].get("id") != stored["id"]:
            # The conversation was erased, and its messages must not come back.
            return messages[positions.get(stored["id"], -2) + 1 :], None, None
        has_diverged = not is_current(log[0])
    else:
        # Without a checkpointer, the input is either new or repeats the history.
        log, has_diverged = [], bool([event async for event in chat.events(id=messages[0].id)])
    if has_diverged:
        log = [event async for event in chat.events()]

    # The log is rewound from its first message that the graph has edited, or else from after the last one in common.
    standing = [event for event in log if not event.get("taken_back")]
    ours = [event for event in standing if is_ours(event)]
    edited = next((event["seq"] for event in ours if event["id"] in positions and not is_current(event)), None)
    common = [event for event in ours if event["id"] in positions and (edited is None or event["seq"] < edited)]
    last = common[-1] if common else None
    undone = next((event["seq"] for event in ours if event["seq"] > last["seq"]), None) if last else edited
    rewind_to = undone and max((event["seq"] for event in standing if event["seq"] < undone), default=0)

    redacted = {event.get("id") for event in log if event.get("erased")}
    new = [message for message in messages[positions[last["id"]] + 1 if last else 0 :] if message.id not in redacted]
    return new, rewind_to, last["seq"] if last else None


def is_ours(event: Json) -> bool:
    """Notes, and what an operator has appended, are unknown to the graph without being undone."""
    return "id" in event and (FRAMEWORK in event["metadata"] or bool(event.get("erased")))


async def with_window(chat: AsyncConversation, request: ModelRequest[Any]) -> ModelRequest[Any]:
    # A graph that resumes from an old checkpoint may skip `before_model`.
    await save(chat, request.state)
    system = [request.system_message] if request.system_message else []
    system += [message for message in request.messages if isinstance(message, SystemMessage)]
    messages: list[Any] = []
    for message in from_window(await shared.fitting_window(chat)):
        if isinstance(message, SystemMessage):
            system.append(message)
        else:
            messages.append(message)
    return request.override(system_message=joined(system), messages=messages)


def joined(system: list[SystemMessage]) -> SystemMessage | None:
    """Many chat templates accept only one system message."""
    if len(system) < 2:
        return system[0] if system else None
    contents = [message.content for message in system]
    if all(isinstance(content, str) for content in contents):
        return SystemMessage("\n\n".join(map(str, contents)))
    return SystemMessage([block for c in contents for block in ([shared.text(c)] if isinstance(c, str) else c)])


def to_event(message: BaseMessage) -> Json:
    role = "assistant" if isinstance(message, AIMessage) else "tool" if isinstance(message, ToolMessage) else "user"
    original = {"type": message.type, "data": jsonable(message.model_dump(exclude_defaults=True))}
    return shared.event(FRAMEWORK, str(message.id), role, to_parts(message), original)


def to_parts(message: BaseMessage) -> list[Json]:
    parts = []
    # `content_blocks` takes data URLs apart, but a file is stored once only if both forms have the same string.
    urls = {url.partition(",")[2]: url for _, url in shared.long_strings(message.content, []) if url[:5] == "data:"}
    for block in jsonable(message.content_blocks):
        if block["type"] in ("text", "text-plain") and block.get("text"):
            parts.append(shared.text(block["text"]))
        elif block["type"] == "reasoning" or block.get("value", {}).get("type") == "redacted_thinking":
            parts.append(shared.text(block.get("reasoning", ""), "reasoning"))
        elif data := block.get("base64") or block.get("url"):
            media_type = block.get("mime_type") or ("image/*" if block["type"] == "image" else "application/pdf")
            parts.append(shared.file(urls.get(data, data), media_type))
    if isinstance(message, ToolMessage):
        return [shared.tool_result(message.tool_call_id, message.name or "tool", parts, message.status == "error")]
    if isinstance(message, AIMessage):
        calls = jsonable([*message.tool_calls, *message.invalid_tool_calls])
        parts += [shared.tool_call(call["id"] or "", call["name"] or "tool", call["args"]) for call in calls]
    return parts


def jsonable(value: Any) -> Any:
    # A tool's artifact may be any object.
    return to_jsonable_python(value, fallback=repr, bytes_mode="base64", inf_nan_mode="null")


def from_window(window: list[Json]) -> Iterator[BaseMessage]:
    for message, role, parts in shared.readable(window):
        words = shared.text_of(parts)
        if original := shared.original(FRAMEWORK, message):
            yield from messages_from_dict([original])
        elif role == "assistant" and parts:
            calls = [part for part in parts if part["type"] == "tool-call" and isinstance(part["input"], dict)]
            tool_calls = [{"id": call["toolCallId"], "name": call["toolName"], "args": call["input"]} for call in calls]
            yield AIMessage(words, tool_calls=tool_calls)
        else:
            for part in parts:
                if part["type"] == "tool-result":
                    yield ToolMessage(part["text"], tool_call_id=part["toolCallId"], name=part["toolName"])
            if words:
                yield SystemMessage(words) if role == "system" else HumanMessage(words)
