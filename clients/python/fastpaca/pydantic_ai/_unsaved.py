"""Tracks the messages and tool calls of a Pydantic AI run that are not stored yet, and converts them to events."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from itertools import takewhile
from typing import Any, Literal

from pydantic_ai import messages as m

from .._adapters.guards import CONTINUES
from .._types import Json
from ._framework import FINAL_RESULT
from ._messages import FRAMEWORK, is_input, prompts_of, request_events, response_event, results_of, with_own_metadata
from ._turn import after_last_response
from ._window import LastWindow


@dataclass
class Round:
    """The tool calls of the run's last response, and which of them have started or have a stored result."""

    calls: list[m.ToolCallPart] = field(default_factory=list)
    # The timestamp of the response that contains the calls.
    called_at: str = ""
    # The IDs of the tool calls that have no stored result yet.
    open: set[str] = field(default_factory=set)
    # The extra `ToolReturn.content` values that are already stored with their results, and must not be stored again.
    stored_content: list[object] = field(default_factory=list)
    # The calls that were stored ahead of their response, each in its own event. `run_stream` runs the tools of its last
    # response before it reports that response, and never reports their results.
    early: list[m.ToolCallPart] = field(default_factory=list)
    # The IDs of the calls that this run has started, if it resumes an earlier run's calls. Otherwise `None`.
    resumed: set[str] | None = None
    # Whether an earlier process has started the resumed calls' tools, and has died before it finished.
    has_crashed: bool = False

    @classmethod
    def of(cls, response: m.ModelResponse) -> Round:
        calls = response.tool_calls
        return cls(calls, response.timestamp.isoformat(), {call.tool_call_id for call in calls})

    def resume(self, response: m.ModelResponse) -> None:
        self.calls = response.tool_calls
        self.called_at = response.timestamp.isoformat()
        self.resumed = set()

    def add_early(self, call: m.ToolCallPart) -> None:
        self.calls = self.early = [*self.early, call]
        self.open.add(call.tool_call_id)

    def as_piece(self, response: Json) -> Json:
        """Marks a response's event with `CONTINUES` if earlier events already store some of the response's calls."""
        return with_own_metadata(response, {CONTINUES: True}) if self.early else response

    def ends_with(self, call: m.ToolCallPart) -> bool:
        """Whether the conversation can be unlocked together with storing this call's result.

        True if `call` is its response's only tool call, and was neither resumed from an earlier run nor stored ahead of
        its response.
        """
        return self.calls == [call] and self.resumed is None and not self.early

    def output(self, call_id: str | None) -> m.ModelRequest:
        """Returns a request with the fixed result for `call_id`, the output tool's call that has ended the run."""
        return m.ModelRequest([result_of(c, FINAL_RESULT, "success") for c in self.calls if c.tool_call_id == call_id])

    def interrupted(self) -> m.ModelRequest:
        """Returns a request with an "interrupted" result for each call whose tool may have started."""
        calls = [call for call in self.calls if self.resumed is None or call.tool_call_id in self.resumed]
        return m.ModelRequest([result_of(call, m.INTERRUPTED_TOOL_RETURN_CONTENT, "interrupted") for call in calls])


def result_of(call: m.ToolCallPart, content: Any, outcome: Literal["success", "interrupted"]) -> m.ToolReturnPart:
    return m.ToolReturnPart(
        call.tool_name, content, call.tool_call_id, ui_visibility=call.ui_visibility, outcome=outcome
    )


class Unsaved:
    def __init__(self, run_id: str | None, window: LastWindow) -> None:
        self._run_id = run_id
        self._window = window
        # `taken` counts the run's messages that `take` has processed. `messages` lists the processed messages that are
        # not stored yet.
        self.taken: int | None = None
        self.messages: list[m.ModelMessage] = []
        self.round = Round()
        # The metadata that records the run's loaded tools and capabilities. It is added to each event.
        self.loaded: Json = {}
        self.has_prompt = False
        self._has_response = False

    @property
    def response_end(self) -> int:
        """The position after the last unsaved response, or 0 if there is none."""
        return after_last_response(self.messages)

    def start(self, messages: list[m.ModelMessage]) -> int:
        """Returns the index of the first message that this run has created, or `len(messages)` if there is none."""
        return next((at for at, message in enumerate(messages) if message.run_id == self._run_id), len(messages))

    def take(self, messages: list[m.ModelMessage]) -> bool:
        """Adds the run's new messages, unless suspended, to the unsaved list. Returns whether any is a response."""
        new = messages[self.start(messages) if self.taken is None else self.taken :]
        new = [message for message in new if message.state != "suspended"]
        self.taken = len(messages)
        self.messages += new
        return after_last_response(new) > 0

    def skip_sent(self, messages: list[m.ModelMessage]) -> None:
        """Makes `take` skip all messages up to and including the last request.

        The position must be found again, because history processors and compactions replace the run's messages.
        """
        self.taken = max((at for at, each in enumerate(messages, 1) if isinstance(each, m.ModelRequest)), default=0)

    def pop(self, count: int | None = None) -> list[Json]:
        """Removes the first `count` messages, or all, and returns their events."""
        messages = self.messages[:count]
        self.messages = self.messages[len(messages) :]
        return self.events(messages)

    def drop_stored(self, known: set[datetime]) -> None:
        """Drops the parts of the unsaved requests that are already stored. `known` are the stored parts' timestamps."""
        self.messages = [rest for request in self.messages if (rest := self._unstored(request, known)).parts]

    def events(self, messages: Sequence[m.ModelMessage], content: list[m.UserPromptPart] | None = None) -> list[Json]:
        """Converts messages to events, and updates `round.open`, the IDs of the tool calls without a result."""
        events: list[Json] = []
        for message in messages:
            if isinstance(message, m.ModelResponse):
                events += self._response_events(message)
                continue
            request = message if content else self._without_stored_content(message)
            events += request_events(request, self.round.open, content or self.tool_content(request))
            self.round.open -= {result.tool_call_id for result in results_of([request])}
        for event in events:
            event["metadata"][FRAMEWORK] |= self.loaded
        return events

    def result_events(self) -> list[Json]:
        """Returns the events for the unsaved tool results that precede the first unsaved response."""
        requests = takewhile(lambda message: isinstance(message, m.ModelRequest), self.messages)
        return [event for event in self.events(list(requests)) if event["role"] == "tool"]

    def tool_content(self, request: m.ModelRequest) -> list[m.UserPromptPart]:
        """Returns the request's user prompts that are really a tool's extra `content`, from a `ToolReturn`."""
        prompts = prompts_of([request])
        if not results_of([request]):
            return []
        if request.run_id is None:
            # Exclude the last prompt. It is the next run's user message, which Pydantic AI has merged with the results.
            return prompts[:-1]
        if request.run_id != self._run_id or self._has_response:
            return prompts
        # In the run's first request, tools add content only if the run resumes deferred calls. If the caller has also
        # passed a prompt, that one comes last, and is not a tool's content.
        return [] if self.round.resumed is None else prompts[:-1] if self.has_prompt else prompts

    def _response_events(self, response: m.ModelResponse) -> list[Json]:
        self._window.conceal_errors(response)
        before = self.round
        if before.early:
            response = replace(response, parts=[part for part in response.parts if part not in before.early])
        self.round = Round.of(response)
        is_own = response.run_id == self._run_id
        self._has_response |= is_own
        receipt = self._window.response_receipt() if is_own else None
        return [before.as_piece(response_event(response, receipt))] if response.parts else []

    def _without_stored_content(self, request: m.ModelRequest) -> m.ModelRequest:
        stored = [part for part in self.tool_content(request) if part.content in self.round.stored_content]
        return replace(request, parts=[part for part in request.parts if part not in stored]) if stored else request

    def _unstored(self, request: m.ModelMessage, known: set[datetime]) -> m.ModelMessage:
        assert isinstance(request, m.ModelRequest)
        request = self._without_stored_content(request)
        held = [result for result in results_of([request]) if result.tool_call_id in self.round.open]
        stored = [] if held else self.tool_content(request)
        prompts = [p for p in request.parts if is_input(p) and p.timestamp not in known and p not in stored]
        return replace(request, parts=[*held, *prompts])
