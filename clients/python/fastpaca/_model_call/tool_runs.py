"""Notices that the function of a model call has run tools, so that it is not called again."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Any

from .._data.messages import messages_of

# Each tool result has one of these, in every format.
RESULT = re.compile(r"tool_call_id|tool_use_id|_call_output|functionResponse|function_response|toolResult")


class GivenRequest:
    """Remembers the request that was passed to the application's function, to detect what the function adds."""

    def __init__(self, request: Any) -> None:
        self._messages = messages_of(request)
        self._count = len(self._messages)

    def was_continued(self, errors: list[BaseException]) -> bool:
        """Whether its list of messages, or the HTTP request that has failed, has gained a tool result."""
        given = count_results(self._messages[: self._count])
        return any(count_results(messages) > given for messages in [self._messages, *map(sent_with, errors)])


def sent_with(error: Any) -> list[Any]:
    """The messages of the request that the SDKs of OpenAI, Anthropic and Google keep with an error."""
    # HTTP libraries raise for a body that they have not kept.
    with suppress(Exception):
        request = getattr(error, "request", None) or error.response.request
        return messages_of(json.loads(getattr(request, "content", None) or request.body))
    return []


def count_results(messages: list[Any]) -> int:
    return len(RESULT.findall(repr(messages)))
