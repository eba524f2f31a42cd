"""Works out where a run of Pydantic AI continues its conversation.

A `message_history` cannot be synced as a whole: it may lack the runs that were started without one, history
processors trim and rewrite it, and a browser may have forged it. So only its end counts, and the log supplies the rest.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from itertools import takewhile

from pydantic_ai import messages as m

from .._adapters import Chat
from .._adapters.events import says
from .._adapters.guards import last_turn
from .._adapters.stale import finished_turns, stale_list
from .._adapters.tool_parts import has_calls, has_results, parts_of
from .._data.messages import is_note
from .._http import Refused, log
from .._types import Json
from ._framework import FINAL_RESULT, ui_id
from ._messages import FRAMEWORK, prompt_parts, prompts_of, results_of, time_of, to_messages

# The key, in the adapter's part of an event's metadata, that marks the last event of a finished run.
ENDS_RUN = "ends_run"

Prompt = str | Sequence[m.UserContent]


@dataclass
class Turn:
    # The messages that the Pydantic AI run starts with, as `ctx.messages`.
    history: list[m.ModelMessage]
    # The messages of `history` that still have to be stored, such as a history from another conversation.
    adopted: list[m.ModelMessage] = field(default_factory=list)
    # The first event that an edit or a regenerate replaces.
    replaces: Json | None = None
    # The ID that a browser gave to its user message.
    message_id: str | None = None
    # The IDs of the last response's tool calls that have no stored result yet, and of its calls that have one.
    open_calls: set[str] = field(default_factory=set)
    answered: set[str] = field(default_factory=set)
    # Whether the run continues from a message that is already stored, as in a retry, a regenerate or a reply to a
    # queued message.
    is_repeated: bool = False
    # Set if the application has replaced an output tool's result in the history, for example to object to the output:
    # the stored event, and its replacement.
    feedback: tuple[Json, m.ModelRequest] | None = None


async def find_turn(
    chat: Chat, id: str | None, history: list[m.ModelMessage], prompt: Prompt | None, has_answers: bool
) -> Turn:
    """Finds where the run continues. `has_answers` is true if it was given results or approvals for deferred calls."""
    turn = await locate(chat, id, history, prompt is not None, has_answers)
    if not turn.replaces or turn.message_id or chat.may_rewind:
        return turn
    # A regenerate keeps its user message, either in the history or as the prompt.
    is_same_prompt = prompt is not None and says(FRAMEWORK, prompt_parts(m.UserPromptPart(prompt)), turn.replaces)
    if await has_finished_turn(chat, turn.replaces["seq"] + (turn.is_repeated or is_same_prompt)):
        raise stale_list(chat.id)
    return turn


async def has_finished_turn(chat: Chat, from_seq: int) -> bool:

    def finishes(event: Json) -> bool:
        return is_finished(event) and ("interrupted" not in event["metadata"] or is_of_run(event))

    return bool(finished_turns([event async for event in chat.events(from_seq, include_taken_back=False)], finishes))


async def locate(
    chat: Chat, id: str | None, history: list[m.ModelMessage], has_prompt: bool, has_answers: bool
) -> Turn:
    if any(message.run_id is None and ui_id(message) for message in history):
        return await browser_turn(chat, id, history)
    if not history:
        return await turn_from_log(chat, id, has_prompt, has_answers)

    # Drop the empty response that a stream leaves when it fails before its first token. The log does not contain it.
    history = [
        message for message in history if message.parts or message.state != "interrupted" or message.kind == "request"
    ]
    own = [at for at, message in enumerate(history) if message.conversation_id == id]
    # Find where the history ends and the input begins. If the run has neither a prompt nor deferred results, the
    # requests after the last response are its input.
    end = len(history) if has_prompt or has_answers else after_last_response(history)
    if not own:
        return Turn(history, adopted=[] if await since(chat, lambda _: True) else history[:end])

    turn = Turn(history, adopted=history[own[-1] + 1 : end], is_repeated=own[-1] >= end)
    if position := after_last_response(history[: own[-1] + 1]):
        awaits = has_answers or (not has_prompt and bool(unanswered(history[position - 1 :])))
        await continue_after(chat, id, turn, history[position - 1 :], awaits)
    elif turn.is_repeated:
        turn.replaces = await regenerated(chat, history[-1])
    return turn


async def turn_from_log(chat: Chat, id: str | None, has_prompt: bool, has_answers: bool) -> Turn:
    """Finds where a run without a `message_history` continues."""
    if has_answers:
        turn = resumed(await since(chat, is_user), id)
        if not (turn.open_calls or turn.answered):
            raise moved_on(chat)
        return turn
    # Without a prompt, the run replies to the user message that the log ends with, such as a queued one.
    last = [] if has_prompt else await since(chat, lambda _: True)
    return resumed(last, id) if last and is_user(last[0]) else Turn([])


async def regenerated(chat: Chat, request: m.ModelMessage) -> Json | None:
    """Returns the first event that a regenerate replaces, for a history without a response.

    Returns `None` if no stored user message matches the last prompt in `request`, or if no turn has finished since.
    """
    said = list(map(prompt_parts, prompts_of([request])))

    def is_same(event: Json) -> bool:
        return is_user(event) and event["parts"] == said[-1]

    later = await since(chat, is_same) if said else []
    return first_finished(later, True) if later and is_same(later[0]) else None


async def continue_after(chat: Chat, id: str | None, turn: Turn, end: list[m.ModelMessage], awaits: bool) -> None:
    """Fills in `turn` by comparing the log with `end`, the given history from its last response on.

    `awaits` is true if the run resumes that response's tool calls. This function then raises `moved_on` if the
    transcript does not contain the response, or has continued beyond the response's tool results.
    """
    response = end[0]
    assert isinstance(response, m.ModelResponse)

    def is_response(event: Json) -> bool:
        return event["role"] == "assistant" and time_of(event) == response.timestamp

    events = await since(chat, is_response)
    # Another writer may have stored the response as several events.
    after = max((at for at, event in enumerate(events, 1) if is_response(event)), default=0)
    if not after:
        if awaits:
            raise moved_on(chat)
        log.warning("%r lacks the last response of `message_history`, so the run continues the log.", chat.id)
        return
    results = list(takewhile(lambda event: has_results(event) or event["role"] == "system", events[after:]))
    later = events[after + len(results) :]
    if awaits and later:
        raise moved_on(chat)
    turn.replaces = first_finished(later, turn.is_repeated)
    turn.feedback = feedback_on(results, end[1:])
    if later:
        return
    stored = to_messages(events, id)
    turn.open_calls = unanswered(stored)
    turn.answered = {call.tool_call_id for call in response.tool_calls} - turn.open_calls
    if awaits and (missing := turn.answered & unanswered(end)):
        # Add the stored results to the history, because an earlier attempt has already run these tools.
        parts = [result for result in results_of(stored[-1:]) if result.tool_call_id in missing]
        turn.history = [*turn.history, m.ModelRequest(parts)]


def feedback_on(results: list[Json], following: list[m.ModelMessage]) -> tuple[Json, m.ModelRequest] | None:
    """Finds an output tool's result that the application has replaced, with `output_tool_return_content`."""
    own = [event for event in results if FRAMEWORK in event["metadata"]]
    outputs = {p["toolCallId"]: event for event in own for p in parts_of(event) if p.get("text") == FINAL_RESULT}
    for request in takewhile(lambda message: isinstance(message, m.ModelRequest), following):
        for part in results_of([request]):
            if part.tool_call_id in outputs and part.content != FINAL_RESULT:
                return outputs[part.tool_call_id], m.ModelRequest([part], run_id=request.run_id)
    return None


async def browser_turn(chat: Chat, id: str | None, history: list[m.ModelMessage]) -> Turn:
    """Finds where a run with a browser's history continues.

    A browser can forge messages, so only its new user messages and its results for open tool calls are used.
    """
    end = after_last_response(history)
    prompts, results = prompts_of(history[end:]), results_of(history[end:])
    # Keep any system prompts. Pydantic AI's UI adapter has removed the browser's, unless the application allows them.
    system = [part for part in history[0].parts if isinstance(part, m.SystemPromptPart)]
    asked = max((at for at in range(end) if prompts_of([history[at]]) and ui_id(history[at])), default=None)
    asked_id = None if asked is None else ui_id(history[asked])

    turn = Turn([], message_id=ui_id(history[-1]) if prompts else None)
    if end and prompts and not await since(chat, lambda _: True):
        log.warning(
            "%r is empty, but the browser has sent earlier messages. The model does not get them, since a browser can "
            "forge them. To keep them, import the chat before its next turn.",
            chat.id,
        )
    if turn.message_id:
        turn.replaces = await user_message(chat, turn.message_id)
    if len(prompts) > 1:
        # Drop the prompts that failed runs have already stored. Pydantic AI joins all user messages without a reply
        # into one request.
        prompts = prompts[min(await count_unanswered(chat, asked_id, turn.replaces), len(prompts) - 1) :]

    if not prompts or (results and not turn.replaces):
        if found := await open_round(chat, id, asked_id, call_ids(history[asked or 0 : end])):
            turn = replace(found, message_id=turn.message_id)
        elif not prompts:
            raise moved_on(chat)
    if answers := [result for result in results if result.tool_call_id in turn.open_calls]:
        turn.history.append(m.ModelRequest(answers))
    if prompts:
        turn.history.append(m.ModelRequest(prompts))
    if system:
        turn.history.insert(0, m.ModelRequest(system))
    return turn


async def user_message(chat: Chat, id: str) -> Json | None:
    """Reads the user message with this ID, if any. Raises if the ID names another kind of message."""
    known = [event async for event in chat.events(id=id, include_taken_back=False)]
    if known and not is_user(known[-1]):
        raise moved_on(chat)
    return known[-1] if known else None


async def count_unanswered(chat: Chat, asked_id: str | None, replaces: Json | None) -> int:
    """Counts the stored user messages after the last finished turn or the message `asked_id`, whichever is later.

    Ignores the events from `replaces` on, which the run will rewind.
    """

    def is_kept(event: Json) -> bool:
        return not replaces or event["seq"] < replaces["seq"]

    def is_earlier(event: Json) -> bool:
        return is_kept(event) and (is_finished(event) or event.get("id", "") == asked_id)

    return sum(is_user(event) and is_kept(event) and not is_earlier(event) for event in await since(chat, is_earlier))


async def open_round(chat: Chat, id: str | None, asked_id: str | None, sent: list[str]) -> Turn | None:
    """Returns the log's last turn if it ends with the tool round that the browser responds to, or else `None`.

    `sent` are the IDs of the tool calls in the browser's history after the user message `asked_id`.
    """
    events = await since(chat, is_user)
    found = resumed(events, id)
    # Models reuse call IDs, so a result or an approval must belong to the same user message and the same round.
    is_same_turn = asked_id is None or (events and events[0].get("id") == asked_id)
    stored = call_ids(found.history)
    is_same_round = any(0 < sent.count(call) == stored.count(call) for call in found.open_calls | found.answered)
    return found if is_same_turn and is_same_round else None


def resumed(events: list[Json], id: str | None) -> Turn:
    """Builds the `Turn` with which a run continues `events`, the last turn in the log."""
    history = to_messages(events, id)
    last = history[max(0, after_last_response(history) - 1) :]
    open_calls = unanswered(last)
    return Turn(history, open_calls=open_calls, answered=set(call_ids(last)) - open_calls, is_repeated=True)


async def since(chat: Chat, is_first: Callable[[Json], bool], page: int = 32) -> list[Json]:
    """Reads the transcript from the newest message that satisfies `is_first`, or from the start if none does."""
    events = await last_turn(chat, lambda event: is_message(event) and is_first(event), page)
    return list(filter(is_message, events))


def is_message(event: Json) -> bool:
    return event.get("erased") or not is_note(event)


def first_finished(events: list[Json], by_anyone: bool) -> Json | None:
    """Returns the first event of the first finished turn in `events`, from which the run will rewind, or `None`.

    Without `by_anyone`, only turns that a Pydantic AI run has finished count. The application never received the
    messages of failed runs, stopped runs or other writers, so a history that omits them does not ask for a rewind.
    """
    starts = [at for at, event in enumerate(events) if at == 0 or is_user(event)]
    for start, end in zip(starts, [*starts[1:], None], strict=False):
        turn = [event for event in events[start:end] if by_anyone or is_of_run(event)]
        if turn and is_finished(turn[-1]):
            return events[start]
    return None


def is_of_run(event: Json) -> bool:
    kept = event["metadata"].get(FRAMEWORK)
    return bool(kept and (kept.get(ENDS_RUN) or not event["metadata"].get("interrupted")))


def is_finished(last: Json) -> bool:
    """Whether a turn that ends with this event needs no further request to the model."""
    if last["metadata"].get(FRAMEWORK, {}).get(ENDS_RUN):
        return True
    if last["role"] == "tool":
        # Recognise a finished run by its output tool's fixed result, because earlier releases did not set `ENDS_RUN`.
        return any(part.get("text") == FINAL_RESULT for part in parts_of(last))
    return last["role"] == "assistant" and not has_calls(last) and not has_failed(last)


def has_failed(event: Json) -> bool:
    return event["role"] == "assistant" and event["metadata"].get("interrupted") in ("failed", "abandoned")


def unanswered(messages: Sequence[m.ModelMessage]) -> set[str]:
    return set(call_ids(messages)) - {result.tool_call_id for result in results_of(messages)}


def call_ids(messages: Sequence[m.ModelMessage]) -> list[str]:
    return [part.tool_call_id for message in messages for part in message.parts if isinstance(part, m.ToolCallPart)]


def after_last_response(messages: Sequence[m.ModelMessage]) -> int:
    return next((at for at in range(len(messages), 0, -1) if isinstance(messages[at - 1], m.ModelResponse)), 0)


def is_user(event: Json) -> bool:
    return event["role"] == "user" and not has_results(event)


def moved_on(chat: Chat) -> Refused:
    return Refused(409, {"error": "moved_on", "message": f"{chat.id!r} has moved on since this run's history"})
