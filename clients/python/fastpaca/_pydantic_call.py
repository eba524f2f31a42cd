"""Describes Pydantic AI's next model request to the server, and turns on Claude's prompt cache for it."""

from __future__ import annotations

from collections.abc import Sequence

from pydantic_ai import ModelSettings
from pydantic_ai import messages as m
from pydantic_ai.models import ModelRequestContext

from ._pydantic_messages import FROM_LOG
from ._types import ModelCall


def describe(request: ModelRequestContext, messages: Sequence[m.ModelMessage]) -> ModelCall:
    """`messages` have the run's system prompts."""
    parameters, settings = request.model_request_parameters, settings_of(request)
    prompts = [p for x in messages for p in x.parts if isinstance(p, m.SystemPromptPart) and p.timestamp != FROM_LOG]
    texts = [part.content for part in prompts] + [part.content for part in parameters.instruction_parts or []]
    tools = [
        {"name": tool.name, "description": tool.description or "", "parameters": tool.parameters_json_schema}
        for tool in parameters.declared_tool_defs.values()
    ]
    # In the mode `auto`, the schema is there both as a tool and as an object, but only one is sent.
    output = None if parameters.output_tools else parameters.output_object
    return {
        "model": request.model.model_name,
        "output_tokens": settings.get("max_tokens"),
        "instructions": "\n\n".join(texts) or None,
        "tools": tools or None,
        "tool_choice": None if parameters.allow_text_output or not tools else "required",
        "output_schema": output.json_schema if output else None,
    }


def enable_cache(request: ModelRequestContext) -> None:
    """Pydantic AI ignores this setting if the application has one of a provider's own, such as `anthropic_cache`."""
    if "claude" in request.model.model_name.lower() and "cache" not in settings_of(request):
        request.model_settings = {**(request.model_settings or {}), "cache": True}


def settings_of(request: ModelRequestContext) -> ModelSettings:
    return {**(request.model.settings or {}), **(request.model_settings or {})}
