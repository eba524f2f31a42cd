"""Converts a graph's values to and from the trees of `Node`s in which checkpoints are stored.

A message that has an ID is stored once, however many values contain it, unless it is nested beyond `DEPTH_MAX` or
inside an object of the application's own class.

LangGraph saves most messages before the middleware stores them as events. So the saver first stores a *copy* of the
message, which the server removes if the message is redacted. A later write replaces the copy with the event's seq.
Queued and appended messages never get a copy: see `_waiting.py`.

Input that is not yet a message, such as a string, becomes a reference to its message once that message exists. A tool
call in a `Send` is also stored as a reference to its message.
"""

from __future__ import annotations

import copy
import hashlib
import itertools
import time
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from langchain_core.messages import AIMessage, BaseMessage, HumanMessage, SystemMessage, ToolMessage
from langgraph.checkpoint.serde.base import SerializerProtocol
from langgraph.types import Overwrite, Send

from .._adapters.langchain_messages import (
    COPY_OF,
    ERASED,
    FRAMEWORK,
    MARK,
    UNGUARDED,
    base_of,
    identity,
    input_id,
    input_seqs,
    original,
)
from .._adapters.run import EVENTS_MAX
from .._data.cache import clone, derived
from .._http.errors import ignoring
from .._types import Json
from ._entries import (
    Base,
    Entries,
    Entry,
    Incomplete,
    Kind,
    MessageDetail,
    Node,
    Serialised,
    data_entries,
    key_of,
    new_key,
)
from ._framework import DeltaSnapshot, Transcript, TranscriptEntry, TranscriptRef, encrypts
from ._waiting import Appended

# A serialised value of up to `INLINE_BYTES` bytes, or a list of up to `INLINE_ITEMS` messages, is stored inside its
# parent's entry instead of a separate entry.
INLINE_BYTES = 256
INLINE_ITEMS = 4
# A dictionary or list is stored item by item if its serialised items average at least this many bytes, unless the
# serialiser encrypts. A change then stores only the changed items.
ITEM_BYTES_MIN = 1_024
# How many levels of nested lists and dictionaries are searched for messages. A deeper message is serialised as part of
# the enclosing value.
DEPTH_MAX = 8
# The most message lists to remember for each thread, so that their next versions can reuse the stored items. Several
# lists grow at once if subgraphs run in parallel.
CHAINS_MAX = 64
# If the new messages in one checkpoint write exceed this many bytes, the saver reads the log first. Messages that the
# middleware has already stored are then sent as references to their events, instead of in full.
COPY_BYTES_MAX = 16 << 10
# Limits for the cache of recently stored values, which the next run then need not fetch: at most `RECENT_MAX` values
# for each thread, of at most `RECENT_BYTES_MAX` bytes each.
RECENT_MAX = 16
RECENT_BYTES_MAX = 2_048
# An alias for use in loops, because looking up a member of an enum is slow.
MESSAGE = Kind.MESSAGE
SCALARS = {str, int, float, bool, bytes, type(None)}
ROLES = ("human", "user", "ai", "assistant", "system", "developer")
# Maps each of LangGraph's wrapper types to its attribute that may contain messages.
WRAPPERS: dict[type, str] = {Send: "arg", Overwrite: "value", DeltaSnapshot: "value"}


@dataclass
class Message:
    node: Node
    # The message as the graph has saved it, used to detect whether a later checkpoint contains the same message. This
    # object is never returned to a graph, because graphs change messages in place.
    value: BaseMessage
    # Reading a checkpoint returns a clone of this message. It is the same as `value`, unless the message was redacted
    # during a run: it is then a guard's edit or a placeholder.
    stored: BaseMessage
    # The serialised form of `stored`. For a message that comes from an event, it is `None` until it is needed.
    data: tuple[str, bytes] | None


@dataclass
class Known:
    """Indexes a thread's stored messages and values, so that new checkpoints can refer to them instead of copying them.

    The index is discarded whenever the thread's cached `Entries` are.
    """

    by_key: dict[str, Message] = field(default_factory=dict)
    by_id: dict[str | None, list[Message]] = field(default_factory=dict)
    by_content: dict[int, BaseMessage] = field(default_factory=dict)
    by_call: dict[str | None, AIMessage] = field(default_factory=dict)
    # `copies` contains the messages that are still stored in full, instead of as references to their events. `inputs`
    # contains raw input, such as strings, that has not been converted to messages yet. Both are indexed by entry key.
    copies: dict[str, Message] = field(default_factory=dict)
    inputs: dict[str, Any] = field(default_factory=dict)
    # The message of each event, by seq. The value is `None` if the event is redacted, or is not from the middleware.
    events: dict[int, BaseMessage | None] = field(default_factory=dict)
    seqs: dict[str, list[int]] = field(default_factory=dict)
    appended: Appended = field(default_factory=Appended)
    # `redacted` maps a message's ID to the seq of its newest redacted event. `guarded` maps a message's ID to the seq
    # of the newest event in which a guard has edited the message.
    redacted: dict[str, int] = field(default_factory=dict)
    guarded: dict[str, int] = field(default_factory=dict)
    # The seq of the oldest cached event. The cache, `events`, contains consecutive seqs from there on. The value is 0
    # until the log has been read.
    first_seq: int = 0
    # False if a message or raw input was stored in full since `settle` last read the log. `settle` then tries to
    # replace that data with a reference.
    is_settled: bool = True
    # The monotonic time at which this `Known` was created. The middleware's windows that were read earlier are ignored,
    # because they may contain messages that have since been erased.
    created_at: float = field(default_factory=time.monotonic)
    # A cache of the small values that this process has stored most recently, by entry key, so that reading them back
    # needs no request.
    recent: dict[str, Node] = field(default_factory=dict)
    # Maps the digest of each large stored value to a reference to its entry, so that an equal value is stored only
    # once.
    blobs: dict[bytes, Node] = field(default_factory=dict)
    # Maps a list's first item to the entry key and the items of the newest stored list that begins with that item.
    chains: dict[Node, tuple[str, tuple[Node, ...]]] = field(default_factory=dict)


class Values:
    """Encodes and decodes values for one operation. `refers` is true if the middleware stores the thread's messages."""

    def __init__(self, entries: Entries, known: Known, serde: SerializerProtocol, refers: bool) -> None:
        self._entries = entries
        self._known = known
        self.serde = serde
        self._refers = refers
        self._fetched = dict(known.recent)
        self._copied_bytes = 0
        self._has_copied_output = False
        # The inputs from queued or appended messages that this operation has encoded, and `settle` has yet to store.
        self._joined: dict[str, BaseMessage] = {}

    def encode(self, value: Any, channel: str) -> Node:
        return self._split(value, DEPTH_MAX, self._refers and channel == "messages") or self._blob(value)

    def inline(self, value: Any) -> Node:
        type, data = self.serde.dumps_typed(value)
        return Node(Kind.DATA, Serialised(type, bytes(data)))

    def _split(self, value: Any, depth: int, is_input: bool) -> Node | None:
        """Encodes a value with its messages as separate nodes. Returns `None` if it contains no message data.

        Message data is a message, a stored message's tool call, or raw input. `is_input` means that LangGraph will
        convert the value to messages.
        """
        kind = type(value)
        if kind in SCALARS or depth == 0:
            return self._input(value) if is_input and kind is str else None
        if isinstance(value, BaseMessage):
            return self._split_message(value)
        if kind is dict:
            return self._split_dict(value, depth, is_input)
        if kind is list or kind is tuple:
            return self._split_list(value, depth, is_input)
        if (name := WRAPPERS.get(kind)) and (inner := self._split(getattr(value, name), depth - 1, is_input)):
            return Node(Kind.WITH, name, (self._blob(replaced(value, name, None)), inner))
        return None

    def _split_message(self, message: BaseMessage) -> Node:
        if message.type == "remove" or not (message.id or self._refers):
            return self._blob(message)
        if message.id:
            return self._message(message)
        return Node(Kind.WITH, "content", (self._blob(replaced(message, "content", "")), self._input(message.content)))

    def _split_dict(self, value: dict[Any, Any], depth: int, is_input: bool) -> Node | None:
        if value.keys() >= {"name", "args", "id"} and type(value["id"]) is str:
            caller = self._known.by_call.get(value["id"])
            if caller and any(equal(call, value) for call in caller.tool_calls):
                return Node(Kind.PART, value["id"], (self._message(caller),))
        if not all(type(name) is str for name in value):
            return None
        parts = [
            self._input(item)
            if is_input and name == "content"
            else self._split(item, depth - 1, self._refers and name == "messages")
            for name, item in value.items()
        ]
        return Node(Kind.DICT, tuple(value), self._filled(parts, value.values())) if any(parts) else None

    def _split_list(self, value: Any, depth: int, is_input: bool) -> Node | None:
        if is_input and len(value) == 2 and type(value[0]) is str and value[0] in ROLES:
            return Node(Kind.LIST, None, (self._blob(value[0]), self._input(value[1])))
        if not is_input and set(map(type, value)) <= SCALARS:
            return None
        parts = [self._split(item, depth - 1, is_input) for item in value[:1]]
        same = self._unchanged(parts[0], value) if parts and parts[0] else ()
        parts += [*same[1:], *(self._split(item, depth - 1, is_input) for item in value[max(len(same), 1) :])]
        if not any(parts):
            return None
        items = self._filled(parts, value)
        return Node(Kind.LIST, None, items) if len(items) <= INLINE_ITEMS else self._chain(items)

    def _unchanged(self, first: Node, items: Iterable[Any]) -> tuple[Node, ...]:
        """Returns the existing nodes for the unchanged messages at the start of `items`.

        The items are compared with the last stored list that begins with the node `first`.
        """
        _, old = self._known.chains.get(first, (None, ()))
        by_key = self._known.by_key
        count = 0
        for node, item in zip(old, items, strict=False):
            known = by_key.get(node.detail.key) if node.kind == MESSAGE else None
            if known is None or not is_same(known.value, item):
                break
            count += 1
        return old[:count]

    def _filled(self, parts: list[Node | None], values: Iterable[Any]) -> tuple[Node, ...]:
        return tuple(part or self._blob(value) for part, value in zip(parts, values, strict=False))

    def _blob(self, value: Any, depth: int = DEPTH_MAX) -> Node:
        node = self.inline(value)
        size = len(node.detail.data)
        if size <= INLINE_BYTES:
            return node
        has_items = type(value) is list or (type(value) is dict and all(type(name) is str for name in value))
        # Store large items separately, unless the serialiser encrypts. Encrypted items could not be reused, since their
        # bytes differ each time, and a dictionary's keys would be stored unencrypted.
        if has_items and depth and size >= ITEM_BYTES_MIN * len(value) and not encrypts(self.serde):
            if type(value) is list:
                return Node(Kind.LIST, None, tuple(self._blob(item, depth - 1) for item in value))
            return Node(Kind.DICT, tuple(value), tuple(self._blob(item, depth - 1) for item in value.values()))
        digest = digest_of(node.detail)
        if digest not in self._known.blobs:
            self._entries.put(data_entries(key := new_key(), node.detail))
            self._known.blobs[digest] = Node(Kind.STORED, key)
            if size <= RECENT_BYTES_MAX:
                self._known.recent = dict([*self._known.recent.items(), (key, node)][-RECENT_MAX:])
        return self._known.blobs[digest]

    def _chain(self, items: tuple[Node, ...]) -> Node:
        """Stores a list as a chain: a reference to the items that it shares with an earlier list, plus the rest.

        The earlier list is the last stored one that has the same first item.
        """
        base, old = self._known.chains.get(items[0], (None, ())) if items else (None, ())
        shared = min(len(old), len(items))
        if old[:shared] != items[:shared]:
            shared = next(at for at in range(shared) if old[at] != items[at])
        if not shared == len(old) == len(items) or base is None:
            chain = Node(Kind.CHAIN, Base(base, shared), items[shared:])
            self._entries.put([Entry(base := new_key(), chain)])
        self._note_chain(base, items)
        return Node(Kind.STORED, base)

    def _note_chain(self, key: str, items: tuple[Node, ...]) -> None:
        chains = self._known.chains
        if items:
            chains.pop(items[0], None)
            chains[items[0]] = key, items
        if len(chains) > CHAINS_MAX:
            del chains[next(iter(chains))]

    def encode_transcript(self, value: Any, parent: Node | None) -> Node:
        """Encodes the value of a `TranscriptChannel`.

        Each version of the message list is stored under its own key, so concurrent runs never overwrite each other.
        """
        if isinstance(value, TranscriptRef) and value.transcript_id in self._entries.nodes:
            return Node(Kind.TRANSCRIPT, value.head, (Node(Kind.STORED, value.transcript_id),))
        added = tuple(self.encode(entry.value, "") for entry in getattr(value, "entries", ()))
        kept = value.head - len(added)
        old = self._entries.items(self._stored(parent.children[0])) if parent and parent.kind == Kind.TRANSCRIPT else ()
        if len(old) < kept:
            raise ValueError(f"the parent checkpoint lacks the first {kept} messages of the transcript")
        return Node(Kind.TRANSCRIPT, value.head, (self._chain(old[:kept] + added),))

    def _message(self, message: BaseMessage) -> Node:
        candidates = self._known.by_id.get(message.id, ())
        for known in reversed(candidates):
            if is_same(known.value, message):
                return known.node
        # Also compare the serialised forms, because deserialising changes some values, such as tuples.
        data = self.serde.dumps_typed(message)
        if same := next((known for known in candidates if self._data_of(known) == data), None):
            return same.node
        key = new_key()
        node = Node(Kind.MESSAGE, MessageDetail(key, message.type, message.id, getattr(message, "tool_call_id", None)))
        remembered = self._remember(node, self.serde.loads_typed(data), data)
        if self._refers and input_seqs(message.id):
            self._joined[key] = message
            return node
        self._entries.put(data_entries(key, data, event_id(message.id)))
        self._known.copies[key] = remembered
        self._known.is_settled = False
        self._copied_bytes += len(data[1])
        self._has_copied_output |= message.type != "human"
        return node

    def _data_of(self, message: Message) -> tuple[str, bytes]:
        message.data = message.data or self.serde.dumps_typed(message.stored)
        return message.data

    def _remember(self, node: Node, value: Any, data: tuple[str, bytes] | None = None) -> Message:
        message = self._known.by_key[node.detail.key] = Message(node, value, value, data)
        self._entries.bytes += 1_000 + (2 * len(data[1]) if data else 0)
        # Index the value only if it is a message object. A strict serialiser returns a dictionary instead if it does
        # not allow the message's class.
        if base_of(value.__class__) or isinstance(value, BaseMessage):
            self._known.by_id.setdefault(node.detail.id, []).append(message)
            self._known.by_content[hash_of(message.value.content)] = message.value
        if base_of(value.__class__) is AIMessage:
            for call in value.tool_calls:
                self._known.by_call[call["id"]] = value
        return message

    def _input(self, content: Any) -> Node:
        if part := self._content_of_message(content):
            return part
        key = next((key for key, other in self._known.inputs.items() if equal(other, content)), None)
        if key is None:
            self._entries.put(data_entries(key := new_key(), self.serde.dumps_typed(content)))
            self._known.inputs[key] = copy.deepcopy(content)
            self._known.is_settled = False
        return Node(Kind.INPUT, key)

    def _content_of_message(self, content: Any) -> Node | None:
        message = self._known.by_content.get(hash_of(content))
        is_it = message is not None and equal(message.content, content)
        return Node(Kind.PART, None, (self._message(message),)) if message and is_it else None

    async def settle(self, *, begins_run: bool = False) -> None:
        """Replaces stored copies of messages with references to events, and raw inputs with references to messages.

        New events are usually taken from the middleware's last window, which saves a read of the log. A copy whose
        event is not in that window can safely wait, because redacting a message also removes its copies. A redaction
        does not remove raw input, such as a string, so any remaining input causes a read of the log. That read is
        skipped if `begins_run` is true, because the middleware has not stored the run's input yet.
        """
        known = self._known
        await self._store_joined()
        if not self._refers or known.is_settled:
            return
        # Decide whether the cached events are recent enough to skip a read of the log. They are if the middleware's
        # last window has updated them, or if the log was read before and this write copies only user messages. The
        # second case saves a new process from reading the log twice.
        is_current = self._follow_window() or (known.first_seq and not self._has_copied_output)
        self._replace_copies()
        if not is_current or self._copied_bytes > COPY_BYTES_MAX or (known.inputs and not begins_run):
            await self._read_events(known.first_seq or 1)
            self._replace_copies()
            known.is_settled = True

    async def _store_joined(self) -> None:
        while self._joined:
            key, message = self._joined.popitem()
            first = input_seqs(message.id)[0]
            await self._read_events(first if self._known.first_seq else 1)
            if (edits := self._known.appended.edits(message)) is None:
                # A run that began before a redaction has tried to save the original text again.
                remembered = self._known.by_key[key]
                remembered.stored = placeholder(remembered.node)
                remembered.data = None
            self._entries.put([Entry(key, Node(Kind.EVENT, first, (self.inline(edits),) if edits else ()))])

    def _follow_window(self) -> bool:
        """Caches the new events of the middleware's last window, and returns whether all of them could be cached.

        Returns false if there is no such window, or if the log has never been read.
        """
        known = self._known
        window = self._entries.chat.window_since(known.created_at)
        if not (window and known.first_seq):
            return False
        next_seq = known.first_seq + len(known.events)
        newer = list(itertools.takewhile(lambda event: event["seq"] >= next_seq, reversed(window)))
        for seq, event in enumerate(reversed(newer), next_seq):
            if event["seq"] != seq or "to_seq" in event or derived(event, original) is None:
                return False
            self._note_event(event)
        return True

    def _replace_copies(self) -> None:
        known = self._known
        for key, content in list(known.inputs.items()):
            if part := self._content_of_message(content):
                self._replace(key, part)
                del known.inputs[key]
        for key, message in list(known.copies.items()):
            if event := self._event_of(message):
                self._replace(key, event)
                del known.copies[key]

    def _event_of(self, message: Message) -> Node | None:
        id = message.node.detail.id
        value = message.value
        if isinstance(value, BaseMessage):
            mark = value.response_metadata.get(MARK)
            for seq in self._known.seqs.get(id, ()):
                if (event := self._known.events[seq]) and is_same(with_mark(event, mark), value):
                    return Node(Kind.EVENT, seq, () if mark is None else (self._blob(mark),))
        if (redacted := self._known.redacted.get(event_id(id) or "")) is None:
            return None
        # Make later reads return a guard's edit or a placeholder instead of this redacted message. A run that began
        # before the redaction has tried to save the original text again.
        message.stored = self._after_redaction(message.node)
        message.data = None
        return Node(Kind.EVENT, redacted)

    def _replace(self, key: str, node: Node) -> None:
        old = self._entries.nodes[key]
        if old and old.kind == Kind.PIECES:
            for piece in old.children:
                self._entries.drop_data(piece.detail)
        self._entries.put([Entry(key, node)])

    async def _read_events(self, from_seq: int) -> None:
        """Reads and caches the log's events from `from_seq` to the end, skipping the events that are already cached."""
        known = self._known
        chat = self._entries.chat
        known_from = known.first_seq or from_seq
        ranges: list[tuple[int, int | None]] = [(from_seq, known_from - 1)] if from_seq < known_from else []
        known.first_seq = min(known_from, from_seq)
        newest = None
        for first, last in [*ranges, (known_from + len(known.events), None)]:
            with ignoring("not_found"):
                async for event in chat.events(first, last, limit=EVENTS_MAX):
                    self._note_event(newest := event)
        if newest:
            # Tell the middleware which event ends the log, so that the middleware need not read the log again. The
            # version is unknown, so pass 0.
            chat.note_finished(0, identity(newest, newest["seq"]))

    def _note_event(self, event: Json) -> None:
        known = self._known
        message = known.events[event["seq"]] = derived(event, original)
        if message is not None and message.id:
            known.seqs.setdefault(message.id, []).append(event["seq"])
            known.by_content.setdefault(hash_of(message.content), message)
            self._entries.bytes += 1_000 + len(str(message.content))
            if UNGUARDED in event["metadata"].get(FRAMEWORK, {}):
                known.guarded[message.id] = max(event["seq"], known.guarded.get(message.id, 0))
        elif known.appended.note(event):
            self._entries.bytes += 1_000 + len(str(event["parts"]))
        if event.get("erased"):
            # Up to release 0.10.0, a checkpoint could contain a copy of an appended message.
            known.redacted[input_id([event])] = event["seq"]
            if "id" in event:
                known.redacted[event["id"]] = max(event["seq"], known.redacted.get(event["id"], 0))

    async def load(self, roots: Iterable[Node], *, only_messages: bool = False) -> None:
        """Fetches the entries and events that `decode` needs for these nodes, and indexes their messages and lists."""
        known = self._known
        found = dict[Node, None]()
        lacking = self._explore(roots, not only_messages, found)
        while lacking:
            fetched = await self._entries.fetch(lacking)
            self._fetched |= fetched
            # Follow the references in the fetched entries too. Another process may have replaced a stored copy of a
            # message with a reference to the message's event.
            lacking += self._explore(fetched.values(), True, found)
            lacking = [key for key in lacking if key not in self._fetched]
        seqs = [node.detail for node in found if node.kind == Kind.EVENT and node.detail not in known.events]
        # A joined input also needs later events: its other messages, and their edits.
        seqs += [seq for node in found if node.kind == Kind.MESSAGE for seq in input_seqs(node.detail.id)]
        if seqs:
            await self._read_events(min(seqs))
        messages = {node.detail.key for node in found if node.kind == Kind.MESSAGE}
        if self._refers and not messages <= self._entries.nodes.keys():
            # Read the log, because a redaction has removed a message's entry. The log may contain a version of that
            # message that a guard has masked, which is then used instead.
            await self._read_events(known.first_seq or 1)
        for node in reversed(found):
            if node.kind == Kind.MESSAGE:
                self._load_message(node.detail.key, node)
            elif node.kind == Kind.INPUT and self._is_copy(node.detail):
                known.inputs[node.detail] = self.decode(node)

    def _explore(self, roots: Iterable[Node], wants_data: bool, found: dict[Node, None]) -> list[str]:
        """Walks the trees under `roots`, and returns the keys of the entries whose data must be fetched.

        Adds to `found` each `EVENT` and `INPUT` node, and each `MESSAGE` node that is not loaded yet. If `wants_data`
        is false, only the data under these nodes is needed.
        """
        nodes = self._entries.nodes
        lacking = []
        waiting = [(root, wants_data) for root in roots]
        while waiting:
            node, is_wanted = waiting.pop()
            key = key_of(node)
            children = node.children
            if node.kind in (Kind.MESSAGE, Kind.EVENT, Kind.INPUT):
                if key in self._known.by_key or node in found:
                    continue
                found[node] = None
                is_wanted = True
            if key is not None and (target := nodes.get(key) or self._fetched.get(key)):
                children = (target,)
                if target.kind == Kind.CHAIN:
                    self._note_chain(key, items := self._entries.items(target))
                    children = tuple(n for n in items if n.kind != MESSAGE or n.detail.key not in self._known.by_key)
            elif key is not None and key in nodes and is_wanted:
                lacking.append(key)
            waiting += [(child, is_wanted) for child in children]
        return lacking

    def _load_message(self, key: str, node: Node) -> None:
        if self._is_copy(key):
            data = self._data(self._stored(node))
            self._known.copies[key] = self._remember(node, self.serde.loads_typed(data), data)
            return
        source = self._stored(node) if key in self._entries.nodes else None
        event = source and self._known.events.get(source.detail)
        mark = self.decode(source.children[0]) if source and source.children else None
        if input_seqs(node.detail.id):
            self._remember(node, self._known.appended.input(node.detail.id, mark or {}) or placeholder(node))
            return
        self._remember(node, with_mark(event, mark) if event else self._after_redaction(node))

    def _after_redaction(self, node: Node) -> BaseMessage:
        """Returns the replacement for a redacted message: a guard's edit if one exists, or else a placeholder.

        The edit is preferred because hooks would mistake the placeholder for the message's text.
        """
        known = self._known
        seq = known.guarded.get(node.detail.id, 0)
        edit = known.events.get(seq) if seq > known.redacted.get(node.detail.id, 0) else None
        return edit or placeholder(node)

    def _is_copy(self, key: str) -> bool:
        return key in self._entries.nodes and self._stored(Node(Kind.STORED, key)).kind in (Kind.DATA, Kind.PIECES)

    def _stored(self, node: Node) -> Node:
        key = str(key_of(node))
        return self._entries.nodes[key] or self._fetched[key]

    def _data(self, node: Node) -> tuple[str, bytes]:
        if node.kind == Kind.PIECES:
            return node.detail, b"".join(self._stored(piece).detail.data for piece in node.children)
        return node.detail.type, node.detail.data

    def decode(self, node: Node) -> Any:
        """Rebuilds the value that `node` encodes, as a new object that the graph may change."""
        kind, detail, children = node
        match kind:
            case Kind.MESSAGE:
                message = self._known.by_key[detail.key]
                # If the message was deserialised as a dictionary because its class was not allowed, deserialise it
                # again. The current serialiser may allow that class.
                is_read = base_of(type(message.stored)) or isinstance(message.stored, BaseMessage)
                return clone(message.stored) if is_read else self.serde.loads_typed(self._data_of(message))
            case Kind.DATA | Kind.PIECES:
                return self.serde.loads_typed(self._data(node))
            case Kind.STORED if self._stored(node).kind in (Kind.DATA, Kind.PIECES):
                data = self._data(self._stored(node))
                self._known.blobs.setdefault(digest_of(data), node)
                return self.serde.loads_typed(data)
            case Kind.STORED | Kind.INPUT:
                return self.decode(self._stored(node))
            case Kind.LIST | Kind.CHAIN:
                return [self.decode(item) for item in (children if kind == Kind.LIST else self._entries.items(node))]
            case Kind.DICT:
                return dict(zip(detail, map(self.decode, children), strict=True))
            case Kind.WITH:
                return replaced(self.decode(children[0]), detail, self.decode(children[1]))
            case Kind.PART if detail is None:
                return self.decode(children[0]).content
            case Kind.PART:
                # If the tool call was redacted, return a call with a name that no tool has, so that no tool runs.
                erased = {"name": ERASED, "args": {}, "id": detail, "type": "tool_call"}
                calls = getattr(self.decode(children[0]), "tool_calls", ())
                return next((call for call in calls if call["id"] == detail), erased)
            case Kind.TRANSCRIPT:
                return TranscriptRef(children[0].detail, detail)
        raise ValueError(f"a newer version of this package has written the checkpoint (node {kind})")

    async def transcript(self, ref: TranscriptRef) -> Transcript:
        if self._entries.is_partial and ref.transcript_id not in self._entries.nodes:
            raise Incomplete
        await self.load([chain := Node(Kind.STORED, ref.transcript_id)])
        entries = [TranscriptEntry(seq, message.id, message) for seq, message in enumerate(self.decode(chain), 1)]
        return Transcript(ref.transcript_id, entries, False)

    def as_copy(self, node: Node) -> list[Entry]:
        """Returns the entries that another conversation needs in order to store the value that `node` refers to.

        Call `load` first. A message is copied in full, because the other conversation does not contain its event.
        """
        if node.kind != Kind.MESSAGE:
            return [Entry(node.detail, self._stored(node))]
        return data_entries(node.detail.key, self._data_of(self._known.by_key[node.detail.key]), node.detail.id)


def event_id(id: str | None) -> str | None:
    """Returns the ID of a message's event, which differs if the message is the middleware's copy of that event."""
    return id and id.removeprefix(COPY_OF)


def digest_of(data: tuple[str, bytes]) -> bytes:
    type, content = data
    return type.encode() + hashlib.sha256(content).digest()


def hash_of(content: Any) -> int:
    return hash(content if type(content) is str else repr(content))


def equal(a: Any, b: Any) -> bool:
    try:
        return bool(a == b)
    except (ValueError, TypeError, RuntimeError):
        # Treat values that cannot be compared as different. For arrays and data frames, `bool(a == b)` raises.
        return False


def is_same(a: Any, b: Any) -> bool:
    """Compares two messages like `a == b`, but several times faster.

    Returns false for dictionaries, which a strict serialiser returns in place of classes that it does not allow.
    """
    if type(a) is not type(b) or type(a) is dict:
        return False
    return equal((a.__dict__, a.__pydantic_extra__), (b.__dict__, b.__pydantic_extra__))


def replaced(value: Any, name: str, new: Any) -> Any:
    if isinstance(value, DeltaSnapshot):
        return DeltaSnapshot(new)
    value = copy.copy(value)
    setattr(value, name, new)
    return value


def with_mark(message: BaseMessage, mark: Any) -> BaseMessage:
    """Returns the message with `mark`, the middleware's record of the model call, restored to `response_metadata`.

    The message's stored event omits that record. If `mark` is `None`, the message is returned unchanged.
    """
    metadata = {**message.response_metadata, MARK: mark}
    return message if mark is None else message.model_copy(update={"response_metadata": metadata})


def placeholder(node: Node) -> BaseMessage:
    detail = node.detail
    if detail.tool_call_id is not None:
        return ToolMessage(ERASED, id=detail.id, tool_call_id=detail.tool_call_id)
    kinds: dict[str, type[BaseMessage]] = {"human": HumanMessage, "system": SystemMessage}
    return kinds.get(detail.type, AIMessage)(ERASED, id=detail.id)
