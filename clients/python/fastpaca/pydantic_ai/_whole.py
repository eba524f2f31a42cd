"""Tries the new results that a window has shortened, of which the real hooks get only the beginning and the end.

A summary or a larger window would show a model the rest. So the transcript must have what the hooks make of all of it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from pydantic_ai import messages as m

from .._adapters import trials
from .._adapters.guards import Stop
from .._http import log
from .._types import Json
from ._changes import Checked, pieces, with_pieces, words_of
from ._messages import converted
from ._repeats import unwrap_repeats
from ._screen import LastRound, Trial


async def try_whole(
    trial: Trial, round: LastRound, turn: list[Json], passed: Mapping[str, m.ToolReturnPart], *, are_new: bool
) -> dict[str, Checked]:
    """By call: what replaces each result that the hooks mask or block, after they have `passed` its shortened form.

    Unless the results `are_new`, the hooks of a failed run may have changed them already.
    """
    stored = {part.tool_call_id: x for x in converted(turn) for part in x.parts if isinstance(part, m.ToolReturnPart)}
    whole = {call: stored[call] for call in passed if call in stored}

    def given(replaced: set[str]) -> list[m.ModelMessage]:
        results = {call: stand_in(passed[call], x) if call in replaced else x for call, x in whole.items()}
        return round.with_results(results).messages()

    async def ask(replaced: set[str]) -> list[m.ModelMessage] | Stop:
        # A hook may expect a prompt at a run's first step.
        return await trial.of_request(given(replaced), trial.ctx.run_step + (not are_new))

    blocked: dict[str, Stop] = {}
    if isinstance(left := await ask(set()), Stop):
        blocked = await trials.blocked_results(list(whole), ask, None)
        left = await ask(set(blocked)) if len(blocked) < len(whole) else []
    if isinstance(left, Stop):
        message = "The hooks have raised %s at a long result in %r, so they have checked only its beginning and end."
        log.warning(message, type(left.error).__name__, trial.ctx.conversation_id)
        left = []
    if not are_new:
        unwrap_repeats(left, given(set()))
    changed = dict(pieces(left))
    new = {id(old): changed[key] for key, old in pieces(given(set(blocked))) if key in changed}
    checked = {}
    for call, message in whole.items():
        if call in blocked:
            checked[call] = Checked(replace(message, parts=[passed[call]]), blocked[call])
        elif (masked := with_pieces(message, new)) is not message:
            checked[call] = Checked(masked)
    return checked


def stand_in(passed: m.ToolReturnPart, whole: m.ModelMessage) -> m.ModelMessage:
    """A text that has passed, repeated to the result's length. So a limit on the size is not taken for a verdict."""
    words = words_of(passed) or " "
    length = len(words_of(*whole.parts))
    return m.ModelRequest([replace(passed, content=(words * (length // len(words) + 1))[:length])])
