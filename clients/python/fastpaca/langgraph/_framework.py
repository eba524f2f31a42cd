"""Wraps the private LangGraph APIs that the saver uses, and checks its assumptions about checkpoints."""

from __future__ import annotations

import inspect
import secrets
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Annotated, Any, TypedDict

from .._adapters.versions import assume, importing, installed, release, verify
from ._origins import Identity, Run, RunKey

__all__ = ["ERROR", "INTERRUPT", "DeltaSnapshot", "Transcript", "TranscriptEntry", "TranscriptRef", "TranscriptWrite"]

PACKAGES = ("langgraph", "langgraph-checkpoint")
# Whether `update_state` always names the `DeltaChannel`s in its checkpoint.
UPDATES_NAME_DELTAS = release(installed("langgraph")) >= [1, 3]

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
    parents = metadata.get("parents", {}) if ":" in namespace else {}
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


def run_of(config: RunnableConfig) -> Run:
    """Returns the run on whose behalf LangGraph reads or writes, and the runs that have invoked it."""
    caller = caller_of(config)
    if not caller and task_of(config) and task_of(config) == task_of(current := ensure_config()):
        # The application has filtered the config.
        caller = caller_of(current)
    key = run_key(config) if is_of_run(config, caller) else None
    callers = []
    while caller:
        callers.append(run_key(caller))
        caller = caller_of(caller)
    return Run(key, tuple(reversed(callers)))


def is_of_run(config: RunnableConfig, caller: RunnableConfig | None) -> bool:
    """Returns false for `get_state` and `update_state`, which pass on the application's config or a task's."""
    given = config["configurable"]
    runtime = runtime_of(config)
    if getattr(runtime, "execution_info", None) and "__pregel_stream" in given:
        # When subgraphs are streamed, their runtime equals their task's. In a worker thread, where the current config
        # is unknown, assume a subgraph once the task has begun one.
        counter = getattr(given.get("__pregel_scratchpad"), "subgraph_counter", None)
        has_begun_subgraph = getattr(counter, "_counter", True) is not None
        is_new = has_begun_subgraph and runtime is not runtime_of(ensure_config())
        return is_new and inspect.isfunction(runtime.stream_writer)
    # Otherwise each run has a new writer, and its tasks have that one or a wrapper of it.
    writer = getattr(runtime, "stream_writer", None)
    is_callers = caller is not None and writer is runtime_of(caller).stream_writer
    return getattr(writer, "__name__", "") == "stream_writer" and not is_callers


def run_key(config: RunnableConfig) -> RunKey:
    """Identifies a run. Its `RunControl` does not, because an application may pass the same one to many runs."""
    runtime = runtime_of(config)
    # A subgraph's runtime describes the task that has invoked it.
    task = runtime.execution_info
    call = task and (task.task_id, task.node_attempt, config["configurable"].get("checkpoint_ns", ""))
    return RunKey(runtime.stream_writer, call)


def caller_of(config: RunnableConfig) -> RunnableConfig | None:
    """Returns the config of the run whose node has invoked this graph, or `None` for an outermost graph.

    A config names the namespaces of the enclosing graphs, but neither their threads nor their runs. The only link to
    the calling run is the function through which a node schedules a `@task` in it.
    """
    call: Any = config["configurable"].get("__pregel_call")
    # A node's timeout wraps that function.
    if inspect.isfunction(call):
        call = inspect.getclosurevars(call).nonlocals.get("call")
    try:
        caller: RunnableConfig = call.keywords["schedule_task"].__self__.config
    except (AttributeError, KeyError):
        return None
    return caller


def task_of(config: RunnableConfig) -> str | None:
    """Returns the task's ID if this is a task's config, or is derived from one."""
    id: str | None = config["configurable"].get("__pregel_task_id")
    return id


def begins_thread(config: RunnableConfig) -> bool:
    """Whether a run with this config is its thread's outermost graph, whose first read may create the conversation."""
    # For a graph that a node invokes on another thread, that is needed only if nothing else would show a clear.
    return not task_of(config) or (saves_only_at_exit(config) and not config["configurable"].get("checkpoint_ns"))


def runtime_of(config: RunnableConfig) -> Any:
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


def updates_look_empty(checkpoint: Checkpoint, metadata: Mapping[str, Any]) -> bool:
    """Whether some kind of update makes a checkpoint of this one that seems to begin a thread."""
    # LangGraph numbers an update's step from the checkpoint's, and a run on an empty thread from -2.
    return is_seed(checkpoint, metadata) or metadata.get("step") in (None, -2)


def begins_empty(checkpoint: Checkpoint, metadata: Mapping[str, Any], *, follows_seed: bool) -> bool:
    """Whether a run or an `update_state` has certainly made this checkpoint from an empty state.

    Such a checkpoint still has a parent if the application's config names a missing checkpoint.
    """
    if metadata.get("source") == "update" and not follows_seed:
        # An update of a run's first checkpoint has the same step, but it has seen that run's input.
        return metadata.get("step") == 0 and INPUT not in checkpoint.get("versions_seen", {})
    return metadata.get("step") == -1


def delta_channels(checkpoint: Checkpoint, metadata: Mapping[str, Any]) -> set[str] | None:
    """Returns the names of a checkpoint's `DeltaChannel`s that must be rebuilt from earlier writes.

    Channels that were never written are omitted. Returns `None` if the checkpoint may have some that it does not name,
    because an `update_state` of an early version of LangGraph may have made it.
    """
    if not named_deltas(metadata) and metadata.get("source") != "loop":
        return None
    return named_deltas(metadata) & checkpoint["channel_versions"].keys()


def named_deltas(metadata: Mapping[str, Any]) -> set[str]:
    """Returns the graph's `DeltaChannel`s, except those of which this checkpoint has a snapshot."""
    return set(metadata.get("counters_since_delta_snapshot", ()))


def is_internal(channel: str) -> bool:
    return channel.startswith(("__", "branch:", "join:"))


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
    builder.add_node("inner", inner.add_edge(START, "ask").compile(), timeout=600)
    runs: set[Run] = set()

    class Saver(InMemorySaver):
        def put(self, config: RunnableConfig, *arguments: Any, **named: Any) -> RunnableConfig:
            runs.add(run_of(config))
            return super().put(config, *arguments, **named)

    saver = Saver()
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
    is_linked = any(run.key and run.callers == (caller.key,) for run in runs for caller in runs)
    assume(len(runs) == 2 and is_linked, "a config identifies its run, and the run that has invoked it")
    assume(delta_channels(root.checkpoint, root.metadata) == {"notes"}, "a checkpoint names its delta channels")
    assume(INTERRUPT in [channel for _, channel, _ in root.pending_writes or []], "a pause is stored as a write")
