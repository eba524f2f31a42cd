"""Describes the next model call of the OpenAI Agents SDK to the server, and sets up prompt caching and retries.

Throughout this module, `config` is a dictionary of the fields of a `RunConfig`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any, cast

from agents import Agent, FunctionTool, ModelRetrySettings, ModelSettings, RetryDecision, RunContextWrapper
from agents.models import get_default_model
from agents.retry import RetryPolicyContext
from agents.run import CallModelData

from .._adapters.store import Store
from .._http import present
from .._runtime import resolved
from .._types import Json, ModelCall
from ._framework import agents_after, get_handoffs, get_output_schema

# Reports a provider's error to the server. Returns whether the request was replaced with a shorter or simpler one.
Recover = Callable[[Exception], Awaitable[bool]]

# The number of retries that the adapter adds to the SDK's `max_retries`, for requests that a provider rejects. The
# limit is never reached, because the server runs out of ways to simplify a request first.
RETRIES_MAX = 16
# The name of LiteLLM's setting for prompt cache breakpoints. The SDK has no model class of its own for Claude, so the
# adapter sets Claude's breakpoints through LiteLLM.
BREAKPOINTS = "cache_control_injection_points"


async def describe(call: CallModelData[Any], config: Json) -> ModelCall:
    agent = call.agent
    context = RunContextWrapper(call.context)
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
    settings = agent.model_settings.resolve(config.get("model_settings"))
    schema = get_output_schema(agent)
    return {
        "model": model_name(agent, config).removeprefix("litellm/") or None,
        "output_tokens": settings.max_tokens,
        "instructions": call.model_data.instructions,
        "tools": tools or None,
        "tool_choice": settings.tool_choice if isinstance(settings.tool_choice, str) else None,
        "output_schema": schema.json_schema() if schema and not schema.is_plain_text() else None,
    }


def agents_of(first: Agent[Any]) -> list[Agent[Any]]:
    """Returns all agents that a run can reach through handoffs and tools, or `[]` if a handoff's agent is unknown."""
    agents: list[Any] = [first]
    for agent in agents:
        if agent is None:
            return []
        agents += [other for other in agents_after(agent) if not any(other is known for known in agents)]
    return agents


def run_settings(first: Agent[Any], config: Json, store: Store, recover: Recover) -> tuple[ModelSettings, list[Json]]:
    """Returns the run's `model_settings` with prompt caching and retries added, and the added cache breakpoints.

    A run's settings apply to all of its agents, so caching is added only if every agent uses Claude through LiteLLM and
    sets no breakpoints itself. Retries are added only if all agents have the same retry settings.
    """
    agents = agents_of(first)
    settings = ModelSettings().resolve(config.get("model_settings"))
    own = [agent.model_settings.resolve(settings) for agent in agents]
    names = [model_name(agent, config).lower() for agent in agents]
    is_claude = agents and all(name.startswith("litellm/") and store.is_claude(name) for name in names)
    marks: list[Json] = []
    if is_claude and not any({BREAKPOINTS, "cache_control"} & set(each.extra_args or {}) for each in own):
        control = present(type="ephemeral", ttl=store.cache_ttl)
        marks = [{"location": "message", "index": index, "control": control} for index in (0, -1)]
        settings = settings.resolve(ModelSettings(extra_args={BREAKPOINTS: marks}))
    if own and all(each.retry == own[0].retry for each in own):
        settings = replace(settings, retry=with_recovery(own[0].retry or ModelRetrySettings(), recover))
    return settings, marks


def with_recovery(own: ModelRetrySettings, recover: Recover) -> ModelRetrySettings:
    """Extends the application's retry settings to call `recover` after an error, unless retries are turned off."""
    if own.max_retries is not None and own.max_retries <= 0:
        return own

    async def policy(context: RetryPolicyContext) -> bool | RetryDecision:
        if await recover(context.error):
            return RetryDecision(retry=True, delay=0)
        if own.policy is None or context.attempt > (own.max_retries or 0):
            return False
        decision = own.policy(replace(context, max_retries=own.max_retries or 0))
        return cast(bool | RetryDecision, await resolved(decision))

    # Copy the attributes of the application's policy, in which the SDK records which errors that policy retries.
    vars(policy).update(getattr(own.policy, "__dict__", {}))
    return replace(own, max_retries=(own.max_retries or 0) + RETRIES_MAX, policy=policy)


def has_recovery(settings: ModelSettings) -> bool:
    return getattr(settings.retry and settings.retry.policy, "__module__", None) == __name__


def model_name(agent: Agent[Any], config: Json) -> str:
    model = config.get("model") or agent.model or get_default_model()
    if isinstance(model, str):
        return model
    # Compare the class by name, because importing it fails if LiteLLM is not installed.
    is_litellm = any(kind.__name__ == "LitellmModel" for kind in type(model).__mro__)
    name = str(getattr(model, "model", ""))
    return f"litellm/{name}" if is_litellm else name
