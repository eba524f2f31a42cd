"""Finds out what an agent's hooks object to, in *trials*: additional calls of the hooks that reach no model.

An error alone does not show that a text is blocked: a lookup may time out, or a limit may be reached. So if the hooks
stop at a text, they receive a harmless *stand-in*, and then the text again. Only "stop, pass, stop" shows that the text
is the cause.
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

# A harmless user message, with which the adapter tests whether the hooks block one particular text or every text.
GREETING = "Hello"


class Hooks(Protocol[T]):
    """A framework's hooks before a model call. `T` is that framework's message."""

    # The format of the parts that `parts` returns.
    format: Format

    async def ask(self, history: list[T], message: T) -> T | Stop:
        """Runs the hooks with `message` as a run's input.

        Returns the message with the hooks' changes, or a `Stop` if the hooks have ended the run.
        """

    def parts(self, message: T) -> list[Json]: ...


@dataclass
class Findings:
    """The outcome of running the hooks on each queued or appended message: corrections, and accepted messages."""

    verdicts: list[Verdict] = field(default_factory=list)
    # The `identity` of each message that the hooks have accepted, computed after any masking.
    passed: set[str] = field(default_factory=set)
    # Set if the hooks have stopped the run, but no message was confirmed as the cause, as when a guard's service is
    # down. Some messages are then unchecked, so no model may be called.
    undecided: Stop | None = None

    def stop(self, has_input: bool) -> Stop | None:
        """Returns why the run must end, or `None`. A run ends if the hooks could not check a message.

        A run without input also ends if the hooks have blocked every queued or appended message.
        """
        is_all_blocked = self.verdicts and not (has_input or self.passed)
        return self.undecided or (self.verdicts[-1].stop if is_all_blocked else None)


def identity(parts: list[Json]) -> str:
    """Identifies a message by its content, because its seq changes when an earlier message is edited."""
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
    """Runs the hooks on each queued or appended message in `waiting`, to find out whether they mask or block it.

    Each message is presented after the `history` and the messages that the hooks have already accepted.

    To confirm a block, the hooks must accept a different message: `greeting`, or one of `user_messages`, which include
    the waiting messages and the run's input.
    """
    found = Findings()
    history = list(history)
    pending = [hooks.parts(message) for _, messages in waiting for message in messages[:1]]
    for event, messages in waiting:
        if not messages:
            # The event converts to no message, so it cannot reach the model, and needs no check.
            found.passed.add(identity(event["parts"]))
            continue
        given = hooks.parts(messages[0])
        left = await hooks.ask(history, messages[0])
        if isinstance(left, Stop):
            others = [other for other in user_messages if hooks.parts(other) != given]
            # A block counts only if the guard accepts some other message. It may reject both the newest other
            # message and our test greeting, as off-topic. So also try a message that it has accepted before.
            passed = [other for other in others if hooks.parts(other) not in pending]
            known = [*others[-1:], *(other for other in passed[-1:] if other is not others[-1])]
            # If the guard's service seems down, try the greeting first: earlier messages might pass only because their
            # verdicts are cached.
            stand_ins = [greeting, *known] if is_outage(left) else [*known, greeting]
            if not (stop := await stop_again(hooks, history, messages[0], stand_ins, greeting)):
                found.undecided = left
                break
            found.verdicts.append(Verdict(event, with_results(with_parts(event, [])), stop=stop))
            continue
        history.append(left)
        pending.remove(given)
        if edit := edit_of(event, given, hooks.parts(left), hooks.format):
            found.verdicts.append(Verdict(event, with_results(edit)))
        found.passed.add(identity((edit or event)["parts"]))
    return found


async def stop_again(hooks: Hooks[T], history: list[T], message: T, stand_ins: Sequence[T], greeting: T) -> Stop | None:
    """Confirms that the hooks block `message` itself, and do not simply fail on every text.

    Returns the `Stop` if the hooks accept one of the substitutes in `stand_ins`, and then stop at `message` again.
    Otherwise returns `None`.
    """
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
    """Runs the hooks on a failed run's last tool results. Returns the hooks' output, and the blocked results.

    A hook that limits the number of model calls stops a long turn whatever its results contain. So the check may be
    repeated with the second of the `histories`, which omits the turn's earlier tool rounds.
    """
    for history in histories:
        left = await ask(history, set())
        if not isinstance(left, Stop):
            return left, {}
        if history is histories[-1] or not isinstance(await ask(history, set(results)), Stop):
            break
    if blocked := await blocked_results(results, functools.partial(ask, history), ask_without):
        # Run the hooks again with the blocked results withheld, because the remaining results may need masking.
        left = await ask(history, set(blocked)) if len(blocked) < len(results) else []
    return left, blocked


async def blocked_results(
    results: Sequence[str],
    ask: Callable[[set[str]], Awaitable[object]],
    ask_without: Callable[[], Awaitable[object]] | None,
) -> dict[str, Stop]:
    """Finds the results of a tool round that make the hooks stop the run. Returns each result's `Stop`, by ID.

    `ask` runs the hooks on the round, with a notice in place of the given results. A hook that counts or parses results
    stops at notices too, and would stop every later run. To detect that, a later run passes `ask_without`, which runs
    the hooks on the newest user message without the round.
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
    """Returns the IDs of the tool results that a hook may have replaced as duplicates, which must not be redacted.

    The hooks run twice on a unique, harmless substitute for each result. A hook that removes duplicates replaces the
    substitute only the second time. `ask` returns each text with the hooks' changes, or an empty mapping if they stop.
    """
    stand_ins = {id: f"{new_word()} {WITHHELD} " * (len(text) // len(WITHHELD) + 1) for id, text in results.items()}
    first, second = [await ask(stand_ins) if results else {} for _ in range(2)]
    return {id for id in results if WITHHELD in first.get(id, "") and WITHHELD not in second.get(id, WITHHELD)}


def new_word() -> str:
    """Returns a random word. It has no digits, which a guard might mask as a phone or card number."""
    return "".join(random.choices(string.ascii_lowercase, k=10))


def is_outage(stop: Stop) -> bool:
    """Whether a hook's error suggests that a guard's service is down, rather than that the guard blocks the text."""
    if not stop.error or isinstance(stop.error, PermissionError) or status_of(stop.error) in (400, 403, 422):
        return False
    return isinstance(stop.error, OSError | asyncio.TimeoutError) or is_unconnected(stop.error)


def edit_of(event: Json, given: list[Json], left: list[Json], format: Format) -> Json | None:
    """Returns an edit that applies the hooks' changes to an event, or `None` if they have changed nothing.

    `given` and `left` are the message's parts before and after the hooks. The edit keeps the event's metadata.
    """
    if [part for part in given if part["type"] not in TEXTS] != [part for part in left if part["type"] not in TEXTS]:
        return with_parts(event, left) | {"sent_format": format, "sent_as": "content"}
    words = without_repeats(text_of(given), text_of(left))
    return with_parts(event, with_text(event["parts"], words)) if words != text_of(given) else None


def with_results(edit: Json) -> Json | None:
    """Adds the tool results that `unguarded` has set aside back to an edit. Returns `None` if the edit is empty."""
    parts = [*edit.pop(RESULTS_APART, ()), *edit["parts"]]
    return edit | {"parts": parts} if parts else None


def with_text(parts: list[Json], words: str) -> list[Json]:
    """Distributes a changed text over the text parts that it was joined from.

    Each text part keeps its number of lines, except the last, which receives all remaining lines.
    """
    places = [at for at, part in enumerate(parts) if part["type"] in TEXTS]
    if not places:
        return [text(words), *parts]
    changed = list(parts)
    lines = words.split("\n")
    for at in places:
        count = len(lines) if at == places[-1] else parts[at]["text"].count("\n") + 1
        changed[at] = parts[at] | {"text": "\n".join(lines[:count])}
        lines = lines[count:]
    # Drop empty text parts, which providers reject, but keep at least one part.
    return [part for part in changed if part.get("text") != ""] or changed[:1]


def without_repeats(given: str, left: str) -> str:
    """Removes a prefix or suffix that a hook has added a second time.

    `given` is the text before the hook, and `left` the text after it.
    """
    before, found, after = left.partition(given) if given else ("", "", "")
    if not found:
        return left
    # Ignore numbers when comparing the texts, because the prefix that a hook adds may contain the current time.
    own, prefix, suffix = (re.sub(r"\d+", "0", each) for each in (given, before, after))
    return ("" if own.startswith(prefix) else before) + given + ("" if own.endswith(suffix) else after)


def added(left: Sequence[T], history: Sequence[T], form: Callable[[T], object]) -> list[T]:
    """Returns the messages in `left`, the hooks' output, that are not from the `history`.

    Hooks may copy or trim the history, so messages are compared by `form`. A mask can make a new message equal to an
    old one. So each old message matches only once, and nothing after the history's last message counts as old.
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
    """Finds the changed version of the text `given` in the hooks' output, by choosing the most similar message."""

    def similarity(message: T) -> tuple[int, float]:
        shared = set(given.split()) & set(words(message).split())
        return len(shared), difflib.SequenceMatcher(None, given, words(message)).quick_ratio()

    return max(left, key=similarity, default=None)
