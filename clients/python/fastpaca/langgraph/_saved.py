"""Holds one checkpoint of a thread in memory, with the writes of its tasks."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, cast

from langgraph.checkpoint.base import ChannelVersions, Checkpoint

from ._entries import Kind, Node, WritesDetail, new_key
from ._framework import TranscriptRef, TranscriptWrite
from ._values import Values

# A checkpoint's namespace and ID.
Place = tuple[str, str]
# Replaces the metadata of a pruned checkpoint that is kept only because a later checkpoint needs its values to rebuild
# a `DeltaChannel`.
PRUNED = Node(Kind.DICT, ())


class Saved:
    """A stored checkpoint and its tasks' writes. `node` is `None` if only the writes have arrived so far."""

    def __init__(self) -> None:
        self.key = ""
        self.node: Node | None = None
        self.writes: dict[str, Node] = {}
        # Whether the checkpoint's messages are loaded, so that the next checkpoint can refer to them instead of storing
        # them again.
        self.is_loaded = False

    @property
    def parent(self) -> str | None:
        return self.node.detail.parent_id if self.node else None

    @property
    def channels(self) -> dict[str, Node]:
        return dict(zip(self.node.detail.channels, self.node.children[2:], strict=True)) if self.node else {}

    @property
    def is_whole(self) -> bool:
        return self.node is not None and self.node.children[1] != PRUNED

    def checkpoint(self, values: Values) -> Checkpoint:
        """Decodes the checkpoint, without the values of its channels."""
        return cast(Checkpoint, values.decode(self.node.children[0]) if self.node else {"channel_versions": {}})

    def metadata(self, values: Values) -> dict[str, Any]:
        return cast(dict[str, Any], values.decode(self.node.children[1]) if self.node else {})

    async def channels_of(self, child: Checkpoint, new_versions: ChannelVersions, values: Values) -> dict[str, Node]:
        """Encodes the channels of `child`, the next checkpoint. Unchanged channels reuse this checkpoint's nodes."""
        inherited = self.channels
        versions = self.checkpoint(values)["channel_versions"]
        if not self.is_loaded:
            await values.load(inherited.values(), only_messages=True)
        channels = dict.fromkeys(child["channel_values"], Node(Kind.DATA))
        # Encode `messages` first, because other channels may refer to its messages.
        for name in sorted(channels, key=lambda name: name != "messages"):
            value = child["channel_values"][name]
            version = child["channel_versions"].get(name)
            if name in inherited and name not in new_versions and version and version == versions.get(name):
                channels[name] = inherited[name]
            elif isinstance(value, TranscriptWrite | TranscriptRef):
                channels[name] = values.encode_transcript(value, inherited.get(name))
            else:
                channels[name] = values.encode(value, name)
        return channels

    def _effective(self) -> list[tuple[WritesDetail, int, str, Node]]:
        """Returns the task, index, channel and value of each write that no other write hides.

        If a task has stored the same write twice, the first value is used. For special writes, such as errors and
        interrupts, the last value is used.
        """
        writes: dict[tuple[str, int], tuple[WritesDetail, int, str, Node]] = {}
        for node in self.writes.values():
            task = node.detail.task_id
            for (index, channel), value in zip(node.detail.targets, node.children, strict=True):
                if index < 0 or (task, index) not in writes:
                    writes[task, index] = node.detail, index, channel, value
        return list(writes.values())

    def pending(self) -> list[tuple[str, str, Node]]:
        """Returns the task ID, channel and value of each write that tasks have made from this checkpoint."""
        # Sort the writes in the order in which LangGraph applies them: by task path, task ID and index of the write.
        writes = sorted(self._effective(), key=lambda write: (write[0].task_path, write[0].task_id, write[1]))
        return [(task.task_id, channel, value) for task, _, channel, value in writes]

    def updated(self) -> set[str]:
        """Returns the channels that an `update_state` has written from this checkpoint. Its writes have no path."""
        return {name for node in self.writes.values() if not node.detail.task_path for _, name in node.detail.targets}

    def pruned(self, channels: Collection[str]) -> dict[str, Node]:
        """Returns entries for a reduced copy of this checkpoint, with only the values and task writes of `channels`."""
        assert self.node is not None
        seeds = {name: node for name, node in self.channels.items() if name in channels}
        detail = self.node.detail._replace(channels=tuple(seeds))
        nodes = [Node(Kind.CHECKPOINT, detail, (self.node.children[0], PRUNED, *seeds.values()))]
        by_task: dict[WritesDetail, dict[tuple[int, str], Node]] = {}
        for task, index, channel, value in self._effective():
            if channel in channels:
                by_task.setdefault(task, {})[index, channel] = value
        for task, kept in by_task.items():
            nodes.append(Node(Kind.WRITES, task._replace(targets=tuple(kept)), tuple(kept.values())))
        return {new_key(): node for node in nodes}


def find(thread: Mapping[Place, Saved], namespace: str, id: str | None) -> Saved | None:
    """Returns a checkpoint, or `None` if it is missing or only its writes have arrived."""
    saved = thread.get((namespace, id or ""))
    return saved if saved and saved.node else None


def roots_of(checkpoints: Collection[Saved]) -> dict[str, Node]:
    writes = {key: node for saved in checkpoints for key, node in saved.writes.items()}
    return writes | {saved.key: saved.node for saved in checkpoints if saved.node}
