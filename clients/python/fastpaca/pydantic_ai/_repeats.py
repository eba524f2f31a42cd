"""Keeps a mask from being applied twice, when the hooks of a request meet a text that they have masked already.

In doubt, the second mask stays: it may be another one, which the text still needs.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from pydantic_ai import RunContext
from pydantic_ai import messages as m

from .._adapters import guards, trials
from .._adapters.events import answers, text_of
from .._cache import clone
from .._types import Json
from ._framework import guards_of
from ._messages import time_of, to_messages
from ._screen import Trial, prompts_of, words
from ._turn import after_last_response

Messages = Sequence[m.ModelMessage]
Text = m.UserPromptPart | m.ToolReturnPart


def drop_repeats(messages: Messages, waiting: list[Json], has_prompt: bool) -> None:
    """Takes out of the waiting messages what the real hooks have added although their trial had added it."""
    texts = [text_of(event["parts"]) for event in waiting]
    times = set(map(time_of, waiting))
    for part in prompts_of(messages[after_last_response(messages) :]) if waiting else ():
        if part.timestamp in times or not has_prompt:
            left = words(part)
            stored = max((text for text in texts if text in left), key=len, default="")
            if (once := trials.without_repeats(stored, left)) != left:
                files = [item for item in part.content if not isinstance(item, str)]
                part.content = [once, *files] if files else once


async def undo_repeats(ctx: RunContext[Any], window: list[Json], request: Messages, *others: Messages) -> None:
    """Restores each text that has passed, if the real hooks have done to it only what another trial does."""
    for event in filter(trials.has_passed, guards.unseen(window)):
        history = to_messages(window[: window.index(event) + 1], ctx.conversation_id)
        # A result follows its own call, which may be in an earlier piece of the response.
        while history and not any(is_from(event, part) for part in texts_of(history[-1:])):
            history.pop()
        part = next((part for part in texts_of(history[-1:]) if is_from(event, part)), None)
        if part is None or any(other.content == part.content for other in candidates(part, request)):
            continue
        again = await masked_again(ctx, history, part)
        for other in (each for messages in (request, *others) for each in candidates(part, messages)):
            if again and other.content == again.content:
                other.content = clone(part.content)


async def masked_again(ctx: RunContext[Any], history: list[m.ModelMessage], part: Text) -> Text | None:
    """What the hooks make of a part of the history's last message."""
    trial = Trial(ctx, around_request=guards_of(ctx))
    if isinstance(part, m.UserPromptPart):
        asked = await trial.ask(history[:-1], history[-1])
        return None if isinstance(asked, guards.Stop) else prompts_of([asked])[0]
    left = await trial.left(history, ctx.run_step + 1)
    return None if isinstance(left, guards.Stop) else {key(each): each for each in texts_of(left)}.get(key(part))


def keeping_guarded(guarded: Messages, window: Messages) -> Callable[[Messages], None]:
    """For hooks that run on a `window` after they have left `guarded`. The result restores what these two share."""
    before = {key(part): part.content for part in newest(guarded)}
    shared = {key(part): clone(part.content) for part in newest(window) if before.get(key(part)) == part.content}

    def restore(messages: Messages) -> None:
        for part in newest(messages):
            part.content = shared.get(key(part), part.content)

    return restore


def candidates(part: Text, messages: Messages) -> list[Text]:
    """What a part may have become. A hook that builds a new prompt gives it a new timestamp."""
    same = [other for other in texts_of(messages) if key(other) == key(part)][-1:]
    return same or [other for other in newest(messages) if type(other) is type(part)]


def is_from(event: Json, part: Text) -> bool:
    return answers(part.tool_call_id, event) if isinstance(part, m.ToolReturnPart) else event["role"] == "user"


def key(part: Text) -> object:
    return part.tool_call_id if isinstance(part, m.ToolReturnPart) else part.timestamp


def newest(messages: Messages) -> list[Text]:
    return texts_of(messages[after_last_response(messages) :])


def texts_of(messages: Messages) -> list[Text]:
    return [part for x in messages for part in x.parts if isinstance(part, m.UserPromptPart | m.ToolReturnPart)]
