"""Decides how long a request is retried, so that a run waits for an outage once, and not once for each request.

After a request has used up its retries, or the run is cancelled, the run is *ending*: each further request is tried
only once at each node. Only requests that store the results of finished tools and tasks are still retried, until a
deadline that they share.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass

from .._runtime import setting

ATTEMPTS_MAX = 6
"""How often a request is tried at each node, if it fails with a transient error."""
# The shortest timeout of an attempt. It applies when the deadline for retries is near or has passed.
LAST_ATTEMPT_SECONDS = 1


@dataclass
class Outage:
    """The retry state that all requests of one run share. A successful write resets it."""

    is_ending: bool = False
    # The `time.monotonic()` at which to stop retrying the results of tools and tasks. The deadline is set when the
    # first result fails to be stored.
    deadline: float | None = None
    ended_at: float = 0

    def end(self) -> None:
        self.is_ending = False
        self.deadline = None
        self.ended_at = time.monotonic()

    @contextmanager
    def shared(self) -> Iterator[None]:
        """Returns a context in which all requests share this state."""
        with setting(current, self), setting(result_wait, None), noting_cancellation():
            yield


current: ContextVar[Outage | None] = ContextVar("fastpaca_outage", default=None)
# While a result of a tool or task is being stored: the time at which it was ready, and for how many seconds to retry.
result_wait: ContextVar[tuple[float, float] | None] = ContextVar("fastpaca_result", default=None)


def saving_results(seconds: float) -> AbstractContextManager[None]:
    """Returns a context whose requests are retried for this long, because they store work that must not run twice."""
    return setting(result_wait, result_wait.get() or (time.monotonic(), seconds))


@contextmanager
def noting_cancellation() -> Iterator[None]:
    """Marks the run as ending if the code inside is cancelled or interrupted."""
    try:
        yield
    except BaseException as error:
        if not isinstance(error, Exception) and (outage := current.get()):
            outage.is_ending = True
        raise


class Retries:
    """The retry state of one request. It is retried for `patience` seconds, or a few times if that is 0."""

    def __init__(self, patience: float) -> None:
        self._outage = current.get() or Outage()
        self._has_failed = False
        wait = result_wait.get()
        self._is_result = wait is not None
        self._until = time.monotonic() + patience if patience else None
        if wait:
            self._until = max(wait[0], self._outage.ended_at) + max(wait[1], patience)

    @property
    def is_patient(self) -> bool:
        return self._until is not None

    def timeout(self, seconds: float) -> float:
        """Caps the next attempt's timeout at the deadline, so that a silent server delays a run only once."""
        deadline = self._outage.deadline
        if deadline is None and (self._has_failed or self._outage.is_ending):
            deadline = self._until
        if deadline is None:
            return seconds
        return min(seconds, max(deadline - time.monotonic(), LAST_ATTEMPT_SECONDS))

    def note_written(self) -> None:
        self._outage.end()

    def gives_up(self, rounds: int) -> bool:
        """Records a failed attempt, and returns whether to stop. `rounds` is how often each node has been tried."""
        outage = self._outage
        if rounds == 0:
            return False
        self._has_failed = True
        if self._until is None:
            goes_on = not outage.is_ending and rounds < ATTEMPTS_MAX
        elif self._is_result:
            outage.deadline = outage.deadline or self._until
            goes_on = time.monotonic() < min(outage.deadline, self._until)
        else:
            goes_on = not outage.is_ending and time.monotonic() < self._until
        outage.is_ending |= not goes_on
        return not goes_on
