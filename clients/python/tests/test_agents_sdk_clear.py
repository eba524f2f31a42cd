"""A chat is cleared during a run that uses a subclass of the Agents SDK's session."""

import asyncio
from contextlib import nullcontext

import pytest
from agents import Agent, RunHooks, Runner, function_tool
from agents.testing import ScriptedModel, assistant_message, function_call
from fastpaca import Refused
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
    scratch = None

    async def add_items(self, items, wrapper=None):
        stored = await self.messages()
        await self.clear_session(wrapper=wrapper if self.clears_with_context else None)
        if self.scratch:
            await self.scratch.clear_session()
        await super().add_items(stored + items, wrapper=wrapper)


@pytest.mark.anyio
@pytest.mark.parametrize("uses_runner", [False, True])
@pytest.mark.parametrize("clears_with_context", [False, True])
async def test_an_override_that_clears_its_own_run_keeps_the_history(async_fastpaca, uses_runner, clears_with_context):
    session = Refilling("chat", async_fastpaca)
    session.clears_with_context, session.scratch = clears_with_context, FastpacaSession("scratch", async_fastpaca)
    await session.add_items([user("Earlier")])
    # The session's own `run` holds a reply, which the clear ends.
    with nullcontext() if uses_runner else pytest.raises(Refused):
        await (Runner.run(replying(), "More", session=session) if uses_runner else session.run(replying(), "More"))
    messages = await session.messages()
    assert messages[:2] == [user("Earlier"), user("More")] and len(messages) == 2 + uses_runner


@pytest.mark.anyio
@pytest.mark.parametrize("passes_context", [False, True])
async def test_a_run_whose_override_has_trimmed_stays_out_after_a_users_clear(async_fastpaca, passes_context):
    class Trimming(FastpacaSession):
        async def add_items(self, items, wrapper=None):
            await super().add_items(items, wrapper=wrapper)
            if len(stored := await self.messages()) > 2:
                await self.clear_session()
                await super().add_items(stored[-2:], wrapper=wrapper if passes_context else None)

    class Clearing(RunHooks):
        async def on_llm_start(self, *arguments):
            assert await session.messages() == [user("Second"), user("Secret")]
            await session.clear_session()

    session = Trimming("chat", async_fastpaca)
    await session.add_items([user("First"), user("Second")])
    with pytest.raises(Refused, match="erased"):
        await Runner.run(replying(), "Secret", session=session, hooks=Clearing())
    assert await session.messages() == []


@pytest.mark.anyio
async def test_an_override_that_clears_without_refilling_ends_its_run(async_fastpaca):
    class Forgetting(FastpacaSession):
        async def add_items(self, items, wrapper=None):
            if items == [user("/forget")]:
                await self.clear_session(wrapper=wrapper)
            else:
                await super().add_items(items, wrapper=wrapper)

    session = Forgetting("chat", async_fastpaca)
    await session.add_items([user("Secret")])
    with pytest.raises(Refused, match="erased"):
        await Runner.run(replying(), "/forget", session=session)
    assert await session.messages() == []


@pytest.mark.anyio
async def test_a_refill_may_begin_with_a_tools_result(async_fastpaca):
    class Newest(FastpacaSession):
        async def add_items(self, items, wrapper=None):
            stored = await self.messages() + items
            await self.clear_session(wrapper=wrapper)
            await super().add_items(stored[-2:], wrapper=wrapper)

    model = ScriptedModel([[function_call("find", {}, call_id="1")], [assistant_message("Done")]])
    agent = Agent("shop", model=model, tools=[function_tool(lambda: "Found", name_override="find")])
    session = Newest("chat", async_fastpaca)
    await Runner.run(agent, "Find", session=session)
    assert [item["type"] for item in await session.messages()] == ["function_call_output", "message"]


@pytest.mark.anyio
async def test_an_override_may_use_the_name_wrapper_for_something_else(async_fastpaca):
    class Summarising(FastpacaSession):
        async def add_items(self, items):
            wrapper = user("Summary")
            await self.clear_session()
            await super().add_items([wrapper, *items])

    session = Summarising("chat", async_fastpaca)
    await session.add_items([user("Hi")])
    assert await session.messages() == [user("Summary"), user("Hi")]
