"""Decides how long a request is retried, so that one outage costs a run one wait.

Once a request has given up, or the run is cancelled, the run is *ending*: each further request gets one attempt. Only
the results of finished tools and tasks are still retried, until a deadline that they share.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass

from .._runtime import setting

ATTEMPTS_MAX = 6
# How long an attempt waits for a silent server after the results' deadline.
LAST_ATTEMPT_SECONDS = 1


@dataclass
class Outage:
    """What the requests of one run know together. A write that succeeds ends the outage."""

    is_ending: bool = False
    # Set by the first result that cannot be stored. Times are those of `time.monotonic()`.
    deadline: float | None = None
    ended_at: float = 0

    def end(self) -> None:
        self.is_ending = False
        self.deadline = None
        self.ended_at = time.monotonic()

    @contextmanager
    def shared(self) -> Iterator[None]:
        """The requests inside are the run's."""
        with setting(current, self), setting(result_wait, None), noting_cancellation():
            yield


current: ContextVar[Outage | None] = ContextVar("fastpaca_outage", default=None)
# When the result that is being saved was ready, and how many seconds it waits.
result_wait: ContextVar[tuple[float, float] | None] = ContextVar("fastpaca_result", default=None)


def saving_results(seconds: float) -> AbstractContextManager[None]:
    """The requests inside store work that must not be done twice, so they outlast an outage of this length."""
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
    """Those of one request. With `patience`, it is retried for that many seconds, and otherwise a few times."""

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
        """That of the next attempt. A silent server must not cost each remaining write its whole timeout."""
        deadline = self._outage.deadline or ((self._has_failed or self._outage.is_ending) and self._until)
        return min(seconds, max(deadline - time.monotonic(), LAST_ATTEMPT_SECONDS)) if deadline else seconds

    def note_written(self) -> None:
        self._outage.end()

    def gives_up(self, rounds: int) -> bool:
        """After a failed attempt. `rounds` is how often each node was tried."""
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
