"""Saves a graph's messages at one step of its run.

The graph's list is not the transcript: it may hold only the new input, middleware may have trimmed it, and it lacks the
results of a failed run. So a step finds out by message IDs which messages are new, and syncs those. A `Mark` limits
that to the events since the last model call.
"""

from __future__ import annotations

import hashlib
import itertools
import uuid
import weakref
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import aclosing
from typing import Any, TypedDict, cast

import ormsgpack
from langchain_core.messages import BaseMessage, ToolMessage

from .._adapters import Chat, Run, guards
from .._adapters import events as shared
from .._adapters.langchain_messages import (
    FRAMEWORK,
    MARK,
    NO_INPUT,
    call_ids,
    from_event,
    is_instruction,
    jsonable,
    role_of,
    to_event,
    to_parts,
)
from .._adapters.run import overtaken, overtakes
from .._adapters.tool_parts import has_calls, has_results
from .._data.messages import is_note
from .._http import ATTEMPTS_MAX, Refused
from .._http import log as logger
from .._model_call.receipts import Receipt
from .._types import Json
from ._events import (
    calls_in,
    ends_turn,
    ends_with_edit,
    is_copy,
    is_edited,
    is_reply_text,
    is_switched_from,
    is_tool_use,
    masked,
    stored_again,
    transcript,
    unseen_results,
)
from ._framework import hooks, is_summary
from ._rebuilt import find_response, restore_earlier, restore_later

# LangGraph writes the ID that it assigns into the caller's message. Passing that object again says it again.
given: weakref.WeakValueDictionary[str | None, BaseMessage] = weakref.WeakValueDictionary()
# In a message of `FastpacaMiddleware.messages`, this key of `response_metadata[MARK]` has the `Mark` of its own event.
LISTED = "listed"
# Each edit in place copies all later events.
EDITS_IN_PLACE_MAX = 8
REWOUND = "An edit of the graph's state has rewound %r, including the appended events %s. The log keeps them."


class Mark(TypedDict, total=False):
    """Where the graph and the log stood at a model call. Earlier releases saved only `id` and `seq`.

    The graph's state has it, and so does the model's message, which is all that a parent graph or a caller keeps.
    """

    conversation: str
    version: int
    # The newest event. If the log has another at this seq, the conversation was erased.
    seq: int
    inserted_at: str
    # The graph's last message, and a digest of all messages up to it.
    id: str | None
    digest: str
    # If the graph has no message but a waiting one as its input: that one's ID.
    input: str | None
    # For the ID of a first message that has none.
    seed: str
    # Of the model call. An earlier release saved a receipt of its own as `receipt`.
    model: str | None
    window: Receipt
    unguarded: str


class Step(Run):
    def __init__(
        self,
        chat: Chat,
        state: Mapping[str, Any],
        metadata: Mapping[str, Any] | None,
        has_checkpointer: bool,
        before_hooks: Sequence[BaseMessage] = (),
    ) -> None:
        super().__init__(chat, metadata=metadata)
        self.given: list[BaseMessage] = state["messages"]
        messages = list(filter(is_stored, self.given))
        marks = itertools.chain([state.get("fastpaca_stored")], (m.response_metadata.get(MARK) for m in messages))
        seed = next((mark["seed"] for mark in marks if mark and "seed" in mark), None)
        # Until a mark has the seed, the ID of a first message differs from that of an earlier attempt.
        self._has_new_ids = seed is None and bool(messages) and not messages[0].id
        self._seed: str = seed or uuid.uuid4().hex[:16]
        self.messages = with_ids(messages, self._seed)
        # Events since the mark, by ID.
        self.known: dict[str | None, Json] = {}
        self._has_checkpointer = has_checkpointer
        # At a run's first step: the IDs of the graph's messages before any hook.
        self._before_hooks = {message.id for message in before_hooks if message.id}
        self.is_first = not state.get("fastpaca_running")
        self._saved = cast(Mark, state.get("fastpaca_stored") or {})
        # The IDs that messages after the mark have got back, after a hook has rebuilt them.
        self._restored: set[str] = set()
        self._start, self._mark = self._find_mark(self._saved)
        chat.count_for(self._mark.get("model"))
        # Of two simultaneous replies, the one that is rejected must not leave its user message in the log.
        self._alone_since: int | None = None
        self._digests: dict[int, str] = {}
        # Whether the model is called next, and the IDs of the messages that a user message has overtaken.
        self.calls_model = False
        self._outdated: set[str | None] = set()
        # Whether the run ends although a message has yet to pass the guards.
        self.leaves_waiting = False
        # Whether `save` has rewound or edited events, which gives the later ones new seqs.
        self.has_gone_back = False

    @property
    def has_input(self) -> bool:
        return has_input(self.messages)

    @property
    def has_history(self) -> bool:
        """Whether the graph's state begins a run with the earlier turns."""
        return self._has_checkpointer or (self.is_first and any(message.type == "ai" for message in self.messages))

    async def discard_text(self, text: str = "") -> None:
        # LangGraph streams a node's text before it starts the next node, so none is still to arrive.
        await super().discard_text()

    async def save(self, *, is_end: bool = False) -> None:
        """Makes the log end like the graph's messages. Repeating it does nothing."""
        await self.check()
        blocks = (message for message in self.messages if type(message.content) is not str)
        await self.chat.inline_files([message.content for message in blocks if role_of(message) == "user"])
        if not is_end and await self._continue_finished():
            return
        replied = max((at + 1 for at, message in enumerate(self.messages) if role_of(message) != "user"), default=0)
        has_history = any(role_of(message) == "assistant" for message in self.messages)
        if self._needs_turn():
            self._alone_since = await self._version() or await self._create()
        if not self._mark:
            await self._mark_stale_list(has_history)
        if not self._mark and has_history and self._saved.get("conversation") == self.chat.id:
            await self._mark_rebuilt_list()
        if self._mark or self._has_checkpointer or (has_history and await self._has_lost_mark()):
            await self._save_by_ids(is_end)
        elif has_history and not is_end:
            await self._sync_history(replied)
        else:
            await self._save_input(self.messages, is_end)

    async def _mark_rebuilt_list(self) -> None:
        """A hook may have rebuilt every message, without its ID and its mark."""
        log = [event async for event in self.chat.events()]
        earlier = [event for event in log if event["seq"] <= self._saved["seq"]]
        if (start := find_response(self.messages, self._saved["id"], earlier, log[len(earlier) :])) is not None:
            self._start, self._mark = start, self._saved
            restore_earlier(self.messages[:start], earlier)

    async def _mark_stale_list(self, has_history: bool) -> None:
        """If the transcript has lost a listed message, only what follows the listed messages is new."""
        marks = (message.response_metadata.get(MARK, {}).get(LISTED, {}) for message in self.messages)
        own = {count: mark for count, mark in enumerate(marks, 1) if mark.get("conversation") == self.chat.id}
        # Listed user messages alone are input, as when the application redoes the first turn.
        if not own or (len(own) == len(self.messages) and not has_history):
            return
        log = self.chat.events(min(mark["seq"] for mark in own.values()), include_taken_back=False)
        kept = {(event["seq"], event["inserted_at"]) async for event in log if not event.get("erased")}
        if any((mark["seq"], mark["inserted_at"]) not in kept for mark in own.values()):
            self._start = max(own)
            self._mark = own[self._start]

    async def check_not_empty(self) -> None:
        """LangGraph starts a run without input if it is told to resume a thread that has no checkpoint."""
        if self.messages:
            return
        async with aclosing(self.chat.events(order="desc", include_taken_back=False, limit=1)) as events:
            async for _ in events:
                return
        message = (
            f"{self.chat.id!r} has no messages, and the run has no input. If the run was to resume an approval, "
            "its thread was deleted or has expired, and no tool has run. Start again with a user message"
        )
        raise Refused(409, {"error": "moved_on", "message": message})

    async def save_end(self) -> None:
        if not self.leaves_waiting and (version := await self.save_response(is_end=True)):
            self.chat.note_finished(version, self._identity(len(self.messages)))
        else:
            await self.save(is_end=True)

    async def _continue_finished(self) -> bool:
        """Saves a user message without reading the log, if it follows a turn that this process has finished."""
        if self.reply is not None or len(self.messages) < 2 or role_of(asked := self.messages[-1]) != "user":
            return False
        finished = self.chat.finished_with(self._identity(len(self.messages) - 1)) if self._mark else None
        if not (finished and (version := await self._append_if_new(to_event(asked), if_version=finished))):
            return False
        self.base = {"version": version, "digests": ""}
        return True

    def _identity(self, count: int) -> tuple[str | None, str]:
        return self.messages[count - 1].id, self._digest(count)

    async def save_pause(self) -> None:
        """Saves the calls that wait for an approval, so that queued messages wait for their results."""
        awaits = self._mark and self.messages and call_ids(self.messages[-1])
        if awaits and not await self._is_logged(self.messages[-1].id):
            await self.save()

    async def save_response(self, *, is_end: bool = False) -> int | None:
        """Saves the model's response without reading the log, unless that has changed since the model was called.

        Returns the new version. After `None`, call `save`.
        """
        if self.reply is not None or len(self.messages) != self._start + 1 or not self._is_as_marked():
            return None
        if role_of(response := self.messages[-1]) != "assistant":
            return None
        event = to_event(response)
        event["metadata"][FRAMEWORK] |= {"ends_turn": True} if is_end else {}
        return await self._append_if_new(event, if_version=self._mark["version"])

    async def extend(self, added: Sequence[BaseMessage]) -> Mark:
        """Saves messages that have joined the graph's during a model call. Returns what they change in its mark."""
        for message in added:
            message.id = message.id or str(uuid.uuid4())
        self.messages += (new := list(filter(is_stored, added)))
        if not (appended := await self.append(list(map(to_event, new)))):
            return {}
        return {"version": appended["version"], "id": new[-1].id, "digest": digest(self.messages)}

    def may_be_saved(self) -> bool:
        """Whether the graph has only run tools since its last model call. They save their own results."""
        return self._is_as_marked() and role_of(self.messages[-1]) == "tool"

    def is_saved_in(self, window: Json) -> bool:
        """Whether the window shows that `save` would do nothing."""
        events = {event.get("id"): event for event in window["messages"]}
        tail = self.messages[self._start :]
        saved = [events.get(message.id, {}).get("metadata", {}).get(FRAMEWORK, {}).get("digest") for message in tail]
        self.base = {"version": window["version"], "digests": ""}
        return saved == [shared.digest(to_parts(message)) for message in tail]

    def _is_as_marked(self) -> bool:
        """Whether this run has set the mark, and nothing has changed the messages that it covers."""
        return not self.is_first and self._mark.get("digest") == self._digest(self._start)

    def _digest(self, count: int) -> str:
        if count not in self._digests:
            self._digests[count] = digest(self.messages[:count])
        return self._digests[count]

    async def _append_if_new(self, event: Json, **condition: int) -> int | None:
        """Returns the new version, or `None` if the condition fails or the log has the event's ID."""
        try:
            appended = await self.append([event], **condition)
        except Refused as rejection:
            if rejection.code not in ("conflict", "event_id_taken", "erased", "not_found"):
                raise
            return None
        return appended["version"] if appended and not appended.get("deduped") else None

    def _needs_turn(self) -> bool:
        return self.reply is not None and not self.has_begun and self.if_replying() in (None, "reject")

    async def ends_unsaved(self) -> bool:
        """An input may end with the beginning of the model's reply. It must not be saved before the hooks have run."""
        if not self.messages or MARK in (last := self.messages[-1]).response_metadata:
            return False
        return not (last.id and await self._is_logged(last.id))

    async def _has_lost_mark(self) -> bool:
        """Whether this turn is stored already, but a subclass has replaced the response that had its mark."""
        asked = [message for message in self.messages if role_of(message) == "user"][-1:]
        if not asked or asked[0] is self.messages[-1] or not asked[0].id:
            return False
        return await self._is_logged(asked[0].id)

    async def _is_logged(self, id: str | None) -> bool:
        return bool([event async for event in self.chat.events(id=id)])

    def mark(self, window: list[Json]) -> Mark:
        """The mark for the model call that gets this window."""
        window = [message for message in window if not shared.is_marker(message)]
        if not window or not self.base:
            return {}
        newest = max(window, key=lambda event: event["seq"])
        mark: Mark = {
            "conversation": self.chat.id,
            "version": self.base["version"],
            "seq": newest["seq"],
            "inserted_at": newest["inserted_at"],
            "id": self.messages[-1].id if self.messages else None,
            "digest": self._digest(len(self.messages)),
            "seed": self._seed,
        }
        if not self.messages and self.given and str(self.given[-1].id).startswith(NO_INPUT):
            mark["input"] = self.given[-1].id
        return mark

    async def check_turn(self, window: list[Json]) -> None:
        """Raises if the window has lost the newest user message or results. Earlier steps have checked the others."""
        # A run without input has no user message of its own. That of an earlier turn may have been blocked.
        turn = itertools.takewhile(lambda m: role_of(m) != "assistant" or call_ids(m), reversed(self.messages))
        asked = next((m for m in turn if role_of(m) == "user"), None)
        results = itertools.takewhile(lambda message: isinstance(message, ToolMessage), reversed(self.messages))
        calls = [cast(ToolMessage, result).tool_call_id for result in results if result.id not in self._outdated]
        await self.chat.check_turn(FRAMEWORK, window, to_parts(asked) if asked else None, calls)

    async def read(self) -> list[Json]:
        """The events from the mark on."""
        log = [event async for event in self.chat.events(self._mark.get("seq", 1))]
        self.known = {event["id"]: event for event in log if "id" in event}
        return log

    def _find_mark(self, saved: Mark | None) -> tuple[int, Mark]:
        """The newest mark, and the number of messages that it covers."""
        if saved and self.is_first and "input" in saved and all(each.id != saved["input"] for each in self.given):
            # A hook has trimmed all that the mark covers, so a missing response does not show that the graph went back.
            saved = None
        for at in reversed(range(len(self.messages))):
            message = self.messages[at]
            if saved and saved.get("id") == message.id and saved.get("conversation", self.chat.id) == self.chat.id:
                return at + 1, saved
            if (mark := message.response_metadata.get(MARK)) and mark.get("conversation") == self.chat.id:
                return at, mark
        return 0, saved if saved and saved.get("id") is None else {}

    async def _save_by_ids(self, is_end: bool) -> None:
        mark = self._mark
        version = mark.get("version") or await self._version()
        log = await self.read()
        if mark and not (log and is_marked(log[0], mark)):
            return await self._begin_anew(is_end)
        if mark:
            self._restored = restore_later(self.messages[self._start :], log[1:], self._hooks_have_met)
        is_changed = bool(mark) and mark.get("digest") != self._digest(self._start)
        if is_changed or self._first_edited(log) or self._first_dropped(log):
            self.has_gone_back = await self._go_back()
        # A sync would take a new message for any redacted one that has no ID, and is newer than its base.
        if self.has_gone_back or any(event.get("erased") and "id" not in event for event in log):
            version = await self._version()
            log = await self.read()

        tail = self.messages[self._start :]
        last = max((at for at, message in enumerate(tail) if message.id in self.known), default=-1)
        # An unknown user message before a known message was blocked by a guard.
        new = [m for at, m in enumerate(tail) if m.id not in self.known and (at > last or role_of(m) == "tool")]
        if mark and new and new[0] is tail[0] and any(overtakes(FRAMEWORK, event) for event in log[1:]):
            new = self._without_outdated(new)
        if mark and self.known.get(log[0].get("id"), log[0]).get("taken_back"):
            # The application has rewound the marked turn, so its end must not follow.
            new = list(itertools.dropwhile(lambda message: role_of(message) != "user", new))
        if self.is_first and (self._has_new_ids or not self._has_checkpointer):
            new = without_retried(new, [event for event in log[bool(mark) :] if not event.get("taken_back")])
        if self.is_first and self._has_checkpointer:
            new = without_rejected(new)
        await self._add(new, version, is_end)

    def _hooks_have_met(self, result: Json) -> bool:
        """Otherwise another result of its call is no mask, but a placeholder for one that the graph has missed."""
        return result["id"] in self._before_hooks if self.is_first else bool(hooks("before_model"))

    def _without_outdated(self, new: list[BaseMessage]) -> list[BaseMessage]:
        """A response must not follow a user message that it has not seen. Raises unless the model gets another turn."""
        # During a reply, only the application's own `if_replying` lets such a message in.
        if role_of(new[0]) != "assistant" or (self.reply is not None and not self.is_first):
            return new
        outdated = list(itertools.takewhile(lambda message: role_of(message) != "user", new))
        if len(outdated) == len(new) and not self.calls_model:
            raise overtaken(self.chat)
        self._outdated = {message.id for message in outdated}
        return new[len(outdated) :]

    async def _begin_anew(self, is_end: bool) -> None:
        """After an erasure. Even the user message of a failed run may have been erased, so only the last is new."""
        users = [at for at, message in enumerate(self.messages) if role_of(message) == "user" and at >= self._start]
        if not users:
            raise Refused(409, {"error": "erased", "message": f"{self.chat.id!r} was erased during this turn"})
        await self._save_input(self.messages[users[-1] :], is_end)

    async def _save_input(self, messages: list[BaseMessage], is_end: bool) -> None:
        """Adds messages that follow whatever the log has."""
        is_plain = self.reply is None and not is_end and list(map(role_of, messages)) == ["user"]
        if is_plain and not await self._open_turn() and (version := await self._append_if_new(to_event(messages[0]))):
            given[messages[0].id] = messages[0]
            self.base = {"version": version, "digests": ""}
            return
        version = await self._version()
        same_id = [event async for event in self.chat.events(id=messages[0].id)] if messages and version else []
        if any(is_edited(event, messages[0]) for event in same_id):
            await self._go_back()
            return await self._save_by_ids(is_end)
        if any(not event.get("taken_back") for event in same_id) and given.get(messages[0].id) is not messages[0]:
            messages = await self._redelivered(messages, same_id[-1]["seq"])
        given.update((message.id, message) for message in messages[:1])
        await self._add(without_retried(messages, await self._open_turn()), version, is_end)

    async def _open_turn(self) -> list[Json]:
        """The events after the last finished turn."""
        turn: list[Json] = []
        async with aclosing(self.chat.events(order="desc", include_taken_back=False, limit=8)) as events:
            async for event in events:
                if ends_turn(event):
                    break
                turn.insert(0, event)
        return turn

    async def _redelivered(self, messages: list[BaseMessage], seq: int) -> list[BaseMessage]:
        """What is new of an input whose first message is stored at `seq`. Raises if its turn has finished."""
        log = [event async for event in self.chat.events(seq, include_taken_back=False)]
        stored = {event.get("id") for event in log}
        new = [message for message in messages if message.id not in stored]
        if not new and any(map(ends_turn, log)):
            raise Refused(409, {"error": "moved_on", "message": f"{messages[0].id!r} already has a reply"})
        return new

    async def _sync_history(self, replied: int) -> None:
        """Saves a history that the application keeps. LangGraph generates new IDs for each run."""
        log = [event async for event in self.chat.events(include_taken_back=False) if not is_note(event)]
        events = [{name: value for name, value in to_event(m).items() if name != "id"} for m in self.messages]
        try:
            await self.sync(with_tool_rounds(events, log))
        except Refused as rejection:
            if rejection.code != "moved_on" or not log or "seq" not in rejection.body:
                raise
            if rejection.body["seq"] > log[0]["seq"]:
                await self.sync(with_tool_rounds(events, log), rewind=True)
                return
            # The list begins elsewhere: it is the end of this conversation, or comes from another one.
            replies = [shared.text_of(event["parts"]) for event in log if ends_turn(event)]
            is_trimmed = replies[-1:] == [self.messages[replied - 1].text]
            await self._save_input(self.messages[replied if is_trimmed else 0 :], is_end=False)

    async def _add(self, new: list[BaseMessage], version: int, is_end: bool) -> None:
        if is_end:
            # No model has got this input, so a guard has blocked it.
            new = new[max((at + 1 for at, message in enumerate(new) if role_of(message) == "user"), default=0) :]
        events = [to_event(message) for message in new]
        # What follows the input before a model is called comes from a hook.
        if self.leaves_waiting or (self.is_first and self.calls_model):
            for event, message in zip(reversed(events), reversed(new), strict=True):
                if role_of(message) == "user":
                    break
                if is_by_hook(message):
                    event["metadata"][FRAMEWORK][guards.BY_HOOK] = True
        if is_end and events:
            events[-1]["metadata"][FRAMEWORK]["ends_turn"] = True
        self.base = {"version": version, "digests": ""}
        if is_end and self.reply is not None and not self.has_begun:
            await self.sync([])
        if is_end and (not events or self.end_with(events)):
            return
        if events and events[0]["role"] == "system":
            # A sync would take it for instructions.
            await self.append(events)
            events = []
        if self.reply is not None and events and all(event["role"] == "tool" for event in events):
            # Otherwise the results, as of a rejected call, would let queued messages join before the reply begins.
            await self.lock()
        is_input = any(event["role"] == "user" for event in events)
        await self.sync(events, alone_since=self._alone_since if is_input else None)

    def _first_edited(self, log: list[Json]) -> Json | None:
        by_id = {message.id: message for message in self.messages if message.id}
        edited = (e for e in log if e.get("id") in by_id and is_edited(e, by_id[e["id"]]))
        return next((event for event in edited if not is_switched_from(by_id[event["id"]], event, log)), None)

    def _first_dropped(self, log: list[Json]) -> Json | None:
        """The first event that the graph lacks because it has gone back to an earlier state."""
        ids = {message.id for message in self.messages if message.id}
        shared_seqs = [event["seq"] for event in log if event.get("id") in ids]
        # What appears later in a run comes from a concurrent run.
        if not self.is_first or not log or not (shared_seqs or self._mark):
            return None
        standing = [event for event in log if not event.get("taken_back")]
        in_common = [event["seq"] for event in standing if event.get("id") in ids]
        after = max([*in_common, min(shared_seqs, default=0), self._mark.get("seq", 0) if log[0] in standing else 0])
        later = [event for event in standing if event["seq"] > after]
        if later and not self._replaces(later[0], log):
            later = list(itertools.dropwhile(is_copy, later))
        own = [event for event in later if FRAMEWORK in event["metadata"]]
        if any(map(ends_turn, own)) or (own and not any(map(is_tool_use, own))):
            return own[0]
        # The tool calls of a failed run stay. The text of a stopped one goes only if that run is resumed.
        texts = [event for event in later if not is_note(event)][-1:]
        if not texts or not is_reply_text(texts[0]) or not self.messages:
            return None
        last = self.messages[-1]
        is_resumed = "interrupted" in texts[0]["metadata"] if last.id in self.known else role_of(last) != "user"
        return texts[0] if is_resumed else None

    def _replaces(self, event: Json, log: list[Json]) -> bool:
        """Whether the graph regenerates or edits the first event that it lacks, as opposed to missing a switch."""
        earlier = {e.get("id") for e in log if e["seq"] < event["seq"] and not e.get("taken_back")}
        rest = self._after(earlier)
        return not rest or (event["role"] == "user" and all(e.get("id") != rest[0].id for e in log))

    def _after(self, ids: set[str | None]) -> list[BaseMessage]:
        """The graph's messages after the last that has one of these IDs."""
        return self.messages[max((at + 1 for at, m in enumerate(self.messages) if m.id in ids), default=0) :]

    async def _go_back(self) -> bool:
        """Rewinds what the graph has undone, and appends its own version. Returns whether the log may have changed."""
        for attempt in range(1, ATTEMPTS_MAX + 1):
            version = await self._version()
            log = [event async for event in self.chat.events(versions=True)]
            dropped = self._first_dropped(log)
            edited = self._first_edited(log)
            foreign, in_place = self._after_edit(edited, log, has_dropped=bool(dropped)) if edited else ([], False)
            if not (undone := (dropped or edited) if in_place else (edited or dropped)):
                return attempt > 1
            is_guarded = not dropped and (not self.is_first or undone in unseen_results(log))
            self._alone_since = None
            if dropped and await self._remove_before_waiting(dropped, log, version):
                await self._mask([event async for event in self.chat.events(versions=True)])
                return True
            if self.has_begun or is_guarded or (in_place and not dropped):
                if dropped and not is_reply_text(dropped):
                    message = "an open reply keeps the run from going back: start it with FastpacaMiddleware.reply"
                    raise Refused(409, {"error": "replying", "message": message})
                if self.is_conditional:
                    # An edit changes the version, by which one of several workers gets the turn.
                    await self.lock(version)
                return await self._mask(log, may_be_undone=not (self.has_begun or is_guarded))
            kept = [event for event in log if event["seq"] < undone["seq"] and not event.get("taken_back")]
            try:
                await self._rewind(kept, self._returning(log, kept, has_dropped=bool(dropped)), version)
                if in_place:
                    await self._mask([event async for event in self.chat.events(versions=True)], may_be_undone=True)
                elif foreign:
                    logger.warning(REWOUND, self.chat.id, [event["seq"] for event in foreign])
                return True
            except Refused as rejection:
                # Parallel tool calls go back at the same time.
                if rejection.code not in ("conflict", "replying") or attempt == ATTEMPTS_MAX:
                    raise
        return True

    def _after_edit(self, edited: Json, log: list[Json], *, has_dropped: bool) -> tuple[list[Json], bool]:
        """Other writers' events that a rewind would take, and whether an edit in place can keep them."""
        by_id = {message.id: message for message in self.messages}
        listed = {message.response_metadata.get(MARK, {}).get(LISTED, {}).get("seq") for message in self.messages}
        later = [event for event in log if event["seq"] >= edited["seq"] and not event.get("taken_back")]
        while has_dropped and later[-1].get("id") not in by_id:
            later.pop()
        missing = [event for event in later if event.get("id") not in by_id and event["seq"] not in listed]
        # The graph may lack the results of a failed run.
        has_removed = any(FRAMEWORK in event["metadata"] and not has_results(event) for event in missing)
        calls = (event for event in later if event.get("id") in by_id and has_calls(event))
        has_calls_kept = all(calls_in(event) == call_ids(by_id[event["id"]]) for event in calls)
        is_resent = self.given[-1].id == edited["id"] and edited["role"] == "user"
        if is_resent or not (foreign := [event for event in missing if FRAMEWORK not in event["metadata"]]):
            return [], False
        count = sum(event.get("id") in by_id and is_edited(event, by_id[event["id"]]) for event in later)
        is_affordable = count <= EDITS_IN_PLACE_MAX or bool(guards.unguarded(FRAMEWORK, later))
        return foreign, has_calls_kept and is_affordable and not has_removed

    async def _remove_before_waiting(self, dropped: Json, log: list[Json], version: int) -> bool:
        """If a hook has removed messages, a rewind would also take those that wait after them."""
        later = [event for event in transcript(log) if event["seq"] >= dropped["seq"]]
        gone = self._before_hooks - {message.id for message in self.messages}
        known = {event.get("id") for event in log}
        unknown = (message for message in self.messages[self._start :] if message.id not in known)
        new = list(itertools.takewhile(lambda message: message.type == "ai" and not call_ids(message), unknown))
        if len(new) == 1 and "id" in dropped and ends_turn(dropped) and guards.unseen(later) == later[1:]:
            # The last reply may also have been replaced before this run, as by the hook of one that has failed.
            gone.add(dropped["id"])
        if dropped.get("id") not in gone or not guards.unguarded(FRAMEWORK, later):
            return False
        if self.is_conditional:
            await self.lock(version)
        # A result is removed with its call.
        removed = [event for event in later if event.get("id") in gone and not has_results(event)]
        if len(new) == len(removed) == 1 and ends_turn(removed[0]):
            # It is a replacement, which can keep its place only as an edit.
            new[0].id = removed.pop()["id"]
        await guards.carry_out(self.chat, [guards.Verdict(event["seq"], None, is_own=False) for event in removed])
        return True

    def _returning(self, log: list[Json], kept: list[Json], *, has_dropped: bool) -> list[Json]:
        """The events of the graph's stored messages that follow the `kept` ones."""
        saves = defaultdict(list)
        for event in log:
            saves[event.get("id")].append(event)
        # Rewound messages return only if the graph has changed to their branch, and no switch has replaced them.
        ids = {message.id for message in self.messages}
        is_switched = kept and is_copy(kept[-1]) and kept[-1].get("id") not in ids and not ends_with_edit(kept, ids)
        has_changed_branch = has_dropped and not is_switched

        def returns(newest: Json) -> bool:
            return not newest.get("erased") and (has_changed_branch or not newest.get("taken_back"))

        later = self._after({event.get("id") for event in kept})
        return [stored_again(m, saves[m.id]) for m in later if m.id in saves and returns(saves[m.id][-1])]

    async def _rewind(self, kept: list[Json], events: list[Json], version: int) -> None:
        """Replaces all that follows the `kept` events."""
        to_seq = kept[-1]["seq"] if kept else 0
        if events:
            await self.append(events, format=None, rewind_to=to_seq, if_version=version)
        else:
            await self.chat.rewind(to_seq, if_version=version, if_replying=self.if_replying())

    async def _mask(self, log: list[Json], *, may_be_undone: bool = False) -> bool:
        """Edits the events whose messages the graph has changed. Returns whether there were any."""
        by_id = {message.id: message for message in self.messages}
        edited = [event for event in log if event.get("id") in by_id and is_edited(event, by_id[event["id"]])]
        edited = [event for event in edited if not is_switched_from(by_id[event["id"]], event, log)]
        turn = itertools.takewhile(lambda event: not ends_turn(event), reversed(transcript(log)))
        own = unseen_results(log) if self.is_first else list(turn)
        verdicts = []
        for event in edited:
            edit = masked(event, by_id[event["id"]], may_be_undone=may_be_undone)
            # A rebuilt result may also come from middleware around this one, as after an error.
            is_certain = event["id"] not in self._restored
            verdicts.append(guards.Verdict(event["seq"], edit, "ai-sdk", is_own=event in own, is_certain=is_certain))
        await guards.carry_out(self.chat, verdicts)
        return bool(edited)

    async def _create(self) -> int:
        """Returns the version of the empty conversation, even if another run has created it and gone on."""
        synced = await self.chat.sync([], format=self._format, base_version=0, partial=True)
        return synced["version"] - synced["unseen"]

    async def _version(self) -> int:
        try:
            return int((await self.chat.get())["version"])
        except Refused as rejection:
            if rejection.code != "not_found":
                raise
            return 0


def listed(conversation: str, events: list[Json]) -> list[BaseMessage]:
    """The messages of these events, each with its position in the log."""
    messages: list[BaseMessage] = []
    for event, converted in shared.with_sources(events, from_event):
        for message in converted:
            mark: Mark = {"conversation": conversation, "seq": event["seq"], "inserted_at": event["inserted_at"]}
            message.response_metadata[MARK] = {LISTED: mark}
            messages.append(message)
    return messages


def is_stored(message: BaseMessage) -> bool:
    return not is_instruction(message) and not is_summary(message) and not str(message.id).startswith(NO_INPUT)


def has_input(messages: Sequence[BaseMessage]) -> bool:
    """Whether the graph's messages end with one that awaits a response."""
    return any(message.type != "ai" for message in itertools.islice(filter(is_stored, reversed(messages)), 1))


def is_by_hook(message: BaseMessage) -> bool:
    """Whether it is a response without the receipt of a model call."""
    return message.type == "ai" and "window" not in message.response_metadata.get(MARK, {})


def with_ids(messages: list[BaseMessage], seed: str) -> list[BaseMessage]:
    """Some reducers, such as that of deep agents, assign no IDs. Each step must derive the same ones."""
    named: list[BaseMessage] = []
    for message in messages:
        if not message.id:
            name = shared.digest([named[-1].id if named else seed, message.text])
            message = message.model_copy(update={"id": str(uuid.uuid5(uuid.NAMESPACE_OID, name))})
        named.append(message)
    return named


def digest(messages: Sequence[BaseMessage]) -> str:
    """Every step digests the whole history, so this avoids JSON. An outdated digest only costs one read of the log."""
    contents = [(message.content, message.__dict__.get("tool_calls")) for message in messages]
    try:
        data = ormsgpack.packb(contents, option=ormsgpack.OPT_SORT_KEYS)
    except TypeError:
        return shared.digest(jsonable(contents))
    return hashlib.blake2b(data, digest_size=12).hexdigest()


def is_marked(event: Json, mark: Mark) -> bool:
    return bool(event["inserted_at"] == mark.get("inserted_at") or event.get("id", "") == mark.get("id"))


def without_retried(new: list[BaseMessage], log: list[Json]) -> list[BaseMessage]:
    """Drops the user messages that a failed run has left at the end of the log."""
    turn = log[max((at + 1 for at, event in enumerate(log) if ends_turn(event)), default=0) :]
    stored = [event["parts"] for event in turn if event["role"] == "user" and not is_note(event)]
    given = [to_parts(message) for message in itertools.takewhile(lambda message: role_of(message) == "user", new)]
    return new[max((count for count in range(1, len(given) + 1) if given[:count] == stored[-count:]), default=0) :]


def without_rejected(new: list[BaseMessage]) -> list[BaseMessage]:
    """A checkpointer keeps the input of a rejected run, so each retry adds a copy of the user's message."""
    runs = itertools.groupby(new, lambda message: message.content if role_of(message) == "user" else object())
    return [list(copies)[-1] for _, copies in runs]


def with_tool_rounds(events: list[Json], log: list[Json]) -> list[Json]:
    """Adds the stored tool calls and results to a history that has only texts, so that the sync keeps them."""
    merged: list[Json] = []
    users = (at for at, event in enumerate(log) if event["role"] == "user")
    for event, following in itertools.zip_longest(events, events[1:]):
        merged.append(event)
        if event["role"] != "user" or (at := next(users, None)) is None or log[at]["parts"] != event["content"]:
            continue
        turn = list(itertools.takewhile(lambda stored: stored["role"] != "user", log[at + 1 :]))
        # A list that stops before a finished reply asks for another one.
        if not (is_tool_use(following) if following else any(map(ends_turn, turn))):
            rounds = (e for e in turn if FRAMEWORK in e["metadata"] and is_tool_use(e))
            merged += [{"role": e["role"], "content": e["parts"], "metadata": e["metadata"]} for e in rounds]
    return merged
