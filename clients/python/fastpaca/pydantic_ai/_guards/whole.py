"""Runs the hooks on the full text of each new tool result that the window has shortened.

In the real run, the hooks see only the start and the end of such a result. A summary or a larger window could later
show the middle to a model, so the whole result must be masked in the transcript.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from pydantic_ai import messages as m

from ..._adapters import trials
from ..._adapters.guards import Stop
from ..._http import log
from ..._types import Json
from .edits import Logged, Replacement
from .pieces import length, only, pieces, with_pieces, words_of
from .repeats import unwrap_repeats
from .trial import LastRound, Trial

# Tool results, by call ID.
Results = dict[str, m.ModelMessage]


class WholeResults:
    """Runs the hooks on the full text of one round's tool results that the window has shortened.

    `passed` contains their shortened versions after the hooks. `are_new` is false if they come from a failed run, whose
    hooks may already have changed them.
    """

    def __init__(
        self, trial: Trial, round: LastRound, turn: list[Json], passed: Mapping[str, m.ToolReturnPart], *, are_new: bool
    ) -> None:
        self._trial = trial
        self._round = round
        self._passed = passed
        self._are_new = are_new
        stored = Logged(turn).results
        self._whole = {call: stored[call] for call in passed if call in stored}
        self._stand_ins = {call: stand_in(passed[call], whole) for call, whole in self._whole.items()}

    async def check(self) -> dict[str, Replacement]:
        """Returns the replacement of each result that the hooks mask or block, by call ID."""
        blocked: dict[str, Stop] = {}
        if isinstance(left := await self._ask(set()), Stop):
            blocked = await trials.blocked_results(list(self._whole), self._ask, None)
            left = await self._ask(set(blocked)) if len(blocked) < len(self._whole) else {}
        if isinstance(left, Stop):
            self._warn(f"raised {type(left.error).__name__}")
            left = {}
        masked = {call: x for call, x in left.items() if call not in blocked and x is not self._whole[call]}
        if cut := await self._cut_whatever_they_say(masked, set(blocked)):
            self._warn("cut or replaced it, apparently for its size")
        short = {call: only(self._whole[call], self._passed[call]) for call in blocked}
        return {call: Replacement(x, blocked.get(call)) for call, x in (masked | short).items() if call not in cut}

    async def _cut_whatever_they_say(self, masked: Results, blocked: set[str]) -> set[str]:
        """Returns the call IDs of the tool results that the hooks have shortened only for their size or as duplicates.

        The test is to run the hooks on a harmless text of the same length. If that text loses more than half as many
        characters as the real result did, the result's content was not the cause.
        """
        losses = {call: loss for call, x in masked.items() if (loss := length(self._whole[call]) - length(x)) > 0}
        if not losses:
            return set()
        # Run the hooks on the harmless substitute texts at most twice. One failure may be a timeout, but a hook that
        # parses tool results rejects the substitutes every time.
        for _ in range(2):
            if not isinstance(left := await self._ask(blocked | set(losses)), Stop):
                return {id for id, loss in losses.items() if length(self._stand_ins[id]) - length(left[id]) > loss / 2}
        return set()

    async def _ask(self, replaced: set[str]) -> Results | Stop:
        """Runs the hooks on the full-length tool results, with harmless text substituted for the calls in `replaced`.

        Returns the results with the hooks' changes, or a `Stop` if a hook raises an error.
        """
        results = self._whole | {call: self._stand_ins[call] for call in replaced}
        given = self._round.with_results(results).messages()
        # For a failed run's tool results, add 1 to `run_step`, so that the hooks do not take the results for the run's
        # first model request, in which they may expect a user prompt.
        left = await self._trial.of_request(given, self._trial.ctx.run_step + (not self._are_new))
        if isinstance(left, Stop):
            return left
        if not self._are_new:
            unwrap_repeats(left, given)
        changed = dict(pieces(left))
        new = {id(old): changed[key] for key, old in pieces(given) if key in changed}
        return {call: with_pieces(result, new) for call, result in results.items()}

    def _warn(self, outcome: str) -> None:
        message = "Only the beginning and the end of a long result in %r are checked. At its full length, the hooks %s."
        log.warning(message, self._trial.ctx.conversation_id, outcome)


def stand_in(passed: m.ToolReturnPart, whole: m.ModelMessage) -> m.ModelMessage:
    """Builds a harmless substitute for a long tool result, by repeating its accepted short text to the full length.

    If the hooks reject the substitute too, they object to the result's size and not to its content.
    """
    words = words_of(passed) or " "
    size = length(whole)
    return m.ModelRequest([replace(passed, content=(words * (size // len(words) + 1))[:size])])
