"""Turns the replacements of stored messages into edits of their events."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from pydantic_ai import messages as m

from ..._adapters import events as shared
from ..._adapters import guards
from ..._adapters.tool_parts import parts_of, with_texts
from ..._types import Json
from .._messages import FRAMEWORK, call_of, edit_of, in_call_order, to_message
from .pieces import Key, pieces, words_of


class Replacement(NamedTuple):
    """A stored message with the hooks' changes.

    `stop` is set if the hooks have blocked the message. `is_certain` is false if the change may also remove harmless
    text, in which case the original is not redacted.
    """

    message: m.ModelMessage
    stop: guards.Stop | None = None
    is_certain: bool = True


class Logged:
    """The end of a transcript, from a response on, as events and as Pydantic AI's messages."""

    def __init__(self, events: list[Json]) -> None:
        self._events = events
        # The seqs of the events that another writer has appended or edited.
        self.foreign_seqs = {event["seq"] for event in events if not shared.is_whole(FRAMEWORK, event)}
        converted = shared.with_sources(shared.with_whole_responses(events), to_message)
        steps = [(event, message) for event, message in converted if message]
        self.messages = in_call_order([message for _, message in steps])
        self._by_seq: dict[int, list[m.ModelMessage]] = defaultdict(list)
        # The tool results that no model has seen, by call ID. One event of the AI SDK may contain several, after its
        # calls.
        self.results: dict[str, m.ModelMessage] = {}
        for event, message in steps:
            self._by_seq[event["seq"]].append(message)
            if isinstance(message, m.ModelResponse) and guards.is_from_model(event):
                self.results.clear()
            elif (call := call_of(message)) and not event.get("erased"):
                self.results[call] = message

    def foreign_keys(self) -> set[Key]:
        parts = {id(part) for seq in self.foreign_seqs for message in self._by_seq[seq] for part in message.parts}
        return {key for key, piece in pieces(self.messages) if id(piece) in parts}

    def verdicts(self, new: Mapping[int, Replacement], run_id: str | None) -> Iterator[guards.Verdict]:
        """Yields an edit for each event whose message is replaced.

        `new` is keyed by the `id()` of the stored messages.
        """
        for event in self._events:
            olds = self._by_seq[event["seq"]]
            if event["seq"] in self.foreign_seqs:
                yield from self._of_foreign(event, olds, new)
            elif olds and (found := new.get(id(old := olds[0]))):
                # Decide whether this run may redact the original. It may redact its own messages, and also a request
                # that an earlier run has stored, because the hooks check that request's results and prompts only now.
                is_own = old.run_id == run_id or isinstance(old, m.ModelRequest)
                edit = edit_of(event, found.message)
                yield guards.Verdict(event, edit, "ai-sdk", found.stop, is_own, found.is_certain)

    def _of_foreign(
        self, event: Json, olds: list[m.ModelMessage], new: Mapping[int, Replacement]
    ) -> Iterator[guards.Verdict]:
        """Yields the edit of another writer's event.

        The edit changes only the tool results that no model has seen, and the original is never redacted.
        """
        results = [old for old in olds if call_of(old)]
        found = [new.get(id(old)) if self.results.get(call_of(old) or "") is old else None for old in results]
        if not any(found):
            return
        # Match the event's results with their messages, in order. Skip a result whose call is missing, since it has no
        # message. `None` stands for a result in a format without call IDs.
        calls = [part["toolCallId"] for part in parts_of(event) if part["type"] == "tool-result"]
        known = {None, *map(call_of, results)}
        changes = iter(found)
        texts = [words_of(*x.message.parts) if call in known and (x := next(changes, None)) else None for call in calls]
        stop = next((each.stop for each in found if each and each.stop), None)
        parts = with_texts(event["parts"], texts, is_mask=not stop)
        yield guards.Verdict(event, shared.with_parts(event, parts), stop=stop, is_own=False)
