"""A chat is cleared while the Agents SDK's own `Runner` uses its session."""

import asyncio
from contextlib import nullcontext

import pytest
from agents import Agent, RunConfig, RunHooks, Runner
from agents.testing import ScriptedModel, assistant_message
from fastpaca import Refused
from fastpaca._http.transport import Http
from fastpaca.openai_agents import FastpacaSession
from support import user


class Dropping(FastpacaSession):
    async def add_items(self, items):
        await super().add_items(items)


def replying():
    return Agent("shop", model=ScriptedModel([[assistant_message("Hi")]]))


def test_a_session_that_drops_the_runs_context_warns_at_a_clear(fastpaca, caplog):
    for kind in FastpacaSession, Dropping:
        asyncio.run(kind("chat", fastpaca).clear_session())
        assert ("lacks the parameter `wrapper`" in caplog.text) == (kind is Dropping)


@pytest.mark.anyio
@pytest.mark.parametrize("limit", [None, 1, 5])
@pytest.mark.parametrize("input", [[], "More"])
async def test_a_reply_to_the_history_that_a_run_has_read_stays_out(async_fastpaca, limit, input):
    async def clear_from_outside(history, new):
        await FastpacaSession("chat", async_fastpaca).clear_session()
        return history + new

    session = FastpacaSession("chat", async_fastpaca, session_settings={"limit": limit})
    await session.add_items([user("Secret")])
    config = RunConfig(session_input_callback=clear_from_outside)
    with pytest.raises(Refused, match="erased"):
        await Runner.run(replying(), input, session=session, run_config=config)
    assert await session.messages() == []


@pytest.mark.anyio
@pytest.mark.parametrize("passes_context", [False, True])
@pytest.mark.parametrize("uses_other_handle", [False, True])
async def test_an_override_may_trim_by_clearing(async_fastpaca, passes_context, uses_other_handle):
    class Trimming(FastpacaSession):
        async def add_items(self, items, wrapper=None):
            context = wrapper if passes_context else None
            kept = await self.get_items(2, wrapper=context)
            await (async_fastpaca.conversation("chat").clear() if uses_other_handle else self.clear_session())
            await super().add_items(kept + items, wrapper=context)

    session = Trimming("chat", async_fastpaca, session_settings={"limit": 2})
    for input in "First", "Second":
        await Runner.run(replying(), input, session=session)
    assert [item["role"] for item in await session.messages()] == ["assistant", "user", "assistant"]


class Refilling(FastpacaSession):
    clears_with_context = True

    async def add_items(self, items, wrapper=None):
        stored = await self.messages()
        await self.clear_session(wrapper=wrapper if self.clears_with_context else None)
        await super().add_items(stored + items, wrapper=wrapper)


@pytest.mark.anyio
@pytest.mark.parametrize("uses_runner", [False, True])
@pytest.mark.parametrize("clears_with_context", [False, True])
async def test_an_override_that_clears_its_own_run_keeps_the_history(async_fastpaca, uses_runner, clears_with_context):
    session = Refilling("chat", async_fastpaca)
    session.clears_with_context = clears_with_context
    await session.add_items([user("Earlier")])
    # The session's own `run` holds a reply, which the clear ends.
    with nullcontext() if uses_runner else pytest.raises(Refused):
        await (Runner.run(replying(), "More", session=session) if uses_runner else session.run(replying(), "More"))
    messages = await session.messages()
    assert messages[:2] == [user("Earlier"), user("More")] and len(messages) == 2 + uses_runner


@pytest.mark.anyio
async def test_the_override_of_a_late_run_leaves_the_new_chat_alone(async_fastpaca):
    class Clearing(RunHooks):
        async def on_llm_start(self, *arguments):
            await session.clear_session()
            await session.add_items([user("New")])

    session = Refilling("chat", async_fastpaca)
    with pytest.raises(Refused, match="erased"):
        await Runner.run(replying(), "Secret", session=session, hooks=Clearing())
    assert await session.messages() == [user("New")]


@pytest.mark.anyio
async def test_an_erasure_between_two_pages_of_a_transcript_raises(async_fastpaca, monkeypatch):
    async def erase_before_later_page(http, request):
        if "cursor" in request.url.params:
            await async_fastpaca.erase("chat")
        return await send(http, request)

    session, send = FastpacaSession("chat", async_fastpaca), Http._send
    await session.add_items([user("Hi")] * 1_001)
    monkeypatch.setattr(Http, "_send", erase_before_later_page)
    with pytest.raises(Refused, match="not_found"):
        await session.messages()
