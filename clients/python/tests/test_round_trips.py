"""The requests of a turn with one tool. Each further one delays every turn, so adding it must be a decision."""

from unittest.mock import AsyncMock

import pytest
import remembering_apps
from fastpaca import AsyncConversation, Fastpaca
from fastpaca._http import Http
from remembering_apps import AgentsSdk, LangChain, LangChainWithSaver, Loop, PydanticAI
from support import user

PLACES = ("same worker", "streamed reply", "new worker", "after another worker", "with owned_by")
# For each place: the most requests before the model's first call, and in all.
REQUESTS_MAX = {
    Loop: [(2, 6), (3, 10), (2, 6), (2, 6), (3, 7)],
    LangChain: [(2, 7), (4, 13), (3, 8), (4, 9), (3, 8)],
    LangChainWithSaver: [(3, 8), (5, 14), (6, 11), (5, 10), (5, 10)],
    AgentsSdk: [(4, 8), (5, 11), (5, 9), (5, 9), (5, 9)],
    PydanticAI: [(3, 8), (5, 12), (4, 9), (3, 8), (4, 9)],
}


@pytest.mark.parametrize("kind", REQUESTS_MAX)
def test_a_turn_sends_no_further_request(fastpaca, monkeypatch, kind):
    async def noting(http, method, path, body, *more, **options):
        # The number of batches depends on timing, and LangGraph does not wait for its checkpoints.
        is_batch = path.endswith("/chunks") and body != b'{"chunks":[]}'
        if not is_batch and (method, path.rpartition("/")[2]) != ("POST", "checkpoints"):
            requests.append((len(model.calls), f"{method} {path}"))
        return await exchange(http, method, path, body, *more, **options)

    def worker(**options):
        return kind(Fastpaca(fastpaca.url, fastpaca.key, trust_env=False), model.url, **options)

    def turn(app, streams=False):
        requests.clear()
        earlier = len(model.calls)
        app.streams = streams
        app.ask("Fetch", id=kind.__name__, user=None)
        assert len(model.calls) == earlier + 2
        return sum(calls == earlier for calls, _ in requests), [request for _, request in requests]

    requests = []
    exchange = Http.exchange
    monkeypatch.setattr(Http, "exchange", noting)
    monkeypatch.setattr("fastpaca._reply.HEARTBEAT_SECONDS", 20)
    monkeypatch.setattr(AsyncConversation, "_check_settings", AsyncMock())
    with remembering_apps.provider() as model:
        first, owned = worker(metadata={"user": "ana"}), worker(owned_by={"user": "ana"})
        turn(first)
        turns = [turn(first), turn(first, streams=True), turn(worker()), turn(first)]
        turn(owned)
        turns.append(turn(owned))
    for place, (before, sent), (before_max, sent_max) in zip(PLACES, turns, REQUESTS_MAX[kind], strict=True):
        assert before <= before_max and len(sent) <= sent_max, (place, before, sent)


@pytest.mark.parametrize("kind", REQUESTS_MAX)
@pytest.mark.parametrize("streams", [False, True], ids=["run", "streamed reply"])
def test_a_busy_chat_at_most_doubles_the_requests(fastpaca, fastpaca_server, proxy, monkeypatch, kind, streams):
    def turn(is_busy):
        def count(request):
            # The number of batches depends on timing.
            if "/chunks" not in request and "/checkpoints" not in request:
                requests.append(request)
            if is_busy:
                other.note("progress", len(requests))
                other.update(metadata={"progress": len(requests)})

        requests = []
        earlier = len(model.calls)
        proxy.fault = count
        app.ask("Fetch", user=None)
        assert len(model.calls) == earlier + 2 and "Done." in str(other.messages()[-1])
        return requests

    monkeypatch.setattr(AsyncConversation, "_check_settings", AsyncMock())
    other = fastpaca_server.conversation("now")
    fastpaca.url = proxy.url
    with remembering_apps.provider() as model:
        app = kind(fastpaca, model.url, streams=streams)
        _, quiet, *busy = map(turn, [False, False, True, True])
    assert max(map(len, busy)) <= 2 * len(quiet), (quiet, busy)


def test_a_failed_comparison_of_settings_costs_one_request_and_no_write(proxied, proxy):
    def fail_reads(request):
        methods.append(request.split()[0])
        return b"HTTP/1.1 503 -\r\nconnection: close\r\n\r\n" if request.startswith("GET") else None

    methods = []
    proxied.put("chat")
    proxy.fault = fail_reads
    chat = proxied.conversation("chat", token_budget=500)
    assert [chat.append(user(text))["seq"] for text in "ab"] == [1, 2]
    assert methods == ["POST", "GET", "POST"]
