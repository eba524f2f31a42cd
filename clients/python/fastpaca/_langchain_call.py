"""Describes LangChain's next model call to the server, and turns on Claude's prompt cache for it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from langchain.agents.middleware import ModelRequest
from langchain.agents.structured_output import AutoStrategy, ProviderStrategy, ToolStrategy
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import BaseMessage
from langchain_core.utils.function_calling import convert_to_openai_tool

from ._langchain_messages import jsonable
from ._types import ModelCall


def describe(request: ModelRequest[Any], system: Sequence[BaseMessage], context_tokens: int) -> ModelCall:
    tools = [tool if isinstance(tool, dict) else convert_to_openai_tool(tool) for tool in request.tools]
    output: Any = request.response_format
    choice, schema = request.tool_choice, None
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
    # Every integration reports these under the same names for tracing, whatever its own fields are called.
    traced = getattr(request.model, "_get_ls_params", dict)(**request.model_settings)
    output_tokens = request.model_settings.get("max_tokens") or traced.get("ls_max_tokens")
    if output_tokens and output_tokens == (getattr(request.model, "profile", None) or {}).get("max_output_tokens"):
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


def with_cache(request: ModelRequest[Any]) -> ModelRequest[Any]:
    model: Any = request.model
    if not isinstance(model, BaseChatModel) or model._llm_type != "anthropic-chat":
        return request
    own = getattr(model, "model_kwargs", {})
    contents = [message.content for message in [request.system_message, *request.messages] if message]
    blocks = [block for content in contents if isinstance(content, list) for block in content]
    tools = [tool if isinstance(tool, dict) else tool.extras for tool in request.tools]
    places = [own, request.model_settings, *tools, *blocks]
    if any(isinstance(place, dict) and "cache_control" in place for place in places):
        return request
    # In `model_settings`, it would also reach another provider's model that later middleware chooses.
    update = {"model_kwargs": own | {"cache_control": {"type": "ephemeral"}}}
    return request.override(model=model.model_copy(update=update))
