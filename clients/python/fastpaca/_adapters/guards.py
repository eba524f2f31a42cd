"""Makes the transcript follow a guard that meets a text only after it was stored.

That is a tool's result, which must not wait, or a user message that no run has brought, such as a queued one. Neither
reaches a model until the hooks have passed it. `trials.py` finds out what they object to, and this module edits or
removes that. The log keeps the original, unless `redact_guarded` is set and the verdict is certain.

With `trials=False`, only the framework calls the hooks, and a verdict is what they visibly do in the real run.
"""

from __future__ import annotations

import itertools
import uuid
from collections.abc import Callable, Iterable, Sequence
from contextlib import aclosing
from typing import Any, NamedTuple

from .._data.messages import is_note
from .._http import Refused, Unreachable, log, patient
from .._http.outage import Outage
from .._types import EditOptions, Format, Json
from .chat import Chat
from .events import TEXT_DIGEST, is_whole, kept_by, text_digest, text_of
from .files import files_of
from .run import patience_of
from .tool_parts import RESULTS, parts_of

WITHHELD = "The tool has run, but a guard has withheld its result."
# In LangChain's metadata of a response: a hook has given it in the model's place, so messages before it still wait.
BY_HOOK = "by_hook"
# In Pydantic AI's: the event is a further piece of one response, so its model has not seen the results before it.
CONTINUES = "continues"
# In an event from `unguarded`: its tool results, which Anthropic's format puts before the user's words.
RESULTS_APART = "fastpaca_results"


class Stop(NamedTuple):
    """Hooks have ended a run before its model: with an error, or with the messages in `refusal`, or with neither."""

    error: Exception | None = None
    refusal: Sequence[Any] = ()
    # False if they have stopped at a round of tools, whatever its results say.
    is_at_text: bool = True


class Verdict(NamedTuple):
    seq: int
    # What replaces the event. `None` removes it.
    edit: Json | None
    format: Format | None = None
    # How the hooks have blocked its text. `None` if they have masked it.
    stop: Stop | None = None
    # Whether that text is this run's, or one that this run replies to.
    is_own: bool = True
    # False if the edit may lack what the hooks do not object to, as when they have got only a shortened form.
    is_certain: bool = True


def unguarded(framework: str, events: Sequence[Json]) -> list[Json]:
    """The user messages that no model has replied to, and that no run of this framework has stored as they are.

    Of a window, that may include a run's own message, if the window has shortened it.
    """
    found = []
    for event in unseen(events):
        is_from_user = event["role"] == "user" and not (is_note(event) or event.get("taken_back") or "to_seq" in event)
        if not is_from_user or is_input(framework, event):
            continue
        results = [part for part in event["parts"] if part["type"] in RESULTS]
        content = [part for part in event["parts"] if part["type"] not in RESULTS]
        if not results:
            found.append(event)
        elif text_of(content) or files_of(content):
            found.append(event | {"parts": content, RESULTS_APART: results})
    return found


def is_input(framework: str, event: Json) -> bool:
    """The adapter's key is no proof: an application that edits a message may send its metadata back with a new text."""
    kept = kept_by(framework, event)
    if is_whole(framework, event):
        return True
    # Up to release 0.5.0, the Agents SDK's adapter has stored no digest.
    return bool(kept[TEXT_DIGEST] == text_digest(event["parts"])) if TEXT_DIGEST in kept else "is_input" in kept


def unseen(events: Sequence[Json]) -> list[Json]:
    """The events after the last response of a model."""
    return list(itertools.takewhile(lambda event: not is_from_model(event), reversed(events)))[::-1]


def is_response(event: Json) -> bool:
    return event["role"] in ("assistant", "model") and not is_note(event)


def is_from_model(event: Json) -> bool:
    is_by_hook = kept_by("langchain", event).get(BY_HOOK)
    return is_response(event) and not (is_by_hook or kept_by("pydantic_ai", event).get(CONTINUES))


async def last_turn(chat: Chat, is_start: Callable[[Json], bool] = is_from_model, page: int = 8) -> list[Json]:
    """The end of the transcript, by default from the last response of a model. A window may have shortened it."""
    turn: list[Json] = []
    async with aclosing(chat.events(order="desc", include_taken_back=False, limit=page)) as events:
        async for event in events:
            turn.append(event)
            if is_start(event):
                break
    return turn[::-1]


def is_notice(result: Json, *others: str) -> bool:
    """Whether the adapter has written it in a result's place, so that no guard needs to pass it."""
    return all(part.get("text") in (WITHHELD, *others) for part in parts_of(result))


async def carry_out(chat: Chat, verdicts: Iterable[Verdict]) -> None:
    # An edit gives the later messages new seqs.
    for verdict in sorted(verdicts, key=lambda verdict: -verdict.seq):
        with patient(patience_of(None)):
            if verdict.edit is not None:
                await edit(chat, verdict.seq, verdict.edit, verdict.format)
            else:
                await chat.remove(verdict.seq)
                log.warning("A guard has blocked event %d of %r, so it was removed.", verdict.seq, chat.id)
            await handle_original(chat, verdict)


async def edit(chat: Chat, seq: int, event: Json, format: Format | None = "ai-sdk") -> None:
    try:
        await chat.edit(seq, event, format=format)
    except Refused as rejection:
        if rejection.code != "replying":
            raise
        await edit_during_reply(chat, seq, event, format)


async def edit_during_reply(chat: Chat, seq: int, event: Json, format: Format | None) -> None:
    """Servers up to release 0.4.0 reject `proceed`, and so does a cluster until its upgrade from there is final."""
    options: EditOptions = {"format": format, "if_replying": "proceed", "idempotency_key": str(uuid.uuid4())}
    try:
        # One attempt, since a held upgrade is answered like an outage.
        with Outage(is_ending=True).shared():
            await chat.edit(seq, event, **options)
        return
    except (Refused, Unreachable) as error:
        if "speaks protocol" in str(error):
            log.warning("The reply in %r is stopped, so that a guard can edit event %d: %s", chat.id, seq, error)
            options = {"format": format, "if_replying": "stop"}
        elif isinstance(error, Refused) and not error.is_transient():
            raise
    await chat.edit(seq, event, **options)


async def handle_original(chat: Chat, verdict: Verdict) -> None:
    error = verdict.stop and verdict.stop.error
    if not verdict.is_own:
        advice = "This run has not stored it: redact it."
    elif not verdict.is_certain:
        advice = "It is not certain that a guard objects to all that the transcript now lacks."
    elif verdict.stop and not verdict.stop.is_at_text:
        advice = "The hooks have also stopped at a notice in its place, so the text may be harmless."
    elif verdict.stop and not (error or chat.has_trials):
        advice = "Without trials, only an error in guard_errors shows that a hook has objected to the text."
    elif not chat.redacts_guarded:
        advice = "To redact such text, pass redact_guarded=True."
    elif error and not isinstance(error, chat.guard_errors):
        # A hook that crashes on this text looks the same as a guard.
        advice = f"If {type(error).__name__} is a guard's verdict, list that class in guard_errors."
    else:
        await chat.redact(verdict.seq)
        return
    message = "The log of %r keeps the text that a guard has changed or blocked, as event %d. %s"
    log.warning(message, chat.id, verdict.seq, advice)


async def remove_blocked(chat: Chat, framework: str, error: Exception, *, has_input: bool, is_whole: bool) -> None:
    """Without trials, after a guard's error before a model call: removes a waiting message if nothing else was new."""
    new = [event for event in unseen(await last_turn(chat)) if not is_note(event)]
    waiting = unguarded(framework, new)
    if len(waiting) == 1 and waiting == new and not has_input:
        await carry_out(chat, [Verdict(waiting[0]["seq"], None, stop=Stop(error), is_certain=is_whole)])
    elif waiting:
        message = "A guard has stopped a run of %r, perhaps at one of the events %s. Without trials, these stay."
        log.warning(message, chat.id, [event["seq"] for event in waiting])


def unchecked(chat: Chat, error: Exception, parts: list[Json]) -> Json:
    """The metadata of a notice, after a hook around a tool has failed. Tokens and share links do not see `window`."""
    # An inner hook may have masked the result, and `redact_guarded` promises that the log lacks such an original.
    # Without trials, that option destroys nothing on suspicion.
    if (chat.redacts_guarded and chat.has_trials) or isinstance(error, chat.guard_errors):
        return {}
    message = (
        "A hook has raised %s after a tool had returned in %r. The log keeps the result in its notice's metadata. "
        "If that error is a guard's verdict, list its class in guard_errors."
    )
    log.warning(message, type(error).__name__, chat.id)
    return {"window": {"withheld": parts}}


def nothing_left(chat: Chat) -> Refused:
    return Refused(409, {"error": "moved_on", "message": f"{chat.id!r} has no message that awaits a reply"})
