"""Removes the hits outside an adapter's `prefix` from the server's responses.

Nodes of release 0.10.0 ignore the parameter `prefix`, and would give one tenant's model the chats of another.
"""

from __future__ import annotations

import base64
import re

from .._types import Json

NOTHING_FOUND = "Nothing was found in the other chats."
UNAVAILABLE = "[not available at the moment]"
# A reference encodes a version, the number of its hits, and five numbers for each hit, all as varints.
ENCODED = re.compile(r"(?<=tokens: )[\w-]+(?=\])", re.ASCII)
VARINT = re.compile(rb"[\x80-\xff]*[\x00-\x7f]")
NUMBERS_PER_HIT = 5


def result_within(prefix: str, found: Json) -> str:
    """Returns the result of a search, with a reference to only the hits whose conversations have the prefix."""
    result: str = found["result"]
    kept = [at for at, hit in enumerate(found["hits"]) if hit["conversation"].startswith(prefix)]
    if len(kept) == len(found["hits"]):
        return result
    if not kept:
        # The advice after the reference may say that there are more hits, or that the result is partial.
        _, _, advice = result.partition("\n\n")
        return f"{NOTHING_FOUND} {advice}".strip()

    def narrowed(encoded: re.Match[str]) -> str:
        version, _, *numbers = VARINT.findall(base64.urlsafe_b64decode(encoded[0] + "=="))
        hits = [b"".join(numbers[at * NUMBERS_PER_HIT : (at + 1) * NUMBERS_PER_HIT]) for at in kept]
        count = [len(hits)] if len(hits) < 128 else [len(hits) & 127 | 128, len(hits) >> 7]
        return base64.urlsafe_b64encode(version + bytes(count) + b"".join(hits)).decode().rstrip("=")

    return ENCODED.sub(narrowed, result, count=1)


def expansion_within(prefix: str, expanded: Json) -> Json:
    """Withholds the whole text of each reference that has a hit outside the prefix."""
    for at, hits in enumerate(expanded["hits"]):
        if not all(hit["conversation"].startswith(prefix) for hit in hits):
            expanded["texts"][at] = UNAVAILABLE
            expanded["hits"][at] = []
            expanded["lacks"] = f"{expanded['lacks']} {at}"
    return expanded
