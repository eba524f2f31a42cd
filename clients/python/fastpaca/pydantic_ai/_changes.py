"""Finds what hooks have changed in messages that are stored already, and edits their events to match.

A message that is missing was trimmed, and stays. So does all before the last response that preceded the run, because
the hooks have seen that in earlier runs.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from pydantic_ai import messages as m

from .._adapters import Chat, guards
from .._adapters import events as shared
from .._adapters.tool_parts import has_results, parts_of, with_texts
from .._types import Json
from ._messages import (
    FRAMEWORK,
    converted,
    parsed,
    request_events,
    response_event,
    time_of,
)
from ._pieces import Key, Piece, form, is_cut, is_nearer, only, pieces, skips_mask, with_pieces
from ._turn import since
from ._window import LastWindow


class Checked(NamedTuple):
    """What replaces a stored message, after the hooks have got it whole. `stop` is how they have blocked it."""

    message: m.ModelMessage
    stop: guards.Stop | None = None


class Changes:
    def __init__(self, chat: Chat, run_id: str | None, window: LastWindow) -> None:
        self._chat = chat
        self._run_id = run_id
        self._window = window
        # For each piece, digests of the forms that no hook has made. A window may have shortened it, for example.
        self._known: dict[Key, set[str]] = {}
        self._stored: set[Key] = set()

    def note(self, messages: Sequence[m.ModelMessage], *, are_stored: bool = False) -> None:
        for key, piece in pieces(self._recent(messages)):
            self._known.setdefault(key, set()).add(form(piece))
            self._stored.update([key] * are_stored)

    async def store(self, *lists: Sequence[m.ModelMessage], whole: Mapping[str, Checked] | None = None) -> bool:
        """Returns whether it has edited an event. The last change of a piece counts, unless `whole` has its call."""
        found = [each for messages in lists for each in pieces(self._recent(messages)) if self._is_change(*each)]
        if not (found or whole):
            return False
        oldest = min((time for (time, _), _ in found if time), default=None)
        events = await since(self._chat, lambda x: guards.is_from_model(x) and not (oldest and time_of(x) > oldest))
        stored = in_call_order([(event, message) for event in events if (message := own_message(event))])
        logged = [message for _, message in stored]
        # The run's own messages have the whole form of what the window has shortened.
        self.note(logged)
        changed = {key: piece for key, piece in found if self._is_change(key, piece)}
        olds = [(key, old) for key, old in pieces(logged) if key in changed]
        new = {id(old): changed[key] for key, old in olds}
        shown = dict(pieces(self._window.as_read())) if olds else {}
        short = {id(old): shown[key] for key, old in olds if is_nearer(changed[key], shown.get(key, old), old)}
        # Models reuse call IDs.
        calls = {part.get("toolCallId"): x["seq"] for x in guards.unseen(events) for part in x["parts"]}
        checked = {calls.get(call): each for call, each in (whole or {}).items()}
        verdicts = [self._verdict(event, old, new, short, checked.get(event["seq"])) for event, old in stored]
        await guards.carry_out(self._chat, filter(None, verdicts))
        for key, piece in found:
            self._known[key].add(form(piece))
        return any(verdicts)

    async def withhold(self, blocked: Mapping[str, guards.Stop]) -> None:
        """Replaces the results of these calls of the last round by a notice. The calls stay answered."""
        verdicts = []
        turn = await guards.last_turn(self._chat) if blocked else []
        for event in guards.unseen(turn):
            if not (message := own_message(event)) and has_results(event):
                verdicts += withheld_foreign(turn[: turn.index(event)], event, blocked)
            if not (message and isinstance(result := message.parts[0], m.ToolReturnPart)):
                continue
            if (stop := blocked.get(result.tool_call_id)) and result.outcome != "interrupted":
                notice = m.ToolReturnPart(result.tool_name, guards.WITHHELD, result.tool_call_id)
                edit = edit_of(event, m.ModelRequest([notice], run_id=message.run_id))
                verdicts.append(guards.Verdict(event["seq"], edit, "ai-sdk", stop))
        await guards.carry_out(self._chat, verdicts)

    def _is_change(self, key: Key, piece: Piece) -> bool:
        # A window lacks the `content` of a shortened result, so only the run's own copies are found by position.
        is_misplaced = isinstance(key[1], int) and (piece.timestamp, "") in self._stored
        return key in self._stored and not is_misplaced and form(piece) not in self._known[key]

    def _verdict(
        self, event: Json, old: m.ModelMessage, new: dict[int, Piece], short: dict[int, Piece], whole: Checked | None
    ) -> guards.Verdict | None:
        """By the `id` of an old piece, `new` has its replacement, and `short` the shortened form it was made from."""
        masked = with_pieces(old, new)
        shown = next((short[id(each)] for each in (old, *old.parts) if id(each) in short), None)
        if isinstance(shown, m.ToolReturnPart):
            masked = only(masked, masked.parts[0])
        if whole and (whole.stop or not (shown and skips_mask(whole.message, shown, masked))):
            # If only a trial has cut it, the cause may be its size.
            is_whole = bool(whole.stop) or masked is not old or not is_cut(old, whole.message)
            return guards.Verdict(event["seq"], edit_of(event, whole.message), "ai-sdk", whole.stop, is_whole=is_whole)
        if masked is old:
            return None
        # Results and prompts are new to the hooks, even if an earlier run has stored them.
        is_own = old.run_id == self._run_id or isinstance(old, m.ModelRequest)
        return guards.Verdict(event["seq"], edit_of(event, masked), "ai-sdk", is_own=is_own, is_whole=not shown)

    def _recent(self, messages: Sequence[m.ModelMessage]) -> Sequence[m.ModelMessage]:
        for at in reversed(range(len(messages))):
            if isinstance(messages[at], m.ModelResponse) and messages[at].run_id != self._run_id:
                return messages[at:]
        return messages


def own_message(event: Json) -> m.ModelMessage | None:
    """`None` if another writer has appended or edited it, which takes precedence."""
    original = shared.original(FRAMEWORK, event)
    return parsed(original) if original else None


def withheld_foreign(before: list[Json], event: Json, blocked: Mapping[str, guards.Stop]) -> list[guards.Verdict]:
    """For results that the application has appended, which would stop every later run. The log keeps them."""
    # In a format without IDs, a result gets that of its call from the events before it.
    named = (message.parts[0] for message in converted([*before, event])[len(converted(before)) :])
    found = (part.tool_call_id for part in named if isinstance(part, m.ToolReturnPart))
    calls = [part["toolCallId"] or next(found, "") for part in parts_of(event) if part["type"] == "tool-result"]
    if not (stops := [blocked[call] for call in calls if call in blocked]):
        return []
    parts = with_texts(event["parts"], [guards.WITHHELD if call in blocked else None for call in calls])
    return [guards.Verdict(event["seq"], shared.with_parts(event, parts), stop=stops[0], is_own=False)]


def in_call_order(stored: list[tuple[Json, m.ModelMessage]]) -> list[tuple[Json, m.ModelMessage]]:
    """The log has the results of a round in the order in which they were ready."""
    places = []
    # For each call's ID: the position of its response, and its own position there.
    calls: dict[str, tuple[int, int]] = {}
    for at, (_, message) in enumerate(stored):
        if isinstance(message, m.ModelResponse):
            calls |= {call.tool_call_id: (at, number) for number, call in enumerate(message.tool_calls, 1)}
        first = message.parts[0] if message.parts else None
        places.append(calls.get(first.tool_call_id, (at, 0)) if isinstance(first, m.ToolReturnPart) else (at, 0))
    return [stored[at] for at in sorted(range(len(stored)), key=places.__getitem__)]


def edit_of(old: Json, message: m.ModelMessage) -> Json:
    """The event of a message that replaces `old`, with its ID and metadata."""
    if isinstance(message, m.ModelResponse):
        event = response_event(message)
    else:
        calls = [part.tool_call_id for part in message.parts if isinstance(part, m.ToolReturnPart)]
        content = [part for part in message.parts if isinstance(part, m.UserPromptPart) and calls]
        event = next(request_events(message, calls, content))
    kept = old["metadata"][FRAMEWORK] | event["metadata"][FRAMEWORK]
    return {"role": event["role"], "content": event["content"], "metadata": old["metadata"] | {FRAMEWORK: kept}}
