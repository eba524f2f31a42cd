"""Defines the exceptions of a failed request: `Refused` for an error response, and `Unreachable` for no response."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from .._types import Json


class Refused(Exception):
    """The server has responded with an error. Check `code`, such as `"not_found"`, to tell errors apart."""

    # Keep the module name the same in every release. A pickled exception contains that name, and may be loaded by a job
    # queue's worker that runs another release.
    __module__ = "fastpaca._http"
    # Whether this was the response to a retry, so that the server may have applied an earlier attempt.
    _was_resent = False

    def __init__(self, status: int, body: Json, retry_after: float = 0) -> None:
        """The arguments are also available as attributes.

        Args:
            status: The HTTP status.
            body: The response's JSON, with `error`, `message` and any details.
            retry_after: How many seconds the server asks you to wait before a retry. Defaults to 0, for a response
                without a `Retry-After` header.
        """
        super().__init__(f"{status} {body.get('error')}: {body.get('message')}")
        self.status = status
        self.body = body
        self.retry_after = retry_after
        self.code = body.get("error")

    def __reduce__(self) -> tuple[Any, ...]:
        # Make the exception picklable with its constructor's arguments, as job queues and process pools require.
        return type(self), (self.status, self.body, self.retry_after)

    @property
    def details(self) -> Json:
        """The fields of `body` other than `error` and `message`."""
        return {name: value for name, value in self.body.items() if name not in ("error", "message")}

    def is_transient(self) -> bool:
        """Whether the same request may succeed later, as after a rate limit or an outage."""
        return self.status in (429, 502, 503, 504)


class Unreachable(ConnectionError):
    """No node has responded, despite retries. If the request was a write, it may still have been applied."""

    __module__ = "fastpaca._http"


@contextmanager
def ignoring(*codes: str) -> Iterator[None]:
    """Returns a context that suppresses a `Refused` exception if its error code is one of `codes`."""
    try:
        yield
    except Refused as rejection:
        if rejection.code not in codes:
            raise


def is_outdated(rejection: Refused) -> bool:
    """Whether a write has failed its `if_transcript`. The code `moved_on` has other causes too."""
    return rejection.code == "moved_on" and "rewritten" in rejection.body


@contextmanager
def ignoring_outdated() -> Iterator[None]:
    try:
        yield
    except Refused as rejection:
        if not is_outdated(rejection):
            raise
