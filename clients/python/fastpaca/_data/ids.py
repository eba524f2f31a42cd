"""Converts the application's IDs to strings.

Missing values are rejected. Otherwise `None` would become the ID "None", and unrelated users would share a
conversation.
"""

from __future__ import annotations

import inspect
import math
from typing import Any
from uuid import UUID

# The types of a conversation ID. Other database keys, such as an `ObjectId`, also work at run time.
Id = str | int | UUID


def conversation_id(value: object) -> str:
    if is_missing(value):
        raise invalid(value)
    return str(value)


def adapters_id(value: object, prefix: str) -> str:
    # Reject an empty value here if there is a prefix, because the prefix alone would pass the later check for empty
    # IDs.
    if is_missing(value) or (prefix and value == ""):
        raise invalid(value)
    # Do not replace the f-string with `str()`, because the IDs of stored chats depend on it. In Python 3.10, `str()`
    # returns a different string for a member of a `(str, Enum)`.
    return f"{prefix}{value}"


def invalid(value: object) -> TypeError:
    return TypeError(f"a conversation ID must be a string, a number or a UUID, not {value!r:.80}")


def id_prefix(value: object) -> str:
    if is_missing(value):
        raise TypeError(f"`prefix` must be a string, not {value!r:.80}")
    return f"{value}"


def is_missing(value: object) -> bool:
    """Whether a value cannot be meant as an ID: `None`, a boolean, NaN, an uncalled function or an unawaited result."""
    if type(value) is str:
        return False
    is_pending = inspect.isroutine(value) or inspect.isawaitable(value)
    return value is None or isinstance(value, bool) or is_pending or is_nan(value)


def is_nan(value: Any) -> bool:
    """Whether a value is NaN, or pandas' `NA` or `NaT`."""
    return math.isnan(value) if isinstance(value, float) else type(value).__name__ in ("NAType", "NaTType")
