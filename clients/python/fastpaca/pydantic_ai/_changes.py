"""Finds what hooks have changed in messages that are stored already, and edits their events to match.

A message that is missing was trimmed, and stays. So does all before the last response that preceded the run, because
the hooks have seen that in earlier runs.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import NamedTuple

from pydantic_ai import messages as m

from .._adapters import Chat, guards
from .._adapters import events as shared
from .._adapters.tool_parts import parts_of
from .._types import Json
from ._messages import (
    FRAMEWORK,
    parsed,
    prompt_parts,
    request_events,
    response_event,
    response_parts,
    result_parts,
    time_of,
)
from ._turn import since

Piece = m.ModelResponse | m.ToolReturnPart | m.UserPromptPart
# The timestamp of a response or a prompt. For a result, that of its response and the call's ID. For the `content` of a
# tool, that of its response and its position in the round.
Key = tuple[datetime | None, str | int | None]


class Tried(NamedTuple):
    """Stored messages before and after a trial."""

    given: list[m.ModelMessage]
    left: list[m.ModelMessage]


class Changes:
    def __init__(self, chat: Chat, run_id: str | None) -> None:
        self._chat = chat
        self._run_id = run_id
        # For each piece, digests of the forms that no hook has made. A window may have shortened it, for example.
        self._known: dict[Key, set[str]] = {}
        self._stored: set[Key] = set()

    def note(self, messages: Sequence[m.ModelMessage], *, are_stored: bool = False) -> None:
        for key, piece in pieces(self._recent(messages)):
            self._known.setdefault(key, set()).add(form(piece))
            self._stored.update([key] * are_stored)

    async def store(self, *lists: Sequence[m.ModelMessage], whole: Tried | None = None) -> bool:
        """Returns whether it has edited an event. The last change of a piece counts, and those of `whole` come last."""
        if whole:
            self.note(whole.given, are_stored=True)
            lists += (whole.left,)
        found = [each for messages in lists for each in pieces(self._recent(messages)) if each[0] in self._stored]
        found = [(key, piece) for key, piece in found if form(piece) not in self._known[key]]
        if not (changed := dict(found)):
            return False
        oldest = min(time for time, _ in changed if time)
        events = await since(self._chat, lambda event: guards.is_from_model(event) and time_of(event) <= oldest)
        stored = in_call_order([(event, message) for event in events if (message := own_message(event))])
        new = {id(old): changed[key] for key, old in pieces([message for _, message in stored]) if key in changed}
        verdicts = []
        for event, message in stored:
            if (masked := with_pieces(message, new)) is not message:
                # Results and prompts are new to the hooks, even if an earlier run has stored them.
                is_own = message.run_id == self._run_id or isinstance(message, m.ModelRequest)
                verdicts.append(guards.Verdict(event["seq"], edit_of(event, masked), "ai-sdk", is_own=is_own))
        await guards.carry_out(self._chat, verdicts)
        for key, piece in found:
            self._known[key].add(form(piece))
        return bool(verdicts)

    async def withhold(self, blocked: Mapping[str, guards.Stop]) -> None:
        """Replaces the results of these calls of the last round by a notice. The calls stay answered."""
        verdicts = []
        for event in guards.unseen(await guards.last_turn(self._chat)) if blocked else ():
            if not (message := own_message(event)):
                verdicts += withheld_foreign(event, blocked)
            if not (message and isinstance(result := message.parts[0], m.ToolReturnPart)):
                continue
            if (stop := blocked.get(result.tool_call_id)) and result.outcome != "interrupted":
                notice = m.ToolReturnPart(result.tool_name, guards.WITHHELD, result.tool_call_id)
                edit = edit_of(event, m.ModelRequest([notice], run_id=message.run_id))
                verdicts.append(guards.Verdict(event["seq"], edit, "ai-sdk", stop))
        await guards.carry_out(self._chat, verdicts)

    def _recent(self, messages: Sequence[m.ModelMessage]) -> Sequence[m.ModelMessage]:
        for at in reversed(range(len(messages))):
            if isinstance(messages[at], m.ModelResponse) and messages[at].run_id != self._run_id:
                return messages[at:]
        return messages


def pieces(messages: Sequence[m.ModelMessage]) -> Iterator[tuple[Key, Piece]]:
    round = None
    position = None
    for message in messages:
        if isinstance(message, m.ModelResponse):
            round = message.timestamp
            position = None
            yield (round, None), message
            continue
        has_results = False
        for part in message.parts:
            if isinstance(part, m.ToolReturnPart) and round:
                has_results = True
                yield (round, part.tool_call_id), part
            elif isinstance(part, m.UserPromptPart):
                yield (part.timestamp, ""), part
                if has_results:
                    yield (round, position := (position or 0) + 1), part


def form(piece: Piece) -> str:
    if isinstance(piece, m.ModelResponse):
        return shared.digest([part for part in response_parts(piece) if part["type"] != "reasoning"])
    return shared.digest(result_parts(piece) if isinstance(piece, m.ToolReturnPart) else prompt_parts(piece))


def own_message(event: Json) -> m.ModelMessage | None:
    """`None` if another writer has appended or edited it, which takes precedence."""
    original = shared.original(FRAMEWORK, event)
    return parsed(original) if original else None


def withheld_foreign(event: Json, blocked: Mapping[str, guards.Stop]) -> list[guards.Verdict]:
    """For results that the application has appended, which would stop every later run. The log keeps them."""
    results = [part for part in parts_of(event) if part["type"] == "tool-result" and event["role"] == "tool"]
    if not (stops := [blocked[result["toolCallId"]] for result in results if result["toolCallId"] in blocked]):
        return []
    # Those in the AI SDK's format keep their files.
    stored = {part.get("toolCallId"): part for part in event["parts"] if part["type"] == "tool-result"}
    content = []
    for result in results:
        id = result["toolCallId"]
        parts = [shared.text(guards.WITHHELD if id in blocked else result["text"])]
        rebuilt = shared.tool_result(id, result["toolName"] or "tool", parts, result["failed"])
        content.append(rebuilt if id in blocked else stored.get(id, rebuilt))
    return [guards.Verdict(event["seq"], {"role": "tool", "content": content}, "ai-sdk", stops[0], is_own=False)]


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


def with_pieces(message: m.ModelMessage, new: dict[int, Piece]) -> m.ModelMessage:
    """The message itself if nothing differs. `new` has the replacements by the `id` of the old pieces."""
    if isinstance(message, m.ModelResponse):
        other = new.get(id(message), message)
        assert isinstance(other, m.ModelResponse)
        # A call is dropped by a trimmer, and its tool may have run.
        has_calls = [call.tool_call_id for call in other.tool_calls] == [c.tool_call_id for c in message.tool_calls]
        return replace(message, parts=other.parts) if has_calls and form(other) != form(message) else message
    parts = list(message.parts)
    for at, part in enumerate(parts):
        piece = new.get(id(part))
        if isinstance(piece, m.ToolReturnPart | m.UserPromptPart) and isinstance(
            part, m.ToolReturnPart | m.UserPromptPart
        ):
            parts[at] = replace(piece, timestamp=part.timestamp) if form(piece) != form(part) else part
    return message if parts == list(message.parts) else replace(message, parts=parts)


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
