"""`work` answers the conversations whose reply is due. A worker dies here by sending nothing more."""

import asyncio
import contextvars
import os
import subprocess
import sys
import threading
from contextlib import contextmanager

import httpx2
import pytest
from fastpaca import Fastpaca, Refused
from manual import manual_model
from manual_examples import PAGES
from support import once, until, user

CALL = {"id": "c1", "type": "function", "function": {"name": "refund", "arguments": "{}"}}


def chunk(delta, finish_reason=None):
    return {"choices": [{"index": 0, "delta": {"role": "assistant", **delta}, "finish_reason": finish_reason}]}


def result(text):
    return {"role": "tool", "tool_call_id": "c1", "content": text}


def contents(client, id):
    return [message.get("content") for message in client.conversation(id, "openai-chat").messages()]


def ask(client, id, text="Hello"):
    client.conversation(id, "openai-chat").append(user(text), due=True)


def agent(client, run_tool=lambda: "done"):
    """Returns a handler whose model calls a tool for a message that ends with `?`, and repeats any other."""

    def handler(due):
        chat = client.conversation(due["id"], "openai-chat")

        def model():
            last = chat.request()["messages"][-1]
            if last["content"].endswith("?"):
                return [chunk({"tool_calls": [CALL | {"index": 0}]}, "tool_calls")]
            return [chunk({"content": f"Read: {last['content']}"}, "stop")]

        while True:
            try:
                if chat.reply(model).wait()["finish_reason"] != "tool_calls":
                    return
                chat.append(result(run_tool()))
            except Refused as rejection:
                if rejection.code != "awaiting_results":
                    raise
                assert (rejection.body["tool_call_ids"], "version" in rejection.body) == (["c1"], True)
                chat.append(result("may have run"))

    return handler


@contextmanager
def working(server, handler, url=None, **options):
    client = Fastpaca(url or server.url, server.key, trust_env=False)
    thread = threading.Thread(target=client.work, args=[handler], kwargs=options)
    thread.start()
    try:
        yield
    finally:
        until(lambda: client._on_close)
        client.close()
        thread.join()


def die_after(server, id, text, action, body):
    """Begins a turn that has opted in, and sends one more request."""
    server.conversation(id, "openai-chat").append(user(text))
    url = f"{server.url}/v1/conversations/{id}/replies/lost"
    with httpx2.Client(headers={"authorization": f"Bearer {server.key}"}, trust_env=False) as http:
        begin = {"format": "openai-chat", "attempts": 3, "idle_seconds": 5, "tool_seconds": 5}
        writer = http.put(url, json=begin).json()["writer"]
        http.post(f"{url}/{action}", params={"writer": writer, "from": 0}, json=body).raise_for_status()


def test_workers_answer_each_of_their_chats_once(fastpaca, caplog):
    ids = [f"own/{number}" for number in range(12)]
    for id in ["foreign", *ids[:6]]:
        ask(fastpaca, id, "Refund?")
    options = {"prefix": "own/", "concurrency": 3, "tool_seconds": 60}
    with working(fastpaca, agent(fastpaca), **options), working(fastpaca, agent(fastpaca), **options):
        for id in ids[6:]:
            ask(fastpaca, id, "Refund?")
        until(lambda: all(len(contents(fastpaca, id)) >= 4 for id in ids), 0.1)
    assert [contents(fastpaca, id) for id in ids] == [["Refund?", None, "done", "Read: done"]] * len(ids)
    assert [due["id"] for due in fastpaca.conversations(queue="due")] == ["foreign"]
    assert not caplog.records


def test_lost_turns_are_continued_and_a_broken_handler_fails_its_turn(fastpaca, caplog):
    die_after(fastpaca, "lost-text", "Hello", "chunks", {"chunks": [chunk({"content": "Half"})]})
    die_after(fastpaca, "lost-tool", "Refund?", "end", {"events": [{"role": "assistant", "tool_calls": [CALL]}]})
    ask(fastpaca, "broken")
    runs = []

    def broken(due):
        runs.append(due["id"])
        raise ValueError("a bug")

    handler = agent(fastpaca, run_tool=lambda: runs.append("tool"))
    with working(fastpaca, handler, prefix="lost", tool_seconds=60), working(fastpaca, broken, prefix="b", attempts=1):
        until(lambda: len(contents(fastpaca, "lost-text") + contents(fastpaca, "lost-tool")) == 6, 0.1)
        failed = until(lambda: list(fastpaca.conversations(queue="failed")), 0.1)
    assert contents(fastpaca, "lost-text") == ["Hello", "Read: Hello"]
    assert contents(fastpaca, "lost-tool") == ["Refund?", None, "may have run", "Read: may have run"]
    assert ([(row["id"], row["losses"]) for row in failed], runs) == ([("broken", 1)], ["broken"])
    assert "a bug" in caplog.text


def test_a_new_message_during_a_tool_ends_the_old_handler(fastpaca):
    runs = threading.Event()

    def run_tool():
        runs.set()
        until(lambda: len(contents(fastpaca, "chat")) == 4)
        return "late"

    ask(fastpaca, "chat", "Refund?")
    with working(fastpaca, agent(fastpaca, run_tool), tool_seconds=60):
        assert runs.wait(30)
        ask(fastpaca, "chat", "Never mind")
        until(lambda: len(contents(fastpaca, "chat")) == 4)
    assert contents(fastpaca, "chat") == ["Refund?", None, "Never mind", "Read: Never mind"]


@pytest.mark.parametrize("is_outdated", [False, True])
def test_a_turn_has_one_handler_until_its_reply_begins(fastpaca, proxy, is_outdated):
    requests, runs = [], []
    proxy.fault = requests.append

    def handler(due):
        runs.append(due["version"])
        if len(runs) == 1:
            fastpaca.conversation("chat").note("status", "Searching")
            if is_outdated:
                contextvars.Context().run(ask, fastpaca, "chat", "Never mind")
            listed = len(requests)
            until(lambda: len(requests) >= listed + 2)
        agent(fastpaca)(due)

    ask(fastpaca, "chat")
    with working(fastpaca, handler, proxy.url):
        until(lambda: f"Read: {'Never mind' if is_outdated else 'Hello'}" in contents(fastpaca, "chat"), 0.1)
    assert len(runs) == 1 + is_outdated


def test_a_stop_ends_a_turn_that_is_due_or_runs_a_tool(fastpaca):
    has_stopped = threading.Event()

    def run_tool():
        fastpaca.conversation("running").stop()
        has_stopped.set()
        return "done"

    ask(fastpaca, "due")
    fastpaca.conversation("due").stop()
    ask(fastpaca, "running", "Refund?")
    with working(fastpaca, agent(fastpaca, run_tool), tool_seconds=60):
        assert has_stopped.wait(30)
    assert [contents(fastpaca, id) for id in ("due", "running")] == [["Hello"], ["Refund?", None]]


def test_a_stop_spares_the_calls_of_a_turn_that_has_not_opted_in(fastpaca):
    chat = fastpaca.conversation("chat", "openai-chat")
    version = chat.append(user("Refund?"), {"role": "assistant", "tool_calls": [CALL]})["version"]
    assert (chat.stop(), chat.get()["version"]) == ([], version)


def test_a_cancelled_worker_finishes_its_turns_and_takes_no_more(fastpaca, async_fastpaca):
    async def scenario():
        has_begun, go_on = asyncio.Event(), asyncio.Event()

        async def words():
            has_begun.set()
            await go_on.wait()
            yield "Hi"

        async def handler(due):
            await async_fastpaca.conversation(due["id"]).reply(words)

        async with async_fastpaca:
            work = asyncio.create_task(async_fastpaca.work(handler, concurrency=1))
            await has_begun.wait()
            work.cancel()
            assert not (await asyncio.wait([work], timeout=0.1))[0]
            go_on.set()
            await asyncio.wait([work])
            assert work.cancelled()
            assert sorted(len(contents(fastpaca, id)) for id in "ab") == [1, 2]

    for id in "ab":
        ask(fastpaca, id)
    asyncio.run(scenario())


def test_a_turn_in_a_handler_takes_no_more_requests_than_outside(fastpaca, proxy):
    requests = []
    proxy.fault = requests.append
    with Fastpaca(proxy.url, fastpaca.key, trust_env=False) as client:
        fastpaca.conversation("plain", "openai-chat").append(user("Refund?"))
        agent(client)({"id": "plain"})
        ask(fastpaca, "worked", "Refund?")
        with working(fastpaca, agent(client), proxy.url, tool_seconds=60):
            until(lambda: len(contents(fastpaca, "worked")) == 4)

    def count(id):
        # The number of batches and heartbeats depends on timing.
        return sum(f"/{id}" in request and "/chunks" not in request for request in requests)

    assert count("worked") == count("plain")


def test_a_server_that_ignores_due_raises(fastpaca, proxy):
    body = b'{"version": 1}'
    head = f"HTTP/1.1 201 Created\r\nfastpaca-ignored: due\r\ncontent-length: {len(body)}\r\n\r\n"
    proxy.fault = once("/events", head.encode() + body)
    with Fastpaca(proxy.url, fastpaca.key, trust_env=False) as client, pytest.raises(Refused, match="without due"):
        client.append("chat", user("Hello"), due=True)


def test_the_guides_worker_answers_and_exits_at_a_deploy(fastpaca):
    code = "".join(code for code, _ in PAGES["docs/guides/survive-a-crash.md"])
    # The server remembers the erasure of a chat, so the page's own test must have other IDs.
    code = code.replace("http://localhost:4000", fastpaca.url).replace("helpdesk-", "deployed-")
    code += "report_approval('deployed-2', 'r1', 'ok')\nmain()"
    with manual_model() as model:
        env = {"FASTPACA_API_KEY": fastpaca.key, "OPENAI_BASE_URL": model.url, "OPENAI_API_KEY": "none"}
        with subprocess.Popen([sys.executable, "-c", code], env=os.environ | env) as worker:
            try:
                until(lambda: len(contents(fastpaca, "deployed-1") + contents(fastpaca, "deployed-2")) == 6, 0.1)
            finally:
                worker.terminate()
    assert worker.returncode == 0
    assert contents(fastpaca, "deployed-1") == ["Restock A-19.", None, "12", "We have 12 in stock."]
