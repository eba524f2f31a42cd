"""Finds the earlier checkpoints from which LangGraph rebuilds a `DeltaChannel`. A prune and a head must keep them."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from ._framework import UPDATES_NAME_DELTAS, delta_channels, is_internal, named_deltas
from ._saved import Place, Saved, find
from ._values import Values


def ancestors_of(
    thread: Mapping[Place, Saved], place: Place, channels: Collection[str]
) -> list[tuple[Place, Saved, set[str]]]:
    """Returns a checkpoint's ancestors, newest first, until a stored value is found for each of `channels`.

    Each ancestor is returned with the channels for which no newer ancestor contains a value.
    """
    ancestors: list[tuple[Place, Saved, set[str]]] = []
    unseeded = set(channels)
    saved = find(thread, *place)
    while unseeded and saved and (parent := find(thread, place[0], saved.parent)) and len(ancestors) < len(thread):
        ancestors.append(((place[0], str(saved.parent)), parent, unseeded))
        unseeded = unseeded - parent.channels.keys()
        saved = parent
    return ancestors


def delta_sources(thread: Mapping[Place, Saved], values: Values, places: Collection[Place]) -> dict[Place, set[str]]:
    """Returns the other checkpoints that are needed to rebuild the `DeltaChannel`s of the checkpoints at `places`.

    Each checkpoint maps to the names of the channels that need it.
    """
    sources: dict[Place, set[str]] = {}
    for place in places:
        saved = thread[place]
        channels = delta_channels(saved.checkpoint(values), saved.metadata(values))
        if channels is None:
            channels = unnamed_deltas(thread, values, place)
        for ancestor, _, unseeded in ancestors_of(thread, place, channels - saved.channels.keys()):
            sources.setdefault(ancestor, set()).update(unseeded)
    for place in places:
        sources.pop(place, None)
    return sources


def unnamed_deltas(thread: Mapping[Place, Saved], values: Values, place: Place) -> set[str]:
    """Returns the `DeltaChannel`s of a checkpoint that does not name them. In doubt, a channel is included."""
    saved = thread[place]
    versions = saved.checkpoint(values)["channel_versions"]
    missing = {name for name in versions if name not in saved.channels and not is_internal(name)}
    if not missing:
        return set()
    others = [each for (namespace, _), each in thread.items() if namespace == place[0] and each.is_whole]
    found = {name for each in others for name in named_deltas(each.metadata(values))}
    updated: set[str] = set()
    for _, ancestor, unseeded in ancestors_of(thread, place, missing):
        written = {channel for _, channel, _ in ancestor.pending()}
        if not ancestor.is_whole:
            # An earlier prune has kept only what such channels need.
            found |= written | ancestor.channels.keys()
            continue
        # A channel may have become a `DeltaChannel` since the last run. Any other kind gets a new version when it
        # is emptied, and has a value after a write.
        earlier = ancestor.checkpoint(values)["channel_versions"]
        # An update without writes of its own applies those of the tasks. LangGraph 1.3 may not store its own.
        updated |= ancestor.updated() or (set() if UPDATES_NAME_DELTAS else written)
        for name in unseeded & ancestor.channels.keys():
            if name in updated or earlier.get(name) == versions[name]:
                found.add(name)
        if ancestor.metadata(values).get("source") == "loop":
            return missing & found
    # No run's checkpoint is left to name the channels.
    return missing & (found | updated)
