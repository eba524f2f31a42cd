"""Mirrors the entries in which the server keeps a thread's checkpoints. Each entry is a tree of nodes.

A checkpoint with one new message refers to the list before it, and only names the message:

    CHECKPOINT -> STORED -> CHAIN(base, 41) -> MESSAGE -> EVENT(seq 42), or DATA until the middleware has stored it

Now and then, a writer stores the *head*: a copy of the entries that the latest state needs, with the cursor at which
that was so. A process that lacks the thread reads the head, and the entries after its cursor. Its mirror is then
*partial*, and it reads the rest only if it needs older checkpoints. An outdated head is still correct, so writers need
no coordination. Removing entries or redacting a message voids the cursor, and thereby the head.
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

# Larger values are split, so that a request stays far below the server's limit.
PIECE_BYTES = 512 << 10
ENTRIES_PER_REQUEST = 500
HEAD_KEY = "0" * 16
# A new head is due once the entries after it take half its size, and at least this. So it costs a constant factor.
TAIL_BYTES_MIN = 16 << 10
# The estimated overhead of one entry in an HTTP response, in bytes, excluding the entry's data.
ENTRY_BYTES = 40


class Kind(IntEnum):
    """The numbers are stored. Each comment describes a node's detail, and then its children."""

    DATA = 0  # `Serialised`
    STORED = 1  # the key of the entry that has the node
    PIECES = 2  # the type of the serialiser; the pieces of the bytes
    LIST = 3  # nothing; the items
    CHAIN = 4  # `Base`; the other items
    DICT = 5  # the names; the values
    WITH = 6  # an attribute's name; an object without it, and its value
    MESSAGE = 7  # `MessageDetail`
    EVENT = 8  # the seq; the middleware's mark, if the message has one
    PART = 9  # the ID of a tool call, or nothing for the content; the message
    TRANSCRIPT = 10  # the length; the chain of a `TranscriptChannel`
    CHECKPOINT = 11  # `CheckpointDetail`; the checkpoint, its metadata and the channels' values
    WRITES = 12  # `WritesDetail`; the values
    INPUT = 13  # as `STORED`, for the content of a message that does not exist yet


class Serialised(NamedTuple):
    """A value as the serialiser returns it."""

    type: str
    data: bytes


class Base(NamedTuple):
    """The earlier chain whose first `length` items begin a chain."""

    key: str | None
    length: int


class MessageDetail(NamedTuple):
    # A redaction removes the entry with this key.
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
    # The index and the channel of each write.
    targets: tuple[tuple[int, str], ...]


# Details are stored as arrays, so the order of their fields is part of the format.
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
    # The ID of the message that it is a copy of.
    copy_of: str | None = None

    @property
    def is_lazy(self) -> bool:
        """Whether the entry is read only when a checkpoint needs it. Other entries are small, and are mirrored."""
        return self.node.kind == Kind.DATA


class Stale(Exception):
    """Entries were removed, or a message was redacted. Nothing that was read before may be used."""


class Incomplete(Stale):
    """The mirror is partial, and lacks something."""


def new_key() -> str:
    # A digest of the content would reveal a short message after its redaction.
    return secrets.token_hex(8)


def data_entries(key: str, data: tuple[str, bytes], copy_of: str | None = None) -> list[Entry]:
    """The entries that store a serialised value under this key."""
    type, whole = data
    if len(whole) <= PIECE_BYTES:
        return [Entry(key, Node(Kind.DATA, Serialised(type, bytes(whole))), copy_of)]
    starts = range(0, len(whole), PIECE_BYTES)
    slices = [Serialised("", bytes(whole[at : at + PIECE_BYTES])) for at in starts]
    pieces = [Entry(new_key(), Node(Kind.DATA, data), copy_of) for data in slices]
    whole_node = Node(Kind.PIECES, type, tuple(Node(Kind.STORED, piece.key) for piece in pieces))
    return [*pieces, Entry(key, whole_node, copy_of)]


class Entries:
    """Discard it after any exception: it may then have entries that the server lacks."""

    def __init__(self, chat: Chat) -> None:
        self.chat = chat
        # `None` stands for a lazy entry.
        self.nodes: dict[str, Node | None] = {}
        self.unsent: dict[str, Entry] = {}
        # Approximate memory.
        self.bytes = 0
        self.is_partial = False
        # Merged into the metadata of a conversation that a write creates.
        self.metadata: Json = {}
        self._cursor: str | None = None
        self._head_bytes = self._tail_bytes = 0

    async def read_head(self) -> list[tuple[str, Node]]:
        """Begins a partial mirror, if there is a head. Returns its entries, except for lazy ones."""
        found = (await self._page(HEAD_KEY))["entries"]
        if not found:
            return []
        data = zlib.decompress(unpack(found[0]["data"]).detail.data)
        self._cursor, entries = ormsgpack.unpackb(data)
        self.nodes = {key: node and node_of(*node) for key, node in entries}
        self.is_partial = True
        self._head_bytes = len(data)
        self.bytes += 300 * len(entries) + 4 * len(data)
        return [(key, node) for key, node in self.nodes.items() if node]

    @property
    def is_head_due(self) -> bool:
        return self._tail_bytes > max(TAIL_BYTES_MIN, self._head_bytes // 2)

    def put_head(self, roots: dict[str, Node]) -> None:
        """Queues a new head: one compressed entry that contains the entries of the latest state.

        `roots` are the checkpoints and writes of that state. Call this method only while no entry is unsent.
        """
        needed = self.reachable(roots.values())
        chains = {key: entry.node for key, entry in self.detached(needed).items()}
        entries = {key: self.nodes[key] for key in needed} | chains | roots
        data = ormsgpack.packb([self._cursor, list(entries.items())], default=tuple)
        self._head_bytes = len(data)
        self._tail_bytes = 0
        # Otherwise the last head stays, and readers get a longer tail.
        if len(packed := zlib.compress(data, 1)) <= PIECE_BYTES:
            self.put([Entry(HEAD_KEY, Node(Kind.DATA, Serialised("head", packed)))])

    async def read_new(self) -> list[tuple[str, Node]]:
        """Reads what was written since the last read, and returns it, except for lazy entries."""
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
        """Empties an entry that nothing refers to any more. Removing it would void the mirrors of all clients."""
        self.put([Entry(key, Node(Kind.DATA, Serialised("", b"")))])

    async def send(self, remove: Sequence[str] = ()) -> None:
        """Sends checkpoints and writes last, so that a failure leaves none that lacks a value."""
        entries = sorted(self.unsent.values(), key=lambda entry: entry.node.kind in (Kind.CHECKPOINT, Kind.WRITES))
        may_create = len(self.nodes) == len(entries)
        self.unsent = {}
        batch: list[Json] = []
        size = 0
        for entry in entries:
            if size >= PIECE_BYTES or len(batch) == ENTRIES_PER_REQUEST:
                await self._write(batch, (), may_create)
                batch = []
                size = 0
                may_create = False
            batch.append(present(key=entry.key, data=pack(entry.node), lazy=entry.is_lazy, copy_of=entry.copy_of))
            size += len(batch[-1]["data"])
            self._count(batch[-1], entry.is_lazy)
        await self._write(batch, remove, may_create)

    async def _write(self, add: list[Json], remove: Sequence[str], may_create: bool) -> None:
        settings = self.chat.settings
        create = {**settings, **present(metadata={**(settings.get("metadata") or {}), **self.metadata} or None)}
        body = present(cursor=self._cursor, add=add, remove=remove, create=create if may_create else None)
        try:
            self._cursor = (await self.chat.write("checkpoints", body))["cursor"]
        except Refused as rejection:
            if rejection.code == "stale_checkpoints" or (rejection.code == "not_found" and not may_create):
                raise Stale from rejection
            raise

    def _count(self, entry: Json, is_lazy: bool) -> None:
        self.bytes += 300 + (0 if is_lazy else 3 * len(entry["data"]))
        self._tail_bytes += ENTRY_BYTES + (0 if is_lazy else len(entry["data"]))

    def items(self, chain: Node) -> tuple[Node, ...]:
        """Returns all items of a chain, including the items that it shares with its base."""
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
        """The keys that these nodes need, each with a node that names it. Chains count without their bases."""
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
        """Returns a self-contained replacement for each chain in `keys` whose base is not in `keys`."""
        nodes = {key: self.nodes[key] for key in keys}
        return {
            key: Entry(key, Node(Kind.CHAIN, Base(None, 0), self.items(node)))
            for key, node in nodes.items()
            if node and node.kind == Kind.CHAIN and node.detail.length and node.detail.key not in nodes
        }


def key_of(node: Node) -> str | None:
    """The entry that a node refers to."""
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
