"""What an application appends or edits meets the guards, in any format and with any metadata, and ends no chat."""

from contextlib import nullcontext
from dataclasses import replace

import pytest
import test_guards
from fastpaca._adapters import events as shared
from fastpaca._adapters.guards import WITHHELD
from fastpaca._adapters.tool_parts import parts_of
from guarded_apps import AgentsSdk, BlockedError, LangChain, LangChainWithSaver, PydanticAI
from langchain.agents.middleware import before_agent, before_model
from langchain_core.messages import AIMessage, RemoveMessage
from langchain_shop import OutageError, Shop, calls, fail
from langgraph.graph.message import REMOVE_ALL_MESSAGES
from pydantic_ai import DeferredToolResults, ModelRequest, UserPromptPart
from pydantic_ai.capabilities import Hooks, ProcessHistory
from support import user
from test_guards import texts
from test_guards_once import fail_once
from test_guards_oracle import Turn
from test_guards_verdicts import answer, last_request, with_saver

pytestmark = pytest.mark.asyncio
chat = test_guards.chat
world = test_guards.world

FORMATS = ("openai-chat", "openai-responses", "ai-sdk", "anthropic", "bedrock", "gemini", "gemini-interactions")
GUARDS = [
    (LangChain, "before_model masks"),
    (LangChainWithSaver, "before_model masks"),
    (PydanticAI, "in_place masks"),
    (AgentsSdk, "callback masks"),
]
BLOCKS = [(LangChain, "before_model blocks"), (PydanticAI, "in_place blocks"), (AgentsSdk, "input blocks")]


def tool_round(format, results, *said):
    """A call for each result. In the formats whose results have the user's role, the words `said` follow them."""
    ids = [f"c{at}" for at in range(len(results))]
    pairs = list(zip(ids, results, strict=True))
    if format == "openai-chat":
        calls = [{"id": id, "type": "function", "function": {"name": "pay", "arguments": "{}"}} for id in ids]
        answers = [{"role": "tool", "tool_call_id": id, "content": text} for id, text in pairs]
        return [{"role": "assistant", "tool_calls": calls}, *answers]
    if format == "ai-sdk":
        parts = [({"toolCallId": id, "toolName": "pay"}, {"type": "text", "value": text}) for id, text in pairs]
        calls = [{"type": "tool-call", "input": {}, **part} for part, _ in parts]
        answers = [{"type": "tool-result", "output": output, **part} for part, output in parts]
        return [{"role": "assistant", "content": calls}, {"role": "tool", "content": answers}]
    if format == "openai-responses":
        calls = [{"type": "function_call", "call_id": id, "name": "pay", "arguments": "{}"} for id in ids]
        return [*calls, *({"type": "function_call_output", "call_id": id, "output": text} for id, text in pairs)]
    if format == "gemini-interactions":
        calls = [{"type": "function_call", "id": id, "name": "pay", "arguments": {}} for id in ids]
        answers = [{"type": "function_result", "call_id": id, "name": "pay", "result": text} for id, text in pairs]
        return [{"type": "thought", "signature": "c2ln"}, *calls, *answers]
    words = [{"text": text} for text in said]
    if format == "gemini":
        calls = [{"functionCall": {"name": "pay", "args": {}}} for _ in ids]
        answers = [{"functionResponse": {"name": "pay", "response": {"output": text}}} for text in results]
        return [{"role": "model", "parts": calls}, {"role": "user", "parts": answers + words}]
    if format == "bedrock":
        calls = [{"toolUse": {"toolUseId": id, "name": "pay", "input": {}}} for id in ids]
        answers = [{"toolResult": {"toolUseId": id, "content": [{"text": text}]}} for id, text in pairs]
    else:
        calls = [{"type": "tool_use", "id": id, "name": "pay", "input": {}} for id in ids]
        answers = [{"type": "tool_result", "tool_use_id": id, "content": text} for id, text in pairs]
        words = [{"type": "text", **each} for each in words]
    return [{"role": "assistant", "content": calls}, {"role": "user", "content": answers + words}]


@pytest.mark.parametrize("format", FORMATS)
async def test_an_appended_result_that_a_guard_blocks_leaves_no_chat_stuck(fastpaca, chat, world, format):
    chat.append(user("Pay."))
    chat.append(tool_round(format, ["secret1", "Paid."], "Thanks."), format=format)
    app = PydanticAI(world, "in_place blocks", fastpaca, redact_guarded=True)
    with pytest.raises(BlockedError):
        await app.run("Well?")
    await app.run("Well?")
    assert last_request(world).count(WITHHELD) == 2
    assert "secret1" not in world.requests.read_text() and "secret1" in str(list(chat.events()))


@pytest.mark.parametrize(("hook", "follows"), [("processor", None), ("in_place", "Well?")])
async def test_a_mask_of_an_appended_result_outlasts_its_request(fastpaca, world, hook, follows):
    for format in FORMATS:
        chat = fastpaca.conversation(format, format, token_budget=100_000)
        chat.append(user("Pay."), format="openai-chat")
        chat.append(tool_round(format, ["Paid.", "Card secret1"]))
        app = PydanticAI(world, f"{hook} masks", fastpaca, format, redact_guarded=True)
        if not follows:
            chat.append(user("Well?"), format="openai-chat")
        await app.run(follows)
        await app.run("Thanks.")
        assert "Card ***" in last_request(world) and "secret" not in world.requests.read_text(), format
        assert "secret1" in str(list(chat.events())), format
        chat.rewind(next(x["seq"] for x in chat.events(include_taken_back=False) if "Card" in str(x["parts"])))
        assert chat.messages()[2:] == tool_round(format, ["Paid.", "Card ***"])[1:], format


@pytest.mark.parametrize("format", ["openai-responses", "gemini-interactions"])
async def test_a_note_or_a_text_after_a_call_hides_no_result_from_a_guard(fastpaca, chat, world, format):
    *calls, first, second = tool_round(format, ["Card secret1", "Paid."])
    chat.append(user("Pay."))
    chat.append(calls[:-1], format=format)
    chat.note("progress", 1)
    chat.append(calls[-1], format=format)
    chat.append({"role": "assistant", "content": "Paying."})
    chat.append([first, second], format=format)
    app = PydanticAI(world, "in_place masks", fastpaca)
    await app.run("Well?")
    await app.run("Thanks.")
    assert "Card ***" in last_request(world) and "secret" not in world.requests.read_text()


@pytest.mark.parametrize("format", ["openai-responses", "gemini-interactions"])
async def test_langchain_gets_calls_that_were_appended_as_items_in_one_message(fastpaca, chat, format):
    chat.append(user("Pay."))
    chat.append(tool_round(format, ["One.", "Two."]), format=format)
    shop = Shop(fastpaca)
    shop.ask("Well?")
    assert shop.seen() == ["Pay.", "c0:pay c1:pay", "c0=One.", "c1=Two.", "Well?"]


@pytest.mark.parametrize("has_history", [False, True])
async def test_pydantic_ai_resumes_calls_that_were_appended_as_items(fastpaca, chat, world, has_history):
    chat.append(user("Pay."))
    for call in tool_round("openai-responses", ["One.", "Two."])[:2]:
        chat.append(call, format="openai-responses")
    app = PydanticAI(world, "in_place masks", fastpaca)
    history = await app.store.messages("chat") if has_history else None
    results = DeferredToolResults(calls={"c0": "One.", "c1": "Two."})
    options = {"conversation_id": "chat", "message_history": history, "deferred_tool_results": results}
    async with app.agent.run_stream(**options) as run:
        await run.get_output()
    assert "One." in last_request(world) and "Two." in last_request(world)
    assert [event["role"] for event in chat.events()] == ["user", "assistant", "assistant", "tool", "tool", "assistant"]


async def test_a_mask_of_an_appended_result_changes_only_its_text(fastpaca, world):
    def result(text):
        picture = {"type": "image", "source": {"type": "url", "url": "https://example.com/receipt.png"}}
        content = [{"type": "text", "text": text}, picture]
        return [{"type": "tool_result", "tool_use_id": "c0", "is_error": True, "content": content}]

    chat = fastpaca.conversation("chat", "anthropic", token_budget=100_000)
    chat.append(user("Pay."), tool_round("anthropic", [""])[0], {"role": "user", "content": result("Card secret1")})
    await PydanticAI(world, "in_place masks", fastpaca).run("Well?")
    assert list(chat.events(include_taken_back=False))[2]["parts"] == result("Card ***")


@pytest.mark.parametrize("action", ["masks", "blocks"])
async def test_a_result_at_the_end_of_a_ui_message_is_edited_too(fastpaca, chat, world, action):
    part = {"type": "tool-pay", "toolCallId": "c0", "input": {}, "state": "output-available", "output": "Card secret1"}
    chat.append(user("Pay."))
    fastpaca.conversation("chat").append({"role": "assistant", "parts": [part]})
    app = PydanticAI(world, f"processor {action}", fastpaca)
    with pytest.raises(BlockedError) if action == "blocks" else nullcontext():
        await app.run("Well?")
    await app.run("Thanks.")
    assert texts(chat)[1] == ("Card ***" if action == "masks" else WITHHELD)
    assert "secret" not in world.requests.read_text()


async def test_a_mask_in_a_ui_message_changes_only_its_own_result_and_only_once(fastpaca, chat, world):
    def step(output):
        use = {"type": "tool-pay", "toolCallId": "c0", "input": {}, "state": "output-available", "output": output}
        return [{"type": "step-start"}, use]

    chat.append(user("Pay."))
    fastpaca.conversation("chat").append({"role": "assistant", "parts": [*step("Paid."), *step({"card": "secret1"})]})
    app = PydanticAI(world, "processor masks", fastpaca)
    await app.run("Well?")
    assert texts(chat)[1:5] == [None, "Paid.", None, {"card": "***"}]

    fastpaca.conversation("chat").append({"role": "assistant", "parts": step("Receipt")})
    app.guard = lambda text: f"<data>{text}</data>" if "Receipt" in text else text
    fail_once(world)
    with pytest.raises(ConnectionError):
        await app.run("Hello?")
    await app.run("And?")
    assert last_request(world).count("<data>") == 1


@pytest.mark.parametrize(
    ("hook", "is_appended"), [("processor", False), ("before_model_request", False), ("in_place", True)]
)
async def test_an_edit_of_a_result_outlasts_a_mask_of_its_old_text(fastpaca, chat, world, hook, is_appended):
    def moderate():
        for event in chat.events(include_taken_back=False):
            if "secret1" in str(event["parts"]):
                result = shared.tool_result(next(parts_of(event))["toolCallId"], "pay", [shared.text("Gone.")], False)
                chat.edit(event["seq"], {"role": "tool", "content": [result]}, format="ai-sdk", if_replying="proceed")

    if is_appended:
        chat.append([user("Pay."), *tool_round("ai-sdk", ["Card secret1"])], format="ai-sdk")
    else:
        world.turn = Turn("Pay.", [("Wait.", {"k0": "Card secret1"})], "Done.", [], "run", None, 0)
    world.on_guard = moderate
    app = PydanticAI(world, f"{hook} masks", fastpaca)
    await app.run("Go.")
    await app.run("Thanks.")
    assert "Gone." in last_request(world) and "Card" not in last_request(world) + str(texts(chat))


async def test_a_repeated_request_has_each_message_of_one_append(fastpaca, chat, world):
    def remind(ctx, request):
        *history, last = request.messages
        return replace(request, messages=[*history, replace(last, parts=[UserPromptPart("Be brief."), *last.parts])])

    class App(PydanticAI):
        def others(self):
            return [Hooks(before_model_request=remind)]

    chat.append([user("Pay."), *tool_round("openai-chat", ["Card secret1"]), user("One."), user("Two.")])
    await App(world, "processor masks", fastpaca).run("Well?")
    assert [last_request(world).count(text) for text in ("One.", "Two.")] == [1, 1]


@pytest.mark.parametrize("size", [1, 6000])
async def test_an_appended_result_is_wrapped_once_and_keeps_its_middle(fastpaca, world, size):
    chat = fastpaca.conversation("chat", "openai-chat", token_budget=4000, policy="auto")
    chat.append(user("Pay."), *tool_round("openai-chat", [result := " middle ".join(["word " * size] * 2)]))
    app = PydanticAI(world, "in_place masks", fastpaca, token_budget=4000, policy="auto")
    app.guard = lambda text: f"<data>{text}</data>" if "word" in text else text
    fail_once(world)
    with pytest.raises(ConnectionError):
        await app.run("Hello?")
    await app.run("Well?")
    assert last_request(world).count("<data>") == 1 and texts(chat)[2] == f"<data>{result}</data>"


@pytest.mark.parametrize(("kind", "guard"), [*GUARDS[1:], BLOCKS[0], BLOCKS[2]])
async def test_a_users_words_after_a_result_meet_the_guards(fastpaca, world, kind, guard):
    for format in ("anthropic", "bedrock", "gemini"):
        chat = fastpaca.conversation(format, format, token_budget=100_000)
        chat.append(user("Pay."), format="openai-chat")
        chat.append(tool_round(format, ["Paid."], "Use secret1"))
        app = kind(world, guard, fastpaca, format, redact_guarded=True)
        if "blocks" in guard:
            with pytest.raises(kind.ERRORS):
                await answer(app)
        await app.run("Well?")
        # Some formats would join the next message to this one.
        chat.rewind(next(x["seq"] for x in chat.events(include_taken_back=False) if "Well?" in str(x["parts"])) - 1)
        assert chat.messages()[2:] == tool_round(format, ["Paid."], *["Use ***"] * ("masks" in guard))[1:], format
        assert "Paid." in last_request(world) and "secret" not in last_request(world), format
        assert "blocks" in guard or "secret" not in str(list(chat.events())), format


@pytest.mark.parametrize(("kind", "guard"), GUARDS)
async def test_an_edit_that_sends_the_adapters_metadata_back_meets_the_guards(fastpaca, chat, world, kind, guard):
    app = kind(world, guard, fastpaca)
    fail_once(world)
    with pytest.raises(ConnectionError):
        await app.run("Pay.")
    (stored,) = (event for event in chat.events(include_taken_back=False) if event["role"] == "user")
    chat.edit(stored["seq"], user("Use secret1") | {"metadata": stored["metadata"]})
    chat.append(user("Well?"))
    await answer(app)
    assert "secret" not in last_request(world) and "Use ***" in last_request(world)


@pytest.mark.parametrize(("kind", "guard"), GUARDS)
async def test_an_applications_own_use_of_an_adapters_key_passes_no_guard(fastpaca, chat, world, kind, guard):
    keys = ("langchain", "openai_agents", "pydantic_ai")
    chat.append([user("Use secret1") | {"metadata": dict.fromkeys(keys, value)} for value in ({}, {"trace": 1})])
    await kind(world, guard, fastpaca).run("Well?")
    assert "secret" not in last_request(world) and last_request(world).count("Use ***") == 2


@pytest.mark.parametrize("trims", [False, True])
@pytest.mark.parametrize(("kind", "guard"), GUARDS)
async def test_a_mask_that_makes_a_message_equal_to_an_earlier_one_is_no_block(
    fastpaca, chat, world, kind, guard, trims
):
    """These hooks make a new message, so no ID or timestamp tells which one it is."""

    def in_state(state, runtime):
        *history, new = state["messages"]
        return {"messages": [RemoveMessage(REMOVE_ALL_MESSAGES), *history[-trims:], app.guard(new.text)]}

    def process(messages):
        new = ModelRequest.user_text_prompt(app.guard(messages[-1].parts[-1].content))
        return [*messages[:-1][-trims:], new]

    def combine(history, new):
        return history[-trims:] + [item | {"content": app.guard(item["content"])} for item in new]

    class App(kind):
        def others(self):
            return [ProcessHistory(process) if kind is PydanticAI else before_agent(in_state)]

    app = App(world, guard, fastpaca, redact_guarded=True)
    if kind is AgentsSdk:
        app.config = {"run_config": {"session_input_callback": combine}}
    await app.run("Use secret1")
    chat.append(user("Use secret2"))
    await answer(app)
    await app.run("Thanks.")
    assert texts(chat) == ["Use ***", "Done.", "Use ***", "Done.", "Thanks.", "Done."]


@pytest.mark.parametrize("keeps", ["all", "the last", "the user's"])
async def test_a_message_that_a_copying_callback_drops_is_no_copy_of_an_earlier_one(fastpaca, chat, world, keeps):
    def combine(history, new):
        items = [dict(item) for item in history + new if "secret" not in str(item)]
        return {"all": items, "the last": items[-1:]}.get(keeps) or [item for item in items if item["role"] == "user"]

    app = AgentsSdk(world, "callback masks", fastpaca)
    app.config = {"run_config": {"session_input_callback": combine}}
    await app.run("One.")
    chat.append(user("Use secret1"))
    await app.run("Well?")
    assert texts(chat) == ["One.", "Done.", "Well?", "Done."]


async def test_a_hook_that_keeps_only_the_newest_message_rewinds_no_reply_to_an_appended_one(fastpaca, chat):
    def trim(state, runtime):
        return {"messages": [RemoveMessage(REMOVE_ALL_MESSAGES), state["messages"][-1]]}

    shop = with_saver(fastpaca, before_model(trim))
    shop.ask("One.")
    for text in ("Two.", "Three."):
        chat.append(user(text))
        shop.reply().wait()
    shop.ask("Four.")
    assert shop.stored() == ["One.", "Done.", "Two.", "Done.", "Three.", "Done.", "Four.", "Done."]


@pytest.mark.parametrize(("way", "count"), [("input", 3), ("appended", 1), ("appended", 4), ("both", 1), ("both", 3)])
async def test_a_hook_that_removes_the_last_reply_takes_no_waiting_message_with_it(fastpaca, chat, count, way):
    def drop(state, runtime):
        history = [message for message in state["messages"] if message.text not in ("Two.", "And?", "Three.")]
        is_rude = any(message.text == "Rude." for message in history)
        return {"messages": [RemoveMessage(message.id) for message in history[-count:] if is_rude]}

    shop = with_saver(fastpaca, before_model(drop))
    shop.ask("Hello.")
    shop.will(calls("pay"), "Rude.").ask("Pay.")
    said = [*shop.stored()[:-count], "Two.", *["And?"] * (way == "both")]
    if way != "input":
        chat.append(user("Two."))
    shop.reply().wait() if way == "appended" else shop.ask("Two." if way == "input" else "And?")
    assert shop.seen() == said
    shop.ask("Three.")
    assert shop.stored() == [*said, "Done.", "Three.", "Done."]


@pytest.mark.parametrize("fails", [False, True])
async def test_a_hook_that_replaces_the_last_reply_keeps_it_before_a_waiting_message(fastpaca, chat, fails):
    def soften(state, runtime):
        messages = [AIMessage("Sorry.") if message.text == "Rude." else message for message in state["messages"]]
        return {"messages": [RemoveMessage(REMOVE_ALL_MESSAGES), *messages]}

    shop = with_saver(fastpaca, before_model(soften))
    shop.will("Rude.").ask("One.")
    chat.append(user("Two."))
    if fails:
        with pytest.raises(OutageError):
            shop.will([fail]).reply().wait()
    shop.reply().wait()
    assert shop.seen() == ["One.", "Sorry.", "Two."]
    shop.ask("Three.")
    assert shop.stored() == ["One.", "Sorry.", "Two.", "Done.", "Three.", "Done."]


@pytest.mark.parametrize("build", [Shop, with_saver])
async def test_an_input_that_ends_with_a_prefill_meets_the_guards_while_a_message_waits(fastpaca, chat, build):
    def guard(state, runtime):
        if any("secret" in message.text for message in state["messages"][-2:]):
            raise BlockedError

    shop = build(fastpaca, before_agent(guard))
    shop.ask("One.")
    chat.append(user("Two."))
    with pytest.raises(BlockedError):
        shop.agent.invoke({"messages": ["Use secret1", AIMessage("Sure,")]}, {"configurable": {"thread_id": "chat"}})
    assert "secret" not in str(list(chat.events()))


@pytest.mark.parametrize(("kind", "guard"), [GUARDS[0], GUARDS[3]])
async def test_a_runs_own_input_with_half_a_character_is_no_waiting_message(fastpaca, chat, world, kind, guard):
    app = kind(world, guard, fastpaca)
    fail_once(world)
    with pytest.raises(ConnectionError):
        await app.run("a\ud83d b")
    asked = []
    app.guard = lambda text: asked.append(text) or text
    await app.run("Well?")
    assert asked == ["Well?"]
