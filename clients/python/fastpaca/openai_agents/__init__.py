"""Keeps a session of the OpenAI Agents SDK in Fastpaca, and gives its model the window.

session = FastpacaSession("chat-1", fp, context_tokens=200_000)
result = await session.run(agent, "Hello")
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Mapping
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any, TypedDict, cast

from agents import (
    Agent,
    FunctionTool,
    RunConfig,
    RunContextWrapper,
    RunErrorHandlers,
    RunHooks,
    Runner,
    RunResult,
    RunResultStreaming,
    SessionSettings,
    TResponseInputItem,
    UserError,
)
from agents.memory import SessionABC
from agents.tool_context import ToolContext

from .. import _adapters as shared
from .. import _recall
from .._adapters.run import Run
from .._blocking import Fastpaca, Reply
from .._budget import is_models, is_note, split
from .._cache import clone
from .._client import AsyncFastpaca
from .._conversation import Summarise
from .._http import Refused, log
from .._reply import AsyncReply
from .._types import ConversationOptions, Json, ReplyOptions
from . import _items as convert
from ._input import Input, View
from ._run import AgentRun, OnResult, RunInput, is_final, is_inside_a_tool, saving

if TYPE_CHECKING:
    from typing_extensions import Unpack

__all__ = ["FastpacaSession", "RunOptions", "recall_tool"]

# The SDK passes the context of its run if all four methods of a session accept it.
Wrapper = RunContextWrapper[Any] | None


class RunOptions(TypedDict, total=False):
    """The options of the SDK's `Runner`, and `conversation_metadata`, which is merged into the conversation's."""

    context: Any
    max_turns: int | None
    hooks: RunHooks[Any] | None
    run_config: RunConfig | Json | None
    error_handlers: RunErrorHandlers[Any] | None
    conversation_metadata: Mapping[str, Any] | None
    # Its older name.
    metadata: Mapping[str, Any] | None


def recall_tool(max_tokens: int | None = None) -> FunctionTool:
    """A tool with which the model searches and reads its run's session, including what has left the window."""

    async def recall(context: ToolContext[Any], arguments: str) -> str:
        # Agents outlive sessions, so the tool must not be bound to one.
        owner = getattr(context.run_config and context.run_config.call_model_input_filter, "__self__", None)
        if not isinstance(owner, Input):
            raise UserError("the recall tool needs the `run`, `reply` or `run_config` of a FastpacaSession")
        return await owner._session._store.run(owner._chat.recall(arguments, max_tokens=max_tokens))

    return FunctionTool(_recall.NAME, _recall.DESCRIPTION, _recall.schema(), recall, strict_json_schema=False)


class FastpacaSession(SessionABC):
    """Stores each item as an event of the conversation `session_id`, which is created with `settings`.

    With `context_tokens`, each model call fits that size, including its instructions, tools and output.

    Do not wrap it in `OpenAIResponsesCompactionSession`, which would erase the log. Pass `summarise` instead.
    """

    session_settings: SessionSettings | None

    def __init__(
        self,
        session_id: str,
        client: Fastpaca | AsyncFastpaca,
        *,
        summarise: Summarise | None = None,
        session_settings: SessionSettings | Json | None = None,
        **settings: Unpack[ConversationOptions],
    ) -> None:
        self.session_id = session_id
        self.session_settings = SessionSettings().resolve(session_settings)
        self._store = shared.Store(client, summarise, settings)
        self._chat = self._store.conversation(session_id)
        # The fingerprints of what was read or saved, as opposed to what a filter has written.
        self._stored: set[str] = set()
        # For `Input`: the fingerprints of what was saved, in order, and the last read, until a run begins with it.
        self._saved: list[str] = []
        self._view: View | None = None
        self._has_filter = False
        # The newest event that was read or saved.
        self._last_seq: int | None = None

    async def run(self, agent: Agent[Any], input: RunInput, **options: Unpack[RunOptions]) -> RunResult:
        """Like `Runner.run`, but one run at a time, with each tool call in the log before its tool starts."""
        run = AgentRun(self, agent, options)
        async with run.holding_the_turn(input):
            return await Runner.run(agent, input, **run.options)

    def run_streamed(
        self, agent: Agent[Any], input: RunInput, **options: Unpack[RunOptions]
    ) -> AbstractAsyncContextManager[RunResultStreaming]:
        """The same for `Runner.run_streamed`. Leaving the `async with` block cancels an unfinished run."""
        return AgentRun(self, agent, options).streamed(agent, input)

    async def reply(
        self,
        agent: Agent[Any],
        input: RunInput,
        *,
        on_result: OnResult | None = None,
        reply_options: ReplyOptions | None = None,
        **options: Unpack[RunOptions],
    ) -> AsyncReply:
        """Starts a run in the background, and writes its text to a reply. Returns once the input is stored.

        `on_result` gets the SDK's result, such as its approval requests, before the reply ends. It may be asynchronous.
        """
        run = AgentRun(self, agent, options)
        reply = await self._store.reply(self.session_id, lambda: run.text(agent, input, on_result), reply_options or {})
        if not await asyncio.wrap_future(run.started):
            await reply.wait()
        return reply

    def reply_sync(
        self,
        agent: Agent[Any],
        input: RunInput,
        *,
        on_result: OnResult | None = None,
        reply_options: ReplyOptions | None = None,
        **options: Unpack[RunOptions],
    ) -> Reply:
        """The same on a thread, for a `Fastpaca` client."""
        run = AgentRun(self, agent, options)
        start = self._store.reply_blocking
        reply = start(self.session_id, lambda: run.text(agent, input, on_result), reply_options or {})
        if not run.started.result():
            reply.wait()
        return reply

    def run_config(self, **options: Any) -> RunConfig:
        """For calling `Runner` yourself: a `RunConfig` with these fields that keeps a long run within the budget."""
        return RunConfig(**options | Input(self, options).callbacks())

    recall_tool = staticmethod(recall_tool)

    async def messages(self) -> list[TResponseInputItem]:
        """The whole transcript, without summaries and whatever the budget."""
        return await self.history()

    async def history(self) -> list[TResponseInputItem]:
        """The older name of `messages`."""
        return await self.get_items(sys.maxsize)

    async def get_items(self, limit: int | None = None, *, wrapper: Wrapper = None) -> list[TResponseInputItem]:
        """The window's items. With a limit, the newest items that were not popped."""
        if limit is None and self.session_settings:
            limit = self.session_settings.limit
        view = View()
        items = await self._store.run(self._read(limit, view))
        view.items = items
        view.saved_count = len(self._saved)
        view.fingerprints = view.fingerprints or list(map(convert.fingerprint, items))
        self._stored.update(view.fingerprints)
        self._view = view
        return cast(list[TResponseInputItem], clone(items))

    async def add_items(self, items: list[TResponseInputItem], *, wrapper: Wrapper = None) -> None:
        """Appends the items. In a reply, its end stores the model's last message."""
        if is_inside_a_tool(self.session_id, wrapper):
            # Its messages would come between its own call and result.
            return
        await self._store.run(self._add(cast(list[Json], items)))
        self._stored.update(fingerprints := list(map(convert.fingerprint, cast(list[Json], items))))
        self._saved += fingerprints

    async def pop_item(self, *, wrapper: Wrapper = None) -> TResponseInputItem | None:
        """Rewinds the newest item, which stays in the log."""
        return cast(TResponseInputItem | None, await self._store.run(self._pop()))

    async def clear_session(self, *, wrapper: Wrapper = None) -> None:
        """Erases the conversation, and creates an empty one."""
        await self._store.run(self._clear())

    async def _add(self, items: list[Json]) -> None:
        if any(item.get("async") for item in items):
            message = "A window leaves out an asynchronous call that has no result, and shows a late result as text."
            self._chat._http.warn_once("async", message)
        # A format would deduplicate by ID, but some model providers give all their items the same one.
        run = saving.get() or Run(self._chat, format=None)
        waiting = run.reply._final if run.reply and not run.reply._has_ended else []
        is_last = bool(items) and items[-1].get("role") == "assistant" and items[-1].get("type") == "message"
        is_last = is_last and not any(convert.call_id(item) or item.get("role") == "user" for item in items)
        if is_last and run.end_with(waiting + items):
            return
        if is_last and is_final.get() and (version := await run.unlock_with(items)):
            self._store.client._cache.get(self.session_id).finished_at = version
        elif waiting or items:
            appended = await run.append(waiting + list(map(convert.to_event, items))) or {}
            known = self._last_seq
            self._last_seq = appended.get("last_seq")
            before = (self._last_seq or 0) - len(items)
            if run.reply is None and known is not None and before > known and any(map(is_models, items)):
                await self._warn_if_overtaken(known + 1, before)

    async def _warn_if_overtaken(self, from_seq: int, to_seq: int) -> None:
        """An error would lose the record of tools that have run, since a plain `Runner` saves them only afterwards."""
        async for event in self._chat.events(from_seq, to_seq, include_taken_back=False):
            if event["role"] == "user" and not is_note(event):
                log.warning(
                    "A response follows event %d of %r, which it has not seen. Queueing needs the session's `run`.",
                    event["seq"],
                    self._chat.id,
                )

    async def _flush(self) -> None:
        """Appends the messages that wait for the end of the reply, because they were not its last after all."""
        await self._add([])

    async def _read(self, limit: int | None, view: View) -> list[Json]:
        await self._flush()
        self._last_seq = None
        if limit is not None and limit >= 0:
            return (await convert.to_items(self._chat, await convert.newest(self._chat, limit)))[-limit:]
        finished_at = self._store.client._cache.get(self.session_id).finished_at
        # `over_budget` is no error here: it is about the previous run, and this one brings a new user message.
        try:
            if self._has_filter and self._store.context_tokens:
                # Only the filter knows the call, and so the room to plan a summary for. The last one is close.
                call = split((shared.last_call(self._chat) or [{}])[0] | self._chat._limits)[0]
                window = await shared.read_changes(self._chat, call, {}, may_summarise=False)
            else:
                window = await shared.read_changes(self._chat, {}, {})
        except Refused as rejection:
            if rejection.code != "not_found":
                raise
            return []
        self._last_seq = max((event.get("to_seq") or event["seq"] for event in window["messages"]), default=0)
        # The server cannot tell which encrypted items belong together, so they are in no window.
        is_current = window["messages"] and window["messages"][-1]["seq"] == window["version"]
        is_current = is_current or finished_at == window["version"]
        if not is_current and any(map(convert.is_opaque, await convert.newest(self._chat, 1))):
            return await self._read(sys.maxsize, view)
        found = await convert.window_items(self._chat, window)
        view.fingerprints = convert.fingerprints(found)
        named = zip(found, view.fingerprints, strict=True)
        view.identities = {e["seq"]: convert.identity(item, n) for (e, item), n in named if e and "to_seq" not in e}
        view.markers = [item for event, item in found if event and shared.is_marker(event)]
        return [item for _, item in found]

    async def _pop(self) -> Json | None:
        for event in await convert.newest(self._chat, 1):
            items = await convert.to_items(self._chat, [event])
            # Notes and redacted messages that follow the item are rewound with it.
            while (events := (await self._chat.rewind(-1))["events"]) and not convert.is_item(events[0]):
                pass
            if events:
                return items[-1] if items and events[0]["seq"] == event["seq"] else convert.to_item(events[0], {})
        return None

    async def _clear(self) -> None:
        try:
            await self._chat.erase()
        except Refused as rejection:
            if rejection.code != "not_found":
                raise
        await self._store.client.put(self.session_id, **self._chat._settings)
