"""Runs *trials* before a run and its model calls, and corrects the transcript if the hooks mask or block a text.

A trial is an extra call of the agent's hooks on a stored text, without a model call.

With `trials=False`, corrections are based only on what the hooks do in the real run.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from pydantic_ai import RunContext
from pydantic_ai import messages as m
from pydantic_ai.models import ModelRequestContext

from ..._adapters import guards, trials
from ..._adapters.events import is_shortened
from ..._adapters.tool_parts import parts_of
from ..._data.cache import clone
from ..._http import Refused, log
from ..._runtime import Work
from ..._types import Json
from .._framework import Source, guards_of, has_processors, run_guards, source_of, wraps_run
from .._messages import FRAMEWORK, call_of, prompt_parts, prompts_of, results_of, time_of, to_messages
from .._turn import after_last_response
from .._writer import Writer
from .changes import Changes, HookOutput
from .edits import Logged, Replacement
from .pieces import form
from .repeats import drop_repeats, keeping_guarded, taken_for_repeats, unwrap_repeats
from .trial import RESPONSES, Guard, LastRound, Trial
from .whole import WholeResults

Context = RunContext[Any]
Messages = list[m.ModelMessage]
# Runs a coroutine that sends requests to the server.
Do = Callable[[Work[Any]], Awaitable[Any]]


class GuardRunner:
    """Makes the extra calls of an agent's hooks that check stored texts, such as queued messages, during one run.

    The run calls the public methods in the order in which they are defined.
    """

    def __init__(self, writer: Writer, changes: Changes, request_for: Callable[[Messages], Messages], do: Do) -> None:
        self._writer = writer
        self._chat = writer.run.chat
        self._window = writer.window
        self._changes = changes
        self._request_for = request_for
        self._do = do
        # The digests of the queued or appended messages that the hooks have accepted, which need no second check.
        self._passed: set[str] = set()
        # The digests of the queued or appended messages that the `wrap_run` hooks have accepted. They are tracked
        # separately, because `wrap_run` hooks can check a message only before the run begins.
        self._admitted: set[str] = set()
        # The IDs of the tool calls whose results the hooks have already checked, and perhaps changed, in an extra call
        # for the current request.
        self._tried: set[str] = set()
        # Whether the current request follows an earlier run's tool results, which that run's hooks may already have
        # changed.
        self._has_earlier_results = False
        # The number of user messages in the current request that other writers have queued or appended, and that have
        # no reply yet.
        self._foreign_count = 0
        # With `trials=False`, these fields detect masking in the real run. `_given` contains the request's newest
        # prompts from before the hooks ran. `_masks` maps the old digest of each changed prompt to its new version.
        self._given: list[m.UserPromptPart] = []
        self._masks: dict[str, m.UserPromptPart] = {}
        # Whether the hooks have returned both original and new prompts. A new prompt may then be a summary,
        # and not a masked copy.
        self._has_added = False

    async def before_run(self, ctx: Context) -> None:
        """Checks queued or appended messages with an extra call of all hooks, including `wrap_run` and `before_run`."""
        if not ((hooks := self._hooks(ctx)) and self._unpassed(turn := await self._last_turn())):
            return
        if ctx.prompt is None and self._writer.run.is_conditional:
            # Lock the conversation, by beginning the reply, before the hooks check the queued or appended messages.
            # Workers compete for the lock with a precondition, which fails once the check has edited a message.
            await self._do(self._writer.run.lock())
        window = (await self._do(self._chat.guess_window()))["messages"]
        found = await Trial(ctx, hooks, hooks, hooks).of_messages(window, self._unpassed(turn))
        self._passed |= found.passed
        self._admitted |= found.passed
        await self._do(guards.carry_out(self._chat, found.verdicts))
        if found.undecided:
            # The hooks have failed, but not clearly because of a message. Check the messages again with only the
            # `wrap_run` hooks. The other hooks may need the run's settings, so they wait until the first model request.
            waiting = self._unadmitted(ctx, await self._last_turn())
            found = await Trial(ctx, around_run=hooks).of_messages(window, waiting)
            self._admitted |= found.passed
            await self._do(guards.carry_out(self._chat, found.verdicts))
        if stop := found.stop(has_input=ctx.prompt is not None or bool(ctx.messages)):
            raise stop.error or guards.nothing_left(self._chat)

    async def before_hooks(self, ctx: Context, request: ModelRequestContext) -> None:
        """Checks queued or appended messages, and a failed run's tool results, with extra calls of the hooks.

        A hook that reads only the request's newest part would otherwise miss these texts.
        """
        self._tried = set()
        self._has_earlier_results = self._follows_earlier_results()
        if self._has_lost_results() and self._hooks(ctx):
            await self._try_lost_results(ctx, request)
        await self._try_waiting(ctx, request)
        self._foreign_count = len(self._foreign())
        is_watched = self._foreign_count and not self._chat.has_trials
        self._given = clone(newest_prompts(self._request_for(ctx.messages))) if is_watched else []

    async def after_error(self, ctx: Context, request: ModelRequestContext, error: Exception, prepares: bool) -> None:
        """Finds out whether a hook's error before the model call blocks a stored text.

        `prepares` is true if `prepare_model_request` has raised the error.
        """
        if isinstance(error, RESPONSES) or source_of(error) is not Source.HOOK:
            return
        if self._chat.has_trials:
            await self._find_blocked(ctx, request, prepares)
        elif isinstance(error, self._chat.guard_errors):
            await self._follow_block(ctx, error)
        elif self._chat.redacts_guarded and (self._changes.has_new_results or self._given):
            message = "The newest messages of %r stay. If %s is a guard's verdict, list that class in guard_errors."
            log.warning(message, self._chat.id, type(error).__name__)

    def undo_repeats(self, messages: Messages) -> None:
        """Removes a prefix or suffix that the hooks have added to one of the newest messages for the second time."""
        waiting = guards.unguarded(FRAMEWORK, self._window.events)
        drop_repeats(messages, waiting, has_prompt=not self._writer.turn.is_repeated)
        if self._tried or self._has_earlier_results:
            unwrap_repeats(messages, self._window.kept())

    async def after_hooks(
        self, ctx: Context, request: ModelRequestContext, given: Messages, own: Messages
    ) -> HookOutput:
        """Collects the hooks' changes to the request's messages, `given`, and to the run's messages, `own`.

        Unless `trials=False`, also calls the hooks again with the full text of each new tool result that the window has
        shortened.
        """
        window = self._window
        trial = Trial(ctx, around_request=self._hooks(ctx), request=request)
        whole = {}
        if window.shortened_calls():
            whole = await self._try_whole(trial, LastRound(given, window.kept()), request.messages)
        doubted = set()
        if self._chat.redacts_guarded and self._has_lost_results():
            round = LastRound(window.as_read(), window.kept())
            is_tried = self._chat.has_trials
            doubted = await taken_for_repeats(trial, round, request.messages) if is_tried else set(round.results)
        times = {prompt.timestamp for prompt in self._given}
        left = newest_prompts(own if has_processors(ctx) else given) if times else []
        self._has_added = {prompt.timestamp in times for prompt in left} == {True, False}
        self._masks = masks_of(self._given, given) | masks_of(self._given, own, is_end=not has_processors(ctx))
        self._tried |= set(whole)
        # A history processor replaces the run's messages with its output, so `own` is then a version of the window too.
        lists, own = ([given, own], []) if has_processors(ctx) else ([given], own)
        return HookOutput(own, window.kept_events(), lists, whole, doubted)

    async def before_model(self, ctx: Context, request: ModelRequestContext) -> bool:
        """Checks the messages that were appended while the hooks ran. Returns whether the window has changed.

        With `trials=False`, instead stores the hooks' changes to queued or appended messages.
        """
        has_changed = await self._follow_masks(ctx) or await self._try_waiting(ctx, request)
        # Reject the run if a user message has arrived that the `wrap_run` hooks have not checked. Confirm with the log,
        # because an accepted message looks new if the window has shortened it.
        if self._unadmitted(ctx, self._window.events) and self._unadmitted(ctx, await self._last_turn()):
            message = f"a message has joined {self._chat.id!r} that `wrap_run` has not seen"
            raise Refused(409, {"error": "moved_on", "message": f"{message}. Run the agent again without input"})
        return has_changed

    async def repeat(self, ctx: Context, request: ModelRequestContext, window: Messages) -> ModelRequestContext:
        """Runs the hooks of a request again, on a window that has changed since they have seen it."""
        restore = keeping_guarded(request.messages, window)
        request.messages = window
        request = await run_guards(ctx, request)
        restore(request.messages)
        self.undo_repeats(request.messages)
        return request

    def joined(self) -> Messages:
        """Returns the user messages that other writers have appended since the hooks began."""
        return to_messages(self._foreign()[self._foreign_count :], None)

    async def _try_waiting(self, ctx: Context, request: ModelRequestContext) -> bool:
        """Runs the hooks on unchecked queued or appended messages, such as messages that arrived during the run.

        Returns whether the window has changed.
        """
        if not (self._unpassed(self._window.events) and (hooks := self._hooks(ctx))):
            return False
        turn = await self._last_turn()
        is_admitted = not self._unadmitted(ctx, turn)
        found = await Trial(ctx, (), hooks, hooks, request).of_messages(self._window.events, self._unpassed(turn))
        self._passed |= found.passed
        if is_admitted:
            self._admitted |= found.passed
        stop = await self._carry_out(ctx, turn, found.verdicts)
        if found.undecided:
            await self._find_blocked(ctx, request, prepares=False)
        if stop := found.undecided or stop:
            raise stop.error or guards.nothing_left(self._chat)
        return bool(found.verdicts)

    async def _follow_masks(self, ctx: Context) -> bool:
        """Stores the changes that the hooks have made to queued or appended messages in a run with `trials=False`.

        Returns whether any message was edited.
        """
        masks, self._masks = self._masks, {}
        turn = await self._last_turn() if masks else []
        verdicts = []
        for event in self._unpassed(turn):
            for old in prompts_of(to_messages([event], None)):
                left = masks.get(form(old), old)
                if edit := trials.edit_of(event, prompt_parts(old), prompt_parts(left), "ai-sdk"):
                    masked = trials.with_results(edit)
                    verdicts.append(guards.Verdict(event, masked, is_certain=not self._has_added))
        if any(map(is_shortened, masks.values())):
            log.warning("A hook has changed a shortened message of %r. The transcript keeps all of it.", self._chat.id)
        await self._carry_out(ctx, turn, verdicts)
        return bool(verdicts)

    async def _follow_block(self, ctx: Context, error: Exception) -> None:
        """Handles one of `guard_errors` with `trials=False`, when the hooks cannot be called again to find the cause.

        The offending text is unknown, so all new tool results count as blocked. A queued or appended message is removed
        only if it was the only new text.
        """
        if self._changes.has_new_results:
            self._changes.blocked = dict.fromkeys(Logged(await self._last_turn()).results, guards.Stop(error))
        has_input = not self._writer.turn.is_repeated
        is_whole = not is_shortened(self._given)
        await self._do(guards.remove_blocked(self._chat, FRAMEWORK, error, has_input=has_input, is_whole=is_whole))

    async def _carry_out(self, ctx: Context, turn: list[Json], verdicts: list[guards.Verdict]) -> guards.Stop | None:
        """Edits or removes the queued or appended messages that the hooks have masked or blocked.

        Returns a `Stop` if the message that this run replies to was blocked.
        """
        if not verdicts:
            return None
        await self._do(guards.carry_out(self._chat, verdicts))
        await self._do(self._writer.read_window())
        return follow_verdicts(ctx.messages[-1], turn, await self._last_turn(), verdicts)

    async def _find_blocked(self, ctx: Context, request: ModelRequestContext, prepares: bool) -> None:
        """Finds the tool results that have made a hook fail. Notices replace them when the run ends."""
        trial = Trial(ctx, around_request=self._hooks(ctx), request=request, prepares=prepares)
        round = LastRound(self._request_for(ctx.messages), self._window.kept())
        self._changes.blocked = await trial.of_results(round, are_new=self._changes.has_new_results)

    async def _try_lost_results(self, ctx: Context, request: ModelRequestContext) -> None:
        """Checks a failed run's last tool results with an extra call of the hooks.

        A new prompt follows those results, so a guard that checks only the newest part would miss them.
        """
        window = self._window
        trial = Trial(ctx, around_request=self._hooks(ctx), request=request)
        lost = {part.get("toolCallId") for event in window.waiting_results() for part in parts_of(event)}
        for back in reversed(range(window.count_pieces())):
            round = LastRound(self._request_for(ctx.messages), window.kept(), back)
            if not ((calls := set(round.results) & lost) and (round.prompts or back)):
                continue
            left, blocked = await trial.of_lost_results(round)
            if isinstance(left, guards.Stop):
                raise left.error or guards.nothing_left(self._chat)
            before = window.events
            unwrap_repeats(left, given := round.messages())
            self._tried |= set(blocked)
            passed = round.withholding(set(blocked))
            whole = await self._try_whole(trial, passed, left)
            doubted = await taken_for_repeats(trial, passed, left) if self._chat.redacts_guarded else set()
            made = HookOutput([], window.events, [with_results_of(calls - set(blocked), left)], whole, doubted)
            await self._do(self._store_tried(ctx, given, made, blocked))
            self._tried |= calls
            # If the run's prompt is a queued or appended message, copy its new timestamp from the window. Editing a
            # tool result changes the timestamps of the messages that follow it.
            follow_verdicts(ctx.messages[-1], before, window.events, [])

    async def _store_tried(
        self, ctx: Context, given: Messages, made: HookOutput, blocked: dict[str, guards.Stop]
    ) -> None:
        changes = Changes(self._chat, ctx.run_id, self._window)
        changes.note(given, are_stored=True)
        changes.blocked = blocked
        await changes.withhold()
        if await changes.store(made) or blocked:
            await self._writer.read_window()

    async def _try_whole(self, trial: Trial, round: LastRound, left: Messages) -> dict[str, Replacement]:
        """Runs the hooks on the full text of the round's tool results that the window has shortened.

        `left` contains the messages that the hooks have returned for the shortened results.
        """
        calls = self._window.shortened_calls() - self._tried
        passed = {x.tool_call_id: x for x in results_of(left[after_last_response(left) :]) if x.tool_call_id in calls}
        if not (passed and trial.around_request):
            return {}
        turn = await self._last_turn()
        return await WholeResults(trial, round, turn, passed, are_new=not self._has_earlier_results).check()

    def _follows_earlier_results(self) -> bool:
        """Whether this is the run's first request, and earlier tool results follow the window's last response.

        Returns false if the run resumes or replaces the turn of those results.
        """
        turn = self._writer.turn
        if self._writer.has_written or self._changes.has_new_results or turn.open_calls or turn.replaces:
            return False
        kept = self._window.kept()
        return bool(self._window.waiting_results()) or any(map(call_of, kept[after_last_response(kept) :]))

    def _has_lost_results(self) -> bool:
        """Whether the request follows tool results that a failed run has stored, and no model has seen."""
        return self._has_earlier_results and any(FRAMEWORK in x["metadata"] for x in self._window.waiting_results())

    def _hooks(self, ctx: Context) -> list[Guard]:
        """Returns the capabilities whose hooks may be called again to check a text, or `[]` with `trials=False`."""
        return guards_of(ctx) if self._chat.has_trials else []

    async def _last_turn(self) -> list[Json]:
        return list(await self._do(guards.last_turn(self._chat)))

    def _foreign(self) -> list[Json]:
        return [x for x in guards.unguarded(FRAMEWORK, self._window.events) if FRAMEWORK not in x["metadata"]]

    def _unpassed(self, events: list[Json]) -> list[Json]:
        return trials.unpassed(guards.unguarded(FRAMEWORK, events), self._passed)

    def _unadmitted(self, ctx: Context, events: list[Json]) -> list[Json]:
        waiting = trials.unpassed(guards.unguarded(FRAMEWORK, events), self._admitted)
        return waiting if waiting and any(map(wraps_run, self._hooks(ctx))) else []


def newest_prompts(messages: Messages) -> list[m.UserPromptPart]:
    return prompts_of(messages[after_last_response(messages) :])


def masks_of(given: list[m.UserPromptPart], messages: Messages, *, is_end: bool = False) -> dict[str, m.UserPromptPart]:
    """Returns the prompts that hooks have changed, each keyed by the digest of its original in `given`.

    With `is_end`, `messages` may contain just the last of the given prompts. Returns `{}` if the prompts cannot be
    matched by position, because the hooks have changed their number or order.
    """
    left = newest_prompts(messages) if given else []
    times = [prompt.timestamp for prompt in given]
    if is_end and [prompt.timestamp for prompt in left] == times[-1:]:
        given = given[-1:]
    # Match prompts by position. Timestamps do not suffice: the prompts of one append share one, and a rebuilt prompt
    # has a new one.
    pairs = list(zip(given, left, strict=True)) if len(given) == len(left) else []
    changed = [(old.content, new.content) for old, new in pairs if old.content != new.content]
    has_moved = any(new == old for _, new in changed for old, _ in changed)
    if has_moved:
        return {}
    masks = {}
    for old, new in pairs:
        if new.timestamp == old.timestamp or new.timestamp not in times:
            new.timestamp = old.timestamp
            masks[form(old)] = new
    return {name: new for name, new in masks.items() if name != form(new)}


def with_results_of(calls: set[str], messages: Messages) -> Messages:
    """Removes the results of all tool calls except `calls` from the messages, in place. Prompts and responses stay."""
    for message in messages:
        if isinstance(message, m.ModelRequest):
            message.parts = [part for part in message.parts if getattr(part, "tool_call_id", None) in {None, *calls}]
    return messages


def follow_verdicts(
    request: m.ModelMessage, old: list[Json], new: list[Json], verdicts: list[guards.Verdict]
) -> guards.Stop | None:
    """Copies the edited text and timestamp of a queued or appended message into `request`, if it is the run's prompt.

    `old` and `new` are the events before and after the edits. Returns a `Stop` if the message was blocked.
    """
    before, after = guards.unguarded(FRAMEWORK, old), guards.unguarded(FRAMEWORK, new)
    removed = {verdict.seq: verdict.stop for verdict in verdicts if verdict.stop}
    for part in prompts_of([request])[-1:]:
        if own := next((event for event in reversed(before) if time_of(event) == part.timestamp), None):
            if own["seq"] in removed:
                return removed[own["seq"]]
            position = [event for event in before if event["seq"] not in removed].index(own)
            for stored in prompts_of(to_messages(after[position : position + 1], None)):
                part.content = stored.content
                part.timestamp = stored.timestamp
    return None
