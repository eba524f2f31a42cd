"""Describes Pydantic AI's next model request to the server, and adds messages' times and prompt caching to it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import chain
from typing import Any

from pydantic_ai import ModelSettings
from pydantic_ai import messages as m
from pydantic_ai.models import ModelRequestContext

from .._adapters.events import with_sources
from .._adapters.store import Store
from .._adapters.times import time_line, with_line
from .._recall.excerpts import Place
from .._types import Json, ModelCall
from ._messages import FROM_LOG, prompts_of, to_message


def describe(request: ModelRequestContext, messages: Sequence[m.ModelMessage]) -> ModelCall:
    """Returns the model, instructions, tools and output of a request. `messages` contain the run's system prompts."""
    parameters = request.model_request_parameters
    settings = settings_of(request)
    parts = chain.from_iterable(message.parts for message in messages)
    texts = [part.content for part in parts if isinstance(part, m.SystemPromptPart) and part.timestamp != FROM_LOG]
    texts += [part.content for part in parameters.instruction_parts or []]
    tools = [
        {"name": tool.name, "description": tool.description or "", "parameters": tool.parameters_json_schema}
        for tool in parameters.declared_tool_defs.values()
    ]
    # Count the output schema once. In the mode `auto`, it is listed both as a tool and as an object, but
    # sent only once.
    output = None if parameters.output_tools else parameters.output_object
    return {
        "model": request.model.model_name,
        "output_tokens": settings.get("max_tokens"),
        "instructions": "\n\n".join(texts) or None,
        "tools": tools or None,
        "tool_choice": None if parameters.allow_text_output or not tools else "required",
        "output_schema": output.json_schema if output else None,
    }


def places(messages: list[m.ModelMessage]) -> Iterator[Place]:
    """Yields the location of each prompt's and tool result's content, which may contain references to other chats."""
    for part in (part for message in messages for part in message.parts):
        if part.part_kind == "user-prompt":
            yield Place(vars(part), "content", False)
        elif part.part_kind == "tool-return":
            yield Place(vars(part), "content", True, part.tool_name)


def with_times(messages: list[m.ModelMessage], window: list[Json]) -> list[m.ModelMessage]:
    """Returns the messages with a `[Sent ...]` line at the start of each prompt whose sending time is stored."""
    if not any(map(time_line, window)):
        return messages
    # Match prompts with events by timestamp. Prompts of one append share a timestamp, so match those newest first.
    lines = defaultdict(list)
    for event, stored in with_sources(window, to_message):
        if not stored:
            continue
        for prompt in prompts_of([stored]):
            lines[prompt.timestamp].append(time_line(event))
    timed = {}
    for prompt in reversed(prompts_of(messages)):
        if lines[prompt.timestamp] and (line := lines[prompt.timestamp].pop()):
            timed[id(prompt)] = replace(prompt, content=with_line(line, prompt.content, None))
    return [
        replace(message, parts=[timed.get(id(part), part) for part in message.parts])
        if isinstance(message, m.ModelRequest)
        else message
        for message in messages
    ]


def enable_cache(request: ModelRequestContext, store: Store) -> bool:
    """Turns on prompt caching for a request to Claude, and returns whether it did so.

    Does nothing if the adapter has no `context_tokens`, or if the application has set `cache` itself.
    """
    settings: Json = dict(settings_of(request))
    has_breakpoints = request.model.system == "anthropic" or store.is_claude(request.model.model_name)
    if not (store.context_tokens and has_breakpoints) or "cache" in settings:
        return False
    ttl = store.cache_ttl
    added: Any = {"cache": ttl or True}
    # If the application caches instructions or tools with a provider's own settings, also turn on that provider's
    # setting for messages. Pydantic AI ignores the general setting `cache` in that case.
    for provider in ("anthropic", "bedrock", "openrouter"):
        own = (settings.get(f"{provider}_cache_{part}") for part in ("instructions", "tool_definitions"))
        lifetimes = set(filter(None, own))
        if lifetimes and not {f"{provider}_cache", f"{provider}_cache_messages"} & set(settings):
            # Use `ttl` for the messages only if the application's cache breakpoints all last an hour, because a
            # breakpoint must not last longer than an earlier one. `True` selects the default lifetime.
            added[f"{provider}_cache_messages"] = ttl if ttl and lifetimes == {"1h"} else True
    request.model_settings = (request.model_settings or {}) | added
    return True


def settings_of(request: ModelRequestContext) -> ModelSettings:
    return {**(request.model.settings or {}), **(request.model_settings or {})}
