"""Makes the transcript follow a guard that meets a text only after it was stored.

That is a tool's result, which must not wait, or a user message that no run has brought, such as a queued one. The log
keeps the original, because a trimmer or a faulty hook looks like a guard. Only `redact_guarded` destroys it.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from contextlib import aclosing

from .._budget import is_note
from .._http import Refused, log, patient
from .._types import Format, Json
from .chat import Chat
from .run import overtakes, patience_of
from .tool_parts import has_results

WITHHELD = "The tool has run, but a guard has withheld its result."

# A user message in the log, and the parts that the guards have changed it to. `None` if they have blocked it.
Verdict = tuple[Json, list[Json] | None]


def unguarded(framework: str, events: Sequence[Json]) -> list[Json]:
    """The user messages that no model has replied to, and that no run of this framework has stored."""
    turn = list(itertools.takewhile(lambda event: not is_response(event), reversed(events)))
    return [e for e in reversed(turn) if overtakes(framework, e) and "to_seq" not in e and not has_results(e)]


async def last_turn(chat: Chat) -> list[Json]:
    """The transcript from its last response on. A window may have shortened these events."""
    turn: list[Json] = []
    async with aclosing(chat.events(order="desc", include_taken_back=False, limit=8)) as events:
        async for event in events:
            turn.insert(0, event)
            if is_response(event):
                break
    return turn


def blocks_all(verdicts: Sequence[Verdict], events: Sequence[Json]) -> bool:
    return 0 < len(events) == sum(parts is None for _, parts in verdicts)


def is_response(event: Json) -> bool:
    return event["role"] in ("assistant", "model") and not is_note(event)


async def carry_out(chat: Chat, verdicts: Sequence[Verdict], format: Format = "ai-sdk") -> None:
    # An edit gives the later messages new seqs.
    for event, parts in reversed(verdicts):
        if parts is not None:
            await mask(chat, event["seq"], {"role": "user", "content": parts}, format)
            continue
        with patient(patience_of(None)):
            await chat.remove(event["seq"])
            log.warning("A guard has blocked event %d of %r, so it was removed.", event["seq"], chat.id)
            await handle_original(chat, event["seq"])


async def mask(chat: Chat, seq: int, masked: Json, format: Format | None = "ai-sdk", *, is_own: bool = True) -> None:
    """Edits an event to what a guard has left. `is_own`: its text is the input or the output of this run."""
    with patient(patience_of(None)):
        await edit(chat, seq, masked, format)
        await handle_original(chat, seq, is_own)


async def edit(chat: Chat, seq: int, event: Json, format: Format | None = "ai-sdk") -> None:
    try:
        await chat.edit(seq, event, format=format)
    except Refused as rejection:
        if rejection.code != "replying":
            raise
        # Only now, since servers up to release 0.4.0 reject this value.
        await chat.edit(seq, event, format=format, if_replying="proceed")


async def handle_original(chat: Chat, seq: int, is_own: bool = True) -> None:
    if chat.redacts_guarded and is_own:
        await chat.redact(seq)
        return
    advice = "To redact such text, pass redact_guarded=True." if is_own else "It is from an earlier run: redact it."
    log.warning(
        "The log of %r keeps the text that a guard has changed or blocked, as event %d. %s", chat.id, seq, advice
    )


def nothing_left(chat: Chat) -> Refused:
    return Refused(409, {"error": "moved_on", "message": f"{chat.id!r} has no message that awaits a reply"})
