"""Lets later runs keep the tools and capabilities that the model has loaded on demand.

Pydantic AI finds them in the run's own messages, which do not include the stored history. So each event's metadata
records what was loaded.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Any

from pydantic_ai import RunContext
from pydantic_ai import messages as m

from .._adapters import Chat
from .._adapters.events import digest
from .._types import Json
from ._messages import FRAMEWORK, is_data, is_input
from ._turn import ENDS_RUN, since

# The key, in the adapter's part of an event's metadata, that lists the loaded tools and capabilities.
LOADED = "loaded"
CHANGES = (m.ToolAvailabilityDeltaPart, m.CapabilityLoadDeltaPart, m.InstructionDeltaPart)


def loaded(ctx: RunContext[Any]) -> Json:
    """Returns the metadata with which new events record the tools and capabilities that the run has loaded."""
    names: Json = {"capabilities": sorted(ctx.loaded_capability_ids), "tools": sorted(ctx.discovered_tool_names)}
    if any(is_data(part) for message in ctx.messages for part in message.parts):
        names["has_data"] = True
    return {LOADED: names} if any(names.values()) else {}


async def last_loaded(chat: Chat, window: list[Json]) -> Json:
    """Returns the record of the tools and capabilities that the previous run had loaded. `window` may be empty."""
    events = window[-1:]
    if not (events and events[0]["metadata"].get(FRAMEWORK, {}).get(ENDS_RUN)):
        events = await since(chat, lambda event: FRAMEWORK in event["metadata"], page=2)
    return dict(events[0]["metadata"].get(FRAMEWORK, {}).get(LOADED, {})) if events else {}


def load_parts(names: Json) -> list[m.ModelRequestPart]:
    """Returns the request parts that make Pydantic AI load the recorded tools and capabilities again."""
    parts: list[m.ModelRequestPart] = []
    if names.get("capabilities"):
        parts.append(m.CapabilityLoadDeltaPart(loaded=names["capabilities"]))
    if names.get("tools"):
        parts.append(m.ToolAvailabilityDeltaPart(tools_added=names["tools"]))
    return parts


def without_old_removals(messages: Sequence[m.ModelMessage], offered: Collection[str]) -> list[m.ModelMessage]:
    """Drops Pydantic AI's "tool removed" notices for the tools that this run has never `offered`.

    Pydantic AI adds such a notice for each tool that the history calls but the agent no longer has. The notice is not
    stored, so each run would add it at a later position, which would invalidate the provider's prompt cache.
    """
    result = list(messages)
    for at, message in enumerate(result):
        if isinstance(message, m.ModelRequest) and any(map(removed_by, message.parts)):
            parts: list[Any] = []
            for part in message.parts:
                if not (names := removed_by(part)):
                    parts.append(part)
                    continue
                change: Any = part
                change = replace(change, tools_removed=[name for name in names if name in offered])
                parts += [change] if change.tools_added or change.tools_removed else []
            result[at] = replace(message, parts=parts)
    return result


def removed_by(part: object) -> Sequence[str]:
    # Older versions of Pydantic AI have no `tools_removed`.
    return getattr(part, "tools_removed", ())


def preamble_id(messages: Sequence[m.ModelMessage], offered: Collection[str]) -> str | None:
    """Returns a digest of the run's changes to its tools, capabilities and instructions, or `None` without any.

    Such changes are not stored, but they invalidate the model's earlier reasoning, so window reads report this digest.
    """
    changes: list[str] = []
    # Include each change's position in the digest, because the next run may make the same change later in the chat.
    position: object = ""
    for message in without_old_removals(messages, offered):
        if isinstance(message, m.ModelResponse):
            position = message.timestamp
            continue
        for part in message.parts:
            if is_input(part):
                position = part.timestamp
            elif isinstance(part, CHANGES):
                changes.append(f"{position}{part!r}")
    return digest(changes) if changes else None
