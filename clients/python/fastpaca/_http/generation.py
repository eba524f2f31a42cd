"""Keeps a late write out of a conversation that was cleared while the write was being prepared.

An erased ID can be created again, as a new *generation*, and the server accepts an unconditional write to either. But
the versions of the new generation continue above the old ones, so a version that was read earlier tells them apart.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

from .errors import Refused
from .outage import ATTEMPTS_MAX
from .transport import Http, path

T = TypeVar("T")


def cleared(id: str) -> Refused:
    return Refused(409, {"error": "erased", "message": f"{id!r} was cleared or erased meanwhile"})


async def check_generation(http: Http, id: str, version: int) -> None:
    """Raises `erased` if the conversation was cleared or erased since it had this version."""
    try:
        # The server has a fingerprint for each version of the current generation, and for no other.
        await http.json("GET", path(id, "fingerprint"), at_version=version)
    except Refused as rejection:
        if rejection.code != "not_found":
            raise
        raise cleared(id) from None


async def in_generation(http: Http, id: str, version: int | None, write: Callable[[int | None], Awaitable[T]]) -> T:
    """Calls `write` with an `if_version`, so that it reaches only the generation that had `version`.

    Raises `erased` if that generation is gone. Any other change of the conversation only repeats the write. With
    `version=None`, the write is unconditional.
    """
    for _ in range(ATTEMPTS_MAX):
        try:
            return await write(version)
        except Refused as rejection:
            if rejection.code != "conflict" or version is None:
                raise
            current = rejection.body["current_version"]
        # A lower version cannot belong to a new generation. The conversation was restored from a backup.
        if current > version:
            await check_generation(http, id, version)
        version = current
    # Other writers keep coming first. Rely on the check that has just passed, rather than lose the write.
    return await write(None)
