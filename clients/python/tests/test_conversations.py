import asyncio
import base64
import logging
import subprocess
import sys
from decimal import Decimal

import httpx2
import pytest
from anthropic.types import Message
from fastpaca import AsyncFastpaca, Fastpaca, Refused
from fastpaca.pytest_plugin import reuse_ids
from support import LAST_N, MARKER, assistant, user


def test_settings_apply_at_creation_only(fp):
    chat = fp.conversation("users/7 ü?#%", "openai-chat", token_budget=500, metadata={"user": "7"})
    assert chat.messages() == [] and list(fp.conversations()) == []
    chat.append(user("a"))
    fp.conversation(chat.id, token_budget=900).append(assistant("b"))
    assert chat.get()["token_budget"] == 500
    chat.update(token_budget=700, metadata={"title": "Stock"})
    assert (chat.get()["token_budget"], chat.get()["metadata"]) == (700, {"user": "7", "title": "Stock"})


@pytest.mark.parametrize("option", ["metadata", "owned_by"])
@pytest.mark.parametrize("settings", [{}, {"trigger_ratio": 0.5}])
def test_an_update_creates_a_conversation_only_if_asked_to_and_not_after_its_erasure(fastpaca, option, settings):
    chat = fastpaca.conversation("chat", context_tokens=9_000, **{option: {"user": "7"}})
    with pytest.raises(Refused, match="404 not_found"):
        chat.update(metadata={"title": "Late"})
    chat.update(metadata={"title": "Stock"}, create=True, **settings)
    expected = {"token_budget": 9_000, "metadata": {"user": "7", "title": "Stock"}, **settings}
    assert expected.items() <= chat.get().items()
    chat.erase()
    with pytest.raises(Refused, match="404 not_found"):
        chat.update(metadata={"title": "Late"}, create=True)
    assert list(fastpaca.conversations()) == []


def test_a_job_is_warned_of_ignored_settings_and_leaves_no_task_in_its_loop(fastpaca, async_fastpaca, caplog):
    async def job():
        await async_fastpaca.conversation("chat", expires_in_seconds=3600).append(user("Hello"))
        assert asyncio.all_tasks() == {asyncio.current_task()}

    fastpaca.put("chat")
    asyncio.run(job())
    assert "expires_in_seconds" in caplog.text


def test_an_sdk_object_comes_back_in_the_next_request(fp):
    content = [{"type": "thinking", "thinking": "Hm.", "signature": "c2ln"}, {"type": "text", "text": "Yes."}]
    usage = {"input_tokens": 1, "output_tokens": 1}
    chat = fp.conversation("chat", "anthropic", policy=LAST_N)
    chat.append(user("a"), Message(id="m", type="message", role="assistant", model="m", content=content, usage=usage))
    chat.append(user("b"))
    assert chat.request() == {"messages": [user("a"), assistant(content), user("b")]}


@pytest.mark.parametrize(
    ("format", "field", "expected"),
    [
        ("anthropic", "system", "Be brief.\n\nEarlier."),
        ("ai-sdk", "system", "Be brief.\n\nEarlier."),
        ("openai-chat", "messages", [{"role": "system", "content": "Be brief.\n\nEarlier."}, user("a")]),
        ("openai-responses", "instructions", "Be brief."),
        ("gemini", "config", {"system_instruction": {"parts": [{"text": "Be brief."}, {"text": "Earlier."}]}}),
        ("gemini-interactions", "system_instruction", "Be brief.\n\nEarlier."),
        ("bedrock", "system", [{"text": "Be brief."}, {"text": "Earlier."}]),
    ],
)
def test_instructions_join_the_system_prompt(fastpaca, format, field, expected):
    fastpaca.conversation("with", policy=LAST_N).append({"role": "system", "content": "Earlier."}, user("a"))
    request = fastpaca.conversation("with", format, policy=LAST_N).request(instructions="Be brief.")
    assert request[field] == expected and "Earlier." in str(request)
    fastpaca.conversation("without").append(user("a"))
    assert "Be brief." in str(fastpaca.conversation("without", format).request("Be brief.")[field])


def test_bedrock_gets_its_bytes_back(fastpaca):
    png = base64.b64decode(
        "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAAAAAA6fptVAAAACklEQVR4nGNgAAAAAgABSK+kcQAAAABJRU5ErkJggg=="
    )
    messages = [
        user([{"image": {"format": "png", "source": {"bytes": png}}}]),
        assistant([{"toolUse": {"toolUseId": "t", "name": "read", "input": {"bytes": "1024"}}}]),
        user([{"toolResult": {"toolUseId": "t", "content": [{"json": {"bytes": "1024"}}]}}]),
    ]
    chat = fastpaca.conversation("chat", "bedrock")
    chat.append(messages)
    assert chat.request() == {"messages": messages}


def test_the_transcript_is_what_the_user_last_saw(fp):
    chat = fp.conversation("chat", "openai-chat")
    chat.append(user("a"), assistant("b"), user("typo"), assistant("?"))
    chat.append(user("c"), rewind_to=2)
    chat.note("rating", {"seq": 2, "stars": 5})
    assert chat.messages() == chat.request()["messages"] == [user("a"), assistant("b"), user("c")]
    assert [event["seq"] for event in chat.events()] == [1, 2, 3, 4, 5, 6]
    chat.redact(2)
    assert chat.messages() == [user("a"), user("c")]


def test_pages_are_joined(fp):
    for number in range(5):
        fp.conversation(f"chat-{number}", metadata={"odd": number % 2 == 1}).append([user("a")] * 5)
    assert [each["id"] for each in fp.conversations(metadata={"odd": False}, limit=1)] == ["chat-0", "chat-2", "chat-4"]
    assert [event["seq"] for event in fp.events("chat-0", 2, 4, limit=2)] == [2, 3, 4]
    assert [event["seq"] for event in fp.events("chat-0", 2, 4, limit=2, order="desc")] == [4, 3, 2]
    fp.conversation("chat-0").update(metadata={"title": "Old"}, touch=False)
    assert next(fp.conversations(order="updated"))["id"] != "chat-0"


def test_a_fork_continues_alone(fp):
    chat = fp.conversation("chat", "openai-chat")
    chat.append(user("a"), assistant("b"))
    fork = chat.fork("fork")
    fork.append(user("c"))
    assert (len(chat.messages()), len(fork.messages()), len(chat.fork("short", 1).messages())) == (2, 3, 1)


@pytest.mark.asyncio
async def test_an_applications_own_fixture_may_reuse_ids(fastpaca):
    fastpaca.conversation("chat", token_budget=1_000).append(user("Hi."))
    fastpaca.erase("chat")
    async with AsyncFastpaca(fastpaca.url, fastpaca.key, key_name=fastpaca.key_name) as client:
        reuse_ids(client, erased := set())
        await client.conversation("chat", token_budget=1_000).append(user("Again."))
        await client.erase("chat")
    assert erased == {"chat"}


def test_an_erased_conversation_stays_erased(fp):
    chat = fp.conversation("chat")
    chat.append(user("a"))
    chat.erase()
    with pytest.raises(Refused, match="409 erased"):
        chat.append(user("late"))
    with pytest.raises(Refused):
        chat.update(token_budget=100)
    assert list(fp.conversations()) == []


def test_following_ends_with_the_conversation(fp):
    chat = fp.conversation("chat")
    text = "line\u2028break\x85" + "x" * 200_000
    chat.append(user(text))
    chat.delete()
    frames = list(chat.follow(0))
    assert [frame["event"]["parts"][0]["text"] for frame in frames if frame["type"] == "event"] == [text]
    assert frames[-1]["type"] == "tombstoned"
    assert list(chat.follow(frames[-1]["version"])) == []


def test_omissions_and_typos_are_logged_once(fp, caplog):
    chat = fp.conversation("chat", "anthropic")
    chat.append(user("a") | {"name": "Noor"}, format="openai-chat")
    with caplog.at_level(logging.WARNING, "fastpaca"):
        chat.request(budgett=5), chat.request(budgett=5)
    assert len(caplog.messages) == 2 and "budgett" in caplog.messages[0] and "explain" in caplog.messages[1]


def test_a_token_reads_what_it_names(fp):
    def get(path, token):
        return httpx2.get(f"{fp.url}/v1/conversations{path}", headers={"authorization": f"Bearer {token}"})

    mine, other = (fp.conversation(id, metadata={"title": "T", "plan": "secret"}) for id in ("42/a", "43/a"))
    mine.append(user("a")), other.append(user("b"))
    token = mine.token("42", metadata=["title"], follow_seconds=900)
    assert get("/42%2Fa", token).json()["metadata"] == {"title": "T"}
    assert get("/43%2Fa", token).status_code == 403
    assert get("/42%2Fa", mine.token("42", seconds=-60)).json()["error"] == "token_expired"
    assert [each["id"] for each in get("", fp.token("42", prefix="42/")).json()["conversations"]] == ["42/a"]
    with pytest.raises(ValueError, match="key_name"):
        Fastpaca(fp.url, fp.key).token("42", prefix="42/")


def test_importing_the_client_loads_no_framework():
    check = "import sys, fastpaca; assert not {'langchain', 'agents', 'pydantic', 'pytest'} & set(sys.modules)"
    subprocess.run([sys.executable, "-c", check], check=True)


def test_the_names_that_both_packages_share(fp):
    for id, tags in [("a", ["work", 1]), ("b", ["work"]), ("c", [1, "home", "work"]), ("d", ["work", 1])]:
        fp.put(id, metadata={"tags": tags})
    for limit in (None, 1, 10):
        found = fp.conversations(metadata_contains={"tags": ["work", 1]}, max_results=2, limit=limit)
        assert [conversation["id"] for conversation in found] == ["a", "c"]
    assert list(fp.conversations(max_results=0)) == []
    with pytest.raises(Refused) as rejection:
        fp.append("a", user("Hello."), if_version=7)
    assert rejection.value.details == {"expected_version": 7, "current_version": fp.get("a")["version"]}


def test_numbers_that_json_lacks_are_stored(fastpaca):
    class Int64:
        def tolist(self):
            return 7

    chat = fastpaca.conversation("chat")
    chat.note("row", [float("nan"), float("-inf"), Decimal("0.10"), Int64(), "NaN"])
    assert next(chat.events())["parts"][0]["data"] == [None, "-Infinity", "0.10", 7, "NaN"]


def test_a_handle_without_options_keeps_the_first_message_and_marks_the_cut(fp):
    chat = fp.conversation("chat", "openai-chat")
    chat.append(user("I am allergic to latex."))
    chat.append([assistant("word " * 500), user("More")] * 30)
    request = str(chat.request())
    assert "latex" in request and MARKER in request


def test_a_handle_without_options_accepts_an_existing_policy(fp, caplog):
    fp.put("chat")
    fp.conversation("chat").append(user("Hello"))
    assert fp.get("chat")["policy"]["strategy"] == "last_n" and not caplog.text
