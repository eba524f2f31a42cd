"""Wraps the private LangGraph APIs that the saver uses, and checks its assumptions about checkpoints."""

from __future__ import annotations

import functools
import secrets
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple, TypedDict

from .._adapters.versions import assume, importing, verify
from ._origins import Identity

__all__ = ["ERROR", "INTERRUPT", "DeltaSnapshot", "Transcript", "TranscriptEntry", "TranscriptRef", "TranscriptWrite"]

PACKAGES = ("langgraph", "langgraph-checkpoint")
# The underscores keep a key of a run's metadata out of its checkpoints. The random part makes other processes ignore
# it: a `RemoteGraph` forwards the metadata, and its thread may have the same ID on another server.
NOTE_PREFIX = f"__fastpaca:{secrets.token_hex(4)}:"

with importing(PACKAGES):
    from langchain_core.runnables import RunnableConfig
    from langgraph._internal._config import ensure_config
    from langgraph._internal._constants import INPUT
    from langgraph.channels.delta import DeltaChannel
    from langgraph.checkpoint.base import Checkpoint
    from langgraph.checkpoint.memory import InMemorySaver
    from langgraph.checkpoint.serde import types
    from langgraph.checkpoint.serde.base import SerializerProtocol
    from langgraph.checkpoint.serde.encrypted import EncryptedSerializer
    from langgraph.checkpoint.serde.types import ERROR, INTERRUPT
    from langgraph.checkpoint.serde.types import _DeltaSnapshot as DeltaSnapshot
    from langgraph.graph import START, StateGraph
    from langgraph.types import interrupt
    from langsmith import tracing_context

    if TYPE_CHECKING or any("Transcript" in name for name in vars(types)):
        from langgraph.checkpoint.serde.types import _Transcript as Transcript
        from langgraph.checkpoint.serde.types import _TranscriptEntry as TranscriptEntry
        from langgraph.checkpoint.serde.types import _TranscriptRef as TranscriptRef
        from langgraph.checkpoint.serde.types import _TranscriptWrite as TranscriptWrite
    else:
        # Define a dummy type that no value has, for older versions of LangGraph without `TranscriptChannel`.
        Transcript = TranscriptEntry = TranscriptRef = TranscriptWrite = type("NoTranscript", (), {})


def check() -> None:
    verify(PACKAGES, probe)


def encrypts(serde: SerializerProtocol) -> bool:
    """Whether a serialiser encrypts.

    A custom serialiser counts as encrypting if it returns different bytes for the same value twice in a row.
    """
    return isinstance(serde, EncryptedSerializer) or serde.dumps_typed("text") != serde.dumps_typed("text")


def only_passes_on(task_path: str, writes: Sequence[tuple[str, Any]]) -> bool:
    """Whether these writes come from one of the middleware's own nodes, and only select the next node.

    Such writes need not be stored, because the node can safely run again.
    """
    is_own = task_path.endswith((" FastpacaMiddleware.before_agent", " FastpacaMiddleware.after_agent"))
    return is_own and all(channel.startswith(("branch:to:", "__no_writes__")) for channel, _ in writes)


def parents_of(namespace: str, metadata: Mapping[str, Any]) -> dict[str, str]:
    """Returns the checkpoint ID of each graph that encloses a subgraph, by namespace.

    The result is empty for the outermost graph, and for a subgraph that keeps its state between tasks.
    """
    parents = metadata.get("parents", {}) if is_of_one_task(namespace) else {}
    return {graph: id for graph, id in parents.items() if graph != namespace}


def root_of(metadata: Mapping[str, Any]) -> str | None:
    """Returns the ID of the outermost graph's checkpoint, given the metadata of a subgraph's checkpoint."""
    id: str | None = metadata.get("parents", {}).get("")
    return id


def root_checkpoint(config: RunnableConfig) -> str | None:
    """Returns the ID of the outermost graph's checkpoint, given a subgraph's config."""
    id: str | None = config["configurable"].get("checkpoint_map", {}).get("")
    return id


def saves_only_at_exit(config: RunnableConfig) -> bool:
    """Whether this is the config of a run with `durability="exit"`."""
    return bool(config["configurable"].get("__pregel_durability") == "exit")


class Run(NamedTuple):
    """The run of one graph or subgraph, on whose behalf LangGraph reads or writes."""

    # The `RunControl`, which a run shares with its subgraphs.
    control: Identity
    namespace: str
    # The namespaces of the enclosing graphs, outermost first, and then its own. A node may invoke a graph on another
    # thread, where the empty namespace belongs to other runs. So it is included only if it is certainly this run's.
    lineage: tuple[str, ...]


def run_of(config: RunnableConfig) -> Run | None:
    """Returns `None` for `get_state` and `update_state`, which pass the application's config or the current task's."""
    runtime = runtime_of(config)
    control = getattr(runtime, "control", None)
    if control is None or (is_of_task(config) and runtime is runtime_of(ensure_config())):
        return None
    given = config["configurable"]
    namespace = given.get("checkpoint_ns", "")
    # After time travel, the map also names the graph itself and its subgraphs.
    enclosing = tuple(each for each in given.get("checkpoint_map") or () if each and not each.startswith(namespace))
    # A subgraph's runtime describes the task that has invoked it.
    callers_thread = getattr(getattr(runtime, "execution_info", None), "thread_id", None)
    if namespace and not enclosing and str(callers_thread) == str(given["thread_id"]):
        enclosing = ("",)
    return Run(Identity(control), namespace, (*enclosing, namespace))


def is_of_one_task(namespace: str) -> bool:
    """Whether a namespace contains a task's ID, unlike that of a subgraph that keeps its state between tasks."""
    return ":" in namespace


def hides_note_from_subgraphs(config: RunnableConfig) -> bool:
    """Whether this run has a note, which an early version of LangGraph does not pass on."""
    return saves_only_at_exit(config) and not copies_metadata()


def is_of_task(config: RunnableConfig) -> bool:
    """Whether this is a task's config, or is derived from one."""
    return "__pregel_task_id" in config["configurable"]


def begins_run(config: RunnableConfig) -> bool:
    """Whether a read with this config begins a run, for which a missing conversation may be created."""
    # A task may pass its config to `get_state` in a worker thread, which looks like a new run. So assume one only under
    # `durability="exit"`, where nothing else would show a clear.
    return run_of(config) is not None and (not is_of_task(config) or saves_only_at_exit(config))


def note_of_run(config: RunnableConfig, conversation: str) -> str | None:
    """Returns what `set_note_of_run` has recorded for the run to which this config belongs."""
    note: str | None = config.get("metadata", {}).get(NOTE_PREFIX + conversation)
    return note


def set_note_of_run(config: RunnableConfig, conversation: str, note: str | None) -> None:
    """Adds a note to the config of a run's first read, from which the run derives its other configs."""
    # Change the metadata in place where possible, because `config` is a shallow copy if the thread's ID is no string.
    if not copies_metadata():
        config["metadata"] = dict(config.get("metadata", {}))
    config.setdefault("metadata", {})[NOTE_PREFIX + conversation] = note


def runtime_of(config: RunnableConfig) -> object:
    """Returns the `Runtime`. Each run and each task has its own, and copies of their configs share it."""
    return config["configurable"].get("__pregel_runtime")


def copy_key(metadata: Mapping[str, Any]) -> Identity | None:
    """Returns a key that a checkpoint shares with its `__copy__`, or `None` if it was built without `parents`."""
    return Identity(metadata["parents"]) if "parents" in metadata else None


def is_copy(metadata: Mapping[str, Any], new_versions: Mapping[str, Any]) -> bool:
    """Whether LangGraph has just copied this checkpoint. An import of such a copy lists its channels as new."""
    return metadata.get("source") == "fork" and not new_versions


def is_seed(checkpoint: Checkpoint, metadata: Mapping[str, Any]) -> bool:
    """Whether an update of this checkpoint would look like one of an empty state, because the application built it."""
    return metadata.get("step", -1) == -1 and INPUT not in checkpoint.get("versions_seen", {})


def begins_empty(checkpoint: Checkpoint, metadata: Mapping[str, Any], *, follows_seed: bool) -> bool:
    """Whether a run or an `update_state` has certainly made this checkpoint from an empty state.

    Such a checkpoint still has a parent if the application's config names a missing checkpoint.
    """
    if metadata.get("source") == "update" and not follows_seed:
        # An update of a run's first checkpoint has the same step, but it has seen that run's input.
        return metadata.get("step") == 0 and INPUT not in checkpoint.get("versions_seen", {})
    return metadata.get("step") == -1


@functools.cache
def copies_metadata() -> bool:
    """Whether each run has its own metadata. Early versions of LangGraph use the application's dictionary."""
    given = {"key": "value"}
    return ensure_config({"metadata": given})["metadata"] is not given


def delta_channels(checkpoint: Checkpoint, metadata: Mapping[str, Any]) -> set[str]:
    """Returns the names of a checkpoint's `DeltaChannel`s that must be rebuilt from earlier writes.

    Channels that were never written are omitted.
    """
    return set(metadata.get("counters_since_delta_snapshot", ())) & checkpoint["channel_versions"].keys()


async def probe() -> None:
    fields = {
        DeltaSnapshot: ["value"],
        Transcript: ["transcript_id", "entries", "has_later_entries"],
        TranscriptEntry: ["seq", "message_id", "value"],
        TranscriptRef: ["transcript_id", "head"],
    }
    for kind, names in fields.items():
        found = getattr(kind, "_fields", names)
        added = set(found[len(names) :]) - getattr(kind, "_field_defaults", {}).keys()
        assume(list(found[: len(names)]) == names and not added, f"{kind.__name__} has the fields {names}")
    written = getattr(TranscriptWrite, "_fields", ("head", "entries"))
    assume({"head", "entries"} <= set(written), "a transcript's write has its length and its new entries")

    schema: Any = TypedDict
    outer = schema("Outer", {"notes": Annotated[list[str], DeltaChannel(lambda old, new: [*old, *new])], "text": str})
    inner = StateGraph(schema("Inner", {"text": str})).add_node("ask", lambda state: interrupt("?"))
    builder = StateGraph(outer).add_node("note", lambda state: {"notes": "a"})
    builder.add_node("inner", inner.add_edge(START, "ask").compile())
    saver = InMemorySaver()
    graph: Any = builder.add_edge(START, "note").add_edge("note", "inner").compile(saver)
    config: RunnableConfig = {"configurable": {"thread_id": secrets.token_hex(8)}}
    with tracing_context(enabled=False):
        await graph.ainvoke({"text": ""}, config)
    saved = list(saver.list(config))
    root = saver.get_tuple(config)
    assert root is not None
    for each in saved:
        namespace = each.config["configurable"]["checkpoint_ns"]
        parents = {"": root.checkpoint["id"]} if namespace else {}
        assume(parents_of(namespace, each.metadata) == parents, "a subgraph's checkpoint names those of its parents")
    assume(delta_channels(root.checkpoint, root.metadata) == {"notes"}, "a checkpoint names its delta channels")
    assume(INTERRUPT in [channel for _, channel, _ in root.pending_writes or []], "a pause is stored as a write")
