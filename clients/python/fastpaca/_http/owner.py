"""Implements `owned_by`: stores the owner's metadata on a new conversation, and checks it on an existing conversation.

A handle with this option sends every request through `OwnedHttp`, so no method or adapter can skip the check.
"""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from typing import Any

from .._data.formats import encode
from .._data.ids import is_missing
from .._types import Json
from .errors import Refused, ignoring
from .transport import Http, Received, path


def owner_of(given: object) -> Json:
    """Validates `owned_by`, and returns it as JSON. An empty value is rejected, since many users could share it."""
    if not isinstance(given, Mapping) or is_empty(given):
        raise ValueError("`owned_by` needs metadata without missing or empty values, such as {'user': '42'}")
    owner: Json = json.loads(encode(given))
    return owner


def is_empty(value: object) -> bool:
    if isinstance(value, Mapping):
        value = list(value.values())
    if isinstance(value, list | tuple):
        return not value or any(map(is_empty, value))
    return (is_missing(value) and not isinstance(value, bool)) or value == ""


def has_owner(metadata: Json, owner: Json) -> bool:
    found = {key: metadata.get(key) for key in owner}
    # Compare the values as JSON, because in Python `True == 1`.
    return json.dumps(found, sort_keys=True) == json.dumps(owner, sort_keys=True)


def with_owner(settings: Mapping[str, Any], owner: Json) -> Json:
    return {**settings, "metadata": {**(settings.get("metadata") or {}), **owner}}


class OwnedHttp:
    """Wraps `Http`, and checks the conversation's owner before sending the first request."""

    def __init__(self, http: Http, id: str, owner: Json) -> None:
        self._http = http
        self._id = id
        self.owner = owner
        # The pairs of conversation ID and owner that have passed the owner check. An adapter may share this set among
        # the handles of one agent run, so that the run checks the owner only once.
        self.checked: set[bytes] = set()
        self._key = encode([id, owner])

    @property
    def is_checked(self) -> bool:
        return self._key in self.checked

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_http"), name)

    async def check(self, create: Mapping[str, Any] | None = None) -> None:
        """Raises `not_owner` unless the conversation has the owner's metadata.

        If the conversation does not exist, creates it with the settings in `create`, or raises `not_found` if `create`
        is `None`.
        """
        if self.is_checked:
            return
        try:
            self._verify(await self._http.json("GET", path(self._id)))
        except Refused as rejection:
            if rejection.code != "not_found" or create is None:
                raise
            await self._create(create)

    def _verify(self, conversation: Json) -> None:
        if not has_owner(conversation["metadata"], self.owner):
            raise Refused(403, {"error": "not_owner", "message": f"{self._id!r} has another owner than `owned_by`"})
        self.checked.add(self._key)

    async def _create(self, settings: Mapping[str, Any]) -> None:
        """Creates an empty conversation with the owner's metadata, and verifies the owner if it already exists.

        No messages are sent yet, because another user may create the same ID first. The request is a sync, since a
        `PUT` would also recreate a conversation that was just erased.
        """
        body = {"format": "openai-chat", "messages": [], "create": with_owner(settings, self.owner)}
        # Ignore `moved_on`, which means that another writer has stored a message in the meantime. The check below then
        # verifies the owner.
        with ignoring("moved_on"):
            if (await self._http.json("POST", path(self._id, "sync"), body)).get("created"):
                self.checked.add(self._key)
        await self.check()

    async def json(self, method: str, path: str, body: Json | bytes | None = None, **query: Any) -> Any:
        return (await self.exchange(method, path, body, query)).body

    async def exchange(
        self,
        method: str,
        url: str,
        body: Json | bytes | None,
        query: Json,
        headers: dict[str, str] | None = None,
        **options: Any,
    ) -> Received:
        is_own = url == path(self._id)
        if is_own and method == "GET" and not self.is_checked:
            # Verify the owner from this request's response, because `check` would send the same request.
            response = await self._http.exchange(method, url, body, query, headers, **options)
            self._verify(response.body)
            return response
        try:
            await self.check(body.get("create") if isinstance(body, dict) else None)
        except Refused as rejection:
            if not (rejection.code == "not_found" and is_own and method == "PUT"):
                raise
            # Let a fork's PUT create the conversation, but make it fail if another user has created the conversation
            # first.
            headers = headers or {"if-none-match": "*"}
        response = await self._http.exchange(method, url, body, query, headers, **options)
        if is_own and method == "DELETE":
            # Forget the owner checks after a deletion, because another user may create a conversation with the same ID.
            self.checked.clear()
        return response

    async def server_sent_events(self, url: str, **query: Any) -> AsyncGenerator[dict[bytes, bytes], None]:
        await self.check()
        async with aclosing(self._http.server_sent_events(url, **query)) as events:
            async for fields in events:
                yield fields
