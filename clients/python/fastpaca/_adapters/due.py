"""Lets exactly one worker reply when several start a reply without input, as they do for a queued message.

A worker that passes `if_replying="stop"` or `"proceed"` may still start a second reply, except to a queued message.

A turn that outlives its worker is claimed only while it is due. After a loss, the run continues from the stored rounds.
"""

from __future__ import annotations

import itertools
import uuid
from typing import cast

from .._data.messages import is_note
from .._due_turn import due_turn
from .._http.errors import ignoring
from .._types import Json, ReplyOptions
from . import locks
from .chat import Chat
from .events import kept_by, text_of
from .guards import is_response, last_turn, nothing_left, unguarded, unseen
from .reply import AgentReply, ClaimOptions
from .run import TO_QUEUE, Run, begins_at
from .tool_parts import has_calls, has_results

RECENT_EVENTS = 100


class Due:
    """Reads the end of a conversation, to decide whether a run without input still has a message to reply to."""

    def __init__(self, chat: Chat, framework: str, options: ReplyOptions, has_instructions: bool) -> None:
        self._chat = chat
        self._framework = framework
        self._options = options
        self._has_instructions = has_instructions
        self._version: int | None = None
        self._turn: list[Json] = []
        # `_is_due` is true if a message from the queue still needs a reply. `_has_begun` is true if a worker has
        # already begun a reply to such a message.
        self._is_due = self._has_begun = False
        self._follows_loss = False

    @classmethod
    async def read(cls, chat: Chat, framework: str, options: ReplyOptions, has_instructions: bool = False) -> Due:
        """`has_instructions` is true if the run has its own instructions, which may ask for a further reply.

        Raises `moved_on` if the turn of a `work` handler is no longer due, or if a lost worker had finished it.
        """
        due = cls(chat, framework, options, has_instructions)
        with ignoring("not_found"):
            await due._read()
        turn = due_turn(chat.id)
        if turn and not turn.has_begun and not due._is_due:
            raise nothing_left(chat)
        if due._follows_loss and await is_finished(chat, framework):
            # An empty reply ends the turn.
            await locks.unlock(await locks.lock(chat, {"if_transcript": due._version}))
            raise nothing_left(chat)
        return due

    @property
    def is_waiting(self) -> bool:
        """Whether a queued or appended message needs a reply."""
        return self._is_due or bool(unguarded(self._framework, self._turn))

    async def is_late(self) -> bool:
        """Whether another worker has already replied.

        Always false if the caller has passed a precondition, because the server then detects the conflict.

        Workers compete only for queued or appended messages. If the last `RECENT_EVENTS` events contain neither kind,
        returns false, because the caller is deliberately asking the model for another reply. If `if_replying` is
        `"stop"` or `"proceed"`, or the run has its own instructions, only a reply to a queued message counts.
        """
        last = self._turn[-1] if self._turn and is_response(self._turn[-1]) else None
        is_answered = last and not has_calls(last) and "interrupted" not in last["metadata"]
        if not (last and is_answered) or self.is_waiting or begins_at(self._options):
            return False
        if self._asks_for_second() or self._has_instructions:
            return self._has_begun or "from_queue" in last["metadata"].get("window", {})
        log = await self._chat.read("events", order="desc", limit=RECENT_EVENTS, media="link", versions=True)
        return has_answered_outsider(self._framework, log["events"][::-1])

    def claim(self) -> ClaimOptions:
        options = cast(ClaimOptions, dict(self._options))
        is_to_queue = self._is_due or self._has_begun
        if is_to_queue:
            options["id"] = f"{TO_QUEUE}{uuid.uuid4()}"
        if self.is_waiting and (is_to_queue or not self._asks_for_second()):
            options["if_replying"] = "reject"
            if not begins_at(options):
                options["if_transcript"] = self._version
        has_attempts = bool(options.get("attempts") or due_turn(self._chat.id))
        options["takes_turn"] = self._follows_loss or (self._is_due and has_attempts)
        options["follows_loss"] = self._follows_loss
        return options

    def _asks_for_second(self) -> bool:
        return self._options.get("if_replying") in ("stop", "proceed")

    async def _read(self) -> None:
        # Read the version before the messages, so that the reply's `if_transcript` fails after any later append.
        queue = await self._chat.read("queue")
        self._version = queue["version"]
        self._is_due = queue.get("queue") == "due"
        self._follows_loss = self._is_due and queue.get("losses", 0) > 0
        if self._asks_for_second() and not self._is_due:
            replies = await self._chat.read("replies")
            ids = [reply["id"] for reply in (*replies["replies"], replies.get("last")) if reply]
            self._has_begun = any(id.startswith(TO_QUEUE) for id in ids)
        self._turn = await last_turn(self._chat)


async def is_finished(chat: Chat, framework: str) -> bool:
    """Whether nothing at the end of the transcript needs a model's response."""
    end = await last_turn(chat, lambda event: not (is_response(event) or is_note(event)))
    end = list(itertools.filterfalse(is_note, end))
    if not end or kept_by(framework, end[-1]).keys() & {"ends_turn", "ends_run"}:
        return True
    # A response may consist of several events, and its text may follow its calls.
    return is_response(end[-1]) and not any(map(has_calls, end))


def has_answered_outsider(framework: str, log: list[Json]) -> bool:
    """Whether a run has replied to a queued or appended user message, or a guard has removed such a message.

    A reply that was imported, or copied by an edit, does not count.
    """
    is_awaited = False
    for event, following in itertools.zip_longest(log, log[1:]):
        is_new = "copy_of" not in event
        if is_user_message(event, following):
            is_awaited |= is_new and framework not in event["metadata"]
        elif is_awaited and is_response(event):
            if is_new and event["metadata"].keys() & {"reply", framework}:
                return True
            # Treat the user message as still unanswered if the response may continue in the next event. The Agents
            # SDK's adapter stores reasoning, text and tool calls as separate events, and marks only a run's last event.
            is_awaited = not text_of(event["parts"]) or has_calls(event) or bool(following and has_calls(following))
    return is_awaited


def is_user_message(event: Json, following: Json | None) -> bool:
    """Whether the event is a user message, including a queued message that a guard has removed and redacted."""
    is_answered = following and following["role"] != "user" and (is_response(following) or "erased" in following)
    is_removed = event.get("erased") and event.get("taken_back") and not ("id" in event and is_answered)
    return bool(event["role"] == "user" and (is_removed or not (has_results(event) or is_note(event))))


async def explain_empty_run(chat: Chat) -> None:
    """Raises `moved_on` if a framework has found no input because the last message was removed, as by a guard."""
    with ignoring("not_found"):
        log = await chat.read("events", order="desc", limit=RECENT_EVENTS, media="link", versions=True)
        # Skip the copy of the last response, which an edit of its tool results appends.
        events = [event for event in reversed(log["events"]) if "copy_of" not in event]
        if any(event["role"] == "user" and event.get("taken_back") for event in unseen(events)):
            raise nothing_left(chat)


async def claim(chat: Chat, framework: str, options: ReplyOptions, has_instructions: bool = False) -> ClaimOptions:
    """Returns the reply options with which only one worker can begin a reply without input.

    Raises `moved_on` if another worker has already replied.
    """
    due = await Due.read(chat, framework, options, has_instructions)
    if await due.is_late():
        raise nothing_left(chat)
    return due.claim()


async def claim_in_run(run: Run, framework: str, has_instructions: bool) -> None:
    """Sets the options of the run's reply so that only one worker can begin a reply without input.

    Use this function instead of `claim` if the conversation's owner is known only once the run has started.
    """
    if isinstance(reply := run.reply, AgentReply) and not run.has_begun:
        reply._adopt(await claim(run.chat, framework, reply._options, has_instructions))
        if run.takes_turn:
            await run.chat._http.runtime.wait(reply._step(reply._begin))
