"""Faults that a proxy between the clients and the nodes plants. They prove that the checks can fail."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any

from cluster import Forward, Response, ServerEvent
from pages import LONG_WAIT

# Each fault, and a pattern for the violation that must report it.
EXPECTED = {
    "failing-window": "a read has failed: .*/window",
    "stale-window": "its window has version",
    "empty-window": "its window omits",
    "short-listing": "a listing omits it",
    "lost-append": r"is lost|an append got seq|event \d+ (was|is) word|its row has last_seq",
    "reversed-listing": "not in the order",
    "false-replying": "its row shows a reply",
    "false-last-seq": "its row has last_seq",
    "dropped-event": r"its stream has (version|event) \d+ after",
    "dropped-chunk": r"a reader of reply-\d+ has received|has ended early",
    "stale-waiting-list": "its row in a listing has version|a listing omits it",
    "late-waiting-list": "has not woken the waiting listing",
    "foreign-chat": "it is listed for another user",
}


class FaultyProxy:
    def __init__(self, fault: str) -> None:
        self._fault = fault
        self._earlier: dict[str, Response] = {}
        self._rows: list[dict[str, Any]] = []

    async def __call__(self, method: str, path: str, forward: Forward) -> Response:
        is_append = method == "POST" and path.endswith("/events")
        if self._fault == "lost-append" and is_append and path in self._earlier:
            return _acknowledge_after(self._earlier.pop(path).body)
        response = await forward()
        if not response.is_ok:
            return response
        if path.startswith("/v1/conversations?"):
            return await self._falsify_listing(path, response)
        match self._fault:
            case "failing-window" if path.endswith("/window"):
                return Response(500, {"error": "internal"})
            case "stale-window" if path.endswith("/window"):
                return self._earlier.setdefault(path, response)
            case "empty-window" if path.endswith("/window"):
                response.body["messages"].clear()
            case "dropped-event" if "/stream?cursor=" in path:
                response.body = _without_third(response.body)
            case "dropped-chunk" if "/replies/" in path and "/stream" in path and response.body:
                response.body = _without_third(response.body)
            case "lost-append" if is_append and "first_seq" in response.body:
                self._earlier[path] = response
        return response

    async def _falsify_listing(self, path: str, response: Response) -> Response:
        rows = response.body["conversations"]
        match self._fault:
            case "short-listing":
                del rows[-1:]
            case "reversed-listing" if "order=updated" in path:
                rows.reverse()
            case "false-replying" if rows:
                rows[0]["replying"] = True
            case "false-last-seq" if rows:
                rows[0]["last_seq"] = 0
            case "stale-waiting-list" if "&wait=" in path:
                is_first = self._earlier.setdefault(path, response) is response
                return response if is_first else Response(304, None)
            case "late-waiting-list" if f"&wait={LONG_WAIT}" in path and rows and rows[0]["last_seq"]:
                # A new chat is listed at once, and its messages only when the wait ends.
                await asyncio.sleep(LONG_WAIT)
            case "foreign-chat" if "&wait=" in path:
                rows += [row for row in self._rows if f"user={row['metadata']['user']}" not in path][:1]
        self._rows = list(rows)
        return response


async def _without_third(events: AsyncGenerator[ServerEvent, None]) -> AsyncGenerator[ServerEvent, None]:
    async with aclosing(events):
        number = 0
        async for event in events:
            number += 1
            if number != 3:
                yield event


def _acknowledge_after(previous: dict[str, Any]) -> Response:
    """Invents the response that the next append to the same chat would receive."""
    return Response(201, {"first_seq": previous["last_seq"] + 1})
