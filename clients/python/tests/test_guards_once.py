"""Each text meets the guards once, none is lost to a hook that fails, and a limit ends only its own run."""

import asyncio
import json
import re
import uuid

import pytest
import test_guards
import test_pydantic_ai as pydantic_ai
from agents import MaxTurnsExceeded, RunHooks
from fastpaca import Fastpaca
from fastpaca._adapters.guards import WITHHELD
from fastpaca._adapters.langchain_messages import ERASED
from fastpaca.pydantic_ai import FastpacaHistory
from guarded_apps import AgentsSdk, BlockedError, LangChain, LangChainWithSaver, PydanticAI
from langchain.agents.middleware import (
    AgentMiddleware,
    AgentState,
    ModelCallLimitMiddleware,
    before_agent,
    wrap_tool_call,
)
from langchain.agents.middleware.model_call_limit import ModelCallLimitExceededError
from langchain_shop import Shop, calls
from langgraph.checkpoint.memory import InMemorySaver
from pydantic_ai import Agent, ModelHTTPError, UsageLimitExceeded, UsageLimits, capture_run_messages
from pydantic_ai.capabilities import Hooks
from pydantic_ai.models.function import DeltaToolCall, FunctionModel
from support import assistant, user
from test_guards import texts
from test_guards_oracle import Turn
from test_guards_verdicts import answer, last_request, with_saver

pytestmark = pytest.mark.asyncio
chat = test_guards.chat
world = test_guards.world


def shifted(text):
    """A mask that changes its own output again."""
    return re.sub(r"(?<=#)\d", lambda digit: str(int(digit[0]) + 1), text) if isinstance(text, str) else text


@pytest.mark.parametrize(
    ("action", "output_type"), [("masks", str), ("blocks", str), ("blocks", int), ("is down", int)]
)
async def test_the_results_of_a_streams_last_response_wait_for_the_hooks(fastpaca, chat, action, output_type):
    async def stream(messages, _):
        inputs.append(pydantic_ai.words(messages))
        yield "Paying." if output_type is str else {0: DeltaToolCall("final_result", '{"response": 1}')}
        if len(inputs) == 1:
            for at in (1, 2, 3):
                yield {at: DeltaToolCall("pay", json.dumps({"number": at}), tool_call_id=f"c{at}")}

    async def guard(ctx, request):
        for part in (part for message in request.messages for part in message.parts):
            if part.part_kind == "tool-return" and is_down:
                raise TimeoutError
            if part.part_kind == "tool-return" and "#" in part.content and action == "blocks":
                raise BlockedError
            if part.part_kind == "tool-return":
                part.content = shifted(part.content)
        return request

    async def pay(number: int):
        return "Paid." if number == 2 else "Card #1"

    async def ask(prompt):
        async with agent.run_stream(prompt, conversation_id="chat") as run:
            await run.get_output()

    inputs = []
    is_down = action == "is down"
    history = FastpacaHistory(fastpaca, redact_guarded=True, guard_errors=[BlockedError])
    options = {"output_type": output_type, "end_strategy": "exhaustive", "tools": [pay]}
    agent = Agent(
        FunctionModel(stream_function=stream), capabilities=[history, Hooks(before_model_request=guard)], **options
    )
    await ask("Pay.")
    assert str(texts(chat)).count("Card #1") == 2
    if action != "masks":
        with pytest.raises(TimeoutError if is_down else BlockedError):
            await ask("Well?")
    is_down = False
    await ask("Well?")
    assert len(inputs) == 2 and "#1" not in str(texts(chat))
    if action == "blocks":
        assert inputs[1].count(WITHHELD) == 3
    else:
        assert inputs[1].count("Card #2") == 2 and "Paid." in inputs[1]


@pytest.mark.parametrize(
    ("hook", "error", "redacts"),
    [
        *((hook, TimeoutError, False) for hook in ("wrap_tool_call", "after_tool_execute", "tool_execute", "timeout")),
        ("wrap_tool_call", BlockedError, False),
        ("after_tool_execute", BlockedError, False),
        ("tool_execute", TimeoutError, True),
    ],
)
async def test_the_log_keeps_a_result_at_which_a_hook_around_the_tool_fails(
    fastpaca, chat, world, hook, error, redacts
):
    async def around(request, handler):
        await handler(request)
        raise error

    async def after(ctx, **_):
        await asyncio.sleep(60 if hook == "timeout" and error is TimeoutError else 0)
        raise error

    class App(LangChain if hook == "wrap_tool_call" else PydanticAI):
        def others(self):
            hooks = Hooks()
            if hook == "tool_execute":
                hooks.on.tool_execute(lambda ctx, *, args, handler, **_: around(args, handler))
            else:
                hooks.on.after_tool_execute(timeout=0.05)(after)
            return [wrap_tool_call(around) if hook == "wrap_tool_call" else hooks]

    app = App(
        world, "before_model masks" if hook == "wrap_tool_call" else "in_place masks", fastpaca, redact_guarded=redacts
    )
    world.turn = Turn("Pay.", [("Wait.", {"k0": "Receipt R7"})], "Done.", [], "run", None, 0)
    with pytest.raises(error):
        await app.run("Pay.")
    await app.run("Well?")
    assert WITHHELD in last_request(world) and "R7" not in world.requests.read_text() and world.paid() == {"k0": 1}
    assert "R7" not in str(chat.messages()) + str(chat.request()) + chat.recall({"query": "Receipt", "seq": 3})
    (notice,) = (event for event in chat.events() if event["role"] == "tool")
    is_kept = error is TimeoutError and not redacts
    assert ("Receipt R7" in str(notice["metadata"].get("window"))) == ("R7" in str(list(chat.events()))) == is_kept
    for see in ("text", "messages"):
        copy = fastpaca.conversation(uuid.uuid4().hex)
        copy.continue_shared(chat.id, **chat.fingerprint(), see=see)
        tokens = [chat.token("guest", see=see, **share) for share in ({}, chat.fingerprint())]
        for view in (copy, *(Fastpaca(fastpaca.url, token).conversation(chat.id) for token in tokens)):
            shown = str(list(view.events()))
            assert "Well?" in shown and "R7" not in shown


async def test_a_result_stays_masked_if_a_later_hook_fails(fastpaca, chat, world):
    async def mask(ctx, *, result, **_):
        return result.replace("R7", "**")

    async def audit(ctx, **_):
        raise TimeoutError

    class App(PydanticAI):
        def others(self):
            # The last capability is the innermost, so its hook runs first.
            return [Hooks(after_tool_execute=audit), Hooks(after_tool_execute=mask)]

    world.turn = Turn("Pay.", [("Wait.", {"k0": "Receipt R7"})], "Done.", [], "run", None, 0)
    with pytest.raises(TimeoutError):
        await App(world, "in_place masks", fastpaca).run("Pay.")
    log = str(list(chat.events()))
    assert "Receipt **" in log and "R7" not in log


@pytest.mark.parametrize("size", [300_000, 40_000_000])
@pytest.mark.parametrize("kind", [LangChain, PydanticAI])
async def test_a_large_withheld_result_costs_no_tokens_and_never_prevents_its_notice(fastpaca, chat, world, kind, size):
    async def around(request, handler):
        await handler(request)
        raise TimeoutError

    class App(kind):
        def others(self):
            hooks = Hooks(tool_execute=lambda ctx, *, args, handler, **_: around(args, handler))
            return [wrap_tool_call(around) if kind is LangChain else hooks]

    app = App(world, "before_model masks" if kind is LangChain else "in_place masks", fastpaca)
    world.turn = Turn("Pay.", [("Wait.", {"k0": "R" * size})], "Done.", [], "run", None, 0)
    with pytest.raises(TimeoutError):
        await app.run("Pay.")
    await app.run("Well?")
    assert WITHHELD in last_request(world) and world.paid() == {"k0": 1} and chat.window()["used_tokens"] < 500
    assert ("RRR" in str(list(chat.events()))) == (size < 1_000_000)


MASKS = [
    (LangChain, "before_model masks"),
    (LangChainWithSaver, "before_model masks"),
    (LangChainWithSaver, "before_agent masks"),
    *((PydanticAI, f"{hook} masks") for hook in ("processor", "before_model_request", "in_place")),
    (AgentsSdk, "callback masks"),
]


def fail_once(world, error=ConnectionError, after_payment=False):
    def fail():
        if world.paid() or not after_payment:
            world.on_model = lambda: None
            raise error

    world.on_model = fail


@pytest.mark.parametrize("follows", [None, "Well?"])
@pytest.mark.parametrize(("kind", "guard"), [mask for mask in MASKS if mask[0] is not PydanticAI])
async def test_a_waiting_message_is_masked_once(fastpaca, chat, world, kind, guard, follows):
    app = kind(world, guard, fastpaca, redact_guarded=True)
    app.guard = shifted
    chat.append(user("Card #1"))
    await (await app.reply(follows)).wait()
    assert re.findall(r"#\d", world.requests.read_text()) == re.findall(r"#\d", str(texts(chat))) == ["#2"]


@pytest.mark.parametrize(("kind", "guard"), MASKS[:2] + MASKS[3:6])
async def test_a_mask_of_a_result_costs_no_call_of_the_hooks(fastpaca, chat, world, kind, guard):
    async def calls_with(client):
        asked = []
        world.on_guard = lambda: asked.append(1)
        await kind(world, guard, client).run("Pay.")
        return len(asked)

    world.turn = Turn("Pay.", [("Wait.", {"k0": "secret1", "k1": "secret2"})], "Done.", [], "run", None, 0)
    assert await calls_with(fastpaca) == await calls_with(None)
    assert "secret" not in world.requests.read_text() + str(texts(chat))


@pytest.mark.parametrize("waits", ["message", "result"])
@pytest.mark.parametrize(("kind", "guard"), MASKS[:2] + MASKS[3:6])
async def test_a_text_that_one_agent_has_masked_still_meets_the_next_agents_mask(
    fastpaca, chat, world, kind, guard, waits
):
    lax, strict = (kind(world, guard, fastpaca, redact_guarded=True) for _ in range(2))
    lax.guard = lambda text: text.replace("a@b.c", "[email]")
    strict.guard = lambda text: text.replace("K-77", "[key]")
    if waits == "message":
        chat.append(user("a@b.c K-77"))
    else:
        world.turn = Turn("Pay.", [("Wait.", {"k0": "a@b.c K-77"})], "Done.", [], "run", None, 0)
    fail_once(world, after_payment=waits == "result")
    with pytest.raises(ConnectionError):
        await lax.run("Pay.")
    await strict.run("Well?")
    assert "[email] [key]" in last_request(world) and "K-77" not in last_request(world) + str(texts(chat))


@pytest.mark.parametrize(("call", "failures", "follows"), [("k0", 1, None), ("k1", 3, "Well?")])
@pytest.mark.parametrize(("kind", "guard"), MASKS[3:6])
async def test_a_failed_runs_result_is_wrapped_once(fastpaca, chat, world, kind, guard, follows, call, failures):
    app = kind(world, guard, fastpaca, redact_guarded=True)
    app.guard = lambda text: f"<data>{text}</data>" if "Receipt" in str(text) else text
    world.turn = Turn("Pay.", [("Wait.", {call: "Receipt"})], "Done.", [], "run", None, 0)
    for prompt in ("Pay.", "Hello?", "Anyone?")[:failures]:
        fail_once(world, after_payment=True)
        with pytest.raises(ConnectionError):
            await app.run(prompt)
    if not follows:
        chat.append(user("Well?"))
    await (await app.reply(follows)).wait()
    assert last_request(world).count("<data>") == str(texts(chat)).count("<data>") == 1


@pytest.mark.parametrize("call", ["k0", "k1"])
@pytest.mark.parametrize(("kind", "guard"), MASKS[:2] + MASKS[3:6])
async def test_a_hook_that_replaces_repetitions_destroys_no_result_of_a_failed_run(
    fastpaca, chat, world, kind, guard, call
):
    def deduplicate(text):
        is_repeated = len(text) > 100 and text in seen
        seen.add(text)
        return "As before." if is_repeated else text

    seen = set()
    app = kind(world, guard, fastpaca, redact_guarded=True)
    app.guard = deduplicate
    world.turn = Turn("Pay.", [("Wait.", {call: "Receipt " * 20})], "Done.", [], "run", None, 0)
    fail_once(world, after_payment=True)
    with pytest.raises(ConnectionError):
        await app.run("Pay.")
    await app.run("Well?")
    assert "Receipt" in str(list(chat.events()))


async def test_such_a_hook_destroys_no_result_if_the_run_is_retried_with_its_messages(fastpaca, chat, world):
    def deduplicate(text):
        seen.append(text)
        return "As before." if seen.count(text) > 1 else text

    seen = []
    app = PydanticAI(world, "processor masks", fastpaca, redact_guarded=True)
    app.guard = deduplicate
    world.turn = Turn("Pay.", [("Wait.", {"k0": "Receipt"})], "Done.", [], "run", None, 0)
    fail_once(world, after_payment=True)
    with pytest.raises(ConnectionError), capture_run_messages() as messages:
        await app.run("Pay.")
    async with app.agent.run_stream(message_history=list(messages), conversation_id="chat") as run:
        await run.get_output()
    assert "As before." in last_request(world) and "Receipt" in str(list(chat.events()))


@pytest.mark.parametrize("follows", [None, "Well?"])
@pytest.mark.parametrize("redacts", [False, True])
async def test_a_checkpoint_keeps_the_masked_result_of_a_failed_run(fastpaca, chat, world, redacts, follows):
    def wrap(text):
        is_result = text in ("Receipt", ERASED, "<data>Receipt</data>")
        return f"<data>{text}</data>" if is_result else text

    app = LangChainWithSaver(world, "before_model masks", fastpaca, redact_guarded=redacts)
    app.guard = wrap
    world.turn = Turn("Pay.", [("Wait.", {"k0": "Receipt"})], "Done.", [], "run", None, 0)
    fail_once(world, after_payment=True)
    with pytest.raises(ConnectionError):
        await app.run("Pay.")
    state = await app.agent.aget_state({"configurable": {"thread_id": "chat"}})
    assert state.values["messages"][-1].content == "<data>Receipt</data>"
    if not follows:
        chat.append(user("Well?"), if_replying="queue")
    await (await app.reply(follows)).wait()
    assert "<data>Receipt</data>" in last_request(world) and "<data>Receipt</data>" in str(texts(chat))
    assert texts(chat)[-2:] == ["Well?", "Done."]


async def test_a_guard_in_prepare_model_request_leaves_no_chat_stuck(fastpaca, chat):
    def guard(_, request):
        if "pay done" in str(request.messages[-1].parts):
            raise BlockedError
        return request

    shop = pydantic_ai.Shop(
        fastpaca, ["pay"], capabilities=[Hooks(prepare_model_request=guard)], guard_errors=[BlockedError]
    )
    with pytest.raises(BlockedError):
        await shop.run("Pay.")
    await shop.run("Well?")
    assert shop.inputs[-1] == ["Pay.", "pay", WITHHELD, "Well?"]


@pytest.mark.parametrize(("kind", "guard"), MASKS[3:6])
async def test_a_rejected_request_is_masked_once(fastpaca, chat, world, kind, guard):
    app = kind(world, guard, fastpaca)
    app.guard = shifted
    chat.append(user("One."), assistant("Long. " * 3000), user("Two."), assistant("Long. " * 3000))
    fail_once(world, ModelHTTPError(413, "model"))
    await app.run("Card #1")
    assert re.findall(r"#\d", world.requests.read_text()) == ["#2", "#2"]


@pytest.mark.parametrize(("kind", "guard"), [(LangChain, "before_agent blocks"), (PydanticAI, "before_run blocks")])
async def test_a_message_that_one_agent_has_passed_still_meets_the_next_agents_guard(
    fastpaca, chat, world, kind, guard
):
    masking = kind(world, "before_model masks" if kind is LangChain else "processor masks", fastpaca)
    masking.guard = shifted
    chat.append(user("Card #1 and secret1") | {"metadata": {"window": "main"}})
    fail_once(world)
    with pytest.raises(ConnectionError):
        await answer(masking)
    with pytest.raises(BlockedError):
        await kind(world, guard, fastpaca).run("Well?")
    assert texts(chat) == []


class Counted(AgentState):
    calls: int


class OneCall(AgentMiddleware):
    state_schema = Counted

    def before_agent(self, state, runtime):
        return {"calls": 0}

    def before_model(self, state, runtime):
        if state["calls"] >= 1:
            raise BlockedError
        return {"calls": state["calls"] + 1}


class OneCallByAttribute(AgentMiddleware):
    def before_agent(self, state, runtime):
        self.calls = 0

    def before_model(self, state, runtime):
        self.calls += 1
        if self.calls > 1:
            raise BlockedError


@pytest.mark.parametrize("build", [Shop, with_saver])
@pytest.mark.parametrize(
    "limit", [OneCall(), OneCallByAttribute(), ModelCallLimitMiddleware(run_limit=1, exit_behavior="error")]
)
async def test_a_langchain_limit_of_one_call_ends_only_its_own_run(fastpaca, chat, build, limit):
    shop = build(fastpaca, limit).will(calls("pay"))
    with pytest.raises((BlockedError, ModelCallLimitExceededError)):
        shop.ask("Pay.")
    chat.append(user("Blue."), user("Green."))
    shop.ask("Well?")
    assert shop.seen() == ["Pay.", "c0:pay", "c0=paid 1", "Blue.", "Green.", "Well?"]
    chat.append(user("Red."))
    shop.reply().wait()
    assert shop.stored()[-2:] == ["Red.", "Done."]


async def one_request(ctx, request):
    if ctx.usage.requests >= 1:
        raise BlockedError
    return request


@pytest.mark.parametrize("is_stock", [False, True])
async def test_a_pydantic_limit_of_one_call_ends_only_its_own_run(fastpaca, chat, is_stock):
    shop = pydantic_ai.Shop(fastpaca, ["pay"], capabilities=[Hooks(before_model_request=one_request)] * (not is_stock))
    limits = {"usage_limits": UsageLimits(request_limit=1)} if is_stock else {}
    with pytest.raises((BlockedError, UsageLimitExceeded)):
        await shop.run("Pay.", **limits)
    chat.append(user("Blue."), user("Green."))
    await shop.run("Well?", **limits)
    assert shop.inputs[-1] == ["Pay.", "pay", "pay done", "Blue.", "Green.", "Well?"]


@pytest.mark.parametrize("is_stock", [False, True])
async def test_an_agents_sdk_limit_of_one_call_ends_only_its_own_run(fastpaca, chat, world, is_stock):
    class Limit(RunHooks):
        calls = 0

        async def on_llm_start(self, *_):
            self.calls += 1
            if self.calls > 1:
                raise BlockedError

    async def run(text):
        await app.session.run(app.agent, text, **{"max_turns": 1} if is_stock else {"hooks": Limit()})

    app = AgentsSdk(world, "input blocks", fastpaca)
    world.turn = Turn("Pay.", [("Wait.", {"k0": "Paid."})], "Done.", [], "run", None, 0)
    with pytest.raises((BlockedError, MaxTurnsExceeded)):
        await run("Pay.")
    chat.append(user("Blue."), user("Green."))
    await run("Well?")
    assert all(text in last_request(world) for text in ("Paid.", "Blue.", "Green.", "Well?"))


async def test_a_hook_of_the_first_message_treats_a_waiting_one_as_langchains_own_store_treats_input(fastpaca, chat):
    """It may be a guard that misses later input, or a rule for how a chat opens. Nothing tells these apart."""

    def check_opening(state, runtime):
        if "flight" not in state["messages"][0].text:
            raise BlockedError

    own = Shop(None, before_agent(check_opening), checkpointer=InMemorySaver())
    stored = with_saver(fastpaca, before_agent(check_opening))
    for shop in (own, stored):
        shop.ask("A flight, please.")
    own.ask("Saturday.")
    chat.append(user("Saturday."))
    stored.reply().wait()
    assert stored.seen() == own.seen() == ["A flight, please.", "Done.", "Saturday."]
