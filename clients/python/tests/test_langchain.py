"""What the LangChain adapter does that LangGraph's own store does not, so the oracle cannot check it."""

import asyncio
import base64
import inspect
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context
from pathlib import Path
from typing import Annotated

import pytest
from fastpaca import Refused
from fastpaca.langchain import FastpacaMiddleware
from fastpaca.langchain._step import Step
from langchain.agents import create_agent
from langchain.agents.middleware import (
    AgentState,
    HumanInTheLoopMiddleware,
    ModelResponse,
    ModelRetryMiddleware,
    PIIDetectionError,
    PIIMiddleware,
    SummarizationMiddleware,
    after_model,
    before_agent,
    before_model,
    wrap_model_call,
)
from langchain.agents.structured_output import ToolStrategy
from langchain.tools import ToolRuntime, tool
from langchain_core.messages import (
    AIMessage,
    ChatMessage,
    FunctionMessage,
    HumanMessage,
    RemoveMessage,
    ToolMessage,
    convert_to_messages,
    messages_from_dict,
)
from langchain_shop import OutageError, Scripted, Shop, calls, fail
from langgraph.channels import DeltaChannel
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode
from langgraph.types import Command
from pydantic import Field
from support import assistant, until, user

APPROVE = Command(resume={"decisions": [{"type": "approve"}]})
RELEASED = json.loads((Path(__file__).parent / "fixtures" / "langchain_released.json").read_text())
with_and_without_checkpointer = pytest.mark.parametrize("saver", [lambda: None, InMemorySaver], ids=["none", "saver"])


@pytest.fixture
def chat(fastpaca):
    return fastpaca.conversation("chat")


def whole_log(chat):
    return json.dumps(list(chat.events()))


def approving(fastpaca):
    shop = Shop(fastpaca, HumanInTheLoopMiddleware({"pay": True}), checkpointer=InMemorySaver())
    return shop.will(calls("pay", text="Paying."), "Paid.")


def in_parent_graph(shop):
    graph = StateGraph(MessagesState).add_node("agent", shop.agent).add_edge(START, "agent")
    shop.agent = graph.compile(InMemorySaver())
    return shop


@pytest.mark.parametrize("keeper", ["nobody", "caller", "checkpointer"])
def test_a_conversation_of_the_released_adapter_continues(fastpaca, chat, keeper):
    chat.append(RELEASED["events"], format="ai-sdk")
    shop = Shop(fastpaca, checkpointer=InMemorySaver() if keeper == "checkpointer" else None)
    held = messages_from_dict(RELEASED["messages"])
    if keeper == "checkpointer":
        shop.agent.update_state(
            shop.config, {"messages": held, "fastpaca_stored": RELEASED["fastpaca_stored"]}, "model"
        )
    shop.ask(*held if keeper == "caller" else [], "q3")
    assert shop.seen() == [
        "q1",
        'c1:pay{"amount": 1} c2:pay{"amount": 2}',
        "c1=paid 1",
        "c2=paid 2",
        "a1",
        "q2",
        "a2",
        "q3",
    ]
    assert shop.model.inputs[-1][4].content[0]["signature"] == "c2ln" and len(list(chat.events())) == 9


@pytest.mark.parametrize("earlier", ["not sent", "as objects", "as texts"])
def test_a_retry_continues_after_the_tools_of_a_failed_run(fastpaca, earlier):
    shop = Shop(fastpaca).will("a1", calls("pay", "notify"))
    held = {"not sent": [], "as objects": shop.ask("q1"), "as texts": [user("q1"), assistant("a1")]}[earlier]
    shop.during["notify"] = lambda: until(lambda: "pay" in shop.ran) and fail()
    with pytest.raises(OutageError):
        shop.ask(*held, "q2")
    assert shop.stored()[2:] == ["q2", "c0:pay c1:notify", "c0=paid 1"]
    shop.ask(*held, "q2")
    assert shop.seen()[2:5] == shop.stored()[2:5] and shop.seen()[5].startswith("c1=Interrupted")
    assert shop.stored()[5:] == ["Done."]


def test_an_equal_message_after_a_reply_is_a_new_one(fastpaca):
    shop = Shop(fastpaca)
    again = HumanMessage("Go on.")
    for message in (again, "And?", "And?", again):
        shop.ask(message)
    assert shop.stored()[::2] == ["Go on.", "And?", "And?", "Go on."]


def test_a_structured_response_ends_its_turn(fastpaca):
    shop = Shop(fastpaca, response_format=ToolStrategy({"title": "Rating", "type": "object", "properties": {}}))
    for _ in range(2):
        updates = list(shop.will(calls("Rating")).agent.stream({"messages": ["Rate."]}, shop.config))
        assert updates[0]["model"]["structured_response"] == {}
    assert [line[:9] for line in shop.stored()] == ["Rate.", "c0:Rating", "c0=Return"] * 2


def test_a_history_of_texts_keeps_tool_calls_and_may_be_trimmed(fastpaca, chat):
    shop = Shop(fastpaca).will(calls("pay"), "a1", "a2", "a3")
    shop.ask("q1")
    shop.ask(user("q1"), assistant("a1"), user("q2"))
    shop.ask(user("q2"), assistant("a2"), user("q3"))
    assert shop.seen() == ["q1", "c0:pay", "c0=paid 1", "a1", "q2", "a2", "q3"] and len(list(chat.events())) == 8


def test_concurrent_runs_both_stay(fastpaca):
    shop = Shop(fastpaca).will([lambda: Shop(fastpaca).ask("q2"), *calls("pay")], "a1")
    shop.ask("q1")
    assert shop.stored() == ["q1", "q2", "Done.", "c0:pay", "c0=paid 1", "a1"]


@pytest.mark.parametrize("process", ["same", "other"])
def test_a_repeated_approval_runs_the_tool_once(fastpaca, monkeypatch, process):
    shop = approving(fastpaca)
    rejections = []
    shop.ask("Pay.")
    paused = shop.agent.get_state(shop.config).config

    def approve_concurrently():
        if process == "other":
            monkeypatch.setattr("fastpaca._adapters.locks.INSTANCE", "other")
        try:
            shop.agent.invoke(APPROVE, paused)
        except Refused as rejection:
            rejections.append(rejection.code)

    def start_and_join():
        (thread := threading.Thread(target=approve_concurrently)).start()
        thread.join()

    shop.during["pay"] = start_and_join
    shop.agent.invoke(APPROVE, paused)
    assert rejections == ["replying"]
    shop.agent.invoke(APPROVE, paused)
    assert shop.ran == ["pay"] and shop.stored() == ["Pay.", "Paying. c0:pay", "c0=paid 1", "Done."]


@pytest.mark.parametrize("undo", [lambda chat: chat.rewind(0), lambda chat: chat.erase()], ids=["rewind", "erase"])
def test_an_approval_runs_nothing_once_its_turn_is_gone(fastpaca, chat, undo):
    shop = approving(fastpaca)
    shop.ask("Pay.")
    undo(chat)
    with pytest.raises(Refused):
        shop.agent.invoke(APPROVE, shop.config)
    assert shop.ran == [] and shop.stored() == []


def test_a_cancelled_run_stores_the_result_of_its_running_tool(async_fastpaca, fastpaca):
    shop = Shop(async_fastpaca).will(calls("pay"))

    async def run():
        task = asyncio.ensure_future(shop.agent.ainvoke({"messages": ["Pay."]}, shop.config))
        loop = asyncio.get_running_loop()
        shop.during["pay"] = lambda: asyncio.run_coroutine_threadsafe(cancel(task), loop).result()
        await task

    async def cancel(task):
        task.cancel()
        await asyncio.sleep(0.02)

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(run())
    assert Shop(fastpaca).stored() == ["Pay.", "c0:pay", "c0=paid 1"]


@pytest.mark.parametrize("is_node", [False, True])
def test_what_the_application_removed_does_not_return_from_a_checkpoint(fastpaca, chat, is_node):
    shop = in_parent_graph(Shop(fastpaca)) if is_node else Shop(fastpaca, checkpointer=InMemorySaver())
    for text in ("q1", "q2"):
        shop.ask(text)
    chat.rewind(2)
    chat.append(assistant("An operator."))
    shop.ask("q3")
    last = shop.ask("q4")[-2]
    assert shop.seen() == ["q1", "Done.", "An operator.", "q3", "Done.", "q4"]
    shop.ask(last.model_copy(update={"content": "Edited."}), "q5")
    assert shop.seen() == ["q1", "Done.", "An operator.", "q3", "Done.", "Edited.", "Done.", "q5"]

    with pytest.raises(OutageError):
        shop.will([fail]).ask("q6")
    chat.erase()
    fastpaca.put("chat")
    last = shop.ask("q7")[-2]
    shop.ask(last.model_copy(update={"content": "Edited."}), "q8")
    assert shop.seen() == ["Edited.", "Done.", "q8"]


@with_and_without_checkpointer
@pytest.mark.parametrize("change", ["rewind", "redact", "edit", "erase"])
def test_what_the_application_removed_does_not_return_from_an_old_list(fastpaca, chat, saver, change):
    shop = Shop(fastpaca).will("a1", "a2")
    shop.ask("q1")
    shop.ask("Secret.")
    chat.append(assistant("An operator."))
    old = shop.history.messages("chat")
    if change == "rewind":
        chat.rewind(2)
    elif change == "redact":
        chat.redact(3)
    elif change == "edit":
        chat.edit(3, user("Edited."))
    else:
        chat.erase()
        fastpaca.put("chat")
    left = shop.stored()
    count = len(list(chat.events()))

    shop = Shop(fastpaca, checkpointer=saver()).will(calls("pay"), "a3", "a4")
    state = shop.ask(*old, "q3")
    shop.ask(*state, "q4")
    assert shop.stored() == [*left, "q3", "c0:pay", "c0=paid 1", "a3", "q4", "a4"]
    assert len(list(chat.events())) == count + 6 and "Secret." not in str(shop.model.inputs)


def test_a_list_from_the_history_still_regenerates_edits_and_starts_another_thread(fastpaca, chat):
    chat.append([user("q1"), assistant("Imported.")])
    shop = Shop(fastpaca).will("a1", "a2", "a3", "a4")
    question, _ = shop.history.messages("chat")
    chat.rewind(0)
    shop.ask(question)
    shop.ask(*shop.history.messages("chat"), "q2")
    shop.ask(*shop.history.messages("chat")[:-1])
    assert shop.stored() == ["q1", "a1", "q2", "a3"]
    *earlier, question, _ = shop.history.messages("chat")
    shop.ask(*earlier, question.model_copy(update={"content": "Edited."}))
    other = Shop(fastpaca, thread="other")
    other.ask(*shop.history.messages("chat"), "q3")
    assert other.seen() == [*shop.stored(), "q3"] == ["q1", "a1", "Edited.", "a4", "q3"]


def test_an_old_checkpoint_undoes_an_edit(fastpaca):
    shop = Shop(fastpaca, checkpointer=InMemorySaver()).will("a1", "a2")
    question, answer = shop.ask("q1")
    before = shop.agent.get_state(shop.config).config
    shop.ask(question.model_copy(update={"content": "Edited."}), RemoveMessage(answer.id))
    assert shop.stored() == ["Edited.", "a2"]
    shop.agent.invoke({"messages": ["q2"]}, before)
    assert shop.seen() == ["q1", "a1", "q2"]


@pytest.mark.parametrize("change", ["regenerate", "failed regenerate", "edit", "edit under the same ID"])
def test_a_checkpoint_does_not_undo_a_switch(fastpaca, chat, change):
    shop = Shop(fastpaca, checkpointer=InMemorySaver()).will("a1", [fail] if "failed" in change else "other", "a2")
    question, answer = shop.ask("q1")
    edit = HumanMessage("Edited.", id=question.id if "same ID" in change else None)
    if change == "edit":
        chat.rewind(0)
    with suppress(OutageError):
        shop.ask(RemoveMessage(answer.id), *[RemoveMessage(question.id), edit] * ("edit" in change))
    chat.switch(2)
    question, answer = shop.ask("q2")[-2:]
    assert shop.stored() == ["q1", "a1", "q2", "a2"]
    shop.ask(RemoveMessage(question.id), RemoveMessage(answer.id), "q3")
    assert shop.seen() == ["q1", "a1", "q3"]


def test_a_regenerate_follows_a_switch(fastpaca, chat):
    shop = Shop(fastpaca, checkpointer=InMemorySaver()).will("a1", "a2", "a3")
    shop.ask(RemoveMessage(shop.ask("q1")[-1].id))
    chat.switch(2)
    shop.ask(RemoveMessage(shop.agent.get_state(shop.config).values["messages"][-1].id))
    assert shop.stored() == ["q1", "a3"]


def test_a_history_can_start_another_thread(fastpaca):
    shop = Shop(fastpaca, thread="other")
    shop.ask(*Shop(fastpaca).ask("q1"), "q2")
    assert shop.stored() == ["q1", "Done.", "q2", "Done."]


def test_summarising_the_state_leaves_the_transcript_whole(fastpaca):
    shorten = SummarizationMiddleware(Scripted(script=[], inputs=[]), trigger=("messages", 3), keep=("messages", 1))
    shop = Shop(fastpaca, shorten, checkpointer=InMemorySaver())
    for text in ("q1", "q2", "q3"):
        shop.ask(text)
    assert shop.stored() == ["q1", "Done.", "q2", "Done.", "q3", "Done."]


@pytest.mark.parametrize("guards", [[], [PIIMiddleware("email")]], ids=["alone", "beside a guard"])
def test_summarising_the_state_removes_no_waiting_message(fastpaca, chat, guards):
    shorten = SummarizationMiddleware(Scripted(script=[], inputs=[]), trigger=("messages", 2), keep=("messages", 1))
    shop = Shop(fastpaca, *guards, shorten)
    shop.ask("q1")
    chat.append(user("A document"))
    if guards:
        # The summary may have hidden a guard's mask.
        with pytest.raises(Refused, match="moved_on"):
            shop.ask("q2")
        shop.ask()
    else:
        shop.ask("q2")
    assert shop.stored() == ["q1", "Done.", "A document", "q2", "Done."]


def test_guards_redact_before_anything_is_stored(fastpaca, chat):
    shop = Shop(fastpaca, PIIMiddleware("email", apply_to_output=True, apply_to_tool_results=True))
    shop.will(calls("look_up", text="For cy@example.com"), "It is bob@example.com")
    streamed = "".join(shop.reply("I am ada@example.com"))
    if "wrap_tool_call" in vars(PIIMiddleware):
        assert "example.com" not in streamed + whole_log(chat)
    else:
        # An older `PIIMiddleware` lets the stream pass, and masks a result only before the next model call.
        originals = [(event["role"], event["taken_back"]) for event in chat.events() if "example.com" in str(event)]
        assert originals == [("tool", True)]
    assert [line.count("[REDACTED_EMAIL]") for line in shop.stored()] == [1, 1, 1, 1]


@with_and_without_checkpointer
def test_blocked_input_is_never_stored(fastpaca, chat, saver):
    @before_agent(can_jump_to=["end"])
    def decline(state, runtime):
        if "forbidden" in state["messages"][-1].text:
            return {"messages": [AIMessage("I cannot.")], "jump_to": "end"}
        return None

    shop = Shop(fastpaca, decline, PIIMiddleware("email", strategy="block"), checkpointer=saver())
    assert "".join(shop.reply("Something forbidden")) == "I cannot."
    shop.ask("q1")
    shop.ask("More forbidden")
    shop.ask("q2")
    with pytest.raises(PIIDetectionError):
        shop.reply("I am ada@example.com")
    assert shop.stored() == ["I cannot.", "q1", "Done.", "I cannot.", "q2", "Done."]
    assert "forbidden" not in whole_log(chat) + str(shop.model.inputs)


def test_output_that_a_guard_blocks_is_not_stored_from_the_reply(fastpaca):
    shop = Shop(fastpaca, after_model(lambda state, runtime: fail(), name="block"))
    with pytest.raises(OutageError):
        shop.reply("q1").wait()
    assert shop.stored() == ["q1"]


def test_a_result_that_a_hook_changes_during_a_reply_is_edited(fastpaca):
    @before_model
    def hide(state, runtime):
        last = state["messages"][-1]
        return {"messages": [last.model_copy(update={"content": "hidden"})]} if last.type == "tool" else None

    shop = Shop(fastpaca, hide, checkpointer=InMemorySaver()).will(calls("look_up"))
    shop.reply("q1").wait()
    assert shop.seen() == ["q1", "c0:look_up", "c0=hidden"] == shop.stored()[:-1]
    shop.ask("q2")
    assert shop.stored() == ["q1", "c0:look_up", "c0=hidden", "Done.", "q2", "Done."]


def test_only_the_users_words_have_the_role_user(fastpaca, chat):
    shop = Shop(fastpaca).will(calls("delegate"))
    shop.ask(ChatMessage(role="system", content="Rules."), FunctionMessage(name="f", content="Found."), "q1")
    assert [event["role"] for event in chat.events()] == ["system", "user", "assistant", "tool", "assistant"]
    assert [message.type for message in shop.model.inputs[0]] == ["system", "function", "human"]


def test_each_run_gives_its_metadata_to_the_conversation(fastpaca, chat):
    shop = Shop(fastpaca)
    for metadata in ({"user": "42"}, {"plan": "pro"}):
        shop.config["configurable"]["conversation_metadata"] = metadata
        shop.ask("q")
    assert chat.get()["metadata"] == {"user": "42", "plan": "pro"}


@pytest.mark.parametrize("how", ["reply", "areply", "areply-blocking", "chat.reply", "node"])
def test_a_reply_stores_each_message_once(fastpaca, async_fastpaca, chat, how):
    shop = Shop(async_fastpaca if how == "areply" else fastpaca)
    shop.will(calls("pay", "delegate", text="One moment. "), "One payment made.")
    input = {"messages": ["Pay."]}

    async def areply():
        reply = await shop.history.areply(shop.agent, input, shop.config)
        return [text async for text in reply], await reply.wait()

    def tokens():
        stream = shop.agent.stream(input, shop.config, stream_mode="messages")
        return (token.text for token, source in stream if source["langgraph_node"] == "model")

    fastpaca.put("chat")
    if how.startswith("areply"):
        texts, outcome = asyncio.run(areply())
    else:
        reply = (
            chat.reply(tokens)
            if how == "chat.reply"
            else (in_parent_graph(shop) if how == "node" else shop).reply("Pay.")
        )
        texts = list(reply)
        outcome = reply.wait()
    assert "".join(texts) == "One moment. One payment made."
    assert (outcome["status"], outcome["seqs"]) == ("completed", [5]) and len(list(chat.events())) == 5
    assert sorted(Shop(fastpaca).stored()[1:4]) == [
        "One moment.  c0:pay c1:delegate",
        "c0=paid 1",
        "c1=Internal notes.",
    ]


def test_a_reply_pauses_for_an_approval(fastpaca):
    shop = approving(fastpaca)
    assert shop.reply("Pay.").wait()["seqs"] == []
    assert "".join(shop.history.reply(shop.agent, APPROVE, shop.config)) == "Paid."
    assert shop.stored() == ["Pay.", "Paying. c0:pay", "c0=paid 1", "Paid."]


def stop_after_text(chat):
    def stop():
        for frame in chat.follow(0, replies=True):
            if frame["type"] == "chunks" and "a " in frame["chunks"]:
                break
        chat.stop()

    return ["Half a ", stop, *calls("pay", text="sentence.")]


@with_and_without_checkpointer
def test_a_stop_keeps_the_text_once_and_starts_no_tool(fastpaca, chat, saver):
    shop = Shop(fastpaca, checkpointer=saver()).will(stop_after_text(chat))
    assert shop.reply("q1").wait()["status"] == "stopped"
    shop.reply("q2").wait()
    assert shop.ran == [] and shop.stored() == ["q1", "Half a", "q2", "Done."] == [*shop.seen(), "Done."]


def test_a_resumed_run_replaces_its_stopped_text(fastpaca, chat):
    shop = Shop(fastpaca, checkpointer=InMemorySaver()).will(stop_after_text(chat))
    shop.reply("q1").wait()
    shop.history.reply(shop.agent, None, shop.config).wait()
    assert shop.seen() == ["q1"] and shop.stored() == ["q1", "Done."]


@with_and_without_checkpointer
def test_a_tool_that_outlasts_a_stop_is_stored_and_reaches_the_model(fastpaca, chat, saver):
    shop = Shop(fastpaca, checkpointer=saver()).will(calls("pay"), "Done.", "a2")
    shop.during["pay"] = lambda: Context().run(shop.reply, "q2", reply_options={"if_replying": "stop"}).wait()
    assert shop.reply("q1").wait()["status"] == "stopped"
    until(lambda: "paid 1" in whole_log(chat))
    shop.ask("q3")
    assert shop.stored() == ["q1", "c0:pay", "q2", "Done.", "c0=paid 1", "q3", "a2"] and "paid 1" in shop.seen()[-2]


def test_a_retried_model_call_replaces_its_text_in_the_reply(fastpaca, chat):
    shop = Shop(fastpaca, ModelRetryMiddleware(initial_delay=0)).will(["Lost. ", fail], stop_after_text(chat))
    shop.reply("q1").wait()
    assert shop.stored() == ["q1", "Half a"]


@with_and_without_checkpointer
@pytest.mark.parametrize("rebuilds", [False, True])
def test_a_subclass_may_change_the_response(fastpaca, monkeypatch, saver, rebuilds):
    class Shouting(FastpacaMiddleware):
        def before_model(self, state, runtime):
            return super().before_model(state, runtime)

        def wrap_model_call(self, request, handler):
            response = super().wrap_model_call(request, handler)
            response.result = [AIMessage(said.text.upper(), tool_calls=said.tool_calls) for said in response.result]
            return ModelResponse(response.result, response.structured_response) if rebuilds else response

    monkeypatch.setattr("langchain_shop.FastpacaMiddleware", Shouting)
    shop = Shop(fastpaca, checkpointer=saver())
    shop.will("Hello.").ask("Hi.")
    shop.will(calls("pay"), "Paid.").ask("Pay.")
    assert shop.stored() == ["Hi.", "HELLO.", "Pay.", "c0:pay", "c0=paid 1", "PAID."]
    assert shop.seen() == shop.stored()[:-1]


def test_the_input_of_a_rejected_reply_does_not_return_from_the_checkpointer(fastpaca, chat):
    shop = Shop(fastpaca, checkpointer=InMemorySaver())
    waits = threading.Event()
    goes_on = threading.Event()
    first = shop.will([waits.set, goes_on.wait, "Late."]).reply("Hi.")
    waits.wait()
    with pytest.raises(Refused, match="replying"):
        shop.reply("Rejected.")
    chat.stop()
    goes_on.set()
    first.wait()
    shop.reply("Next.").wait()
    assert shop.seen() == ["Hi.", "Next."]


def test_of_two_simultaneous_replies_only_one_stores_its_input(fastpaca, chat, monkeypatch):
    shop = Shop(fastpaca)
    append = Step.append

    async def overtaken(step, *arguments, **options):
        monkeypatch.undo()
        Context().run(chat.append, user("First."))
        return await append(step, *arguments, **options)

    monkeypatch.setattr(Step, "append", overtaken)
    with pytest.raises(Refused, match="moved_on"):
        shop.reply("Second.")
    assert shop.stored() == ["First."]


@with_and_without_checkpointer
@pytest.mark.parametrize("change", ["title", "edit", "redact", "rewound turn", "operator"])
def test_a_reply_continues_a_turn_that_another_process_has_changed(fastpaca, fastpaca_server, saver, change):
    shop = Shop(fastpaca, checkpointer=saver()).will("a1", "a2")
    other = fastpaca_server.conversation("chat")
    shop.reply("q1").wait()
    if change == "title":
        other.update(metadata={"title": "First"})
    elif change == "edit":
        other.edit(1, user("Edited."))
    elif change == "redact":
        other.redact(1)
    elif change == "operator":
        other.append(assistant("An operator."))
    else:
        other.append(user("Elsewhere."), assistant("There."))
        other.rewind(2)
    before = shop.stored()
    assert "".join(shop.reply("q2")) == "a2" and shop.stored() == [*before, "q2", "a2"]


def test_a_client_guesses_the_version_until_another_process_has_written(fastpaca, fastpaca_server, proxy):
    fastpaca.url = proxy.url
    shop, other = Shop(fastpaca), Shop(fastpaca_server)
    methods = []
    for asker, text in [(shop, "q1"), (shop, "q2"), (other, "q3"), (shop, "q3"), (shop, "q4")]:
        proxy.fault = lambda request: methods.append(request.split()[0]) if "/events" in request else None
        with suppress(OutageError):
            asker.will([fail] if asker is other else "Done.").ask(text)
        methods.append("|")
    turns = [turn.split() for turn in " ".join(methods).split("|")]
    assert [turns[at][0] for at in (0, 1, 3, 4)] == ["GET", "POST", "POST", "GET"]
    assert shop.stored()[::2] == ["q1", "q2", "q3", "q4"]


def test_the_stream_of_a_run_without_input_lacks_the_waiting_message(fastpaca, chat):
    shop = Shop(fastpaca, PIIMiddleware("email"))
    chat.append(user("With breakfast."))
    tokens = shop.agent.stream({"messages": []}, shop.config, stream_mode="messages")
    assert "".join(token.text for token, _ in tokens) == "Done." and shop.seen() == ["With breakfast."]


def test_replies_of_a_blocking_client_leave_the_event_loops_threads_free(fastpaca):
    fastpaca.url = fastpaca.url.replace("127.0.0.1", "localhost")
    shop = Shop(fastpaca)

    async def ask(thread):
        reply = await shop.history.areply(shop.agent, {"messages": ["Hi."]}, {"configurable": {"thread_id": thread}})
        return (await reply.wait())["status"]

    async def ask_all():
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
        return await asyncio.wait_for(asyncio.gather(*map(ask, "abcd")), 60)

    assert asyncio.run(ask_all()) == ["completed"] * 4


@with_and_without_checkpointer
def test_messages_without_ids_are_stored_once_each(fastpaca, saver):
    class State(AgentState):
        messages: Annotated[list, DeltaChannel(lambda old, writes: convert_to_messages(sum(writes, old or [])))]

    shop = Shop(fastpaca, checkpointer=saver(), state_schema=State).will([fail], "a1", [fail], calls("pay"), "a2", "a3")
    for _ in range(2):
        with pytest.raises(OutageError):
            shop.ask("Again.")
        shop.agent.invoke(None if shop.checkpointer else {"messages": ["Again."]}, shop.config)
    shop.ask("q3")
    assert shop.seen() == ["Again.", "a1", "Again.", "c0:pay", "c0=paid 1", "a2", "q3"] == shop.stored()[:-1]


def test_fifty_tools_at_once_share_one_lock(async_fastpaca, fastpaca):
    started = []
    all_started = asyncio.Event()
    locks = []

    async def wait() -> str:
        """Waits for the others."""
        started.append(None)
        if len(started) == 50:
            locks.extend((await async_fastpaca._http.json("GET", "/v1/conversations/chat/replies"))["replies"])
            all_started.set()
        await all_started.wait()
        return "done"

    model = Scripted(script=[calls(*["wait"] * 50)], inputs=[])
    agent = create_agent(model, [wait], middleware=[FastpacaMiddleware(async_fastpaca)])
    asyncio.run(agent.ainvoke({"messages": ["Wait."]}, {"configurable": {"thread_id": "chat"}}))
    assert len(locks) == 1 and len(model.inputs[-1]) == 52 and fastpaca.append("chat", user("Thanks."))


def test_a_replayed_tool_updates_the_state_again_without_running(fastpaca, chat):
    class State(AgentState):
        cart: set[str]

    def add(runtime: ToolRuntime) -> Command:
        """Adds an apple."""
        ran.append("add")
        added = ToolMessage("added", tool_call_id=runtime.tool_call_id)
        return Command(update={"cart": {"apple"}, "messages": [*runtime.state["messages"], added]})

    ran = []
    model = Scripted(script=[calls("add")], inputs=[])
    config = {"configurable": {"thread_id": "chat"}}
    options = {"middleware": [FastpacaMiddleware(fastpaca)], "state_schema": State, "checkpointer": InMemorySaver()}
    agent = create_agent(model, [add], **options)
    first = agent.invoke({"messages": ["For X1234567."]}, config)
    again = agent.invoke(None, next(each for each in agent.get_state_history(config) if each.next == ("tools",)).config)
    assert again["cart"] == {"apple"} and again["messages"][:3] == first["messages"][:3] and ran == ["add"]
    assert b"X1234567" not in base64.b64decode(list(chat.events())[2]["metadata"]["langchain"]["command"][1])


@pytest.mark.parametrize("large", ["artifact", "content"])
def test_a_result_that_is_too_large_to_store_does_not_fail_the_run(fastpaca, chat, large, caplog):
    @tool(response_format="content_and_artifact")
    def report() -> tuple[str, bytes]:
        """Sends the report."""
        return ("sent", bytes(7_000_000)) if large == "artifact" else ("sent " * 2_000_000, b"")

    model = Scripted(script=[calls("report")], inputs=[])
    config = {"configurable": {"thread_id": "chat"}}
    agent = create_agent(model, [report], middleware=[FastpacaMiddleware(fastpaca)], checkpointer=InMemorySaver())
    for text in ("Send it.", "Thanks."):
        agent.invoke({"messages": [text]}, config)
        assert ("sent" if large == "artifact" else "too large") in model.inputs[-1][2].text
    assert len(list(chat.events())) == 6 and "too large" in caplog.text


def test_a_job_that_is_delivered_again_continues_its_turn_or_is_rejected(fastpaca):
    shop = Shop(fastpaca).will(calls("pay"), [fail])
    with pytest.raises(OutageError):
        shop.ask(HumanMessage("Pay.", id="job-1"))
    shop.ask(HumanMessage("Pay.", id="job-1"))
    with pytest.raises(Refused, match="moved_on"):
        shop.will(calls("pay")).ask(HumanMessage("Pay.", id="job-1"))
    with pytest.raises(Refused, match="moved_on"):
        shop.reply(HumanMessage("Pay.", id="job-1"))
    assert shop.stored() == ["Pay.", "c0:pay", "c0=paid 1", "Done."] and shop.ran == ["pay"]


def test_retries_against_the_lock_of_a_dead_worker_reach_the_model_once(fastpaca, chat):
    shop = Shop(fastpaca, checkpointer=InMemorySaver())
    shop.ask("q1")
    asyncio.run(fastpaca._http.json("PUT", "/v1/conversations/chat/replies/dead", {"format": "text"}))
    for _ in range(3):
        with pytest.raises(Refused, match="free within 30 seconds") as rejection:
            shop.ask("q2")
    chat.stop()
    shop.ask("q2")
    shop.ask("q3")
    assert shop.seen() == ["q1", "Done.", "q2", "Done.", "q3"] and rejection.value.retry_after == 30


def test_what_earlier_middleware_adds_to_a_request_reaches_the_model_and_is_not_stored(fastpaca):
    @wrap_model_call
    def add(request, handler):
        return handler(request.override(messages=[HumanMessage("Example."), *request.messages, HumanMessage("Hint.")]))

    shop = Shop(fastpaca)
    shop.agent = create_agent(shop.model, middleware=[add, shop.history])
    for text in ("q1", "q2"):
        shop.ask(text)
    assert shop.seen() == ["Example.", "q1", "Done.", "q2", "Hint."] and len(shop.stored()) == 4


def test_what_earlier_middleware_changes_or_leaves_out_is_so_for_the_model_only(fastpaca):
    @wrap_model_call
    def change(request, handler):
        *old, new = request.messages
        shouted = new.model_copy(update={"content": new.text.upper()})
        return handler(request.override(messages=[*old[2:], HumanMessage("Hint."), shouted]))

    shop = Shop(fastpaca)
    shop.agent = create_agent(shop.model, middleware=[change, shop.history], checkpointer=InMemorySaver())
    for text in ("q1", "q2", "q3"):
        shop.ask(text)
    assert shop.seen() == ["q2", "Done.", "Hint.", "Q3"] and shop.stored()[::2] == ["q1", "q2", "q3"]


@pytest.mark.parametrize("checkpointer", [None, InMemorySaver()])
def test_what_later_middleware_appends_in_place_joins_the_state_and_the_log(fastpaca, checkpointer):
    @wrap_model_call
    def remind(request, handler):
        request.messages.append(HumanMessage("Hint."))
        return handler(request)

    shop = Shop(fastpaca)
    shop.agent = create_agent(shop.model, middleware=[shop.history, remind], checkpointer=checkpointer)
    for text in ("q1", "q2"):
        state = shop.ask(text)
    assert shop.stored() == [*shop.seen(), "Done."] == ["q1", "Hint.", "Done.", "q2", "Hint.", "Done."]
    assert [message.text for message in state[-3:]] == ["q2", "Hint.", "Done."]


def test_the_model_learns_of_its_invalid_call_and_the_result_is_stored_once(fastpaca):
    broken = [AIMessage("", invalid_tool_calls=[{"id": "c", "name": "look", "args": "{", "error": None}])]

    @wrap_model_call
    def stutter(request, handler):
        return broken.pop() if broken else handler(request)

    shop = Shop(fastpaca)
    shop.agent = create_agent(shop.model, middleware=[shop.history, stutter], checkpointer=InMemorySaver())
    for text in ("q1", "q2", "q3"):
        shop.ask(text)
    if "malformed" in inspect.getsource(inspect.getmodule(create_agent)):
        assert str(shop.seen()).count("malformed") == str(shop.stored()).count("malformed") == 1
    else:
        # An older LangChain gives an invalid call no result.
        assert shop.stored() == ["q1", "", "q2", "Done.", "q3", "Done."]


@pytest.mark.parametrize("others", [{"others": {"user": "ana"}}, {"others": None}, {}], ids=["on", "off", "omitted"])
def test_only_a_run_with_others_offers_the_model_its_tool(fastpaca, caplog, others):
    @wrap_model_call
    def note_tools(request, handler):
        offered.extend(request.tools)
        return handler(request)

    offered = []
    history = FastpacaMiddleware(fastpaca)
    agent = create_agent(
        Scripted(script=[], inputs=[]), [history.recall_others_tool()], middleware=[history, note_tools]
    )
    agent.invoke({"messages": ["Hi."]}, {"configurable": {"thread_id": "chat", "owned_by": {"user": "ana"}, **others}})
    assert bool(offered) == bool(others.get("others")) and ("others=None" in caplog.text) == (not others)


def test_the_ready_made_tool_warns_in_a_graph_that_cannot_expand_its_result(fastpaca, caplog):
    for id in ("trip", "chat"):
        fastpaca.conversation(id, others={"user": "ana"}).append(user("My passport expires in May."))
    tools = ToolNode([FastpacaMiddleware(fastpaca).recall_others_tool()])
    graph = StateGraph(MessagesState).add_node("tools", tools).add_edge(START, "tools").compile()
    call = AIMessage("", tool_calls=[{"id": "c", "name": "recall_other_chats", "args": {"query": "passport"}}])
    graph.invoke({"messages": [call]}, {"configurable": {"thread_id": "chat", "others": {"user": "ana"}}})
    assert "cannot read the excerpts" in caplog.text


@pytest.mark.parametrize("streams", [False, True])
def test_each_run_checks_the_owner_once(fastpaca, proxy, streams):
    shop = Shop(fastpaca)
    shop.config["configurable"]["owned_by"] = {"user": "ana"}
    fastpaca.url = proxy.url
    shop.ask("q1")
    for _ in range(2):
        requests = []
        proxy.fault = requests.append
        shop.will(calls("pay"))
        shop.reply("Pay.").wait() if streams else shop.ask("Pay.")
        assert [at for at, line in enumerate(requests) if line.split()[:2] == ["GET", "/v1/conversations/chat"]] == [0]


def test_a_rejected_cache_breakpoint_is_left_out_from_then_on(fastpaca):
    class RejectedError(Exception):
        status_code = 400

    class Claude(Scripted):
        model: str = "claude-sonnet-5-5"
        model_kwargs: dict = Field(default_factory=dict)
        _llm_type = property(lambda self: "anthropic-chat")

        def pieces(self, messages):
            marks.append("cache_control" in self.model_kwargs)
            if marks[-1]:
                raise RejectedError("The field cache_control is not known here.")
            return super().pieces(messages)

    marks = []
    agent = create_agent(
        Claude(script=[], inputs=[]), middleware=[FastpacaMiddleware(fastpaca, context_tokens=100_000)]
    )
    for _ in range(4):
        marks.clear()
        agent.invoke({"messages": ["Hello."]}, {"configurable": {"thread_id": "chat"}})
    # The turns before it were probes.
    assert marks == [False]
