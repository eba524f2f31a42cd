"""LangChain's next model call: its description for the server, what middleware has made of it, and Claude's cache."""

from __future__ import annotations

import uuid
from collections.abc import Iterator, Sequence
from typing import Any

from langchain.agents.middleware import ModelRequest
from langchain.agents.structured_output import AutoStrategy, ProviderStrategy, ToolStrategy
from langchain_core.messages import AIMessage, BaseMessage, ToolMessage
from langchain_core.utils.function_calling import convert_to_openai_tool

from .._adapters.events import digest
from .._adapters.langchain_messages import is_instruction, jsonable
from .._http import present
from .._recall.excerpts import Place
from .._types import CacheTtl, Json, ModelCall
from . import _framework
from ._graph import Graph, is_stored

BREAKPOINTS_MAX = 4


def describe(request: ModelRequest[Any], system: Sequence[BaseMessage], context_tokens: int | None) -> ModelCall:
    tools = [tool if isinstance(tool, dict) else convert_to_openai_tool(tool) for tool in request.tools]
    output: Any = request.response_format
    choice = request.tool_choice
    schema = None
    if isinstance(output, ProviderStrategy):
        schema = output.schema_spec.json_schema
    elif output is not None:
        # LangChain may still choose the provider's own mode, which takes no more tokens than a tool.
        if not isinstance(output, ToolStrategy):
            output = ToolStrategy(output.schema if isinstance(output, AutoStrategy) else output)
        tools += [
            {"name": s.name, "description": s.description, "parameters": s.json_schema} for s in output.schema_specs
        ]
        choice = "any"
    traced = _framework.traced(request.model, request.model_settings)
    output_tokens = request.model_settings.get("max_tokens") or traced.get("ls_max_tokens")
    maximum = (getattr(request.model, "profile", None) or {}).get("max_output_tokens")
    if context_tokens and output_tokens and output_tokens == maximum:
        # `ChatAnthropic` defaults to the model's maximum, which could leave no room for messages.
        output_tokens = min(output_tokens, context_tokens // 2)
    return {
        "model": traced.get("ls_model_name"),
        "output_tokens": output_tokens,
        "instructions": "\n\n".join(message.text for message in system) or None,
        "tools": jsonable(tools) or None,
        "tool_choice": jsonable(choice),
        "output_schema": jsonable(schema),
    }


def shape_of(system: Sequence[BaseMessage]) -> str | None:
    """Texts are joined with the summaries, and blocks are not. Reasoning is bound to that difference too."""
    blocks = blocks_of(system)
    return digest([b.get("text") if isinstance(b, dict) else b for b in blocks]) if blocks else None


def repaired_state(request: ModelRequest[Any]) -> Json:
    """The graph's state, with the results that LangChain has given to invalid calls and is about to add to it."""
    own = {message.id or id(message) for message in request.state["messages"]}
    results = {m.tool_call_id: m for m in request.messages if (m.id or id(m)) not in own and isinstance(m, ToolMessage)}
    messages: list[BaseMessage] = []
    for message in request.state["messages"]:
        messages.append(message)
        for call in getattr(message, "invalid_tool_calls", ()) if results else ():
            if result := results.pop(call["id"], None):
                # Each attempt must store it under the same ID.
                result.id = str(uuid.uuid5(uuid.NAMESPACE_OID, f"{message.id} {call['id']}"))
                messages.append(result)
    return {**request.state, "messages": messages}


def as_requested(window: list[BaseMessage], messages: Sequence[BaseMessage], graph: Graph) -> list[BaseMessage]:
    """Repeats on the window what earlier middleware has added to a request's messages, changed or left out."""
    if messages == (own := graph.given):
        return window
    state, requested = ({m.id or id(m): m for m in each if not is_instruction(m)} for each in (own, messages))
    if state == requested:
        return window
    keys = {named.id: m.id or id(m) for named, m in zip(graph.messages, filter(is_stored, own), strict=True)}
    shown = {keys.get(message.id) for message in window}

    # Each new message stays before the one that follows it.
    added: dict[object, list[BaseMessage]] = {}
    following = None
    for key, message in reversed(requested.items()):
        if key in state:
            following = key if key in shown else following
        else:
            added.setdefault(following, []).insert(0, message)
    result = added.pop(following, []) if following == next(iter(state), None) else []
    for stored in window:
        if (key := keys.get(stored.id, "")) not in state:
            result.append(stored)
        elif key in requested:
            result += [*added.pop(key, []), stored if requested[key] == state[key] else requested[key]]
    return result + added.get(None, [])


def unsafe_steps(messages: Sequence[BaseMessage], graph: Graph) -> list[str]:
    """The steps of the fallback after which `as_requested` could not repeat what earlier middleware has done."""
    requested = {message.id or id(message): message for message in messages}
    pairs = [(message, requested.get(message.id or id(message))) for message in graph.given]
    if any(sent is not None and sent != own for own, sent in pairs):
        # These give the calls other IDs than a changed message has.
        return ["clean", "files", "text"]
    # This splits a reply, and one of its pieces has no ID by which it could be left out.
    return ["text"] if any(sent is None for _, sent in pairs) else []


def places(messages: list[Any]) -> Iterator[Place]:
    """Where references to other chats may be."""
    tools: dict[str | None, str] = {}
    for message in messages:
        if isinstance(message, AIMessage):
            tools.update((call["id"], call["name"]) for call in message.tool_calls)
        elif message.type == "human":
            yield Place(vars(message), "content", False)
        elif message.type == "tool":
            yield Place(vars(message), "content", True, tools.get(message.tool_call_id))


def with_cache(request: ModelRequest[Any], ttl: CacheTtl | None) -> ModelRequest[Any]:
    """Caches the conversation, unless the application has a breakpoint for that, or has used all four."""
    model: Any = request.model
    if not _framework.is_chat_anthropic(model):
        return request
    own = getattr(model, "model_kwargs", {})
    tools = [tool if isinstance(tool, dict) else tool.extras for tool in request.tools]
    marks = marks_of([*tools, *blocks_of([request.system_message, *request.messages])])
    if len(marks) >= BREAKPOINTS_MAX or marks_of([own, request.model_settings, *blocks_of(request.messages[-1:])]):
        return request
    # A longer lifetime must not follow a shorter one.
    ttl = ttl if all(mark.get("ttl") == "1h" for mark in marks) else None
    # In `model_settings`, it would also reach another provider's model that later middleware chooses.
    update = {"model_kwargs": own | {"cache_control": present(type="ephemeral", ttl=ttl)}}
    return request.override(model=model.model_copy(update=update))


def blocks_of(messages: Sequence[BaseMessage | None]) -> list[Any]:
    return [block for message in messages if message and isinstance(message.content, list) for block in message.content]


def marks_of(places: Sequence[Any]) -> list[Json]:
    return [place["cache_control"] or {} for place in places if isinstance(place, dict) and "cache_control" in place]
