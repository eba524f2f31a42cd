"""Stores one run of Pydantic AI, and reads the windows for its requests."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from itertools import takewhile
from typing import Any, Literal

from pydantic_ai import messages as m

from .._adapters import Run, guards
from .._adapters import events as shared
from .._adapters.roles import Layout
from .._adapters.run import overtaken, overtakes
from .._cache import clone
from .._http import ATTEMPTS_MAX, Refused, present
from .._receipts import Receipt, changed, receipt_of
from .._recovery import Recovery
from .._types import Json, ModelCall
from ._changes import Changes, edit_of
from ._framework import FINAL_RESULT, has_met_results
from ._loads import last_loaded, load_parts, preamble_id
from ._messages import (
    FRAMEWORK,
    FROM_LOG,
    arranged,
    converted,
    is_data,
    is_input,
    lost_state,
    merged,
    prompt_parts,
    request_events,
    response_event,
    storable,
    time_of,
    timestamps,
    with_unstored,
)
from ._turn import (
    ENDS_RUN,
    Turn,
    after_last_response,
    find_turn,
    has_failed,
    is_finished,
    is_user,
    moved_on,
)

# In the conversation's metadata while approved tools run. If their process dies, nothing else shows that they began.
STARTED = "pydantic_ai_started"


class Recorder:
    """Its methods wait only through the client, and must not overlap. `messages` are always the run's own."""

    def __init__(self, run: Run, run_id: str | None, conversation_id: str | None) -> None:
        self._run = run
        self._chat = run.chat
        self._run_id = run_id
        self._id = conversation_id
        self.turn = Turn([])
        # How many of the run's messages were taken, and those of them that are not stored yet.
        self.taken: int | None = None
        self._pending: list[m.ModelMessage] = []
        # The last window, and the version on which the run's next decision rests.
        self._window: list[Json] = []
        self._over_budget: Json | None = None
        self._version: int | None = None
        self.layout = Layout()
        # The events that were last converted, with their messages, and each of those with the clone for this run.
        self._converted: tuple[list[Json], list[m.ModelMessage]] = [], []
        self._clones: dict[int, tuple[m.ModelMessage, m.ModelMessage]] = {}
        # The model call that the last window was read for.
        self._call: ModelCall = {}
        self._preamble_id: str | None = None
        self.loaded: Json = {}
        # The names of the tools that the run's requests have had.
        self.offered: set[str] = set()
        self._receipt: Receipt = {}
        # Whether the hooks have made something else of that window.
        self.is_rewritten = False
        # Whether it has messages that they have not seen, such as a new summary or a message from the queue.
        self.has_unseen = False
        # Whether the request that they were given has the messages of the last window.
        self.is_request_current = False
        # The calls of the last response, and its timestamp.
        self._calls: list[m.ToolCallPart] = []
        self._called_at = ""
        # The `content` that its tools have returned, which is stored with their results.
        self._stored_content: list[object] = []
        self._changes = Changes(run.chat, run_id)
        # Whether the log has results that no request's hooks have accepted.
        self._has_new_results = False
        # `run_stream` runs the tools of its last response before it reports that response, and never reports their
        # results. These calls are stored on their own, and this is the ID of the call that holds the output.
        self._early: list[m.ToolCallPart] = []
        self.output_call: str | None = None
        # While the run answers an earlier run's calls: those whose tools it has started.
        self._resumed: set[str] | None = None
        self._is_read_ahead = False
        self._has_prompt = self._has_written = self._has_response = False
        self._is_claimed = self._is_marked = self._has_crashed = False
        self._failure: Exception | None = None

    async def open(self, history: list[m.ModelMessage], has_prompt: bool, has_answers: bool) -> None:
        if history or has_answers:
            # Read first, so that `_claim` notices whatever is appended from now on.
            try:
                self._version = (await self._chat.get())["version"]
            except Refused as rejection:
                if rejection.code != "not_found":
                    raise
        elif not has_prompt and self._run.is_conditional:
            # With no input to store, the reply's own condition decides who has the turn.
            await self._run.lock()
        self.turn = await find_turn(self._chat, self._id, history, has_prompt, has_answers)
        if self.turn.feedback:
            await guards.edit(self._chat, self.turn.feedback[0]["seq"], edit_of(*self.turn.feedback))
            return await self.open(history, has_prompt, has_answers)
        self._changes.note(self.turn.history)
        self._pending = list(self.turn.adopted)
        self._has_prompt = has_prompt

    async def earlier_parts(self) -> list[m.ModelRequestPart]:
        """What the framework must know of earlier runs: their loads, and the state that the model still sees."""
        # The first request's window has both, so it is read now if its call can be guessed.
        if not self.turn.history and (guess := self._chat.last_call()):
            self._call, self._preamble_id = guess
            await self._read_window()
            self._is_read_ahead = True
        names = await last_loaded(self._chat, self._window)
        if not names.get("has_data"):
            return load_parts(names)
        if not self._is_read_ahead:
            await self._read_window()
        given = timestamps(self.turn.history)
        data = [part for message in self._kept() for part in message.parts if is_data(part)]
        return [*load_parts(names), *(clone(part) for part in data if part.timestamp not in given)]

    async def resume(self, response: m.ModelResponse) -> None:
        """Takes the turn, to answer the calls of an earlier run."""
        await self._flush(len(self._pending))
        self._calls = response.tool_calls
        self._called_at = response.timestamp.isoformat()
        self._resumed = set()
        self._has_new_results = True
        await self._claim()
        started = (await self._chat.get())["metadata"].get(STARTED)
        self._is_marked = self._has_crashed = started == self._called_at

    async def before_tool(self, messages: list[m.ModelMessage], call: m.ToolCallPart, is_early: bool) -> bool:
        """Stores the call. Returns false if its tool may have run before."""
        if self._failure is not None:
            raise self._failure
        self._take(messages)
        try:
            await self._flush(max(0, after_last_response(self._pending) - 1))
            await self._claim()
            with self._run.probing() as probed:
                await self._flush(len(self._pending))
            if is_early and call not in self._early:
                await self._write([response_event(m.ModelResponse([call], run_id=self._run_id))])
                self._calls = self._early = [*self._early, call]
                self.turn.open_calls.add(call.tool_call_id)
        except Exception as error:
            # The calls are not in the log, so neither this tool nor the others of its round may run.
            self._failure = error
            raise
        await self._run.check(None if is_early else probed)
        if self._resumed is not None:
            if not self._is_marked:
                await self._chat.update(metadata={STARTED: self._called_at}, touch=False)
            self._is_marked = True
            self._resumed.add(call.tool_call_id)
        return not self._has_crashed

    async def after_tool(self, call: m.ToolCallPart, result: m.ModelRequest) -> None:
        """Stores the result before any guard of the next request has seen it, because the process may die first."""
        content = [part for part in result.parts if isinstance(part, m.UserPromptPart)]
        events = self._events([result], content)
        self._stored_content += [part.content for part in content]
        self._has_new_results = True
        is_only_call = self._calls == [call] and self._resumed is None
        if is_only_call and not self._early and await self._run.unlock_with(events):
            self._is_claimed = False
        else:
            await self._write(events)

    async def before_hooks(self, messages: list[m.ModelMessage], holds_results: bool, call: ModelCall) -> None:
        """Stores what a request's hooks need not see first, and reads the window."""
        if self.taken is None:
            if self._resumed is None:
                self._changes.note(messages)
            # The first request may be the history's last message.
            self.taken = min(self._start(messages), len(messages) - 1)
        has_response = self._take(messages)
        if has_response:
            await self._flush(after_last_response(self._pending))
        if not (holds_results or after_last_response(self._pending)):
            await self._write(self._results())
        read_for = self._call, self._preamble_id
        self._call = call
        self._preamble_id = preamble_id(messages, self.offered)
        if not (self._is_read_ahead and read_for == (self._call, self._preamble_id)):
            await self._read_window()
        self._is_read_ahead = False
        if not after_last_response(self._pending):
            known = timestamps(self._kept()) if self.turn.is_repeated or self._has_written else set()
            self._pending = [rest for request in self._pending if (rest := self._unstored(request, known)).parts]

    async def after_hooks(self, messages: list[m.ModelMessage], given: list[m.ModelMessage], call: ModelCall) -> bool:
        """Stores the input as the hooks have left it. Returns whether the window is what they have seen.

        `given` are the messages that they got, which they may have changed in place.
        """
        seen = self._kept_events()
        known = timestamps(self._kept()) - timestamps(self._pending)
        adopts = bool(self.turn.adopted) and not self._has_written

        def is_new(message: m.ModelMessage) -> bool:
            if adopts and message.conversation_id != self._id:
                return True
            if isinstance(message, m.ModelResponse):
                is_stored = message.timestamp in known or message.timestamp.isoformat() == self._called_at
                return message.run_id == self._run_id and not is_stored and message.state != "suspended"
            return message.run_id == self._run_id or message is messages[-1]

        new = [without_prompts(message, known) for message in takewhile(is_new, reversed(messages))]
        events = self._events(new[::-1])
        if not (adopts or after_last_response(new)):
            # A result that a processor has dropped is stored all the same, since its tool has run.
            events[:0] = self._results()
        preamble = preamble_id(messages, self.offered)
        is_as_pending = storable(new[::-1] if events else []) == storable(self._pending)
        is_changed = bool(events) or not self._has_written or (call, preamble) != (self._call, self._preamble_id)
        self._pending = []
        self._call = call
        self._preamble_id = preamble
        await (self._write(events) if self._has_written else self._begin_turn(events))
        self._has_new_results = False
        is_changed |= await self._changes.store(given, messages)
        is_changed |= await self._release()
        await self._run.check()
        if is_changed:
            await self._read_window()
        if lost := lost_state(self._kept(), messages):
            await self._write(self._events([m.ModelRequest(lost, run_id=self._run_id)]))
            await self._read_window()
        await self._check_window(messages[-1])
        unseen = self._unseen(seen)
        self.has_unseen = len(unseen) > len(events) or any("to_seq" in event for event in unseen)
        old = self._window[: len(seen)]
        added = self._window[len(seen) :]
        is_kept = [event["parts"] for event in old] == [event["parts"] for event in seen]
        is_as_seen = is_kept and len(added) == len(events) and all(shared.is_whole(FRAMEWORK, e) for e in added)
        self.is_request_current = is_as_seen and is_as_pending
        return is_as_seen

    @property
    def unguarded(self) -> list[Json]:
        return guards.unguarded(FRAMEWORK, self._window)

    async def after_screen(self, verdicts: list[guards.Verdict]) -> None:
        await guards.carry_out(self._chat, verdicts)
        await self._read_window()
        self.has_unseen = True

    def _unseen(self, seen: list[Json]) -> list[Json]:
        places = {(event["seq"], event.get("to_seq")) for event in seen}
        return [x for x in self._window if (x["seq"], x.get("to_seq")) not in places and not shared.is_marker(x)]

    async def _check_window(self, request: m.ModelMessage) -> None:
        """Raises if the window has lost the request's prompt or results. Earlier requests have checked the others."""
        self._chat.check_budget(self._over_budget)
        if isinstance(request, m.ModelRequest):
            content = self._tool_content(request)
            prompts = [p for p in request.parts if isinstance(p, m.UserPromptPart) and p not in content]
            asked = next((prompt_parts(p) for p in reversed(prompts) if p.timestamp != FROM_LOG), None)
            # Results before a prompt are the end of a history, which the log overrides.
            calls = [p.tool_call_id for p in request.parts if isinstance(p, m.ToolReturnPart) and not prompts]
            await self._chat.check_turn(FRAMEWORK, self._window, asked, calls)

    async def after_error(self, recovery: Recovery, error: Exception) -> bool:
        """Reads a shorter or plainer window, if that could help."""
        seen = self._window
        # A guard that hides something in tool results would not find them once they are text.
        skips = ["text"] if self.is_rewritten else []
        receipt = self._receipt.get("receipt")
        if not (window := await self._chat.retry(recovery, error, receipt, self._call, self._preamble_id, skips=skips)):
            return False
        self._use_window(window)
        self.has_unseen = bool(self._unseen(seen))
        self._chat.check_budget(self._over_budget)
        return True

    def request(self, messages: list[m.ModelMessage]) -> list[m.ModelMessage]:
        """The window, followed by the input that is not stored yet."""
        self._changes.note(kept := self._kept_clones(), are_stored=True)
        request = with_unstored([*kept, *self._pending], messages)
        if isinstance(last := messages[-1], m.ModelResponse):
            # The provider has suspended this response, and continues it now.
            return [*request, last]
        lost = lost_state(request, messages)
        if request and isinstance(outgoing := request[-1], m.ModelRequest):
            return [*request[:-1], replace(last, parts=[*outgoing.parts, *lost])]
        return [*request, replace(last, parts=lost)]

    async def close(self, messages: list[m.ModelMessage], error: BaseException | None, is_blocked: bool) -> None:
        """Stores what is left when the run ends, however it ends. `is_blocked`: a guard has raised the error."""
        has_begun = self._take(messages) or self._has_written or self._is_claimed
        try:
            if error is None:
                if await self._changes.store(messages):
                    self._version = None
                events = self._events(self._pending)
                outputs = [call for call in self._calls if call.tool_call_id == self.output_call]
                events += self._events([m.ModelRequest([result_of(call, FINAL_RESULT, "success") for call in outputs])])
                for event in events[-1:]:
                    event["metadata"][FRAMEWORK][ENDS_RUN] = True
                await self._finish(events)
            elif has_begun and self._failure is None:
                await self._finish(await self._interrupted(isinstance(error, Exception), is_blocked))
                await self._changes.store(messages)
                if is_blocked and self._has_new_results and has_met_results(error):
                    await self._changes.withhold_results()
        finally:
            # The tools of a cancelled run are cancelled only after this.
            self._failure = RuntimeError("the run has ended")
            await self._release()

    async def _interrupted(self, is_failure: bool, is_blocked: bool) -> list[Json]:
        """The last events of a run that has failed or was cancelled."""
        end = after_last_response(self._pending)
        is_cut = end > 0 and self._pending[end - 1].state == "interrupted"
        has_reached_tools = is_cut or self._is_claimed or end < len(self._pending)
        if (is_failure and not has_reached_tools) or (is_blocked and end > 0):
            # A validator or a guard has rejected the output, if there is any. No tool of a pending response has run.
            del self._pending[max(0, end - 1) :]
            end = len(self._pending)
            is_cut = False
            with suppress(Refused):
                await self._run.discard_text()
        events = self._events(self._pending[:end])
        if is_cut and is_failure and events:
            events[-1]["metadata"]["interrupted"] = "failed"
        # No hook has accepted the user messages and the data among the rest.
        rest = [without_data(message) for message in self._pending[end:]]
        events += [event for event in self._events(rest) if not is_user(event)]
        if has_reached_tools:
            # A call without a result leaves the window, so the model would not learn that its tool may have run.
            calls = [call for call in self._calls if self._resumed is None or call.tool_call_id in self._resumed]
            events += self._events([m.ModelRequest([interrupted(call) for call in calls])])
        return events

    async def _finish(self, events: list[Json]) -> None:
        said = max((at for at, event in enumerate(events) if event["role"] == "assistant"), default=len(events))
        await self._write(events[:said])
        if events[said:] and not self._run.end_with(events[said:]):
            try:
                await self._write(events[said:])
            except Refused as rejection:
                # The server has stored the text of the stopped reply.
                if rejection.code != "reply_ended":
                    raise

    def _take(self, messages: list[m.ModelMessage]) -> bool:
        """Makes the run's new messages pending, and returns whether a response is among them."""
        new = messages[self._start(messages) if self.taken is None else self.taken :]
        new = [message for message in new if message.state != "suspended"]
        self.taken = len(messages)
        self._pending += new
        return after_last_response(new) > 0

    def _start(self, messages: list[m.ModelMessage]) -> int:
        return next((at for at, message in enumerate(messages) if message.run_id == self._run_id), len(messages))

    def _events(self, messages: Sequence[m.ModelMessage], content: list[m.UserPromptPart] | None = None) -> list[Json]:
        """Converts the next messages to store. That opens their calls, and closes those that they answer."""
        events: list[Json] = []
        for message in messages:
            if isinstance(message, m.ModelResponse):
                if self._early:
                    message = replace(message, parts=[part for part in message.parts if part not in self._early])
                    self._early = []
                self._calls = message.tool_calls
                self._called_at = message.timestamp.isoformat()
                self._resumed = None
                self._has_crashed = False
                self._stored_content = []
                self._has_response |= message.run_id == self._run_id
                self.turn.open_calls = {call.tool_call_id for call in self._calls}
                receipt = changed(self._receipt) if self.is_rewritten else self._receipt
                issued = receipt if message.run_id == self._run_id else None
                events += [response_event(message, issued)] if message.parts else []
            else:
                message = message if content else self._without_stored_content(message)
                events += request_events(message, self.turn.open_calls, content or self._tool_content(message))
                self.turn.open_calls -= {p.tool_call_id for p in message.parts if isinstance(p, m.ToolReturnPart)}
        for event in events:
            event["metadata"][FRAMEWORK] |= self.loaded
        return events

    def _results(self) -> list[Json]:
        """The events of the pending results, without the other input."""
        events: list[Json] = []
        for request in takewhile(lambda message: isinstance(message, m.ModelRequest), self._pending):
            events += [event for event in self._events([request]) if event["role"] == "tool"]
        return events

    def _tool_content(self, request: m.ModelRequest) -> list[m.UserPromptPart]:
        """The `content` of each `ToolReturn`, which looks like a user prompt that follows the results."""
        prompts = [part for part in request.parts if isinstance(part, m.UserPromptPart)]
        if not any(isinstance(part, m.ToolReturnPart) for part in request.parts):
            return []
        if request.run_id is None:
            # Pydantic AI has merged the results with the next run's prompt.
            return prompts[:-1]
        if request.run_id != self._run_id or self._has_response:
            return prompts
        # The run's first request has the caller's own input, unless it answers deferred calls.
        return [] if self._resumed is None else prompts[:-1] if self._has_prompt else prompts

    def _without_stored_content(self, request: m.ModelRequest) -> m.ModelRequest:
        stored = [part for part in self._tool_content(request) if part.content in self._stored_content]
        return replace(request, parts=[part for part in request.parts if part not in stored]) if stored else request

    def _unstored(self, request: m.ModelMessage, known: set[datetime]) -> m.ModelMessage:
        assert isinstance(request, m.ModelRequest)
        request = self._without_stored_content(request)
        held = [p for p in request.parts if isinstance(p, m.ToolReturnPart) and p.tool_call_id in self.turn.open_calls]
        stored = [] if held else self._tool_content(request)
        prompts = [p for p in request.parts if is_input(p) and p.timestamp not in known and p not in stored]
        return replace(request, parts=[*held, *prompts])

    async def _flush(self, count: int) -> None:
        messages = self._pending[:count]
        self._pending = self._pending[count:]
        await self._write(self._events(messages))

    async def _write(self, events: list[Json]) -> None:
        if not events:
            return
        if not self._has_written and events[0]["role"] != "tool":
            return await self._begin_turn(events)
        if not self._has_written:
            # Of two requests with the same results, only one may go on.
            await self._claim()
        await self._append(events)
        self._has_written = True
        self._version = None

    async def _append(self, events: list[Json]) -> None:
        """Without a reply, nothing keeps a user message from coming between a request and its response."""
        version = self._version if self._run.reply is None and events[0]["role"] == "assistant" else None
        for attempt in range(1, ATTEMPTS_MAX + 1):
            try:
                await self._run.append(events, **present(if_version=version if attempt < ATTEMPTS_MAX else None))
                return
            except Refused as rejection:
                if rejection.code != "conflict" or version is None:
                    raise
            version = (await self._chat.get())["version"]
            await self._check_not_overtaken()

    async def _check_not_overtaken(self) -> None:
        seen = max((event.get("to_seq") or event["seq"] for event in self._window), default=0)
        if any([overtakes(FRAMEWORK, event) async for event in self._chat.events(seen + 1)]):
            raise overtaken(self._chat)

    async def _begin_turn(self, events: list[Json]) -> None:
        """The run's first write, which may replace a turn or continue one."""
        if events and events[0]["role"] == "tool":
            await self._claim()
        if self.turn.message_id and events and is_user(events[-1]):
            events[-1]["id"] = self.turn.message_id
        for attempt in range(1, ATTEMPTS_MAX + 1):
            try:
                if not await self._retry(events):
                    await self._save_input(events, self._version if attempt < ATTEMPTS_MAX else None)
                break
            except Refused as rejection:
                # An equal request may have got there first.
                if rejection.code not in ("conflict", "moved_on") or attempt == ATTEMPTS_MAX:
                    raise
                self._version = None
                await self._read_window()
        self._has_written = True
        self._version = None

    async def _retry(self, events: list[Json]) -> bool:
        """Continues the log's last turn, if it is unfinished and the run has the same user message or none."""
        asked = [event for event in self._window if is_user(event) and "to_seq" not in event]
        if not asked or is_finished(self._window[-1]) or any(not is_user(event) for event in events):
            return False
        question = asked[-1]
        replaces = self.turn.replaces
        if replaces and replaces["seq"] != question["seq"]:
            return False
        if events and (len(events) > 1 or not shared.says(FRAMEWORK, events[0]["content"], question)):
            return False
        if self.turn.message_id not in (None, question.get("id")):
            return False
        if self._run.if_replying() == "stop" and await self._chat.stop():
            raise moved_on(self._chat)
        if has_failed(last := self._window[-1]) and self._run.if_replying() != "proceed":
            self._version = (await self._chat.rewind(last["seq"] - 1, if_version=self._version))["version"]
        # Rejects the run if that turn's tools are still running, or its reply is open.
        await self._run.lock(self._version)
        await self._run.unlock()
        return True

    async def _save_input(self, events: list[Json], version: int | None) -> None:
        if replaces := self.turn.replaces:
            is_same = self.turn.message_id or self.turn.is_repeated or not replaces.get("erased")
            if len(events) == 1 and is_user(events[0]) and is_user(replaces) and "id" in replaces and is_same:
                # The server keeps an unchanged user message, and does not restore a redacted one.
                await self._run.sync([events[0] | {"id": replaces["id"]}], rewind=True)
            elif events:
                await self._run.append(events, rewind_to=replaces["seq"] - 1, if_version=version)
            else:
                await self._chat.rewind(replaces["seq"] - 1, if_version=version, if_replying=self._run.if_replying())
        elif self._version is None and not self._window:
            await self._run.sync(events)
        else:
            await self._run.append(events, if_version=None if self._is_claimed else version)
        if self._run.reply is not None:
            await self._run.lock()

    async def _claim(self) -> None:
        """Holds the turn while tools run, unless the log has moved on since the run chose them."""
        if self._is_claimed:
            return
        if self._run.reply is None and self._version is not None:
            # If the log has changed, the rest finds out how.
            with suppress(Refused):
                await self._run.lock(self._version)
                self._is_claimed = True
                return
        is_exposed = self._run.reply is None or not self._has_written
        await self._run.lock()
        if is_exposed and self._version is not None:
            self._run.base = {"version": self._version, "digests": ""}
            unseen = (await self._run.sync([]))["unseen"]
            self._run.base = None
            if unseen:
                if self._has_written:
                    await self._check_not_overtaken()
                raise moved_on(self._chat)
        self._is_claimed = True

    async def _release(self) -> bool:
        """Returns whether queued messages have joined the transcript."""
        try:
            if self._is_marked:
                await self._chat.update(metadata={STARTED: None}, touch=False)
        finally:
            self._is_claimed = self._is_marked = False
            have_joined = await self._run.unlock()
        return have_joined

    async def _read_window(self) -> None:
        try:
            window = await self._chat.read_window(self._call, self._preamble_id)
        except Refused as rejection:
            if rejection.code != "not_found" or self._has_written:
                raise
            return
        self._use_window(window)

    def _use_window(self, window: Json) -> None:
        self._window = self._with_times(window["messages"]) if "fallback" in window else window["messages"]
        self._over_budget = window.get("over_budget")
        self._receipt = receipt_of(window)
        self.layout = Layout.of(window)
        if self._has_written or self._version is None:
            self._version = window["version"]

    def _with_times(self, events: list[Json]) -> list[Json]:
        """The run's unstored parts find their place by timestamps, which a rewritten event must therefore keep."""
        times = {event["seq"]: time_of(event).isoformat() for event in self._window if "to_seq" not in event}
        return [
            event | {"inserted_at": times[event["seq"]]}
            if shared.is_rewritten(event) and event["seq"] in times
            else event
            for event in events
        ]

    def _kept_events(self) -> list[Json]:
        replaces = None if self._has_written else self.turn.replaces
        return [x for x in self._window if not replaces or (x.get("to_seq") or x["seq"]) < replaces["seq"]]

    def _kept(self) -> list[m.ModelMessage]:
        if (events := self._kept_events()) != self._converted[0]:
            self._converted = events, converted(events)
        return self._converted[1]

    def _kept_clones(self) -> list[m.ModelMessage]:
        """A run reuses its clones until a hook changes them."""
        old = {} if self.is_rewritten else self._clones
        self._clones = {id(message): old.get(id(message)) or (message, clone(message)) for message in self._kept()}
        return merged(arranged((own for _, own in self._clones.values()), self._id))


def without_prompts(message: m.ModelMessage, known: set[datetime]) -> m.ModelMessage:
    if isinstance(message, m.ModelResponse):
        return message
    return replace(message, parts=[p for p in message.parts if not (is_input(p) and p.timestamp in known)])


def without_data(message: m.ModelMessage) -> m.ModelMessage:
    if isinstance(message, m.ModelResponse):
        return message
    return replace(message, parts=[part for part in message.parts if not is_data(part)])


def interrupted(call: m.ToolCallPart) -> m.ToolReturnPart:
    return result_of(call, m.INTERRUPTED_TOOL_RETURN_CONTENT, outcome="interrupted")


def result_of(call: m.ToolCallPart, content: Any, outcome: Literal["success", "interrupted"]) -> m.ToolReturnPart:
    return m.ToolReturnPart(
        call.tool_name, content, call.tool_call_id, ui_visibility=call.ui_visibility, outcome=outcome
    )
