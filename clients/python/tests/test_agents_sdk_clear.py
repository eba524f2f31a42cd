"""A chat is cleared while the Agents SDK's own `Runner` uses its session."""

import asyncio
import contextvars
import inspect
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from unittest.mock import AsyncMock, create_autospec

import agents_under_test as scripted
import pytest
from agents import (
    Agent,
    GuardrailFunctionOutput,
    InputGuardrailTripwireTriggered,
    RunConfig,
    RunContextWrapper,
    RunHooks,
    Runner,
    RunState,
    function_tool,
    input_guardrail,
)
from agents.testing import ScriptedModel, assistant_message, function_call
from fastpaca import Refused
from fastpaca._http.transport import Http
from fastpaca.openai_agents import FastpacaSession
from support import assistant, user


class Dropping(FastpacaSession):
    async def add_items(self, items):
        await super().add_items(items)


class Defaults:
    def __getattr__(self, name):
        if name != "prefix":
            raise AttributeError(name)
        return []


class Mixed(FastpacaSession, Defaults):
    async def add_items(self, items):
        await super().add_items(self.prefix + items)


class Deduplicating(FastpacaSession):
    async def add_items(self, items, wrapper=None):
        stored = await self.get_items(wrapper=wrapper)
        await super().add_items([item for item in items if item.get("role") != "user" or item not in stored])


class Refilling(FastpacaSession):
    async def add_items(self, items):
        stored = await self.messages()
        await self.clear_session()
        await super().add_items(stored + items)


class Trimming(FastpacaSession):
    async def get_items(self, limit=None):
        stored = await super().get_items(limit)
        await self.clear_session()
        await self.add_items(stored[-4:])
        return stored[-4:]


def replying():
    return Agent("shop", model=ScriptedModel([[assistant_message("Hi")]]))


def with_session(kind, fp, streamed=False):
    agent = scripted.OpenAIAgents(fp, streamed)
    agent.session = kind("chat", fp)
    return agent


@pytest.mark.parametrize("kind", [Dropping, Mixed, Deduplicating])
@pytest.mark.parametrize("streamed", [False, True])
def test_the_run_of_a_session_subclass_ends_only_at_a_clear_from_outside(fastpaca, kind, streamed):
    def clear_and_step(*arguments):
        chat.clear()
        chat.append(user("New"))
        return step(*arguments)

    chat, agent = fastpaca.conversation("chat", "openai-chat"), with_session(kind, fastpaca, streamed)
    agent.ask("Hello", pages=1)
    agent.ask("More")
    assert len(chat.messages()) == 6
    step, agent.step = agent.step, clear_and_step
    with pytest.raises(Refused, match="erased"):
        agent.ask("Secret", pages=1)
    assert chat.messages() == [user("New")]
    agent.step = step
    agent.ask("Next")
    assert len(chat.messages()) == 3


def test_a_session_subclass_may_trim_between_a_call_and_its_result(fastpaca):
    class Newest(FastpacaSession):
        async def add_items(self, items):
            stored = await self.messages() + items
            await self.clear_session()
            await super().add_items(stored[-4:])

    agent = with_session(Newest, fastpaca)
    agent.ask("Hello", pages=1)
    agent.ask("More")
    kinds = [item.get("role") or item["type"] for item in asyncio.run(agent.session.messages())]
    assert kinds == ["function_call_output", "assistant", "user", "assistant"]


@pytest.mark.parametrize("kind", [Refilling, Trimming])
@pytest.mark.parametrize("streamed", [False, True])
@pytest.mark.parametrize("shares_session", [False, True])
def test_a_run_continues_while_another_run_replaces_the_history(fastpaca, caplog, kind, streamed, shares_session):
    class FirstUse(kind):
        pass

    def ask_and_step(*arguments):
        with ThreadPoolExecutor(1) as thread:
            thread.submit(other.ask, "Meanwhile").result()
        return step(*arguments)

    agent, other = (with_session(FirstUse, fastpaca, streamed) for _ in range(2))
    if shares_session:
        other.session = agent.session
    step, agent.step = agent.step, ask_and_step
    agent.ask("Hello")
    assert len(fastpaca.conversation("chat").messages()) == 4
    assert caplog.text.count("An override clears its FirstUse") == 1


@pytest.mark.anyio
@pytest.mark.parametrize("of_instance", [False, True])
async def test_a_mock_of_the_session_serves_a_run(async_fastpaca, of_instance):
    spec = FastpacaSession("chat", async_fastpaca) if of_instance else FastpacaSession
    session = create_autospec(spec, instance=True, session_id="chat", session_settings=None)
    session.get_items.return_value = []
    await Runner.run(replying(), "Hi", session=session)
    assert session.add_items.await_count == 2


@pytest.mark.anyio
async def test_a_task_that_an_override_has_started_belongs_to_no_run(async_fastpaca):
    class Deferring(FastpacaSession):
        async def add_items(self, items):
            await super().add_items(items)
            tasks.append(asyncio.create_task(self.add_later()))

        async def add_later(self):
            await cleared.wait()
            await super().add_items([user("Later")])

    tasks, cleared, session = [], asyncio.Event(), Deferring("chat", async_fastpaca)
    await Runner.run(replying(), "Hi", session=session)
    await session.clear_session()
    cleared.set()
    await asyncio.gather(*tasks)
    assert await session.messages() == [user("Later")] * 2


@pytest.mark.anyio
async def test_the_input_callback_of_a_subclass_may_replace_the_history(async_fastpaca):
    async def replace(history, new):
        await session.clear_session()
        await session.add_items([user("Summary")])
        return new

    session, agent = Dropping("chat", async_fastpaca), replying()
    await session.add_items([user("Long"), assistant("Long")])
    await Runner.run(agent, "Hi", session=session, run_config=RunConfig(session_input_callback=replace))
    assert (await session.messages())[:-1] == [user("Summary"), user("Hi")]


@pytest.mark.anyio
@pytest.mark.parametrize("kind", [FastpacaSession, Dropping])
@pytest.mark.parametrize("limit", [None, 1, 5])
@pytest.mark.parametrize("input", [[], "More"])
async def test_a_reply_to_the_history_that_a_run_has_read_stays_out(async_fastpaca, kind, limit, input):
    async def clear_from_outside(history, new):
        await FastpacaSession("chat", async_fastpaca).clear_session()
        return history + new

    session = kind("chat", async_fastpaca, session_settings={"limit": limit})
    agent = replying()
    await session.add_items([user("Secret")])
    with pytest.raises(Refused, match="erased"):
        await Runner.run(agent, input, session=session, run_config=RunConfig(session_input_callback=clear_from_outside))
    assert await session.messages() == []


@pytest.mark.anyio
@pytest.mark.parametrize("kind", [FastpacaSession, Dropping])
@pytest.mark.parametrize("uses_runner", [False, True])
@pytest.mark.parametrize("clears", [False, True])
async def test_a_run_inside_a_tool_stays_out_with_its_caller(async_fastpaca, kind, uses_runner, clears):
    @function_tool
    async def find(input: str):
        if clears:
            await async_fastpaca.conversation("chat").clear()
        await Runner.run(replying(), input, session=kind("chat", async_fastpaca))

    model = ScriptedModel([[function_call("find", {"input": "Secret"}, call_id="1")], [assistant_message("Done")]])
    session, agent = kind("chat", async_fastpaca), Agent("shop", model=model, tools=[find])
    with pytest.raises(Refused) if clears else nullcontext():
        await (Runner.run(agent, "Secret", session=session) if uses_runner else session.run(agent, "Secret"))
    # The session's own `run` holds the turn, which rejects the inner run's input.
    assert len(await session.messages()) == (0 if clears else 6 if uses_runner else 4)


@pytest.mark.anyio
@pytest.mark.parametrize("kind", [FastpacaSession, Dropping])
@pytest.mark.parametrize("clears", [False, True])
async def test_an_agent_that_runs_as_a_tool_stays_out_with_its_caller(async_fastpaca, kind, clears):
    class Clearing(RunHooks):
        async def on_tool_start(self, *arguments):
            if clears:
                await async_fastpaca.conversation("chat").clear()

    tool = replying().as_tool("find", "Finds", session=kind("chat", async_fastpaca))
    model = ScriptedModel([[function_call("find", {"input": "Secret"}, call_id="1")], [assistant_message("Done")]])
    session = kind("chat", async_fastpaca)
    with pytest.raises(Refused) if clears else nullcontext():
        await Runner.run(Agent("shop", model=model, tools=[tool]), "Secret", session=session, hooks=Clearing())
    assert len(await session.messages()) == (0 if clears else 6)


@pytest.mark.anyio
async def test_the_sessions_own_run_inside_a_tool_stays_out(async_fastpaca):
    @function_tool
    async def find():
        await async_fastpaca.conversation("chat").clear()
        await session.run(replying(), "Secret")

    model = ScriptedModel([[function_call("find", {}, call_id="1")], [assistant_message("Done")]])
    session = FastpacaSession("chat", async_fastpaca)
    with pytest.raises(Refused):
        await Runner.run(Agent("shop", model=model, tools=[find]), "Secret", session=session)
    assert await session.messages() == []


@pytest.mark.anyio
@pytest.mark.parametrize("clears", [False, True])
async def test_a_tool_of_a_subclass_may_replace_the_history(async_fastpaca, clears):
    @function_tool
    async def compact():
        if clears:
            await async_fastpaca.conversation("chat").clear()
        stored = await session.messages()
        await session.clear_session()
        await session.add_items([*stored, user("Note")])

    model = ScriptedModel([[function_call("compact", {}, call_id="1")], [assistant_message("Done")]])
    session = Dropping("chat", async_fastpaca)
    with pytest.raises(Refused, match="erased") if clears else nullcontext():
        await Runner.run(Agent("shop", model=model, tools=[compact]), "Secret", session=session)
    assert len(await session.messages()) == (1 if clears else 5)


@pytest.mark.anyio
async def test_an_override_that_passes_on_the_context_ends_its_own_run_at_a_clear(async_fastpaca):
    class Resetting(FastpacaSession):
        async def add_items(self, items, wrapper=None):
            if items == [user("/reset")] and await self.messages():
                await self.clear_session(wrapper=wrapper)
            await super().add_items(items, wrapper=wrapper)

    session = Resetting("chat", async_fastpaca)
    await session.add_items([user("Secret")])
    with pytest.raises(Refused, match="erased"):
        await Runner.run(replying(), "/reset", session=session)
    assert await session.messages() == []


@pytest.mark.anyio
async def test_a_guardrail_may_clear_the_session_and_begin_the_new_chat(async_fastpaca):
    @input_guardrail(run_in_parallel=False)
    async def reset(*arguments):
        await session.clear_session()
        await Runner.run(replying(), "Greet", session=session)
        return GuardrailFunctionOutput(None, tripwire_triggered=True)

    session = FastpacaSession("chat", async_fastpaca)
    await session.add_items([user("Secret")])
    with pytest.raises(InputGuardrailTripwireTriggered):
        await Runner.run(replying().clone(input_guardrails=[reset]), "/reset", session=session)
    assert (await session.messages())[0] == user("Greet")


@pytest.mark.anyio
async def test_simultaneous_runs_may_share_a_context_across_a_clear(async_fastpaca):
    class Clearing(RunHooks):
        async def on_llm_start(self, *arguments):
            await asyncio.create_task(clear_and_ask(), context=contextvars.Context())

    async def clear_and_ask():
        await session.clear_session()
        await Runner.run(replying(), "New", session=session, context=shared)

    session, shared = FastpacaSession("chat", async_fastpaca), RunContextWrapper(None)
    with pytest.raises(Refused, match="erased"):
        await Runner.run(replying(), "Secret", session=session, context=shared, hooks=Clearing())
    assert len(await session.messages()) == 2


@pytest.mark.anyio
@pytest.mark.parametrize("is_mock", [False, True])
async def test_a_proxy_may_wrap_each_method_of_the_session(async_fastpaca, is_mock):
    class Locking:
        def __getattr__(self, name):
            async def locked(*arguments, **options):
                async with lock:
                    return await value(*arguments, **options)

            value = getattr(session, name)
            return locked if inspect.iscoroutinefunction(value) else value

    session, lock = FastpacaSession("chat", async_fastpaca), asyncio.Lock()
    proxy = AsyncMock(wraps=session, session_id="chat", session_settings=None) if is_mock else Locking()
    await asyncio.wait_for(Runner.run(replying(), "Hi", session=proxy), 30)
    assert len(await session.messages()) == 2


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


class Encrypting(FastpacaSession):
    """Hides the items as `EncryptedSession` does, which needs a package that the SDK does not install."""

    async def get_items(self, limit=None):
        return [json.loads(item["payload"]) for item in await super().get_items(limit)]

    async def add_items(self, items):
        await super().add_items([{"payload": json.dumps(item)} for item in items])


@pytest.mark.anyio
@pytest.mark.parametrize("is_serialised", [False, True])
@pytest.mark.parametrize("clears", [False, True])
async def test_the_encrypted_result_of_an_approved_tool_stays_out(async_fastpaca, is_serialised, clears):
    @function_tool(needs_approval=True)
    async def pay():
        if clears:
            await session.clear_session()

    model = ScriptedModel([[function_call("pay", {}, call_id="1")], [assistant_message("Paid")]])
    session, agent = Encrypting("chat", async_fastpaca), Agent("shop", model=model, tools=[pay])
    state = (await Runner.run(agent, "Pay", session=session)).to_state()
    if is_serialised:
        state = await RunState.from_json(agent, state.to_json())
    state.approve(*state.get_interruptions())
    session = Encrypting("chat", async_fastpaca)
    # A retry first reads the session, to see whether the rejected write was stored.
    for _ in range(1 + clears):
        with pytest.raises(Refused) if clears else nullcontext():
            await Runner.run(agent, state, session=session)
    assert len(await session.messages()) == (0 if clears else 4)
