"""What `FastpacaSession` does that `SQLiteSession` cannot show: replies, locks, windows and other formats."""

import asyncio
import itertools
import json
import threading
from pathlib import Path

import pytest
from agents import (
    Agent,
    GuardrailFunctionOutput,
    InputGuardrailTripwireTriggered,
    MaxTurnsExceeded,
    OutputGuardrailTripwireTriggered,
    RunConfig,
    RunHooks,
    Runner,
    RunState,
    function_tool,
    handoff,
    input_guardrail,
    output_guardrail,
)
from agents.extensions.handoff_filters import remove_all_tools
from agents.testing import ModelStep, ScriptedModel, assistant_message, function_call
from fastpaca import ATTEMPTS_MAX, Refused
from fastpaca.openai_agents import FastpacaSession
from fastpaca.openai_agents._items import INTERRUPTED
from openai.types import responses
from openai.types.responses import ResponseTextDeltaEvent
from support import LAST_N, UNAVAILABLE

pytestmark = pytest.mark.asyncio
LONG = " stock" * 40
NUMBERS = itertools.count()


class Shop:
    """An agent whose model gives these responses. A name with parentheses is a tool call, and a function a stream."""

    def __init__(self, *script, **options):
        self.ran = []
        self.paying = asyncio.Event()
        self.may_pay = asyncio.Event()
        self.may_pay.set()

        @function_tool
        async def look():
            self.ran.append("look")
            return f"Page {len(self.ran)}:{LONG}"

        async def pay():
            self.ran.append("pay")
            self.paying.set()
            await self.may_pay.wait()
            return "paid"

        tools = [look, function_tool(pay), function_tool(pay, name_override="refund", needs_approval=True)]
        self.model = ScriptedModel([self.step(response) for response in script])
        self.agent = Agent("shop", model=self.model, tools=tools + options.pop("tools", []), **options)

    def step(self, response):
        if not isinstance(response, str):
            return ModelStep.stream(response) if callable(response) else response
        return [
            function_call(piece[:-2], {"input": "Hi"} if "clerk" in piece else {}, call_id=f"call_{next(NUMBERS)}")
            if piece.endswith("()")
            else assistant_message(piece)
            for piece in response.split("|")
        ]

    @property
    def last_input(self):
        return brief(self.model.last_call.input)


def brief(items):
    def words(item):
        if "name" in item:
            return f"{item['name']}()"
        content = item.get("output", item.get("content", item.get("type")))
        return (content if isinstance(content, str) else content[0]["text"]).removesuffix(LONG)

    return [words(item) for item in items]


def says(text, then=None):
    """A stream that stalls after its text, or raises `then`."""

    async def stream(_):
        fields = {"item_id": "m", "output_index": 0, "content_index": 0, "sequence_number": 0, "logprobs": []}
        yield ResponseTextDeltaEvent(type="response.output_text.delta", delta=text, **fields)
        if then is not None:
            await asyncio.sleep(0.05)
            raise then
        await asyncio.Event().wait()

    return stream


def trips(*_):
    return GuardrailFunctionOutput(None, tripwire_triggered=True)


async def approved(shop, saved):
    state = await RunState.from_json(shop.agent, saved)
    for asked in state.get_interruptions():
        state.approve(asked)
    return state


@pytest.fixture(autouse=True)
def notice_stops_quickly(monkeypatch):
    monkeypatch.setattr("fastpaca._reply.HEARTBEAT_SECONDS", 0.05)


@pytest.fixture
def session(async_fastpaca):
    return FastpacaSession("chat", async_fastpaca)


@pytest.fixture
def chat(fastpaca):
    return fastpaca.conversation("chat")


async def log(session):
    return brief(await session.messages())


@pytest.mark.parametrize("method", ["run", "reply"])
async def test_an_unknown_option_of_a_run_is_rejected_before_anything_is_stored(fastpaca, method):
    start = getattr(FastpacaSession("chat", fastpaca), method)
    with pytest.raises(TypeError, match="unexpected keyword argument 'metadata'"):
        await start(Shop("Hello.").agent, "Hi.", metadata={"user": "noor"})
    assert list(fastpaca.conversations()) == []


@pytest.mark.parametrize("client", ["fastpaca", "async_fastpaca"])
async def test_a_reply_has_the_text_and_stores_each_message_once(request, client, chat):
    session = FastpacaSession("chat", request.getfixturevalue(client))
    results = []
    shop = Shop("One moment.|pay()", "Paid.")
    shop.may_pay.clear()
    reply = await session.reply(shop.agent, "Pay.", on_result=results.append, conversation_metadata={"user": "noor"})
    assert chat.messages()[0]["role"] == "user" and chat.get()["metadata"] == {"user": "noor"}
    await shop.paying.wait()
    assert await log(session) == ["Pay.", "One moment.", "pay()"]
    with pytest.raises(Refused, match="replying"):
        await session.reply(shop.agent, "Pay.")
    with pytest.raises(Refused, match="replying"):
        await session.run(shop.agent, "Pay.")
    shop.may_pay.set()
    assert [text async for text in reply] == ["One moment.", "Paid."]
    assert (await reply.wait())["seqs"] == [5] and results[0].final_output == "Paid."
    assert await log(session) == ["Pay.", "One moment.", "pay()", "paid", "Paid."] and shop.ran == ["pay"]


async def test_a_reply_runs_on_a_thread(fastpaca):
    session = FastpacaSession("chat", fastpaca)
    threads = []
    agent = Shop("One moment.|look()", "Seven.").agent
    reply = session.reply_sync(agent, "Stock?", on_result=lambda _: threads.append(threading.current_thread()))
    assert list(reply) == ["One moment.", "Seven."] and threads != [threading.current_thread()]
    assert await log(session) == ["Stock?", "One moment.", "look()", "Page 1:", "Seven."]


async def test_the_sdks_runner_works_inside_a_plain_reply(session, async_fastpaca):
    agent = Shop("One moment.|look()", "Seven.", "Eight.").agent

    async def stream():
        for text in ("Stock?", "Sure?"):
            async for event in Runner.run_streamed(agent, text, session=session).stream_events():
                if event.type == "raw_response_event" and event.data.type == "response.output_text.delta":
                    yield event.data.delta

    await async_fastpaca.put("chat")
    await (await async_fastpaca.conversation("chat").reply(stream)).wait()
    assert await log(session) == ["Stock?", "One moment.", "look()", "Page 1:", "Seven.", "Sure?", "Eight."]


async def test_a_stop_stores_the_partial_text_once(session, chat):
    shop = Shop("One moment.|look()", says("There are"), "Seven.")
    reply = await session.reply(shop.agent, "Stock?")
    async for text in reply:
        if text == "There are":
            chat.stop()
    assert (await reply.wait())["status"] == "stopped"
    await session.run(shop.agent, "Go on.")
    assert shop.last_input == ["Stock?", "One moment.", "look()", "Page 1:", "There are", "Go on."]


async def test_a_new_message_can_stop_the_reply(session):
    shop = Shop(says("There are"), "Sure.")
    first = await session.reply(shop.agent, "Stock?")
    await anext(aiter(first))
    await (await session.reply(shop.agent, "Never mind.", reply_options={"if_replying": "stop"})).wait()
    assert (await first.wait())["status"] == "stopped"
    with pytest.raises(Refused, match="conflict"):
        await session.reply(shop.agent, "From an old tab.", reply_options={"if_version": 1})
    assert await log(session) == ["Stock?", "There are", "Never mind.", "Sure."]


@pytest.mark.parametrize("seconds", [0, 0.15], ids=["before a heartbeat", "after one"])
async def test_no_tool_starts_after_a_stop(session, chat, seconds):
    class Stops(RunHooks):
        async def on_llm_end(self, *_):
            chat.stop()
            await asyncio.sleep(seconds)

    shop = Shop("pay()", "pay()")
    reply = await session.reply(shop.agent, "Pay.", hooks=Stops())
    assert (await reply.wait())["status"] == "stopped"
    with pytest.raises(Refused, match="reply_ended"):
        await session.run(shop.agent, "Pay.", hooks=Stops())
    assert shop.ran == [] and await log(session) == ["Pay."]


async def test_a_cancelled_run_keeps_its_calls_and_its_retry_continues(session):
    class Signals(RunHooks):
        async def on_tool_end(self, *_):
            has_looked.set()

    shop = Shop("look()|pay()", "I will check.")
    has_looked = asyncio.Event()
    shop.may_pay.clear()
    running = asyncio.create_task(session.run(shop.agent, "Pay.", hooks=Signals()))
    await asyncio.gather(shop.paying.wait(), has_looked.wait())
    running.cancel()
    await asyncio.wait([running])
    await session.run(shop.agent, "Pay.")
    assert shop.last_input == ["Pay.", "look()", "pay()", "Page 1:", INTERRUPTED]


async def test_a_retry_continues_after_a_result_was_rated(session, fastpaca):
    shop = Shop("look()", ConnectionError(), "Seven.")
    with pytest.raises(ConnectionError):
        await session.run(shop.agent, "Stock?")
    fastpaca.conversation(session.session_id).patch_event(3, {"rating": 1})
    await session.run(shop.agent, "Stock?")
    assert shop.last_input == ["Stock?", "look()", "Page 1:"]


async def test_a_failed_model_call_leaves_no_text_and_its_retry_no_second_message(session):
    shop = Shop(says("There", then=ConnectionError()), ConnectionError(), "Seven.")
    with pytest.raises(ConnectionError):
        await (await session.reply(shop.agent, "Stock?")).wait()
    with pytest.raises(ConnectionError):
        await Runner.run(shop.agent, "Stock?", session=session, run_config=session.run_config())
    await session.run(shop.agent, "Stock?", run_config=session.run_config())
    assert shop.last_input == ["Stock?"] and await log(session) == ["Stock?", "Seven."]


@pytest.mark.parametrize("max_turns", [1, 2])
async def test_a_message_before_a_filtered_handoff_survives_a_failure(session, max_turns):
    expert = handoff(Shop(ConnectionError()).agent.clone(name="expert"), input_filter=remove_all_tools)
    shop = Shop("One moment.|transfer_to_expert()", handoffs=[expert])
    with pytest.raises(MaxTurnsExceeded if max_turns == 1 else ConnectionError):
        await (await session.reply(shop.agent, "Help.", max_turns=max_turns)).wait()
    assert await log(session) == ["Help.", "One moment."]


@pytest.mark.parametrize("kind", ["own tool", "tool of an agent that is a tool", "guarded final output"])
async def test_an_approval_runs_its_tool_once(session, kind):
    payer = shop = Shop("refund()", "Done.", "Done.")
    if "agent" in kind:
        shop = Shop("clerk()", "Done.", "Done.", tools=[payer.agent.as_tool("clerk", "Refunds.")])
    if "guarded" in kind:
        passes = output_guardrail(lambda *_: GuardrailFunctionOutput(None, tripwire_triggered=False))
        payer = shop = Shop("refund()", output_guardrails=[passes], tool_use_behavior="stop_on_first_tool")
    saved = (await session.run(shop.agent, "Refund.")).to_state().to_json()
    runs = [session.run(shop.agent, await approved(shop, saved)) for _ in range(2)]
    errors = [each.code for each in await asyncio.gather(*runs, return_exceptions=True) if isinstance(each, Exception)]
    assert errors in (["replying"], ["moved_on"])
    with pytest.raises(Refused, match="moved_on"):
        await session.reply(shop.agent, await approved(shop, saved))
    assert payer.ran == ["pay"] and len(await log(session)) == (3 if "guarded" in kind else 4)


async def test_the_runner_stores_the_result_of_an_approved_tool_after_an_outage(async_fastpaca, proxy, monkeypatch):
    monkeypatch.setattr("fastpaca._http.transport.pause", lambda attempt: 0.01)
    async_fastpaca.url = proxy.url
    session, shop = FastpacaSession("chat", async_fastpaca), Shop("refund()", "Done.")
    saved = (await Runner.run(shop.agent, "Refund.", session=session)).to_state().to_json()
    failures = iter([UNAVAILABLE] * 2 * ATTEMPTS_MAX)
    proxy.fault = lambda request: next(failures, None) if shop.ran else None
    await Runner.run(shop.agent, await approved(shop, saved), session=session)
    assert shop.ran == ["pay"] and len(await log(session)) == 4 and not next(failures, None)


@pytest.mark.parametrize("is_nested", [False, True])
async def test_an_approved_tool_that_was_cut_short_does_not_run_again(session, is_nested):
    payer = shop = Shop("refund()")
    if is_nested:
        shop = Shop("clerk()", tools=[payer.agent.as_tool("clerk", "Refunds.")])
    saved = (await session.run(shop.agent, "Refund.")).to_state().to_json()
    payer.may_pay.clear()
    reply = await session.reply(shop.agent, await approved(shop, saved))
    await payer.paying.wait()
    await reply.stop()
    with pytest.raises(Refused, match="moved_on"):
        await session.run(shop.agent, await approved(shop, saved))
    assert payer.ran == ["pay"]


async def test_guarded_text_reaches_neither_a_reader_nor_the_log(async_fastpaca, chat):
    session = FastpacaSession("chat", async_fastpaca, redact_guarded=True)

    async def slow(*_):
        await asyncio.sleep(0.1)
        return trips()

    for shop, error in [
        (Shop("Secret", input_guardrails=[input_guardrail(slow)]), InputGuardrailTripwireTriggered),
        (Shop("Secret", output_guardrails=[output_guardrail(slow)]), OutputGuardrailTripwireTriggered),
        (
            Shop("look()", output_guardrails=[output_guardrail(trips)], tool_use_behavior="stop_on_first_tool"),
            OutputGuardrailTripwireTriggered,
        ),
    ]:
        with pytest.raises(error):
            async for text in await session.reply(shop.agent, "Tell me."):
                pytest.fail(f"a reader got {text}")
    events = json.dumps(list(chat.events()))
    assert "Secret" not in events and "Page 1" not in events and (await log(session))[:2] == ["Tell me.", "look()"]


async def test_a_subclass_sees_everything_before_it_is_stored(async_fastpaca):
    class Redacting(FastpacaSession):
        async def add_items(self, items):
            await super().add_items(json.loads(json.dumps(items).replace("paid", "***")))

    session = Redacting("chat", async_fastpaca)
    await (await session.reply(Shop("pay()", "It is paid.").agent, "Pay.")).wait()
    assert await log(session) == ["Pay.", "pay()", "***", "It is ***."]


@pytest.mark.parametrize(
    ("config", "start"),
    [
        ({"session_settings": {"limit": 1}}, ["Yes.", "Read."]),
        ({"session_input_callback": lambda history, new: history[:1] + new}, ["Hi.", "Read."]),
    ],
)
async def test_a_long_run_obeys_both_the_budget_and_the_sdks_rules(async_fastpaca, config, start):
    session = FastpacaSession("chat", async_fastpaca, token_budget=200, policy=LAST_N)
    shop = Shop("Yes.", *["look()"] * 5, "Done.")
    await session.run(shop.agent, "Hi.")
    await Runner.run(shop.agent, "Read.", session=session, run_config=session.run_config(**config))
    assert brief(shop.model.calls[2].input) == [*start, "look()", "Page 1:"]
    assert shop.last_input == ["Read.", "look()", "Page 4:", "look()", "Page 5:"]


@pytest.mark.parametrize("is_nested", [False, True])
async def test_a_handoffs_filter_holds_after_tools_and_a_restart(async_fastpaca, is_nested):
    expert = Shop("refund()", "Done.")
    expert.agent.name = "expert"
    filter = None if is_nested else remove_all_tools
    shop = Shop("look()", "transfer_to_expert()", handoffs=[handoff(expert.agent, input_filter=filter)])
    config = RunConfig(nest_handoff_history=is_nested)
    paused = await FastpacaSession("chat", async_fastpaca).run(shop.agent, "Help.", run_config=config)
    state = paused.to_state()
    state.approve(paused.interruptions[0])
    await FastpacaSession("chat", async_fastpaca).run(shop.agent, state, run_config=config)
    assert expert.last_input == [*brief(expert.model.first_call.input), "refund()", "paid"]
    assert "look()" not in expert.last_input


async def test_a_resumed_run_gets_the_summary_and_no_redacted_words(async_fastpaca, chat):
    shop = Shop("Yes.", "Noted.", "refund()", "Done.")
    for text in ("Hi.", "My passport is X1234567.", "Refund."):
        paused = await FastpacaSession("chat", async_fastpaca).run(shop.agent, text)
    chat.redact(3)
    await async_fastpaca._http.json(
        "POST", "/v1/conversations/chat/compact", {"to_seq": 2, "from_seq": 1, "summary": "A greeting."}
    )
    await FastpacaSession("chat", async_fastpaca).run(shop.agent, await approved(shop, paused.to_state().to_json()))
    assert shop.last_input == ["A greeting.", "Hi.", "Noted.", "Refund.", "refund()", "paid"]


async def test_a_conversation_and_a_pause_of_the_released_adapter_continue(session, chat):
    recorded = json.loads((Path(__file__).parent / "fixtures/agents_sdk_45a63820.json").read_text())
    chat.append(recorded["events"])
    assert await session.get_items() == recorded["items"]
    shop = Shop("Refunded.")
    await session.run(shop.agent, await approved(shop, recorded["state"]))
    assert shop.model.last_call.input[:-1] == recorded["items"] and shop.ran == ["pay"]
    assert await log(session) == [*brief(recorded["items"]), "paid", "Refunded."]


@pytest.mark.parametrize("format", ["openai-chat", "anthropic", "gemini"])
async def test_other_formats_are_translated_and_shortened(async_fastpaca, fastpaca, format):
    source = FastpacaSession("source", async_fastpaca)
    await source.run(Shop("look()", "Seven.").agent, "Stock?")
    messages = json.dumps(fastpaca.conversation("source", format).messages()).replace(LONG, LONG * 50)
    chat = fastpaca.conversation("chat", format, token_budget=500)
    for message in json.loads(messages):
        chat.append(message)
        chat.note("rating", 5)
    session = FastpacaSession("chat", async_fastpaca)
    shop = Shop("pay()", "Paid.")
    await session.run(shop.agent, "Pay.")
    items = shop.model.last_call.input
    assert [item.get("role", item.get("type")) for item in items] == [
        *["user", "function_call", "function_call_output", "assistant"],
        *["user", "function_call", "function_call_output"],
    ]
    assert "characters omitted" in items[2]["output"] and "'type': 'text'" not in str(items)
    assert brief(await session.get_items(5))[0] == "Seven." and len(await session.messages()) == 8


@pytest.mark.parametrize("token_budget", [100_000, 1_000], ids=["whole", "cut"])
async def test_a_group_chat_is_translated_in_few_requests(fastpaca, proxy, monkeypatch, token_budget):
    async def read():
        requests = []
        proxy.fault = requests.append
        items = await FastpacaSession("chat", fastpaca).get_items()
        return items, sum("/transcript" in request for request in requests)

    chat = fastpaca.conversation("chat", "openai-chat", token_budget=token_budget)
    for number in range(40):
        chat.append({"role": "user", "name": "Ana", "content": f"Idea {number}.{LONG}"})
        if number % 4 == 0:
            call = {"id": f"call_{number}", "type": "function", "function": {"name": "look", "arguments": "{}"}}
            chat.append({"role": "assistant", "tool_calls": [call]})
            chat.append({"role": "tool", "tool_call_id": call["id"], "content": "Found."})
            chat.append({"role": "user", "name": "Noor", "content": "And?"})
        if number % 3 == 0:
            chat.note("typing", number)
        reply = assistant_message(f"Noted {number}.").model_dump(exclude_none=True) | {"id": f"msg_{number}"}
        chat.append(reply, format="openai-responses")
    fastpaca.url = proxy.url
    items, count = await read()
    monkeypatch.setattr("fastpaca.openai_agents._translation.SEPARATE_READS_MAX", 100)
    separate_items, separate_count = await read()
    assert items == separate_items and "Idea 39." in str(items) and count <= 2 < separate_count


async def test_a_group_chat_downloads_no_turns_that_its_window_omits(fastpaca, proxy):
    chat = fastpaca.conversation("chat", token_budget=200, policy=LAST_N)
    chat.append({"role": "system", "content": "Rules."})
    reply = assistant_message("Noted.").model_dump(exclude_none=True)
    chat.append([each for at in range(100) for each in ({"role": "user", "name": "Ana", "content": f"<{at}>"}, reply)])
    fastpaca.url = proxy.url
    items = str(await FastpacaSession("chat", fastpaca).get_items())
    assert "Rules." in items and "<99>" in items and b"<10>" not in proxy.received


@pytest.mark.parametrize("way", ["add_items", "reply"])
async def test_items_of_types_that_the_server_does_not_know_are_stored(session, way):
    newer = [{"type": "plan", "id": "p1", "call_id": "c1"}, {"type": "plan_output", "id": "p2", "call_id": "c1"}]
    given = [{"role": "user", "content": "Plan."}, *newer, {"type": "memory_update", "id": "m1", "text": "Tea."}]
    if way == "reply":
        await (await session.reply(Shop("Done.").agent, given)).wait()
    else:
        for item in given:
            await session.add_items([item])
    assert (await session.messages())[:4] == given


async def test_encrypted_items_come_back_whatever_the_budget(async_fastpaca):
    # What `EncryptedSession` stores. It needs a package that the SDK does not install.
    items = [{"__enc__": 1, "v": 1, "kid": "hkdf-v1", "payload": f"{number}{LONG}"} for number in range(9)]
    session = FastpacaSession("chat", async_fastpaca, token_budget=100)
    await session.add_items(items)
    assert await session.get_items() == items and await session.get_items(2) == items[-2:]
    assert await session.pop_item() == items[-1]


async def test_a_run_does_not_bring_an_erased_conversation_back(session, chat):
    shop = Shop("Yes.")
    await session.run(shop.agent, "Hi.")
    await session._log.chat.erase()
    with pytest.raises(Refused, match="erased"):
        await session.reply(shop.agent, "Hi.")


async def test_a_result_that_arrives_after_the_next_turn_is_a_valid_item(session):
    shop = Shop("pay()", "Hello.", "Bye.")
    shop.may_pay.clear()
    first = asyncio.create_task(session.run(shop.agent, "Pay."))
    await shop.paying.wait()
    await (await session.reply(shop.agent, "Hi.", reply_options={"if_replying": "stop"})).wait()
    shop.may_pay.set()
    with pytest.raises(Refused, match="reply_ended"):
        await first
    await session.run(shop.agent, "Thanks.")
    assert shop.model.last_call.input[-2] == {"role": "user", "content": "[result of the tool call: pay] paid"}


SEARCH = {"call_id": None, "execution": "server", "status": "completed"}
HOSTED = {
    "tool search": [
        responses.ResponseToolSearchCall(type="tool_search_call", id="s1", arguments={}, **SEARCH),
        responses.ResponseToolSearchOutputItem(type="tool_search_output", id="s2", tools=[], **SEARCH),
    ],
    "reasoning and text": [
        responses.ResponseReasoningItem(type="reasoning", id="rs_2", summary=[]),
        assistant_message("One moment."),
    ],
}


@pytest.mark.parametrize("tool", ["pay", "refund"])
@pytest.mark.parametrize("between", HOSTED)
async def test_other_items_between_two_calls_do_not_end_their_round(session, between, tool):
    first = function_call(tool, {}, call_id="first")
    second = function_call("look", {}, call_id="second")
    reasoning = responses.ResponseReasoningItem(type="reasoning", id="rs_1", summary=[])
    shop = Shop([reasoning, first, *HOSTED[between], second], "Paid.", "Yes.")
    result = await session.run(shop.agent, "Pay.")
    if result.interruptions:
        await session.run(shop.agent, await approved(shop, result.to_state().to_json()))
    await session.run(shop.agent, "Is it paid?")
    assert shop.last_input == (await log(session))[:-1] and shop.last_input[1:3] == ["reasoning", f"{tool}()"]
    assert "paid" in shop.last_input and sorted(shop.ran) == ["look", "pay"]


@pytest.mark.parametrize("is_shared", [True, False])
async def test_an_agent_that_is_a_tool_reads_its_callers_session_or_keeps_its_own(session, async_fastpaca, is_shared):
    clerk = Shop("look()", "Seven.")
    own = FastpacaSession("own", async_fastpaca)
    tool = clerk.agent.as_tool("clerk", "Counts.", session=session if is_shared else own)
    await session.run(Shop("clerk()", "Done.", tools=[tool]).agent, "Stock?")
    assert clerk.last_input == ["Stock?"] * is_shared + ["Hi", "look()", "Page 1:"]
    assert await log(session) == ["Stock?", "clerk()", "Seven.", "Done."] and len(await log(own)) == 4 * (not is_shared)


async def test_an_error_handler_may_repeat_the_models_words(session):
    handlers = {"max_turns": lambda _: "One moment."}
    same = assistant_message("One moment.").model_copy(update={"id": "__fake_id__"})
    shop = Shop([same, function_call("look", {}, call_id="c")])
    await session.run(shop.agent, "Stock?", max_turns=1, error_handlers=handlers)
    assert await log(session) == ["Stock?", "One moment.", "look()", "Page 1:", "One moment."]


async def test_no_tool_starts_and_no_model_is_called_after_a_run_was_stopped(session, chat, monkeypatch):
    monkeypatch.setattr("fastpaca._reply.HEARTBEAT_SECONDS", 20)
    for hook, ran in (("on_llm_end", []), ("on_tool_end", ["look"])):
        hooks = RunHooks()
        shop = Shop("look()", "Seven.")
        setattr(hooks, hook, lambda *_: asyncio.to_thread(chat.stop))
        with pytest.raises(Refused, match="reply_ended"):
            await session.run(shop.agent, f"Stop {hook}.", hooks=hooks)
        assert shop.ran == ran and len(shop.model.calls) == 1


@pytest.mark.parametrize("config", [{}, {"session_settings": {"limit": 20}}, {"session_input_callback": list.__add__}])
@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (lambda chat: None, ["rs_1", "msg_1", "rs_2", "msg_2"]),
        (lambda chat: chat.redact(2), ["rs_2", "msg_2"]),
        (lambda chat: chat.remove(2), ["rs_2", "msg_2"]),
        (lambda chat: chat.edit(3, {"role": "assistant", "content": "Hi.", "id": "msg_1"}), ["rs_2", "msg_2"]),
    ],
    ids=["unchanged", "redacted", "removed", "edited"],
)
async def test_a_reply_has_its_id_only_together_with_its_reasoning(session, chat, change, expected, config):
    def response(number):
        reasoning = responses.ResponseReasoningItem(type="reasoning", id=f"rs_{number}", summary=[])
        return [reasoning, assistant_message("Yes.", item_id=f"msg_{number}")]

    shop = Shop(response(1), response(2), "Bye.")
    for text in ("One?", "Two?"):
        await session.run(shop.agent, text)
    change(chat)
    await session.run(shop.agent, "Three?", run_config=config)
    sent = shop.model.last_call.input
    assert [item["id"] for item in sent if "id" in item] == expected and sum("role" in item for item in sent) == 5


async def test_a_rejected_cache_breakpoint_is_left_out_from_then_on(async_fastpaca):
    class RejectedError(Exception):
        status_code = 400

    def respond(call):
        marks.append(bool(call.model_settings.extra_args["cache_control_injection_points"]))
        if marks[-1]:
            raise RejectedError("The field cache_control is not known here.")
        return [assistant_message("Done.")]

    class LitellmModel(ScriptedModel):
        model = "anthropic/claude-sonnet-5-5"

    marks = []
    agent = Agent("shop", model=LitellmModel([ModelStep.respond(respond)] * 20))
    for _ in range(4):
        marks.clear()
        await FastpacaSession("chat", async_fastpaca, context_tokens=100_000).run(agent, "Hello.")
    # The turns before it were probes.
    assert marks == [False]


@pytest.mark.anyio
@pytest.mark.parametrize("streamed", [False, True])
async def test_an_override_may_copy_a_runs_items_to_another_chat(async_fastpaca, streamed):
    class Copying(FastpacaSession):
        async def add_items(self, items):
            await super().add_items(items)
            await copy.add_items(items)

    session, copy = Copying("chat", async_fastpaca), FastpacaSession("copy", async_fastpaca)
    agent = Agent("shop", model=ScriptedModel([[assistant_message("Hi")]]))
    if streamed:
        async for _ in await session.reply(agent, "Hello"):
            pass
    else:
        await session.run(agent, "Hello")
    for each in session, copy:
        assert [item["role"] for item in await each.messages()] == ["user", "assistant"]
