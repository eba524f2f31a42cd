"""Queued messages in the runs of each adapter."""

import pytest
import test_agents_sdk_runs as agents_sdk
import test_pydantic_ai as pydantic_ai
from agents import Runner
from agents.testing import ModelStep, assistant_message
from fastpaca import Refused
from fastpaca.langgraph import FastpacaSaver
from fastpaca.openai_agents import FastpacaSession
from langchain.agents.middleware import HumanInTheLoopMiddleware
from langchain_shop import PER_CALL, Shop, calls
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.types import Command
from support import user

with_each_saver = pytest.mark.parametrize("saver", [None, InMemorySaver, FastpacaSaver])


@pytest.fixture
def queue(fastpaca):
    return lambda: fastpaca.conversation("chat", "openai-chat").append(user("Blue."), if_replying="queue")


def langchain(client, saver, *guards):
    shop = Shop(client, *guards)
    shop.agent.checkpointer = saver(shop.history) if saver is FastpacaSaver else saver and saver()
    return shop


def decision(type):
    return Command(resume={"decisions": [{"type": type} | ({"message": "no"} if type == "reject" else {})]})


@pytest.mark.parametrize(("type", "result"), [("approve", "paid 1"), ("reject", "no")])
@pytest.mark.parametrize("replies", [False, True])
def test_a_langchain_approval_holds_the_queue(fastpaca, queue, replies, type, result):
    shop = langchain(fastpaca, FastpacaSaver, HumanInTheLoopMiddleware({"pay": True}))
    shop.will([queue] * replies + calls("pay", text="Paying."))
    if replies:
        assert shop.reply("Pay.").wait()["queue"] == "awaits_results"
        assert "due_version" in shop.history.reply(shop.agent, decision(type), shop.config).wait()
    else:
        shop.ask("Pay.")
        assert queue()["queue"] == "awaits_results"
        shop.agent.invoke(decision(type), shop.config)
        assert shop.seen()[-1] == "Blue."
    question, call, answer, *rest = shop.stored()
    assert (question, call) == ("Pay.", "Paying. c0:pay") and answer.endswith(result)
    assert rest == (["Done.", "Blue."] if replies else ["Blue.", "Done."])


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("saver", "options", "durability"),
    [
        (FastpacaSaver, {}, "async"),
        (FastpacaSaver, {}, "exit"),
        pytest.param(
            InMemorySaver,
            PER_CALL,
            "async",
            marks=pytest.mark.skipif(not PER_CALL, reason="this LangChain has no interrupt_mode"),
        ),
    ],
)
async def test_each_kind_of_pause_holds_the_queue(async_fastpaca, queue, saver, options, durability):
    shop = langchain(async_fastpaca, saver, HumanInTheLoopMiddleware({"pay": True}, **options)).will(calls("pay"))
    await shop.agent.ainvoke({"messages": ["Pay."]}, shop.config, durability=durability)
    assert queue()["queue"] == "awaits_results"


def test_a_langchain_approval_that_was_overtaken_runs_nothing(fastpaca, queue):
    shop = langchain(fastpaca, InMemorySaver, HumanInTheLoopMiddleware({"pay": True}))
    shop.will(calls("pay")).ask("Pay.")
    queue()
    with pytest.raises(Refused, match="moved_on"):
        shop.agent.invoke(decision("approve"), shop.config)
    shop.ask("Well?")
    assert shop.ran == [] and shop.stored() == ["Pay.", "Blue.", "Well?", "Done."]


@with_each_saver
@pytest.mark.parametrize("response", [["Red."], calls("pay")], ids=["text", "call"])
def test_a_plain_langchain_run_stores_no_response_after_an_unseen_message(fastpaca, queue, saver, response):
    shop = langchain(fastpaca, saver).will([queue, *response])
    with pytest.raises(Refused, match=r"moved_on.*`reply`"):
        shop.ask("Paint.")
    shop.ask()
    shop.ask("Thanks.")
    assert shop.ran == [] and shop.stored() == ["Paint.", "Blue.", "Done.", "Thanks.", "Done."]


@with_each_saver
def test_langchain_replies_to_a_due_message_once(fastpaca, queue, saver):
    shop = langchain(fastpaca, saver).will([queue, "Red."])
    due = {"if_version": shop.reply("Paint.").wait()["due_version"]}
    shop.history.reply(shop.agent, None, shop.config, reply_options=due).wait()
    with pytest.raises(Refused, match=r"moved_on|conflict"):
        shop.reply(reply_options=due)
    assert shop.stored() == ["Paint.", "Red.", "Blue.", "Done."] == [*shop.seen(), "Done."]


def test_a_late_langchain_worker_with_an_old_checkpoint_rewinds_nothing(fastpaca, queue):
    shop = langchain(fastpaca, InMemorySaver).will([queue, "Red."])
    due = {"if_version": shop.reply("Paint.").wait()["due_version"]}
    langchain(fastpaca, InMemorySaver).will("First.").reply(reply_options=due).wait()
    with pytest.raises(Refused, match="moved_on"):
        shop.reply(reply_options=due).wait()
    assert shop.stored() == ["Paint.", "Red.", "Blue.", "First."]
    # Only a run without input requires the version.
    asked = shop.agent.get_state(shop.config).values["messages"][0]
    shop.will("Green.").reply(asked.model_copy(update={"content": "Repaint."}), reply_options=due).wait()
    assert shop.stored()[0] == "Repaint."


@pytest.mark.asyncio
@pytest.mark.parametrize("response", ["Red.", ["pay"]], ids=["text", "call"])
async def test_a_plain_pydantic_run_stores_no_response_after_an_unseen_message(fastpaca, queue, response):
    class Interrupted(pydantic_ai.Shop):
        def respond(self, *request):
            if not self.inputs:
                queue()
            return super().respond(*request)

    shop = Interrupted(fastpaca, response)
    with pytest.raises(Refused, match=r"moved_on.*`reply`"):
        await shop.run("Paint.")
    await shop.run()
    assert shop.ran == [] and await shop.log() == ["Paint.", "Blue.", "Done."] == [*shop.inputs[-1], "Done."]


@pytest.mark.asyncio
async def test_a_pydantic_approval_holds_the_queue_and_a_due_message_gets_one_reply(fastpaca, queue):
    shop = pydantic_ai.Shop(fastpaca, ["refund"], "Refunded.")
    approved = (await shop.run("Refund.")).output.build_results(approve_all=True)
    assert queue()["queue"] == "awaits_results"
    due = {"if_version": (await (await shop.reply(deferred_tool_results=approved)).wait())["due_version"]}
    await (await shop.reply(reply_options=due)).wait()
    with pytest.raises(Refused, match=r"moved_on|conflict"):
        await shop.reply(reply_options=due)
    assert await shop.log() == ["Refund.", "refund", "refund done", "Refunded.", "Blue.", "Done."]
    assert shop.inputs[-1][-1] == "Blue."


@pytest.mark.asyncio
async def test_an_agents_approval_holds_the_queue_and_a_due_message_gets_one_reply(fastpaca, queue):
    shop = agents_sdk.Shop("refund()", "Refunded.", "Done.")
    session = FastpacaSession("chat", fastpaca)
    paused = (await session.run(shop.agent, "Refund.")).to_state().to_json()
    assert queue()["queue"] == "awaits_results"
    reply = await session.reply(shop.agent, await agents_sdk.approved(shop, paused))
    due = {"if_version": (await reply.wait())["due_version"]}
    await (await session.reply(shop.agent, [], reply_options=due)).wait()
    with pytest.raises(Refused, match=r"moved_on|conflict"):
        await session.reply(shop.agent, [], reply_options=due)
    assert shop.last_input == ["Refund.", "refund()", "paid", "Refunded.", "Blue."]
    assert agents_sdk.brief(await session.messages()) == [*shop.last_input, "Done."]


@pytest.mark.asyncio
async def test_a_plain_runner_warns_of_an_unseen_message(fastpaca, queue, caplog):
    shop = agents_sdk.Shop("Hi.", ModelStep.respond(lambda _: queue() and [assistant_message("Red.")]))
    session = FastpacaSession("chat", fastpaca)
    await Runner.run(shop.agent, "Hello.", session=session)
    assert "not seen" not in caplog.text
    await Runner.run(shop.agent, "Paint.", session=session)
    assert "follows event 4 of 'chat', which it has not seen" in caplog.text


@pytest.mark.asyncio
async def test_a_pydantic_reply_with_instructions_answers_a_queued_message_once(fastpaca, queue):
    shop = pydantic_ai.Shop(fastpaca, ["refund"], "Refunded.")
    approved = (await shop.run("Refund.")).output.build_results(approve_all=True)
    queue()
    await (await shop.reply(deferred_tool_results=approved)).wait()
    outcome = await (await shop.reply(instructions="Be polite.")).wait()
    with pytest.raises(Refused, match="moved_on"):
        await shop.reply(instructions="Be polite.")
    assert (await shop.log())[-3:] == ["Refunded.", "Blue.", "Done."]
    # A further reply is still possible on purpose, and after any other message.
    await (await shop.reply(instructions="Say more.", reply_options={"if_version": outcome["version"]})).wait()
    await shop.run("Thanks.")
    assert (await (await shop.reply(instructions="Say goodbye.")).wait())["status"] == "completed"


@pytest.mark.asyncio
@pytest.mark.parametrize("adapter", ["langchain", "pydantic-ai", "openai-agents"])
async def test_a_completed_reply_has_its_metadata(fastpaca, adapter):
    options = {"reply_options": {"metadata": {"trace": "t-1", "window": {"pinned": True}}}}
    if adapter == "langchain":
        shop = Shop(fastpaca).will(calls("pay"))
        reply = await shop.history.areply(shop.agent, {"messages": ["Pay."]}, shop.config, **options)
    elif adapter == "pydantic-ai":
        reply = await pydantic_ai.Shop(fastpaca, ["pay"]).reply("Pay.", **options)
    else:
        reply = await FastpacaSession("chat", fastpaca).reply(
            agents_sdk.Shop("pay()", "Done.").agent, "Pay.", **options
        )
    assert (await reply.wait())["status"] == "completed"
    *earlier, last = [event["metadata"] for event in fastpaca.conversation("chat").events()]
    assert last["trace"] == "t-1" and last["window"]["pinned"] and adapter.replace("-", "_") in last
    assert len(earlier) == 3 and not any("trace" in metadata for metadata in earlier)
