"""Reads and writes the entries that store a thread's checkpoints, for its `_mirror`. Each entry is a tree of nodes.

A checkpoint with one new message refers to the previous list of messages, and adds a reference to the new message:

    CHECKPOINT -> STORED -> CHAIN(base, 41) -> MESSAGE -> EVENT(seq 42), or DATA until the middleware has stored it

Now and then, a writer stores the *head*: a copy of the entries that the latest state needs, with the cursor at which
the copy was made. A process that is new to the thread reads only the head and the later entries. Its mirror is then
*partial*, and the other entries are read only for older checkpoints. An outdated head is still correct, so writers need
no coordination. Removing entries or redacting a message invalidates the cursor, and thereby the head.

A thread begins with its *origin*, a random value that stays for as long as any checkpoint does. So a run can tell a
thread that was pruned from one that was cleared and begun again. The origin has a request of its own, because all empty
threads have the same cursor: the server would accept a repeated first request after a clear.
"""

from __future__ import annotations

import base64
import secrets
import zlib
from collections.abc import Iterable, Sequence
from enum import IntEnum
from typing import Any, NamedTuple

import ormsgpack

from .._adapters import Chat
from .._http import Refused, present
from .._http.errors import ignoring
from .._types import Json

# The maximum size in bytes of a serialised value in one entry. A larger value is split into pieces of this size, so
# that each request stays far below the server's size limit.
PIECE_BYTES = 512 << 10
ENTRIES_PER_REQUEST = 500
HEAD_KEY = "0" * 16
ORIGIN_KEY = "0" * 15 + "1"
# The threshold in bytes for writing a new head, the snapshot of a thread's latest state. The entries written since the
# last snapshot must exceed both this size and half of that snapshot's size. So snapshots increase the total bytes
# written by only a constant factor.
TAIL_BYTES_MIN = 16 << 10
# The estimated overhead of one entry in an HTTP response, in bytes, excluding the entry's data.
ENTRY_BYTES = 40


class Kind(IntEnum):
    """The type of a `Node`, which determines the meaning of the node's `detail` and `children`.

    These numbers are part of the stored format, and must not change.
    """

    # A serialised value. `detail` is a `Serialised`, which contains the bytes.
    DATA = 0
    # A reference to a node that is stored in a separate entry. `detail` is that entry's key.
    STORED = 1
    # A large serialised value that is split across entries. `detail` is the serialiser's type tag, and `children` refer
    # to the pieces of the bytes, in order.
    PIECES = 2
    # A list whose items are the node's `children`. `detail` is unused.
    LIST = 3
    # A list that reuses the first items of an earlier list. `detail` is a `Base`, which identifies the reused items,
    # and `children` are the remaining items.
    CHAIN = 4
    # A dictionary. `detail` contains the keys, and `children` are the values in the same order.
    DICT = 5
    # An object with one attribute stored separately. `detail` is the attribute's name. The two `children` are the
    # object with that attribute emptied, and the attribute's value.
    WITH = 6
    # A LangChain message. `detail` is a `MessageDetail`, which names the entry from which to load the message.
    MESSAGE = 7
    # A reference to a message in the conversation's log. `detail` is the seq of the message's event. The only child, if
    # any, is the middleware's `response_metadata[MARK]`, which the event omits. For a joined input, the seq is that of
    # its first message, and the child contains its `Edits`.
    EVENT = 8
    # A reference to a part of the message that is the node's only child. `detail` is the ID of one of the message's
    # tool calls, or `None` to refer to the message's content.
    PART = 9
    # The value of a `TranscriptChannel`. `detail` is the number of messages, and the only child refers to their list.
    TRANSCRIPT = 10
    # A graph checkpoint. `detail` is a `CheckpointDetail`. `children` are the checkpoint without its channel values,
    # then its metadata, and then the value of each channel.
    CHECKPOINT = 11
    # The writes of one task. `detail` is a `WritesDetail`, and `children` are the written values.
    WRITES = 12
    # A reference to a graph's raw input, such as a string, that was saved before LangGraph converted it to a message.
    # `detail` is the key of the entry that contains the input.
    INPUT = 13
    # The thread's origin. `detail` is a random text.
    ORIGIN = 14


class Serialised(NamedTuple):
    """A value as the serialiser returns it."""

    type: str
    data: bytes


class Base(NamedTuple):
    """Identifies the items that a list reuses: the first `length` items of the earlier list in the entry `key`.

    A list that is stored as such a base plus its remaining items is called a chain.
    """

    key: str | None
    length: int


class MessageDetail(NamedTuple):
    # The key of the entry that contains either a copy of the message or a reference to the message's event. If the
    # entry contains a copy, redacting the message removes the entry.
    key: str
    type: str
    id: str | None
    tool_call_id: str | None


class CheckpointDetail(NamedTuple):
    namespace: str
    checkpoint_id: str
    parent_id: str | None
    channels: tuple[str, ...]


class WritesDetail(NamedTuple):
    namespace: str
    checkpoint_id: str
    task_id: str
    task_path: str
    # The index and the channel name of each value that the task has written. Special writes, such as errors and
    # interrupts, have negative indexes.
    targets: tuple[tuple[int, str], ...]


# Maps a node's kind to the named tuple for its `detail`. These tuples are stored as arrays, so the order of their
# fields is part of the stored format.
DETAILS: dict[int, Any] = {
    Kind.DATA: Serialised,
    Kind.CHAIN: Base,
    Kind.MESSAGE: MessageDetail,
    Kind.CHECKPOINT: CheckpointDetail,
    Kind.WRITES: WritesDetail,
}


class Node(NamedTuple):
    kind: int
    detail: Any = None
    children: tuple[Node, ...] = ()


class Entry(NamedTuple):
    key: str
    node: Node
    # If the entry contains a copy of a message, the ID of that message. Redacting the message removes the entry.
    copy_of: str | None = None

    @property
    def is_lazy(self) -> bool:
        """Whether the entry's data is fetched only when a checkpoint needs that data.

        Entries that are not lazy are small, and stay in memory.
        """
        return self.node.kind == Kind.DATA


class Stale(Exception):
    """Raised if the entries in memory are out of date, because entries were removed or a message was redacted.

    The caller must discard its `Entries` and read them again from the server.
    """


class Incomplete(Stale):
    """Raised if only recent entries are in memory, and an operation may need older entries.

    The caller must then read all entries of the thread.
    """


def new_key() -> str:
    # Use a random key. A digest of the content would let somebody guess a short message after its redaction.
    return secrets.token_hex(8)


def data_entries(key: str, data: tuple[str, bytes], copy_of: str | None = None) -> list[Entry]:
    """Returns the entries that store a serialised value under `key`. A value above `PIECE_BYTES` is split up."""
    type, whole = data
    if len(whole) <= PIECE_BYTES:
        return [Entry(key, Node(Kind.DATA, Serialised(type, bytes(whole))), copy_of)]
    starts = range(0, len(whole), PIECE_BYTES)
    slices = [Serialised("", bytes(whole[at : at + PIECE_BYTES])) for at in starts]
    pieces = [Entry(new_key(), Node(Kind.DATA, data), copy_of) for data in slices]
    whole_node = Node(Kind.PIECES, type, tuple(Node(Kind.STORED, piece.key) for piece in pieces))
    return [*pieces, Entry(key, whole_node, copy_of)]


class Entries:
    """An in-memory copy of one thread's entries, together with the entries that have yet to be sent.

    Discard it after any exception, because it may then contain entries that the server has not stored.
    """

    def __init__(self, chat: Chat) -> None:
        self.chat = chat
        # The node of each entry, by key. The value is `None` for a lazy entry, whose data is fetched on demand.
        self.nodes: dict[str, Node | None] = {}
        self.unsent: dict[str, Entry] = {}
        # The estimated memory use, in bytes, of this thread's cached entries and messages.
        self.bytes = 0
        self.is_partial = False
        # Additional metadata for the conversation, which is used only if writing entries creates the conversation.
        self.metadata: Json = {}
        self._cursor: str | None = None
        self._head_bytes = self._tail_bytes = 0

    async def read_head(self) -> list[tuple[str, Node]]:
        """Loads the head, a stored snapshot of only the entries that the thread's latest state needs.

        Returns the snapshot's entries, except those whose data is fetched on demand. Returns an empty list if no
        snapshot is stored.
        """
        # A head that release 0.8.0 has written lacks the origin.
        page = await self._page(f"{HEAD_KEY},{ORIGIN_KEY}")
        found = {entry["key"]: unpack(entry["data"]) for entry in page["entries"]}
        if HEAD_KEY not in found:
            return []
        data = zlib.decompress(found.pop(HEAD_KEY).detail.data)
        self._cursor, entries = ormsgpack.unpackb(data)
        self.nodes = {key: node and node_of(*node) for key, node in entries} | found
        self.is_partial = True
        self._head_bytes = len(data)
        self.bytes += 300 * len(entries) + 4 * len(data)
        return [(key, node) for key, node in self.nodes.items() if node]

    @property
    def origin(self) -> str | None:
        """Identifies the thread until it is cleared or deleted.

        It is `None` while the thread is empty, and `""` if it is unknown, because release 0.8.0 or an earlier one has
        begun or pruned the thread.
        """
        if self.is_empty:
            return None
        return str(node.detail) if (node := self.nodes.get(ORIGIN_KEY)) else ""

    @property
    def is_empty(self) -> bool:
        """Whether the thread has no stored entries."""
        return len(self.nodes) == len(self.unsent)

    @property
    def is_head_due(self) -> bool:
        return self._tail_bytes > max(TAIL_BYTES_MIN, self._head_bytes // 2)

    def put_head(self, roots: dict[str, Node]) -> None:
        """Adds a new head to the unsent entries: a compressed snapshot of the entries that the latest state needs.

        `roots` are the checkpoints and writes of that state. Call this method only while no entry is unsent.
        """
        needed = self.reachable(roots.values())
        chains = {key: entry.node for key, entry in self.detached(needed).items()}
        entries = {key: self.nodes[key] for key in [*needed, ORIGIN_KEY] if key in self.nodes} | chains | roots
        data = ormsgpack.packb([self._cursor, list(entries.items())], default=tuple)
        self._head_bytes = len(data)
        self._tail_bytes = 0
        # Store the snapshot (the head) only if it fits in one entry after compression. Otherwise the previous snapshot
        # stays valid, and readers only have more entries to read after it.
        if len(packed := zlib.compress(data, 1)) <= PIECE_BYTES:
            self.put([Entry(HEAD_KEY, Node(Kind.DATA, Serialised("head", packed)))])

    async def read_new(self) -> list[tuple[str, Node]]:
        """Reads the entries written since the last read. Returns them, except those whose data is fetched on demand."""
        new = []
        while True:
            page = await self._page()
            for entry in page["entries"]:
                node = self.nodes[entry["key"]] = unpack(entry["data"]) if "data" in entry else None
                new += [(entry["key"], node)] if node else []
                self._count(entry, node is None)
            self._cursor = page["cursor"]
            if not page["has_more"]:
                break
        if self.is_partial and not all(self._has_keys_of(node) for _, node in new):
            raise Incomplete
        return new

    def _has_keys_of(self, node: Node) -> bool:
        key = node.detail.key if node.kind == Kind.CHAIN and node.detail.length else key_of(node)
        return (key is None or key in self.nodes) and all(map(self._has_keys_of, node.children))

    async def fetch(self, keys: Sequence[str]) -> dict[str, Node]:
        """Reads one page of the entries with these keys. Raises `Stale` if the server returns none."""
        page = await self._page(",".join(keys[:ENTRIES_PER_REQUEST]))
        if not page["entries"]:
            raise Stale
        return {entry["key"]: unpack(entry["data"]) for entry in page["entries"]}

    async def _page(self, keys: str | None = None) -> Json:
        page: Json = {"reset": True, "entries": [], "cursor": None, "has_more": False}
        with ignoring("not_found"):
            page = await self.chat.read("checkpoints", cursor=self._cursor, keys=keys)
        if page["reset"] and self.nodes:
            raise Incomplete if self.is_partial else Stale
        return page

    def put(self, entries: Iterable[Entry]) -> None:
        for entry in entries:
            self.nodes[entry.key] = None if entry.is_lazy else entry.node
            self.unsent[entry.key] = entry

    def drop_data(self, key: str) -> None:
        """Overwrites an unused entry with empty data.

        Removing the entry instead would force every client to discard its cached entries and read them again.
        """
        self.put([Entry(key, Node(Kind.DATA, Serialised("", b"")))])

    async def begin(self) -> None:
        """Stores the origin of an empty thread, and none of the unsent entries. Creates a missing conversation."""
        if self.is_empty:
            settings = self.chat.settings
            create = {**settings, **present(metadata={**(settings.get("metadata") or {}), **self.metadata} or None)}
            origin = Node(Kind.ORIGIN, new_key())
            await self._write([present(key=ORIGIN_KEY, data=pack(origin))], create=create)
            self.nodes[ORIGIN_KEY] = origin

    async def send(self, remove: Sequence[str] = ()) -> None:
        """Sends the unsent entries in batches, and removes the entries whose keys are in `remove`.

        Checkpoints and task writes are sent last, so that after a failure none of them refers to a missing value.
        """
        await self.begin()
        entries = sorted(self.unsent.values(), key=lambda entry: entry.node.kind in (Kind.CHECKPOINT, Kind.WRITES))
        self.unsent = {}
        batch: list[Json] = []
        size = 0
        for entry in entries:
            if size >= PIECE_BYTES or len(batch) == ENTRIES_PER_REQUEST:
                await self._write(batch)
                batch = []
                size = 0
            batch.append(present(key=entry.key, data=pack(entry.node), lazy=entry.is_lazy, copy_of=entry.copy_of))
            size += len(batch[-1]["data"])
            self._count(batch[-1], entry.is_lazy)
        await self._write(batch, remove)

    async def _write(self, add: list[Json], remove: Sequence[str] = (), create: Json | None = None) -> None:
        body = present(cursor=self._cursor, add=add, remove=remove, create=create)
        try:
            self._cursor = (await self.chat.write("checkpoints", body))["cursor"]
        except Refused as rejection:
            if rejection.code == "stale_checkpoints" or (rejection.code == "not_found" and create is None):
                raise Stale from rejection
            raise

    def _count(self, entry: Json, is_lazy: bool) -> None:
        self.bytes += 300 + (0 if is_lazy else 3 * len(entry["data"]))
        self._tail_bytes += ENTRY_BYTES + (0 if is_lazy else len(entry["data"]))

    def items(self, chain: Node) -> tuple[Node, ...]:
        """Returns all items of a `CHAIN` node's list, including the leading items that it reuses from earlier lists."""
        parts = [chain.children]
        base, wanted = chain.detail
        while wanted:
            earlier = self.nodes[base]
            assert earlier is not None, "chains are not lazy"
            base, before = earlier.detail
            parts.append(earlier.children[: max(wanted - before, 0)])
            wanted = min(wanted, before)
        return tuple(item for part in reversed(parts) for item in part)

    def reachable(self, roots: Iterable[Node], *, into_messages: bool = True) -> dict[str, Node]:
        """Returns the keys of all entries that `roots` refer to, directly or indirectly.

        Each key maps to a node that refers to the key. If a list reuses items of an earlier list, the references in
        those items are followed, but the earlier list's own entry is not included. With `into_messages=False`,
        references inside a message's entry are not followed.
        """
        found: dict[str, Node] = {}
        waiting = list(roots)
        while waiting:
            node = waiting.pop()
            waiting += self.items(node) if node.kind == Kind.CHAIN else node.children
            if (key := key_of(node)) is not None and key not in found and key in self.nodes:
                found[key] = node
                if (target := self.nodes[key]) and (into_messages or node.kind != Kind.MESSAGE):
                    waiting.append(target)
        return found

    def detached(self, keys: Iterable[str]) -> dict[str, Entry]:
        """Returns a self-contained entry for each list in `keys` that reuses items of a list outside `keys`.

        Each returned entry contains all of its list's items, so the entry of the earlier list is no longer needed.
        """
        nodes = {key: self.nodes[key] for key in keys}
        return {
            key: Entry(key, Node(Kind.CHAIN, Base(None, 0), self.items(node)))
            for key, node in nodes.items()
            if node and node.kind == Kind.CHAIN and node.detail.length and node.detail.key not in nodes
        }


def key_of(node: Node) -> str | None:
    """Returns the key of the entry that a node refers to, or `None` if the node is not a reference."""
    if node.kind == Kind.MESSAGE:
        return str(node.detail.key)
    return str(node.detail) if node.kind in (Kind.STORED, Kind.INPUT) else None


def pack(node: Node) -> str:
    return base64.b64encode(ormsgpack.packb(node, default=tuple)).decode()


def unpack(text: str) -> Node:
    return node_of(*ormsgpack.unpackb(base64.b64decode(text)))


def node_of(kind: int, detail: Any, children: list[Any]) -> Node:
    detail = DETAILS[kind](*frozen(detail)) if kind in DETAILS else frozen(detail)
    return Node(kind, detail, tuple([node_of(*child) for child in children]))


def frozen(detail: Any) -> Any:
    return tuple(map(frozen, detail)) if type(detail) is list else detail
