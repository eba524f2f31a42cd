"""The checkpoints of one thread. A process keeps its mirror between runs, and then reads only what is new."""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Any, TypeVar, cast

from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import (
    WRITES_IDX_MAP,
    ChannelVersions,
    Checkpoint,
    CheckpointMetadata,
    CheckpointTuple,
    DeltaChannelHistory,
    PendingWrite,
    writes_sort_key,
)
from langgraph.checkpoint.serde.base import SerializerProtocol
from langgraph.checkpoint.serde.types import INTERRUPT, _Transcript, _TranscriptRef, _TranscriptWrite

from .._adapters import Chat
from .._http import ATTEMPTS_MAX, Refused
from ._entries import CheckpointDetail, Entries, Entry, Kind, Node, Stale, WritesDetail, new_key
from ._values import Known, Values

T = TypeVar("T")
Serde = SerializerProtocol
# A checkpoint's namespace and ID.
Place = tuple[str, str]


class Saved:
    """A checkpoint and its writes. Writes may arrive first."""

    def __init__(self) -> None:
        self.key = ""
        self.node: Node | None = None
        self.writes: dict[str, Node] = {}
        # Whether its messages are known, so that a child can share them.
        self.is_loaded = False

    @property
    def parent(self) -> str | None:
        return self.node.detail.parent_id if self.node else None

    @property
    def channels(self) -> dict[str, Node]:
        return dict(zip(self.node.detail.channels, self.node.children[2:], strict=True)) if self.node else {}

    def checkpoint(self, values: Values) -> Checkpoint:
        """Without the values of its channels."""
        return cast(Checkpoint, values.decode(self.node.children[0]) if self.node else {"channel_versions": {}})

    def metadata(self, values: Values) -> dict[str, Any]:
        return cast(dict[str, Any], values.decode(self.node.children[1]) if self.node else {})

    def pending(self) -> list[tuple[str, str, Node]]:
        """The task, channel and value of each write. A task's first write stays, but its last error or interrupt."""
        writes: dict[tuple[str, int], tuple[tuple[str, str, int], str, Node]] = {}
        for node in self.writes.values():
            task = node.detail.task_id
            for (index, channel), value in zip(node.detail.targets, node.children, strict=True):
                if index < 0 or (task, index) not in writes:
                    writes[task, index] = writes_sort_key(node.detail.task_path, task, index), channel, value
        return [(order[1], channel, value) for order, channel, value in sorted(writes.values(), key=lambda w: w[0])]


class Thread:
    """Runs one operation at a time, because each relies on what the earlier ones have stored."""

    def __init__(self, chat: Chat, refers: bool) -> None:
        self._chat = chat
        self._refers = refers
        self._lock = threading.Lock()
        self._unlocked = chat.signal()
        # Whether the current run has seen checkpoints.
        self._had_entries = False
        self._forget()

    def _forget(self) -> None:
        self._entries = Entries(self._chat)
        self._known = Known()
        self._is_read = False
        self._saved: dict[Place, Saved] = {}
        self._latest: dict[str, str] = {}

    @property
    def bytes(self) -> int:
        return self._entries.bytes

    async def _run(self, serde: Serde, work: Callable[[Values], Awaitable[T]], *, refresh: bool = False) -> T:
        while not self._lock.acquire(blocking=False):
            await self._unlocked.until(lambda: not self._lock.locked())
        try:
            for _ in range(ATTEMPTS_MAX):
                try:
                    await self._read_new(refresh)
                    return await work(Values(self._entries, self._known, serde, self._refers))
                except BaseException as error:
                    self._forget()
                    if not isinstance(error, Stale):
                        raise
            message = f"the checkpoints of {self._chat.id!r} keep changing: try again when its runs have ended"
            raise Refused(409, {"error": "stale_checkpoints", "message": message})
        finally:
            self._lock.release()
            self._unlocked.notify()

    async def _read_new(self, refresh: bool) -> None:
        if refresh or not self._is_read:
            for key, node in await self._entries.read_new():
                self._index(key, node)
            self._is_read = True
        if refresh:
            self._had_entries = bool(self._entries.nodes)

    def _index(self, key: str, node: Node) -> None:
        if node.kind not in (Kind.CHECKPOINT, Kind.WRITES):
            return
        namespace = node.detail.namespace
        id = node.detail.checkpoint_id
        saved = self._saved.setdefault((namespace, id), Saved())
        if node.kind == Kind.WRITES:
            saved.writes.pop(key, None)
            saved.writes[key] = node
        else:
            saved.key = key
            saved.node = node
            self._latest[namespace] = max(id, self._latest.get(namespace, ""))

    def _find(self, namespace: str, id: str | None) -> Saved | None:
        saved = self._saved.get((namespace, id or ""))
        return saved if saved and saved.node else None

    def _is_paused(self, place: Place) -> bool:
        """Whether both a checkpoint and its interrupt are stored. They arrive in any order."""
        saved = self._find(*place)
        return saved is not None and any(channel == INTERRUPT for _, channel, _ in saved.pending())

    async def get(
        self, serde: Serde, thread_id: Any, namespace: str, id: str | None, *, refresh: bool = True
    ) -> CheckpointTuple | None:
        async def work(values: Values) -> CheckpointTuple | None:
            found = id or self._latest.get(namespace, "")
            if (saved := self._find(namespace, found)) is None:
                return None
            channels = saved.channels
            pending = saved.pending()
            await values.load([*channels.values(), *(value for _, _, value in pending)])
            saved.is_loaded = True
            checkpoint = saved.checkpoint(values)
            checkpoint["channel_values"] = {name: values.decode(node) for name, node in channels.items()}
            return CheckpointTuple(
                config_of(thread_id, namespace, found),
                checkpoint,
                cast(CheckpointMetadata, saved.metadata(values)),
                config_of(thread_id, namespace, saved.parent) if saved.parent else None,
                [(task, channel, values.decode(value)) for task, channel, value in pending],
            )

        return await self._run(serde, work, refresh=refresh)

    async def select(self, serde: Serde, wanted: Callable[[Place], bool], filter: Mapping[str, Any]) -> list[Place]:
        """The checkpoints whose metadata has these values, newest first."""

        async def work(values: Values) -> list[Place]:
            found = [place for place, saved in self._saved.items() if saved.node and wanted(place)]
            for name, value in filter.items():
                found = [place for place in found if self._saved[place].metadata(values).get(name) == value]
            return sorted(found, key=lambda place: place[1], reverse=True)

        return await self._run(serde, work, refresh=True)

    async def delta_history(
        self, serde: Serde, namespace: str, id: str | None, channels: Sequence[str]
    ) -> dict[str, DeltaChannelHistory]:
        async def work(values: Values) -> dict[str, DeltaChannelHistory]:
            seeds: dict[str, Node] = {}
            writes: list[tuple[str, str, Node]] = []
            for _, saved, unseeded in self._ancestors((namespace, id or self._latest.get(namespace, "")), channels):
                writes += reversed([write for write in saved.pending() if write[1] in unseeded])
                seeds |= {name: node for name, node in saved.channels.items() if name in unseeded}
            await values.load([*seeds.values(), *(value for _, _, value in writes)])
            replayed: list[PendingWrite] = [(task, name, values.decode(node)) for task, name, node in reversed(writes)]
            history = {name: DeltaChannelHistory(writes=[w for w in replayed if w[1] == name]) for name in channels}
            for name, seed in seeds.items():
                history[name]["seed"] = values.decode(seed)
            return history

        return await self._run(serde, work, refresh=True)

    def _ancestors(self, place: Place, channels: Collection[str]) -> list[tuple[Place, Saved, set[str]]]:
        """Back to where each channel has a value, each with the channels that have none in a later one."""
        ancestors: list[tuple[Place, Saved, set[str]]] = []
        unseeded = set(channels)
        saved = self._find(*place)
        while (
            unseeded and saved and (parent := self._find(place[0], saved.parent)) and len(ancestors) < len(self._saved)
        ):
            ancestors.append(((place[0], str(saved.parent)), parent, unseeded))
            unseeded = unseeded - parent.channels.keys()
            saved = parent
        return ancestors

    async def transcript(self, serde: Serde, ref: _TranscriptRef) -> _Transcript:
        return await self._run(serde, lambda values: values.transcript(ref))

    async def put(
        self,
        serde: Serde,
        namespace: str,
        parent_id: str | None,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,
    ) -> bool:
        """Returns whether it has completed a pause."""

        async def work(values: Values) -> bool:
            if parent_id:
                self._check_not_erased()
            parent = self._find(namespace, parent_id) or Saved()
            inherited = parent.channels
            versions = parent.checkpoint(values)["channel_versions"]
            if not parent.is_loaded:
                await values.load(inherited.values(), only_messages=True)
            channels = dict.fromkeys(checkpoint["channel_values"], Node(Kind.DATA))
            # Other channels may refer to the messages.
            for name in sorted(channels, key=lambda name: name != "messages"):
                value = checkpoint["channel_values"][name]
                version = checkpoint["channel_versions"].get(name)
                if name in inherited and name not in new_versions and version and version == versions.get(name):
                    channels[name] = inherited[name]
                elif isinstance(value, _TranscriptWrite | _TranscriptRef):
                    channels[name] = values.encode_transcript(value, inherited.get(name))
                else:
                    channels[name] = values.encode(value, name)
            rest = {name: value for name, value in checkpoint.items() if name != "channel_values"}
            children = (values.inline(rest), values.inline(metadata), *channels.values())
            detail = CheckpointDetail(namespace, checkpoint["id"], parent_id, tuple(channels))
            await self._send(values, Node(Kind.CHECKPOINT, detail, children))
            self._saved[namespace, checkpoint["id"]].is_loaded = True
            return self._is_paused((namespace, checkpoint["id"]))

        return await self._run(serde, work)

    async def put_writes(
        self, serde: Serde, place: Place, writes: Sequence[tuple[str, Any]], task: str, path: str
    ) -> bool:
        """Returns whether they have completed a pause."""

        async def work(values: Values) -> bool:
            self._check_not_erased()
            targets = tuple((WRITES_IDX_MAP.get(channel, at), channel) for at, (channel, _) in enumerate(writes))
            children = tuple(values.encode(value, channel) for channel, value in writes)
            await self._send(values, Node(Kind.WRITES, WritesDetail(*place, task, path, targets), children))
            return any(channel == INTERRUPT for channel, _ in writes) and self._is_paused(place)

        return await self._run(serde, work)

    def _check_not_erased(self) -> None:
        """The run has the whole state in memory, and would store it again."""
        if self._had_entries and not self._entries.nodes:
            message = f"the checkpoints of {self._chat.id!r} were erased or deleted during this run"
            raise Refused(409, {"error": "erased", "message": message})

    async def _send(self, values: Values, node: Node) -> None:
        await values.settle()
        self._entries.put([Entry(key := new_key(), node)])
        await self._entries.send()
        self._index(key, node)
        self._had_entries = True

    async def prune(self, serde: Serde, keeps: Callable[[bool, Mapping[str, Any]], bool]) -> None:
        """`keeps` gets whether a checkpoint is the latest of its namespace, and its metadata."""

        async def work(values: Values) -> None:
            kept = {}
            for place, saved in self._saved.items():
                metadata = saved.metadata(values)
                # Writes may be ahead of their checkpoint.
                if keeps(place[1] >= self._latest.get(place[0], ""), metadata):
                    kept[place] = saved
            for place, saved in list(kept.items()):
                # A `DeltaChannel` is rebuilt from the writes since its last snapshot.
                deltas = set(saved.metadata(values).get("counters_since_delta_snapshot", ())) - saved.channels.keys()
                written = deltas & saved.checkpoint(values)["channel_versions"].keys()
                kept |= {ancestor: found for ancestor, found, _ in self._ancestors(place, written)}
            roots = roots_of(kept.values())
            needed = self._entries.reachable(roots.values())
            if remove := [key for key in self._entries.nodes if key not in needed and key not in roots]:
                self._entries.put(self._entries.detached(needed).values())
                await self._entries.send(remove)
                self._forget()
                self._had_entries &= bool(roots)

        await self._run(serde, work, refresh=True)

    async def export(self, serde: Serde) -> list[Entry]:
        """The entries for another conversation, which has none of the events."""

        async def work(values: Values) -> list[Entry]:
            roots = roots_of(self._saved.values())
            needed = self._entries.reachable(roots.values(), into_messages=False)
            await values.load(needed.values())
            entries = [entry for node in needed.values() for entry in values.as_copy(node)]
            return [*entries, *self._entries.detached(needed).values(), *map(Entry, roots, roots.values())]

        return await self._run(serde, work, refresh=True)

    async def add(self, serde: Serde, entries: Sequence[Entry]) -> None:
        async def work(_: Values) -> None:
            self._entries.put(entries)
            await self._entries.send()
            self._forget()

        await self._run(serde, work, refresh=True)


def roots_of(checkpoints: Collection[Saved]) -> dict[str, Node]:
    writes = {key: node for saved in checkpoints for key, node in saved.writes.items()}
    return writes | {saved.key: saved.node for saved in checkpoints if saved.node}


def config_of(thread_id: Any, namespace: str, id: str) -> RunnableConfig:
    return {"configurable": {"thread_id": thread_id, "checkpoint_ns": namespace, "checkpoint_id": id}}
