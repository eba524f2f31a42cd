"""Requests, errors and retries. Every request of this package is safe to send twice."""

from __future__ import annotations

import json
import logging
import random
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any
from urllib.parse import quote

import httpx2

from ._formats import Json, encode
from ._runtime import Runtime

ATTEMPTS_MAX = 6
# The server pings every 30 seconds, so a stream that is silent for longer is broken.
SILENCE_MAX = 75
# Bounds the memory that remembers which warnings were logged.
WARNINGS_MAX = 100

log = logging.getLogger("fastpaca")


class Refused(Exception):
    """An error response. `code` is for programs, and `body` has all its fields."""

    def __init__(self, status: int, body: Json, retry_after: float = 0) -> None:
        super().__init__(f"{status} {body.get('error')}: {body.get('message')}")
        self.status, self.body, self.retry_after = status, body, retry_after
        self.code = body.get("error")

    def __reduce__(self) -> tuple[Any, ...]:
        # Job queues and process pools pickle exceptions.
        return type(self), (self.status, self.body, self.retry_after)

    def may_pass(self) -> bool:
        """Whether the same request may succeed later. 502 and 504 come from proxies."""
        return self.status in (429, 502, 503, 504)


class Unreachable(ConnectionError):
    """No response arrived. A write may have been applied."""


def pause(attempt: int) -> float:
    """Seconds before the next attempt: exponential backoff with jitter, up to 5 seconds."""
    return min(5, 0.1 * 2.0 ** min(attempt, 6)) * random.uniform(0.5, 1)


def path(conversation: str, *rest: str | int) -> str:
    # Dots are escaped too, or the segments `.` and `..` would lead to another resource.
    segments = (quote(str(segment), safe="") for segment in (conversation, *rest))
    return "/v1/conversations/" + "/".join(s if s.strip(".") else s.replace(".", "%2E") for s in segments)


def present(**fields: Any) -> Json:
    return {name: value for name, value in fields.items() if value is not None}


class Http:
    def __init__(self, runtime: Runtime, url: str, key: str | None, timeout: float) -> None:
        self.runtime, self.timeout = runtime, timeout
        self.url = (url if "://" in url else f"http://{url}").rstrip("/")
        self.headers = {"authorization": f"Bearer {key}"} if key else {}
        self._warned: set[str] = set()

    async def json(self, method: str, path: str, body: Json | bytes | None = None, **query: Any) -> Json:
        """The response's body, which is empty for `204`."""
        return (await self.exchange(method, path, body, query))[0]

    async def exchange(
        self, method: str, path: str, body: Json | bytes | None, query: Json, headers: dict[str, str] | None = None
    ) -> tuple[Json, int]:
        """The response's body, and the number of attempts that it took."""
        content = encode(body) if isinstance(body, dict) else body
        headers = {"content-type": "application/json", **(headers or {})}
        timeout = self.timeout + float(query.get("wait") or 0)
        attempt = 1
        while True:
            try:
                response = await self._open(method, path, query, headers, timeout, content)
                return await self._read(response), attempt
            except Refused as rejection:
                if attempt == ATTEMPTS_MAX or not rejection.may_pass():
                    raise
                await self.runtime.sleep(max(rejection.retry_after, pause(attempt)))
            except httpx2.TransportError as error:
                if attempt == ATTEMPTS_MAX:
                    raise Unreachable(f"no response from Fastpaca at {self.url}: {error!r}") from error
                await self.runtime.sleep(pause(attempt))
            attempt += 1

    async def server_sent_events(self, path: str, **query: Any) -> AsyncGenerator[dict[bytes, bytes], None]:
        """The fields of each complete event of one connection. Raises `EOFError` if no event will ever follow."""
        response = await self._open("GET", path, query, {"accept": "text/event-stream"}, SILENCE_MAX)
        if response.status_code == 204:
            await self._read(response)
            raise EOFError
        fields: dict[bytes, bytes] = {}
        line = bytearray()
        async with aclosing(self.runtime.body(response)) as body:
            async for piece in body:
                # Split as bytes: text is also split at U+2028, which messages may contain.
                for part in piece.splitlines(keepends=True):
                    line += part
                    if not line.endswith(b"\n"):
                        continue
                    name, colon, value = bytes(line).partition(b":")
                    line.clear()
                    if colon:
                        fields[name] = value.strip()
                    elif fields:
                        yield fields
                        fields = {}

    def warn_once(self, topic: str, message: str) -> None:
        if topic not in self._warned and len(self._warned) < WARNINGS_MAX:
            self._warned.add(topic)
            log.warning(message)

    async def _open(
        self, method: str, path: str, query: Json, headers: dict[str, str], timeout: float, content: bytes | None = None
    ) -> httpx2.Response:
        request = httpx2.Request(
            method,
            self.url + path,
            params=present(**query),
            content=content,
            headers=self.headers | headers,
            extensions={"timeout": httpx2.Timeout(timeout).as_dict()},
        )
        response = await self.runtime.send(request)
        if ignored := response.headers.get("fastpaca-ignored"):
            self.warn_once(ignored, f"Fastpaca ignored unknown fields or parameters: {ignored}")
        if not response.is_success:
            wait = response.headers.get("retry-after", "")
            raise Refused(response.status_code, await self._read(response), float(wait) if wait.isdecimal() else 0)
        return response

    async def _read(self, response: httpx2.Response) -> Json:
        content = b"".join([piece async for piece in self.runtime.body(response)])
        try:
            body = json.loads(content or b"{}")
        except ValueError:
            body = None
        if isinstance(body, dict):
            return body
        # Probably the page of a proxy.
        body = {"error": "invalid_response", "message": content[:200].decode(errors="replace")}
        if response.is_success:
            raise Refused(response.status_code, body)
        return body
