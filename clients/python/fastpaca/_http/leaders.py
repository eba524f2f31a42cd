"""Learns from response headers which node leads each conversation, so that requests can go directly to that node."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence

CONVERSATIONS_MAX = 10_000
# For how many seconds after a node's failure the client does not prefer that node for the conversations that it leads.
AVOID_SECONDS = 60


class Leaders:
    def __init__(self) -> None:
        # `_leader_of` maps a conversation to the opaque label of its leader node, and `_node_at` maps a URL to its
        # node's label. Responses contain labels instead of addresses, so a response cannot direct the client to a URL
        # that was not configured.
        self._leader_of: dict[str, str] = {}
        self._node_at: dict[str, str] = {}
        self._avoid_until: dict[str, float] = {}

    def choose(self, urls: Sequence[str], conversation: str) -> str:
        """Returns the URL of the conversation's leader, if that is known.

        If the leader is known but its URL is not, returns a URL whose node has not been identified yet. URLs that have
        failed recently are skipped. Falls back to the first URL.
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
            # Avoid this URL for a while, because its response did not identify a node. A proxy may have removed the
            # header, or responded in the node's place.
            self.avoid(url)
        if leader := headers.get("fastpaca-leader"):
            if len(self._leader_of) >= CONVERSATIONS_MAX:
                self._leader_of = {}
            self._leader_of[conversation] = leader

    def avoid(self, url: str) -> None:
        self._avoid_until[url] = time.monotonic() + AVOID_SECONDS
        # Forget which node is at this URL, because a different node may be there when the URL is next tried.
        self._node_at.pop(url, None)
