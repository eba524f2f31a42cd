"""Retries a model call that the provider has rejected. The server reads the error, and chooses the next request."""

from __future__ import annotations

import re
import traceback
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Protocol

from .._data.formats import encode, field
from .._http import Http, Refused, Unreachable, log, path, present
from .._recall.other_chats import Others
from .._recall.quotes import summary
from .._types import Json, ModelCall
from .tool_runs import GivenRequest

# How much of an error's start and end is reported to the server. The end matters because an error may quote the whole
# request before giving its error code.
HEAD_CHARACTERS = 2_048
TAIL_CHARACTERS = 512
CAUSES_MAX = 8
CHARACTERS_PER_TOKEN = 4
# The fewest tokens to which the text to summarise is reduced after the model has rejected it as too large. Every model
# accepts this many, so a smaller input would not help.
SUMMARY_INPUT_MIN = 400
# The HTTP statuses of a provider's error after which a shorter or simpler request may succeed.
STATUSES = (400, 403, 404, 413, 422, 429, 500)
# Matches the names of the base exception classes for a lost connection or a timeout in the SDKs and the HTTP libraries.
UNCONNECTED = re.compile(
    r".*\.(API|Client)ConnectionError|httpx.*\.TransportError"
    r"|(requests|botocore)\.exceptions\.(ConnectionError|Timeout|HTTPClientError)"
)
# How many probes may fail in a conversation before `complete` stops sending probes, until a call succeeds. A probe
# retests a form of request that the provider has rejected. One failure is not enough, because the user may just have
# stopped the call. `announce_probe` usually prevents repeated failures, but not for a probe that retests whether the
# provider accepts a larger request.
FAILED_PROBES_MAX = 2
# The names of the functions that read a response's body in the libraries `httpx` and `requests`. They are looked for in
# tracebacks.
BODY_READERS = ("iter_raw", "aiter_raw", "generate")
# The chunk types that OpenAI Responses and Gemini's Interactions API send before any output, even if the stream then
# fails.
PRELUDE = (
    "response.queued",
    "response.created",
    "response.in_progress",
    "interaction.created",
    "interaction.status_update",
)
# Recognises the body of an HTTP request to a model, which always contains one of these JSON fields.
MODEL_CALL = re.compile(rb'"(messages|input|inputs|contents|prompt|role)"')


class Handle(Protocol):
    """The members of a conversation's handle that `Recovery` uses."""

    id: str
    _http: Http
    _others: Others
    _call: ModelCall
    _falls_back: bool


class Recovery:
    """Tracks the attempts of one model call. The server decides when to stop, so callers need no retry limit."""

    # The error to raise when the retries end: the first rejection, unless a retry has failed in another way.
    error: Exception

    def __init__(self, chat: Handle) -> None:
        self._chat = chat
        # The query parameters to add when the window is next read.
        self.query = first_query(chat)
        # Whether the last rejected request was a probe, which tests whether requests must still be simplified for the
        # provider. If so, the next request is simplified in the same way as before the probe.
        self.was_probe = False
        self._first_rejection: Exception | None = None
        self._has_retried = False
        # The receipt (the server's identifier of a model request) of the last window that the method `retry` has read.
        self._receipt: str | None = None

    async def retry(
        self, error: Exception, receipt: str | None, read: Callable[[Json], Awaitable[Json]]
    ) -> Json | None:
        """Reports an error, and returns the window for the next attempt.

        Returns `None` if the caller should raise `self.error`. `read` must read a window with the additional query
        parameters that it receives.
        """
        if not await self.should_retry(error, receipt):
            return None
        try:
            window = await read(self.query)
        except Refused as rejection:
            if is_exhausted(rejection):
                return None
            raise
        self._receipt = window.get("receipt")
        return window

    async def should_retry(self, error: Exception, receipt: str | None, given: GivenRequest | None = None) -> bool:
        """Reports a failure to the server, and returns whether to call the model again with a new window.

        `receipt` identifies the model request. `error` was raised by the model call, or by reading the window for a
        retry.
        """
        if given and is_from_other_service(error, given):
            self.error = error
            return False
        if not await self._is_advised(error, receipt, given is not None):
            return False
        if given and given.was_continued(causes_of(error)):
            message = (
                "A rejected model call is not retried, because its function has run tools. Run them outside of it."
            )
            self._chat._http.warn_once("tools", message)
            self.error = error
            return False
        return True

    async def _is_advised(self, error: Exception, receipt: str | None, is_from_function: bool) -> bool:
        if self._has_retried and is_exhausted(error):
            return False
        self.error = error
        if receipt is None:
            return False
        described = describe(error)
        # Also report a provider's outage if the request may be a probe, which retests a form of request that was
        # rejected before. The server advises a retry after a failed probe.
        if described is None and may_be_probe(receipt):
            described = describe_outage(error, is_from_function)
        if described is None:
            return False
        try:
            advice = await self._report(receipt, **described, fallback=self._chat._falls_back)
        except (Refused, Unreachable):
            return False
        warn_of_limits(self._chat, advice.get("overflow", {}))
        if "message" in advice:
            self._chat._http.warn_once("no_room", advice["message"])
        self.query = first_query(self._chat) | present(retry=advice["retry"])
        self.was_probe = advice.get("probe", False)
        if self.was_probe:
            log.info("The original request of %r still fails: %.500s", self._chat.id, loggable(self._chat, error))
        else:
            self._has_retried |= bool(advice["retry"])
            if advice["reason"] == "invalid":
                self.error = self._first_rejection = self._first_rejection or error
        return bool(advice["retry"])

    async def succeeded(self, receipt: str | None = None) -> None:
        """Tells the server that a retry has succeeded, and logs the earlier rejection. Does nothing without a retry.

        `receipt` identifies the accepted request, and defaults to the request that `retry` last read.
        """
        if not self._has_retried or not (receipt := receipt or self._receipt):
            return
        self._has_retried = False
        message = "Another request succeeded."
        # Ignore a failure of this report, because raising would lose the model's response.
        with suppress(Refused, Unreachable):
            message = (await self._report(receipt, succeeded=True)).get("message", message)
        error = loggable(self._chat, self.error)
        log.warning("A model call in %r was rejected. %s The error was: %.500s", self._chat.id, message, error)

    async def _report(self, receipt: str, **outcome: Any) -> Json:
        return await self._chat._http.json("POST", path(self._chat.id, "recovery"), {"receipt": receipt, **outcome})


def loggable(chat: Handle, error: BaseException) -> object:
    return summary(error) if chat._others.has_expanded else error


def first_query(chat: Handle) -> Json:
    """Returns the query parameters that allow the server to return a probe.

    A probe is a request in a form that the provider has rejected before. It tests whether requests must still be
    simplified. The result is empty with `fallback=False`. Only a caller that retries after a rejection may send these
    parameters.
    """
    return {"probe": True, "probe_in_turn": True} if chat._falls_back else {}


async def announce_probe(chat: Handle, window: Json, query: Json) -> Json | None:
    """Tells the server that a probe is about to be sent, since the worker may die before it can report the outcome.

    A probe retests a form of request that the provider has rejected. This function usually returns `None`. If the same
    probe was announced before, it has probably crashed a worker, so the function returns the query for a window without
    the probe.
    """
    if not (window.get("probe") and query.get("probe")):
        return None
    with suppress(Refused, Unreachable):
        body = {"receipt": window.get("receipt"), "announce": True}
        if retry := (await chat._http.json("POST", path(chat.id, "recovery"), body))["retry"]:
            return query | {"retry": retry}
    return None


def may_be_probe(receipt: str | None) -> bool:
    return "~" in (receipt or "")


async def report_overflow(chat: Handle, receipt: str | None, error: object) -> bool:
    """Reports an error, and returns whether the server has recorded it as an overflow of the model's context.

    If `error` is `None`, an overflow is reported without an error for the server to examine.
    """
    described = {} if error is None else describe(error)
    if receipt is None or described is None:
        return False
    # Report a 429 as a context overflow only if it mentions tokens per minute. Another rate limit's message may also
    # advise a shorter prompt, and `/overflow` does not receive the HTTP status, so the server could mistake the error
    # for an overflow.
    if described.get("status") == 429 and "tokens per min" not in described["error"].lower():
        return False
    try:
        body = present(receipt=receipt, error=described.get("error"))
        warn_of_limits(chat, await chat._http.json("POST", path(chat.id, "overflow"), body))
    except (Refused, Unreachable):
        # Ignore the failed report, so that the caller sees the provider's error instead.
        return False
    return True


def smaller_summary_input(error: Exception, plan: Json, query: Json) -> Json:
    """Returns query parameters that halve a summary's input, if the model may have rejected the input as too large.

    Returns an empty dictionary for other errors, or if the input is already small.
    """
    input_tokens = min(len(plan["transcript"]) // CHARACTERS_PER_TOKEN, query.get("input_tokens", 1_000_000)) // 2
    may_be_too_large = (describe(error) or {}).get("status") in (400, 413, 422)
    return {"input_tokens": input_tokens} if may_be_too_large and input_tokens >= SUMMARY_INPUT_MIN else {}


def warn_of_limits(chat: Handle, overflow: Json) -> None:
    """Warns if a provider's overflow error shows that `context_tokens` is too high or `output_tokens` is too low."""
    if 0 < (context := overflow.get("context_tokens", 0)) < (chat._call.get("context_tokens") or 0):
        chat._http.warn_once("context_tokens", f"The model accepts only {context} tokens. Lower `context_tokens`.")
    if (output := overflow.get("output_tokens", 0)) > (chat._call.get("output_tokens") or 0):
        chat._http.warn_once("output_tokens", f"The call asks for {output} tokens of output. Set `output_tokens`.")


def is_exhausted(error: Exception) -> bool:
    return isinstance(error, Refused) and error.code == "no_fallback"


def describe(error: object) -> Json | None:
    """Returns the `status` and `error` with which to report a rejection, or `None` for errors such as timeouts."""
    if not isinstance(error, BaseException):
        return {"error": shortened(error if isinstance(error, str) else encode(error).decode())}
    for cause in causes_of(error):
        status = status_of(cause)
        body = body_of(cause)
        # Also report an error that arrived inside a stream. Such an error has a body, and the status 200 or no status.
        if status in STATUSES or (body and status in (None, 200)):
            return present(status=status, error=shortened(f"{cause} {body or ''}") + codes_of(cause))
    return None


def describe_outage(error: BaseException, is_from_function: bool) -> Json | None:
    """Returns the `status` and `error` with which to report a provider's outage, such as a lost connection or a 503.

    Returns `None` for other errors, or if the application's function had begun to receive the response.
    """
    if is_from_function and has_response_begun(error):
        return None
    for cause in causes_of(error):
        status = status_of(cause)
        # Treat Python's built-in connection errors as a provider's outage only if they come from the application's
        # model function. In a framework, a hook may have raised them.
        is_reset = is_from_function and isinstance(cause, ConnectionResetError | ConnectionAbortedError)
        if is_unconnected(cause) or is_reset or (status or 0) >= 400:
            return present(status=status, error=shortened(f"{cause} {body_of(cause) or ''}") + codes_of(cause))
    return None


def is_unconnected(error: BaseException) -> bool:
    return any(UNCONNECTED.fullmatch(f"{kind.__module__}.{kind.__name__}") for kind in type(error).__mro__)


def has_response_begun(error: BaseException) -> bool:
    """Whether an error arose while the library `httpx` or `requests` was reading a response's body.

    The user may then have seen part of the reply.
    """
    frames = (frame for cause in causes_of(error) for frame, _ in traceback.walk_tb(cause.__traceback__))
    readers = (frame.f_locals.get("self") for frame in frames if frame.f_code.co_name in BODY_READERS)
    return any(getattr(each, "num_bytes_downloaded", hasattr(each, "iter_content")) for each in readers)


def is_from_other_service(error: BaseException, given: GivenRequest) -> bool:
    """Whether an HTTP error came from an unrelated request: neither a model call nor a download of a message's file."""
    causes = causes_of(error)
    cause: Any = next(filter(status_of, causes), None)
    # Inspect only the errors of HTTP libraries. An SDK's own error may carry a placeholder instead of the real request.
    if cause and type(cause).__name__ not in ("HTTPStatusError", "HTTPError"):
        return False
    cause = cause or next((each for each in causes if type(each).__module__.startswith(("httpx", "requests"))), None)
    # Ignore failures to inspect the request. urllib's errors have no `request`, and other libraries raise if they have
    # not kept the request's body.
    with suppress(Exception):
        request = cause.request
        if request.method != "POST":
            return str(request.url) not in repr(given._messages)
        body = getattr(request, "content", None) or request.body
        return body.startswith(b"{") and not MODEL_CALL.search(body)
    return False


def causes_of(error: BaseException) -> list[BaseException]:
    """Returns an error and its chain of causes, since a framework's exception may wrap the provider's.

    The list ends after `CAUSES_MAX` errors or before a `Refused`, and omits a web framework's `HTTPException`.
    """
    causes = []
    cause: BaseException | None = error
    for _ in range(CAUSES_MAX):
        if cause is None or isinstance(cause, Refused):
            break
        # Skip a web framework's `HTTPException`, whose status belongs to the application's response, not the
        # provider's.
        if all(kind.__name__ != "HTTPException" or kind.__module__ == "http.client" for kind in type(cause).__mro__):
            causes.append(cause)
        cause = cause.__cause__
    return causes


def shortened(text: str) -> str:
    return text[:HEAD_CHARACTERS] + text[HEAD_CHARACTERS:][-TAIL_CHARACTERS:]


def codes_of(error: BaseException) -> str:
    """Formats an error's `code` and `type`, by which the server recognises a content filter's refusal."""
    codes = {name: code for name in ("code", "type") if isinstance(code := getattr(error, name, None), str)}
    return f" {encode({'error': codes}).decode()}" if codes else ""


def status_of(error: BaseException) -> int | None:
    """Returns the HTTP status of an error from the SDKs of OpenAI, Anthropic, Google or AWS, or an HTTP library."""
    response: Any = getattr(error, "response", None)
    if isinstance(response, dict):
        found = [response.get("ResponseMetadata", {}).get("HTTPStatusCode")]
    else:
        found = [getattr(owner, name, None) for owner in (error, response) for name in ("status_code", "code")]
    return next((status for status in found if isinstance(status, int) and 100 <= status < 600), None)


def body_of(error: BaseException) -> object:
    response: Any = getattr(error, "response", None)
    if isinstance(response, dict):
        return response.get("Error")
    # Ignore a failure to read the body. HTTP libraries raise on `text` if a streamed response has not been read.
    with suppress(Exception):
        return getattr(error, "body", None) or response.text
    return None


def is_output(chunk: Any) -> bool:
    return field(chunk, "type", "event_type") not in PRELUDE


class StreamError(Exception):
    """An error that a provider has reported inside its stream."""

    def __init__(self, message: str, code: str | None = None) -> None:
        super().__init__(message)
        self.code = code
        self.body = {"error": {"code": code, "message": message}}


def raise_if_error(event: Any) -> None:
    """Raises an `error` event of Gemini's Interactions API. Google's SDK only yields it, whereas other SDKs raise."""
    if field(event, "event_type") == "error":
        error = field(event, "error")
        raise StreamError(field(error, "message") or "The stream has failed.", field(error, "code"))
