"""Decides what a run of Pydantic AI stores at each of its steps, and when it reads a window.

`Recorder` uses four helpers. `LastWindow` holds the last window, `Unsaved` the messages that are not stored yet, and
`Round` the tool calls without a result. `Writer` appends events and locks the conversation.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext, suppress
from dataclasses import replace
from enum import IntEnum, auto
from itertools import filterfalse, takewhile
from typing import Any

from pydantic_ai import messages as m

from .._adapters import Run, guards
from .._adapters import events as shared
from .._data.cache import clone
from .._data.messages import with_metadata
from .._http import Refused
from .._http.errors import ignoring
from .._model_call.recovery import Recovery
from .._types import Json, ModelCall
from . import _messages as convert
from ._framework import Source, is_blocked_by
from ._guards import Changes, HookOutput
from ._loads import last_loaded, load_parts, preamble_id
from ._messages import FRAMEWORK, FROM_LOG, is_data, is_input, prompts_of, results_of, storable, timestamps
from ._turn import ENDS_RUN, Prompt, Turn, after_last_response, find_turn, is_user, resumed, since
from ._unsaved import Round, Unsaved
from ._window import LastWindow
from ._writer import Writer


class Drift(IntEnum):
    """How the last window differs from the request that the hooks have seen, from least to most."""

    NONE = auto()
    # The window has only gained the run's input, but the stored input differs from the original, as after a mask.
    INPUT = auto()
    # The window has shortened, edited or dropped some of the messages.
    CHANGED = auto()
    # The window contains further messages, such as a new summary or a message from the queue.
    ADDED = auto()


class Recorder:
    """Stores the steps of one run. Calls of its methods must not overlap. `messages` are always the run's own."""

    def __init__(self, run: Run, run_id: str | None, conversation_id: str | None) -> None:
        self._run = run
        self._chat = run.chat
        self._run_id = run_id
        self.window = LastWindow(run.chat, conversation_id)
        self.unsaved = Unsaved(run_id, self.window)
        self.writer = Writer(run, self.window)
        self.changes = Changes(run.chat, run_id, self.window)
        # The names of all tools that this run has offered to the model.
        self.offered: set[str] = set()
        # The ID of the model's call of an output tool, whose arguments are the run's final output.
        self.output_call: str | None = None
        self._is_read_ahead = False
        # Once set, `before_tool` raises this error, so that no further tool starts.
        self._failure: Exception | None = None

    async def open(self, history: list[m.ModelMessage], prompt: Prompt | None, has_answers: bool) -> None:
        has_prompt = prompt is not None
        if history or has_answers:
            # Read the version before the log, so that `Writer.claim` detects any message appended from now on.
            await self.writer.read_version()
        elif not has_prompt:
            await self._run.bind_existing(self._run.begins_at)
            if self._run.is_conditional:
                # There is no input to store, so begin the reply now. Its precondition decides which worker replies.
                await self._run.lock()
        turn = await self._due_turn() if self._run.takes_turn and not (history or has_prompt or has_answers) else None
        turn = turn or await find_turn(self._chat, self.window.conversation_id, history, prompt, has_answers)
        if turn.feedback:
            await guards.replace(self._chat, turn.feedback[0], convert.edit_of(*turn.feedback))
            return await self.open(history, prompt, has_answers)
        self.writer.turn = turn
        self.changes.note(turn.history)
        self.window.replaced = turn.replaces
        self.unsaved.messages = list(turn.adopted)
        self.unsaved.round.open = set(turn.open_calls)
        self.unsaved.has_prompt = has_prompt

    async def _due_turn(self) -> Turn | None:
        """Returns the stored turn to continue, after answering a lost worker's open calls as interrupted."""
        id = self.window.conversation_id
        turn = resumed(await since(self._chat, is_user), id)
        if turn.open_calls and self._run.follows_loss:
            response = next(each for each in reversed(turn.history) if isinstance(each, m.ModelResponse))
            await self._run.append(list(convert.request_events(Round.of(response).interrupted(), turn.open_calls, [])))
            turn = resumed(await since(self._chat, is_user), id)
        # Pydantic AI would run the tools of a history that ends with open calls.
        return None if turn.open_calls else turn

    async def earlier_parts(self) -> list[m.ModelRequestPart]:
        """Returns the request parts that restore the tools and capabilities that earlier runs have loaded.

        Also returns the capabilities' data, such as `@agent.state` values, that is in the window but not in the run's
        history.
        """
        # Read the window early, to find the loaded tools and the `@agent.state` values of earlier runs. Size the window
        # for the previous model call, so that this run's first request can probably reuse it.
        if not self.writer.turn.history and (guess := self._chat.last_call()):
            self.window.read_for = guess
            await self.writer.read_window()
            self._is_read_ahead = True
        names = await last_loaded(self._chat, self.window.events)
        if not names.get("has_data"):
            return load_parts(names)
        if not self._is_read_ahead:
            await self.writer.read_window()
        given = timestamps(self.writer.turn.history)
        data = [part for message in self.window.kept() for part in message.parts if is_data(part)]
        return [*load_parts(names), *(clone(part) for part in data if part.timestamp not in given)]

    async def resume(self, response: m.ModelResponse) -> None:
        """Locks the conversation, so that only this run supplies the results for an earlier run's tool calls."""
        await self.writer.write(self.unsaved.pop())
        round = self.unsaved.round
        round.resume(response)
        self.changes.has_new_results = True
        await self.writer.claim()
        round.has_crashed = await self.writer.resume_calls(round.called_at)

    async def before_tool(self, messages: list[m.ModelMessage], call: m.ToolCallPart, is_early: bool) -> bool:
        """Stores a tool call before its tool starts. Returns false if a crashed process may have run the tool."""
        if self._failure is not None:
            raise self._failure
        unsaved = self.unsaved
        unsaved.take(messages)
        try:
            await self.writer.write(unsaved.pop(max(0, unsaved.response_end - 1)))
            await self.writer.claim()
            with self._run.probing() as probed:
                await self.writer.write(unsaved.pop())
            if is_early and call not in unsaved.round.early:
                piece = convert.response_event(m.ModelResponse([call], run_id=self._run_id))
                await self.writer.write([unsaved.round.as_piece(piece)])
                unsaved.round.add_early(call)
        except Exception as error:
            # Remember the error, so that no tool of this response runs: the calls could not be stored.
            self._failure = error
            raise
        await self._run.check(None if is_early else probed)
        if (round := unsaved.round).resumed is not None:
            await self.writer.mark_started(round.called_at)
            round.resumed.add(call.tool_call_id)
        return not round.has_crashed

    async def after_tool(self, call: m.ToolCallPart, result: m.ModelRequest) -> None:
        """Stores a tool's result at once, before the next request's guards check it, so that a crash cannot lose it."""
        content = prompts_of([result])
        events = self.unsaved.events([result], content)
        round = self.unsaved.round
        round.stored_content += [part.content for part in content]
        self.changes.has_new_results = True
        with self._run.saving_results():
            await (self.writer.write_and_release if round.ends_with(call) else self.writer.write)(events)

    async def after_failed_hook(
        self, call: m.ToolCallPart, result: m.ModelRequest, notice: m.ModelRequest, error: Exception
    ) -> None:
        """Stores a notice in place of a tool's result after a tool hook has raised an error.

        The result itself must not reach a model, because that hook has not checked it.
        """
        whole = next(convert.request_events(result, [call.tool_call_id], prompts_of([result])))
        kept = guards.unchecked(self._chat, error, whole["content"])
        events = self.unsaved.events([notice])
        with self._run.saving_results():
            try:
                await self.writer.write([with_metadata(event, **kept) for event in events])
            except Refused as rejection:
                if rejection.status != 413:
                    raise
                await self.writer.write(events)

    async def before_hooks(self, messages: list[m.ModelMessage], has_processors: bool, call: ModelCall) -> None:
        """Stores the run's new responses and reads the window, before the hooks of a model request run.

        Also stores the remaining tool results, unless a history processor may still mask them.
        """
        unsaved = self.unsaved
        if unsaved.taken is None:
            if unsaved.round.resumed is None:
                self.changes.note(messages)
            # Start at the run's first own message, but always include the last message, because the run's first request
            # may come from the `message_history` that the application has passed.
            unsaved.taken = min(unsaved.start(messages), len(messages) - 1)
        if unsaved.take(messages):
            await self.writer.write(unsaved.pop(unsaved.response_end))
        if not (has_processors or unsaved.response_end):
            await self.writer.write(unsaved.result_events())
        is_other_call = self._describe(call, messages)
        if is_other_call or not self._is_read_ahead:
            await self.writer.read_window()
        self._is_read_ahead = False
        if not unsaved.response_end:
            turn, has_written = self.writer.turn, self.writer.has_written
            may_be_stored = turn.is_repeated or has_written
            if turn.is_repeated and not (turn.replaces or has_written):
                # A stored prompt that the window omits would be taken for a new one.
                self._chat.check_budget(self.window.over_budget)
            unsaved.drop_stored(timestamps(self.window.kept()) if may_be_stored else set())

    async def after_hooks(self, messages: list[m.ModelMessage], call: ModelCall, made: HookOutput) -> Drift:
        """Stores the input with the hooks' changes, and edits the stored messages that the hooks have changed.

        Returns how the window now differs from the request that the hooks have seen.
        """
        writer = self.writer
        seen = self.window.before_hooks = self.window.kept_events()
        events, is_as_given = self._input_events(messages)
        is_changed = self._describe(call, messages) or bool(events) or not writer.has_written
        is_changed |= self.window.is_restored
        await (writer.write(events) if writer.has_written else writer.begin_turn(events))
        self.changes.has_new_results = self.changes.has_new_prompts = False
        is_changed |= await self.changes.store(made)
        is_changed |= await writer.release()
        with self._run.probing() as probed:
            if is_changed:
                await writer.read_window()
        await self._run.check(probed)
        if lost := convert.lost_state(self.window.kept(), messages):
            await writer.write(self.unsaved.events([m.ModelRequest(lost, run_id=self._run_id)]))
            await writer.read_window()
        await self._check_window(messages[-1])
        return self._drift(seen, len(events)) or (Drift.NONE if is_as_given else Drift.INPUT)

    async def after_error(self, recovery: Recovery, error: Exception, is_cached: bool) -> Drift | None:
        """Reads a shorter or simpler window after the provider has rejected a request.

        Returns how the new window differs, or `None` if a retry cannot help.
        """
        window = self.window
        # If hooks have changed the window, skip the fallback step that turns tool results into text. A guard that masks
        # tool results would no longer find them.
        skips = ["text"] if window.is_rewritten else []
        if not is_cached:
            skips.append("uncached")
        plainer = await self._chat.retry(recovery, error, window.receipt.get("receipt"), *window.read_for, skips=skips)
        if not plainer:
            return None
        drift = self._replace_window(plainer)
        self._chat.check_budget(window.over_budget)
        return max(drift, Drift.CHANGED)

    async def read_again(self) -> Drift:
        """Reads the window again after the available excerpts of other chats have changed, as when a chat was erased.

        The new window omits reasoning that was based on the old excerpts. Keeps the old window if this conversation has
        changed meanwhile.
        """
        window = await self._chat.read_again(self.window.version)
        return self._replace_window(window) if window else Drift.NONE

    def request(self, messages: list[m.ModelMessage]) -> list[m.ModelMessage]:
        """Builds the messages of the next model request: the window, followed by the input that is not stored yet."""
        self.changes.note(kept := self.window.clones(), are_stored=True)
        request = convert.with_unstored([*kept, *self.unsaved.messages], messages)
        if self.window.waiting_results():
            # Merge the unchecked tool results, such as a failed run's, into the newest message, because some hooks
            # check only that message.
            start = after_last_response(request)
            request[start:] = convert.merged(request[start:])
        if isinstance(last := messages[-1], m.ModelResponse):
            # End the request with the response that the provider has suspended, so that the provider continues it.
            return [*request, last]
        lost = convert.lost_state(request, messages)
        if request and isinstance(outgoing := request[-1], m.ModelRequest):
            return [*request[:-1], replace(last, parts=[*outgoing.parts, *lost])]
        return [*request, replace(last, parts=lost)]

    async def close(self, messages: list[m.ModelMessage], error: BaseException | None, source: Source) -> None:
        """Stores the run's remaining messages and unlocks the conversation, after success, failure or cancellation."""
        writer = self.writer
        has_begun = self.unsaved.take(messages) or writer.has_written or writer.is_claimed
        try:
            if error is None:
                if await self.changes.store(HookOutput(messages)):
                    writer.version = None
                await writer.write_last(self._final_events())
            elif has_begun and self._failure is None:
                is_blocked = is_blocked_by(error, source, self._chat.guard_errors)
                events = await self._interrupted(is_blocked or source is Source.RUN, is_blocked)
                # Calls that have left the transcript need no "interrupted" results.
                with ignoring("moved_on", "erased") if events and events[0]["role"] == "tool" else nullcontext():
                    await writer.write_last(events)
                await self.changes.store(HookOutput(messages))
                is_reader = is_blocked and source is not Source.HOOK
                if is_reader and self.changes.has_new_results and isinstance(error, Exception):
                    # The error came from code that reads the event stream, which has received the round's tool results.
                    self.changes.blocked_by = guards.Stop(error)
            await self.changes.withhold()
        finally:
            # Keep further tools from starting, because a cancelled run cancels its tools only after this method.
            self._failure = RuntimeError("the run has ended")
            await writer.release()

    def _replace_window(self, window: Json) -> Drift:
        seen = self.window.events
        self.writer.use_window(window)
        if self.window.added_since(seen):
            return Drift.ADDED
        return Drift.NONE if self.window.events == seen else Drift.CHANGED

    def _describe(self, call: ModelCall, messages: list[m.ModelMessage]) -> bool:
        """Sets the model call that the next window must fit. Returns whether it differs from the previous call."""
        last = self.window.read_for
        self.window.read_for = call, preamble_id(messages, self.offered)
        return self.window.read_for != last

    def _input_events(self, messages: list[m.ModelMessage]) -> tuple[list[Json], bool]:
        """Converts the run's new input, with the hooks' changes, to events, and clears the unsaved messages.

        Returns the events, and whether the hooks have left the input unchanged.
        """
        unsaved = self.unsaved
        known = timestamps(self.window.kept()) - timestamps(unsaved.messages)
        adopts = bool(self.writer.turn.adopted) and not self.writer.has_written

        def is_new(message: m.ModelMessage) -> bool:
            if adopts and message.conversation_id != self.window.conversation_id:
                return True
            if isinstance(message, m.ModelResponse):
                is_stored = message.timestamp in known or message.timestamp.isoformat() == unsaved.round.called_at
                return message.run_id == self._run_id and not is_stored and message.state != "suspended"
            return message.run_id == self._run_id or message is messages[-1]

        newest_first = takewhile(is_new, reversed(messages))
        new = [without(each, lambda part: is_input(part) and part.timestamp in known) for each in newest_first][::-1]
        events = unsaved.events(new)
        if not (adopts or after_last_response(new)):
            # Store the tool results that a history processor has dropped, because their tools have run.
            events[:0] = unsaved.result_events()
        is_as_given = storable(new if events else []) == storable(unsaved.messages)
        unsaved.messages = []
        return events, is_as_given

    def _drift(self, seen: list[Json], input_count: int) -> Drift | None:
        """Returns how the window differs from the events that the hooks have `seen`.

        Returns `None` if the window has only gained the input's events.
        """
        unseen = self.window.added_since(seen)
        if len(unseen) > input_count or any("to_seq" in event for event in unseen):
            return Drift.ADDED
        old = self.window.events[: len(seen)]
        added = self.window.events[len(seen) :]
        is_kept = [event["parts"] for event in old] == [event["parts"] for event in seen]
        is_whole = len(added) == input_count and all(shared.is_whole(FRAMEWORK, event) for event in added)
        return None if is_kept and is_whole else Drift.CHANGED

    async def _check_window(self, request: m.ModelMessage) -> None:
        """Raises if the window is over its budget, or if the request's prompt or tool results were never stored.

        Older messages were checked at earlier requests.
        """
        self._chat.check_budget(self.window.over_budget)
        if isinstance(request, m.ModelRequest):
            content = self.unsaved.tool_content(request)
            prompts = [prompt for prompt in prompts_of([request]) if prompt not in content]
            # Exempt queued or appended user messages from the check that the prompt is stored. They were read from the
            # log, where their parts may have another format.
            foreign = set(map(convert.time_of, guards.unguarded(FRAMEWORK, self.window.events)))
            newest = next((p for p in reversed(prompts) if p.timestamp != FROM_LOG), None)
            asked = convert.prompt_parts(newest) if newest and newest.timestamp not in foreign else None
            # Check that the tool results are stored only if the request has no prompt. Results before a prompt come
            # from the caller's `message_history`, which need not match the log.
            calls = [] if prompts else [result.tool_call_id for result in results_of([request])]
            await self._chat.check_turn(FRAMEWORK, self.window.events, asked, calls)

    def _final_events(self) -> list[Json]:
        """Returns the events that a successful run still has to store, and marks the last one with `ENDS_RUN`."""
        events = self.unsaved.pop()
        events += self.unsaved.events([self.unsaved.round.output(self.output_call)])
        for event in events[-1:]:
            event["metadata"][FRAMEWORK][ENDS_RUN] = True
        return events

    async def _interrupted(self, is_failure: bool, is_blocked: bool) -> list[Json]:
        """Returns the events that a failed or cancelled run still has to store."""
        unsaved = self.unsaved
        end = unsaved.response_end
        is_cut = end > 0 and unsaved.messages[end - 1].state == "interrupted"
        has_reached_tools = is_cut or self.writer.is_claimed or end < len(unsaved.messages)
        if (is_failure and not has_reached_tools) or (is_blocked and end > 0):
            # Discard the last unsaved response, if any, because a validator or a guard has rejected it. Discarding is
            # safe, because a response's tools run only after the response is stored.
            del unsaved.messages[max(0, end - 1) :]
            end = len(unsaved.messages)
            is_cut = False
            with suppress(Refused):
                await self._run.discard_text()
        events = unsaved.pop(end)
        if is_cut and is_failure and events:
            events[-1]["metadata"]["interrupted"] = "failed"
        # Store the remaining messages, except user messages and capabilities' data, which no hook has accepted.
        events += filterfalse(is_user, unsaved.events([without(message, is_data) for message in unsaved.messages]))
        if has_reached_tools:
            # Store an "interrupted" result for each open call, so that later runs know that its tool may have run.
            events += unsaved.events([unsaved.round.interrupted()])
        return events


def without(message: m.ModelMessage, is_dropped: Callable[[Any], bool]) -> m.ModelMessage:
    """Returns a request without the parts that satisfy `is_dropped`. Returns a response unchanged."""
    return replace(message, parts=[*filterfalse(is_dropped, message.parts)]) if message.kind == "request" else message
