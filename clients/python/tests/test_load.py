"""Many users at once, and many tools at once, through each adapter. `USERS=200` has more users."""

import asyncio
import os
from collections import Counter

import agents
import pydantic_ai
import pytest
from agents.testing import ModelStep, ScriptedModel, assistant_message, function_call
from fastpaca import AsyncFastpaca, Fastpaca
from fastpaca.langchain import FastpacaMiddleware
from fastpaca.openai_agents import FastpacaSession
from fastpaca.pydantic_ai import FastpacaHistory
from langchain.agents import create_agent
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessage
from langchain_core.outputs import ChatGeneration, ChatResult
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

USERS = int(os.environ.get("USERS", 5))


def langchain(client, look_up, pages):
    class Model(BaseChatModel):
        _llm_type = property(lambda self: "scripted")

        def bind_tools(self, tools, **options):
            return self

        def _generate(self, messages, *more, **options):
            results = sum(message.type == "tool" for message in messages)
            calls = [{"id": f"c{page}", "name": "look_up", "args": {"page": page}} for page in pages]
            reply = AIMessage(f"{results} results") if results else AIMessage("", tool_calls=calls)
            return ChatResult(generations=[ChatGeneration(message=reply)])

    history = FastpacaMiddleware(client, context_tokens=100_000)
    agent = create_agent(Model(), [look_up], middleware=[history])

    def arguments(id):
        return {"messages": ["Read."]}, {"configurable": {"thread_id": id}}

    return lambda id: agent.ainvoke(*arguments(id)), lambda id: history.areply(agent, *arguments(id))


def openai_agents(client, look_up, pages):
    def respond(request):
        results = sum("output" in item for item in request.input)
        calls = [function_call("look_up", {"page": page}, call_id=f"c{page}") for page in pages]
        return [assistant_message(f"{results} results")] if results else calls

    model = ScriptedModel([ModelStep.respond(respond)] * 2 * USERS)
    agent = agents.Agent("shop", model=model, tools=[agents.function_tool(look_up)])

    def session(id):
        return FastpacaSession(id, client, context_tokens=100_000)

    return lambda id: session(id).run(agent, "Read."), lambda id: session(id).reply(agent, "Read.")


def pydantic(client, look_up, pages):
    def count(messages):
        return sum(part.part_kind == "tool-return" for message in messages for part in message.parts)

    async def respond(messages, info):
        calls = [pydantic_ai.ToolCallPart("look_up", {"page": page}, f"c{page}") for page in pages]
        results = count(messages)
        return pydantic_ai.ModelResponse([pydantic_ai.TextPart(f"{results} results")] if results else calls)

    async def stream(messages, info):
        calls = {page: DeltaToolCall("look_up", f'{{"page": {page}}}', tool_call_id=f"c{page}") for page in pages}
        yield f"{count(messages)} results" if count(messages) else calls

    history = FastpacaHistory(client, context_tokens=100_000)
    agent = pydantic_ai.Agent(FunctionModel(respond, stream_function=stream), tools=[look_up], capabilities=[history])
    return lambda id: agent.run("Read.", conversation_id=id), lambda id: history.reply(
        agent, "Read.", conversation_id=id
    )


@pytest.mark.parametrize(
    ("kind", "is_reply", "users", "tools"),
    [
        (Fastpaca, True, USERS, 1),
        (AsyncFastpaca, False, USERS, 1),
        (Fastpaca, False, 1, 50),
        (AsyncFastpaca, True, 1, 50),
    ],
)
@pytest.mark.parametrize("framework", [langchain, openai_agents, pydantic])
def test_all_tools_run_at_the_same_time_and_once(fastpaca, request, framework, kind, is_reply, users, tools):
    # To resolve a host name, an event loop needs one of its own threads.
    client = kind(fastpaca.url.replace("127.0.0.1", "localhost"), fastpaca.key, trust_env=False)
    ids = [f"{request.node.callspec.id}-{user}" for user in range(users)]
    ran = Counter()
    all_run = asyncio.Event()

    async def look_up(page: int) -> str:
        """Returns a page."""
        ran[page] += 1
        if ran.total() == users * tools:
            all_run.set()
        await asyncio.wait_for(all_run.wait(), 300)
        return f"page-{page}"

    run, reply = framework(client, look_up, range(tools))

    async def turn(id):
        await ((await reply(id)).wait() if is_reply else run(id))

    async def main():
        await asyncio.gather(*map(turn, ids))

    asyncio.run(main())
    assert ran == dict.fromkeys(range(tools), users)
    for id in ids:
        events = list(fastpaca.events(id))
        assert sum(event["role"] == "tool" for event in events) == tools
        assert events[-1]["parts"][0]["text"] == f"{tools} results"
