"""What an adapter stores with a model's message about the call that produced it, and what follows for its reasoning."""

from __future__ import annotations

import hashlib
import json
import re
from typing import TypedDict

from ._budget import with_window
from ._types import Json

# As in `claude-3-7-sonnet-20250219` and `us.anthropic.claude-opus-5-5-v1:0`.
CLAUDE_VERSION = re.compile(r"claude\D*(\d\d?)(?:[-.](\d\d?))?(?!\d)", re.IGNORECASE)


class Receipt(TypedDict):
    reserved_tokens: int
    # A digest of the messages that the model got.
    prefix: str
    model: str | None


def receipt(window: Json, model: str | None) -> Receipt | None:
    """`None` unless the window was read for a described call."""
    if "reserved_tokens" not in window:
        return None
    return {"reserved_tokens": window["reserved_tokens"], "prefix": prefixes(window["messages"])[-1], "model": model}


def billed(event: Json, reserved_tokens: int, input_tokens: int | None) -> Json:
    """Adds the bill, unless it is 0: frameworks report that if the provider has sent no usage.

    Pass 0 also if the provider has run tools itself, because its usage is then the sum of several requests.
    """
    return with_window(event, billed_tokens=input_tokens, reserved_tokens=reserved_tokens) if input_tokens else event


def with_receipt(framework: str, event: Json, receipt: Receipt | None, input_tokens: int | None) -> Json:
    if receipt is None:
        return event
    if has_reasoning(event["content"]):
        event["metadata"][framework]["receipt"] = receipt
    return billed(event, receipt["reserved_tokens"], input_tokens)


def outdated_reasoning(framework: str, window: list[Json]) -> set[int]:
    """The positions of the messages that must do without their reasoning, because earlier messages have changed.

    Older models need it while their tool calls are open, so the current turn keeps theirs.
    """
    receipts = {
        at: message["metadata"].get(framework, {}).get("receipt")
        for at, message in enumerate(window)
        if has_reasoning(message["parts"])
    }
    last_user = max((at for at, message in enumerate(window) if message["role"] == "user"), default=0)
    changes = (m["seq"] != seq or "to_seq" in m or m.get("erased") for seq, m in enumerate(window[: last_user + 1], 1))
    has_gaps, digests = any(changes), prefixes(window) if any(receipts.values()) else []

    def is_outdated(at: int, receipt: Receipt | None) -> bool:
        if receipt is None:
            return has_gaps and at < last_user
        return receipt["prefix"] != digests[at] and (at < last_user or binds_reasoning(receipt["model"]))

    return {at for at, receipt in receipts.items() if is_outdated(at, receipt)}


def binds_reasoning(model: str | None) -> bool:
    """Whether the model rejects its own reasoning once an earlier message has changed."""
    version = CLAUDE_VERSION.search(model or "")
    return version is not None and (int(version[1]), int(version[2] or 0)) > (5, 0)


def has_reasoning(parts: list[Json]) -> bool:
    return any(part["type"] == "reasoning" for part in parts)


def prefixes(window: list[Json]) -> list[str]:
    """A digest of the first n messages, for each n from 0."""
    digests = [""]
    for message in window:
        text = json.dumps([digests[-1], message["role"], message["parts"]], sort_keys=True)
        digests.append(hashlib.sha256(text.encode()).hexdigest()[:16])
    return digests
