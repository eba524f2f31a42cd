"""Keeps a mask from being applied twice, when the hooks of a request meet a text that they have masked already.

In doubt, the second mask stays: it may be another one, which the text still needs.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

from pydantic_ai import messages as m

from .._adapters import trials
from .._adapters.events import text_of
from .._adapters.guards import Stop
from .._cache import clone
from .._types import Json
from ._messages import time_of
from ._pieces import words_of
from ._screen import LastRound, Trial, prompts_of, words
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


def unwrap_repeats(messages: Messages, given: Messages) -> None:
    """Restores each text of the `given` round that the hooks have only wrapped in what it was wrapped in already."""
    texts = contents(given)
    for part in newest(messages):
        if isinstance(text := texts.get(key(part)), str) and text and isinstance(part.content, str):
            before, found, after = part.content.partition(text)
            if found and text.startswith(before) and text.endswith(after):
                part.content = text


async def replace_anything(trial: Trial, round: LastRound, left: Messages) -> bool:
    """Whether the hooks have changed a failed run's round, and would replace its results whatever they say."""

    async def ask(texts: dict[str, str]) -> dict[str, str]:
        stand_ins = {call: m.ModelRequest([replace(round.results[call], content=text)]) for call, text in texts.items()}
        again = await trial.of_request(round.with_results(stand_ins).messages(), trial.ctx.run_step + 1)
        return {} if isinstance(again, Stop) else {str(name): str(text) for name, text in contents(again).items()}

    given = contents(round.messages())
    if all(given.get(name, content) == content for name, content in contents(left).items()):
        return False
    texts = {call: words_of(result, *round.content.get(call, ())) for call, result in round.results.items()}
    return await trials.replace_anything(texts, ask)


def keeping_guarded(guarded: Messages, window: Messages) -> Callable[[Messages], None]:
    """For hooks that run on a `window` after they have left `guarded`. The result restores what these two share."""
    before = contents(guarded)
    shared = {key(part): clone(part.content) for part in newest(window) if before.get(key(part)) == part.content}

    def restore(messages: Messages) -> None:
        for part in newest(messages):
            part.content = shared.get(key(part), part.content)

    return restore


def contents(messages: Messages) -> dict[object, Any]:
    return {key(part): part.content for part in newest(messages)}


def key(part: Text) -> object:
    return part.tool_call_id if isinstance(part, m.ToolReturnPart) else part.timestamp


def newest(messages: Messages) -> list[Text]:
    parts = [part for message in messages[after_last_response(messages) :] for part in message.parts]
    return [part for part in parts if isinstance(part, m.UserPromptPart | m.ToolReturnPart)]
