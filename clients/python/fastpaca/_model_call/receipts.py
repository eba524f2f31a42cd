"""Records which request produced a reply.

Each window comes with a receipt, which is stored with the reply. From the receipt, the server knows which request was
billed, and whether later requests may still include the reply's reasoning. A wrong receipt is worse than none, so a
receipt that may be wrong is replaced with `changed`.
"""

from __future__ import annotations

import asyncio
import itertools
import threading
from collections.abc import Sequence

from .._data.messages import is_models, is_note, with_window
from .._http import present
from .._runtime import running_loop
from .._types import Json
from .tool_runs import GivenRequest

# The fields that identify the model request that produced a reply. They are stored in the reply's `metadata.window`.
Receipt = Json


def changed(receipt: Receipt) -> Receipt:
    """Returns a receipt marked `changed`, which tells the server that the model may have received a different request.

    The receipt's suffix after `~` is kept. It records how the request was simplified after a provider's rejection, so
    that the server can simplify later requests in the same way.
    """
    _, separator, attempt = receipt.get("receipt", "").partition("~")
    return receipt | {"receipt": f"changed{separator}{attempt}"}


def receipt_of(window: Json) -> Receipt:
    """Returns the fields of a window to store with the model's reply, so that the server can identify the request.

    The server falls back to `reserved_tokens`, the size of the instructions and tools, if it cannot use `receipt`.
    """
    return present(receipt=window.get("receipt"), reserved_tokens=window.get("reserved_tokens"))


def with_receipt(
    event: Json, receipt: Receipt | None, input_tokens: int | None, cached_tokens: int | None = None
) -> Json:
    """Returns the event with the receipt, which identifies its model request, and that request's billed tokens.

    The billed tokens are added only if the receipt contains `reserved_tokens`, the size of the instructions and tools.
    An `input_tokens` of 0 is ignored: frameworks report 0 if the provider sent no usage. Also pass 0 if the provider
    has run tools itself, because its usage is then the sum of several requests.
    """
    if not receipt:
        return event
    is_billed = input_tokens and "reserved_tokens" in receipt
    bill = present(billed_tokens=input_tokens, cached_tokens=cached_tokens) if is_billed else {}
    return with_window(event, **receipt, **bill)


class Requests:
    """Pairs the requests that a handle or a reply has read with the responses that it stores."""

    def __init__(self) -> None:
        # The receipt to store with the model's next response. It identifies the request that produced the response.
        self.receipt: Receipt = {}
        # The receipt of the last model request that was read. If the provider rejects that request, the receipt
        # identifies the request in the report to the server.
        self.newest: str | None = None
        self.count = 0
        # The conversation's version when the last model request was read, until that request is answered or abandoned.
        self.version: int | None = None
        # While a reply's model call can be retried, `retry` contains the query parameters to add when reading a window,
        # and `given` records the last request that was read.
        self.retry: Json = {}
        self.given: GivenRequest | None = None
        # Whether the server was already told that the current request is a probe, which retests a form of request that
        # the provider has rejected. A reply's function may read its request twice, and the server would treat a second
        # announcement as a failure of the probe.
        self.has_announced_probe = False
        # The task or thread that has read the model request that now awaits a response. `None` once the response has
        # arrived or the request was abandoned.
        self._caller: object = None

    def add(self, window: Json) -> None:
        receipt = receipt_of(window)
        # Mark the receipt as unreliable (`changed`) if a different model request still awaits its response, because the
        # next response could belong to either request.
        is_ambiguous = self._caller is not None and receipt != self.receipt and "receipt" in receipt
        self.receipt = changed(receipt) if is_ambiguous else receipt
        self.newest = receipt.get("receipt")
        self.version = window["version"]
        self._caller = caller()
        self.count += 1

    def close(self) -> None:
        """Records that the last model request no longer awaits a response, because it received one or was abandoned."""
        self._caller = self.version = None

    def hand_over(self) -> Requests:
        """Moves the pending model request into a new `Requests`, for the reply that will store its response."""
        taken = Requests()
        if self._caller is not None:
            taken.receipt = self.receipt
            taken.newest = self.newest
        self.receipt = {}
        self.close()
        return taken

    def after_clear(self) -> Requests:
        """Returns a cleared conversation's tracker, which still recognises a late response to the last request."""
        requests = Requests()
        requests.version = self.version
        return requests

    def stamped(self, messages: Sequence[Json], start: int = 0) -> list[Json]:
        """Returns the messages with the receipt added to the model's response that begins at `start`.

        A receipt that the caller has already put on a message is kept.
        """
        stamped = list(messages)
        if not self.receipt:
            return stamped
        for at in response_at(messages, start):
            own = (messages[at].get("metadata") or {}).get("window") or {}
            stamped[at] = with_window(messages[at], **self.receipt | own)
        return stamped

    def stored(self, messages: Sequence[Json]) -> None:
        """Records that these messages were stored, which may end the wait for a response to the last model request.

        The request's receipt is kept until a message that is not the model's follows, because a response may be
        appended item by item.
        """
        visible = [message for message in messages if not is_note(message)]
        if not visible:
            return
        self.retry = {}
        if is_models(visible[0]):
            self.version = None
        if is_models(visible[0]) or self._caller is None:
            if not all(map(is_models, visible)):
                self.receipt = {}
            self._caller = None
        elif self._caller is caller():
            # Mark the receipt as unreliable, because it may not match the next response. The caller that read the
            # request has stored another message instead of the model's response, probably after an error.
            self.receipt = changed(self.receipt)
            self._caller = None


def response_at(messages: Sequence[Json], start: int) -> list[int]:
    visible = (at for at in range(start, len(messages)) if not is_note(messages[at]))
    return list(itertools.takewhile(lambda at: is_models(messages[at]), visible))


def caller() -> object:
    return (running_loop() and asyncio.current_task()) or threading.current_thread()
