"""The two errors of a request."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from .._types import Json


class Refused(Exception):
    """An error response. `code` is for programs, and `body` has all its fields."""

    # Pickles name this module, and the workers of a job queue may run another release.
    __module__ = "fastpaca._http"

    def __init__(self, status: int, body: Json, retry_after: float = 0) -> None:
        super().__init__(f"{status} {body.get('error')}: {body.get('message')}")
        self.status = status
        self.body = body
        self.retry_after = retry_after
        self.code = body.get("error")

    def __reduce__(self) -> tuple[Any, ...]:
        # Job queues and process pools pickle exceptions.
        return type(self), (self.status, self.body, self.retry_after)

    @property
    def details(self) -> Json:
        """The fields of `body` other than `error` and `message`."""
        return {name: value for name, value in self.body.items() if name not in ("error", "message")}

    def is_transient(self) -> bool:
        """Whether the same request may succeed later. 502 and 504 come from proxies."""
        return self.status in (429, 502, 503, 504)

    def may_pass(self) -> bool:
        """The older name of `is_transient`."""
        return self.is_transient()


class Unreachable(ConnectionError):
    """No response arrived. A write may have been applied."""

    __module__ = "fastpaca._http"


@contextmanager
def ignoring(*codes: str) -> Iterator[None]:
    """Like `suppress(Refused)`, for only these codes."""
    try:
        yield
    except Refused as rejection:
        if rejection.code not in codes:
            raise
