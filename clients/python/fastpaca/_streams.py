"""Resumable streams for an application that stores its messages in its own database.

Each of the application's chats has one expiring conversation, and each stream is one of its replies. No process keeps
state, so any of them can resume, stop or save a stream. `save` is called only with a reply that has ended, and never
for a stream that the server does not know: that stream may be about to begin, or may have been saved long ago.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress
from typing import Any, Literal, cast

from ._conversation import AsyncConversation
from ._data.ids import Id, adapters_id
from ._endpoints import Endpoints
from ._http import log, present
from ._http.errors import ignoring
from ._reply import AsyncReply
from ._types import Format, Json

PREFIX = "streams/"
KEEP_SECONDS = 3_600
# The metadata key that names a message's stream. The server forgets a reply minutes after its end, but not its message.
STREAM_KEY = "fastpaca_stream"
ADDED_KEYS = (STREAM_KEY, "interrupted", "reply")

StreamStatus = Literal["completed", "stopped", "failed", "abandoned", "too_large", "open", "unknown"]
Save = Callable[[str, list[Json], str], object]


class AsyncStreams:
    """The result of `resumable`. Its methods check no owner, so check first that `chat` belongs to the user."""

    def __init__(
        self,
        client: Endpoints,
        format: Format | Literal["text"],
        save: Save,
        keep_seconds: int,
        idle_seconds: int | None,
    ) -> None:
        self._client = client
        self._format = format
        self._save = save
        self._keep_seconds = keep_seconds
        self._idle_seconds = idle_seconds

    async def start(self, chat: Id, id: str, call: Callable[[], Any]) -> AsyncReply:
        """Begins the stream `id`, and stores the provider's stream that `call` returns, in the background.

        Returns once the stream has begun. `save` runs after its end, even if nobody reads the reply.
        """
        if not callable(call):
            raise TypeError("start() needs a function that calls the model, and returns its stream")
        handle = self._handle(chat, id)

        async def begin() -> AsyncReply:
            return await handle.reply(
                call,
                id=id,
                format=self._format,
                metadata={STREAM_KEY: id},
                if_replying="proceed",
                idle_seconds=self._idle_seconds,
            )

        reply = None
        with ignoring("not_found"):
            reply = await begin()
        if reply is None:
            await self._client.create(handle.id, expires_in_seconds=self._keep_seconds)
            reply = await begin()
        self._client._http.runtime.spawn(self._save_after(reply, chat))
        return reply

    async def resume(self, chat: Id, id: str, *, as_text: bool = False) -> AsyncGenerator[Any, None]:
        """Yields the stream's chunks from its start. Yields nothing if it is unknown, or ended over two minutes ago.

        Args:
            as_text: Whether to yield only the pieces of text, as strings. By default, the provider's chunks are
                yielded, as dictionaries.
        """
        with ignoring("not_found"):
            async with aclosing(self._handle(chat, id).follow_reply(id, as_text=as_text)) as chunks:
                async for chunk in chunks:
                    yield chunk

    async def stop(self, chat: Id, id: str) -> StreamStatus:
        """Stops the stream, whichever process writes it, and then saves it like `settle`."""
        with ignoring("not_found"):
            await self._handle(chat, id).stop(id)
        return await self.settle(chat, id)

    async def settle(self, chat: Id, id: str) -> StreamStatus:
        """Calls `save` if the stream has ended, and raises its error. Returns the stream's status.

        Call it for each pending row when a page loads, and from a job, since the stream's own process may have died or
        failed to save. A stream is `unknown` if it has not begun, has expired, or ended long ago without output.
        """
        handle = self._handle(chat, id)
        outcome = await handle.reply_status(id)
        if outcome is None:
            events = [event async for event in handle.events(format=handle.format)]
            events = [event for event in events if metadata_of(event).get(STREAM_KEY) == id]
            if not events:
                return "unknown"
            status = metadata_of(events[-1]).get("interrupted", "completed")
        elif (status := outcome["status"]) == "open":
            return "open"
        elif seqs := outcome["seqs"]:
            events = [event async for event in self._client.events(handle.id, seqs[0], seqs[-1], format=handle.format)]
        else:
            events = []
        await self._client._http.runtime.call(self._save, id, list(map(message_of, events)), status)
        return cast(StreamStatus, status)

    async def _save_after(self, reply: AsyncReply, chat: Id) -> None:
        # The reply logs its own error, and its text so far must still be saved.
        with suppress(Exception):
            await reply._wait()
        try:
            await self.settle(chat, reply.id)
        except Exception:
            log.warning("Could not save the stream %r. The next settle() tries again.", reply.id, exc_info=True)

    def _handle(self, chat: Id, id: str) -> AsyncConversation[Any]:
        # Without an ID, the handle's `stop` would stop every stream of the chat.
        if not (isinstance(id, str) and id):
            raise TypeError(f"a stream's ID must be a string that is not empty, not {id!r:.80}")
        format = "openai-chat" if self._format == "text" else self._format
        return AsyncConversation(self._client, adapters_id(chat, PREFIX), format, None, {})


def metadata_of(event: Json) -> Json:
    """Returns the metadata of an event that was read with a format. Only some formats have it in the message."""
    return {**(event["message"].get("metadata") or {}), **event.get("metadata", {})}


def message_of(event: Json) -> Json:
    """Returns the message without the metadata that the server and this module have added."""
    message: Json = event["message"].copy()
    own = {key: value for key, value in message.pop("metadata", {}).items() if key not in ADDED_KEYS}
    return message | present(metadata=own or None)
