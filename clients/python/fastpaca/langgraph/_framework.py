"""The private names of LangGraph that the saver uses, and a probe of what it assumes about checkpoints."""

from __future__ import annotations

import secrets
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Annotated, Any, TypedDict

from .._adapters.versions import assume, importing, verify

__all__ = ["ERROR", "INTERRUPT", "DeltaSnapshot", "Transcript", "TranscriptEntry", "TranscriptRef", "TranscriptWrite"]

PACKAGES = ("langgraph", "langgraph-checkpoint")

with importing(PACKAGES):
    from langchain_core.runnables import RunnableConfig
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
        # Older versions have no `TranscriptChannel`, so no value has this type.
        Transcript = TranscriptEntry = TranscriptRef = TranscriptWrite = type("NoTranscript", (), {})


def check() -> None:
    verify(PACKAGES, probe)


def encrypts(serde: SerializerProtocol) -> bool:
    """Whether a serialiser encrypts. A cipher is recognised by giving different bytes for the same value."""
    return isinstance(serde, EncryptedSerializer) or serde.dumps_typed("text") != serde.dumps_typed("text")


def only_passes_on(task_path: str, writes: Sequence[tuple[str, Any]]) -> bool:
    """Whether a node of the middleware has only named the next node. It may run again, so that needs no request."""
    is_own = task_path.endswith((" FastpacaMiddleware.before_agent", " FastpacaMiddleware.after_agent"))
    return is_own and all(channel.startswith(("branch:to:", "__no_writes__")) for channel, _ in writes)


def parents_of(namespace: str, metadata: Mapping[str, Any]) -> dict[str, str]:
    """Returns the checkpoint ID of each graph that encloses a subgraph, by namespace.

    The result is empty unless the subgraph lives only as long as its task.
    """
    # A subgraph with a checkpointer of its own has no task's ID in its namespace.
    parents = metadata.get("parents", {}) if ":" in namespace else {}
    return {graph: id for graph, id in parents.items() if graph != namespace}


def root_checkpoint(config: RunnableConfig) -> str | None:
    """Returns the ID of the outermost graph's checkpoint, given a subgraph's config."""
    id: str | None = config["configurable"].get("checkpoint_map", {}).get("")
    return id


def delta_channels(checkpoint: Checkpoint, metadata: Mapping[str, Any]) -> set[str]:
    """The channels that are rebuilt from the writes since their last snapshot, if they were ever written."""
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
