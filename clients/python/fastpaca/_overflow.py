"""Picks out the errors that may mean that a request was too long. The server knows the providers' wordings."""

from __future__ import annotations

from typing import Any

from ._formats import encode
from ._http import Refused

# At four bytes each, this is what a report may have.
CHARACTERS_MAX = 2_048
CAUSES_MAX = 8
# The chunks of OpenAI Responses that precede the error of a stream.
PRELUDE = ("response.queued", "response.created", "response.in_progress")


def overflow_text(error: object) -> str | None:
    """`None` for an exception that cannot be an overflow, such as a timeout. A framework's may wrap the provider's."""
    if not isinstance(error, BaseException):
        return (error if isinstance(error, str) else encode(error).decode())[:CHARACTERS_MAX]
    cause: BaseException | None = error
    for _ in range(CAUSES_MAX):
        if cause is None or isinstance(cause, Refused):
            break
        status = status_of(cause)
        body = getattr(cause, "body", None)
        # An error inside a stream has a body, and the stream's status or none.
        if status in (400, 413, 422) or (body and status in (None, 200)):
            return f"{cause} {body or ''}"[:CHARACTERS_MAX]
        cause = cause.__cause__
    return None


def status_of(error: BaseException) -> int | None:
    """Where the SDKs of OpenAI, Anthropic, Google and AWS, and HTTP libraries, keep it."""
    response: Any = getattr(error, "response", None)
    if isinstance(response, dict):
        found = [response.get("ResponseMetadata", {}).get("HTTPStatusCode")]
    else:
        found = [getattr(owner, name, None) for owner in (error, response) for name in ("status_code", "code")]
    return next((status for status in found if isinstance(status, int)), None)


def is_output(chunk: Any) -> bool:
    return (chunk.get("type") if isinstance(chunk, dict) else getattr(chunk, "type", None)) not in PRELUDE
