"""The asynchronous client. `_blocking.py` derives the blocking one from it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Literal, overload

from ._conversation import AsyncConversation, Summarise
from ._data.ids import Id
from ._endpoints import Endpoints
from ._types import AnthropicRequest, ChatRequest, ConversationOptions, Format, ResponsesRequest

if TYPE_CHECKING:
    from typing_extensions import Unpack


class AsyncFastpaca(Endpoints):
    """A client for asyncio. Failed requests are retried where that can help, and then raise `Refused`."""

    @overload
    def conversation(
        self,
        id: Id,
        format: Literal["openai-chat"],
        summarise: Summarise | None = None,
        **options: Unpack[ConversationOptions],
    ) -> AsyncConversation[ChatRequest]: ...
    @overload
    def conversation(
        self,
        id: Id,
        format: Literal["anthropic"],
        summarise: Summarise | None = None,
        **options: Unpack[ConversationOptions],
    ) -> AsyncConversation[AnthropicRequest]: ...
    @overload
    def conversation(
        self,
        id: Id,
        format: Literal["openai-responses"],
        summarise: Summarise | None = None,
        **options: Unpack[ConversationOptions],
    ) -> AsyncConversation[ResponsesRequest]: ...
    @overload
    def conversation(
        self,
        id: Id,
        format: Format | None = None,
        summarise: Summarise | None = None,
        **options: Unpack[ConversationOptions],
    ) -> AsyncConversation[Any]: ...
    def conversation(
        self,
        id: Id,
        format: Format | None = None,
        summarise: Summarise | None = None,
        **options: Unpack[ConversationOptions],
    ) -> AsyncConversation[Any]:
        """A handle for one conversation. Sends nothing: the first append creates it, with the given settings.

        With `context_tokens`, the whole request fits that size, and the policy defaults to `auto`.
        With `owned_by`, a new conversation gets this metadata, and one that lacks it raises `not_owner`.
        `others` is the metadata of the chats that `recall_others` searches. It implies `owned_by`.
        `summarise` passes a prompt to your model and returns the text. It runs in the background when needed.
        """
        return AsyncConversation(self, id, format, summarise, options)

    async def __aenter__(self) -> AsyncFastpaca:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()
