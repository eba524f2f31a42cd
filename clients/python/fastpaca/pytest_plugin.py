"""The fixtures `fastpaca` and `async_fastpaca`: clients of a real server that has no conversations yet.

All tests share one server, and what a test leaves behind is erased after it.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from . import AsyncFastpaca, Fastpaca, Json, Refused


@pytest.fixture(scope="session")
def fastpaca_server() -> Iterator[Fastpaca]:
    """The shared server. Override this fixture to pass settings to `Fastpaca.embedded`."""
    with Fastpaca.embedded() as owner:
        yield owner


@pytest.fixture
def fastpaca(fastpaca_server: Fastpaca, _fastpaca_erased: set[str]) -> Iterator[Fastpaca]:
    """A client of an empty server."""
    with Fastpaca(
        fastpaca_server.url, fastpaca_server.key, key_name=fastpaca_server.key_name, trust_env=False
    ) as client:
        reuse_ids(client._inner, _fastpaca_erased)
        yield client


@pytest.fixture
def async_fastpaca(fastpaca_server: Fastpaca, _fastpaca_erased: set[str]) -> AsyncFastpaca:
    """An asynchronous client of the same server. Close it to wait for its background work."""
    client = AsyncFastpaca(fastpaca_server.url, fastpaca_server.key, key_name=fastpaca_server.key_name, trust_env=False)
    reuse_ids(client, _fastpaca_erased)
    return client


@pytest.fixture
def _fastpaca_erased(fastpaca_server: Fastpaca) -> Iterator[set[str]]:
    """The IDs that the current test has erased. Erases all others after it."""
    yield set()
    for conversation in list(fastpaca_server.conversations()):
        fastpaca_server.erase(conversation["id"])


def reuse_ids(client: AsyncFastpaca, erased: set[str]) -> None:
    """Lets writes create the IDs of earlier tests again. IDs that this test erases are rejected, as in production."""
    write = client._write
    erase = client.erase

    async def write_again(conversation: str, action: str, body: Json) -> Json:
        try:
            return await write(conversation, action, body)
        except Refused as rejection:
            if rejection.code != "erased" or conversation in erased:
                raise
        await client.put(conversation, **body["create"])
        return await write(conversation, action, body)

    async def erase_for_good(conversation: str) -> Json:
        erased.add(conversation)
        return await erase(conversation)

    vars(client).update(_write=write_again, erase=erase_for_good)
