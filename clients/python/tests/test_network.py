"""Lost responses, broken streams and the error pages of proxies."""

import asyncio
import itertools
import os
import pickle
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from fastpaca import ATTEMPTS_MAX, AsyncFastpaca, Fastpaca, Refused
from support import assistant, once, until, user


def page(status):
    head = f"HTTP/1.1 {status} Oops\r\nretry-after: Fri, 31 Dec 1999 23:59:59 GMT\r\nconnection: close\r\n"
    return f"{head}content-length: 13\r\n\r\n<html></html>".encode()


def test_idle_connections_that_a_proxy_has_dropped_cost_no_attempt(proxied, proxy):
    def hold(request):
        # The proxy has a thread for each connection.
        dropped.add(threading.current_thread())
        all_are_open.wait(30)

    count = 2 * ATTEMPTS_MAX
    dropped = set()
    all_are_open = threading.Barrier(count)
    proxy.fault = hold
    with ThreadPoolExecutor(count) as threads:
        list(threads.map(proxied.put, ["chat"] * count))
    proxy.fault = lambda request: b"" if threading.current_thread() in dropped else None
    assert proxied.append("chat", user("Hello"))["seq"] == 1


def test_a_connection_is_not_reused_after_a_pause_in_which_the_network_may_drop_it(proxied, proxy, monkeypatch):
    proxied.put("chat")
    monotonic = time.monotonic
    monkeypatch.setattr(time, "monotonic", lambda: monotonic() + 6)
    proxied.get("chat")
    assert len(proxy.links) == 2


def test_a_program_survives_a_lossy_network(fastpaca, proxy):
    appends = itertools.count(1)
    streams = itertools.count(1)

    def fault(request):
        if request.startswith("POST") and request.endswith("/events"):
            return 0 if next(appends) % 11 == 0 else None
        return 1_500 if "/stream" in request and next(streams) <= 3 else None

    proxy.fault = fault
    example = [sys.executable, Path(__file__).with_name("example_program.py"), proxy.url, "stock"]
    output = subprocess.check_output(example, env=os.environ | {"FASTPACA_API_KEY": fastpaca.key}, text=True)
    assert output.splitlines() == [
        "window: 13 messages, Questions about stock",
        "stream: True compaction of {'from_seq': 1, 'to_seq': 18}",
    ]
    assert next(appends) > 32 and next(streams) > 4


def test_a_rewind_whose_response_is_lost_happens_once(proxied, proxy):
    chat = proxied.conversation("chat", "openai-chat")
    chat.append(user("a"), assistant("b"), user("c"))
    proxy.fault = once("/rewind", 0)
    chat.rewind(-1)
    assert chat.messages() == [user("a"), assistant("b")]


def test_following_from_now_loses_nothing_before_the_first_frame(proxied, proxy, fastpaca_server):
    proxied.conversation("chat").append(user("before"))
    with ThreadPoolExecutor() as pool:
        frames = proxied.follow("chat")
        first = pool.submit(next, frames)
        until(lambda: b"\nid:" in proxy.received)
        proxy.fault = lambda request: page(502)
        proxy.cut()
        fastpaca_server.append("chat", user("during the cut"))
        proxy.fault = lambda request: None
        assert first.result(30)["seq"] == 2
        frames.close()


def test_a_follower_is_reset_when_another_cluster_takes_over(proxied, proxy):
    proxied.conversation("chat").append(user("lost"))
    frames = (frame for frame in proxied.follow("chat", 0) if frame["type"] != "window")
    last = next(frames)
    with Fastpaca.embedded(api_key=proxied.key) as restored:
        proxy.upstream = (urlsplit(restored.url).hostname, urlsplit(restored.url).port)
        proxy.cut()
        assert next(frames) == {"type": "reset", "version": 0, "history": last["history"]}, "it is still empty"
        restored.conversation("chat").append([user("new"), user("newer")])
        reset = next(frames)
        assert (reset["type"], reset["version"]) == ("reset", 2) and reset["history"] != last["history"]
        assert next(restored.follow("chat", last["version"], history=last["history"])) == reset
        restored.conversation("chat").append(user("newest"))
        assert next(frames)["seq"] == 3


def test_a_relay_gets_pings_while_the_server_is_away(proxied, proxy):
    proxy.fault = lambda request: page(503)
    assert next(proxied.conversation("chat").follow(7)) == {"type": "ping", "version": 7}


def test_error_pages_are_retried_or_reported(proxied, proxy):
    proxy.fault = once("/events", page(502))
    assert proxied.conversation("chat").append(user("a"))["seq"] == 1
    for status in (200, 403, 503):
        proxy.fault = lambda request, status=status: page(status)
        with pytest.raises(Refused, match="<html>") as rejection:
            proxied.get("chat")
        assert pickle.loads(pickle.dumps(rejection.value)).status == status


def test_a_write_fails_unless_fastpaca_confirms_it(proxied, proxy):
    getattr(proxied, "inner", proxied).url = proxy.url.replace("//", "//ana:secret@")
    for status, body in ((200, ""), (200, '{"ok":true}'), (204, ""), (301, ""), (404, "{}")):
        head = f"HTTP/1.1 {status} Oops\r\nlocation: https://ana:secret@moved/\r\nconnection: close\r\n"
        response = f"{head}content-length: {len(body)}\r\n\r\n{body}".encode()
        proxy.fault = lambda request, response=response: response
        with pytest.raises(Refused, match=f"invalid_response: {proxy.url}/v1/conversations/chat/events ") as rejection:
            proxied.append("chat", user("Hello"))
        assert "secret" not in str(rejection.value) and ("https://moved/" in str(rejection.value)) == (status == 301)
    proxy.fault = lambda request: 0
    with pytest.raises(OSError, match=f"at {proxy.url}:"):
        proxied.get("chat")


def test_an_error_names_the_proxy_that_was_used(fastpaca, proxy, monkeypatch):
    monkeypatch.setattr("fastpaca._http.transport.pause", lambda attempt: 0)
    proxy.shutdown()
    proxy.server_close()
    monkeypatch.setenv("http_proxy", proxy.url.replace("//", "//ana:secret@"))
    monkeypatch.setenv("no_proxy", "example.org")
    with Fastpaca(fastpaca.url, fastpaca.key) as client, pytest.raises(OSError) as error:
        client.get("chat")
    assert f"the proxy {proxy.url.removeprefix('http://')}. To bypass it, add 127.0.0.1 to NO_PROXY" in str(error.value)


def test_a_server_that_never_responds_is_an_os_error(proxied, proxy):
    proxy.fault = lambda request: 0
    with pytest.raises(OSError, match=proxy.url):
        proxied.get("chat")


@pytest.mark.parametrize("syncs", [False, True])
@pytest.mark.parametrize(
    ("format", "call", "result"),
    [
        (
            "openai-chat",
            {"tool_calls": [{"id": "c", "type": "function", "function": {"name": "pay", "arguments": "{}"}}]},
            {"role": "tool", "tool_call_id": "c", "content": "paid"},
        ),
        (
            "anthropic",
            {"content": [{"type": "tool_use", "id": "c", "name": "pay", "input": {}}]},
            user([{"type": "tool_result", "tool_use_id": "c", "content": "paid"}]),
        ),
    ],
)
def test_the_result_of_a_tool_waits_out_an_outage(proxied, proxy, format, call, result, syncs):
    chat = proxied.conversation("chat", format)
    chat.append(*(before := [user("Pay."), {"role": "assistant"} | call]))
    attempts = itertools.count()
    proxy.fault = lambda request: page(503) if next(attempts) < 20 else None
    with pytest.raises(Refused, match="503"):
        chat.append(user("Well?"))
    chat.sync([*before, result]) if syncs else chat.append(result)
    assert chat.messages()[-1] == result


def test_a_wrong_key_is_not_retried(fastpaca):
    with Fastpaca(fastpaca.url, "wrong") as client, pytest.raises(Refused, match="401"):
        next(client.follow("chat"))


def test_other_processes_use_their_own_connections(fastpaca, proxy):
    script = """if True:
        import os, pickle, fastpaca
        client = fastpaca.Fastpaca()
        client.put("parent")
        if os.fork() == 0:
            client.put("forked")
        else:
            os.wait()
            pickle.loads(pickle.dumps(client)).put("pickled")
    """
    env = os.environ | {"FASTPACA_URL": proxy.url, "FASTPACA_API_KEY": fastpaca.key}
    subprocess.run([sys.executable, "-c", script], env=env, check=True)
    assert len(proxy.links) == len(list(fastpaca.conversations())) == 3


def test_either_client_works_with_any_event_loop(fastpaca, monkeypatch):
    monkeypatch.setenv("FASTPACA_URL", fastpaca.url.removeprefix("http://"))
    monkeypatch.setenv("FASTPACA_API_KEY", f"{fastpaca.key},older")

    async def as_in_a_notebook():
        fastpaca.conversation("chat").append(user("a"))
        return list(fastpaca.events("chat"))

    assert len(asyncio.run(as_in_a_notebook())) == 1
    client = AsyncFastpaca()
    assert [asyncio.run(client.append("chat", user("b")))["seq"] for _ in range(2)] == [2, 3]


def test_a_stream_leaves_a_hung_node_and_repeats_no_chunk(fp, proxy, fastpaca_server, monkeypatch):
    monkeypatch.setattr("fastpaca._http.transport.FAILOVER_SECONDS", 1)
    version = fp.conversation("chat").append(user("How many?"))["version"]
    chat = fastpaca_server.conversation("chat")
    is_back = threading.Event()

    def stream():
        yield "We "
        is_back.wait(30)
        yield "have seven."

    reply = chat.reply(stream)
    chunks = []
    streams = []
    proxy.fault = streams.append
    getattr(fp, "inner", fp).url = [proxy.url, fastpaca_server.url]
    for frame in fp.conversation("chat").follow(version, replies=True):
        chunks += frame.get("chunks", [])
        if chunks:
            proxy.fault = lambda request: streams.append(request) or (is_back.wait(30) and 0)
        if chunks and fp.url == fastpaca_server.url and frame["type"] == "replies":
            assert len(streams) == 1 or is_back.is_set(), "the hung node has got a second chance"
            is_back.set()
        if frame["type"] == "event":
            break
    assert chunks == ["We ", "have seven."] and reply.wait()["status"] == "completed" and fp.url == fastpaca_server.url
