"""Finds what hooks have changed in messages that are stored already, and edits their events to match.

A message that is missing was trimmed, and stays. So does all before the last response that preceded the run, because
the hooks have seen that in earlier runs.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from pydantic_ai import messages as m

from ..._adapters import Chat, guards
from ..._types import Json
from .._messages import call_of, time_of
from .._turn import since
from .._window import LastWindow
from .edits import Logged, Replacement
from .pieces import Key, Piece, form, is_cut, is_nearer, only, pieces, skips_mask, with_pieces

Messages = Sequence[m.ModelMessage]


class HookOutput(NamedTuple):
    """What hooks have made of the run's `own` messages, whose changes count last, and in `lists` of a `window`."""

    own: Messages
    window: Sequence[Json] = ()
    lists: Sequence[Messages] = ()
    # By call: what a trial has made of the whole of each shortened result.
    whole: Mapping[str, Replacement] = {}
    # The calls whose results the log keeps in any case.
    doubted: Collection[str] = ()


class Changes:
    def __init__(self, chat: Chat, run_id: str | None, window: LastWindow) -> None:
        self._chat = chat
        self._run_id = run_id
        self._window = window
        # For each piece, digests of the forms that no hook has made. A window may have shortened it, for example.
        self._known: dict[Key, set[str]] = {}
        self._stored: set[Key] = set()
        # Whether the log has results that no request's hooks have accepted.
        self.has_new_results = False
        # The calls whose results the hooks have objected to.
        self.blocked: dict[str, guards.Stop] = {}

    def note(self, messages: Messages, *, are_stored: bool = False) -> None:
        for key, piece in pieces(self._recent(messages)):
            self._known.setdefault(key, set()).add(form(piece))
            if are_stored:
                self._stored.add(key)

    async def store(self, made: HookOutput) -> bool:
        """Returns whether it has edited an event."""
        in_window, in_run = self._changed(*made.lists), self._changed(made.own)
        if not ((found := in_window + in_run) or made.whole):
            return False
        oldest = min((time for (time, _), _ in found if time), default=None)
        events = await since(self._chat, lambda x: guards.is_from_model(x) and not (oldest and time_of(x) > oldest))
        log = Logged(events)
        # The run's own messages have the whole form of what the window has shortened.
        self.note(log.messages)
        # Another writer's edit takes precedence over them, and over what the hooks have made of an older window.
        foreign = log.foreign_keys()
        changes = [*in_window, *((key, piece) for key, piece in in_run if key not in foreign)]
        new = self._replacements(log, {key: piece for key, piece in changes if self._is_change(key, piece)}, made)
        stale = log.foreign_seqs - {event["seq"] for event in made.window}
        verdicts = [verdict for verdict in log.verdicts(new, self._run_id) if verdict.seq not in stale]
        await guards.carry_out(self._chat, verdicts)
        for key, piece in found:
            self._known[key].add(form(piece))
        return bool(verdicts)

    def _replacements(self, log: Logged, changed: dict[Key, Piece], made: HookOutput) -> dict[int, Replacement]:
        """By the `id` of the old messages."""
        olds = [(key, old) for key, old in pieces(log.messages) if key in changed]
        new = {id(old): changed[key] for key, old in olds}
        shown = dict(pieces(self._window.as_read())) if olds else {}
        short = {id(old): shown[key] for key, old in olds if is_nearer(changed[key], shown.get(key, old), old)}
        whole = {id(log.results.get(call)): each for call, each in made.whole.items()}
        return {
            id(old): each._replace(is_certain=False) if call_of(old) in made.doubted else each
            for old in log.messages
            if (each := replacement(old, new, short, whole.get(id(old))))
        }

    async def withhold(self) -> None:
        """Replaces the `blocked` results of the last round by a notice. The calls stay answered."""
        if not self.blocked:
            return
        log = Logged(turn := await guards.last_turn(self._chat))
        # Without a trial, a block names its text only if the hooks have met nothing else, and all of that.
        is_certain = self._chat.has_trials or not (guards.unseen(turn)[1:] or self._window.shortened_calls())
        notices = {}
        for call, old in log.results.items():
            result = old.parts[0]
            if call in self.blocked and isinstance(result, m.ToolReturnPart) and result.outcome != "interrupted":
                notice = m.ModelRequest([m.ToolReturnPart(result.tool_name, guards.WITHHELD, call)], run_id=old.run_id)
                notices[id(old)] = Replacement(notice, self.blocked[call], is_certain)
        await guards.carry_out(self._chat, log.verdicts(notices, self._run_id))

    def _changed(self, *lists: Messages) -> list[tuple[Key, Piece]]:
        return [each for messages in lists for each in pieces(self._recent(messages)) if self._is_change(*each)]

    def _is_change(self, key: Key, piece: Piece) -> bool:
        # A window lacks the `content` of a shortened result, so only the run's own copies are found by position.
        is_misplaced = isinstance(key[1], int) and (piece.timestamp, "") in self._stored
        return key in self._stored and not is_misplaced and form(piece) not in self._known[key]

    def _recent(self, messages: Messages) -> Messages:
        for at in reversed(range(len(messages))):
            if isinstance(messages[at], m.ModelResponse) and messages[at].run_id != self._run_id:
                return messages[at:]
        return messages


def replacement(
    old: m.ModelMessage, new: dict[int, Piece], short: dict[int, Piece], whole: Replacement | None
) -> Replacement | None:
    """By the `id` of an old piece, `new` has what it has become, and `short` the shortened form it was made from."""
    masked = with_pieces(old, new)
    shown = next((short[id(each)] for each in (old, *old.parts) if id(each) in short), None)
    if isinstance(shown, m.ToolReturnPart):
        masked = only(masked, masked.parts[0])
    if whole and (whole.stop or not (shown and skips_mask(whole.message, shown, masked))):
        # If only a trial has cut it, the cause may be its size.
        return whole._replace(is_certain=bool(whole.stop) or masked is not old or not is_cut(old, whole.message))
    return None if masked is old else Replacement(masked, is_certain=not shown)
