"""A chat is cleared during a run that uses a subclass of the Agents SDK's session."""

import asyncio
from contextlib import nullcontext

import pytest
from agents import Agent, RunHooks, Runner, function_tool
from agents.testing import ScriptedModel, assistant_message, function_call
from fastpaca import Refused
from fastpaca.openai_agents import FastpacaSession
from support import user


def replying():
    return Agent("shop", model=ScriptedModel([[assistant_message("Hi")]]))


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
@pytest.mark.parametrize("way", ["Runner", "run", "reply"])
@pytest.mark.parametrize("in_task", [False, True], ids=["awaited", "in a task"])
async def test_a_refill_is_kept_whichever_task_has_cleared(async_fastpaca, way, in_task):
    class Trimming(FastpacaSession):
        async def add_items(self, items, wrapper=None):
            async with trimming:
                kept = (await self.messages() + items)[-2:]
                await (asyncio.create_task(self.clear_session()) if in_task else self.clear_session())
                await super().add_items(kept, wrapper=wrapper)

    await FastpacaSession("chat", async_fastpaca).add_items([user("First"), user("Second")])
    session, trimming = Trimming("chat", async_fastpaca), asyncio.Lock()
    # The session's own runs hold a reply, which the clear ends.
    with nullcontext() if way == "Runner" else pytest.raises(Refused):
        if way == "reply":
            await (await session.reply(replying(), "More")).wait()
        else:
            await (session.run(replying(), "More") if way == "run" else Runner.run(replying(), "More", session=session))
    # A reply may fail while its override is still at work.
    async with trimming:
        assert len(messages := await session.messages()) == 2 and user("More") in messages


@pytest.mark.anyio
async def test_a_sessions_own_run_stays_out_after_its_clear_session(async_fastpaca):
    class Clearing(RunHooks):
        async def on_llm_end(self, *arguments):
            await session.clear_session()

    session = FastpacaSession("chat", async_fastpaca)
    with pytest.raises(Refused):
        await session.run(replying(), "Secret", hooks=Clearing())
    assert await session.messages() == []


@pytest.mark.anyio
async def test_a_reply_does_not_stop_that_of_another_owner(async_fastpaca):
    async def endless():
        yield "Hi"
        await asyncio.Event().wait()

    chat = async_fastpaca.conversation("chat", owned_by={"user": "ana"})
    await chat.append(user("Hello"))
    reply = await chat.reply(endless())
    session = FastpacaSession("chat", async_fastpaca, owned_by={"user": "ben"})
    with pytest.raises(Refused, match="not_owner"):
        await session.reply(replying(), "Mine", reply_options={"if_replying": "stop"})
    assert [outcome["status"] for outcome in await chat.stop()] == ["stopped"]
    await reply.wait()
