"""Writes a provider's stream to a reply.

One job reads the provider, and another sends whatever has arrived, with one request in flight. Neither depends on
the caller, so the reply completes even if the browser that asked for it has gone.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from typing import Any

from ._formats import Json, encode_chunk
from ._http import Http, Refused, log, path

# A heartbeat keeps the reply open while the model is silent, and its response tells whether the reply was stopped.
HEARTBEAT_SECONDS = 1
BATCH_BYTES_MAX = 256 * 1024
BATCH_CHUNKS_MAX = 1_000
ERROR_CHARACTERS_MAX = 2_000


class AsyncReply:
    """A reply that is being written. Iterate over it for the provider's chunks, or `wait` for its outcome."""

    def __init__(self, http: Http, conversation: str, id: str, format: str) -> None:
        self.id = id
        self._http, self._conversation, self._format = http, conversation, format
        self._changed = http.runtime.signal()
        # What the provider yielded, each with its JSON. The first `_committed` of them are stored.
        self._chunks: list[tuple[Any, bytes | None]] = []
        self._committed = 0
        self._is_read = self._has_ended = False
        self._outcome: Json = {}
        self._error: BaseException | None = None

    async def __aiter__(self) -> AsyncGenerator[Any, None]:
        """Yields each chunk once it is stored, and ends after the message was appended."""
        position = 0

        def has_news() -> bool:
            return position < self._committed or self._has_ended

        while True:
            await self._changed.until(has_news)
            if position == self._committed:
                break
            yield self._chunks[position][0]
            position += 1
        await self.wait()

    async def wait(self) -> Json:
        """Returns the outcome, with `status` and `seqs`. If the provider's stream raised an error, so does this."""
        await self._changed.until(lambda: self._has_ended)
        if self._error is not None:
            raise self._error
        return self._outcome

    async def stop(self) -> Json:
        """Ends the reply with what it has so far, and returns the outcome."""
        return await self._http.json("POST", self._path("stop"))

    def _path(self, *rest: str) -> str:
        return path(self._conversation, "replies", self.id, *rest)

    async def _begin(self, stream: Any, options: Json) -> None:
        body = {"format": self._format} | options
        try:
            begun, attempts = await self._http.exchange("PUT", self._path(), body, {})
            if "writer" not in begun and attempts > 1 and begun.get("next") == 0:
                # The response to an earlier attempt was lost.
                begun = await self._http.json("PUT", self._path(), body | {"take_over": True})
            if "writer" not in begun:
                raise Refused(409, begun | {"error": "exists", "message": f"the reply {self.id!r} has already begun"})
        except BaseException:
            await self._http.runtime.discard(stream)
            raise
        cancel = self._http.runtime.spawn(self._read(stream), awaited=False)
        self._http.runtime.spawn(self._write(begun["writer"], begun["next"], cancel))

    async def _read(self, stream: Any) -> None:
        try:
            if callable(stream):
                stream = await self._http.runtime.call(stream)
            async with aclosing(self._http.runtime.items(stream)) as chunks:
                async for chunk in chunks:
                    if self._has_ended:
                        break
                    self._chunks.append((chunk, encode_chunk(chunk, self._format)))
                    self._changed.notify()
        except BaseException as error:
            if not self._has_ended:
                self._error = error
            if not isinstance(error, Exception):
                raise
        finally:
            self._is_read = True
            self._changed.notify()

    async def _write(self, writer: str, number: int, cancel_reading: Callable[[], object]) -> None:
        try:
            self._outcome = await self._send(writer, number)
        except BaseException as error:
            self._error = error
            if not isinstance(error, Exception):
                raise
        finally:
            self._has_ended = True
            cancel_reading()
            self._changed.notify()
        if self._error is not None:
            # The caller may never ask.
            log.warning("The reply %r in %r failed: %r", self.id, self._conversation, self._error)

    async def _send(self, writer: str, number: int) -> Json:
        def is_behind() -> bool:
            return self._committed < len(self._chunks)

        try:
            while True:
                await self._changed.until(lambda: self._is_read or is_behind(), HEARTBEAT_SECONDS)
                if self._is_read and not is_behind():
                    end: Json = {"next": number, "failed": self._error is not None}
                    if self._error is not None:
                        # The server rejects half a character, and the reply would stay open.
                        message = str(self._error)[:ERROR_CHARACTERS_MAX].encode(errors="replace").decode()
                        end["error"] = {"type": type(self._error).__name__, "message": message}
                    return await self._http.json("POST", self._path("end"), end, writer=writer)
                batch = self._batch()
                chunks = [chunk for chunk in batch if chunk is not None]
                body = b'{"chunks":[' + b",".join(chunks) + b"]}"
                await self._http.json("POST", self._path("chunks"), body, writer=writer, **{"from": number})
                number += len(chunks)
                self._committed += len(batch)
                self._changed.notify()
        except Refused as rejection:
            if rejection.code != "reply_ended":
                raise
            return await self._http.json("GET", self._path(), wait=60)

    def _batch(self) -> list[bytes | None]:
        batch: list[bytes | None] = []
        size = 0
        for _, chunk in self._chunks[self._committed : self._committed + BATCH_CHUNKS_MAX]:
            size += len(chunk or b"")
            if batch and size > BATCH_BYTES_MAX:
                break
            batch.append(chunk)
        return batch
