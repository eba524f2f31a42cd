"""Rejects the writes that come from before a thread was cleared, by the records in `_origins` and `_updates`."""

from __future__ import annotations

import time
from collections.abc import Hashable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, NamedTuple

from langgraph.checkpoint.base import ChannelVersions, Checkpoint, CheckpointMetadata

from .._http import Refused
from .._http.errors import ignoring
from ._framework import begins_empty, copy_key, is_copy, is_seed, root_of
from ._mirror import Mirror
from ._origins import Identity, Origins, Rejection, Run, deleted, erased, puts
from ._saved import Place
from ._steps import Reader
from ._updates import Updates

# Stands for the origin of a checkpoint that was rejected because of a clear. No thread has it.
REJECTED = "rejected"
# Marks the record of a checkpoint that the application has built itself.
SEED = "seed"
# How long a run's writes wait for a wrapper to repeat its rejected first checkpoint.
REPEAT_SECONDS = 1


class Undecided(Exception):
    """The run's first checkpoint was rejected, but a wrapper may repeat it. See `Fence.await_repeat`."""


class Put(NamedTuple):
    """A checkpoint to store."""

    namespace: str
    parent_id: str | None
    checkpoint: Checkpoint
    metadata: CheckpointMetadata
    new_versions: ChannelVersions

    @property
    def place(self) -> Place:
        return self.namespace, self.checkpoint["id"]

    @property
    def root_id(self) -> str | None:
        """For a subgraph's checkpoint, the ID of the outermost graph's."""
        return root_of(self.metadata) if self.namespace else None

    @property
    def begins_run(self) -> bool:
        return self.metadata.get("source") == "input"


class Fence:
    """Compares the origin of a write with that of one thread's mirror.

    The caller holds the thread's lock, except for `creating`, `await_repeat` and `remember_rejected`. If the mirror is
    out of date, the server rejects the write, and the caller repeats its checks with a new one.
    """

    def __init__(self, mirror: Mirror, origins: Origins) -> None:
        self.updates = Updates(origins.urls, mirror.chat.id)
        # If the current operation restores what was deleted, the conversation's version at the deletion.
        self.deleted_at: int | None = None
        self._chat = mirror.chat
        self._mirror = mirror
        self._origins = origins

    def remember_read(self, place: Place, checkpoint: Checkpoint, metadata: Mapping[str, Any], *, fresh: bool) -> None:
        self._remember(place)
        if is_seed(checkpoint, metadata):
            self._remember((SEED, place))
        if fresh:
            self._origins.originals[self._chat.id, copy_key(metadata) or (SEED, place[0])] = self._mirror.origin

    def remember_run(self, run: Run) -> None:
        """Records the first origin that a run meets, also for those of its callers that found this thread empty."""
        origin = self._origin_of(run) or self._mirror.origin
        for key in run.keys:
            records = self._origins.of_run(key)
            if (key is run.key or self._chat.id in records) and records.get(self._chat.id) is None:
                records[self._chat.id] = origin

    def remember_stored(self, put: Put, writer: Run) -> None:
        self._remember(put.place)
        if not writer.key:
            self.updates.remember_step(put.checkpoint["id"], self._mirror.origin)
        self.remember_run(writer)
        if writer.key:
            self._origins.rejections_of(writer.key).pop(self._chat.id, None)

    def remember_rejected(self, place: Place) -> None:
        self._origins.checkpoints[self._chat.id, place] = REJECTED

    @contextmanager
    def creating(self, put: Put, run: Run) -> Iterator[None]:
        """Surrounds requests that may create the conversation, which the server rejects in the middle of a clear.

        A run whose first checkpoint is rejected then has no origin by which to recognise its later writes. So it is
        recorded as rejected, until a wrapper's repeat of that `put` is stored.
        """
        try:
            yield
        except Refused as error:
            is_first = put.begins_run and not (run.miss or put.root_id)
            if error.code == "erased" and run.key and is_first and self._origin_of(run) is None:
                rejection = Rejection(put.checkpoint["id"], time.monotonic() + REPEAT_SECONDS)
                self._origins.rejections_of(run.key)[self._chat.id] = rejection
            raise

    async def await_repeat(self, run: Run) -> None:
        """Waits until a run's rejected first checkpoint is stored after all, or raises.

        The run's other writes must not be dropped meanwhile: if it continues, a `DeltaChannel` needs them.
        """
        while rejection := self._rejection_of(run):
            if time.monotonic() > rejection.until:
                raise erased(self._chat.id)
            await self._chat.sleep(0.01)

    def remember_deletion(self, version: int | None) -> None:
        deleted[self._chat.id, self._mirror.origin] = version

    def check_miss(self, place: Place, reader: Reader) -> None:
        """Raises if the thread was cleared between two steps. A mere miss may be a look into another store."""
        if self._is_lost(place) or self._is_lost_step(place):
            if reader == "later step":
                raise erased(self._chat.id)
            self.updates.remember_cleared(place[1], reader)

    async def check_start(self, run: Run) -> Run:
        """Raises if the thread was cleared since a run's first read. Returns the run as a writer."""
        writer = await self._writer_of(run)
        await self._check_not_old(writer)
        return writer

    async def check_put(self, put: Put, run: Run) -> tuple[Run, bool]:
        """Raises if a checkpoint comes from before a clear. Returns its writer, and whether it keeps its parent."""
        namespace, parent_id, checkpoint, metadata, new_versions = put
        follows_seed = self._recall((SEED, (namespace, parent_id))) is not None
        is_from_empty = begins_empty(checkpoint, metadata, follows_seed=follows_seed)
        if is_from_empty and not run.looks_empty:
            # Nothing was read, so a carried origin is left over from another call.
            run = run._replace(origin=None)
        if metadata.get("source") == "update" and not parent_id:
            # This update has found nothing, whatever other calls with the same task's config have found.
            run = run._replace(key=None)
        writer = await self._writer_of(run, checkpoint["id"])
        if parent_id or put.root_id or metadata.get("source") == "fork":
            await self._check_not_erased(writer)
        if parent_id:
            self._mirror.require(namespace, parent_id)
        # LangGraph saves each checkpoint once. So a known one is the application's restore, or a wrapper's retry.
        if self._recall(put.place) not in (None, REJECTED):
            if await self._is_retry(puts[self._attempt(put, run)], writer):
                await self._check_not_old(writer)
            return writer, True
        await self._check_not_old(writer)
        if put.root_id and self._is_lost(("", put.root_id)):
            raise erased(self._chat.id)
        if is_copy(metadata, new_versions):
            self._check_original(namespace, metadata, writer)
        if not parent_id:
            return writer, True
        keeps_parent = self._check_parent((namespace, parent_id), writer, is_from_empty=is_from_empty)
        if not (writer.key or checkpoint.get("channel_versions")):
            await self._check_empty_step((namespace, parent_id), checkpoint["id"])
        return writer, keeps_parent

    async def check_writes(self, place: Place, run: Run) -> Run | None:
        """Returns the writer of a task's writes. If they come from before a clear, raises or returns `None`."""
        writer = await self._writer_of(run)
        await self._check_not_erased(writer)
        if not (await self._is_old(writer) or self._is_lost(place) or await self._follows_lost_step(place)):
            return writer
        if not run.key:
            raise erased(self._chat.id)
        # The run's next checkpoint raises.
        return None

    def seems_late(self, place: Place, run: Run) -> bool:
        """Whether the mirror suggests that a task's writes come from before a clear."""
        is_old = self._rejection_of(run) is not None or self._has_other_origin(self._origin_of(run))
        return is_old or self._is_lost(place) or self._is_lost_step(place)

    async def bind(self, writer: Run) -> None:
        """Begins an empty thread before a write. A run or an update that has met no origin yet gets the current one."""
        if self._mirror.entries.is_empty:
            await self._mirror.entries.begin()
            if self.deleted_at is not None:
                await self._chat.check_generation(self.deleted_at)
        elif writer.is_unbound:
            # The writer may have read through another saver, after a clear that this mirror has not seen.
            await self._mirror.read()
        if writer.is_unbound:
            # Another saver may have bound the run meanwhile.
            await self._check_not_old(writer)
            self.remember_run(writer)

    async def bind_attempt(self, put: Put, writer: Run) -> None:
        """Records the origin of a `put` before it is sent, because the response may be lost.

        An update that has found nothing carries no origin, so this raises if its earlier attempt had another one.
        """
        earlier = puts[attempt := self._attempt(put, writer)]
        if writer.miss and self._has_other_origin(earlier) and not await self._is_deleted(earlier):
            raise erased(self._chat.id)
        puts[attempt] = self._mirror.origin

    def _attempt(self, put: Put, run: Run) -> Hashable:
        return self._origins.urls, self._chat.id, Identity(put.checkpoint["id"]), run.miss

    async def _is_retry(self, origin: str | None, run: Run) -> bool:
        """Whether a run or an update repeats a `put` that had this origin, other than after `delete_thread`."""
        return bool(run.key or run.origin is not None) and origin is not None and not await self._is_deleted(origin)

    def _rejection_of(self, run: Run) -> Rejection | None:
        return next(filter(None, (self._origins.rejections_of(key).get(self._chat.id) for key in run.keys)), None)

    async def _writer_of(self, run: Run, checkpoint_id: str | None = None) -> Run:
        if (rejection := self._rejection_of(run)) and rejection.checkpoint_id != checkpoint_id:
            raise Undecided
        if run.is_wrapped and await self._is_deleted(run.origin):
            # The wrapper trims the history with `delete_thread`.
            run = run._replace(origin=None)
        return run._replace(is_unbound=bool(run.key or run.miss) and self._origin_of(run) is None)

    async def _is_deleted(self, origin: str | None) -> bool:
        """Whether this process has deleted the checkpoints of an origin, and no clear has followed."""
        if (version := deleted[self._chat.id, origin]) is not None:
            with ignoring("erased"):
                await self._chat.check_generation(version)
                self.deleted_at = version
                return True
        return False

    def _check_original(self, namespace: str, metadata: Mapping[str, Any], run: Run) -> None:
        """Raises if a copy was made of a checkpoint from before a clear. A copy does not name its original."""
        if run.origin and run.origin == self._mirror.origin:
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
        if is_doubtful and not all(map(self.updates.is_empty_step, self._mirror.latest.values())):
            raise erased(self._chat.id)
        self.updates.remember_empty_step(parent[1], id)

    async def _check_not_old(self, run: Run) -> None:
        if await self._is_old(run):
            raise erased(self._chat.id)

    async def _check_not_erased(self, run: Run) -> None:
        """Raises if the thread has become empty since it was read, so that a write would store erased data again."""
        if self._mirror.had_entries and not self._mirror.entries.nodes and (not run.key or await self._is_old(run)):
            raise erased(self._chat.id)

    def _is_lost(self, place: Place) -> bool:
        """Whether a checkpoint that this process has met is gone with its whole thread, and was not merely pruned."""
        return not self._mirror.find(*place) and self._has_other_origin(self._recall(place))

    def _is_lost_step(self, place: Place) -> bool:
        """Like `_is_lost`, for a checkpoint that an update may have stored through another saver."""
        return not self._mirror.find(*place) and self._has_other_origin(self.updates.origin_of_step(place[1]))

    async def _follows_lost_step(self, place: Place) -> bool:
        """Whether a write has the config that a `put` has returned before a clear, as an update's `Send`s do."""
        if not (self.updates.is_result(place[1]) and self._is_lost_step(place)):
            return False
        await self._mirror.read()
        return self._is_lost_step(place)

    async def _is_old(self, run: Run) -> bool:
        """Whether the thread was cleared since the start of this run, or of one that has invoked it.

        The checkpoint that a write follows may not show that. Once one is rejected, LangGraph saves no later one, but
        still runs their tasks and subgraphs. And the new thread may have it too, if both are copies of a template.
        """
        if self._has_other_origin(self._origin_of(run)):
            # Another saver may have recorded the origin, and be ahead of this mirror.
            await self._mirror.read()
        return self._has_other_origin(self._origin_of(run))

    def _origin_of(self, run: Run) -> str | None:
        """Returns the origin that this thread had for the outermost of the runs that have met it."""
        origins = [self._origins.of_run(key).get(self._chat.id) for key in run.keys]
        # An update's key is shared by all calls with the same task's config, so a current origin overrides it. An old
        # one does not, because the key may be that of a new run with a config that the application has kept.
        if not run.key or run.origin == self._mirror.origin:
            origins.insert(len(run.callers), run.origin)
        return next((origin for origin in origins if origin is not None), None)

    def _remember(self, key: Hashable) -> None:
        self._origins.checkpoints[self._chat.id, key] = self._mirror.origin

    def _recall(self, key: Hashable) -> str | None:
        return self._origins.checkpoints[self._chat.id, key]

    def _has_other_origin(self, origin: str | None) -> bool:
        """Whether the thread has certainly been cleared or deleted since it had this origin."""
        return origin == REJECTED or (origin is not None and self._mirror.origin not in (origin, ""))
