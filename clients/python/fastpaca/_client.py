"""The asynchronous client. `_blocking.py` derives the blocking one from it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Literal, overload

from ._conversation import AsyncConversation, Summarise
from ._data.ids import Id
from ._endpoints import Endpoints
from ._types import AnthropicRequest, ChatRequest, Format, HandleOptions, InteractionsRequest, ResponsesRequest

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
        conversation keeps its stored settings and metadata until you `update` them.

        Args:
            id: The conversation's ID, which you choose: a string, a number or a UUID.
            format: The provider API whose messages you append and whose requests you read. By default, the server
                detects the format of each message, and each `request`, `complete` and `sync` must name a format.
            summarise: A function that passes a prompt to your model and returns the text. It runs in the background to
                summarise old turns when the window fills up. By default, no summaries are written.
        """
        return AsyncConversation(self, id, format, summarise, options)

    async def __aenter__(self) -> AsyncFastpaca:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()
