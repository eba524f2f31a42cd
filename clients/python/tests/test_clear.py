"""Clearing a chat, and the writes that were under way meanwhile."""

import threading
from contextlib import suppress

import pytest
from fastpaca import Refused
from support import assistant, at_request, once, user

ANA = {"user": "ana"}
BEN = {"user": "ben"}


def response(text):
    return {"choices": [{"message": assistant(text)}]}


def test_a_cleared_chat_is_empty_and_has_the_settings_of_the_handle(fp):
    chat = fp.conversation("chat", "openai-chat", context_tokens=50_000, owned_by=ANA)
    chat.clear()
    chat.sync([user("Hello"), assistant("Secret")])
    chat.update(metadata={"title": "Secret"}, token_budget=100)
    fork = chat.fork("fork")
    for _ in range(2):
        new = chat.clear()
        assert (new["last_seq"], new["metadata"], new["token_budget"]) == (0, ANA, 50_000)
        assert new["policy"]["strategy"] == "auto"
    chat.sync([user("Hello")])
    assert chat.request()["messages"] == [user("Hello")] and len(fork.messages()) == 2


@pytest.mark.parametrize("expiry", [{"expires_in_seconds": 3_600}, {"expires_at": "2099-01-01T00:00:00.000Z"}])
def test_a_clear_keeps_the_expiry_unless_the_handle_sets_one(fastpaca, expiry):
    def expiry_after(**options):
        new = fastpaca.conversation("chat", **options).clear()
        return {name: value for name, value in new.items() if name.startswith("expires")}

    fastpaca.put("chat", **expiry)
    assert expiry_after() == expiry
    assert expiry_after(expires_in_seconds=60) == {"expires_in_seconds": 60}
    assert expiry_after(expires_in_seconds=None) == {}


@pytest.mark.parametrize(
    "write",
    [
        lambda chat: chat.append(user("Hello")),
        lambda chat: chat.append(user("Hello"), assistant("Hi")),
        lambda chat: chat.sync([user("Hello"), assistant("Hi")]),
    ],
    ids=["one", "batch", "sync"],
)
def test_only_the_first_message_after_a_clear_brings_the_missing_metadata(fastpaca, write):
    chat = fastpaca.conversation("chat", "openai-chat", owned_by=ANA, metadata={"temporary": True, "title": "New"})
    chat.append(user("Old"))
    fastpaca.conversation("chat", owned_by=ANA).clear()
    chat.update(metadata={"title": "Mine"})
    assert write(chat)["version"] == chat.get()["version"]
    assert chat.get()["metadata"] == ANA | {"temporary": True, "title": "Mine"}
    chat.update(metadata={"temporary": None})
    chat.append(user("More"))
    assert chat.get()["metadata"] == ANA | {"title": "Mine"}


def test_an_update_with_only_create_creates_the_chat(fastpaca):
    chat = fastpaca.conversation("chat", expires_in_seconds=3_600)
    chat.update(create=True)
    assert chat.get()["expires_in_seconds"] == 3_600


@pytest.mark.parametrize("before", ["erase", "delete"])
def test_a_clear_follows_a_crash_or_a_deletion(fp, before):
    chat = fp.conversation("chat", "openai-chat", owned_by=ANA)
    chat.append(user("Old"))
    getattr(chat, before)()
    chat.clear()
    chat.append(user("New"))
    assert chat.messages() == [user("New")]


@pytest.mark.parametrize("moment", ["GET", "DELETE", "PUT"])
def test_a_clear_leaves_the_chat_of_another_owner(proxied, proxy, fastpaca_server, moment):
    def replace():
        fastpaca_server.erase("chat")
        fastpaca_server.put("chat", metadata=BEN)
        fastpaca_server.append("chat", user("Ben's"))

    chat = proxied.conversation("chat", owned_by=ANA)
    chat.append(user("Ana's"))
    proxy.fault = at_request(moment, replace)
    with pytest.raises(Refused, match="not_owner"):
        chat.clear()
    assert (fastpaca_server.get("chat")["metadata"], fastpaca_server.get("chat")["last_seq"]) == (BEN, 1)


@pytest.mark.parametrize("method", ["DELETE", "PUT"])
def test_a_clear_survives_a_lost_response(proxied, proxy, method):
    chat = proxied.conversation("chat", owned_by=ANA)
    chat.append(user("Old"))
    proxy.fault = once(method, 0)
    assert chat.clear()["last_seq"] == 0


def test_a_busy_chat_is_cleared_and_receives_its_reply(proxied, proxy, fastpaca_server):
    def overtake(request):
        methods.append(request.split()[0])
        with suppress(Refused):
            fastpaca_server.conversation("chat").update(metadata={"count": len(methods)})

    methods = []
    chat = proxied.conversation("chat", "openai-chat", owned_by=ANA)
    chat.append(user("Hello"))
    proxy.fault = overtake
    chat.complete(lambda _: response("Hi"))
    assert chat.clear()["last_seq"] == 0
    assert methods == ["GET", "POST", "GET", "DELETE", "GET", "PUT"]


CALLS = {
    "append": lambda chat: chat.append(assistant("Late")),
    "sync": lambda chat: chat.sync([user("Late")], rewind=True),
    "messages": lambda chat: chat.messages(),
    "request": lambda chat: chat.request(),
    "follow": lambda chat: next(chat.follow(0)),
    "reply": lambda chat: chat.reply(["Late"], format="text").wait(),
    "update": lambda chat: chat.update(metadata={"title": "Late"}, create=True),
    "redact": lambda chat: chat.redact(1),
    "fork": lambda chat: chat.fork("fork", 1).messages(),
    "erase": lambda chat: chat.erase(),
    "clear": lambda chat: chat.clear(),
}


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize("owner", [{}, {"owned_by": ANA}], ids=["no owner", "owner"])
def test_a_handle_with_since_reaches_only_its_own_chat(fp, call, owner):
    current = fp.conversation("chat", "openai-chat", **owner)
    current.clear()
    chat = fp.conversation("chat", "openai-chat", since=current.append(user("Old"))["version"], **owner)
    current.note("progress", 1)
    CALLS[call](chat)
    current.clear()
    current.append(user("New"))
    before = list(fp.conversations())
    with pytest.raises(Refused, match="erased"):
        CALLS[call](chat)
    assert list(fp.conversations()) == before


def test_a_handle_with_since_creates_no_chat(fp):
    with pytest.raises(Refused, match="erased"):
        fp.conversation("chat", since=0).append(user("Late"))
    assert list(fp.conversations()) == []


@pytest.mark.parametrize("call", CALLS)
def test_a_handle_follows_its_owners_next_chat_but_not_another_owners(fp, call):
    def replace(owner):
        fp.conversation("chat").clear()
        fp.put("chat", metadata=owner)
        fp.append("chat", user("New"))

    chat = fp.conversation("chat", "openai-chat", owned_by=ANA)
    chat.append(user("Old"))
    replace(ANA)
    CALLS[call](chat)
    replace(BEN)
    before = list(fp.conversations())
    with pytest.raises(Refused, match="not_owner"):
        CALLS[call](chat)
    assert list(fp.conversations()) == before


def test_a_fork_does_not_copy_the_chat_that_has_replaced_its_source(proxied, proxy, fastpaca_server):
    def replace():
        fastpaca_server.conversation("chat").clear()
        fastpaca_server.append("chat", user("Ben's"))

    chat = proxied.conversation("chat")
    chat.append(user("Ana's"))
    proxy.fault = at_request("PUT", replace)
    with pytest.raises(Refused, match="erased"):
        chat.fork("fork")
    assert [listed["id"] for listed in fastpaca_server.conversations()] == ["chat"]


def test_a_server_that_ignores_the_preconditions_causes_one_warning(proxied, proxy, caplog):
    for names in ("since", "since, if_transcript", "if_transcript"):
        head = f"HTTP/1.1 200 OK\r\nfastpaca-ignored: {names}\r\nconnection: close\r\n\r\n"
        proxy.fault = once("GET", head.encode() + b"{}")
        proxied.conversation("chat", since=1).get()
    assert len(caplog.messages) == 1 and "Upgrade the server" in caplog.text


def test_the_response_of_a_model_call_stays_out(fp, fastpaca_server):
    def call(request):
        fastpaca_server.conversation("chat").clear()
        fastpaca_server.append("chat", user("New"))
        return response("Secret")

    chat = fp.conversation("chat", "openai-chat")
    chat.append(user("Old"))
    with pytest.raises(Refused, match="erased"):
        chat.complete(call)
    assert chat.messages() == [user("New")]


def test_a_streamed_reply_stays_out(fastpaca):
    def stream():
        yield "Secret"
        chat.clear()
        chat.append(user("New"))
        cleared.set()
        yield "More"

    cleared = threading.Event()
    chat = fastpaca.conversation("chat")
    chat.append(user("Old"))
    with pytest.raises(Refused, match="not_found"):
        chat.reply(stream()).wait()
    assert cleared.wait(30)
    assert [event["role"] for event in chat.events()] == ["user"] and chat.stop() == []


@pytest.mark.parametrize("is_same_handle", [True, False])
def test_a_stream_that_was_opened_before_a_clear_stays_out(fp, is_same_handle):
    def request_and_clear():
        chat.request()
        other.clear()
        other.append(user("New"))

    chat = fp.conversation("chat", "openai-chat")
    other = chat if is_same_handle else fp.conversation("chat", "openai-chat")
    chat.append(user("Old"))
    chat.request()
    other.update(metadata={"title": "Mine"})
    chat.reply(["Hi"], format="text").wait()
    chat.append(user("More"))
    request_and_clear()
    with pytest.raises(Refused, match="erased"):
        chat.reply(["Secret"], format="text")
    assert chat.messages() == [user("New")]
    request_and_clear()
    assert chat.reply(lambda: ["Hi"], format="text").wait()["status"] == "completed"


def test_the_result_of_a_function_that_geminis_sdk_runs_stays_out(fastpaca, proxy, fastpaca_server):
    call = {"role": "model", "parts": [{"functionCall": {"name": "look", "args": {}}}]}
    result = {"role": "user", "parts": [{"functionResponse": {"name": "look", "response": {"text": "Secret"}}}]}

    class Chunk(dict):
        automatic_function_calling_history = (call, result)

    fastpaca.url = proxy.url
    chat = fastpaca.conversation("chat", "gemini")
    chat.append({"role": "user", "parts": [{"text": "Old"}]})
    proxy.fault = at_request("/events", fastpaca_server.conversation("chat").clear)
    with pytest.raises(Refused):
        chat.reply([Chunk(candidates=[])]).wait()
    assert list(chat.events()) == []


def test_a_summary_stays_out(fastpaca):
    def summarise(prompt):
        if cleared.is_set():
            return "New summary"
        cleared.set()
        chat.clear()
        chat.append([user("New " * 60), assistant("Yes")] * 12)
        return "Secret"

    cleared = threading.Event()
    chat = fastpaca.conversation("chat", "openai-chat", summarise, token_budget=1_000)
    chat.append([user("Old " * 60), assistant("Yes")] * 12)
    chat.summarise()
    window = str(fastpaca.window("chat"))
    assert "New summary" in window and "Secret" not in window


@pytest.mark.parametrize("moment", ["GET", "PATCH"])
@pytest.mark.parametrize(
    ("meanwhile", "titles"),
    [
        (lambda chat: chat.append(user("More")), ["Late"]),
        (lambda chat: chat.update(metadata={"title": "Mine"}), ["Mine"]),
        (lambda chat: chat.clear(), [None]),
        (lambda chat: chat.delete(), [None]),
        (lambda chat: chat.erase(), []),
    ],
    ids=["append", "rename", "clear", "delete", "erase"],
)
def test_a_late_title_overwrites_nothing(proxied, proxy, fastpaca_server, moment, meanwhile, titles):
    chat = proxied.conversation("chat")
    version = chat.append(user("Hello"))["version"]
    proxy.fault = at_request(moment, lambda: meanwhile(fastpaca_server.conversation("chat")))
    is_merged = chat.revise_metadata(lambda now: None if now["metadata"] else {"title": "Late"}, since=version)
    assert [listed["metadata"].get("title") for listed in fastpaca_server.conversations()] == titles
    assert is_merged == (titles == ["Late"])
