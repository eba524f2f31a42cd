"""The asynchronous client. `_blocking.py` derives the blocking one from it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Literal, cast, overload

from ._conversation import AsyncConversation, Summarise
from ._data.ids import Id
from ._endpoints import Endpoints
from ._http import present
from ._http.pages import list_query
from ._streams import KEEP_SECONDS, AsyncStreams, Save
from ._types import (
    AnthropicRequest,
    ChatRequest,
    Format,
    HandleOptions,
    InteractionsRequest,
    Json,
    ReplyOptions,
    ResponsesRequest,
)
from ._work import Worker

if TYPE_CHECKING:
    from typing_extensions import Unpack


class AsyncFastpaca(Endpoints):
    """A client for asyncio. It retries transient failures, and then raises `Refused` or `Unreachable`."""

    @overload
    def conversation(
        self,
        id: Id,
        format: Literal["openai-chat"],
        summarise: Summarise | None = None,
        **options: Unpack[HandleOptions],
    ) -> AsyncConversation[ChatRequest]: ...
    @overload
    def conversation(
        self,
        id: Id,
        format: Literal["anthropic"],
        summarise: Summarise | None = None,
        **options: Unpack[HandleOptions],
    ) -> AsyncConversation[AnthropicRequest]: ...
    @overload
    def conversation(
        self,
        id: Id,
        format: Literal["openai-responses"],
        summarise: Summarise | None = None,
        **options: Unpack[HandleOptions],
    ) -> AsyncConversation[ResponsesRequest]: ...
    @overload
    def conversation(
        self,
        id: Id,
        format: Literal["gemini-interactions"],
        summarise: Summarise | None = None,
        **options: Unpack[HandleOptions],
    ) -> AsyncConversation[InteractionsRequest]: ...
    @overload
    def conversation(
        self,
        id: Id,
        format: Format | None = None,
        summarise: Summarise | None = None,
        **options: Unpack[HandleOptions],
    ) -> AsyncConversation[Any]: ...
    def conversation(
        self,
        id: Id,
        format: Format | None = None,
        summarise: Summarise | None = None,
        **options: Unpack[HandleOptions],
    ) -> AsyncConversation[Any]:
        """Returns a handle for one conversation, without sending a request.

        The first `append` or `sync` creates the conversation with the given settings and metadata. An existing
        conversation keeps its stored settings and metadata until you `update` them. An empty one gains missing keys.

        Args:
            id: The conversation's ID, which you choose: a string, a number or a UUID.
            format: The provider API whose messages you append and whose requests you read. By default, the server
                detects the format of each message, and each `request`, `complete` and `sync` must name a format.
            summarise: A function that passes a prompt to your model and returns the text. It runs in the background to
                summarise old turns when the window fills up. By default, no summaries are written.
        """
        return AsyncConversation(self, id, format, summarise, options)

    def resumable(
        self,
        format: Format | Literal["text"],
        save: Save,
        *,
        keep_seconds: int = KEEP_SECONDS,
        idle_seconds: int | None = None,
    ) -> AsyncStreams:
        """Returns streams that survive a reload, a stop and a crash, for an application that keeps its own database.

        Args:
            format: The provider format of the chunks and of the saved messages, or `"text"` for a stream of strings,
                which is saved as a message of `openai-chat`.
            save: Receives a stream's ID, its list of messages and its status, however the stream has ended. The list is
                empty if there was no output. Any process may call this function, more than once for a stream, so it
                must be idempotent.
            keep_seconds: A chat's streams are erased this many seconds after its last one. Save them before then.
                Defaults to 3,600.
            idle_seconds: How many seconds after its process has died a stream ends as `abandoned`, from 5 to 600.
                Defaults to 30.
        """
        return AsyncStreams(self, format, save, keep_seconds, idle_seconds)

    async def work(
        self,
        handler: Callable[[Json], object],
        *,
        prefix: str | None = None,
        metadata: Mapping[str, Any] | None = None,
        concurrency: int = 10,
        attempts: int = 3,
        tool_seconds: int | None = None,
    ) -> None:
        """Calls `handler` for each conversation whose reply is due, as after an append with `due` or a worker's crash.

        It runs until it is cancelled or interrupted, or the client is closed, and then waits for the running turns. To
        do so at a deploy, let `SIGTERM` cancel its task, or with the blocking client, call `sys.exit`.

        Several workers may call their handlers for one turn, but only one can begin the reply. The others get an error,
        which `work` ignores. Each `reply` of a handler, and each `append` before or between its replies, has
        `if_transcript` by default, so a stop or another worker ends the handler in the same way.

        Args:
            handler: A function or coroutine function that receives the listed conversation, with its `id`, `metadata`
                and any `losses`. It calls `reply`, or an adapter's reply without input. Its errors are logged. If it
                begins no reply, the turn loses an attempt.
            prefix: Takes only conversations whose ID begins with this string. By default, any ID matches.
            metadata: Takes only conversations with these metadata values. By default, any metadata matches.
            concurrency: How many handlers run at once, at most. Defaults to 10.
            attempts: The `attempts` of the handler's replies. Defaults to 3.
            tool_seconds: The `tool_seconds` of the handler's replies. Set it if the handler runs tools between two
                replies. By default, a turn whose reply ends with tool calls waits for a human.

        Example:
            def answer(due):
                chat = fp.conversation(due["id"], format="openai-chat")
                chat.reply(lambda: create(model=MODEL, stream=True, **chat.request()))

            fp.work(answer, prefix="support/")
        """
        # Check the limits now, since a worker whose begins are rejected could not even count a loss.
        if not (concurrency >= 1 and 1 <= attempts <= 20 and (tool_seconds is None or 5 <= tool_seconds <= 3_600)):
            raise ValueError("`concurrency` must be at least 1, `attempts` 1 to 20, and `tool_seconds` 5 to 3,600")
        options = cast(ReplyOptions, present(attempts=attempts, tool_seconds=tool_seconds))
        worker = Worker(self._http, handler, list_query({"prefix": prefix, "metadata": metadata}), concurrency, options)
        self._on_close.add(worker.stop)
        try:
            await worker.run()
        finally:
            self._on_close.discard(worker.stop)

    async def __aenter__(self) -> AsyncFastpaca:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()
