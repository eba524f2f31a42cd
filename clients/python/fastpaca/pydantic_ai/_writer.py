"""Writes the events of a run of Pydantic AI, and locks the conversation while the run's tools execute."""

from __future__ import annotations

from contextlib import nullcontext, suppress

from .._adapters import Run
from .._adapters import events as shared
from .._adapters.results import StoredCalls
from .._adapters.run import overtaken, overtakes
from .._http import ATTEMPTS_MAX, Refused
from .._http.errors import ignoring, ignoring_outdated
from .._types import Json
from ._messages import FRAMEWORK
from ._turn import Turn, has_failed, is_finished, is_user, moved_on
from ._window import LastWindow

# A key that is set in the conversation's metadata while approved tools run. If their process dies, this key is the only
# evidence that the tools have started.
STARTED = "pydantic_ai_started"


class Writer:
    def __init__(self, run: Run, window: LastWindow) -> None:
        self.run = run
        self._chat = run.chat
        self.window = window
        self.turn = Turn([])
        # The conversation's version when the run read it. The next write or lock uses it to detect other writers.
        self.version: int | None = None
        self.has_written = False
        self.is_claimed = False
        # Whether `STARTED` is set in the conversation's metadata.
        self._is_marked = False

    async def read_version(self) -> None:
        self.version = await self._chat.read_version()
        self.run.bind_to(self.version)

    async def read_window(self) -> None:
        with nullcontext() if self.has_written else ignoring("not_found"):
            self.use_window(await self._chat.read_window(*self.window.read_for))

    def use_window(self, window: Json) -> None:
        self.window.use(window)
        if self.has_written or self.version is None:
            self.version = window["version"]
        self.run.bind_to(window["version"])

    async def write(self, events: list[Json]) -> None:
        if not events:
            return
        if not self.has_written and events[0]["role"] != "tool":
            return await self.begin_turn(events)
        if not self.has_written:
            # Lock first, so that only one of two runs that submit the same tool results can continue.
            await self.claim()
        await self._append(events)
        self._note_written()

    async def write_and_release(self, events: list[Json]) -> None:
        """Writes the events and unlocks the conversation in one request. If that is impossible, only writes them."""
        if await self.run.unlock_with(events):
            self.is_claimed = False
        else:
            await self.write(events)

    async def write_last(self, events: list[Json]) -> None:
        """Writes the run's last events. Inside a reply, the last response is stored when the reply ends."""
        said = max((at for at, event in enumerate(events) if event["role"] == "assistant"), default=len(events))
        await self.write(events[:said])
        if events[said:] and not self.run.end_with(events[said:]):
            # Ignore the error if the reply has ended, as after a stop. The server has already stored the streamed text.
            with ignoring("reply_ended"):
                await self.write(events[said:])

    async def begin_turn(self, events: list[Json]) -> None:
        """Makes the run's first write, which begins a new turn, replaces a turn, or continues an unfinished one."""
        if events and events[0]["role"] == "tool":
            await self.claim()
        if self.turn.message_id and events and is_user(events[-1]):
            events[-1]["id"] = self.turn.message_id
        for attempt in range(1, ATTEMPTS_MAX + 1):
            try:
                if not await self._retry(events):
                    await self._save_input(events, self.version if attempt < ATTEMPTS_MAX else None)
                break
            except Refused as rejection:
                # Read the window and try again, because another run may have stored the same input first.
                if rejection.code != "moved_on" or attempt == ATTEMPTS_MAX:
                    raise
                self.version = None
                await self.read_window()
        self._note_written()

    async def claim(self) -> None:
        """Locks the conversation while tools run.

        Raises `moved_on` if another writer has appended messages since the run read the conversation.
        """
        if self.is_claimed:
            return
        if self.run.reply is None and self.version is not None:
            # Try to lock at the known version. If that fails, the code below checks whether messages were appended.
            with suppress(Refused):
                await self.run.lock(self.version)
                self.is_claimed = True
                return
        is_exposed = self.run.reply is None or not self.has_written
        await self.run.lock()
        if is_exposed and self.version is not None:
            self.run.base = {"version": self.version, "digests": ""}
            unseen = (await self.run.sync([]))["unseen"]
            self.run.base = None
            if unseen:
                if self.has_written:
                    await self._check_not_overtaken()
                raise moved_on(self._chat)
        self.is_claimed = True

    async def resume_calls(self, called_at: str) -> bool:
        """Prepares to store the results of the calls that an earlier run made in the response with this timestamp.

        Returns whether another process has already started their tools.
        """
        conversation = await self._chat.get()
        self.run.bind_to(conversation["version"])
        self.run.calls = StoredCalls(conversation["version"], conversation["last_seq"])
        self._is_marked = bool(conversation["metadata"].get(STARTED) == called_at)
        return self._is_marked

    async def mark_started(self, called_at: str) -> None:
        if not self._is_marked:
            await self._chat.update(metadata={STARTED: called_at}, touch=False)
        self._is_marked = True

    async def release(self) -> bool:
        """Clears `STARTED` and unlocks the conversation. Returns whether queued messages then joined the transcript."""
        try:
            if self._is_marked:
                with ignoring("erased"):
                    await self._chat.update(metadata={STARTED: None}, touch=False)
        finally:
            self.is_claimed = self._is_marked = False
            have_joined = await self.run.unlock()
        return have_joined

    def _note_written(self) -> None:
        self.has_written = True
        self.version = None
        self.window.replaced = None

    async def _append(self, events: list[Json]) -> None:
        """Appends events.

        If they begin with a model response, and the run has no reply or lock, raises `moved_on` instead if a queued or
        appended user message has arrived since the window was read. Another run's input does not count.
        """
        version = self.version if self.run.reply is None and events[0]["role"] == "assistant" else None
        for _ in range(0 if version is None else ATTEMPTS_MAX - 1):
            with ignoring_outdated():
                await self.run.append(events, if_transcript=version)
                return
            version = (await self._chat.get())["version"]
            await self._check_not_overtaken()
        await self.run.append(events)

    async def _check_not_overtaken(self) -> None:
        seen = max((event.get("to_seq") or event["seq"] for event in self.window.events), default=0)
        if any([overtakes(FRAMEWORK, event) async for event in self._chat.events(seen + 1)]):
            raise overtaken(self._chat)

    async def _retry(self, events: list[Json]) -> bool:
        """Prepares to continue the log's last turn, if it is unfinished and the run has the same user message or none.

        Returns whether the run continues that turn, in which case `events` need not be stored.
        """
        window = self.window.events
        asked = [event for event in window if is_user(event) and "to_seq" not in event]
        if not asked or is_finished(window[-1]) or any(not is_user(event) for event in events):
            return False
        user_message = asked[-1]
        replaces = self.turn.replaces
        if replaces and replaces["seq"] != user_message["seq"]:
            return False
        if events and (len(events) > 1 or not shared.says(FRAMEWORK, events[0]["content"], user_message)):
            return False
        if self.turn.message_id not in (None, user_message.get("id")):
            return False
        if self.run.if_replying() == "stop" and await self._chat.stop():
            raise moved_on(self._chat)
        if has_failed(last := window[-1]) and self.run.if_replying() != "proceed":
            self.version = (await self._chat.rewind(last["seq"] - 1, if_transcript=self.version))["version"]
        # Lock briefly, which raises if the unfinished turn's tools are still running or its reply is still open.
        await self.run.lock(self.version)
        await self.run.unlock()
        return True

    async def _save_input(self, events: list[Json], version: int | None) -> None:
        await self.run.bind(self.version or 0)
        if replaces := self.turn.replaces:
            is_same = self.turn.message_id or self.turn.is_repeated or not replaces.get("erased")
            if len(events) == 1 and is_user(events[0]) and is_user(replaces) and "id" in replaces and is_same:
                # Replace the user message with `sync` instead of `append`. The server then keeps the stored message if
                # it is unchanged, and does not restore a redacted message.
                await self.run.sync([events[0] | {"id": replaces["id"]}], rewind=True)
            elif events:
                await self.run.append(events, rewind_to=replaces["seq"] - 1, if_transcript=version)
            else:
                await self.run.rewind(replaces["seq"] - 1, version)
        elif self.version is None and not self.window.events:
            await self.run.sync(events)
        else:
            await self.run.append(events, if_transcript=None if self.is_claimed else version)
        if self.run.reply is not None:
            await self.run.lock()
