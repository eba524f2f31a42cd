"""A blocked or redacted message takes nothing else with it."""

import asyncio
import threading

import pytest
import test_guards
from fastpaca import AsyncFastpaca, Refused
from fastpaca.pydantic_ai import FastpacaHistory
from guarded_apps import AgentsSdk, LangChain, LangChainWithSaver, PydanticAI
from langchain_shop import Shop
from langgraph.checkpoint.memory import InMemorySaver
from pydantic_ai import Agent, UserError
from pydantic_ai.capabilities import Hooks
from support import assistant, user
from test_guards import BLOCKING, queue_during_a_reply, texts
from test_guards_oracle import Turn

pytestmark = pytest.mark.asyncio
chat = test_guards.chat
world = test_guards.world


@pytest.mark.parametrize("way", ["run", "reply"])
@pytest.mark.parametrize(("kind", "guard"), [*BLOCKING, (LangChainWithSaver, "before_agent blocks")])
async def test_the_next_input_is_not_taken_for_a_blocked_and_redacted_message(fastpaca, chat, world, kind, guard, way):
    app = kind(world, guard, fastpaca, redact_guarded=True)
    await queue_during_a_reply(app, chat, "secret1")
    with pytest.raises(kind.ERRORS):
        await (await app.reply(None)).wait()
    await (app.run("Bye.") if way == "run" else (await app.reply("Bye.")).wait())
    assert texts(chat) == ["Hello.", "Done.", "Bye.", "Done."]


@pytest.mark.parametrize("history", ["saver", "messages", "texts"])
@pytest.mark.parametrize("removes", [False, True])
async def test_langchain_stores_the_input_after_a_redacted_message_that_it_never_had(fastpaca, chat, history, removes):
    shop = Shop(fastpaca, checkpointer=InMemorySaver() if history == "saver" else None)
    messages = shop.agent.invoke({"messages": ["Hello."]}, shop.config)["messages"]
    seq = chat.append(user("secret1"))["seq"]
    if removes:
        chat.remove(seq)
    chat.redact(seq)
    earlier = {"saver": [], "messages": messages, "texts": ["Hello.", ("ai", "Done.")]}[history]
    if history == "texts" and not removes:
        # Nothing tells whether the application's own list has the redacted message in that place.
        with pytest.raises(Refused, match="redacted"):
            shop.agent.invoke({"messages": [*earlier, "Bye."]}, shop.config)
        earlier = []
    shop.agent.invoke({"messages": [*earlier, "Bye."]}, shop.config)
    assert [text for text in texts(chat) if text] == ["Hello.", "Done.", "Bye.", "Done."]


@pytest.mark.parametrize(
    ("kind", "guard"),
    [(LangChain, "before_model blocks"), (PydanticAI, "before_run blocks")],
)
async def test_a_message_that_joins_too_late_for_the_hooks_waits_for_the_next_run(fastpaca, chat, world, kind, guard):
    world.turn = Turn("Pay.", [("Wait.", {"k0": "Paid."})], "Done.", [], "run", None, 0)
    world.on_payment = lambda: chat.append(user("secret1"), if_replying="queue")
    app = kind(world, guard, fastpaca)
    with pytest.raises(Refused, match="moved_on"):
        await app.run("Pay.")
    assert texts(chat)[-1] == "secret1"
    with pytest.raises(kind.ERRORS):
        await answer(app)
    await app.run("Well?")
    assert "secret" not in str(texts(chat)) + world.requests.read_text() and world.paid() == {"k0": 1}


async def test_a_hook_that_cannot_be_a_guard_makes_no_message_late(fastpaca, chat, world):
    world.turn = Turn("Pay.", [("Wait.", {"k0": "Paid."})], "Done.", [], "run", None, 0)
    world.on_payment = lambda: chat.append(user("Thanks."), if_replying="queue")
    await PydanticAI(world, "after_run masks", fastpaca).run("Pay.")
    assert texts(chat)[-2:] == ["Thanks.", "Done."]


async def hold_a_reply(app, **options):
    """Starts a reply without input, whose model waits until the result's second item is called."""
    gate = threading.Event()
    has_begun = threading.Event()

    def wait():
        app.world.on_model = lambda: None
        has_begun.set()
        gate.wait(30)

    app.world.on_model = wait
    # The model blocks its event loop.
    running = asyncio.create_task(asyncio.to_thread(asyncio.run, answer(app, **options)))
    await asyncio.to_thread(has_begun.wait, 30)
    return running, gate.set


async def answer(app, **options):
    return await (await app.reply(None, **options)).wait()


@pytest.mark.parametrize("kind", [LangChain, PydanticAI, AgentsSdk])
async def test_a_reply_that_is_cancelled_before_its_claim_never_begins(fastpaca, proxy, chat, world, kind):
    def cancel(request):
        loop.call_soon_threadsafe(replying.cancel)
        is_cancelled.wait(30)

    chat.append(user("Hello."))
    loop = asyncio.get_running_loop()
    is_cancelled = threading.Event()
    proxy.fault = cancel
    async with AsyncFastpaca(proxy.url, fastpaca.key, trust_env=False) as client:
        replying = asyncio.create_task(kind(world, kind.GUARDS[0], client).reply(None))
        await asyncio.wait([replying])
        is_cancelled.set()
    assert replying.cancelled() and texts(chat) == ["Hello."]


@pytest.mark.parametrize(("kind", "guard"), BLOCKING[:2])
async def test_a_late_worker_learns_that_a_guard_has_removed_the_message(fastpaca, chat, world, kind, guard):
    app = kind(world, guard, fastpaca)
    chat.append(user("secret1"))
    with pytest.raises(app.ERRORS):
        await answer(app)
    with pytest.raises(Refused, match="moved_on"):
        await answer(app)
    if kind is LangChain:
        with pytest.raises(Refused, match="moved_on"):
            app.store.reply(app.agent, None, app.config)
    assert texts(chat) == []


async def test_a_reply_with_a_prompt_keeps_the_error_of_another_agents_empty_run(fastpaca, chat):
    async def before_run(ctx):
        await Agent("test").run()

    chat.append(user("Hello."))
    chat.rewind(0)
    agent = Agent("test", capabilities=[Hooks(before_run=before_run)])
    with pytest.raises(UserError, match="No message history"):
        await FastpacaHistory(fastpaca).reply(agent, "Hi.", conversation_id="chat")


@pytest.mark.parametrize("if_replying", ["stop", "proceed"])
@pytest.mark.parametrize(("kind", "guard"), BLOCKING)
async def test_a_reply_without_input_obeys_if_replying_unless_it_is_to_a_queued_message(
    fastpaca, chat, world, kind, guard, if_replying
):
    chat.append(user("Hello."))
    first, release = await hold_a_reply(kind(world, guard, fastpaca), if_replying=if_replying)
    app = kind(world, guard, fastpaca)
    second = await answer(app, if_replying=if_replying)
    release()
    assert ((await first)["status"], second["status"]) == (
        "stopped" if if_replying == "stop" else "completed",
        "completed",
    )

    await queue_during_a_reply(app, chat, "Blue.")
    first, release = await hold_a_reply(kind(world, guard, fastpaca), if_replying=if_replying)
    with pytest.raises(Refused, match="replying"):
        await answer(app, if_replying=if_replying)
    release()
    assert (await first)["status"] == "completed"
    with pytest.raises(Refused, match="moved_on"):
        await answer(app, if_replying=if_replying)


@pytest.mark.parametrize(("kind", "guard"), [(LangChain, "after_model masks"), (AgentsSdk, "input blocks")])
async def test_the_model_speaks_again_after_an_import_or_an_edit(fastpaca, chat, world, kind, guard):
    async def speak():
        again = app.reply(None) if kind is AgentsSdk else app.store.areply(app.agent, {"messages": []}, app.config)
        await (await again).wait()

    app = kind(world, guard, fastpaca)
    chat.append(user("Imported."), assistant("Yes."))
    await speak()
    await app.run("Blue.")
    chat.edit(4, user("Red."))
    await speak()
    assert texts(chat) == ["Imported.", "Yes.", "Done.", "Red.", "Done.", "Done."]

    chat.append(user("Well?"))
    await speak()
    with pytest.raises(Refused, match="moved_on"):
        await speak()


@pytest.mark.parametrize("new", [[], ["A", "B", "C"]])
@pytest.mark.parametrize("queued", ["secret1", "Old"])
@pytest.mark.parametrize(("kind", "guard"), [*BLOCKING, (LangChainWithSaver, "before_model masks")])
async def test_a_guard_changes_nothing_in_a_chat_that_is_cleared_while_it_runs(
    fastpaca, chat, world, kind, guard, queued, new
):
    def clear():
        world.on_guard = lambda: None
        chat.clear()
        for text in new:
            chat.append(user(text))

    app = kind(world, guard, fastpaca, redact_guarded=True)
    await queue_during_a_reply(app, chat, queued)
    world.on_guard = clear
    with pytest.raises((Refused, *kind.ERRORS)):
        await (await app.reply(None)).wait()
    assert texts(chat) == new
