"""Builds the input that a model of the OpenAI Agents SDK receives from the log.

The SDK chooses a model's input by applying its limits, callbacks and handoff filters. This module removes
two things from that input: a user message that a retried run sends again, and the items that have left the
window since the run began.

With `context_tokens`, the window depends on the call, so the history that the SDK read before the run is only an
approximation. If nothing has filtered that history, the window replaces it.
"""

from __future__ import annotations

import functools
import itertools
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from dataclasses import replace
from typing import Any, TypeVar, cast

from agents import SessionSettings
from agents.run import CallModelData, ModelInputData

from .._adapters import Run
from .._adapters.events import is_marker, is_rewritten, is_shortened
from .._adapters.roles import Layout
from .._adapters.times import with_timed_input
from .._data.cache import clone
from .._http import Probe
from .._model_call.receipts import Receipt, changed, receipt_of
from .._model_call.recovery import Recovery
from .._recall.excerpts import in_json
from .._runtime import Work, resolved
from .._types import Json, ModelCall
from . import _items as convert
from ._call import describe
from ._framework import replayed
from ._items import call_id, fingerprint, identity, is_result, is_user
from ._log import SessionLog, View
from ._roles import laid_out, leading_summaries, with_summaries
from ._times import with_times

T = TypeVar("T")

# The metadata that marks a tool result as still needing a model call. An unmarked result may be a run's final output.
AWAITS_MODEL = {"openai_agents": {"awaits_model": True}}


class Input:
    """Fits each model call to the window, by wrapping `session_input_callback` and `call_model_input_filter`.

    `config` contains the fields of a `RunConfig`. `save` stores the run's input before the SDK would store it.
    """

    def __init__(
        self,
        log: SessionLog,
        settings: SessionSettings | None,
        config: Json,
        save: Callable[[list[Json]], Awaitable[None]] | None = None,
    ) -> None:
        self.log = log
        self._chat = log.chat
        self.config = config
        self._save = save
        self.wrapped = {name: unwrapped(config, name) for name in self.callbacks()}
        self.callback = self.wrapped["session_input_callback"]
        self._filter = self.wrapped["call_model_input_filter"]
        self.limit = (settings or SessionSettings()).resolve(config.get("session_settings")).limit
        self._has_history = False
        # Whether the run has new input items, which the SDK will save to the session.
        self.is_new = False
        # `view` is the history that the run has read from the session, and `_new` is the run's new input.
        self.view = View([])
        self._new = list[Json]()
        log.has_filter = True
        # Whether an agent has just started, and has not called its model yet. Agents that run as tools do not count.
        self.agent_starts = False
        # The last model call whose input was fitted to a window: the SDK's data, and the call's description for the
        # server. `_window` is that window, and `_shown` contains its items.
        self._fitted: tuple[CallModelData[Any], ModelCall] | None = None
        self._window: Json = {}
        self._shown: list[Json] = []
        # The next model call's input, as pairs of an event and an item. `with_times` reads each item's timestamp from
        # its event.
        self._sources: convert.Found = []
        # Whether the SDK's retry policy calls `retry` when the provider rejects a request.
        self.can_retry = False
        # `own_marks` are the adapter's cache breakpoints. `marks` is the list inside the run's settings, which is
        # changed in place to turn those breakpoints on or off for the next attempt.
        self.own_marks: list[Json] = []
        self.marks: list[Json] = []
        # The state of the retries, once the current model call has failed.
        self._recovery: Recovery | None = None
        # The current model call's input before and after `_outgoing` adds times and excerpts and arranges the roles.
        # `_instructions` contains that call's instructions.
        self._unarranged: list[Json] = []
        self._arranged: list[Json] = []
        self._instructions: str | None = None
        self._unavailable: set[str] = set()
        # The summaries that were added to `_instructions`. A retry sends them too, even if its window omits them.
        self._summaries: list[Json] = []
        # `run` holds the conversation's lock. `probed` records whether the run's reply was still open when `filter`
        # last read a window, which saves a separate request to check for a stop.
        self.run = Run(self._chat)
        self.probed: Probe | None = None

    def callbacks(self) -> Json:
        return {"session_input_callback": self.combine, "call_model_input_filter": self.filter}

    async def _call(self, work: Work[T]) -> T:
        with self.run.fenced():
            return await self.log.store.run(work)

    async def combine(self, history: list[Json], new: list[Json]) -> list[Json]:
        """Joins the history and the new items, as the SDK's `session_input_callback`.

        The SDK stores each returned item that is not from `history`.
        """
        # Use the session's last read only once. An agent that runs as a tool inherits this callback, but its history
        # comes from another session.
        view, self.log.view = self.log.view, None
        is_own = not (self._save and self._has_history)
        self._has_history = True
        stored = list(history)
        await self._call(self._chat.inline_files(new))
        if self.callback is not None:
            combined = await resolved(self.callback(history, new))
        else:
            combined = (history if self.limit is None else cut_cleanly(history, self.limit)) + new
        if not isinstance(combined, list):
            return cast(list[Json], combined)  # Pass the invalid value on, so that the SDK raises its error.
        old = set(map(id, stored))
        added = [item for item in combined if id(item) not in old]
        if await self._call(self._is_retry(view or View([]), stored, combined, added)):
            combined = [item for item in combined if id(item) in old]
            added = []
        self.is_new = bool(added)
        if view is not None and is_own:
            self.begin(view, added)
        return combined

    def is_plain(self, new: list[Json]) -> bool:
        """Whether `combine` can be skipped after a finished turn, because it would only append `new` to the history."""
        is_from_user = all(isinstance(item, dict) and is_user(item) for item in new)
        return self.callback is None and self.limit is None and is_from_user and "/files/" not in str(new)

    def begin(self, view: View, new: list[Json]) -> None:
        """Records a run's history and input. If the input `is_plain`, the run calls this instead of `combine`."""
        self._chat.check_budget(None if new else view.over_budget)
        self.log.view = None
        self.view = view
        self._new = new
        self._note_sources(view.found, new)
        self.is_new = bool(new)
        self._unavailable.clear()
        self._has_history = self.agent_starts = True

    def _note_sources(self, stored: convert.Found, unsaved: list[Json]) -> None:
        self._sources = [*stored, *zip(with_timed_input(unsaved, self._chat.zone), unsaved, strict=True)]

    async def _is_retry(self, view: View, stored: list[Json], combined: list[Json], added: list[Json]) -> bool:
        """Whether the new items repeat an unfinished turn's user messages, which the model would then receive twice."""
        end = max((at for at, item in enumerate(stored, 1) if is_user(item) and item not in view.markers), default=0)
        asked = stored[max(0, end - len(added)) : end]
        seqs = {name: seq for seq, name in view.identities.items()}
        said = [await self._whole(seqs.get(identity(item)), item) for item in asked]
        is_repeated = bool(added) and said == added and set(map(id, asked)) <= set(map(id, combined))
        return is_repeated and (end == len(stored) or await self._awaits_model(stored[-1]))

    async def _awaits_model(self, last: Json) -> bool:
        # Check that `last` is from this conversation. An agent that runs as a tool inherits the input callback, and may
        # use another session.
        return any(
            AWAITS_MODEL.items() <= event["metadata"].items() and convert.to_item(event, {}) == last
            for event in await convert.newest(self._chat, 1)
        )

    async def filter(self, call: CallModelData[Any]) -> ModelInputData:
        """Fits the input of one model call to the window, as the SDK's `call_model_input_filter`."""
        items = cast(list[Json], call.model_data.input)
        # Read a new window after a tool result, since only tool rounds make the input grow. Ignore a result that is not
        # in the log: it belongs to an agent that runs as a tool.
        is_due = bool(items) and is_result(items[-1]) and fingerprint(items[-1]) in self.log.stored
        described: ModelCall = {}
        self.probed = None
        # With any of these options, read a window before an agent's first model call too. A run with `others` needs the
        # window's receipt, with which the server drops reasoning that depends on an excerpt from a chat that was later
        # erased.
        needs_window = self.log.store.context_tokens or self._chat.has_others or self._chat.zone
        if needs_window and (is_due or self.agent_starts):
            described = await describe(call, self.config)
            is_due = True
            self.agent_starts = False
            # Save the input now, so that the window includes it. A streamed run would save it only after this filter.
            if self._save is not None and self._unsaved():
                await self._save(self._new)
        self._fitted = (call, described) if is_due else None
        self._window = {}
        self._recovery = self._chat.announced_seq = None
        filtered = await self._filtered(call, described if is_due else None)
        if not isinstance(filtered, ModelInputData):
            return filtered  # Pass the invalid value on, so that the SDK raises its error.
        items = cast(list[Json], filtered.input)
        self._summaries = leading_summaries(items, self._layout())
        self._instructions = with_summaries(filtered.instructions, items, self._layout())
        return replace(filtered, input=cast(Any, await self._outgoing(items)), instructions=self._instructions)

    def _layout(self) -> Layout:
        return Layout.of(self._window) if self._window else self.view.layout

    async def _outgoing(self, items: list[Json]) -> list[Json]:
        """Adds the times of messages, expands the references to other chats, and arranges the roles."""
        expansion = self._chat.expansion(in_json, self._window.get("messages", []), self._unavailable)
        if await self._call(expansion.needs_new_window(items)):
            items = await self._read_again(items)
        layout = self._layout()
        self._unarranged = items
        # Add no `[Sent ...]` timestamps for an agent that runs as a tool, because its input is not from the user. Such
        # an agent inherits this filter, but `_fitted` is `None` for its calls.
        if self._fitted or not self._chat.zone:
            items = with_times(items, self._sources)
        items = await self._call(expansion.of(items))
        self._arranged = laid_out(items, self._instructions, layout) if layout.rule or layout.needs_opening else items
        if self._chat.has_others and self._fitted:
            self.log.receipt = self.receipt(self._arranged)
        return list(self._arranged)

    async def _read_again(self, items: list[Json]) -> list[Json]:
        """Fits the input to a new window after a chat that the input quotes was erased.

        The new window may omit reasoning that depends on the erased chat.
        """
        if self._fitted is None or not self._has_receipt():
            return items
        window = await self._call(self._chat.read_again(self._window["version"]))
        if window and window["messages"] != self._window["messages"]:
            return cast(list[Json], (await self._filtered(*self._fitted, window)).input)
        self._window = window or self._window
        return items

    def _has_receipt(self) -> bool:
        return "reserved_tokens" in self._window or (self._chat.has_others and "receipt" in self._window)

    def receipt(self, sent: list[Json]) -> Receipt:
        """Returns the window's receipt, to store with the response. Marks it as changed if `sent` is not the window."""
        if not self._has_receipt():
            return {}
        sent = self._unarranged if sent == self._arranged else sent
        is_window = sent == self._shown or list(map(fingerprint, sent)) == list(map(fingerprint, self._shown))
        is_window &= all(summary in sent for summary in self._summaries)
        return receipt_of(self._window) if is_window else changed(receipt_of(self._window))

    async def retry(self, error: Exception, sent: list[Json]) -> list[Json] | None:
        """Returns a shorter or simpler input with which to retry a rejected model call, or `None` if none can help."""
        if self._fitted is None:
            return None
        call, described = self._fitted
        recovery = self._recovery = self._recovery or self._chat.recovery()
        # If a filter has changed the input, skip the fallback step that turns tool results into text. A filter that
        # masks tool results would no longer find them.
        skips = [] if self.receipt(sent) == receipt_of(self._window) else ["text"]
        if not self.own_marks:
            skips.append("uncached")
        retrying = self._chat.retry(recovery, error, self._window.get("receipt"), described, skips=skips)
        if (window := await self._call(retrying)) is None:
            return None
        return await self._outgoing(cast(list[Json], (await self._filtered(call, described, window)).input))

    def first_error(self, last: Exception) -> Exception:
        return self._recovery.error if self._recovery else last

    async def succeeded(self) -> None:
        if self._recovery is not None:
            await self._call(self._recovery.succeeded())

    async def _filtered(
        self, call: CallModelData[Any], described: ModelCall | None, window: Json | None = None
    ) -> ModelInputData:
        if described is not None:
            items = cast(list[Json], call.model_data.input)
            with self.run.probing() as probed:
                fitted = await self._call(self._fit(items, described, window))
            # Keep the reply's status from the window read only if the application has no input filter. The user may
            # stop the reply while such a filter runs, so the run must then check the status again.
            self.probed = None if self._filter else probed
            call = replace(call, model_data=replace(call.model_data, input=cast(Any, fitted)))
        return call.model_data if self._filter is None else await resolved(self._filter(call))

    def _unsaved(self) -> list[Json]:
        return self._new if len(self.log.saved) == self.view.saved_count else []

    async def _fit(self, items: list[Json], call: ModelCall, window: Json | None) -> list[Json]:
        unsaved = self._unsaved() if call else []
        if unsaved and not self.view.fingerprints:
            return items  # Read no window, because the conversation may not exist yet.
        window = window or await self._read(call)
        # Ignore the window's `over_budget` until the input is saved, because that field still refers to the previous
        # run.
        self._chat.check_budget(None if unsaved else window.get("over_budget"))
        shown = await convert.window_items(self._chat, window)
        self._note_sources(shown, unsaved)
        self._window = window
        self.marks[:] = [] if window.get("uncached") else self.own_marks
        self._shown = [item for _, item in shown]
        if items == self._shown:
            return items
        self._shown = self._replayed(self._shown)
        new = list(map(fingerprint, unsaved))
        if call and self.callback is None and self.limit is None and self._is_unfiltered(items, new):
            fitted = self._shown + unsaved
        else:
            if not self._has_history:
                await self._recall(items)
            fitted = await self._still_shown(items, shown, new)
        await self._check_turn(items, fitted)
        return clone(fitted)

    async def _read(self, call: ModelCall) -> Json:
        if not call:
            return await self._chat.read_changes({}, {})
        return await self._chat.read_window(call, retry=None if self.can_retry else {})

    def _is_unfiltered(self, items: list[Json], unsaved: list[str]) -> bool:
        """Whether the SDK's input contains exactly the history and the run's own items, so no filter has changed it."""
        history = self.view.items
        known = self.log.saved[self.view.saved_count :] + unsaved
        if (start := items[: len(history)]) == history or start == self._replayed(history):
            return Counter(map(fingerprint, items[len(history) :])) == Counter(known)
        return Counter(map(fingerprint, items)) == Counter(self.view.fingerprints + known)

    async def _check_turn(self, items: list[Json], fitted: list[Json]) -> None:
        """Raises if the newest user message or tool results are neither in `fitted` nor in the log.

        Older items were checked at earlier model calls.
        """
        asked = (item for item in reversed(items) if is_user(item) and item not in self.view.markers)
        for item in [*itertools.islice(asked, 1), *itertools.takewhile(is_result, reversed(items))]:
            name = identity(item)
            if not any(identity(other) == name for other in reversed(fitted)):
                what = f"the result of the call {call_id(item)!r}" if is_result(item) else "the newest user message"
                await self._chat.check_shown([], what, functools.partial(has_identity, name))

    def _replayed(self, items: list[Json]) -> list[Json]:
        return replayed(items, self.config.get("reasoning_item_id_policy"))

    async def _still_shown(self, items: list[Json], shown: convert.Found, unsaved: list[str]) -> list[Json]:
        """Applies the window, `shown`, to an input that a limit, a callback or a handoff may have filtered.

        Each stored item is replaced with the window's version, or dropped if the window omits it. The window's
        summaries replace the dropped items. Items that are not from the log are kept.
        """
        current: defaultdict[str, convert.Found] = defaultdict(list)
        for event, item in shown:
            name = await self._identity(event, item) if event and "to_seq" not in event else identity(item)
            current[name].append((event, item))
        kept: list[Json] = []
        for item in reversed(items):
            if fingerprint(item) in unsaved:
                unsaved.remove(fingerprint(item))
                kept.append(item)
            elif fingerprint(item) not in self.log.stored:
                kept.append(item)  # Keep an item that a callback or a handoff has added.
            elif versions := current[identity(item)]:
                event, version = versions.pop()
                is_changed = (event and is_rewritten(event)) or has_changed(item, version)
                kept += self._replayed([version]) if is_changed else [item]
        kept.reverse()
        return kept if len(kept) == len(items) else convert.without_orphans(with_gaps(kept, shown))

    async def _identity(self, event: Json, item: Json) -> str:
        seq = event["seq"]
        if seq not in self.view.identities:
            # This item was saved during the run, so the SDK holds its unshortened form. Identify it by that form.
            whole = self._logged(seq, item) if is_rewritten(event) else self._whole(seq, item)
            self.view.identities[seq] = identity(await whole)
        return self.view.identities[seq]

    async def _whole(self, seq: int | None, item: Json) -> Json:
        """Reads the full message from the log if a window has shortened `item`. Otherwise returns `item`.

        Tool calls and results are returned unchanged, because their call ID already identifies them.
        """
        if seq is None or call_id(item) or not is_shortened(item):
            return item
        return await self._logged(seq, item)

    async def _logged(self, seq: int, item: Json) -> Json:
        events = [event async for event in self._chat.events(seq, seq)]
        return convert.to_item(events[0], {}) if events else item

    async def _recall(self, items: list[Json]) -> None:
        """Records which items of a resumed run are in the log, since another process may have stored them.

        Searches only the newest events: about twice as many as there are `items`.
        """
        events: list[Json] = []
        async with aclosing(self._chat.events(order="desc", include_taken_back=False)) as log:
            async for event in log:
                events.append(event)
                if len(events) > 2 * len(items):
                    break
        # If any event is redacted, treat every item as stored, since any item could be the redacted one. Treat system
        # items as stored too: they may be summaries, which are not among the log's events.
        is_redacted = any(event.get("erased") for event in events)
        stored = await convert.to_items(self._chat, list(filter(convert.is_item, reversed(events))))
        stored += [item for item in items if is_redacted or item.get("role") == "system"]
        stored += [item for item in items if call_id(item) and is_shortened(item)]
        self.log.stored.update(map(fingerprint, stored))
        self._has_history = True


def has_changed(item: Json, version: Json) -> bool:
    """Whether a window's `version` of the item is shortened or edited, or has lost its ID."""
    may_change = is_result(item) or "role" in item or any(map(is_shortened, (item, version)))
    return ("id" in item and "id" not in version) or (may_change and fingerprint(version) != fingerprint(item))


def with_gaps(items: list[Json], shown: convert.Found) -> list[Json]:
    """Inserts the window's summaries and omission markers into `items`, in place of the items that were dropped."""
    start = next((at for at, item in enumerate(items) if item.get("role") not in ("system", "developer")), 0)
    summaries = [item for event, item in shown if event and "to_seq" in event and not is_marker(event)]
    items = [*items[:start], *(summary for summary in summaries if summary not in items), *items[start:]]
    for (event, marker), (_, following) in itertools.pairwise(shown):
        names = list(map(identity, items)) if event and is_marker(event) and marker not in items else []
        if identity(following) in names:
            items.insert(names.index(identity(following)), marker)
    return items


def has_identity(name: str, event: Json) -> bool:
    return identity(convert.to_item(event, {})) == name


def unwrapped(config: Json, name: str) -> Any:
    """Returns the application's own callback `name`, even if `FastpacaSession.run_config` has already wrapped it."""
    owner = getattr(config.get(name), "__self__", None)
    return owner.wrapped[name] if isinstance(owner, Input) else config.get(name)


def cut_cleanly(history: list[Json], limit: int) -> list[Json]:
    """Repairs a history that `limit` has truncated, as the SDK does when there is no input callback."""
    if len(history) != limit:
        return convert.without_orphans(history)
    for item in history:
        if item.get("type") == "reasoning" or item.get("role") in ("user", "developer", "system"):
            break
        if item.get("role") == "assistant" and str(item.get("id")).startswith("msg_"):
            # Remove the message's ID, or OpenAI would demand the reasoning item that the limit has cut off.
            del item["id"]
    return convert.without_orphans(history)
