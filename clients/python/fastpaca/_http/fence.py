"""Keeps late requests away from a conversation that was cleared meanwhile.

An erased ID can be created again, and the server accepts a plain request for either conversation. But it rejects a
request with `since=VERSION` as `erased`, unless the conversation that had this version still exists.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import AbstractContextManager
from typing import Any

from .._runtime import setting
from .._types import Json
from .errors import Refused
from .transport import Fence, Http, Received, fences, path


def behind(fence: Fence) -> AbstractContextManager[None]:
    """Returns a context in which requests carry this fence's `since`. Do not call the application's code in it."""
    return setting(fences, (*fences.get(), fence))


def fenced(id: str, since: int | None) -> AbstractContextManager[None]:
    """Returns a context in which this conversation's requests raise `erased` after a clear since that version."""
    return behind(Fence(path(id), since))


def cleared(id: str) -> Refused:
    return Refused(409, {"error": "erased", "message": f"{id!r} was cleared or erased meanwhile"})


class FencedHttp:
    """Wraps `Http` for a handle with the option `since`."""

    def __init__(self, http: Http, id: str, since: int) -> None:
        self._http = http
        self._fence = Fence(path(id), since)

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_http"), name)

    async def json(self, method: str, path: str, body: Json | bytes | None = None, **query: Any) -> Any:
        return (await self.exchange(method, path, body, query)).body

    async def exchange(self, *request: Any, **options: Any) -> Received:
        with behind(self._fence):
            return await self._http.exchange(*request, **options)

    def server_sent_events(self, url: str, **query: Any) -> AsyncGenerator[dict[bytes, bytes], None]:
        return self._http.server_sent_events(url, **self._fence.added_to(query))
