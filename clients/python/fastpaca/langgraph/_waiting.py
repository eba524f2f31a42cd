"""Keeps the text of queued and appended messages out of checkpoints, so that a redaction leaves nothing behind.

The middleware joins the messages that await a reply into one input, whose ID lists their seqs. The server cannot find a
copy of that input, because it matches copies by the ID of a single event. So a checkpoint never stores the input's
text, and a read rebuilds the input from the log.

If a hook has changed the input, the checkpoint stores the digest of each changed text. A read then uses the edits that
the middleware has stored. The input is `ERASED` if one of its messages is redacted, or if an edit is missing.
"""

from __future__ import annotations

from langchain_core.messages import BaseMessage

from .._adapters import guards
from .._adapters.events import text_digest
from .._adapters.langchain_messages import FRAMEWORK, as_input, input_masks, input_seqs
from .._types import Json

# Maps the seq of each changed message to the digest of its new text, or to `None` if the hooks have emptied it.
Edits = dict[str, str | None]


class Appended:
    """The user messages that were queued or appended to a thread, and are not redacted."""

    def __init__(self) -> None:
        self._events: dict[int, Json] = {}

    def note(self, event: Json) -> bool:
        """Remembers the event if it is such a message, and returns whether it is."""
        # A message that an edit has replaced still belongs to the checkpoints from before that edit.
        found = [] if event.get("erased") else guards.unguarded(FRAMEWORK, [event | {"taken_back": False}])
        self._events.update((each["seq"], each) for each in found)
        return bool(found)

    def edits(self, input: BaseMessage) -> Edits | None:
        """Returns how the hooks have changed the messages of `input`, or `None` if one of them is redacted."""
        seqs = input_seqs(input.id)
        if not self._events.keys() >= set(seqs):
            return None
        verdicts = input_masks([self._events[seq] for seq in seqs], input)
        return {str(each.seq): text_digest(each.edit["parts"]) if each.edit else None for each in verdicts}

    def input(self, id: str | None, edits: Edits) -> BaseMessage | None:
        """Rebuilds the input with this ID. Returns `None` if a text is missing."""
        seqs = input_seqs(id)
        events = []
        for seq in seqs:
            if str(seq) not in edits:
                events.append(self._events.get(seq))
            elif (digest := edits[str(seq)]) is not None:
                events.append(self._edit(digest, after=seqs[-1]))
        message = as_input(list(filter(None, events))) if all(events) else None
        return message and message.model_copy(update={"id": id})

    def _edit(self, digest: str, after: int) -> Json | None:
        later = (self._events[seq] for seq in sorted(self._events) if seq > after)
        return next((event for event in later if text_digest(event["parts"]) == digest), None)
