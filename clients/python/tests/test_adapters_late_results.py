"""What the adapters do with a tool's result that outlasts its turn. `tests/strict` plays seeded chats of this kind."""

import asyncio
import itertools
import json
import logging
import threading
import time
from contextlib import nullcontext, suppress

import pydantic_ai
import pytest
from agents import Agent, Runner, function_tool
from agents.testing import ScriptedModel, assistant_message, function_call
from agents_under_test import LangChain, OpenAIAgents, PydanticAI
from fastpaca import ATTEMPTS_MAX, Refused
from fastpaca.langchain import FastpacaMiddleware
from fastpaca.openai_agents import FastpacaSession
from fastpaca.pydantic_ai import FastpacaHistory
from langchain_core.messages import AIMessage, HumanMessage, ToolMessage
from langchain_shop import Scripted, calls
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from pydantic_ai.models.function import DeltaToolCall, FunctionModel
from support import until, user

with_each_adapter = pytest.mark.parametrize("kind", [LangChain, OpenAIAgents, PydanticAI])


@pytest.fixture
def chat(fastpaca):
    return fastpaca.conversation("chat")


def agent_of(kind, fastpaca, monkeypatch, during_tool=lambda: None):
    def look_up(page: int, words: int) -> str:
        """Returns a page."""
        during_tool()
        return "Booked."

    monkeypatch.setattr("agents_under_test.look_up", look_up)
    agent = kind(fastpaca, context_tokens=9_000)
    if kind is OpenAIAgents:
        agent.run = lambda prompt: asyncio.run(agent.session.run(agent.agent, prompt))
    return agent


def transcript(chat):
    return list(chat.events(include_taken_back=False))


def anew(event):
    """The same message as another event, as when a model repeats a response."""
    return {name: value for name, value in event.items() if name != "id"}


@with_each_adapter
@pytest.mark.parametrize("removal", ["rewind", "erase"])
def test_a_result_is_not_stored_for_another_call_with_the_same_id(fastpaca, chat, monkeypatch, kind, removal):
    def replace_turn():
        question, call = transcript(chat)
        if removal == "erase":
            chat.erase()
            fastpaca.put("chat")
            chat.append([question, call])
        else:
            chat.rewind(0, if_replying="stop")
            chat.append([anew(question), anew(call)])

    with pytest.raises(Refused, match=r"no longer has the tool call|409 erased"):
        agent_of(kind, fastpaca, monkeypatch, replace_turn).ask("Book.", pages=1)
    assert [event["role"] for event in transcript(chat)] == ["user", "assistant"]


@with_each_adapter
def test_a_result_is_not_stored_if_its_call_was_removed_despite_the_lock(fastpaca, chat, monkeypatch, kind):
    with pytest.raises(Refused, match="no longer has the tool call"):
        agent_of(kind, fastpaca, monkeypatch, lambda: chat.remove(2)).ask("Book.", pages=1)
    assert "Booked." not in json.dumps(list(chat.events()))


@with_each_adapter
@pytest.mark.parametrize("last_change", ["message", "rewind", "clear"])
def test_a_busy_chat_gets_a_result_unless_its_call_is_gone(
    fastpaca, fastpaca_server, proxy, monkeypatch, kind, last_change
):
    def overtake(request):
        if not request.startswith("POST") or "/events" not in request:
            return
        attempt = next(attempts)
        if last_change == "rewind" and attempt == ATTEMPTS_MAX:
            chat.rewind(0, if_replying="stop")
        elif last_change == "clear" and attempt > ATTEMPTS_MAX:
            chat.clear()
        else:
            chat.append(user(f"Message {attempt}"), if_replying="proceed")

    def get_busy():
        chat.stop()
        proxy.fault = overtake

    attempts = itertools.count(1)
    chat = fastpaca_server.conversation("chat")
    fastpaca.url = proxy.url
    with suppress(Refused):
        agent_of(kind, fastpaca, monkeypatch, get_busy).ask("Book.", pages=1)
    assert next(attempts) > ATTEMPTS_MAX
    assert ("Booked." in json.dumps(list(chat.events()))) == (last_change == "message")


def test_the_agents_sdk_checks_each_call_of_a_response(fastpaca, chat):
    def first() -> str:
        until(has_started.is_set)
        chat.rewind(2, if_replying="stop")
        return "Kept."

    def second() -> str:
        has_started.set()
        until(lambda: "Kept." in json.dumps(transcript(chat)))
        return "Orphaned."

    has_started = threading.Event()
    model = ScriptedModel([[function_call(name, {}, call_id=name) for name in ("first", "second")]])
    agent = Agent("shop", model=model, tools=[function_tool(first), function_tool(second)])
    with pytest.raises(Refused):
        asyncio.run(FastpacaSession("chat", fastpaca).run(agent, "Book."))
    assert [event["parts"][0].get("output") for event in transcript(chat)] == [None, None, "Kept."]


def unwrapped_graph(fastpaca, tool):
    """A graph whose results are stored only by its next model call."""
    history = FastpacaMiddleware(fastpaca)
    model = Scripted(script=[calls(tool.__name__)], inputs=[])
    builder = StateGraph(MessagesState).add_node(ToolNode([tool]))
    builder.add_node("model", lambda state: {"messages": [history.invoke(model, state["messages"])]})
    builder.add_edge(START, "model").add_edge("tools", "model").add_conditional_edges("model", tools_condition)
    graph = builder.compile(InMemorySaver())
    return lambda text: graph.invoke({"messages": [text]}, {"configurable": {"thread_id": "chat"}})


def approving_runner(fastpaca, tool):
    """Calls the Agents SDK's `Runner` directly, which does not use the session before an approved tool runs."""

    async def ask(text):
        result = await Runner.run(agent, text, session=session)
        for approval in result.interruptions:
            (state := result.to_state()).approve(approval)
            await Runner.run(agent, state, session=session)

    session = FastpacaSession("chat", fastpaca)
    model = ScriptedModel([[function_call(tool.__name__, {}, call_id="c0")], *[[assistant_message("Done.")]] * 2])
    agent = Agent("shop", model=model, tools=[function_tool(tool, needs_approval=True)])
    return lambda text: asyncio.run(ask(text))


@pytest.mark.parametrize("application", [unwrapped_graph, approving_runner])
@pytest.mark.parametrize("moment", ["tool", "write"])
@pytest.mark.parametrize("change", ["title", "rewind", "remove", "clear"])
def test_a_result_that_no_tool_hook_stores_needs_its_call(
    fastpaca, fastpaca_server, proxy, application, moment, change
):
    def book() -> str:
        """Books."""
        if moment == "tool":
            changes.pop(change)()
        else:
            proxy.fault = before_write
        return "Booked."

    def before_write(request):
        if request.startswith("POST") and ("/sync" in request or "/events" in request) and change in changes:
            changes.pop(change)()

    chat = fastpaca_server.conversation("chat")
    changes = {
        "title": lambda: chat.update(metadata={"title": "A trip"}),
        "rewind": lambda: chat.rewind(1),
        "remove": lambda: chat.remove(2),
        "clear": chat.clear,
    }
    fastpaca.url = proxy.url
    ask = application(fastpaca, book)
    with nullcontext() if change == "title" else pytest.raises(Refused, match=r"moved_on|erased"):
        ask("Book.")
    ask("And now?")
    assert ("Booked." in json.dumps(list(chat.events()))) == (change == "title")
    assert "Done." in json.dumps(transcript(chat)[-1])


@with_each_adapter
def test_a_newer_call_with_the_same_id_does_not_receive_a_late_result(fastpaca, chat, monkeypatch, caplog, kind):
    def next_turn():
        chat.append([user("Again."), anew(transcript(chat)[-1])], if_replying="stop")

    with caplog.at_level(logging.WARNING), pytest.raises(Refused, match="same ID"):
        agent_of(kind, fastpaca, monkeypatch, next_turn).ask("Book.", pages=1)
    assert "Booked." not in json.dumps(transcript(chat)) and "same ID" in caplog.text


@with_each_adapter
def test_a_result_is_stored_if_its_call_was_copied_by_an_edit(fastpaca, chat, monkeypatch, kind):
    agent = agent_of(kind, fastpaca, monkeypatch, lambda: chat.edit(1, user("Book now."), if_replying="stop"))
    with suppress(Refused):
        agent.ask("Book.", pages=1)
    assert "Booked." in json.dumps(transcript(chat)[2])


@with_each_adapter
@pytest.mark.parametrize(
    "order",
    [
        "question call result result reply",
        "question call result question result reply",
        "question call question result reply",
        "question result reply",
    ],
)
def test_each_result_follows_its_call_whatever_is_in_the_log(fastpaca, chat, monkeypatch, kind, order):
    agent = agent_of(kind, fastpaca, monkeypatch)
    agent.ask("Book.", pages=1)
    events = dict(zip(["question", "call", "result", "reply"], transcript(chat), strict=True))
    chat.append([anew(events[name]) for name in order.split()], rewind_to=0)
    agent.ask("And now?")
    roles = [role for role, _ in agent.inputs[-1]]
    assert roles.count("result") == roles.count("call") == order.count("call")
    assert "call" not in roles or roles[roles.index("call") + 1] == "result"
    assert str(agent.inputs[-1]).count("Booked.") == (order.count("result") if "call" in order else 0)


COMPUTER_CALL = {"type": "computer_call", "call_id": "c0", "action": {"type": "screenshot"}}
WAIT = {"type": "text", "text": "Wait."}


def texts_sent_by_langchain(fastpaca, response, *later):
    """Returns what the model receives if a result for the call `c0` follows this response."""
    messages = [HumanMessage("Look."), response, ToolMessage("A screen.", tool_call_id="c0"), *later]
    history = FastpacaMiddleware(fastpaca)
    model = Scripted(script=[], inputs=[])
    builder = StateGraph(MessagesState)
    builder.add_node("model", lambda state: {"messages": [history.invoke(model, state["messages"])]})
    graph = builder.add_edge(START, "model").compile(InMemorySaver())
    graph.invoke({"messages": messages}, {"configurable": {"thread_id": "chat"}})
    return [message.text for message in model.inputs[-1]]


@pytest.mark.parametrize(
    "fields",
    [
        {"content": [WAIT, COMPUTER_CALL]},
        {"content": [WAIT, {"type": "non_standard", "value": COMPUTER_CALL}]},
        {"content": [WAIT], "additional_kwargs": {"tool_outputs": [COMPUTER_CALL]}},
    ],
    ids=["responses/v1", "v1", "v0"],
)
def test_langchain_sends_the_result_of_a_call_that_is_only_a_content_block(fastpaca, fields):
    assert texts_sent_by_langchain(fastpaca, AIMessage(**fields)) == ["Look.", "Wait.", "A screen."]


def test_langchain_does_not_take_a_quoted_id_for_a_call(fastpaca):
    sent = texts_sent_by_langchain(fastpaca, AIMessage("I see 'c0'."), HumanMessage("And now?"))
    assert sent == ["Look.", "I see 'c0'.", "And now?"]


def test_pydantic_ai_stores_a_blocking_result_although_a_cancelled_tool_has_raised(fastpaca, chat):
    def book() -> str:
        started.append("book")
        cancelled.wait(60)
        # Give the other tool's error time to end the run.
        time.sleep(0.2)
        return "Booked."

    async def pay() -> None:
        started.append("pay")
        try:
            await asyncio.sleep(60)
        finally:
            cancelled.set()
            raise ConnectionError

    async def respond(messages, info):
        yield {at: DeltaToolCall(name, "{}", tool_call_id=name) for at, name in enumerate(["book", "pay"])}

    started, cancelled = [], threading.Event()
    history = FastpacaHistory(fastpaca)
    agent = pydantic_ai.Agent(FunctionModel(stream_function=respond), tools=[book, pay], capabilities=[history])
    reply = history.reply_sync(agent, "Book.", conversation_id="chat")
    until(lambda: len(started) == 2)
    reply.stop()
    until(lambda: "Booked." in json.dumps(transcript(chat)))
