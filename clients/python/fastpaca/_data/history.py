"""Determines which messages a sync must send, by comparing their digests with the digests from the previous sync."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from .._types import Base, Json, SyncOptions, SyncResponse
from .formats import encode, plain

# The prefix that marks a message's hash in `Base.digests` if the server has left that message out of the transcript, as
# after a rewind or an erasure. Later syncs do not send the message again.
SKIPPED = "-"


@dataclass
class History:
    """The list that a caller passes to `sync`, split into leading system messages (`instructions`) and `messages`."""

    messages: list[Json]
    instructions: list[Json]
    digests: list[str]

    @classmethod
    def of(cls, given: Sequence[Any]) -> History:
        messages = [message if isinstance(message, dict) else plain(message) for message in given]
        roles = (message.get("role") for message in messages)
        start = next((at for at, role in enumerate(roles) if role not in ("system", "developer")), len(messages))
        digests = [hashlib.blake2b(encode(message), digest_size=6).hexdigest() for message in messages[start:]]
        return cls(messages[start:], messages[:start], digests)

    def unchanged(self, base: Base) -> int:
        """Returns how many messages at the start of the list are unchanged since the sync that returned `base`."""
        pairs = zip(self.digests, base["digests"].split(), strict=False)
        same = [own == known.lstrip(SKIPPED) for own, known in pairs]
        return [*same, False].index(False)

    def extends(self, base: Base) -> bool:
        return self.unchanged(base) == len(base["digests"].split())

    def to_send(self, base: Base | None, given: SyncOptions) -> tuple[list[int], SyncOptions]:
        """Returns the positions of the messages to send, and the sync options that relate those messages to the log."""
        if base is not None:
            positions, described = self._since(base)
            return positions, {**described, "base_fingerprint": base.get("fingerprint")}
        positions = list(range(len(self.messages)))
        if (count := given.get("base_count")) is None:
            return positions, {}
        count = max(0, count - len(self.instructions))
        if count <= len(positions) and not given.get("rewind"):
            return positions[count:], {"partial": True, "base_count": None}
        return positions, {"base_count": count}

    def _since(self, base: Base) -> tuple[list[int], SyncOptions]:
        known = base["digests"].split()
        unchanged = self.unchanged(base)
        if unchanged == len(known):
            return list(range(unchanged, len(self.messages))), {"base_version": base["version"], "partial": True}
        # Send the list from the last unchanged message that has an ID. The server aligns the list with the log at that
        # ID, so messages that other writers have appended before that point are kept.
        anchors = (at for at in reversed(range(unchanged)) if known[at][0] != SKIPPED and is_anchor(self.messages[at]))
        skipped = self._skipped(base)
        old = {digest.lstrip(SKIPPED) for digest in known}
        positions = [at for at in range(next(anchors, 0), len(self.messages)) if at not in skipped]
        in_step = max((count for count, at in enumerate(positions, 1) if self.digests[at] in old), default=0)
        return positions, {"base_version": base["version"], "base_count": in_step}

    def in_step(self, base: Base) -> list[int]:
        """Returns the positions of the leading messages that are unchanged since the sync that returned `base`.

        Messages that the server left out of earlier syncs, such as rewound or erased messages, are excluded.
        """
        skipped = self._skipped(base)
        return [at for at in range(self.unchanged(base)) if at not in skipped]

    def not_skipped(self, base: Base) -> list[int]:
        """Returns the positions of all messages, except the messages that the server left out of earlier syncs."""
        return sorted(set(range(len(self.messages))) - self._skipped(base))

    def base_after(self, base: Base | None, removed: list[int], synced: SyncResponse) -> Base:
        skipped = set(removed) | (self._skipped(base) if base else set())
        marked = (SKIPPED + digest if at in skipped else digest for at, digest in enumerate(self.digests))
        return {"version": synced["version"], "fingerprint": synced.get("fingerprint"), "digests": " ".join(marked)}

    def _skipped(self, base: Base) -> set[int]:
        """Returns the positions of the messages that the server left out of earlier syncs.

        A message without an ID is recognised only while it and all messages before it are unchanged.
        """
        known = base["digests"].split()
        unchanged = self.unchanged(base)
        gone = {digest[1:] for digest in known if digest[0] == SKIPPED}
        by_id = (at for at, digest in enumerate(self.digests) if digest in gone and self.messages[at].get("id"))
        return {at for at in range(unchanged) if known[at][0] == SKIPPED}.union(by_id)


def is_anchor(message: Json) -> bool:
    # Check whether the server can align a list with the log at this message, so that a sync can omit the earlier
    # messages. The message needs a real ID, not a placeholder, and must not be a system message, which the sync would
    # treat as instructions.
    return message.get("id") not in (None, "", "__fake_id__") and message.get("role") not in ("system", "developer")
