"""A graph's messages at one step of its run, and the mark that relates them to the log.

The graph's list is not the transcript: it may hold only the new input, middleware may have trimmed it, and it lacks the
results of a failed run. So messages are matched by ID, and a `Mark` limits that to the events since a model call.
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

# In a message of `FastpacaMiddleware.messages`, this key of `response_metadata[MARK]` has the `Mark` of its own event.
LISTED = "listed"


class Mark(TypedDict, total=False):
    """Where the graph and the log stood at a model call. Earlier releases saved only `id` and `seq`.

    The graph's state has it, and so does the model's message, which is all that a parent graph or a caller keeps.
    """

    conversation: str
    version: int
    # The newest event. If the log has another at this seq, the conversation was erased.
    seq: int
    inserted_at: str
    # The graph's last message, and a digest of all messages up to it.
    id: str | None
    digest: str
    # If the graph has no message but a waiting one as its input: that one's ID.
    input: str | None
    # A random value from which IDs are derived for messages that have none.
    seed: str
    # The model's name, the window's receipt, and the digest of the response before any guard.
    model: str | None
    window: Receipt
    unguarded: str


class Graph:
    """A graph's messages at one step.

    `given` are all of them, and `messages` are those to store. The `mark` covers the first `start` of these.
    """

    def __init__(
        self, conversation: str, state: Mapping[str, Any], has_checkpointer: bool, before_hooks: Sequence[BaseMessage]
    ) -> None:
        self.given: list[BaseMessage] = state["messages"]
        self.saved = cast(Mark, state.get("fastpaca_stored") or {})
        messages = list(filter(is_stored, self.given))
        marks = itertools.chain([self.saved], (message.response_metadata.get(MARK) for message in messages))
        seed = next((mark["seed"] for mark in marks if mark and "seed" in mark), None)
        # Until a mark has the seed, the ID of a first message differs from that of an earlier attempt.
        self.has_new_ids = seed is None and bool(messages) and not messages[0].id
        self.seed: str = seed or uuid.uuid4().hex[:16]
        self.messages = with_ids(messages, self.seed)
        self.has_checkpointer = has_checkpointer
        # `is_first` is true until the run calls the model. Until then, `before_hooks` contains the IDs that the run's
        # messages had before any hook ran.
        self.is_first = not state.get("fastpaca_running")
        self.before_hooks = {message.id for message in before_hooks if message.id}
        # The IDs that messages after the mark have got back, after a hook has rebuilt them.
        self.restored: set[str] = set()
        self.start, self.mark = self._find_mark(conversation, self.saved)
        self._digests: dict[int, str] = {}

    @property
    def tail(self) -> list[BaseMessage]:
        return self.messages[self.start :]

    @property
    def has_history(self) -> bool:
        """Whether the graph's state begins a run with the earlier turns."""
        return self.has_checkpointer or (self.is_first and any(message.type == "ai" for message in self.messages))

    def by_id(self) -> dict[str | None, BaseMessage]:
        return {message.id: message for message in self.messages}

    def user_blocks(self) -> list[Any]:
        return [message.content for message in self.messages if type(message.content) is not str and is_user(message)]

    def after(self, ids: Collection[str | None]) -> list[BaseMessage]:
        """The messages after the last that has one of these IDs."""
        return self.messages[max((at for at, each in enumerate(self.messages, 1) if each.id in ids), default=0) :]

    def is_as_marked(self) -> bool:
        """Whether there is a mark, and nothing has changed the messages that it covers."""
        return self.mark.get("digest") == self.digest(self.start)

    def is_marked_in(self, log: list[Json]) -> bool:
        """Whether these events begin with the marked one."""
        time, id = self.mark.get("inserted_at"), self.mark.get("id")
        return bool(self.mark) and any(time == event["inserted_at"] or id == event.get("id", "") for event in log[:1])

    def digest(self, count: int) -> str:
        """Returns a digest of the first `count` messages.

        It avoids JSON for speed. A mismatch costs only one read of the log.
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
        """The number of messages that the newest mark covers, and that mark."""
        if self.is_first and "input" in saved and all(each.id != saved["input"] for each in self.given):
            # A hook has trimmed all that the mark covers, so a missing response does not show that the graph went back.
            saved = {}
        for at in reversed(range(len(self.messages))):
            message = self.messages[at]
            if saved.get("id") == message.id and saved.get("conversation", conversation) == conversation:
                return at + 1, saved
            if (mark := message.response_metadata.get(MARK)) and mark.get("conversation") == conversation:
                return at, mark
        return 0, saved if saved.get("id") is None else {}


def listed(conversation: str, events: list[Json]) -> list[BaseMessage]:
    """The messages of these events, each with its position in the log."""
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
    """Whether the graph's messages end with one that awaits a response."""
    return any(message.type != "ai" for message in itertools.islice(filter(is_stored, reversed(messages)), 1))


def is_by_hook(message: BaseMessage) -> bool:
    """Whether a hook wrote this assistant message, which then carries no receipt of a model call."""
    return message.type == "ai" and "window" not in message.response_metadata.get(MARK, {})


def with_ids(messages: list[BaseMessage], seed: str) -> list[BaseMessage]:
    """Gives each message without an ID a derived one, which is the same at every step. Some reducers assign none."""
    named: list[BaseMessage] = []
    for message in messages:
        if not message.id:
            name = shared.digest([named[-1].id if named else seed, message.text])
            message = message.model_copy(update={"id": str(uuid.uuid5(uuid.NAMESPACE_OID, name))})
        named.append(message)
    return named
