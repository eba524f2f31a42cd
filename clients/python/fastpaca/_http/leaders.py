"""Learns from responses which of the given URLs serves a conversation without forwarding."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence

CONVERSATIONS_MAX = 10_000
# A node that has failed gets no requests for the conversations that it leads for this long.
AVOID_SECONDS = 60


class Leaders:
    def __init__(self) -> None:
        # Nodes are known by opaque labels, so a response cannot name an address.
        self._leader_of: dict[str, str] = {}
        self._node_at: dict[str, str] = {}
        self._avoid_until: dict[str, float] = {}

    def choose(self, urls: Sequence[str], conversation: str) -> str:
        """Returns the URL of the conversation's leader, if that is known.

        If only the leader's label is known, tries a URL whose node has not been identified. Defaults to the first URL.
        """
        leader = self._leader_of.get(conversation)
        if leader is None:
            return urls[0]
        now = time.monotonic()
        usable = [url for url in urls if self._avoid_until.get(url, now) <= now]
        leading = [url for url in usable if self._node_at.get(url) == leader]
        unidentified = [url for url in usable if url not in self._node_at]
        return (leading or unidentified or urls)[0]

    def learn(self, url: str, conversation: str, headers: Mapping[str, str]) -> None:
        if node := headers.get("fastpaca-node"):
            self._node_at[url] = node
        elif url not in self._node_at:
            # A proxy may have removed the label, or responded in the node's place. It is tried again later.
            self.avoid(url)
        if leader := headers.get("fastpaca-leader"):
            if len(self._leader_of) >= CONVERSATIONS_MAX:
                self._leader_of = {}
            self._leader_of[conversation] = leader

    def avoid(self, url: str) -> None:
        self._avoid_until[url] = time.monotonic() + AVOID_SECONDS
        # Another node may have its address by then.
        self._node_at.pop(url, None)
