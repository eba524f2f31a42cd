"""What runs after a user has stopped a reply, and what the next run's model knows of it."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
import remembering_apps as apps
from agents_under_test import LangChain, OpenAIAgents, PydanticAI
from anyio.from_thread import start_blocking_portal
from fastpaca import Refused
from langchain.agents.middleware import after_agent, after_model
from langchain_shop import Shop
from pydantic_ai.capabilities import Hooks
from support import until, user


@pytest.mark.parametrize(
    "kind", [apps.LangChain, apps.LangChainWithSaver, apps.OwnGraph, apps.PydanticAI, apps.AgentsSdk]
)
def test_the_model_knows_of_a_running_tool_and_later_of_its_result(fastpaca, caplog, kind):
    started, released = threading.Event(), threading.Event()

    class Slow(kind):
        def fetch(self, crate: str) -> str:
            """Books a room."""
            started.set()
            released.wait(30)
            return "Booked."

        def run_async(self, run):
            # As in a web server, the event loop outlives each request.
            portal.call(run)

    chat = fastpaca.conversation("now")
    with apps.provider() as model, start_blocking_portal() as portal, ThreadPoolExecutor(1) as background:
        app = Slow(fastpaca, model.url, streams=True)
        first = background.submit(app.ask, "Fetch")
        assert started.wait(30) and chat.stop()
        app.ask("Are you there?")
        # The first reply has noticed its stop before the tool returns.
        first.result()
        released.set()
        assert "interrupted" in str(model.calls[-1].request).lower()
        until(lambda: "Booked." in str(list(chat.events())))
        app.ask("And now?")
    assert len(model.calls) == 3
    assert all(text in str(model.calls[-1].request) for text in ("Are you there?", "Booked."))
    assert "has dropped" not in caplog.text


@pytest.mark.parametrize("kind", [LangChain, OpenAIAgents, PydanticAI])
def test_a_call_is_reported_after_another_writer_has_appended_a_message(fastpaca, kind):
    agent = kind(fastpaca, context_tokens=9_000)
    if kind is OpenAIAgents:
        agent.run = lambda prompt: asyncio.run(agent.session.run(agent.agent, prompt))
    agent.ask("Book.", pages=1)
    # This leaves what a process leaves that dies while its tool runs.
    events = list(fastpaca.conversation("chat").events())[:2]
    chat = fastpaca.conversation("chat")
    chat.erase()
    fastpaca.put("chat")
    chat.append([*events, user("Hello?")])
    agent.ask("Are you there?")
    assert [role for role, _ in agent.inputs[-1][:4]] == ["system", "user", "call", "result"]
    assert "interrupted" in agent.inputs[-1][3][1].lower()


def test_no_hook_of_langchain_receives_a_response_after_a_stop(fastpaca):
    ran = []
    hooks = [hook(lambda state, runtime: ran.append(state), name=hook.__name__) for hook in (after_model, after_agent)]
    shop = Shop(fastpaca, *hooks).will([fastpaca.conversation("chat").stop, "Sent."])
    ended = threading.Event()

    def run():
        with suppress(Refused):
            shop.ask("Write.")
        ended.set()
        yield ""

    fastpaca.put("chat")
    fastpaca.conversation("chat").reply(run, format="text").wait()
    assert ended.wait(30) and shop.seen() == ["Write."] and not ran


def test_no_tool_of_pydantic_ai_starts_after_a_stop_during_its_hooks(fastpaca):
    ran = []

    class Counting(apps.PydanticAI):
        def fetch(self, crate: str) -> str:
            """Books a room."""
            ran.append("tool")
            return "Booked."

    async def stop(ctx, *, call, tool_def, args):
        fastpaca.conversation("now").stop()
        ran.append("hook")
        return args

    async def report(ctx, *, error, **_):
        ran.append("error")
        raise error

    with apps.provider() as model:
        hooks = Hooks(before_tool_execute=stop, tool_execute_error=report)
        Counting(fastpaca, model.url, streams=True, hooks=[hooks]).ask("Fetch")
    assert ran == ["hook"] and len(model.calls) == 1
