"""Defines the blocking API. Its classes wrap the asynchronous classes, and use threads instead of an event loop."""

from __future__ import annotations

import functools
from collections.abc import AsyncGenerator, Callable, Generator, Sequence
from typing import TYPE_CHECKING, Any, Concatenate, Generic, Literal, ParamSpec, TypeVar, overload

from ._client import AsyncFastpaca
from ._conversation import AsyncConversation, Request, Summarise
from ._data.ids import Id
from ._endpoints import Client
from ._reply import AsyncReply
from ._runtime import Threads, Work, finish
from ._streams import AsyncStreams
from ._types import (
    AnthropicRequest,
    ChatRequest,
    Format,
    HandleOptions,
    InteractionsRequest,
    RequestOptions,
    ResponsesRequest,
)

if TYPE_CHECKING:
    from typing_extensions import Unpack

P = ParamSpec("P")
T = TypeVar("T")
U = TypeVar("U")


def blocking(method: Callable[Concatenate[Any, P], Work[T]]) -> Callable[Concatenate[Any, P], T]:
    return returning(lambda result: result, method)


def returning(
    wrap: Callable[[T], U], method: Callable[Concatenate[Any, P], Work[T]]
) -> Callable[Concatenate[Any, P], U]:
    @functools.wraps(method)
    def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> U:
        return wrap(finish(getattr(self._inner, method.__name__)(*args, **kwargs)))

    return call


def wrapping(wrap: Callable[[T], U], method: Callable[Concatenate[Any, P], T]) -> Callable[Concatenate[Any, P], U]:
    """Like `returning`, for a method that is not a coroutine."""

    @functools.wraps(method)
    def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> U:
        return wrap(method(self._inner, *args, **kwargs))

    return call


def iterating(
    method: Callable[Concatenate[Any, P], AsyncGenerator[T, None]],
) -> Callable[Concatenate[Any, P], Generator[T, None, None]]:
    @functools.wraps(method)
    def iterate(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> Generator[T, None, None]:
        items = getattr(self._inner, method.__name__)(*args, **kwargs)
        try:
            while True:
                yield finish(items.__anext__())
        except StopAsyncIteration:
            return
        finally:
            finish(items.aclose())

    return iterate


class Reply:
    """A reply that is being written. Iterate over it for the provider's chunks, or `wait` for its outcome."""

    def __init__(self, inner: AsyncReply) -> None:
        self._inner = inner
        self.id = inner.id

    __iter__ = iterating(AsyncReply.__aiter__)
    wait = blocking(AsyncReply.wait)
    stop = blocking(AsyncReply.stop)

    @property
    def waiting(self) -> int:
        """How many messages wait in the conversation's queue (`if_replying="queue"`) for this reply to end.

        The number is refreshed about once a second or more often, until the reply ends.
        """
        return self._inner.waiting


class Conversation(Generic[Request]):
    """A handle for one conversation, which `Fastpaca.conversation` returns.

    It holds no messages, so you can create one for each request that your application serves.
    """

    def __init__(self, inner: AsyncConversation[Request]) -> None:
        self._inner = inner
        self.id = inner.id
        self.format = inner.format
        self.token = inner.token
        self.recall_tool = inner.recall_tool
        self.recall_others_tool = inner.recall_others_tool

    append = blocking(AsyncConversation.append)
    note = blocking(AsyncConversation.note)
    sync = blocking(AsyncConversation.sync)
    window = blocking(AsyncConversation.window)
    report_overflow = blocking(AsyncConversation.report_overflow)
    recall = blocking(AsyncConversation.recall)
    recall_others = blocking(AsyncConversation.recall_others)
    sources = blocking(AsyncConversation.sources)
    messages = blocking(AsyncConversation.messages)
    events = iterating(AsyncConversation.events)
    sent = blocking(AsyncConversation.sent)
    search = blocking(AsyncConversation.search)
    follow = iterating(AsyncConversation.follow)
    reply = returning(Reply, AsyncConversation.reply)
    stop = blocking(AsyncConversation.stop)
    reply_status = blocking(AsyncConversation.reply_status)
    follow_reply = iterating(AsyncConversation.follow_reply)
    queued = blocking(AsyncConversation.queued)
    withdraw = blocking(AsyncConversation.withdraw)
    take_queued = blocking(AsyncConversation.take_queued)
    summarise = blocking(AsyncConversation.summarise)
    rewind = blocking(AsyncConversation.rewind)
    switch = blocking(AsyncConversation.switch)
    edit = blocking(AsyncConversation.edit)
    remove = blocking(AsyncConversation.remove)
    continue_shared = blocking(AsyncConversation.continue_shared)
    get = blocking(AsyncConversation.get)
    fingerprint = blocking(AsyncConversation.fingerprint)
    update = blocking(AsyncConversation.update)
    revise_metadata = blocking(AsyncConversation.revise_metadata)
    patch_event = blocking(AsyncConversation.patch_event)
    redact = blocking(AsyncConversation.redact)
    delete = blocking(AsyncConversation.delete)
    erase = blocking(AsyncConversation.erase)
    clear = blocking(AsyncConversation.clear)

    def request(self, /, instructions: str | Sequence[Any] | None = None, **options: Unpack[RequestOptions]) -> Request:
        """Returns the keyword arguments for your SDK's next model call: the system prompt, and the messages that fit.

        Args:
            instructions: Your system prompt, as a string or the provider's blocks. It is not stored. Defaults to the
                leading system messages of this handle's last `sync`.

        Raises:
            Refused: With the code `over_budget` if the newest or pinned messages do not fit, `awaiting_results` if a
                tool call has no result yet, or `nothing_to_answer` if the model has nothing to reply to.
        """
        return finish(self._inner.request(instructions, **options))

    def complete(
        self,
        call: Callable[[Request], T],
        /,
        instructions: str | Sequence[Any] | None = None,
        **options: Unpack[RequestOptions],
    ) -> T:
        """Calls your model with the next request, appends its response, and returns that response.

        If the provider rejects the request, `call` runs again with shorter or simpler requests. If the provider rejects
        them all as invalid, its first error is raised. If the last attempt fails in another way, such as a timeout,
        that error is raised.

        Args:
            call: Receives the result of `request`, and returns the SDK's whole response. Since it may be repeated, it
                must only call the model once, and run no tools.
            instructions: Your system prompt, as a string or the provider's blocks. It is not stored. Defaults to the
                leading system messages of this handle's last `sync`.

        Raises:
            Refused: With the codes of `request` and `append`. The code is `moved_on` if the request's last message was
                rewound or edited during the model call, and `erased` if the conversation was cleared.
            TypeError: If `call` returns a stream. Use `reply` for streams.

        Example:
            response = chat.complete(
                lambda request: openai.chat.completions.create(model=MODEL, **request),
                instructions="Be brief.",
            )
        """
        return finish(self._inner.complete(call, instructions, **options))

    def fork(self, id: Id, at_seq: int | None = None) -> Conversation[Request]:
        """Copies this conversation, with its settings and metadata, and returns a handle for the independent copy.

        Args:
            id: The ID of the new conversation.
            at_seq: The seq of the last event to copy. By default, all events are copied.
        """
        return Conversation(finish(self._inner.fork(id, at_seq)))


class Streams:
    """The result of `resumable`. Its methods check no owner, so check first that `chat` belongs to the user."""

    def __init__(self, inner: AsyncStreams) -> None:
        self._inner = inner

    start = returning(Reply, AsyncStreams.start)
    resume = iterating(AsyncStreams.resume)
    stop = blocking(AsyncStreams.stop)
    settle = blocking(AsyncStreams.settle)


class Fastpaca(Client):
    """A blocking, thread-safe client. It retries transient failures, and then raises `Refused` or `Unreachable`."""

    _runtime = Threads

    @functools.cached_property
    def _inner(self) -> AsyncFastpaca:
        # This `AsyncFastpaca` shares the blocking client's `Threads` runtime, so its coroutines block and
        # never suspend.
        return self._twin(AsyncFastpaca, self._http)

    @overload
    def conversation(
        self,
        id: Id,
        format: Literal["openai-chat"],
        summarise: Summarise | None = None,
        **options: Unpack[HandleOptions],
    ) -> Conversation[ChatRequest]: ...
    @overload
    def conversation(
        self,
        id: Id,
        format: Literal["anthropic"],
        summarise: Summarise | None = None,
        **options: Unpack[HandleOptions],
    ) -> Conversation[AnthropicRequest]: ...
    @overload
    def conversation(
        self,
        id: Id,
        format: Literal["openai-responses"],
        summarise: Summarise | None = None,
        **options: Unpack[HandleOptions],
    ) -> Conversation[ResponsesRequest]: ...
    @overload
    def conversation(
        self,
        id: Id,
        format: Literal["gemini-interactions"],
        summarise: Summarise | None = None,
        **options: Unpack[HandleOptions],
    ) -> Conversation[InteractionsRequest]: ...
    @overload
    def conversation(
        self,
        id: Id,
        format: Format | None = None,
        summarise: Summarise | None = None,
        **options: Unpack[HandleOptions],
    ) -> Conversation[Any]: ...
    def conversation(
        self,
        id: Id,
        format: Format | None = None,
        summarise: Summarise | None = None,
        **options: Unpack[HandleOptions],
    ) -> Conversation[Any]:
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
        return Conversation(self._inner.conversation(id, format, summarise, **options))

    resumable = wrapping(Streams, AsyncFastpaca.resumable)
    conversations = iterating(AsyncFastpaca.conversations)
    conversation_page = blocking(AsyncFastpaca.conversation_page)
    watch_conversations = iterating(AsyncFastpaca.watch_conversations)
    search = blocking(AsyncFastpaca.search)
    put = blocking(AsyncFastpaca.put)
    create = blocking(AsyncFastpaca.create)
    get = blocking(AsyncFastpaca.get)
    append = blocking(AsyncFastpaca.append)
    sync = blocking(AsyncFastpaca.sync)
    events = iterating(AsyncFastpaca.events)
    download = blocking(AsyncFastpaca.download)
    window = blocking(AsyncFastpaca.window)
    rewind = blocking(AsyncFastpaca.rewind)
    delete = blocking(AsyncFastpaca.delete)
    erase = blocking(AsyncFastpaca.erase)
    follow = iterating(AsyncFastpaca.follow)
    work = blocking(AsyncFastpaca.work)
    close = blocking(AsyncFastpaca.close)

    def __enter__(self) -> Fastpaca:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()
