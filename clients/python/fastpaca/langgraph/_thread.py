"""Reads and writes the checkpoints of one LangGraph thread.

A process keeps its in-memory copy of the thread's entries, the mirror, between runs. Later runs read only new entries.
"""

from __future__ import annotations

import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Hashable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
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
)
from langgraph.checkpoint.serde.base import SerializerProtocol

from .._adapters import Chat
from .._http import ATTEMPTS_MAX, Refused, present
from .._http.errors import ignoring
from .._http.outage import Outage
from ._deltas import ancestors_of, delta_sources
from ._entries import (
    HEAD_KEY,
    ORIGIN_KEY,
    CheckpointDetail,
    Entries,
    Entry,
    Incomplete,
    Kind,
    Node,
    Stale,
    WritesDetail,
    new_key,
)
from ._framework import (
    INTERRUPT,
    Transcript,
    TranscriptRef,
    begins_empty,
    copy_key,
    is_copy,
    is_seed,
    parents_of,
    root_of,
)
from ._origins import Identity, Origins, Run, deleted, erased, puts
from ._saved import Place, Saved, find, roots_of
from ._steps import Reader
from ._updates import Updates
from ._values import Known, Values

T = TypeVar("T")
Serde = SerializerProtocol
# A function that receives a checkpoint's `(namespace, ID)` and its metadata, and returns true if pruning must keep it.
Keeps = Callable[[Place, Mapping[str, Any]], bool]
# Stands for the origin of a checkpoint that was not stored because its thread had been cleared. No thread has it.
REJECTED = "rejected"
# Marks the record of a checkpoint that the application has built itself.
SEED = "seed"


@dataclass(eq=False)
class Writes:
    """The channel values that one task has written. `is_stored` becomes true once the server has stored them."""

    detail: WritesDetail
    values: Sequence[Any]
    run: Run
    is_stored: bool = False

    def encode(self, values: Values) -> Node:
        channels = [channel for _, channel in self.detail.targets]
        return Node(Kind.WRITES, self.detail, tuple(map(values.encode, self.values, channels)))


class Thread:
    """Reads and writes one LangGraph thread's checkpoints.

    Operations run one at a time, because each relies on the entries that earlier operations have stored.
    """

    def __init__(self, chat: Chat, refers: bool, outage: Outage, origins: Origins) -> None:
        self.outage = outage
        self.updates = Updates(origins.urls, chat.id)
        self._chat = chat
        self._origins = origins
        self._refers = refers
        self._lock = threading.Lock()
        self._unlocked = chat.signal()
        # Whether the current run has read or written any checkpoint entries. If so, and the thread is later found
        # empty, its checkpoints were erased or deleted during the run.
        self._had_entries = False
        # The `owned_by` metadata that the last check has verified for this conversation.
        self.owner: object = None
        # The keys that this process has merged into the conversation's metadata.
        self._metadata: Mapping[str, Any] = {}
        # The task writes that are waiting for another operation to finish. They are sent together in the next request.
        self._waiting: list[Writes] = []
        # If the current operation restores what was deleted, the conversation's version at the deletion.
        self._deleted_at: int | None = None
        self._forget()

    def _forget(self) -> None:
        self._entries = Entries(self._chat)
        self._known = Known()
        self._is_read = False
        self._saved: dict[Place, Saved] = {}
        self._latest: dict[str, str] = {}
        # The ID of each namespace's latest checkpoint in the head, the stored snapshot of the thread's latest state. If
        # this process began reading at that snapshot, checkpoints with lower IDs may not be in memory.
        self._floor: dict[str, str] = {}

    @property
    def bytes(self) -> int:
        return self._entries.bytes

    async def _run(
        self, serde: Serde, work: Callable[[Values], Awaitable[T]], *, refresh: bool = False, whole: bool = False
    ) -> T:
        """Runs `work` under this object's lock. If the cached entries are stale, reads them again and retries.

        With `refresh`, first reads the entries that other writers have added. With `whole`, loads all checkpoints
        instead of only the recent ones.
        """
        while not self._lock.acquire(blocking=False):
            await self._unlocked.until(lambda: not self._lock.locked())
        try:
            for _ in range(ATTEMPTS_MAX):
                self._deleted_at = None
                try:
                    await self._read_new(refresh, whole)
                    return await work(Values(self._entries, self._known, serde, self._refers))
                except BaseException as error:
                    self._forget()
                    if not isinstance(error, Stale):
                        raise
                    whole = True
            message = f"the checkpoints of {self._chat.id!r} keep changing: try again when its runs have ended"
            raise Refused(409, {"error": "stale_checkpoints", "message": message})
        finally:
            self._lock.release()
            self._unlocked.notify()

    async def _read_new(self, refresh: bool, whole: bool) -> None:
        if whole and self._entries.is_partial:
            self._forget()
        if not (self._is_read or whole):
            for key, node in await self._entries.read_head():
                self._index(key, node)
            self._floor = dict(self._latest)
        if refresh or not self._is_read:
            for key, node in await self._entries.read_new():
                self._index(key, node)
                if node.kind == Kind.CHECKPOINT and node.detail.parent_id:
                    self._require(node.detail.namespace, node.detail.parent_id)
            self._is_read = True
        if refresh:
            self._had_entries = bool(self._entries.nodes)

    def _require(self, namespace: str, id: str) -> None:
        """Raises `Incomplete` if only recent entries are in memory, and this checkpoint may need older entries."""
        if self._entries.is_partial and (id < self._floor.get(namespace, "") or not self._find(namespace, id)):
            raise Incomplete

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
        return find(self._saved, namespace, id)

    def _is_paused(self, place: Place) -> bool:
        """Whether the graph is paused at this checkpoint: both the checkpoint and an interrupt for it are stored.

        LangGraph may save the checkpoint and the interrupt in either order.
        """
        saved = self._find(*place)
        return saved is not None and any(channel == INTERRUPT for _, channel, _ in saved.pending())

    async def get(
        self,
        serde: Serde,
        thread_id: Any,
        namespace: str,
        id: str | None,
        root: str | None,
        run: Run,
        *,
        refresh: bool = True,
        reader: Reader | None = None,
    ) -> CheckpointTuple | None:
        """Returns the checkpoint `id`, or else the namespace's latest. Returns `None` if it is missing or was pruned.

        If the caller is a running subgraph, `root` is the ID of the outermost graph's checkpoint. If it may be an
        `update_state`, the result carries the thread's origin to its writes.
        """

        async def read(values: Values) -> CheckpointTuple | None:
            found = id or self._latest.get(namespace, "")
            # Check that the checkpoint's entries are in memory. Skip the check if a subgraph has no known checkpoint,
            # and the outermost graph's step is recent enough that all its entries are loaded. Such a subgraph has not
            # begun yet, so reading older entries would find nothing.
            if found or root is None or root < self._floor.get("", ""):
                self._require(namespace, found)
            if (saved := self._find(namespace, found)) is None or not saved.is_whole:
                if reader and id:
                    self._check_miss((namespace, id), reader)
                return None
            self._remember((namespace, found))
            channels = saved.channels
            pending = saved.pending()
            await values.load([*channels.values(), *(value for _, _, value in pending)])
            saved.is_loaded = True
            checkpoint = saved.checkpoint(values)
            checkpoint["channel_values"] = {name: values.decode(node) for name, node in channels.items()}
            metadata = saved.metadata(values)
            if is_seed(checkpoint, metadata):
                self._remember((SEED, (namespace, found)))
            if refresh:
                self._origins.originals[self._chat.id, copy_key(metadata) or (SEED, namespace)] = self._entries.origin
            return CheckpointTuple(
                config_of(thread_id, namespace, found),
                checkpoint,
                cast(CheckpointMetadata, metadata),
                config_of(thread_id, namespace, saved.parent) if saved.parent else None,
                [(task, channel, values.decode(value)) for task, channel, value in pending],
            )

        async def work(values: Values) -> CheckpointTuple | None:
            found = await read(values)
            # Record the origin last, because a read that meets a clear is repeated.
            self._remember_run(run)
            return self.updates.carrying(found, self._entries.origin, reader) if found and reader else found

        return await self._run(serde, work, refresh=refresh)

    def _check_miss(self, place: Place, reader: Reader) -> None:
        """Raises if the thread was cleared between two steps. A mere miss may be a look into another store."""
        if self._is_lost(place) or self._is_lost_step(place):
            if reader == "later step":
                raise erased(self._chat.id)
            self.updates.remember_cleared(place[1], reader)

    async def select(self, serde: Serde, wanted: Callable[[Place], bool], filter: Mapping[str, Any]) -> list[Place]:
        """Returns the namespace and ID of each matching checkpoint, newest first.

        A checkpoint matches if `wanted` accepts it, and its metadata contains all keys and values of `filter`.
        """

        async def work(values: Values) -> list[Place]:
            found = [place for place, saved in self._saved.items() if saved.is_whole and wanted(place)]
            for name, value in filter.items():
                found = [place for place in found if self._saved[place].metadata(values).get(name) == value]
            return sorted(found, key=lambda place: place[1], reverse=True)

        return await self._run(serde, work, refresh=True, whole=True)

    async def delta_history(
        self, serde: Serde, namespace: str, id: str | None, channels: Sequence[str]
    ) -> dict[str, DeltaChannelHistory]:
        async def work(values: Values) -> dict[str, DeltaChannelHistory]:
            seeds: dict[str, Node] = {}
            writes: list[tuple[str, str, Node]] = []
            place = namespace, id or self._latest.get(namespace, "")
            self._require(*place)
            ancestors = ancestors_of(self._saved, place, channels)
            for _, saved, unseeded in ancestors:
                writes += reversed([write for write in saved.pending() if write[1] in unseeded])
                seeds |= {name: node for name, node in saved.channels.items() if name in unseeded}
            oldest = ancestors[-1][1] if ancestors else self._find(*place)
            if oldest and oldest.parent:
                earlier = oldest.checkpoint(values)["channel_versions"].keys() - oldest.channels.keys()
                if earlier.intersection(channels) - seeds.keys():
                    # A head may lack the history of a channel that its checkpoint does not name.
                    self._require(namespace, oldest.parent)
            await values.load([*seeds.values(), *(value for _, _, value in writes)])
            replayed: list[PendingWrite] = [(task, name, values.decode(node)) for task, name, node in reversed(writes)]
            history = {name: DeltaChannelHistory(writes=[w for w in replayed if w[1] == name]) for name in channels}
            for name, seed in seeds.items():
                history[name]["seed"] = values.decode(seed)
            return history

        return await self._run(serde, work, refresh=True)

    async def transcript(self, serde: Serde, ref: TranscriptRef) -> Transcript:
        return await self._run(serde, lambda values: values.transcript(ref))

    async def begin(self, serde: Serde, metadata: Mapping[str, Any], run: Run) -> None:
        """Gives an empty thread an origin, which a clear then removes. Raises if it was cleared since the run's read.

        If the conversation is missing, creates it with `metadata`.
        """

        async def work(_: Values) -> None:
            if await self._is_old(run):
                raise erased(self._chat.id)
            if not self._entries.nodes:
                self._entries.metadata = present(**metadata)
                await self._entries.send()
            self._remember_run(run)

        await self._run(serde, work)

    async def put(
        self,
        serde: Serde,
        namespace: str,
        parent_id: str | None,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,
        conversation_metadata: Mapping[str, Any],
        run: Run,
    ) -> bool:
        """Stores a checkpoint. Returns whether an interrupt is already stored for it, so that the graph is paused."""
        follows_seed = self._recall((SEED, (namespace, parent_id))) is not None
        is_from_empty = begins_empty(checkpoint, metadata, follows_seed=follows_seed)
        if is_from_empty and not run.looks_empty:
            # Nothing was read, so a carried origin is left over from another call.
            run = run._replace(origin=None)
        if metadata.get("source") == "update" and not parent_id:
            # This update has found nothing, whatever other calls with the same task's config have found.
            run = run._replace(key=None)
        attempt = self._origins.urls, self._chat.id, Identity(checkpoint["id"])

        async def work(values: Values) -> bool:
            writer = await self._unless_trimmed(run)
            if parent_id or metadata.get("source") == "fork" or (namespace and root_of(metadata)):
                await self._check_not_erased(writer)
            if parent_id:
                self._require(namespace, parent_id)
            follows = True
            # LangGraph saves each checkpoint once. So a known one is the application's restore, or a wrapper's retry.
            is_new = self._recall((namespace, checkpoint["id"])) in (None, REJECTED)
            if (is_new or await self._is_retry(puts[attempt], writer)) and await self._is_old(writer):
                raise erased(self._chat.id)
            if is_new:
                if namespace and (root_id := root_of(metadata)) and self._is_lost(("", root_id)):
                    raise erased(self._chat.id)
                if is_copy(metadata, new_versions):
                    self._check_original(namespace, metadata, writer)
                if parent_id:
                    follows = self._check_parent((namespace, parent_id), writer, is_from_empty=is_from_empty)
                if parent_id and not (run.key or checkpoint.get("channel_versions")):
                    await self._check_empty_step((namespace, parent_id), checkpoint["id"])
            if self._entries.is_head_due:
                self._put_head(values)
            self._entries.metadata = present(**conversation_metadata)
            await self._begin_after_deletion()
            parent = self._find(namespace, parent_id) or Saved()
            channels = await parent.channels_of(checkpoint, new_versions, values)
            rest = {name: value for name, value in checkpoint.items() if name != "channel_values"}
            children = (values.inline(rest), values.inline(metadata), *channels.values())
            detail = CheckpointDetail(namespace, checkpoint["id"], parent_id if follows else None, tuple(channels))
            begins_run = metadata.get("source") == "input"
            waiting = self._waiting if parent_id else []
            # The response may be lost. An empty thread gets its origin only with this request.
            puts[attempt] = self._entries.origin
            async with self._merging(conversation_metadata, begins_run):
                await self._send(values, Node(Kind.CHECKPOINT, detail, children), waiting, begins_run=begins_run)
                # The merge may meet a clear, and the run's later writes must then be recognised.
                self._remember((namespace, checkpoint["id"]))
                puts[attempt] = self._entries.origin
                if not run.key:
                    self.updates.remember_step(checkpoint["id"], self._entries.origin)
                self._remember_run(writer)
            self._saved[namespace, checkpoint["id"]].is_loaded = True
            return self._is_paused((namespace, checkpoint["id"]))

        try:
            return await self._run(serde, work)
        except Refused as rejection:
            if rejection.code == "erased":
                await self._discard(serde, (namespace, checkpoint["id"]))
            raise

    async def _is_retry(self, origin: str | None, run: Run) -> bool:
        """Whether a run or an update repeats a `put` that had this origin, other than after `delete_thread`."""
        return bool(run.key or run.origin is not None) and origin is not None and not await self._is_deleted(origin)

    async def _unless_trimmed(self, run: Run) -> Run:
        """Drops a wrapped update's origin after `delete_thread`, with which the wrapper may trim the history."""
        return run._replace(origin=None) if run.is_wrapped and await self._is_deleted(run.origin) else run

    async def _is_deleted(self, origin: str | None) -> bool:
        """Whether this process has deleted the checkpoints of an origin, and no clear has followed."""
        if (version := deleted[self._chat.id, origin]) is not None:
            with ignoring("erased"):
                await self._chat.check_generation(version)
                self._deleted_at = version
                return True
        return False

    async def _begin_after_deletion(self) -> None:
        """Begins a deleted thread before a restore. The cursor of an empty one would let that through after a clear."""
        if self._deleted_at is not None and not self._entries.nodes:
            await self._entries.send()
            await self._chat.check_generation(self._deleted_at)

    def _check_original(self, namespace: str, metadata: Mapping[str, Any], run: Run) -> None:
        """Raises if a copy was made of a checkpoint from before a clear. A copy does not name its original."""
        if run.origin and run.origin == self._entries.origin:
            return
        origin = self._origins.originals[self._chat.id, copy_key(metadata)]
        if origin is None and not run.key:
            # The original may have had no `parents`.
            origin = self._origins.originals[self._chat.id, (SEED, namespace)]
        if self._has_other_origin(origin):
            raise erased(self._chat.id)

    def _check_parent(self, parent: Place, run: Run, *, is_from_empty: bool) -> bool:
        """Raises if a checkpoint continues a state from before a clear. Returns whether it keeps its parent."""
        if not self._is_lost(parent):
            return True
        is_new_run = run.key and self._origin_of(run)
        if is_new_run or is_from_empty:
            # The state is newer than the clear, and only the application's config is older.
            return False
        raise erased(self._chat.id)

    async def _check_empty_step(self, parent: Place, id: str) -> None:
        """Raises if a step without values, such as `END`, follows a cleared checkpoint and would empty the new chat.

        Behind a wrapper, nothing shows whether its update began before the clear, because it asks for no version. On an
        empty thread it does no harm, so the decision waits for the next step.
        """
        is_doubtful = self.updates.is_cleared(parent[1]) and await self._follows_lost_step(parent)
        if is_doubtful and not all(map(self.updates.is_empty_step, self._latest.values())):
            raise erased(self._chat.id)
        self.updates.remember_empty_step(parent[1], id)

    @asynccontextmanager
    async def _merging(self, metadata: Mapping[str, Any], begins_run: bool) -> AsyncIterator[None]:
        """Merges a run's metadata into the conversation's, once the block has stored one of the run's checkpoints.

        Does nothing if the middleware is in use, which merges it. A missing conversation is created with the metadata.
        """
        version = None
        if metadata and not self._refers and (begins_run or metadata != self._metadata):
            self._metadata = {}
            # Read the version before the checkpoint is stored, which shows that the thread had not been cleared yet.
            version = await self._version()
        yield
        if version is not None:
            await self._chat.merge_metadata(metadata, version)
            self._metadata = dict(metadata)

    async def _version(self) -> int | None:
        with ignoring("not_found"):
            return int((await self._chat.get())["version"])
        return None

    async def _discard(self, serde: Serde, rejected: Place) -> None:
        """Keeps the tasks and subgraphs of a rejected checkpoint out of the thread.

        LangGraph saves in the background, so they run all the same, and their writes may have arrived first.
        """

        def keeps(place: Place, metadata: Mapping[str, Any]) -> bool:
            return rejected not in (place, ("", root_of(metadata)))

        async def has_arrived(values: Values) -> bool:
            return not all(keeps(place, saved.metadata(values)) for place, saved in self._saved.items())

        self._origins.checkpoints[self._chat.id, rejected] = REJECTED
        if await self._run(serde, has_arrived):
            await self.prune(serde, keeps)

    async def put_writes(
        self, serde: Serde, place: Place, writes: Sequence[tuple[str, Any]], task: str, path: str, run: Run
    ) -> bool:
        """Stores a task's writes.

        Returns whether the graph is now paused: the writes contain an interrupt, and their checkpoint is stored too.
        """
        targets = tuple((WRITES_IDX_MAP.get(channel, at), channel) for at, (channel, _) in enumerate(writes))
        own = Writes(WritesDetail(*place, task, path, targets), [value for _, value in writes], run)

        async def work(values: Values) -> bool:
            if own.is_stored:
                return False
            writer = await self._unless_trimmed(run)
            await self._check_not_erased(writer)
            if await self._is_old(writer) or self._is_lost(place) or await self._follows_lost_step(place):
                if not run.key:
                    raise erased(self._chat.id)
                # The run's next checkpoint raises.
                return False
            await self._begin_after_deletion()
            await self._send(values, own.encode(values), [other for other in self._waiting if other is not own])
            own.is_stored = True
            self._remember_run(writer)
            return any(channel == INTERRUPT for channel, _ in writes) and self._is_paused(place)

        # Send special writes, which have negative indexes, without queuing them in `_waiting` to share another
        # operation's request. After an interrupt or an error, no checkpoint follows whose request they could share.
        if any(index < 0 for index, _ in targets):
            return await self._run(serde, work)
        self._waiting.append(own)
        try:
            return await self._run(serde, work)
        finally:
            self._waiting.remove(own)

    async def _check_not_erased(self, run: Run) -> None:
        """Raises if the thread has become empty since it was read, so that a write would store erased data again."""
        if self._had_entries and not self._entries.nodes and (not run.key or await self._is_old(run)):
            raise erased(self._chat.id)

    def _seems_late(self, writes: Writes) -> bool:
        """Whether the mirror suggests that a task's writes come from before a clear."""
        place = writes.detail.namespace, writes.detail.checkpoint_id
        is_old = self._has_other_origin(self._origin_of(writes.run))
        return is_old or self._is_lost(place) or self._is_lost_step(place)

    def _is_lost(self, place: Place) -> bool:
        """Whether a checkpoint that this process has met is gone with its whole thread, and was not merely pruned."""
        return not self._find(*place) and self._has_other_origin(self._recall(place))

    def _is_lost_step(self, place: Place) -> bool:
        """Like `_is_lost`, for a checkpoint that an update may have stored through another saver."""
        return not self._find(*place) and self._has_other_origin(self.updates.origin_of_step(place[1]))

    async def _follows_lost_step(self, place: Place) -> bool:
        """Whether a write has the config that a `put` has returned before a clear, as an update's `Send`s do."""
        if not (self.updates.is_result(place[1]) and self._is_lost_step(place)):
            return False
        await self._read_new(refresh=True, whole=False)
        return self._is_lost_step(place)

    async def _is_old(self, run: Run) -> bool:
        """Whether the thread was cleared since the start of this run, or of one that has invoked it.

        The checkpoint that a write follows may not show that. Once one is rejected, LangGraph saves no later one, but
        still runs their tasks and subgraphs. And the new thread may have it too, if both are copies of a template.
        """
        if self._has_other_origin(self._origin_of(run)):
            # Another saver may have recorded the origin, and be ahead of this mirror.
            await self._read_new(refresh=True, whole=False)
        return self._has_other_origin(self._origin_of(run))

    def _origin_of(self, run: Run) -> str | None:
        """Returns the origin that this thread had for the outermost of the runs that have met it."""
        origins = [self._origins.of_run(key).get(self._chat.id) for key in run.keys]
        # An update's key is shared by all calls with the same task's config, so a current origin overrides it. An old
        # one does not, because the key may be that of a new run with a config that the application has kept.
        if not run.key or run.origin == self._entries.origin:
            origins.insert(len(run.callers), run.origin)
        return next((origin for origin in origins if origin is not None), None)

    def _remember_run(self, run: Run) -> None:
        """Records the first origin that a run meets, also for those of its callers that found this thread empty."""
        origin = self._origin_of(run) or self._entries.origin
        for key in run.keys:
            records = self._origins.of_run(key)
            if (key is run.key or self._chat.id in records) and records.get(self._chat.id) is None:
                records[self._chat.id] = origin

    def _remember(self, key: Hashable) -> None:
        self._origins.checkpoints[self._chat.id, key] = self._entries.origin

    def _recall(self, key: Hashable) -> str | None:
        return self._origins.checkpoints[self._chat.id, key]

    def _has_other_origin(self, origin: str | None) -> bool:
        """Whether the thread has certainly been cleared or deleted since it had this origin."""
        return origin == REJECTED or (origin is not None and self._entries.origin not in (origin, ""))

    async def _send(self, values: Values, node: Node, waiting: Sequence[Writes], *, begins_run: bool = False) -> None:
        """Stores a checkpoint's or a task's `node`, together with other tasks' writes that are `waiting` to be sent.

        A waiting write that cannot be encoded is skipped. The `put_writes` call that queued the write then tries again,
        and raises the error to its own caller.
        """
        taken: dict[Writes, Node] = {}
        for writes in list(waiting):
            with suppress(Exception):
                if not (writes.is_stored or self._seems_late(writes)):
                    taken[writes] = writes.encode(values)
        await values.settle(begins_run=begins_run)
        entries = [Entry(new_key(), each) for each in (*taken.values(), node)]
        self._entries.put(entries)
        await self._entries.send()
        for entry in entries:
            self._index(entry.key, entry.node)
        for writes in taken:
            writes.is_stored = True
        self._had_entries = True

    def _put_head(self, values: Values) -> None:
        latest = [place for place in self._saved if place[1] >= self._latest.get(place[0], "")]
        kept = [place for place in latest if self.is_current(place, self._saved[place].metadata(values))]
        places = [*delta_sources(self._saved, values, kept), *kept]
        self._entries.put_head(roots_of([self._saved[place] for place in places]))

    def is_current(self, place: Place, metadata: Mapping[str, Any]) -> bool:
        """Whether a checkpoint is the latest of its namespace, and does not belong to a subgraph of a finished step."""
        # Accept IDs newer than the latest stored checkpoint too, because a checkpoint may arrive after its own writes
        # and after its subgraphs' writes.
        steps = [place, *parents_of(place[0], metadata).items()]
        return all(id >= self._latest.get(namespace, "") for namespace, id in steps)

    async def prune(self, serde: Serde, keeps: Keeps) -> None:
        # The version is read only once, so that a retry is as quick as possible beside other writers.
        version: int | None = None
        has_version = False

        async def work(values: Values) -> None:
            nonlocal version, has_version
            candidates = {place: saved for place, saved in self._saved.items() if saved.is_whole or not saved.node}
            kept = [place for place, saved in candidates.items() if keeps(place, saved.metadata(values))]
            roots = roots_of([self._saved[place] for place in kept])
            for place, channels in delta_sources(self._saved, values, kept).items():
                saved = self._saved[place]
                roots |= saved.pruned(channels) if saved.is_whole else roots_of([saved])
            needed = self._entries.reachable(roots.values())
            stay = {*needed, *roots, ORIGIN_KEY} if roots else set()
            remove = [key for key in self._entries.nodes if key not in stay]
            # Prune only if there is more to remove than the head and the origin, because any removal invalidates every
            # client's cached entries. When other entries are removed, the head is removed too, because it contains
            # copies of them.
            if not set(remove) - {HEAD_KEY, ORIGIN_KEY}:
                return
            if not (roots or has_version):
                # Read the entries again after the version, so that the version shows any clear that follows them.
                version, has_version = await self._version(), True
                try:
                    await self._read_new(refresh=True, whole=True)
                except Stale:
                    # Start again here, so as not to use up an attempt at the removal.
                    self._forget()
                    await self._read_new(refresh=True, whole=True)
                return await work(Values(self._entries, self._known, serde, self._refers))
            if not roots:
                # Record the deletion first, because the response to it may be lost.
                deleted[self._chat.id, self._entries.origin] = version
            self._entries.put(self._entries.detached(needed).values())
            self._entries.put([Entry(key, node) for key, node in roots.items() if key not in self._entries.nodes])
            await self._entries.send(remove)
            self._forget()
            self._had_entries &= bool(roots)

        await self._run(serde, work, refresh=True, whole=True)

    async def export(self, serde: Serde) -> list[Entry]:
        """Returns the thread's entries for copying to another conversation.

        References to events are replaced with copies of the messages, because the other conversation does not contain
        the events.
        """

        async def work(values: Values) -> list[Entry]:
            roots = roots_of(self._saved.values())
            needed = self._entries.reachable(roots.values(), into_messages=False)
            await values.load(needed.values())
            entries = [entry for node in needed.values() for entry in values.as_copy(node)]
            return [*entries, *self._entries.detached(needed).values(), *map(Entry, roots, roots.values())]

        return await self._run(serde, work, refresh=True, whole=True)

    async def add(self, serde: Serde, entries: Sequence[Entry], metadata: Mapping[str, Any]) -> None:
        """Stores entries from another thread's `export`. If the conversation is missing, creates it with `metadata`."""

        async def work(_: Values) -> None:
            self._entries.metadata = dict(metadata)
            self._entries.put(entries)
            await self._entries.send()
            self._forget()

        await self._run(serde, work, refresh=True)


def config_of(thread_id: Any, namespace: str, id: str) -> RunnableConfig:
    # Copy the ID, because `Updates` recognises a config by the identity of that string.
    return {"configurable": {"thread_id": thread_id, "checkpoint_ns": namespace, "checkpoint_id": "".join(id)}}
