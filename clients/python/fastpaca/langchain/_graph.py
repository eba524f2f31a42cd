"""Holds a graph's messages at one step of its run, and finds out which of them are known to be stored.

The graph's list of messages can differ from the transcript: the list may contain only the new input, middleware may
have trimmed it, and it omits the tool results of a failed run. So messages are matched with events by ID. A `Mark`
records what was stored at the last model call, so that only later events need to be matched.
"""

from __future__ import annotations

import hashlib
import itertools
import uuid
from collections.abc import Collection, Mapping, Sequence
from typing import Any, TypedDict, cast

import ormsgpack
from langchain_core.messages import BaseMessage

from .._adapters import events as shared
from .._adapters.langchain_messages import MARK, NO_INPUT, from_event, is_instruction, is_user, jsonable
from .._model_call.receipts import Receipt
from .._types import Json
from ._framework import is_summary

# A key of `response_metadata[MARK]` in the messages that `FastpacaMiddleware.messages` returns. Its value is a `Mark`
# that identifies the message's event.
LISTED = "listed"


class Mark(TypedDict, total=False):
    """Records the graph's last message and the log's newest event at the time of a model call.

    The mark is saved in the graph's state. It is also saved in the model's message, because a parent graph or a caller
    keeps only messages. Marks from earlier releases contain only `id` and `seq`.
    """

    conversation: str
    version: int
    # The seq and the time of the window's newest event at the model call. If the log later contains a different event
    # at this seq, the conversation has been erased.
    seq: int
    inserted_at: str
    # The ID of the graph's last message, and a digest of all messages up to and including that message.
    id: str | None
    digest: str
    # The ID of the queued or appended message that serves as the run's input. It is set only if the graph has no
    # messages to store.
    input: str | None
    # A random value from which IDs are derived for messages that have none.
    seed: str
    # `model` is the name of the called model, and `window` is the receipt of the window that it received. `unguarded`
    # is a digest of the model's response before any guard changed it, and is omitted if the response calls tools.
    model: str | None
    window: Receipt
    unguarded: str


class Graph:
    """A graph's messages at one step of a run.

    `given` contains all messages of the state, and `messages` only the ones that belong in the log. `mark` records the
    last model call. `messages[:start]` were already stored at that call, and `tail` contains the later messages.
    """

    def __init__(
        self, conversation: str, state: Mapping[str, Any], has_checkpointer: bool, before_hooks: Sequence[BaseMessage]
    ) -> None:
        self.given: list[BaseMessage] = state["messages"]
        self.saved = cast(Mark, state.get("fastpaca_stored") or {})
        messages = list(filter(is_stored, self.given))
        marks = itertools.chain([self.saved], (message.response_metadata.get(MARK) for message in messages))
        seed = next((mark["seed"] for mark in marks if mark and "seed" in mark), None)
        # Whether the messages came without IDs, and receive IDs from a new random seed because no earlier model call
        # has saved a seed. The IDs then differ from the IDs that an earlier attempt gave to the same messages.
        self.has_new_ids = seed is None and bool(messages) and not messages[0].id
        self.seed: str = seed or uuid.uuid4().hex[:16]
        self.messages = with_ids(messages, self.seed)
        self.has_checkpointer = has_checkpointer
        # `is_first` is true until the run calls the model. Until then, `before_hooks` contains the IDs that the run's
        # messages had before any hook ran.
        self.is_first = not state.get("fastpaca_running")
        self.before_hooks = {message.id for message in before_hooks if message.id}
        # See `Run.takes_turn`. The checkpoint may then be a lost worker's, which is behind the log or ahead of it.
        self.takes_turn = False
        # The IDs of the messages in `tail` that a hook has rebuilt, and whose original IDs have been restored.
        self.restored: set[str] = set()
        self.start, self.mark = self._find_mark(conversation, self.saved)
        self._digests: dict[int, str] = {}

    @property
    def tail(self) -> list[BaseMessage]:
        return self.messages[self.start :]

    @property
    def has_history(self) -> bool:
        """Whether the graph's state contains the earlier turns when a run begins, and not only the new input."""
        return self.has_checkpointer or (self.is_first and any(message.type == "ai" for message in self.messages))

    def by_id(self) -> dict[str | None, BaseMessage]:
        return {message.id: message for message in self.messages}

    def user_blocks(self) -> list[Any]:
        return [message.content for message in self.messages if type(message.content) is not str and is_user(message)]

    def after(self, ids: Collection[str | None]) -> list[BaseMessage]:
        """Returns the messages that follow the last message whose ID is in `ids`, or all if no ID matches."""
        return self.messages[max((at for at, each in enumerate(self.messages, 1) if each.id in ids), default=0) :]

    def is_as_marked(self) -> bool:
        """Whether an earlier model call is recorded in `mark`, and the messages before that call are unchanged."""
        return self.mark.get("digest") == self.digest(self.start)

    def is_marked_in(self, log: list[Json]) -> bool:
        """Whether `log` begins with the event recorded in `mark`. If not, the conversation has since been erased."""
        time, id = self.mark.get("inserted_at"), self.mark.get("id")
        return bool(self.mark) and any(time == event["inserted_at"] or id == event.get("id", "") for event in log[:1])

    def digest(self, count: int) -> str:
        """Returns a digest of the first `count` messages.

        The digest uses MessagePack, which is faster than JSON. If equal messages ever produce different digests, the
        only cost is an additional read of the log.
        """
        if count not in self._digests:
            contents = [(message.content, message.__dict__.get("tool_calls")) for message in self.messages[:count]]
            try:
                data = ormsgpack.packb(contents, option=ormsgpack.OPT_SORT_KEYS)
                self._digests[count] = hashlib.blake2b(data, digest_size=12).hexdigest()
            except TypeError:
                self._digests[count] = shared.digest(jsonable(contents))
        return self._digests[count]

    def _find_mark(self, conversation: str, saved: Mark) -> tuple[int, Mark]:
        """Finds the newest `Mark`, the record of a model call, in the state or in a message's metadata.

        Returns the number of messages that precede that call, and the `Mark`, which is empty if none is found.
        """
        if self.is_first and "input" in saved and all(each.id != saved["input"] for each in self.given):
            # Ignore the saved record of the last model call, because a hook has trimmed that call's only input message
            # from the state. The hook may have trimmed the model's response too, and a response that is missing for
            # that reason must not cause a rewind.
            saved = {}
        for at in reversed(range(len(self.messages))):
            message = self.messages[at]
            if saved.get("id") == message.id and saved.get("conversation", conversation) == conversation:
                return at + 1, saved
            if (mark := message.response_metadata.get(MARK)) and mark.get("conversation") == conversation:
                return at, mark
        return 0, saved if saved.get("id") is None else {}


def listed(conversation: str, events: list[Json]) -> list[BaseMessage]:
    """Converts events to messages, and records each event's position in the log under its message's `LISTED` key."""
    messages: list[BaseMessage] = []
    for event, converted in shared.with_sources(events, from_event):
        for message in converted:
            mark: Mark = {"conversation": conversation, "seq": event["seq"], "inserted_at": event["inserted_at"]}
            message.response_metadata[MARK] = {LISTED: mark}
            messages.append(message)
    return messages


def listed_mark(message: BaseMessage) -> Mark:
    mark: Mark = message.response_metadata.get(MARK, {}).get(LISTED, {})
    return mark


def is_stored(message: BaseMessage) -> bool:
    return not is_instruction(message) and not is_summary(message) and not str(message.id).startswith(NO_INPUT)


def has_input(messages: Sequence[BaseMessage]) -> bool:
    """Whether the last message awaits a model's response, as a user message or tool result does.

    Ignores the messages that the adapter does not store, such as system messages.
    """
    return any(message.type != "ai" for message in itertools.islice(filter(is_stored, reversed(messages)), 1))


def is_by_hook(message: BaseMessage) -> bool:
    """Whether this is an assistant message that a hook wrote instead of the model.

    The middleware records a `window` in the metadata of each model response, so a hook's message has no such key.
    """
    return message.type == "ai" and "window" not in message.response_metadata.get(MARK, {})


def with_ids(messages: list[BaseMessage], seed: str) -> list[BaseMessage]:
    """Returns the messages with an ID for each message that has none, since some LangGraph reducers assign no IDs.

    An ID derives from the message's text and from the previous ID or the seed, so it is the same at every step.
    """
    named: list[BaseMessage] = []
    for message in messages:
        if not message.id:
            name = shared.digest([named[-1].id if named else seed, message.text])
            message = message.model_copy(update={"id": str(uuid.uuid5(uuid.NAMESPACE_OID, name))})
        named.append(message)
    return named
