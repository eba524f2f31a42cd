"""What the adapters do with a tool's result that outlasts its turn. `tests/strict` plays seeded chats of this kind."""

import asyncio
import itertools
import json
import logging
from contextlib import suppress

import pytest
from agents_under_test import LangChain, OpenAIAgents, PydanticAI
from fastpaca import ATTEMPTS_MAX, Refused
from support import user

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

    with pytest.raises(Refused, match=r"no longer has the tool call|cleared or erased"):
        agent_of(kind, fastpaca, monkeypatch, replace_turn).ask("Book.", pages=1)
    assert [event["role"] for event in transcript(chat)] == ["user", "assistant"]


@with_each_adapter
def test_a_result_is_not_stored_if_its_call_was_removed_despite_the_lock(fastpaca, chat, monkeypatch, kind):
    with pytest.raises(Refused, match="no longer has the tool call"):
        agent_of(kind, fastpaca, monkeypatch, lambda: chat.remove(2)).ask("Book.", pages=1)
    assert "Booked." not in json.dumps(list(chat.events()))


@with_each_adapter
@pytest.mark.parametrize("last_change", ["note", "rewind", "clear"])
def test_a_result_stays_conditional_in_a_busy_chat(fastpaca, fastpaca_server, proxy, monkeypatch, kind, last_change):
    def overtake(request):
        if not request.startswith("POST") or not request.endswith("/events"):
            return
        count = next(counts)
        if count < ATTEMPTS_MAX or (count == ATTEMPTS_MAX and last_change == "note"):
            chat.update(metadata={"count": count})
        elif count == ATTEMPTS_MAX:
            chat.clear() if last_change == "clear" else chat.rewind(0, if_replying="stop")

    def get_busy():
        chat.stop()
        proxy.fault = overtake

    counts = itertools.count()
    chat = fastpaca_server.conversation("chat")
    fastpaca.url = proxy.url
    with suppress(Refused):
        agent_of(kind, fastpaca, monkeypatch, get_busy).ask("Book.", pages=1)
    assert next(counts) > ATTEMPTS_MAX
    assert ("Booked." in json.dumps(list(chat.events()))) == (last_change == "note")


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
