"""Wraps the private names of the OpenAI Agents SDK that the adapter uses.

`probe` runs a small agent to test the adapter's assumptions about the SDK.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any, cast

from .._adapters.versions import assume, importing, verify
from .._types import Json

__all__ = ["await_session_mutation", "get_handoffs", "get_output_schema"]

PACKAGES = ("openai-agents",)

with importing(PACKAGES):
    import agents
    from agents import Agent, FunctionTool, Handoff, ItemHelpers, RunContextWrapper, RunHooks, RunState
    from agents.memory.session import await_session_mutation
    from agents.run import CallModelData, ModelInputData
    from agents.run_internal.items import apply_reasoning_item_id_policy, normalize_input_items_for_api
    from agents.run_internal.turn_preparation import get_handoffs, get_output_schema
    from agents.tool_context import ToolContext
    from openai.types.responses import ResponseFunctionToolCall

# The names of all `RunHooks` callbacks in the installed SDK, including callbacks that are newer than this package.
HOOKS = [name for name in dir(RunHooks()) if name.startswith("on_")]


def check() -> None:
    verify(PACKAGES, probe)


def replayed(items: list[Json], reasoning_ids: Any) -> list[Json]:
    """Normalises stored items, as the SDK does before it sends them to a model."""
    normalised = normalize_input_items_for_api(cast(Any, items))
    return cast(list[Json], apply_reasoning_item_id_policy(normalised, reasoning_ids))


def agents_after(agent: Agent[Any]) -> list[Any]:
    """Returns the agents that `agent` hands off to or uses as tools, with `None` for a handoff to an unknown agent."""
    others = [each._agent_ref and each._agent_ref() if isinstance(each, Handoff) else each for each in agent.handoffs]
    return others + [
        tool._agent_instance for tool in agent.tools if isinstance(tool, FunctionTool) and tool._is_agent_tool
    ]


def result_item(tool: FunctionTool, call: ResponseFunctionToolCall, result: object) -> Json:
    """The item that the SDK will save for a tool's result."""
    schema = tool.output_json_schema
    adapter = tool._output_type_adapter
    return dict(ItemHelpers.tool_call_output_item(call, result, output_json_schema=schema, output_type_adapter=adapter))


def is_blocking(tool: agents.Tool) -> bool:
    """Whether the SDK runs this tool's function on a thread."""
    return isinstance(tool, FunctionTool) and hasattr(tool.on_invoke_tool, "__agents_sync_function_tool__")


def paused_agent(state: RunState[Any]) -> Agent[Any] | None:
    return state._current_agent


def paused_response(state: RunState[Any]) -> list[Json]:
    return cast(list[Json], state._model_responses[-1].to_input_items())


def paused_reasoning_ids(state: RunState[Any]) -> str | None:
    return state._reasoning_item_id_policy


async def probe() -> None:
    steps: list[str] = []
    results: list[Json] = []

    async def pay() -> str:
        steps.append("tool")
        return "paid"

    class Scripted(agents.Model):
        async def get_response(self, system_instructions: Any, input: Any, *more: Any, **options: Any) -> Any:
            steps.append(input[0]["content"])
            if input[0]["content"] == "window":
                raise ConnectionError
            name = "refund" if results else "pay"
            call = ResponseFunctionToolCall(type="function_call", name=name, call_id=name, arguments="{}")
            return agents.ModelResponse([call], agents.Usage(), None)

        def stream_response(self, *arguments: Any, **options: Any) -> AsyncIterator[Any]:
            raise NotImplementedError

    class Spy(RunHooks[Any]):
        sent: Any

        async def on_llm_start(self, context: Any, agent: Any, system_prompt: Any, input_items: Any) -> None:
            self.sent = input_items

        async def on_llm_end(self, context: Any, agent: Any, response: Any) -> None:
            steps.append("response")

        async def on_tool_start(self, context: Any, agent: Any, tool: Any) -> None:
            steps.append("start")

        async def on_tool_end(self, context: Any, agent: Any, tool: Any, result: Any) -> None:
            if isinstance(context, ToolContext) and context.tool_call is not None:
                results.append(result_item(tool, context.tool_call, result))

    def window(call: CallModelData[Any]) -> ModelInputData:
        return ModelInputData([{"role": "user", "content": "window"}], None)

    def retry(_: object) -> agents.RetryDecision:
        spy.sent[:] = [{"role": "user", "content": "retry"}]
        return agents.RetryDecision(retry=True, delay=0)

    spy = Spy()
    session = agents.SQLiteSession("probe")
    refund = agents.function_tool(pay, name_override="refund", needs_approval=True)
    agent = Agent[Any]("probe", model=Scripted(), tools=[agents.function_tool(pay), refund])
    settings = agents.ModelSettings(retry=agents.ModelRetrySettings(max_retries=1, policy=retry))
    config = agents.RunConfig(
        call_model_input_filter=window, model_settings=settings, reasoning_item_id_policy="omit", tracing_disabled=True
    )
    try:
        state = (await agents.Runner.run(agent, "prompt", session=session, hooks=spy, run_config=config)).to_state()
        saved = await await_session_mutation(session.get_items())
    finally:
        session.close()
    assume(steps[:2] == ["window", "retry"], "it can replace the input of a model call, and of its retry")
    assume(steps[2:5] == ["response", "start", "tool"], "it sees a response before its tools run")
    assume(len(results) == 1 and results[0] in saved, "it can build the item of a tool's result")
    assume(paused_agent(state) is agent and paused_reasoning_ids(state) == "omit", "a paused run reveals its settings")
    assume([item["call_id"] for item in paused_response(state)] == ["refund"], "a paused run reveals its response")
    reasoning = {"type": "reasoning", "id": "rs_1", "summary": []}
    assume("id" not in replayed([reasoning], "omit")[0], "it can apply the policy for the IDs of reasoning")
    outer = Agent[Any]("outer", handoffs=[agents.handoff(agent)], tools=[agent.as_tool("inner", "")], output_type=int)
    assume(agents_after(outer) == [agent, agent], "handoffs and tools reveal their agents")
    assume(get_output_schema(outer) and await get_handoffs(outer, RunContextWrapper(None)), "it can describe a call")
