"""Runs a handler for each conversation whose reply is due. The server keeps all state.

A worker has one listing open, and only while it has room for another turn. It takes random rows of the oldest page,
because workers that all took the first row would mostly lose the race for it.
"""

from __future__ import annotations

import random
import uuid
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress

from ._due_turn import DueTurn, current
from ._http import Refused, Unreachable, log, path
from ._http.errors import ignoring
from ._http.transport import Http
from ._http.watch import read_if_changed
from ._runtime import setting
from ._types import Json, ReplyOptions

WAIT_SECONDS = 55
# The pause between two listings that cannot wait for a change, as during an outage.
POLL_SECONDS = 1
# The shortest silence after which the server abandons a reply.
IDLE_SECONDS_MIN = 5
# The errors which mean that another worker has the turn, or that the user has ended it.
LOST_RACE = ("moved_on", "replying", "conflict", "taken_over", "reply_ended", "erased", "tombstoned", "not_found")

# Identifies one attempt at a turn. A handler that hangs must not keep its worker from the turn's next attempt.
Attempt = tuple[str, int, int]


def attempt_of(row: Json) -> Attempt:
    return row["id"], row["version"], row.get("losses", 0)


class Worker:
    def __init__(
        self, http: Http, handler: Callable[[Json], object], filters: Json, concurrency: int, options: ReplyOptions
    ) -> None:
        self._http = http
        self._handler = handler
        self._query = filters | {"queue": "due", "order": "oldest"}
        self._concurrency = concurrency
        self._options = options
        self._running: dict[Attempt, DueTurn] = {}
        self._is_stopped = False
        self._changed = http.runtime.signal()

    def stop(self) -> None:
        self._is_stopped = True
        self._changed.notify()

    async def run(self) -> None:
        """Takes turns until it is stopped, cancelled or interrupted, and then waits for the running ones."""
        try:
            while rows := await self._next_rows():
                for row in random.sample(rows, min(len(rows), self._room)):
                    turn = DueTurn(row["id"], self._options, losses=row.get("losses", 0), version=row["version"])
                    self._running[attempt_of(row)] = turn
                    self._http.runtime.spawn(self._take(row, turn))
        finally:
            self.stop()
            await self._changed.until(lambda: not self._running)

    @property
    def _room(self) -> int:
        return self._concurrency - len(self._running)

    async def _next_rows(self) -> list[Json]:
        """Waits for room and for due conversations. Returns no rows once the worker is stopped."""
        await self._changed.until(lambda: self._is_stopped or self._room > 0)
        found = Future[list[Json]]()

        async def find() -> None:
            try:
                found.set_result(await self._await_rows())
            except Exception as error:
                found.set_exception(error)
            self._changed.notify()

        # List in the background, because nothing can interrupt the long poll of a blocking client.
        cancel = self._http.runtime.spawn(find(), awaited=False)
        try:
            await self._changed.until(lambda: self._is_stopped or found.done())
        finally:
            cancel()
        return [] if self._is_stopped else found.result()

    async def _await_rows(self) -> list[Json]:
        etag = None
        while not self._is_stopped:
            try:
                rows, etag = await self._list(etag)
            except (Refused, Unreachable) as error:
                if isinstance(error, Refused) and not error.is_transient():
                    raise
                if not self._is_stopped:
                    log.warning("The due conversations could not be listed, and are being retried: %s", error)
                rows, etag = [], None
            if rows:
                return rows
            if etag is None:
                await self._http.runtime.sleep(POLL_SECONDS)
        return []

    async def _list(self, etag: str | None) -> tuple[list[Json], str | None]:
        """Returns the first rows that this worker is not running, and the ETag with which to wait for a change."""
        # A handler's own writes change the version of its turn, which stays due until the reply begins. Look before
        # listing, since a reply may begin while the response is on its way.
        preparing = {(turn.id, turn.losses) for turn in self._running.copy().values() if not turn.has_begun}
        response = await read_if_changed(self._http, self._query, etag, WAIT_SECONDS)
        if response is None:
            return [], None
        page = response.body
        # A wait notices only changes of the first page, which the conversations of other tenants can leave empty.
        etag = response.headers.get("etag") if page["next_cursor"] is None else None
        while True:
            new = [row for row in page["conversations"] if attempt_of(row) not in self._running]
            rows = [row for row in new if (row["id"], row.get("losses", 0)) not in preparing]
            if rows or page["next_cursor"] is None:
                # If a preparing handler is outdated and ends, the page does not change. So poll instead of waiting.
                return rows, etag if rows == new else None
            page = await self._http.json("GET", "/v1/conversations", None, **self._query, cursor=page["next_cursor"])

    async def _take(self, row: Json, turn: DueTurn) -> None:
        attempt = attempt_of(row)
        try:
            await self._handle(row, turn)
            if not turn.has_begun:
                await self._count_loss(turn)
        except (Refused, Unreachable) as error:
            log.warning("The turn in %r could not be given up: %s", turn.id, error)
            await self._http.runtime.sleep(POLL_SECONDS)
        finally:
            del self._running[attempt]
            self._changed.notify()

    async def _handle(self, row: Json, turn: DueTurn) -> None:
        try:
            with setting(current, turn), ignoring(*LOST_RACE):
                await self._http.runtime.call(self._handler, row)
        except Exception:
            log.exception("The handler for %r failed", turn.id)
        for wait in turn.replies:
            with suppress(Exception):  # The reply has logged its error.
                await wait()

    async def _count_loss(self, turn: DueTurn) -> None:
        """Counts a loss if the turn is still due, or workers would run a broken handler forever.

        It begins a reply and leaves it silent, so that the server abandons the reply after a few seconds.
        """
        with ignoring(*LOST_RACE):
            state = await self._http.json("GET", path(turn.id, "queue"))
            if state.get("queue") != "due" or state.get("losses", 0) != turn.losses:
                return
            begin = {"format": "json", "idle_seconds": IDLE_SECONDS_MIN, "if_transcript": turn.version, **turn.options}
            await self._http.json("PUT", path(turn.id, "replies", str(uuid.uuid4())), begin)
            log.warning("The handler for %r began no reply. That counts as one of the turn's attempts.", turn.id)
