"""The fixtures `fastpaca` and `async_fastpaca`: clients of a real server that has no conversations yet.

All tests share one server, and what a test leaves behind is erased after it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any
from urllib.parse import unquote

import pytest

from . import AsyncFastpaca, Fastpaca, Json, Refused
from ._http import Http
from ._http.transport import Received

__all__ = ["async_fastpaca", "fastpaca", "fastpaca_server", "reuse_ids"]


@pytest.fixture(scope="session")
def fastpaca_server() -> Iterator[Fastpaca]:
    """A client of the embedded server that all tests share. Override this fixture to change the server's settings."""
    with Fastpaca.embedded() as owner:
        yield owner


@pytest.fixture
def fastpaca(fastpaca_server: Fastpaca, _fastpaca_erased: set[str]) -> Iterator[Fastpaca]:
    """A blocking client of the shared test server. All conversations are erased after each test."""
    with Fastpaca(
        fastpaca_server.url, fastpaca_server.key, key_name=fastpaca_server.key_name, trust_env=False
    ) as client:
        reuse_ids(client, _fastpaca_erased)
        yield client


@pytest.fixture
def async_fastpaca(fastpaca_server: Fastpaca, _fastpaca_erased: set[str]) -> AsyncFastpaca:
    """An asynchronous client of the shared test server. Close the client to wait for its background work."""
    client = AsyncFastpaca(fastpaca_server.url, fastpaca_server.key, key_name=fastpaca_server.key_name, trust_env=False)
    reuse_ids(client, _fastpaca_erased)
    return client


@pytest.fixture
def _fastpaca_erased(fastpaca_server: Fastpaca) -> Iterator[set[str]]:
    """Collects the IDs that the current test erases, and erases all remaining conversations after the test."""
    yield set()
    for conversation in list(fastpaca_server.conversations()):
        fastpaca_server.erase(conversation["id"])


def reuse_ids(client: Fastpaca | AsyncFastpaca, erased: set[str]) -> None:
    """Lets a client reuse the conversation IDs that were erased after earlier tests, which the server would reject.

    `erased` collects the IDs that the current test erases. Writes to those IDs are still rejected, as in production.
    """
    client._http = ReusingHttp(client, erased)


class ReusingHttp(Http):
    def __init__(self, client: Fastpaca | AsyncFastpaca, erased: set[str]) -> None:
        vars(self).update(vars(client._http))
        self._erased = erased

    async def exchange(
        self, method: str, path: str, body: Json | bytes | None, query: Json, *more: Any, **options: Any
    ) -> Received:
        conversation = "/".join(path.split("/")[:4])
        id = unquote(conversation.rpartition("/")[2])
        if query.get("erase"):
            self._erased.add(id)
        try:
            return await super().exchange(method, path, body, query, *more, **options)
        except Refused as rejection:
            create = body.get("create") if isinstance(body, dict) else None
            # Without `retry_after_ms`, the cause is a `since`, which no new conversation would satisfy.
            is_recently_erased = rejection.code == "erased" and "retry_after_ms" in rejection.body
            if not is_recently_erased or id in self._erased or create is None:
                raise
        await self.json("PUT", conversation, create)
        return await super().exchange(method, path, body, query, *more, **options)
