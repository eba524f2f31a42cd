"""Reads the chunks of one reply as server-sent events, and continues after a lost connection."""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any

import httpx2

from .errors import Refused, Unreachable
from .transport import Http, pause

# The most consecutive attempts to connect. They last about as long as the reply's writer retries during an outage.
RECONNECTS_MAX = 20


async def reply_chunks(http: Http, stream_path: str, *, as_text: bool) -> AsyncGenerator[Any, None]:
    query = {"from": 0, "as": "text" if as_text else None}
    failures = 0
    while True:
        url = http.urls[0]
        try:
            async with aclosing(http.server_sent_events(url + stream_path, sets_pings=False, **query)) as events:
                async for fields in events:
                    if b"id" in fields:
                        query["from"] = int(fields[b"id"].rpartition(b":")[2]) + 1
                        failures = 0
                    if fields.get(b"data", b"[DONE]") != b"[DONE]":
                        yield json.loads(fields[b"data"])
            return
        except (Refused, httpx2.TransportError) as error:
            failures += 1
            if isinstance(error, Refused) and (failures == RECONNECTS_MAX or not error.is_transient()):
                raise
            if failures == RECONNECTS_MAX:
                raise Unreachable(f"no response from Fastpaca at {url}: {error!r}") from error
            http.leave(url, error)
        await http.runtime.sleep(pause(failures))
