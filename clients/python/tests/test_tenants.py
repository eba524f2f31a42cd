"""No user reaches another's conversation, whether through a missing value or through the same ID."""

import asyncio
import uuid

import httpx2
import pytest
from fastpaca import Refused
from support import assistant, user

ANA = {"user": "ana"}


def code_of(call):
    with pytest.raises(Refused) as rejection:
        call()
    return rejection.value.code


def test_a_missing_id_is_rejected_before_anything_is_sent(fp):
    for id in (None, False, float("nan"), uuid.uuid4, asyncio.Future(loop=asyncio.new_event_loop())):
        for call in (fp.conversation, fp.get, fp.erase, lambda id: fp.append(id, user("Hello"))):
            with pytest.raises(TypeError, match="conversation ID"):
                call(id)
    assert code_of(lambda: fp.get("")) == "invalid_id"
    assert list(fp.conversations()) == []


def test_numbers_and_uuids_are_ids(fp):
    for id, copy in ((42, 43), (uuid.uuid4(), uuid.uuid4()), ("None", 0)):
        chat = fp.conversation(id, "openai-chat", metadata={"of": id})
        chat.append(user("Hello"), assistant("Hi"))
        chat.remove(2)
        assert chat.fork(copy).messages() == fp.conversation(str(id), "openai-chat").messages() == [user("Hello")]
        assert {found["id"] for found in fp.conversations(metadata={"of": id})} == {str(id), str(copy)}


def test_a_share_token_needs_its_version_and_warns_of_an_empty_fingerprint(fastpaca, caplog):
    chat = fastpaca.conversation("chat")
    chat.token("ana")
    chat.token("ana", at_version=0, fingerprint="f")
    assert caplog.messages == []
    for empty in (None, ""):
        with pytest.raises(ValueError, match="at_version"):
            chat.token("ana", at_version=empty, fingerprint="f")
    chat.token("ana", at_version=0, fingerprint="")
    assert "`fingerprint`" in caplog.text


@pytest.mark.parametrize("name", ["owner", "ownedBy"])
def test_a_misspelt_owner_is_rejected(fp, name):
    for call in (
        lambda **options: fp.conversation("chat", **options),
        lambda **options: list(fp.conversations(**options)),
        lambda **options: next(fp.watch_conversations(**options)),
        lambda **options: fp.search("code", **options),
        fp.conversation_page,
    ):
        with pytest.raises(TypeError, match=f"unknown option `{name}`"):
            call(**{name: ANA})


def test_a_listing_shows_only_the_owners_chats(fp):
    owners = {"ana": ANA, "number": {"user": 42}, "text": {"user": "42"}, "team": {"user": ["ana", "ben"]}}
    for id, owner in owners.items():
        fp.conversation(id, owned_by=owner).append(user("Code"))
    for id, owner in owners.items():
        assert [chat["id"] for chat in fp.conversations(owned_by=owner)] == [id]
        watched = next(fp.watch_conversations(owned_by=owner))
        for page in (fp.search("code", owned_by=owner), fp.conversation_page(owned_by=owner), watched):
            assert [chat["id"] for chat in page["conversations"]] == [id]
    assert list(fp.conversations(owned_by=ANA, metadata={"user": "ben"})) == []
    for empty in (None, {}, {"user": None}):
        with pytest.raises(ValueError, match="owned_by"):
            fp.conversation_page(owned_by=empty)


def test_only_the_owner_reaches_a_conversation(fp):
    own = fp.conversation("general", "openai-chat", owned_by=ANA, metadata={"title": "Lockers"})
    assert own.messages() == [] and list(fp.conversations()) == []
    own.append(user("Code 5150"))
    before = own.get()
    assert before["metadata"] == {"title": "Lockers", **ANA}

    other = fp.conversation("general", "openai-chat", owned_by={"user": "ben"})
    mine = fp.conversation("mine", "openai-chat", owned_by={"user": "ben"})
    mine.append(user("Hello"))
    calls = [
        lambda: other.append(user("Hello"), metadata={"user": "ben"}),
        lambda: other.sync([user("Hello")], rewind=True),
        lambda: other.update(metadata={"user": "ben"}),
        lambda: other.update(token_budget=5),
        lambda: other.recall({"query": "code"}),
        lambda: other.reply(iter(["Hi"]), format="text"),
        lambda: other.fork("copy", 1),
        lambda: other.continue_shared("mine", **mine.fingerprint()),
        lambda: mine.fork("general"),
        lambda: next(other.follow(0)),
        other.messages,
        other.request,
        other.erase,
    ]
    assert [code_of(call) for call in calls] == ["not_owner"] * len(calls)
    assert own.get() == before
    assert own.fork("copy").get()["metadata"] == before["metadata"]


def test_an_owner_is_compared_whole_and_never_empty(fastpaca):
    fastpaca.put("group", metadata={"members": ["ana", "ben"], "id": 1})
    for owner in ({"members": "ana"}, {"members": ["ana"]}, {"id": "1"}, {"id": True}, ANA):
        assert code_of(fastpaca.conversation("group", owned_by=owner).get) == "not_owner"
    assert code_of(lambda: fastpaca.conversation("group", owned_by=ANA).token("ana")) == "not_owner"
    assert fastpaca.conversation("group", owned_by={"members": ("ana", "ben")}).token("ana")
    for owner in (None, {}, "ana", {"user": None}, {"user": ""}, {"user": []}, {"user": [None]}):
        with pytest.raises(ValueError, match="owned_by"):
            fastpaca.conversation("group", owned_by=owner)


def test_of_two_first_writers_only_one_becomes_the_owner(proxied, proxy, fastpaca_server):
    def come_first(request):
        if request.startswith("POST"):
            fastpaca_server.create("contested", metadata={"user": "ben"})

    proxy.fault = come_first
    assert code_of(lambda: proxied.conversation("contested", owned_by=ANA).append(user("Hello"))) == "not_owner"
    assert fastpaca_server.get("contested")["last_seq"] == 0


@pytest.mark.parametrize("is_replying", [False, True])
def test_the_owners_other_writer_may_store_the_first_message(proxied, proxy, fastpaca_server, is_replying):
    id = str(uuid.uuid4())

    def come_first(request):
        if request.startswith("POST"):
            proxy.fault = lambda request: None
            fastpaca_server.conversation(id, owned_by=ANA).append(user("First"))
            if is_replying:
                url = f"{fastpaca_server.url}/v1/conversations/{id}/replies/r"
                headers = {"authorization": f"Bearer {fastpaca_server.key}"}
                httpx2.put(url, json={"format": "text"}, headers=headers).raise_for_status()

    proxy.fault = come_first
    proxied.conversation(id, owned_by=ANA).append(user("Second"), if_replying="proceed")
    assert fastpaca_server.get(id)["last_seq"] == 2


def test_an_owners_late_write_does_not_bring_back_an_erased_conversation(fastpaca):
    chat = fastpaca.conversation("chat", owned_by=ANA)
    chat.append(user("Hello"))
    chat.erase()
    assert code_of(lambda: chat.append(user("Late"))) == "erased"
    fastpaca.put("chat", metadata={"user": "ben"})
    assert code_of(chat.messages) == "not_owner"
