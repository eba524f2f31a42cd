"""Watches the first page of a listing with long polls."""

from __future__ import annotations

import time
from collections.abc import AsyncGenerator
from http import HTTPStatus

from .._data.formats import encode
from .._types import ConversationPage, Json
from .errors import Refused, Unreachable
from .transport import Http, Received

# The shortest time between the starts of two long polls, which limits the request rate if a listing changes constantly.
BUSY_SECONDS = 0.5
# The polling interval when long polling is unavailable, as during an outage.
POLL_SECONDS = 5


async def changed_pages(http: Http, query: Json, wait: int) -> AsyncGenerator[ConversationPage, None]:
    """Yields the listing's first page now, and again whenever the page changes.

    Once a page has been yielded, transient errors are retried, and only permanent errors are raised.
    """
    etag: str | None = None
    last_content: bytes | None = None
    while True:
        began = time.monotonic()
        interval: float = min(wait, POLL_SECONDS)
        try:
            response = await read_if_changed(http, query, etag, wait)
        except (Refused, Unreachable) as error:
            is_permanent = isinstance(error, Refused) and not error.is_transient()
            if is_permanent or last_content is None:
                raise
            http.warn_once("watch", f"A watched list could not be read, and is being retried: {error}")
            # Make the next request an ordinary read, which succeeds even if the node has reached its limit of long
            # polls.
            response = etag = None
        if response is not None:
            etag = response.headers.get("etag")
            if etag:
                interval = BUSY_SECONDS
            conversations = response.body["conversations"]
            cursor = response.body["next_cursor"]
            # Detect a changed page by its conversations and by whether it has a next page. Ignore the cursor's value,
            # because a client that authenticates with a token receives a different cursor with each read.
            content = encode([conversations, cursor is None])
            if content != last_content:
                last_content = content
                yield {"conversations": conversations, "next_cursor": cursor}
        await http.runtime.sleep(max(0, began + interval - time.monotonic()))


async def read_if_changed(http: Http, query: Json, etag: str | None, wait: int) -> Received | None:
    """Reads the listing's first page, waiting up to `wait` seconds for its ETag to differ from `etag`.

    Returns `None` if the page has not changed by then. Without an `etag`, returns the page immediately.
    """
    if etag is None:
        return await http.exchange("GET", "/v1/conversations", None, query)
    try:
        return await http.exchange("GET", "/v1/conversations", None, query | {"wait": wait}, {"if-none-match": etag})
    except Refused as rejection:
        if rejection.status != HTTPStatus.NOT_MODIFIED:
            raise
        return None
