"""Reads and writes the items of one session, and remembers what its runs have seen of them."""

from __future__ import annotations

import contextvars
import sys
from contextlib import nullcontext
from dataclasses import dataclass, field

from .._adapters import Run, Store
from .._adapters import events as shared
from .._adapters.roles import Layout
from .._data.messages import is_models, is_note, with_metadata
from .._http import Refused, log
from .._model_call.receipts import Receipt, with_receipt
from .._types import Json
from . import _items as convert

# Tells `FastpacaSession.add_items`, which a subclass may override, for which run it saves.
saving: contextvars.ContextVar[Run | None] = contextvars.ContextVar("fastpaca_agents_run", default=None)
# Whether it saves a response that may end the run.
is_final: contextvars.ContextVar[bool] = contextvars.ContextVar("fastpaca_agents_final", default=False)


@dataclass
class View:
    """One read of a session."""

    items: list[Json] = field(default_factory=list)
    fingerprints: list[str] = field(default_factory=list)
    # How many items the session had saved by then.
    saved_count: int = 0
    # What each event was when a window first had it, since later ones may shorten it or replace its files.
    identities: dict[int, str] = field(default_factory=dict)
    # The items that look like user messages, but only show where messages are missing.
    markers: list[Json] = field(default_factory=list)
    layout: Layout = field(default_factory=Layout)
    # Whether the SDK has read it, for a run.
    is_for_run: bool = False


class SessionLog:
    def __init__(self, store: Store, id: str) -> None:
        self.store = store
        self.chat = store.conversation(id)
        # The fingerprints of what was read or saved, as opposed to what a filter has written.
        self.stored: set[str] = set()
        # For `Input`: the fingerprints of what was saved, in order, and the last read, until a run begins with it.
        self.saved: list[str] = []
        self.view: View | None = None
        self.has_filter = False
        # With `others`: that of the model call in progress, for a plain `Runner`, which has no hook to store it.
        self.receipt: Receipt = {}
        # The newest event that was read or saved.
        self._last_seq: int | None = None

    async def add(self, items: list[Json]) -> None:
        if any(map(is_models, items)):
            receipt = {} if saving.get() else self.receipt
            items = [with_receipt(item, receipt, None) if is_models(item) else item for item in items]
            self.receipt = {}
        # A format would deduplicate by ID, but some model providers give all their items the same one.
        run = saving.get() or Run(self.chat, format=None)
        waiting = run.last_events
        is_last = bool(items) and items[-1].get("role") == "assistant" and items[-1].get("type") == "message"
        is_last = is_last and not any(convert.call_id(item) or item.get("role") == "user" for item in items)
        if is_last:
            # A response without this key was imported.
            items = [*items[:-1], with_metadata(items[-1], **{convert.FRAMEWORK: {"ends_turn": True}})]
        if is_last and run.end_with(waiting + items):
            return
        if is_last and is_final.get() and (version := await run.unlock_with(items)):
            self.chat.finished_at = version
        elif waiting or items:
            with run.saving_results() if any(map(convert.is_result, items)) else nullcontext():
                appended = await run.append(waiting + list(map(convert.to_event, items))) or {}
            known = self._last_seq
            self._last_seq = appended.get("last_seq")
            before = (self._last_seq or 0) - len(items)
            if run.reply is None and known is not None and before > known and any(map(is_models, items)):
                await self._warn_if_overtaken(known + 1, before)

    async def _warn_if_overtaken(self, from_seq: int, to_seq: int) -> None:
        """An error would lose the record of tools that have run, since a plain `Runner` saves them only afterwards."""
        async for event in self.chat.events(from_seq, to_seq, include_taken_back=False):
            if event["role"] == "user" and not is_note(event):
                log.warning(
                    "A response follows event %d of %r, which it has not seen. Queueing needs the session's `run`.",
                    event["seq"],
                    self.chat.id,
                )

    async def flush(self) -> None:
        """Appends the messages that wait for the end of the reply, because they were not its last after all."""
        await self.add([])

    async def read(self, limit: int | None, view: View) -> list[Json]:
        await self.flush()
        self._last_seq = None
        if limit is not None and limit >= 0:
            return (await convert.to_items(self.chat, await convert.newest(self.chat, limit)))[-limit:]
        finished_at = self.chat.finished_at
        # `over_budget` is no error here: it is about the previous run, and this one brings a new user message.
        try:
            if self.has_filter and self.store.context_tokens:
                # Only the filter knows the call, and so the room to plan a summary for. The last one is close.
                window = await self.chat.guess_window()
            else:
                window = await self.chat.read_changes({}, {})
        except Refused as rejection:
            if rejection.code != "not_found":
                raise
            return []
        self._last_seq = max((event.get("to_seq") or event["seq"] for event in window["messages"]), default=0)
        # The server cannot tell which encrypted items belong together, so they are in no window.
        is_current = window["messages"] and window["messages"][-1]["seq"] == window["version"]
        is_current = is_current or finished_at == window["version"]
        if not is_current and any(map(convert.is_opaque, await convert.newest(self.chat, 1))):
            return await self.read(sys.maxsize, view)
        found = await convert.window_items(self.chat, window)
        view.layout = Layout.of(window)
        view.fingerprints = convert.fingerprints(found)
        named = zip(found, view.fingerprints, strict=True)
        view.identities = {e["seq"]: convert.identity(item, n) for (e, item), n in named if e and "to_seq" not in e}
        view.markers = [item for event, item in found if event and shared.is_marker(event)]
        return [item for _, item in found]

    async def pop(self) -> Json | None:
        for event in await convert.newest(self.chat, 1):
            items = await convert.to_items(self.chat, [event])
            # Notes and redacted messages that follow the item are rewound with it.
            while (events := (await self.chat.rewind(-1))["events"]) and not convert.is_item(events[0]):
                pass
            if events:
                return items[-1] if items and events[0]["seq"] == event["seq"] else convert.to_item(events[0], {})
        return None

    async def clear(self) -> None:
        try:
            await self.chat.erase()
        except Refused as rejection:
            if rejection.code != "not_found":
                raise
        await self.chat.create()
