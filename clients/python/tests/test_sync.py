"""Syncing a list that the application holds, and settings that have no effect."""

import json
import logging

import pytest
from fastpaca import Refused
from pydantic import BaseModel
from support import LAST_N, assistant, once, user


def texts(chat):
    return [event["parts"][0].get("text") for event in chat.events(include_taken_back=False)]


def with_id(id, text):
    return {"id": id, "role": "user", "parts": [{"type": "text", "text": text}]}


def test_a_growing_list_is_stored_once_and_its_instructions_reach_the_model(fp):
    chat = fp.conversation("chat", "anthropic", policy=LAST_N)
    history = [{"role": "system"}]
    for day in ("Monday", "Tuesday"):
        history[0]["content"] = f"It is {day}."
        history.append(user("Again?"))
        chat.sync(history)
        assert chat.request() == {"system": f"It is {day}.", "messages": history[1:]}
        history.append(assistant("Yes."))
    with pytest.raises(Refused, match="409 moved_on"):
        chat.sync(history[:2])
    assert chat.sync(history[:2], rewind=True)["rewound"] == {"from_seq": 2, "to_seq": 3}


def test_only_new_messages_are_sent_so_a_chat_may_outgrow_a_request(fastpaca, monkeypatch):
    sent = []
    write = fastpaca._inner._write
    monkeypatch.setattr(fastpaca._inner, "_write", lambda *args: sent.append(args[2]["messages"]) or write(*args))
    chat = fastpaca.conversation("chat", "openai-chat")
    history = [user("a"), assistant("b")]
    first = chat.sync(history[:1])
    chat.sync(history)
    fastpaca.conversation("chat", "openai-chat").sync(history, json.loads(json.dumps(first["base"])))
    fastpaca.conversation("chat", "openai-chat").sync(history, base_version=first["version"], base_count=1)
    assert sent == [history[:1], history[1:], history[1:], history[1:]]
    assert texts(chat) == ["a", "b"]


def test_a_base_of_another_history_makes_it_send_the_whole_list(fastpaca):
    history = [user("Write"), assistant("Part 1"), user("continue")]
    base = fastpaca.conversation("lost", "openai-chat").sync(history[:2])["base"]
    # As after a restore: this log is at the same version, but lacks the reply.
    chat = fastpaca.conversation("restored", "openai-chat")
    chat.append(history[0])
    chat.update(metadata={"title": "Story"})
    with pytest.raises(Refused, match="without a base"):
        chat.sync(history, base, rewind=True)
    assert chat.sync(history, base)["appended"] == [2, 3]


def test_with_a_base_nothing_returns_and_what_others_appended_stays(fastpaca):
    chat = fastpaca.conversation("chat", "ai-sdk")
    history = [with_id("1", "secret")]
    base = chat.sync(history)["base"]
    chat.erase()
    fastpaca.put("chat")
    # An edit sends more than the new messages, so the erased one is among them.
    history = [with_id("0", "earlier"), *history, with_id("2", "b")]
    synced = chat.sync(history, base, rewind=True)
    assert (synced["skipped"], texts(chat)) == ([0, 1], ["b"])
    chat.append(with_id("x", "operator"))
    history += [with_id("3", "c"), with_id("4", "d")]
    synced = chat.sync(history, synced["base"])
    assert synced["unseen"] == 1
    synced = chat.sync([*history[:-1], with_id("4", "edited")], synced["base"], rewind=True)
    assert texts(chat) == ["b", "operator", "c", "edited"]
    chat.sync([*history[:2], with_id("2", "anew")], synced["base"], rewind=True)
    assert texts(chat) == ["anew"]


def test_a_sync_whose_response_is_lost_happens_once(proxied, proxy):
    chat = proxied.conversation("chat", "openai-chat")
    chat.append(user("a"), assistant("b"))
    proxy.fault = once("/sync", 0)
    assert chat.sync([user("a"), assistant("c")], rewind=True)["appended"] == [3]
    assert texts(chat) == ["a", "c"]


def test_messages_of_another_format_are_translated(fastpaca):
    call = {"type": "tool_use", "id": "c", "name": "stock", "input": {}}
    result = {"type": "tool_result", "tool_use_id": "c", "content": "7"}
    fastpaca.conversation("chat", "anthropic").append(user("a"), assistant([call]), user([result]))
    messages = fastpaca.conversation("chat", "openai-chat").messages()
    assert messages[1]["tool_calls"][0]["function"]["name"] == "stock"
    assert messages[2] == {"role": "tool", "tool_call_id": "c", "content": "7"}


def test_settings_that_have_no_effect_are_reported_once(fastpaca, caplog):
    caplog.set_level(logging.WARNING, "fastpaca")
    fastpaca.put("chat", token_budget=100, policy={"strategy": "budget"}, metadata={"title": "Renamed"})
    same = {"token_budget": 100, "policy": {"strategy": "budget"}, "metadata": {"title": "New chat"}}
    for settings in (same, same | {"token_budget": 200}, same | {"token_budget": 200}):
        fastpaca.conversation("chat", **settings).append(user("a"))
    fastpaca.close()
    assert ["another token_budget than" in message for message in caplog.messages] == [True]


def test_a_chat_with_the_servers_default_policy_is_reported(fastpaca, caplog):
    caplog.set_level(logging.WARNING, "fastpaca")
    fastpaca.conversation("right").update(metadata={"title": "New chat"}, create=True)
    fastpaca.put("wrong")
    for id in ("right", "wrong"):
        fastpaca.conversation(id, context_tokens=8_000).append(user("a"))
    assert ["'wrong' exists with another policy" in message for message in caplog.messages] == [True]


def test_defaults_of_own_models_and_broken_characters_are_stored(fastpaca):
    class Rating(BaseModel):
        source: str = "web"

    chat = fastpaca.conversation("chat")
    chat.note("rating", Rating())
    chat.append(user("\ud83d \U0001f600 \\ud83d \udcff"))
    assert next(chat.events())["parts"][0]["data"] == {"source": "web"}
    assert texts(chat)[1] == "\ufffd \U0001f600 \\ud83d \ufffd"


@pytest.mark.parametrize(("erases", "kept"), [(False, ["a"]), (True, [])])
def test_removed_messages_do_not_return_with_a_later_edit(fastpaca, erases, kept):
    chat = fastpaca.conversation("chat", "openai-chat")
    history = [user("a"), assistant("secret"), user("b")]
    base = chat.sync(history)["base"]
    if erases:
        chat.erase()
        fastpaca.put("chat")
    else:
        chat.rewind(1)
    history += [user("c"), assistant("d")]
    base = chat.sync(history, base)["base"]
    chat.sync([*history[:-1], assistant("edited")], base, rewind=True)
    assert texts(chat) == [*kept, "c", "edited"]
