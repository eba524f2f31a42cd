"""Keeps a provider's error from carrying excerpts of other chats into a store. Its message may quote the request."""

from __future__ import annotations

import json
from typing import Any

from ._formats import encode
from ._types import Json

OMITTED = "The message is omitted, since it may quote excerpts of other chats."


def reduced(error: BaseException) -> Json:
    """The error of a reply."""
    code = getattr(error, "code", None)
    return {"type": type(error).__name__, "message": OMITTED} | ({"code": code} if isinstance(code, str) else {})


def summary(error: BaseException) -> str:
    return ": ".join(filter(None, map(reduced(error).get, ("type", "code", "message"))))


def reduced_chunk(chunk: bytes | None) -> bytes | None:
    """For the chunks with which a provider reports an error inside its stream."""
    if not (chunk and chunk.startswith(b"{") and b'"error"' in chunk):
        return chunk

    def reduce(error: Any) -> Any:
        kept = error if isinstance(error, dict) else {}
        return {name: kept[name] for name in ("type", "code", "status") if name in kept} | {"message": OMITTED}

    value = json.loads(chunk)
    for holder in (value, value.get("response")):
        if isinstance(holder, dict) and holder.get("error"):
            holder["error"] = reduce(holder["error"])
    if value.get("type") == "error":
        value |= {name: OMITTED for name in ("message", "errorText") if name in value}
    return encode(value)


def concealed(error: Exception) -> Exception:
    """For a framework that stores an error's `repr`. The message moves to a note, which tracebacks still show."""
    message = str(error)
    error.args = (summary(error),)
    vars(error)["__notes__"] = [*getattr(error, "__notes__", ()), message]
    if type(error).__repr__ is BaseException.__repr__:
        return error
    wrapper = RuntimeError(summary(error))
    wrapper.__cause__ = error
    return wrapper
