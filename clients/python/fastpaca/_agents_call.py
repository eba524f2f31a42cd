"""Describes the next model call of the OpenAI Agents SDK to the server, and turns on Claude's prompt cache.

`config` always has the fields of a `RunConfig`.
"""

from __future__ import annotations

from typing import Any

from agents import Agent, FunctionTool, ModelSettings, RunContextWrapper
from agents.models import get_default_model
from agents.run import CallModelData
from agents.run_internal.turn_preparation import get_handoffs, get_output_schema

from ._types import Json, ModelCall

# LiteLLM's setting for cache breakpoints. The SDK itself has no model class for Claude.
BREAKPOINTS = "cache_control_injection_points"


async def describe(call: CallModelData[Any], config: Json) -> ModelCall:
    agent, context = call.agent, RunContextWrapper(call.context)
    tools: list[Json] = [
        {"name": tool.name, "description": tool.description, "parameters": tool.params_json_schema}
        if isinstance(tool, FunctionTool)
        else {"type": tool.name}
        for tool in await agent.get_all_tools(context)
        if not getattr(tool, "defer_loading", False)
    ]
    tools += [
        {"name": handoff.tool_name, "description": handoff.tool_description, "parameters": handoff.input_json_schema}
        for handoff in await get_handoffs(agent, context)
    ]
    settings, schema = agent.model_settings.resolve(config.get("model_settings")), get_output_schema(agent)
    return {
        "model": model_name(agent, config).removeprefix("litellm/") or None,
        "output_tokens": settings.max_tokens,
        "instructions": call.model_data.instructions,
        "tools": tools or None,
        "tool_choice": settings.tool_choice if isinstance(settings.tool_choice, str) else None,
        "output_schema": schema.json_schema() if schema and not schema.is_plain_text() else None,
    }


def cache_settings(first: Agent[Any], config: Json) -> Json:
    """The fields to change in `config`. They apply to every agent of the run, so all must be Claude through LiteLLM."""
    agents: list[Any] = [first]
    for agent in agents:
        name = model_name(agent, config).lower() if agent else ""
        if not (name.startswith("litellm/") and "claude" in name):
            return {}
        if {BREAKPOINTS, "cache_control"} & set(
            agent.model_settings.resolve(config.get("model_settings")).extra_args or {}
        ):
            return {}
        others = [each if isinstance(each, Agent) else each._agent_ref and each._agent_ref() for each in agent.handoffs]
        others += [tool._agent_instance for tool in agent.tools if getattr(tool, "_is_agent_tool", False)]
        agents += [other for other in others if not any(other is known for known in agents)]
    cached = ModelSettings(extra_args={BREAKPOINTS: [{"location": "message", "index": -1}]})
    return {"model_settings": cached.resolve(config.get("model_settings"))}


def model_name(agent: Agent[Any], config: Json) -> str:
    model = config.get("model") or agent.model or get_default_model()
    if isinstance(model, str):
        return model
    # Importing the class would need LiteLLM.
    is_litellm = any(kind.__name__ == "LitellmModel" for kind in type(model).__mro__)
    return "litellm/" * is_litellm + str(getattr(model, "model", ""))
