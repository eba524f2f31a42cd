"""An approved tool runs with exactly what was approved, although the window has to shorten its call."""

import asyncio
import json

import agents
import pydantic_ai
import pytest
from agents.testing import ScriptedModel, assistant_message, function_call
from fastpaca.langchain import FastpacaMiddleware
from fastpaca.langgraph import FastpacaSaver
from fastpaca.openai_agents import FastpacaSession
from fastpaca.pydantic_ai import FastpacaHistory
from langchain.agents import create_agent
from langchain.agents.middleware import HumanInTheLoopMiddleware
from langchain_core.messages import AIMessageChunk
from langchain_shop import Scripted
from langgraph.types import Command
from pydantic_ai import messages as m
from pydantic_ai.capabilities import ProcessHistory
from pydantic_ai.models.function import FunctionModel

CONTRACT = {"text": " ".join(f"clause-{number}" for number in range(6_000))}
LIMITS = {"context_tokens": 4_000}


def with_langchain(fp, sign):
    call = {"id": "c1", "name": "sign", "args": json.dumps(CONTRACT), "index": 0}
    model = Scripted(script=[[AIMessageChunk("", tool_call_chunks=[call])]], inputs=[])
    for input in ({"messages": ["Sign."]}, Command(resume={"decisions": [{"type": "approve"}]})):
        history = FastpacaMiddleware(fp, **LIMITS)
        middleware = [history, HumanInTheLoopMiddleware({"sign": True})]
        agent = create_agent(model, [sign], middleware=middleware, checkpointer=FastpacaSaver(history))
        agent.invoke(input, {"configurable": {"thread_id": "chat"}})


def with_agents_sdk(fp, sign):
    model = ScriptedModel([[function_call("sign", CONTRACT, call_id="c1")], [assistant_message("Done.")]])
    agent = agents.Agent("office", model=model, tools=[agents.function_tool(sign, needs_approval=True)])
    state = asyncio.run(FastpacaSession("chat", fp, **LIMITS).run(agent, "Sign.")).to_state()
    state.approve(state.get_interruptions()[0])
    asyncio.run(FastpacaSession("chat", fp, **LIMITS).run(agent, state))


def with_pydantic_ai(fp, sign, keeps_history=False):
    responses = [m.ToolCallPart("sign", CONTRACT, "c1"), m.TextPart("Done.")]
    agent = pydantic_ai.Agent(
        FunctionModel(lambda *_: m.ModelResponse([responses.pop(0)])),
        tools=[pydantic_ai.Tool(sign, requires_approval=True)],
        output_type=[str, pydantic_ai.DeferredToolRequests],
        # A processor puts the window into the run's own messages.
        capabilities=[FastpacaHistory(fp, **LIMITS), ProcessHistory(lambda messages: messages)],
    )
    paused = agent.run_sync("Sign.", conversation_id="chat")
    approved = pydantic_ai.DeferredToolResults(approvals={"c1": True})
    history = paused.all_messages() if keeps_history else None
    agent.run_sync(conversation_id="chat", message_history=history, deferred_tool_results=approved)


def with_message_history(fp, sign):
    with_pydantic_ai(fp, sign, keeps_history=True)


@pytest.mark.parametrize("application", [with_langchain, with_agents_sdk, with_pydantic_ai, with_message_history])
def test_an_approved_tool_gets_its_whole_input(fastpaca, application):
    signed = []

    def sign(text: str) -> str:
        """Signs a contract."""
        signed.append(text)
        return "signed"

    application(fastpaca, sign)
    assert signed == [CONTRACT["text"]]
    assert "characters omitted" in str(fastpaca.window("chat"))
