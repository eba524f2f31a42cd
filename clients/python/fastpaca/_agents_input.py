"""What a model of the OpenAI Agents SDK gets from the log.

The SDK decides on a model's input, with its limits, callbacks and the filters of handoffs. This module only takes away
from that: a user message that is sent again, and whatever the window has lost since the run began.
"""

from __future__ import annotations

import inspect
from collections import defaultdict
from collections.abc import Awaitable
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, TypeVar, cast

from agents import SessionSettings, TResponseInputItem
from agents.run import CallModelData, ModelInputData

from . import _agents_items as convert
from ._adapters import check_budget
from ._agents_items import fingerprint, identity, is_result
from ._links import inline_files
from ._types import Json

if TYPE_CHECKING:
    from .openai_agents import FastpacaSession

T = TypeVar("T")

# The metadata of a result that the model must read before its turn is finished. Other results may be a final output.
AWAITS_MODEL = {"openai_agents": {"awaits_model": True}}


async def resolved(value: T | Awaitable[T]) -> T:
    return cast(T, await value if inspect.isawaitable(value) else value)


class Input:
    """Wraps the two callbacks among `config`, the fields of a `RunConfig`."""

    def __init__(self, session: FastpacaSession, config: Json) -> None:
        self._session, self._chat = session, session._chat
        self.wrapped = {name: unwrapped(config, name) for name in self.callbacks()}
        self._combine, self._filter = self.wrapped["session_input_callback"], self.wrapped["call_model_input_filter"]
        self._limit = (session.session_settings or SessionSettings()).resolve(config.get("session_settings")).limit
        self._has_history = False
        # Whether the SDK has an input to save.
        self.is_new = False
        # What each event was when a window first had it, since later ones may replace its files.
        self._identities: dict[int, str] = {}

    def callbacks(self) -> Json:
        return {"session_input_callback": self.combine, "call_model_input_filter": self.filter}

    async def combine(self, history: list[Json], new: list[Json]) -> list[Json]:
        """The input of a run. The SDK stores those of its items that are not from `history`."""
        self._has_history, self._identities = True, {}
        stored = list(history)
        await self._session._store.run(inline_files(self._chat._http, new))
        if self._combine is not None:
            combined: list[Json] = await resolved(self._combine(history, new))
        else:
            combined = (history if self._limit is None else cut_cleanly(history, self._limit)) + new
        if not isinstance(combined, list):
            return combined  # The SDK explains the mistake.
        old = set(map(id, stored))
        added = [item for item in combined if id(item) not in old]
        kept = [item for item in combined if id(item) in old]
        end = max((at + 1 for at, item in enumerate(stored) if item.get("role") == "user"), default=0)
        asked = stored[max(0, end - len(added)) : end]
        is_repeated = added and asked == added and set(map(id, asked)) <= set(map(id, kept))
        if is_repeated and (end == len(stored) or await self._session._store.run(self._awaits_model(stored[-1]))):
            combined, added = kept, []
        self.is_new = bool(added)
        return combined

    async def _awaits_model(self, last: Json) -> bool:
        # An agent that is a tool inherits this callback, and may have another session.
        return any(
            AWAITS_MODEL.items() <= event["metadata"].items() and convert.to_item(event, {}) == last
            for event in await convert.newest(self._chat, 1)
        )

    async def filter(self, call: CallModelData[Any]) -> ModelInputData:
        """The input of one model call."""
        items = cast(list[Json], call.model_data.input)
        # Only a tool round makes the input grow. One that is not in the log is that of an agent that is a tool.
        if items and is_result(items[-1]) and fingerprint(items[-1]) in self._session._stored:
            call.model_data.input = cast(list[TResponseInputItem], await self._session._store.run(self._fit(items)))
        return call.model_data if self._filter is None else await resolved(self._filter(call))

    async def _fit(self, items: list[Json]) -> list[Json]:
        window = await self._chat.window()
        check_budget(self._chat, window.get("over_budget"))
        if not self._has_history:
            await self._recall(items)
        current: defaultdict[str, list[Json]] = defaultdict(list)
        summaries: list[Json] = []
        for event, item in await convert.window_items(self._chat, window):
            name = identity(item)
            if event and "to_seq" in event:
                summaries.append(item)
            elif event:
                name = self._identities.setdefault(event["seq"], name)
            current[name].append(item)

        kept: list[Json] = []
        for item in reversed(items):
            if fingerprint(item) not in self._session._stored:
                kept.append(item)  # A callback or a handoff has written it.
            elif versions := current[identity(item)]:
                version = versions.pop()
                is_changed = fingerprint(version) != fingerprint(item) and (is_result(item) or "role" in item)
                kept.append(version if is_changed else item)
        kept.reverse()
        if len(kept) == len(items):
            return kept
        start = next((at for at, item in enumerate(kept) if item.get("role") not in ("system", "developer")), 0)
        kept[start:start] = [summary for summary in summaries if summary not in kept]
        return convert.without_orphans(kept)

    async def _recall(self, items: list[Json]) -> None:
        """Finds out which items of a resumed run are from the log. Its state may be from another process."""
        events: list[Json] = []
        async with aclosing(self._chat.events(order="desc", include_taken_back=False)) as log:
            async for event in log:
                events.append(event)
                if len(events) > 2 * len(items):
                    break
        # A redacted message cannot be recognised, so it could be any of them. Summaries are not among the events.
        is_redacted = any(event.get("erased") for event in events)
        stored = await convert.to_items(self._chat, list(filter(convert.is_item, reversed(events))))
        stored += [item for item in items if is_redacted or item.get("role") == "system"]
        self._session._stored.update(map(fingerprint, stored))
        self._has_history = True


def unwrapped(config: Json, name: str) -> Any:
    """The application's own callback, also if `config` is from `FastpacaSession.run_config`."""
    owner = getattr(config.get(name), "__self__", None)
    return owner.wrapped[name] if isinstance(owner, Input) else config.get(name)


def cut_cleanly(history: list[Json], limit: int) -> list[Json]:
    """What the SDK does to a limited history, unless there is a callback."""
    for item in history if len(history) == limit else []:
        if item.get("type") == "reasoning" or item.get("role") in ("user", "developer", "system"):
            break
        if item.get("role") == "assistant" and str(item.get("id")).startswith("msg_"):
            # With its ID, OpenAI would miss the reasoning that was cut off.
            del item["id"]
    return convert.without_orphans(history)
