"""Decides how long a request is retried, so that an agent's run waits for an outage once, not once per request.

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
"""The maximum number of attempts at each node for an ordinary request that keeps failing with transient errors."""
# An HTTP attempt's timeout shrinks as the deadline for retries approaches, but not below this many seconds.
LAST_ATTEMPT_SECONDS = 1


@dataclass
class Outage:
    """The retry state that all requests of one agent run or reply share.

    Any successful request other than a `GET` resets the state.
    """

    is_ending: bool = False
    # The `time.monotonic()` at which to stop retrying the writes that store results of tools and tasks. The deadline is
    # set when the first such write has failed at every node.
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
# Set while the result of a tool or task is being stored. Contains the `time.monotonic()` at which the result was ready,
# and the number of seconds for which to retry the write.
result_wait: ContextVar[tuple[float, float] | None] = ContextVar("fastpaca_result", default=None)


def saving_results(seconds: float) -> AbstractContextManager[None]:
    """Returns a context that retries requests for `seconds`, to store the results of work that must not run twice."""
    return setting(result_wait, result_wait.get() or (time.monotonic(), seconds))


@contextmanager
def noting_cancellation() -> Iterator[None]:
    """Sets `is_ending` if the enclosed code is cancelled or interrupted, so that later requests give up quickly."""
    try:
        yield
    except BaseException as error:
        if not isinstance(error, Exception) and (outage := current.get()):
            outage.is_ending = True
        raise


class Retries:
    """Decides when to stop retrying one request: after `patience` seconds.

    If `patience` is 0, the request is tried up to `ATTEMPTS_MAX` times at each node. A request inside `saving_results`
    is always retried until a deadline. Any other request is tried only once at each node if its run was cancelled or
    has already given up on a request (`Outage.is_ending`).
    """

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
        """Returns the next attempt's timeout: `seconds`, capped at the time that remains for retries.

        The cap applies only if retries have a deadline, and a request has already failed at every node or the run was
        cancelled. It keeps an unresponsive server from delaying each request of a run by a full timeout.
        """
        deadline = self._outage.deadline
        if deadline is None and (self._has_failed or self._outage.is_ending):
            deadline = self._until
        if deadline is None:
            return seconds
        return min(seconds, max(deadline - time.monotonic(), LAST_ATTEMPT_SECONDS))

    def note_written(self) -> None:
        self._outage.end()

    def gives_up(self, rounds: int) -> bool:
        """Records a failed attempt, and returns whether to stop retrying.

        `rounds` counts the complete passes over all nodes. Until each node has been tried once, this method records
        nothing and returns false, even after the deadline.
        """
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
