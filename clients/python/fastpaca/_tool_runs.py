"""Notices that tools have run: their results must be stored, and a function that has run them is not called again."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Any

from ._types import Json

# Each tool result has one of these, in every format.
RESULT = re.compile(r"tool_call_id|tool_use_id|_call_output|functionResponse|function_response|toolResult")


class GivenRequest:
    """A request as the function got it."""

    def __init__(self, request: Any) -> None:
        self._messages = messages_of(request)
        self._count = len(self._messages)

    def was_continued(self, errors: list[BaseException]) -> bool:
        """Whether its list of messages, or the HTTP request that has failed, has gained a tool result."""
        given = count_results(self._messages[: self._count])
        return any(count_results(messages) > given for messages in [self._messages, *map(sent_with, errors)])


def has_result(message: Any) -> bool:
    """Whether a message of any format, or an SDK's object for one, has the result of a tool."""

    def is_result(part: Any) -> bool:
        is_typed = member(part, "type") in ("tool-result", "tool_result")
        is_named = any(member(part, name) for name in ("toolResult", "functionResponse", "function_response"))
        return is_typed or is_named or str(member(part, "state")).startswith("output-")

    parts = member(message, "parts") or member(message, "content")
    is_whole = member(message, "role") == "tool" or str(member(message, "type")).endswith("_output")
    return is_whole or (isinstance(parts, list) and any(map(is_result, parts)))


def member(value: Any, name: str) -> Any:
    return value.get(name) if isinstance(value, dict) else getattr(value, name, None)


def sent_with(error: Any) -> list[Any]:
    """The messages of the request that the SDKs of OpenAI, Anthropic and Google keep with an error."""
    # HTTP libraries raise for a body that they have not kept.
    with suppress(Exception):
        request = getattr(error, "request", None) or error.response.request
        return messages_of(json.loads(getattr(request, "content", None) or request.body))
    return []


def messages_of(request: Json) -> list[Any]:
    return next((request[name] for name in ("messages", "input", "contents") if name in request), [])


def count_results(messages: list[Any]) -> int:
    return len(RESULT.findall(repr(messages)))
