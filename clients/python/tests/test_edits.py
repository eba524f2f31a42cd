import uuid

import pytest
from support import LAST_N, assistant, user


def test_an_edit_keeps_the_later_messages_and_a_removal_takes_the_result_along(fp):
    call = {"type": "tool_use", "id": "c", "name": "stock", "input": {}}
    result = user([{"type": "tool_result", "tool_use_id": "c", "content": "41"}])
    chat = fp.conversation("chat", "anthropic", policy=LAST_N)
    chat.append(user("Is A-91 in stock?"), assistant([call]) | {"id": "m"}, result, user("And B-7?"))
    assert chat.edit(1, user("Is A-19 in stock?"))["seq"] == 5
    assert chat.request()["messages"] == [user("Is A-19 in stock?"), assistant([call]), result, user("And B-7?")]
    chat.remove("m")
    assert chat.messages() == [user("Is A-19 in stock?"), user("And B-7?")]


def test_a_guest_continues_a_shared_chat_and_is_listed_first_by_creation(fp):
    owner = fp.conversation("owner", "anthropic", metadata={"user": "owner"})
    owner.append(user("I earn 91000."), assistant("Name a figure."))
    owner.edit(1, user("How do I ask for a raise?"))
    shared = owner.fingerprint()
    guest = fp.conversation(f"guest-{uuid.uuid4()}", "anthropic", metadata={"user": "guest"})
    assert guest.continue_shared("owner", **shared)["metadata"] == {"user": "guest"}
    owner.append(user("Later."))
    assert [event["parts"][0]["text"] for event in guest.events()] == ["How do I ask for a raise?", "Name a figure."]
    assert [found["id"] for found in fp.conversations(order="created")] == [guest.id, "owner"]


def test_an_id_of_digits_is_not_taken_for_a_seq(fp):
    chat = fp.conversation("chat", "openai-chat")
    chat.append(user("First."), user("Second.") | {"id": "1"})
    chat.patch_event("1", {"rating": 5})
    assert [event["metadata"].get("rating") for event in chat.events()] == [None, 5]
    chat.redact("1")
    assert chat.messages() == [user("First.")]


def test_an_append_rejects_the_removed_option_replace(fastpaca):
    with pytest.raises(TypeError, match="`replace` was removed"):
        fastpaca.conversation("chat", "openai-chat").append({"role": "user", "content": "Hi."}, replace=True)
    assert list(fastpaca.conversations()) == []
