"""Keeps a late write out of a conversation that was cleared while the write was being prepared.

An erased ID can be created again, as a new *generation*, and the server accepts an unconditional write to either. But
the versions of the new generation continue above the old ones, so a version that was read earlier tells them apart.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

from .errors import Refused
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

    Raises `erased` if that generation is gone. Any other change of the conversation only repeats the write. The
    attempts need no limit, because each conflict means that another write has succeeded. With `version=None`, the write
    is unconditional.
    """
    while True:
        try:
            return await write(version)
        except Refused as rejection:
            if version is None:
                raise
            version = await version_after(rejection, http, id, version)


async def version_after(rejection: Refused, http: Http, id: str, version: int) -> int:
    """Returns the version at which to repeat a write that was rejected at `version`.

    Raises the rejection unless it is a conflict with another write, and `erased` if the conversation was cleared.
    """
    current: int = rejection.body.get("current_version", version)
    if rejection.code != "conflict" or current == version:
        raise rejection
    # A lower version cannot belong to a new generation. The conversation was restored from a backup.
    if current > version:
        await check_generation(http, id, version)
    return current
