"""The open tool round of a run of Pydantic AI: the calls of its last response, and what has become of them."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Literal

from pydantic_ai import messages as m

from .._adapters.guards import CONTINUES
from .._types import Json
from ._framework import FINAL_RESULT
from ._messages import with_own_metadata


@dataclass
class Round:
    calls: list[m.ToolCallPart] = field(default_factory=list)
    # The timestamp of their response.
    called_at: str = ""
    # The IDs of the calls whose results the log lacks.
    open: set[str] = field(default_factory=set)
    # The `content` that the tools have returned, which is stored with their results.
    stored_content: list[object] = field(default_factory=list)
    # `run_stream` runs the tools of its last response before it reports that response, and never reports their
    # results. These calls are stored on their own.
    early: list[m.ToolCallPart] = field(default_factory=list)
    # If the calls are an earlier run's: the IDs of those whose tools this run has started.
    resumed: set[str] | None = None
    # Whether a process has died after it had started those tools.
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
        """Marks the event of a response if some of its calls are stored already."""
        return with_own_metadata(response, {CONTINUES: True}) if self.early else response

    def ends_with(self, call: m.ToolCallPart) -> bool:
        """Whether nothing else of the round is left to store after this call's result."""
        return self.calls == [call] and self.resumed is None and not self.early

    def output(self, call_id: str | None) -> m.ModelRequest:
        """The result of the call that holds the run's output."""
        return m.ModelRequest([result_of(c, FINAL_RESULT, "success") for c in self.calls if c.tool_call_id == call_id])

    def interrupted(self) -> m.ModelRequest:
        """A result for each call whose tool may have started."""
        calls = [call for call in self.calls if self.resumed is None or call.tool_call_id in self.resumed]
        return m.ModelRequest([result_of(call, m.INTERRUPTED_TOOL_RETURN_CONTENT, "interrupted") for call in calls])


def result_of(call: m.ToolCallPart, content: Any, outcome: Literal["success", "interrupted"]) -> m.ToolReturnPart:
    return m.ToolReturnPart(
        call.tool_name, content, call.tool_call_id, ui_visibility=call.ui_visibility, outcome=outcome
    )
