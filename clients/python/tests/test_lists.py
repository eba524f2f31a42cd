"""Pages of a listing, and a listing that is watched."""

import json
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from fastpaca import Fastpaca, Refused
from support import until

ANA = {"user": "ana"}


@pytest.fixture(scope="module")
def fastpaca_server():
    with Fastpaca.embedded(indexed_metadata="user") as owner:
        yield owner


def ids(page):
    return [conversation["id"] for conversation in page["conversations"]]


def response(status, **body):
    return f"HTTP/1.1 {status} -\r\nconnection: close\r\n\r\n{json.dumps(body)}".encode()


def test_a_search_reports_damage_on_any_of_its_pages(proxied, proxy):
    def damaged_first_page(request):
        page = {"next_cursor": None} if "cursor=" in request else {"next_cursor": 1, "damaged": True}
        return response(200, conversations=[], events=[], **page)

    proxy.fault = damaged_first_page
    for searched in (proxied, proxied.conversation("chat")):
        assert searched.search("parcel")["damaged"] is True
        assert "damaged" not in searched.search("parcel", cursor=1)


def test_a_route_continues_at_the_cursor_of_its_page(fp):
    for id in "abcde":
        fp.put(id, metadata={} if id == "b" else ANA)
    first = fp.conversation_page(metadata=ANA, limit=3)
    second = fp.conversation_page(metadata=ANA, limit=3, cursor=first["next_cursor"])
    assert (ids(first), ids(second), second["next_cursor"]) == (["a", "c", "d"], ["e"], None)


def test_a_watch_waits_for_changes_of_its_own_list(proxied, proxy, fastpaca_server):
    fastpaca_server.put("first", metadata=ANA)
    pages = proxied.watch_conversations(metadata=ANA, wait=1)
    assert ids(next(pages)) == ["first"]
    with ThreadPoolExecutor() as threads:
        changed = threads.submit(next, pages)
        try:
            fastpaca_server.put("other", metadata={"user": "ben"})
            until(lambda: b"304 Not Modified" in proxy.received)
        finally:
            fastpaca_server.put("second", metadata=ANA)
        assert ids(changed.result()) == ["second", "first"]
    fastpaca_server.erase("first")
    assert ids(next(pages)) == ["second"]


def test_a_watch_without_an_indexed_filter_names_the_setting(fastpaca):
    with pytest.raises(Refused, match="FASTPACA_INDEXED_METADATA"):
        list(fastpaca.watch_conversations(metadata={"team": "7"}))


def test_a_watch_goes_on_while_long_polls_are_rejected(proxied, proxy, fastpaca_server, caplog):
    proxy.fault = lambda request: response(429) if "wait=" in request else None
    pages = proxied.watch_conversations(metadata=ANA, wait=1)
    assert ids(next(pages)) == []
    fastpaca_server.put("new", metadata=ANA)
    assert ids(next(pages)) == ["new"] and "429" in caplog.text


def test_a_server_without_etags_is_polled_slowly(proxied, proxy, monkeypatch):
    async def sleep(seconds):
        pauses.append(seconds)

    def older_server(request):
        requests.append(request)
        rows = [{"id": "a" if len(requests) < 3 else "b"}]
        return response(200, conversations=rows, next_cursor=f"nonce-{len(requests)}")

    pauses = []
    requests = []
    proxy.fault = older_server
    monkeypatch.setattr(proxied._http.runtime, "sleep", sleep)
    monkeypatch.setattr("fastpaca._http.watch.time", SimpleNamespace(monotonic=lambda: 0))
    pages = proxied.watch_conversations(metadata=ANA)
    assert [ids(next(pages)), ids(next(pages))] == [["a"], ["b"]]
    assert pauses == [5, 5] and "wait" not in str(requests)
