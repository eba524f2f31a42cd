"""What the random comparison cannot show about guards, queued messages and outages."""

import asyncio
from contextlib import nullcontext

import pytest
import test_pydantic_ai as pydantic_ai
from fastpaca import Fastpaca, Refused
from fastpaca._adapters.guards import WITHHELD
from fastpaca.pydantic_ai import FastpacaHistory
from guarded_apps import AgentsSdk, LangChain, LangChainWithSaver, PydanticAI
from langchain.agents.middleware import PIIMiddleware, after_agent, before_model
from langchain_shop import Shop, calls
from langgraph.checkpoint.memory import InMemorySaver
from pydantic_ai import Agent, DeferredToolResults
from pydantic_ai import messages as m
from pydantic_ai.capabilities import Hooks, ProcessHistory
from pydantic_ai.models.function import FunctionModel
from support import user
from test_guards_oracle import Turn, World, replying_to

pytestmark = pytest.mark.asyncio
BLOCKING = [(LangChain, "before_agent blocks"), (PydanticAI, "before_run blocks"), (AgentsSdk, "input blocks")]


@pytest.fixture
def chat(fastpaca):
    return fastpaca.conversation("chat", "openai-chat", token_budget=100_000)


@pytest.fixture
def world(tmp_path):
    world = World(tmp_path / "world")
    world.turn = replying_to(None)
    return world


def texts(chat):
    events = chat.events(include_taken_back=False)
    return [part.get("text") or part.get("output") for event in events for part in event["parts"]]


async def queue_during_a_reply(app, chat, *messages):
    def queue():
        app.world.on_model = lambda: None
        for text in messages:
            chat.append(user(text), if_replying="queue")

    app.world.on_model = queue
    assert "due_version" in await (await app.reply("Hello.")).wait()


@pytest.mark.parametrize(("kind", "guard"), [(LangChainWithSaver, "before_model masks"), (AgentsSdk, "input blocks")])
async def test_a_reply_without_input_speaks_again_unless_it_may_be_a_late_worker(fastpaca, chat, world, kind, guard):
    app = kind(world, guard, fastpaca)
    await (await app.reply("Hello.")).wait()
    again = app.reply(None) if kind is AgentsSdk else app.store.areply(app.agent, {"messages": []}, app.config)
    await (await again).wait()
    assert texts(chat) == ["Hello.", "Done.", "Done."]

    await queue_during_a_reply(app, chat, "Blue.")
    for text in (None, "Thanks."):
        await (await app.reply(text)).wait()
        with pytest.raises(Refused, match="moved_on"):
            await app.reply(None)


@pytest.mark.parametrize(("kind", "guard"), BLOCKING)
async def test_blocked_messages_are_removed_together_and_are_no_longer_due(fastpaca, chat, world, kind, guard):
    app = kind(world, guard, fastpaca)
    await queue_during_a_reply(app, chat, "secret1", "Thanks.")
    with pytest.raises(kind.ERRORS):
        await (await app.reply(None)).wait()
    assert not list(fastpaca.conversations(queue="due"))
    with pytest.raises(Refused, match="moved_on"):
        await app.reply(None)

    await app.run("Bye.")
    assert texts(chat) == ["Hello.", "Done.", "Bye.", "Done."]
    assert "secret" not in world.requests.read_text()


@pytest.mark.parametrize(
    ("kind", "guard"),
    [(LangChainWithSaver, "before_model masks"), (PydanticAI, "processor masks"), (AgentsSdk, "callback masks")],
)
async def test_a_queued_message_is_masked_before_the_next_input(fastpaca, chat, world, kind, guard):
    app = kind(world, guard, fastpaca)
    await queue_during_a_reply(app, chat, "Use secret1")
    await app.run("Well?")
    assert texts(chat) == ["Hello.", "Done.", "Use ***", "Well?", "Done."]
    assert "secret" not in world.requests.read_text()


@pytest.mark.parametrize("redacts", [False, True])
@pytest.mark.parametrize(
    ("kind", "guard"), [(LangChainWithSaver, "before_model masks"), (PydanticAI, "processor masks")]
)
async def test_only_the_log_has_the_original_of_a_masked_result(fastpaca, chat, world, caplog, kind, guard, redacts):
    app = kind(world, guard, fastpaca, redact_guarded=redacts)
    world.turn = Turn("Pay.", [("Wait.", {"k0": "Card secret1"})], "Done.", [], "reply", None, 0)
    await (await app.reply("Pay.")).wait()
    with Fastpaca(fastpaca.url, chat.token("guest", see="all", **chat.fingerprint()), trust_env=False) as guest:
        shared = str(list(guest.events("chat")))
    assert "Card ***" in shared and "secret" not in shared + chat.recall({"q": "card"}) + chat.recall({"seq": 3})
    assert ("secret1" in str(list(chat.events()))) == ("as event 3" in caplog.text) == (not redacts)
    assert redacts or not any("versions" in event for event in chat.events(include_taken_back=False, versions=True))
    await app.run("Thanks.")
    assert "Card ***" in str(texts(chat)) and "Card ***" in world.requests.read_text().splitlines()[-1]


@pytest.mark.parametrize("hook", [after_agent, before_model])
async def test_a_checkpoint_does_not_undo_a_guard_that_changes_a_message_in_place(fastpaca, hook):
    def overwrite(state, runtime):
        if state["messages"][-1].type != "human":
            state["messages"][-1].content = "***"

    shop = Shop(fastpaca, hook(overwrite), checkpointer=InMemorySaver()).will(calls("look_up"), "It is bob@example.com")
    shop.agent.invoke({"messages": ["Who?"]}, shop.config, durability="sync")
    guarded = shop.stored()
    shop.ask("Thanks.")
    assert "***" in str(guarded) and shop.seen() == [*guarded, "Thanks."]


async def test_a_declined_message_gets_the_guards_own_reply(fastpaca, chat, world):
    app = LangChain(world, "before_agent declines", fastpaca)
    await queue_during_a_reply(app, chat, "secret1")
    await (await app.reply(None)).wait()
    assert texts(chat) == ["Hello.", "Done.", "No."]


async def test_a_masked_message_keeps_its_id_and_metadata(fastpaca, chat):
    chat.append(user("I am ada@example.com") | {"id": "m1", "metadata": {"tab": 2}})
    shop = Shop(fastpaca, PIIMiddleware("email"))
    shop.history.reply(shop.agent, None, shop.config).wait()
    asked = next(chat.events(include_taken_back=False))
    assert shop.seen() == ["I am [REDACTED_EMAIL]"] and (asked["id"], asked["metadata"]) == ("m1", {"tab": 2})


async def test_a_result_is_masked_by_the_run_that_resumes_its_round(fastpaca):
    def mask(messages):
        for part in messages[-1].parts:
            part.content = part.content.replace("pay done", "***")
        return messages

    shop = pydantic_ai.Shop(fastpaca, ["pay", "refund"], capabilities=[ProcessHistory(mask)])
    await shop.run("Pay.")
    await shop.run(deferred_tool_results=DeferredToolResults(approvals={"c1": True}))
    assert await shop.log() == ["Pay.", "pay", "refund", "***", "refund done", "Done."]


async def test_a_blocked_result_becomes_a_notice_but_a_trimmer_destroys_nothing(fastpaca):
    async def block(ctx, request):
        if "pay done" in str(request.messages):
            raise PermissionError
        return request

    trim = ProcessHistory(lambda messages: messages[-3:])
    options = {"redact_guarded": True, "guard_errors": [PermissionError]}
    shop = pydantic_ai.Shop(fastpaca, "Hi.", ["pay"], capabilities=[trim, Hooks(before_model_request=block)], **options)
    await shop.run("Hello.")
    with pytest.raises(PermissionError):
        await shop.run("Pay.")
    await shop.run("Pay.")
    assert await shop.log() == ["Hello.", "Hi.", "Pay.", "pay", WITHHELD, "Done."] and shop.ran == ["pay 5"]


async def test_an_objection_to_an_output_reaches_the_model(fastpaca):
    seen = []

    def respond(messages, info):
        seen[:] = [part.content for x in messages for part in x.parts if isinstance(part, m.ToolReturnPart)]
        return m.ModelResponse([m.ToolCallPart(info.output_tools[0].name, {"response": 12})])

    agent = Agent(FunctionModel(respond), output_type=int, capabilities=[FastpacaHistory(fastpaca)])
    result = await agent.run("A room.", conversation_id="chat")
    for prompt, objection in [("Another.", "Too dear."), (None, "Too small.")]:
        history = result.all_messages(output_tool_return_content=objection)
        result = await agent.run(prompt, conversation_id="chat", message_history=history)
    assert seen == ["Too dear.", "Too small."]


@pytest.mark.parametrize("streams_first", [False, True])
async def test_langchain_repeats_a_rejected_call_only_before_its_output(fastpaca, streams_first):
    class StreamError(Exception):
        status_code = 400

    def reject():
        raise StreamError("invalid_request_error: the model wrote a malformed call")

    shop = Shop(fastpaca, limits={"context_tokens": 100_000}).will(["Let me check. "] * streams_first + [reject])
    read = []
    with pytest.raises(StreamError) if streams_first else nullcontext():
        read += shop.reply("The weather?")
    assert "".join(read) == ("Let me check. " if streams_first else "Done.")


async def test_closing_a_blocking_client_waits_for_its_asynchronous_replies(fastpaca, chat, caplog):
    shop = Shop(fastpaca).will([lambda: asyncio.sleep(0.3), "Booked."])
    await shop.history.areply(shop.agent, {"messages": ["Book."]}, shop.config)
    fastpaca.close()
    assert "asyncio.to_thread" in caplog.text
    await asyncio.to_thread(fastpaca.close)
    assert texts(chat) == ["Book.", "Booked."]
