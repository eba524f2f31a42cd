"""Keeps a session of the OpenAI Agents SDK in Fastpaca, and gives its model the window.

session = FastpacaSession("chat-1", fp, context_tokens=200_000)
result = await session.run(agent, "Hello")
"""

from __future__ import annotations

import asyncio
import functools
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any, TypedDict, cast

# Imported first: if the framework is missing or too old, this module names the version to install.
from . import _framework

# isort: split
from agents import (
    Agent,
    FunctionTool,
    InputGuardrailTripwireTriggered,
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

from .._adapters import Chat, Store
from .._adapters.due import claim
from .._blocking import Fastpaca, Reply
from .._client import AsyncFastpaca
from .._conversation import Summarise
from .._data.cache import clone
from .._data.ids import Id, conversation_id
from .._data.messages import is_models
from .._recall import other_chats, this_chat
from .._reply import AsyncReply
from .._runtime import Work
from .._types import ConversationOptions, Json, ReplyOptions
from . import _items as convert
from ._input import Input
from ._log import SessionLog, saving
from ._run import AgentRun, OnResult, RunInput, is_inside_a_tool

if TYPE_CHECKING:
    from typing_extensions import Unpack

__all__ = ["FastpacaSession", "RunOptions", "recall_others_tool", "recall_tool"]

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
    return function_tool(this_chat.TOOL, functools.partial(Chat.recall, max_tokens=max_tokens))


def recall_others_tool(max_tokens: int | None = None) -> FunctionTool:
    """A tool with which the model searches the chats that the `others` of its run's session names."""
    return function_tool(other_chats.TOOL, functools.partial(Chat.recall_others, max_tokens=max_tokens))


def function_tool(tool: this_chat.Tool, call: Callable[[Chat, str], Work[str]]) -> FunctionTool:
    async def recall(context: ToolContext[Any], arguments: str) -> str:
        # Agents outlive sessions, so a tool must not be bound to one.
        owner = getattr(context.run_config and context.run_config.call_model_input_filter, "__self__", None)
        if not isinstance(owner, Input):
            raise UserError("the recall tool needs the `run`, `reply` or `run_config` of a FastpacaSession")
        return await owner.log.store.run(call(owner.log.chat, arguments))

    return FunctionTool(tool.name, tool.description, tool.schema(), recall, strict_json_schema=False)


class FastpacaSession(SessionABC):
    """Stores each item as an event of the conversation `session_id`, which is created with `settings`.

    With `context_tokens`, each model call fits that size, including its instructions, tools and output.
    `others` is the metadata of the chats that `recall_others_tool` searches, and implies `owned_by`.
    With `redact_guarded`, a text that a guard masks or blocks after it was stored is also redacted from the log.
    If a guard blocks with an exception of its own, that needs its class in `guard_errors`.
    With `trials=False`, hooks are called only when the framework calls them.

    Do not wrap it in `OpenAIResponsesCompactionSession`, which would erase the log. Pass `summarise` instead.
    """

    session_settings: SessionSettings | None

    def __init__(
        self,
        session_id: Id,
        client: Fastpaca | AsyncFastpaca,
        *,
        summarise: Summarise | None = None,
        session_settings: SessionSettings | Json | None = None,
        redact_guarded: bool = False,
        guard_errors: Sequence[type[Exception]] = (),
        trials: bool = True,
        **settings: Unpack[ConversationOptions],
    ) -> None:
        _framework.check()
        self.session_id = conversation_id(session_id)
        self.session_settings = SessionSettings().resolve(session_settings)
        errors: list[type[Exception]] = [InputGuardrailTripwireTriggered, *guard_errors]
        self._store = Store(
            client, summarise, settings, redact_guarded=redact_guarded, guard_errors=errors, trials=trials
        )
        self._log = SessionLog(self._store, self.session_id)

    async def run(self, agent: Agent[Any], input: RunInput, **options: Unpack[RunOptions]) -> RunResult:
        """Like `Runner.run`, but one run at a time, with each tool call in the log before its tool starts."""
        run = AgentRun(self, self._log, agent, options)
        async with run.holding_the_turn(input):
            return await Runner.run(agent, input, **run.options)

    def run_streamed(
        self, agent: Agent[Any], input: RunInput, **options: Unpack[RunOptions]
    ) -> AbstractAsyncContextManager[RunResultStreaming]:
        """The same for `Runner.run_streamed`. Leaving the `async with` block cancels an unfinished run."""
        return AgentRun(self, self._log, agent, options).streamed(agent, input)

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
        run = AgentRun(self, self._log, agent, options)
        claimed = await self._store.run(self._claim(input, reply_options or {}))
        reply = await self._store.reply(self.session_id, lambda: run.text(agent, input, on_result), claimed)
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
        run = AgentRun(self, self._log, agent, options)
        claimed = self._store.run_blocking(self._claim(input, reply_options or {}))
        reply = self._store.reply_blocking(self.session_id, lambda: run.text(agent, input, on_result), claimed)
        if not run.started.result():
            reply.wait()
        return reply

    async def _claim(self, input: RunInput, options: ReplyOptions) -> ReplyOptions:
        return await claim(self._log.chat, convert.FRAMEWORK, options) if input == [] else options

    def run_config(self, **options: Any) -> RunConfig:
        """For calling `Runner` yourself: a `RunConfig` with these fields that keeps a long run within the budget."""
        return RunConfig(**options | Input(self._log, self.session_settings, options).callbacks())

    recall_tool = staticmethod(recall_tool)
    recall_others_tool = staticmethod(recall_others_tool)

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
        view = self._log.view = await self._store.run(self._log.read(limit))
        view.is_for_run = wrapper is not None
        view.saved_count = len(self._log.saved)
        self._log.stored.update(view.fingerprints)
        return cast(list[TResponseInputItem], clone(view.items))

    async def add_items(self, items: list[TResponseInputItem], *, wrapper: Wrapper = None) -> None:
        """Appends the items. In a reply, its end stores the model's last message."""
        if is_inside_a_tool(self.session_id, wrapper):
            # Its messages would come between its own call and result.
            return
        # If no `Input` has taken the run's view, the model has got the items as they are stored.
        view = self._log.view
        if view and view.is_for_run and saving.get() is None and any(map(is_models, cast(list[Json], items))):
            self._log.chat.warn_of_references(view.items, "Use the session's `run`, `reply` or `run_config`.")
        await self._store.run(self._log.add(cast(list[Json], items)))
        self._log.stored.update(fingerprints := list(map(convert.fingerprint, cast(list[Json], items))))
        self._log.saved += fingerprints

    async def pop_item(self, *, wrapper: Wrapper = None) -> TResponseInputItem | None:
        """Rewinds the newest item, which stays in the log."""
        return cast(TResponseInputItem | None, await self._store.run(self._log.pop()))

    async def clear_session(self, *, wrapper: Wrapper = None) -> None:
        """Erases the conversation, and creates an empty one."""
        await self._store.run(self._log.clear())
