"""An error is not a verdict: what the hooks are asked, and what their answers may change."""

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
from pydantic_ai import SkipModelRequest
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


@pytest.mark.parametrize(("kind", "guard"), BLOCKING)
async def test_a_block_costs_three_calls_and_a_pass_one_more_than_a_run(fastpaca, chat, world, kind, guard):
    asked = []
    world.on_guard = lambda: asked.append(1)
    app = kind(world, guard, fastpaca)
    chat.append(user("secret1"))
    with pytest.raises(kind.ERRORS):
        await answer(app)
    assert len(asked) == 3
    # The model calls `on_guard` too.
    chat.append(user("Blue."))
    await answer(app)
    assert len(asked) == 3 + 3
    await app.run("Thanks.")
    assert len(asked) == 3 + 3 + 2


@pytest.mark.parametrize(("kind", "guard"), BLOCKING)
async def test_a_hook_that_fails_passes_and_fails_by_chance_destroys_nothing(
    fastpaca, chat, world, caplog, kind, guard
):
    outcomes = iter([TimeoutError, None, TimeoutError])

    def fail_by_chance():
        if error := next(outcomes, None):
            raise error

    world.on_guard = fail_by_chance
    chat.append(user("Saturday."))
    with pytest.raises(TimeoutError):
        await answer(kind(world, guard, fastpaca, redact_guarded=True))
    assert texts(chat) == [] and "Saturday." in str(list(chat.events())) and "guard_errors" in caplog.text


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
async def test_a_trial_shows_the_hooks_no_history_that_a_real_run_hides(fastpaca, chat, build):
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


async def test_a_redaction_reaches_the_checkpoints_of_the_run_that_replied_to_the_message(fastpaca, chat):
    shop = with_saver(fastpaca, PIIMiddleware("email"))
    shop.ask("Hello.")
    seq = chat.append(user("Passport X123."))["seq"]
    shop.reply().wait()
    assert "X123" in str(shop.agent.get_state(shop.config).values)
    chat.redact(seq)
    shop.agent.checkpointer = FastpacaSaver(shop.history)
    assert "X123" not in str(list(shop.agent.get_state_history(shop.config)))
    shop.ask("Thanks.")
    assert shop.stored() == ["Hello.", "Done.", "Done.", "Thanks.", "Done."]


@pytest.mark.parametrize("input", [[], ["Well?"]])
async def test_the_response_of_a_limit_ends_no_wait(fastpaca, chat, input):
    limit = ModelCallLimitMiddleware(run_limit=0)
    shop = Shop(fastpaca, limit, PIIMiddleware("email"), limits={"redact_guarded": True})
    chat.append(user("I am ada@example.com"))
    updates = list(shop.agent.stream({"messages": input}, shop.config))
    assert "limits exceeded" in str(updates[0])
    assert shop.stored()[0] == "I am ada@example.com" and "limits exceeded" in shop.stored()[1]
    limit.run_limit = 1
    shop.ask("Now?")
    assert shop.seen()[0] == "I am [REDACTED_EMAIL]"


async def test_a_hook_may_pause_a_trial(fastpaca, chat):
    def review(state, runtime):
        interrupt(state["messages"][-1].text)

    shop = with_saver(fastpaca, before_agent(review))
    chat.append(user("Blue."))
    result = shop.agent.invoke({"messages": []}, shop.config)
    # Once for the trial, and once for the run.
    for _ in range(2):
        assert result["__interrupt__"][0].value == "Blue."
        result = shop.agent.invoke(Command(resume={result["__interrupt__"][0].id: "ok"}), shop.config)
    assert shop.stored() == ["Blue.", "Done."]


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


async def test_the_before_agent_of_a_subclass_still_guards_every_run(fastpaca, chat):
    class Guard(AgentMiddleware):
        def before_agent(self, state, runtime):
            if "secret" in str(state["messages"]):
                raise BlockedError

    class Guarded(FastpacaMiddleware, Guard):
        pass

    model = Shop(fastpaca).model
    agent = create_agent(model, middleware=[Guarded(fastpaca)])
    config = {"configurable": {"thread_id": "chat"}}
    with pytest.raises(BlockedError):
        await agent.ainvoke({"messages": ["secret1"]}, config)
    chat.append(user("secret2"))
    await agent.ainvoke({"messages": ["Hi."]}, config)
    assert texts(chat) == ["Hi.", "Done."] and "secret" not in str(model.inputs)


@pytest.mark.parametrize("action", ["masks", "blocks"])
async def test_pydantic_repeats_a_trial_with_the_runs_own_settings(fastpaca, chat, action):
    async def around(ctx, *, handler):
        return await handler()

    async def check(ctx, request):
        for part in request.messages[-1].parts:
            if request.model_settings["seed"] and action == "blocks" and "secret" in part.content:
                raise BlockedError
            part.content = part.content.replace("secret1", "***")
        return request

    shop = pydantic_ai.Shop(fastpaca, capabilities=[Hooks(run=around, before_model_request=check)])
    chat.append(user("Blue."), user("Use secret1"))
    for _ in range(2):
        with suppress(BlockedError, Refused):
            await (await shop.reply(model_settings={"seed": 1})).wait()
    assert await shop.log() == ["Blue.", *["Use ***"] * (action == "masks"), "Done."] == [*shop.inputs[-1], "Done."]


async def test_a_pydantic_hook_that_responds_itself_keeps_no_message_from_a_later_guard(fastpaca, chat):
    async def limit(ctx, request):
        raise SkipModelRequest(m.ModelResponse([m.TextPart("Try later.")]))

    async def mask(ctx, request):
        request.messages[-1].parts[-1].content = "***"
        return request

    chat.append(user("secret1"))
    shop = pydantic_ai.Shop(fastpaca, capabilities=[Hooks(before_model_request=hook) for hook in (limit, mask)])
    await shop.run()
    assert await shop.log() == ["***", "Try later."]


@pytest.mark.parametrize("kind", [LangChain, PydanticAI])
async def test_only_the_blocked_result_of_a_failed_run_is_withheld(fastpaca, chat, world, kind):
    def fail():
        if world.paid():
            raise TimeoutError

    app = kind(world, "before_model blocks" if kind is LangChain else "in_place blocks", fastpaca, redact_guarded=True)
    world.turn = Turn("Pay.", [("Wait.", {"k0": "Card secret1", "k2": "Paid."})], "Done.", [], "run", None, 0)
    world.on_guard = fail
    with pytest.raises(TimeoutError):
        await app.run("Pay.")
    assert "secret1" in str(texts(chat))
    world.on_guard = lambda: None
    chat.append(user("Thanks."))
    for _ in range(2):
        with suppress(BlockedError):
            await app.run("Well?")
    assert all(text in last_request(world) for text in (WITHHELD, "Paid.", "Thanks."))
    assert "secret" not in world.requests.read_text() + str(list(chat.events()))


class LastPart(PydanticAI):
    def overwrite(self, message):
        super().overwrite(replace(message, parts=message.parts[-1:]))


NEWEST_ONLY = [(LastPart, "in_place"), (LangChainWithSaver, "before_model")]


async def fail_at_results(app, *rounds):
    def time_out():
        if len(app.world.paid()) == sum(map(len, rounds)):
            raise TimeoutError

    app.world.turn = Turn("Pay.", [("Wait.", each) for each in rounds], "Done.", [], "run", None, 0)
    app.world.on_guard = time_out
    with pytest.raises(TimeoutError):
        await app.run("Pay.")
    app.world.on_guard = lambda: None


@pytest.mark.parametrize("action", ["masks", "blocks"])
@pytest.mark.parametrize(
    ("kind", "hook", "follows"),
    [*((*each, follows) for each in NEWEST_ONLY for follows in ("input", "reply")), (*NEWEST_ONLY[0], "appended")],
)
async def test_a_guard_of_the_newest_text_gets_a_failed_runs_result(fastpaca, chat, world, kind, hook, action, follows):
    app = kind(world, f"{hook} {action}", fastpaca, redact_guarded=True)
    await fail_at_results(app, {"k0": "Paid.", "k2": "Card secret1"})
    if follows == "appended":
        chat.append(user("Well?"))
    if follows == "input":
        await app.run("Well?")
    else:
        await (await app.reply("Well?" if follows == "reply" else None)).wait()
    await app.run("Thanks.")
    assert all(text in last_request(world) for text in ("Paid.", "Card ***" if action == "masks" else WITHHELD))
    assert texts(chat)[-4:] == ["Well?", "Done.", "Thanks.", "Done."] and texts(chat).count("Well?") == 1
    assert "secret" not in world.requests.read_text() + str(list(chat.events()))
    assert set(world.paid().values()) == {1}


@pytest.mark.parametrize(("kind", "hook"), NEWEST_ONLY)
async def test_a_failed_runs_result_waits_while_its_guard_is_down_and_then_costs_one_call(fastpaca, world, kind, hook):
    def guard(text):
        asked.append(text)
        if is_down and text in ("Paid.", WITHHELD):
            raise TimeoutError
        return text

    app = kind(world, f"{hook} blocks", fastpaca, redact_guarded=True)
    await fail_at_results(app, {"k0": "Paid."})
    app.guard = guard
    asked = []
    is_down = True
    with pytest.raises(TimeoutError):
        await app.run("Well?")
    if kind is LangChainWithSaver:
        with pytest.raises(TimeoutError):
            await app.retry("Well?")
    assert "Paid." not in world.requests.read_text()
    asked = []
    is_down = False
    for text in ("Now?", "Thanks."):
        await app.run(text)
    assert sorted(asked) == ["Now?", "Paid.", "Thanks."] and "Paid." in last_request(world)


@pytest.mark.parametrize("objects_to", ["steps", "old input"])
@pytest.mark.parametrize("kind", [PydanticAI, LangChainWithSaver])
async def test_a_hook_that_objects_to_a_failed_turn_ends_no_chat(fastpaca, chat, world, kind, objects_to):
    def check(said):
        turn = said[max(at for at, text in enumerate(said) if text in ("Pay.", "Well?")) :]
        if is_strict and (turn.count("Wait.") > 1 if objects_to == "steps" else "Pay." in turn):
            raise BlockedError

    async def before_request(ctx, request):
        check(pydantic_ai.words(request.messages))
        return request

    class App(kind):
        def others(self):
            on_state = before_model(lambda state, _: check([message.text for message in state["messages"]]))
            return [Hooks(before_model_request=before_request) if kind is PydanticAI else on_state]

    is_strict = False
    app = App(world, "in_place blocks" if kind is PydanticAI else "before_model blocks", fastpaca, redact_guarded=True)
    await fail_at_results(app, {"k0": "Paid."}, {"k2": "Sent."})
    is_strict = True
    await app.run("Well?")
    assert ("Sent." in last_request(world)) == (objects_to == "steps") and "Sent." in str(list(chat.events()))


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


@pytest.mark.parametrize("error", [BlockedError, ValueError, TimeoutError])
@pytest.mark.parametrize("kind", [LangChain, PydanticAI])
async def test_a_hook_that_stops_at_every_result_ends_no_chat(fastpaca, chat, world, kind, error):
    def guard(text):
        if is_failing and text in ("Paid.", WITHHELD):
            raise error
        return text

    is_failing = True
    app = kind(world, "before_model blocks" if kind is LangChain else "in_place blocks", fastpaca, redact_guarded=True)
    app.guard = guard
    world.turn = Turn("Pay.", [("Wait.", {"k0": "Paid."})], "Done.", [], "run", None, 0)
    with pytest.raises(error):
        await app.run("Pay.")
    assert "Paid." in str(texts(chat))
    with suppress(error):
        await app.run("Well?")
    # Only an outage is transient.
    is_failing = error is not TimeoutError
    await app.run("Now?")
    assert "Now?" in last_request(world) and ("Paid." in last_request(world)) != is_failing
    assert "Paid." in str(list(chat.events()))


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


@pytest.mark.parametrize("queued", [["Maths 2", "Poem", "Song"], ["Poem", "Song"]])
@pytest.mark.parametrize(("kind", "guard"), BLOCKING)
async def test_a_guard_of_the_topic_blocks_several_waiting_messages(fastpaca, chat, world, kind, guard, queued):
    app = kind(world, guard, fastpaca)
    app.finds = lambda value: value and "Maths" not in str(value)
    await app.run("Maths 1")
    chat.append(list(map(user, queued)))
    with nullcontext() if "Maths 2" in queued else pytest.raises(kind.ERRORS):
        await answer(app)
    assert texts(chat) == ["Maths 1", "Done.", *["Maths 2", "Done."] * ("Maths 2" in queued)]


@pytest.mark.parametrize(("kind", "guard"), BLOCKING)
async def test_an_outage_behind_a_cache_of_verdicts_removes_no_message(fastpaca, chat, world, kind, guard):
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


@pytest.mark.parametrize(("kind", "guard"), BLOCKING)
async def test_a_late_worker_has_nothing_to_do_after_a_blocked_message_was_redacted(fastpaca, chat, world, kind, guard):
    app = kind(world, guard, fastpaca, redact_guarded=True)
    await app.run("One.")
    chat.append(user("secret1"))
    with pytest.raises(kind.ERRORS):
        await answer(app)
    with pytest.raises(Refused, match="moved_on"):
        await answer(app)
