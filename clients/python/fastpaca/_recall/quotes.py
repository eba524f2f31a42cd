"""Removes the message from a provider's error before the error is stored.

The message may quote the request, including excerpts of other chats, which must never be stored.
"""

from __future__ import annotations

import json
from typing import Any

from .._data.formats import encode
from .._types import Json

OMITTED = "The message is omitted, since it may quote excerpts of other chats."


def reduced(error: BaseException) -> Json:
    """Returns the error to store with a failed reply: its type and code, and a placeholder as its message."""
    code = getattr(error, "code", None)
    return {"type": type(error).__name__, "message": OMITTED} | ({"code": code} if isinstance(code, str) else {})


def summary(error: BaseException) -> str:
    return ": ".join(filter(None, map(reduced(error).get, ("type", "code", "message"))))


def reduced_chunk(chunk: bytes | None) -> bytes | None:
    """Replaces the message of a provider's error chunk with a placeholder. Returns other chunks unchanged."""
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
    """Hides an error's message from a framework that stores its `str` or `repr`. Tracebacks still show it as a note."""
    kind = type(error)
    message = str(error)
    text = summary(error)
    error.args = (text,)
    vars(error)["__notes__"] = [*getattr(error, "__notes__", ()), message]
    if str(error) in (text, repr(text)) and kind.__repr__ is BaseException.__repr__:
        return error
    methods = {
        "__str__": BaseException.__str__,
        "__repr__": BaseException.__repr__,
        # Pickle the error as its original class, because a task queue's worker could not import this subclass.
        "__reduce__": lambda self: (kind, *kind.__reduce__(self)[1:]),
    }
    try:
        error.__class__ = type(kind.__name__, (kind,), {"__module__": kind.__module__, "__slots__": (), **methods})
    except TypeError:
        # The class of a built-in exception cannot be replaced, so wrap the error instead. An `OSError` needs no
        # wrapper, because its message comes from the operating system.
        if not isinstance(error, OSError):
            wrapper = RuntimeError(text)
            wrapper.__cause__ = error
            return wrapper
    return error
