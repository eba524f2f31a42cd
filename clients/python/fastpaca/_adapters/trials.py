"""Finds out what an agent's hooks object to, by asking them.

An error is not a verdict: a lookup may time out, or a limit may be reached. So if the hooks stop at a text, they get a
stand-in, and then the text again. Only "stop, pass, stop" shows that the text is the cause.
"""

from __future__ import annotations

import asyncio
import difflib
import functools
import random
import re
import string
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol, TypeVar

from .._model_call.recovery import is_unconnected, status_of
from .._types import Format, Json
from .events import digest, text, text_of, with_parts
from .files import files_of
from .guards import RESULTS_APART, WITHHELD, Stop, Verdict
from .tool_parts import TEXTS

T = TypeVar("T")

# The stand-in for a user message if the conversation has no other that passes.
GREETING = "Hello"


class Hooks(Protocol[T]):
    """A framework's hooks before a model call. `T` is that framework's message."""

    # That of the `parts`.
    format: Format

    async def ask(self, history: list[T], message: T) -> T | Stop:
        """What they leave of a user message that is the input of a run."""

    def parts(self, message: T) -> list[Json]: ...


@dataclass
class Findings:
    verdicts: list[Verdict] = field(default_factory=list)
    # The `identity` of each message that may reach a model, after its verdict.
    passed: set[str] = field(default_factory=set)
    # A stop that no text is the cause of. The messages from there on still wait, so no model may be called.
    undecided: Stop | None = None

    def stop(self, has_input: bool) -> Stop | None:
        """Why the run must end. Without input, it also ends if the hooks have blocked every message."""
        is_all_blocked = self.verdicts and not (has_input or self.passed)
        return self.undecided or (self.verdicts[-1].stop if is_all_blocked else None)


def identity(parts: list[Json]) -> str:
    """Stays the same if an edit of an earlier message gives this one a new seq."""
    return digest([text_of(parts), files_of(parts)])


def unpassed(events: Iterable[Json], passed: Collection[str]) -> list[Json]:
    return [event for event in events if identity(event["parts"]) not in passed]


async def try_messages(
    hooks: Hooks[T],
    history: list[T],
    waiting: Sequence[tuple[Json, Sequence[T]]],
    user_messages: Sequence[T],
    greeting: T,
) -> Findings:
    """Tries each waiting event's message after the `history` and the messages that have passed.

    `user_messages` are the conversation's user messages, including the waiting ones and the run's own.
    """
    found = Findings()
    history = list(history)
    pending = [hooks.parts(message) for _, messages in waiting for message in messages[:1]]
    for event, messages in waiting:
        if not messages:
            # The model gets nothing of it either.
            found.passed.add(identity(event["parts"]))
            continue
        given = hooks.parts(messages[0])
        left = await hooks.ask(history, messages[0])
        if isinstance(left, Stop):
            others = [other for other in user_messages if hooks.parts(other) != given]
            # The newest may still wait, and a guard of the topic may block it as well as the greeting.
            passed = [other for other in others if hooks.parts(other) not in pending]
            known = [*others[-1:], *(other for other in passed[-1:] if other is not others[-1])]
            # During an outage, those may pass from a cache.
            stand_ins = [greeting, *known] if is_outage(left) else [*known, greeting]
            if not (stop := await stop_again(hooks, history, messages[0], stand_ins, greeting)):
                found.undecided = left
                break
            found.verdicts.append(Verdict(event["seq"], with_results(with_parts(event, [])), stop=stop))
            continue
        history.append(left)
        pending.remove(given)
        if edit := edit_of(event, given, hooks.parts(left), hooks.format):
            found.verdicts.append(Verdict(event["seq"], with_results(edit)))
        found.passed.add(identity((edit or event)["parts"]))
    return found


async def stop_again(hooks: Hooks[T], history: list[T], message: T, stand_ins: Sequence[T], greeting: T) -> Stop | None:
    """The hooks' second stop at a message, after they have passed a stand-in."""
    for stand_in in stand_ins:
        if not isinstance(left := await hooks.ask(history, stand_in), Stop):
            left = await hooks.ask(history, message)
            return left if isinstance(left, Stop) else None
        if stand_in is greeting and is_outage(left):
            break
    return None


async def try_results(
    results: Sequence[str],
    histories: Sequence[list[T]],
    ask: Callable[[list[T], set[str]], Awaitable[list[T] | Stop]],
    ask_without: Callable[[], Awaitable[object]],
) -> tuple[list[T] | Stop, dict[str, Stop]]:
    """Tries a failed run's last round as the newest message. Returns what the hooks leave, and the results they block.

    A limit on a run's steps stops at the whole turn, whatever its results say. So if the turn has earlier rounds, the
    second of the `histories` lacks them.
    """
    for history in histories:
        left = await ask(history, set())
        if not isinstance(left, Stop):
            return left, {}
        if history is histories[-1] or not isinstance(await ask(history, set(results)), Stop):
            break
    if blocked := await blocked_results(results, functools.partial(ask, history), ask_without):
        # Other hooks may mask the results that are left.
        left = await ask(history, set(blocked)) if len(blocked) < len(results) else []
    return left, blocked


async def blocked_results(
    results: Sequence[str],
    ask: Callable[[set[str]], Awaitable[object]],
    ask_without: Callable[[], Awaitable[object]] | None,
) -> dict[str, Stop]:
    """After the hooks have stopped at a round: the results that are the cause.

    `ask` passes the round through the hooks, with a notice in place of the given results. A hook that counts or parses
    results stops at notices too, and would stop every later run. So a later run also gives `ask_without`, which passes
    the newest user message without the round.
    """
    blocked: dict[str, Stop] = {}
    if results and not isinstance(await ask(set(results)), Stop):
        for at, result in enumerate(results):
            if isinstance(left := await ask({*blocked, *results[at + 1 :]}), Stop):
                blocked[result] = left
    elif results and ask_without and not isinstance(await ask_without(), Stop):
        left = await ask(set())
        if isinstance(left, Stop) and not is_outage(left):
            blocked = dict.fromkeys(results, left._replace(is_at_text=False))
    return blocked


async def taken_for_repeats(
    results: Mapping[str, str], ask: Callable[[dict[str, str]], Awaitable[Mapping[str, str]]]
) -> set[str]:
    """Of a failed run's results that the hooks have changed: those that they replace if they have met them before.

    They get a new stand-in of each text's size, twice. `ask` returns what they leave of each, or nothing if they stop.
    """
    stand_ins = {id: f"{new_word()} {WITHHELD} " * (len(text) // len(WITHHELD) + 1) for id, text in results.items()}
    first, second = [await ask(stand_ins) if results else {} for _ in range(2)]
    return {id for id in results if WITHHELD in first.get(id, "") and WITHHELD not in second.get(id, WITHHELD)}


def new_word() -> str:
    """It has no digits, which a mask might take for a number."""
    return "".join(random.choices(string.ascii_lowercase, k=10))


def is_outage(stop: Stop) -> bool:
    """Whether a service that checks texts may be down. It can come back, so they still wait."""
    if not stop.error or isinstance(stop.error, PermissionError) or status_of(stop.error) in (400, 403, 422):
        return False
    return isinstance(stop.error, OSError | asyncio.TimeoutError) or is_unconnected(stop.error)


def edit_of(event: Json, given: list[Json], left: list[Json], format: Format) -> Json | None:
    """The stored form of an event after the hooks' changes, or `None` if there are none. Its metadata stays."""
    if [part for part in given if part["type"] not in TEXTS] != [part for part in left if part["type"] not in TEXTS]:
        return with_parts(event, left) | {"sent_format": format, "sent_as": "content"}
    words = without_repeats(text_of(given), text_of(left))
    return with_parts(event, with_text(event["parts"], words)) if words != text_of(given) else None


def with_results(edit: Json) -> Json | None:
    """Puts back the tool results that were no part of the trial. `None` if the message has nothing left."""
    parts = [*edit.pop(RESULTS_APART, ()), *edit["parts"]]
    return edit | {"parts": parts} if parts else None


def with_text(parts: list[Json], words: str) -> list[Json]:
    """Spreads the text over the text parts, which the hooks have got as one. Each keeps its number of lines."""
    places = [at for at, part in enumerate(parts) if part["type"] in TEXTS]
    if not places:
        return [text(words), *parts]
    changed = list(parts)
    lines = words.split("\n")
    for at in places:
        count = len(lines) if at == places[-1] else parts[at]["text"].count("\n") + 1
        changed[at] = parts[at] | {"text": "\n".join(lines[:count])}
        lines = lines[count:]
    # Providers reject an empty part.
    return [part for part in changed if part.get("text") != ""] or changed[:1]


def without_repeats(given: str, left: str) -> str:
    """Drops a prefix or a suffix that the text had already: its hook has met a message that it has changed before."""
    before, found, after = left.partition(given) if given else ("", "", "")
    if not found:
        return left
    # A prefix may have the time in it.
    own, prefix, suffix = (re.sub(r"\d+", "0", each) for each in (given, before, after))
    return ("" if own.startswith(prefix) else before) + given + ("" if own.endswith(suffix) else after)


def added(left: Sequence[T], history: Sequence[T], form: Callable[[T], object]) -> list[T]:
    """What the hooks have left besides the history, which they may have copied or trimmed.

    A mask can make a message equal to an earlier one. So each of those accounts for only one, and for none after the
    history's end.
    """
    old = list(map(form, history))
    end = max((at for at, each in enumerate(left, 1) if [form(each)] == old[-1:]), default=len(left))
    found = []
    for each in left[:end]:
        if form(each) in old:
            old.remove(form(each))
        else:
            found.append(each)
    return [*found, *left[end:]]


def counterpart(given: str, left: Sequence[T], words: Callable[[T], str]) -> T | None:
    """What the hooks have made of a text, among messages that they may also have added: the most similar one."""

    def similarity(message: T) -> tuple[int, float]:
        shared = set(given.split()) & set(words(message).split())
        return len(shared), difflib.SequenceMatcher(None, given, words(message)).quick_ratio()

    return max(left, key=similarity, default=None)
