"""Resumable streams beside the application's own database, and the two methods that they are built on."""

import json
import queue
import re

import pytest
from fastapi import HTTPException, Request
from fastapi.testclient import TestClient
from fastpaca import Fastpaca, Refused
from manual import manual_model
from manual_examples import ROOT
from support import assistant, until, user

FORGOTTEN = b'HTTP/1.1 404 Not Found\r\nconnection: close\r\n\r\n{"error": "not_found", "message": "no such reply"}'


def fed(*first):
    """Returns a queue, and a model call that streams its items up to `None`."""
    items = queue.Queue()
    for item in first:
        items.put(item)
    return items, lambda: iter(lambda: items.get(timeout=30), None)


def recording(client, format="text", **options):
    saves = []
    return saves, client.resumable(format, lambda *saved: saves.append(saved), **options)


def test_a_reply_is_followed_through_a_lost_connection(proxied, proxy, fastpaca_server):
    items, call = fed("one ")
    chat = proxied.conversation("chat")
    assert chat.reply_status("a") is None
    chat.append(user("Count"))
    with pytest.raises(Refused, match="not_found"):
        next(chat.follow_reply("a"))
    fastpaca_server.conversation("chat").reply(call, id="a")
    chunks = chat.follow_reply("a")
    assert (next(chunks), chat.reply_status("a")["status"]) == ("one ", "open")
    proxy.cut()
    for item in ("two", None):
        items.put(item)
    assert (list(chunks), chat.reply_status("a")["status"]) == (["two"], "completed")


def test_another_client_resumes_and_stops_a_stream(fastpaca, fastpaca_server, caplog):
    own_saves, own = recording(fastpaca, keep_seconds=600)
    items, call = fed("one ")
    with Fastpaca([fastpaca.url] * 2, fastpaca.key) as client:
        saves, other = recording(client)
        assert (other.stop("chat", "a"), list(other.resume("chat", "a"))) == ("unknown", [])
        own.start("chat", "a", call)
        chunks = other.resume("chat", "a")
        assert (next(chunks), other.settle("chat", "a"), saves) == ("one ", "open", [])
        assert (other.stop("another chat", "a"), other.stop("chat", "a"), list(chunks)) == ("unknown", "stopped", [])
    assert saves == until(lambda: own_saves) == [("a", [assistant("one ")], "stopped")]
    assert fastpaca_server.get("streams/chat")["expires_in_seconds"] == 600 and not caplog.messages
    items.put(None)
    with pytest.raises(TypeError):
        own.stop("chat", None)


def test_a_failed_stream_is_saved_and_a_failed_save_is_repeated_by_settle(fastpaca, caplog):
    def save(*saved):
        saves.append(saved)
        if len(saves) == 1:
            raise OSError("the database is down")

    saves = []
    streams = fastpaca.resumable("text", save)
    streams.start("chat", "a", lambda: 1 / 0)
    until(lambda: "Could not save" in caplog.text)
    assert (streams.settle("chat", "a"), saves) == ("failed", [("a", [], "failed")] * 2)


def output_item(at, text):
    item = {"type": "message", "id": f"m{at}", "role": "assistant", "content": [{"type": "output_text", "text": text}]}
    return {"type": "response.output_item.done", "output_index": at, "item": item}


CHUNKS = {
    "text": ["One"],
    "openai-chat": [{"choices": [{"index": 0, "delta": assistant("One"), "finish_reason": "stop"}]}],
    "openai-responses": [output_item(0, "One"), output_item(1, "Two")],
    "anthropic": [
        {"type": "message_start", "message": {"role": "assistant", "content": []}},
        {"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": "One"}},
    ],
    "gemini": [{"candidates": [{"content": {"role": "model", "parts": [{"text": "One"}]}, "finishReason": "STOP"}]}],
    "bedrock": [{"contentBlockDelta": {"contentBlockIndex": 0, "delta": {"text": "One"}}}],
    "ai-sdk": [{"type": "text-start", "id": "0"}, {"type": "text-delta", "id": "0", "delta": "One"}],
}


@pytest.mark.parametrize("format", CHUNKS)
def test_a_stream_is_saved_alike_after_the_server_has_forgotten_its_reply(fastpaca, proxy, format):
    saves, streams = recording(fastpaca, format)
    for id in "ab":
        streams.start("chat", id, lambda: CHUNKS[format]).wait()
    until(lambda: len(saves) == 2)
    first = saves.pop([id for id, *_ in saves].index("a"))
    assert "One" in str(first) and "fastpaca_stream" not in str(first)
    end = [{"type": "abort", "reason": "failed"}] if format == "ai-sdk" else []
    assert list(streams.resume("chat", "a")) == CHUNKS[format] + end
    fastpaca.url = proxy.url
    proxy.fault = lambda request: FORGOTTEN if "/replies/" in request else None
    assert (streams.settle("chat", "a"), streams.settle("chat", "c"), saves[1:]) == (first[2], "unknown", [first])


class Database:
    def __init__(self):
        self.table = []

    async def rows(self, chat):
        return [row for row in self.table if row["chat"] == chat]

    async def pending_ids(self, chat):
        return [row["id"] for row in await self.rows(chat) if row["status"] == "pending"]

    async def messages(self, chat):
        return [message for row in await self.rows(chat) for message in row["messages"]]

    async def insert(self, chat, message):
        self.table.append({"chat": chat, "id": None, "status": "sent", "messages": [message]})

    async def insert_pending(self, chat, id):
        self.table.append({"chat": chat, "id": id, "status": "pending", "messages": []})

    async def fill(self, id, messages, status):
        for row in self.table:
            if (row["id"], row["status"]) == (id, "pending"):
                row.update(messages=messages, status=status)


def owned(chat: str, request: Request):
    if chat != request.headers["user"]:
        raise HTTPException(404)
    return chat


def test_the_guides_routes_store_a_reply_and_check_the_owner(fastpaca, monkeypatch):
    (code,) = re.findall(r"^```py\n(.*?)^```", (ROOT / "docs/guides/keep-your-database.md").read_text(), re.M | re.S)
    db = Database()
    guide = {"db": db, "owned": owned}
    with manual_model() as model:
        monkeypatch.setenv("FASTPACA_URL", fastpaca.url)
        monkeypatch.setenv("OPENAI_BASE_URL", model.url)
        for name in ("FASTPACA_API_KEY", "OPENAI_API_KEY"):
            monkeypatch.setenv(name, fastpaca.key)
        exec(code, guide)
        with TestClient(guide["app"], headers={"user": "ana"}) as web:
            id = web.post("/chats/ana/streams", json={"text": "My name is Noor."}).json()["id"]
            shown = "".join(map(json.loads, web.get(f"/chats/ana/streams/{id}").text.splitlines()))
            _, row = web.get("/chats/ana").json()
            assert shown and (row["status"], row["messages"][0]["content"]) == ("completed", shown)

            items, call = fed(*CHUNKS["openai-chat"])
            web.portal.call(db.insert_pending, "ana", "open")
            web.portal.call(guide["streams"].start, "ana", "open", call)
            ben = {"user": "ben"}
            assert web.get("/chats/ana/streams/open", headers=ben).status_code == 404
            assert web.delete("/chats/ana/streams", headers=ben).status_code == 404
            assert web.get("/chats/ben/streams/open", headers=ben).text == ""
            assert web.get("/chats/ana").json()[2]["status"] == "pending"
            web.delete("/chats/ana/streams")
            assert db.table[2]["status"] == "stopped"
            items.put(None)
            web.portal.call(guide["streams"]._client.close)
