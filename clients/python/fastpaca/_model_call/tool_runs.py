"""Detects that the application's model function has run tools itself. A retry would run those tools again."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Any

from .._data.messages import messages_of

# Matches a field or type name that identifies a tool result in one of the providers' formats.
RESULT = re.compile(r"tool_call_id|tool_use_id|_call_output|functionResponse|function_(response|result)|toolResult")


class GivenRequest:
    """Remembers the request that was passed to the application's function, to detect what the function adds."""

    def __init__(self, request: Any) -> None:
        self._messages = messages_of(request)
        self._count = len(self._messages)

    def was_continued(self, errors: list[BaseException]) -> bool:
        """Whether the function has added a tool result to the request's messages, or sent one in a failed request."""
        given = count_results(self._messages[: self._count])
        return any(count_results(messages) > given for messages in [self._messages, *map(sent_with, errors)])


def sent_with(error: Any) -> list[Any]:
    """Returns the messages of the HTTP request that the SDKs of OpenAI, Anthropic and Google attach to an error."""
    # Ignore failures to read the request. The error may have no request, or the HTTP library may not have kept its
    # body.
    with suppress(Exception):
        request = getattr(error, "request", None) or error.response.request
        return messages_of(json.loads(getattr(request, "content", None) or request.body))
    return []


def count_results(messages: list[Any]) -> int:
    return len(RESULT.findall(repr(messages)))
