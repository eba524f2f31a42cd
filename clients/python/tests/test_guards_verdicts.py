"""What the hooks receive, and what their masks and errors may change."""

import asyncio
import itertools
import re
from contextlib import nullcontext, suppress
from dataclasses import replace

import agents
import pytest
import test_guards
import test_pydantic_ai as pydantic_ai
from fastpaca import Refused
from fastpaca._adapters.guards import WITHHELD
from fastpaca.langchain import FastpacaMiddleware
from fastpaca.langgraph import FastpacaSaver
from guarded_apps import AgentsSdk, BlockedError, LangChain, LangChainWithSaver, PydanticAI
from langchain.agents import create_agent
from langchain.agents.middleware import (
    AgentMiddleware,
    HumanInTheLoopMiddleware,
    ModelCallLimitMiddleware,
    PIIMiddleware,
    before_agent,
    before_model,
)
from langchain_core.messages import HumanMessage, SystemMessage
from langchain_shop import OutageError, Shop, calls, fail
from langgraph.errors import GraphRecursionError
from langgraph.types import Command, interrupt
from pydantic_ai import messages as m
from pydantic_ai.capabilities import Hooks, ProcessHistory
from support import GIF, assistant, user
from test_guards import BLOCKING, texts
from test_guards_oracle import Turn

pytestmark = pytest.mark.asyncio
chat = test_guards.chat
world = test_guards.world
MASKING = [(LangChainWithSaver, "before_model masks"), (PydanticAI, "processor masks"), (AgentsSdk, "callback masks")]


def last_request(world):
    return world.requests.read_text().splitlines()[-1]


async def answer(app):
    return await (await app.reply(None)).wait()


@pytest.mark.parametrize(("kind", "guard"), MASKING)
async def test_a_prefix_is_added_once_even_if_the_first_reply_fails(fastpaca, chat, world, kind, guard):
    def fail():
        world.on_model = lambda: None
        raise ConnectionError

    app = kind(world, guard, fastpaca)
    app.guard = lambda text: f"[at {next(seconds)}] {text}"
    seconds = itertools.count(9)
    world.on_model = fail
    chat.append(user("Blue."))
    with pytest.raises(ConnectionError):
        await answer(app)
    await answer(app)
    assert texts(chat) == ["[at 9] Blue.", "Done."]
    assert all(request.count("[at ") == 1 for request in world.requests.read_text().splitlines())


@pytest.mark.parametrize(("kind", "guard"), MASKING)
async def test_a_mask_holds_if_the_real_hooks_do_not_repeat_it(fastpaca, chat, world, kind, guard):
    app = kind(world, guard, fastpaca)
    masks = iter(["Use ***"])
    app.guard = lambda text: next(masks, text)
    chat.append(user("Use secret1"))
    await answer(app)
    assert "Use ***" in last_request(world) and "secret" not in last_request(world)


URL = f"data:image/gif;base64,{GIF}"
PICTURES = {
    "openai-chat": {"type": "image_url", "image_url": {"url": URL}},
    "openai-responses": {"type": "input_image", "image_url": URL, "detail": "auto"},
    "anthropic": {"type": "image", "source": {"type": "base64", "media_type": "image/gif", "data": GIF}},
    "ai-sdk": {"type": "image", "image": GIF, "mediaType": "image/gif"},
    "gemini": {"inlineData": {"mimeType": "image/gif", "data": GIF}},
    "gemini-interactions": {"type": "image", "mime_type": "image/gif", "data": GIF},
    "bedrock": {"image": {"format": "gif", "source": {"bytes": GIF}}},
}


def with_picture(format, *said):
    kind = {"openai-responses": {"type": "input_text"}, "gemini": {}, "bedrock": {}}.get(format, {"type": "text"})
    first, last = (kind | {"text": text} for text in said)
    if format == "gemini-interactions":
        return {"type": "user_input", "content": [first, PICTURES[format], last]}
    name = {"name": "ada"} if format == "openai-chat" else {}
    return {"role": "user", "parts" if format == "gemini" else "content": [first, PICTURES[format], last], **name}


@pytest.mark.parametrize(("kind", "guard"), MASKING)
async def test_a_message_of_any_format_keeps_its_picture_and_all_but_the_masked_text(fastpaca, world, kind, guard):
    def mask(value):
        if isinstance(value, list):
            return list(map(mask, value))
        if isinstance(value, dict):
            return value | {"text": mask(value["text"])} if "text" in value else value
        return value.replace("secret1", "***") if isinstance(value, str) else value

    for format in PICTURES:
        chat = fastpaca.conversation(format, format, token_budget=100_000)
        chat.append(with_picture(format, "Look.", "Use secret1"))
        app = kind(world, guard, fastpaca, format)
        app.guard = mask
        await answer(app)
        assert chat.messages()[0] == with_picture(format, "Look.", "Use ***"), format
        assert re.search(f"{GIF}|GIF89a|image/gif", last_request(world)) and "secret" not in last_request(world), format


async def test_a_guard_may_drop_a_picture(fastpaca, chat):
    def drop(state, runtime):
        state["messages"][-1].content = state["messages"][-1].text

    chat.append(with_picture("openai-chat", "Look.", "Now."))
    shop = Shop(fastpaca, before_agent(drop))
    shop.reply().wait()
    assert GIF not in str(shop.model.inputs) + str(chat.messages()) and chat.messages()[0]["name"] == "ada"


def with_saver(fastpaca, *guards):
    shop = Shop(fastpaca, *guards)
    shop.agent.checkpointer = FastpacaSaver(shop.history)
    return shop


@pytest.mark.parametrize("build", [Shop, with_saver])
async def test_langchain_hooks_get_the_newest_message_as_the_real_input(fastpaca, chat, build):
    def retrieve(state, runtime):
        if "flight" not in (asked := state["messages"][-1].text):
            raise BlockedError
        return {"messages": [SystemMessage(f"Found for {asked}"), HumanMessage("Be brief about the flight.")]}

    shop = build(fastpaca, before_agent(retrieve))
    chat.append(user("A flight, passport X123."))
    shop.reply().wait()
    assert shop.seen() == [
        "Found for A flight, passport X123.",
        "A flight, passport X123.",
        "Be brief about the flight.",
    ]


@pytest.mark.parametrize("build", [Shop, with_saver])
async def test_a_waiting_message_shows_the_hooks_no_history_that_input_would_not(fastpaca, chat, build):
    def check_all(state, runtime):
        if "secret" in str(state["messages"]):
            raise BlockedError

    chat.append(user("Imported secret1"), assistant("Yes."))
    shop = build(fastpaca, before_model(check_all)).will(calls("pay"), [fail])
    with pytest.raises(OutageError):
        shop.ask("Pay.")
    chat.append(user("Blue."))
    shop.ask("Well?")
    assert shop.seen()[-3:] == ["c0=paid 1", "Blue.", "Well?"]


@pytest.mark.parametrize("ending", ["reply", "failure"])
@pytest.mark.parametrize(
    "waiting", [["Passport X123."], ["Passport X123.", "Thanks."], ["Hi.", "Passport X123, ada@example.com"]]
)
async def test_a_redaction_reaches_the_checkpoints_of_the_run_that_received_the_message(
    fastpaca, chat, waiting, ending
):
    def history():
        """Reads as another process would."""
        shop.agent.checkpointer = FastpacaSaver(shop.history)
        return str(list(shop.agent.get_state_history(shop.config)))

    is_down = False
    shop = with_saver(fastpaca, PIIMiddleware("email"), before_model(lambda *_: fail() if is_down else None))
    shop.ask("Hello.")
    chat.append(list(map(user, waiting)))
    is_down = ending == "failure"
    with pytest.raises(OutageError) if is_down else nullcontext():
        shop.reply().wait()
    assert repr("\n".join(waiting).replace("ada@example.com", "[REDACTED_EMAIL]")) in history()
    for event in list(chat.events()):
        if "X123" in str(event["parts"]):
            chat.redact(event["seq"])
    assert "X123" not in history()
    is_down = False
    shop.ask("Bye.")
    assert shop.stored()[-2:] == ["Bye.", "Done."] and "X123" not in str(shop.model.inputs[-1])


async def test_the_reply_of_a_hook_removes_the_waiting_messages_but_destroys_none(fastpaca, chat):
    shop = Shop(fastpaca, ModelCallLimitMiddleware(run_limit=0), limits={"redact_guarded": True})
    chat.append(user("Saturday."))
    shop.reply().wait()
    assert ["limits exceeded" in text for text in shop.stored()] == [True] and "Saturday." in str(list(chat.events()))


@pytest.mark.parametrize("waiting", [["Blue."], ["I am ada@example.com", "Blue."]])
async def test_a_hook_may_pause_at_waiting_messages_and_another_process_may_resume(fastpaca, chat, waiting):
    def review(state, runtime):
        interrupt(state["messages"][-1].text)

    def build():
        return with_saver(fastpaca, PIIMiddleware("email"), before_model(review))

    said = [text.replace("ada@example.com", "[REDACTED_EMAIL]") for text in waiting]
    chat.append(list(map(user, waiting)))
    shop = build()
    (pause,) = shop.agent.invoke({"messages": []}, shop.config)["__interrupt__"]
    assert pause.value == "\n".join(said)
    shop = build()
    shop.agent.invoke(Command(resume={pause.id: "ok"}), shop.config)
    assert shop.seen() == said and shop.stored() == [*said, "Done."]


class WithoutStart(FastpacaMiddleware):
    """Has the nodes of release 0.5.0."""


WithoutStart.before_agent = AgentMiddleware.before_agent
WithoutStart.abefore_agent = AgentMiddleware.abefore_agent


async def test_the_first_node_costs_one_checkpoint_and_breaks_no_run_of_the_last_release(fastpaca, monkeypatch):
    def checkpoints(limit):
        """`None` if a turn exceeds this recursion limit."""
        shop = with_saver(fastpaca)
        shop.config = {"configurable": {"thread_id": next(threads)}, "recursion_limit": limit}
        with suppress(GraphRecursionError):
            shop.ask("Hi.")
            return len(list(shop.agent.get_state_history(shop.config)))

    threads = itertools.count()
    with monkeypatch.context() as patch:
        patch.setattr("langchain_shop.FastpacaMiddleware", WithoutStart)
        least = next(filter(checkpoints, itertools.count(1)))
        count = checkpoints(least)
        with_saver(fastpaca, HumanInTheLoopMiddleware({"pay": True})).will(calls("pay")).ask("Pay.")
    assert (checkpoints(least - 1), checkpoints(least)) == (None, count + 1)
    shop = with_saver(fastpaca, HumanInTheLoopMiddleware({"pay": True}))
    shop.agent.invoke(Command(resume={"decisions": [{"type": "approve"}]}), shop.config)
    assert shop.stored() == ["Pay.", "c0:pay", "c0=paid 1", "Done."]


@pytest.mark.parametrize("is_blocking", [False, True])
async def test_the_before_agent_of_a_subclass_guards_input_and_waiting_messages(fastpaca, chat, is_blocking):
    class Guard(AgentMiddleware):
        def before_agent(self, state, runtime):
            newest = state["messages"][-1]
            if "secret" in newest.text:
                raise BlockedError
            return {"messages": [newest.model_copy(update={"content": newest.text.replace("X123", "***")})]}

    class Guarded(FastpacaMiddleware, Guard):
        pass

    class Inheriting(Guarded):
        def before_agent(self, state, runtime):
            inherited.append(state["messages"][-1].text)
            return super().before_agent(state, runtime)

    async def run(*messages):
        arguments = {"messages": list(messages)}, {"configurable": {"thread_id": "chat"}}
        agent.invoke(*arguments) if is_blocking else await agent.ainvoke(*arguments)

    model = Shop(fastpaca).model
    inherited = []
    agent = create_agent(model, middleware=[Inheriting(fastpaca, guard_errors=[BlockedError])])
    with pytest.raises(BlockedError):
        await run("secret1")
    chat.append(user("secret2"), user("Hi."))
    with pytest.raises(BlockedError):
        await run()
    chat.append(user("Passport X123"), user("Hi."))
    await run()
    assert texts(chat) == ["Passport ***", "Hi.", "Done."] and not re.search("secret|X123", str(model.inputs))
    assert inherited == ["secret1", "secret2\nHi.", "Passport X123\nHi."]


BEFORE_MODEL = [(PydanticAI, "in_place"), (LangChain, "before_model"), (LangChainWithSaver, "before_model")]


async def fail_at_results(app, *rounds):
    def time_out():
        if len(app.world.paid()) == sum(map(len, rounds)):
            raise TimeoutError

    app.world.turn = Turn("Pay.", [("Wait.", each) for each in rounds], "Done.", [], "run", None, 0)
    app.world.on_guard = time_out
    with pytest.raises(TimeoutError):
        await app.run("Pay.")
    app.world.on_guard = lambda: None


@pytest.mark.parametrize(("action", "follows"), [("masks", "input"), ("masks", "appended"), ("blocks", "input")])
@pytest.mark.parametrize(("kind", "hook"), BEFORE_MODEL)
async def test_the_next_run_guards_a_failed_runs_results(fastpaca, chat, world, kind, hook, action, follows):
    app = kind(world, f"{hook} {action}", fastpaca)
    await fail_at_results(app, {"k0": "Paid.", "k2": "Card secret1"})
    if follows == "appended":
        chat.append(user("Well?"))
    with pytest.raises(BlockedError) if action == "blocks" else nullcontext():
        await (answer(app) if follows == "appended" else app.run("Well?"))
    await app.run("Thanks.")
    expected = ["Paid.", "Card ***"] if action == "masks" else [WITHHELD]
    assert all(text in str(texts(chat)) for text in expected)
    assert "secret" not in world.requests.read_text() + str(texts(chat)) and set(world.paid().values()) == {1}


@pytest.mark.parametrize(("kind", "hook"), BEFORE_MODEL)
async def test_a_failed_runs_result_waits_while_its_guard_is_down(fastpaca, world, kind, hook):
    def guard(text):
        if is_down and text == "Paid.":
            raise TimeoutError
        return text

    app = kind(world, f"{hook} blocks", fastpaca, redact_guarded=True)
    await fail_at_results(app, {"k0": "Paid."})
    app.guard = guard
    is_down = True
    with pytest.raises(TimeoutError):
        await app.run("Well?")
    assert "Paid." not in world.requests.read_text()
    is_down = False
    await app.run("Now?")
    assert "Paid." in last_request(world)


@pytest.mark.parametrize("jumps", [False, True])
async def test_a_limit_on_steps_ends_only_its_own_run(fastpaca, jumps):
    @before_model(can_jump_to=["end"])
    def limit(state, runtime):
        if sum(message.type == "tool" for message in state["messages"]) < 2:
            return None
        return {"jump_to": "end"} if jumps else fail()

    shop = Shop(fastpaca, limit).will(calls("pay"), calls("notify", first_id=1))
    with suppress(OutageError):
        shop.ask("Pay.")
    shop.ask("Well?")
    assert shop.seen() == ["Pay.", "c0:pay", "c0=paid 1", "c1:notify", "c1=sent", "Well?"]


@pytest.mark.parametrize(
    ("hook", "is_listed", "is_withheld"), [("event", False, False), ("event", True, True), ("stream", False, True)]
)
async def test_what_an_error_at_an_event_does_to_a_result(fastpaca, chat, hook, is_listed, is_withheld):
    async def on_event(ctx, event):
        if isinstance(event, m.FunctionToolResultEvent):
            raise BlockedError

    async def wrap(ctx, *, stream):
        async for event in stream:
            await on_event(ctx, event)
            yield event

    hooks = Hooks(event=on_event) if hook == "event" else Hooks(run_event_stream=wrap)
    options = {"redact_guarded": True, "guard_errors": [BlockedError] * is_listed}
    shop = pydantic_ai.Shop(fastpaca, ["pay"], capabilities=[hooks], **options)
    with pytest.raises(BlockedError):
        await shop.run("Pay.")
    assert await shop.log() == ["Pay.", "pay", WITHHELD if is_withheld else "pay done"]
    assert ("pay done" in str(list(chat.events()))) != is_listed


@pytest.mark.parametrize("error", [BlockedError, ConnectionResetError, asyncio.TimeoutError])
async def test_an_error_in_the_body_of_a_stream_keeps_the_reply_unless_it_is_listed(fastpaca, error):
    shop = pydantic_ai.Shop(fastpaca, "Hi.", guard_errors=[BlockedError])
    with pytest.raises(error):
        async with shop.agent.run_stream("Hello.", conversation_id="chat") as result:
            await result.get_output()
            await (asyncio.wait_for(asyncio.Event().wait(), 0) if error is asyncio.TimeoutError else asyncio.sleep(0))
            raise error
    assert await shop.log() == ["Hello.", *["Hi."] * (error is not BlockedError)]


async def test_a_pydantic_reminder_does_not_replace_the_users_words(fastpaca, chat):
    def remind(messages):
        said = [m.UserPromptPart(part.content.replace("secret1", "***")) for part in messages[-1].parts]
        return [*messages[:-1], replace(messages[-1], parts=[*said, m.UserPromptPart("Be brief.")])]

    chat.append(user("Use secret1"))
    shop = pydantic_ai.Shop(fastpaca, capabilities=[ProcessHistory(remind)])
    await shop.run()
    assert (await shop.log())[0] == "Use ***" and "secret" not in str(shop.inputs)


async def test_a_callback_gets_the_newest_message_as_its_input_and_may_add_others(fastpaca, chat, world):
    def combine(history, new):
        masked = [item | {"content": item["content"].replace("secret1", "***")} for item in new]
        return [*history, user("Be brief."), *masked, user(f"Found: {masked[-1]['content'][:3]}")]

    app = AgentsSdk(world, "callback masks", fastpaca)
    app.config["run_config"] = agents.RunConfig(session_input_callback=combine)
    chat.append(user("Hello."), assistant("Hi."), user("Use secret1 now"))
    await answer(app)
    assert texts(chat)[:3] == ["Hello.", "Hi.", "Use *** now"] and str(texts(chat)).count("***") == 1
    assert "Found: Use" in last_request(world) and "secret" not in last_request(world)


@pytest.mark.parametrize(("kind", "guard"), BLOCKING)
async def test_an_error_that_is_not_listed_leaves_the_messages_waiting(fastpaca, chat, world, kind, guard):
    def moderate(value):
        if value and "One." not in str(value):
            raise ConnectionError

    app = kind(world, guard, fastpaca)
    await app.run("One.")
    app.finds = moderate
    chat.append(user("Two."), user("Three."))
    with pytest.raises(ConnectionError):
        await answer(app)
    assert texts(chat) == ["One.", "Done.", "Two.", "Three."]
    app.finds = lambda value: False
    await answer(app)
    assert texts(chat) == ["One.", "Done.", "Two.", "Three.", "Done."]


@pytest.mark.parametrize(("kind", "guard"), BLOCKING)
async def test_a_late_worker_has_nothing_to_do_after_a_blocked_message_was_redacted(fastpaca, chat, world, kind, guard):
    app = kind(world, guard, fastpaca, redact_guarded=True)
    await app.run("One.")
    chat.append(user("secret1"))
    with pytest.raises(kind.ERRORS):
        await answer(app)
    with pytest.raises(Refused, match="moved_on"):
        await answer(app)
