"""The reply that an adapter holds for a whole turn, and how it ends if the turn has opted in with `attempts`.

| The run raises | The turn is |
| --- | --- |
| `moved_on`, while a message waits that was too late for the hooks | due again, without a loss |
| another `moved_on`, or an error in `guard_errors` | done |
| any other error | `failed` |

The first two rows stop the reply, because the server fails the turn of a reply that reports an error.
"""

from __future__ import annotations

import uuid
from typing import Any, cast

from .._http import Refused
from .._http.errors import ignoring
from .._reply import AsyncReply
from .._types import Json, ReplyOptions
from .chat import Chat
from .guards import last_turn, unguarded

# The part type of the note that makes a reply due again. Only an append can do that, and no model receives a note.
DUE_AGAIN = "data-due-again"


class ClaimOptions(ReplyOptions, total=False):
    """The options of a reply without input, with what `Due` has found out. See `Run` for the last two."""

    id: str
    takes_turn: bool
    follows_loss: bool


class AgentReply(AsyncReply):
    _chat: Chat

    def __init__(self, chat: Chat, framework: str, options: ReplyOptions) -> None:
        super().__init__(chat, str(uuid.uuid4()), "text", {})
        self._framework = framework
        self._adopt(options)

    def _adopt(self, options: ReplyOptions) -> None:
        self._options = claim = cast(ClaimOptions, dict(options))
        self.id = claim.pop("id", self.id)
        self._takes_turn = claim.pop("takes_turn", False)
        self._follows_loss = claim.pop("follows_loss", False)

    async def _begin(self, **options: Any) -> None:
        # Ignore the lease of `work`. This reply stays open while tools run, so calls at its end wait for a human.
        await super()._begin(tool_seconds=self._options.get("tool_seconds"), **options)

    async def _end(self) -> Json:
        has_moved_on = isinstance(self._error, Refused) and self._error.code == "moved_on"
        if self._has_attempts and (has_moved_on or isinstance(self._error, self._chat.guard_errors)):
            with ignoring("reply_ended"):
                await self._stop_for_error(has_moved_on)
        return await super()._end()

    async def _stop_for_error(self, has_moved_on: bool) -> None:
        version = (await self._chat.get())["version"]
        turn = await last_turn(self._chat) if has_moved_on else []
        waiting = unguarded(self._framework, turn)
        if waiting and any(is_due_again(event) and event["seq"] > waiting[-1]["seq"] for event in turn):
            # No message has joined since the previous run, so let the turn fail. Workers would repeat it forever.
            return
        # Check that this reply still had the turn at that version, so that the append stops no other reply.
        await self._send_chunks([])
        if waiting:
            note = {"role": "system", "parts": [{"type": DUE_AGAIN, "data": {}}]}
            await self._chat.append(note, due=True, if_replying="stop", if_transcript=version)
        else:
            await self.stop()
        self._has_stopped_itself = True


def is_due_again(event: Json) -> bool:
    return any(part["type"] == DUE_AGAIN for part in event["parts"])
