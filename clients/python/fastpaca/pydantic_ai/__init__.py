"""Keeps the history of a Pydantic AI agent in Fastpaca, and gives its model the window.

agent = Agent(model, capabilities=[FastpacaHistory(fp, context_tokens=200_000)])
await agent.run("Hello", conversation_id="chat-1")
"""

from __future__ import annotations

import copy
import functools
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import suppress
from datetime import tzinfo
from typing import Any, TypedDict, cast

# Imported first: if the framework is missing or too old, this module names the version to install.
from . import _framework

# isort: split
from pydantic_ai import (
    AgentRunResult,
    AgentRunResultEvent,
    DeferredToolResults,
    ModelSettings,
    RunContext,
    RunUsage,
    Tool,
    UsageLimits,
)
from pydantic_ai import messages as m
from pydantic_ai.agent import AbstractAgent
from pydantic_ai.capabilities import AbstractCapability, CapabilityOrdering, CombinedCapability
from pydantic_ai.models import Model
from pydantic_ai.output import OutputSpec
from pydantic_ai.toolsets import AbstractToolset
from typing_extensions import Unpack

from .. import AsyncFastpaca, AsyncReply, Fastpaca, Json, Refused, Reply, Summarise
from .._adapters import Chat, Run, Store
from .._adapters.due import claim
from .._endpoints import OMITTED
from .._recall import other_chats, this_chat
from .._runtime import Work, resolved
from .._types import ChatOptions, ConversationOptions, OwnerOption, ReplyOptions
from ._hooks import RunHistory, Setup, lacks_input, run_key
from ._messages import FRAMEWORK, to_messages
from ._turn import since

__all__ = ["FastpacaHistory", "RunOptions"]

OnResult = Callable[[AgentRunResult[Any]], object]
OfRun = Mapping[str, Any] | Callable[[RunContext[Any]], Mapping[str, Any]]
OptionalOfRun = Mapping[str, Any] | Callable[[RunContext[Any]], Mapping[str, Any] | None] | None
TimeZone = str | tzinfo | None
Prompt = str | Sequence[m.UserContent] | None


class RunOptions(TypedDict, total=False):
    """Arguments of `Agent.run`."""

    deps: Any
    model: Model | str
    model_settings: ModelSettings
    instructions: str
    output_type: OutputSpec[Any]
    message_history: Sequence[m.ModelMessage]
    deferred_tool_results: DeferredToolResults
    toolsets: Sequence[AbstractToolset[Any]]
    capabilities: Sequence[AbstractCapability[Any]]
    usage: RunUsage
    usage_limits: UsageLimits
    timeout: float
    user_id: str
    metadata: dict[str, Any]


class FastpacaHistory(AbstractCapability[Any]):
    """Stores each run in the conversation `prefix + conversation_id`, which is created with `options`.

    With `context_tokens`, each model request fits that size, including its instructions, tools and output.
    `owned_by`, or what it returns for a run, is metadata that a new conversation gets and an existing one must have.
    `others`, likewise, is the metadata of the chats that `recall_others_tool` searches, and implies `owned_by`.
    If it is `None`, the model lacks that tool. A function may return that only if `owned_by` is a function too.
    What `conversation_metadata` returns for a run is merged into its conversation's metadata.
    With `redact_guarded`, a text that a guard masks or blocks after it was stored is also redacted from the log.
    If a guard blocks with an exception of its own, that needs its class in `guard_errors`.
    With `trials=False`, hooks are called only when the framework calls them.
    """

    def __init__(
        self,
        client: Fastpaca | AsyncFastpaca,
        *,
        summarise: Summarise | None = None,
        prefix: str = "",
        redact_guarded: bool = False,
        guard_errors: Sequence[type[Exception]] = (),
        trials: bool = True,
        conversation_metadata: Callable[[RunContext[Any]], Mapping[str, Any] | None] | None = None,
        owned_by: OfRun = OMITTED,
        others: OptionalOfRun = OMITTED,
        others_except: OptionalOfRun = OMITTED,
        time_zone: TimeZone | Callable[[RunContext[Any]], TimeZone] = None,
        **options: Unpack[ChatOptions],
    ) -> None:
        _framework.check()
        given = {"owned_by": owned_by, "others": others, "others_except": others_except, "time_zone": time_zone}
        # `None` is valid only beside the owner, which may depend on the run.
        of_run = {name: x for name, x in given.items() if callable(x) or (x is None and callable(owned_by))}
        fixed = {name: value for name, value in given.items() if value is not OMITTED and name not in of_run}
        settings = cast(ConversationOptions, options | fixed)
        self._store = Store(
            client, summarise, settings, prefix, redact_guarded=redact_guarded, guard_errors=guard_errors, trials=trials
        )
        self._setup = Setup(self._store, conversation_metadata, of_run)
        self._is_bound = False

    async def messages(self, conversation_id: str, **owner: Unpack[OwnerOption]) -> list[m.ModelMessage]:
        """The whole transcript, without rewound and redacted messages."""
        return await self._store.run(self._messages(conversation_id, owner))

    def messages_sync(self, conversation_id: str, **owner: Unpack[OwnerOption]) -> list[m.ModelMessage]:
        return self._store.run_blocking(self._messages(conversation_id, owner))

    async def reply(
        self,
        agent: AbstractAgent[Any, Any],
        prompt: Prompt = None,
        *,
        conversation_id: str,
        on_result: OnResult | None = None,
        reply_options: ReplyOptions | None = None,
        **run: Unpack[RunOptions],
    ) -> AsyncReply:
        """Runs the agent in the background, and streams its text into a reply. Returns once the prompt is stored.

        `on_result` gets the run's result, such as its deferred calls, before the reply ends. It may be asynchronous.
        """
        id = self._store.id_of(conversation_id)
        text = self._text(agent, prompt, conversation_id, on_result, run)
        options = await self._store.run(self._claim(id, prompt, run, reply_options or {}))
        return await self._store.reply(id, text, options)

    def reply_sync(
        self,
        agent: AbstractAgent[Any, Any],
        prompt: Prompt = None,
        *,
        conversation_id: str,
        on_result: OnResult | None = None,
        reply_options: ReplyOptions | None = None,
        **run: Unpack[RunOptions],
    ) -> Reply:
        id = self._store.id_of(conversation_id)
        text = self._text(agent, prompt, conversation_id, on_result, run)
        options = self._store.run_blocking(self._claim(id, prompt, run, reply_options or {}))
        return self._store.reply_blocking(id, text, options)

    def recall_tool(self, max_tokens: int | None = None) -> Tool[Any]:
        """A tool with which the model searches and reads its run's conversation, including what has left the window."""
        return self._tool(this_chat.TOOL, functools.partial(Chat.recall, max_tokens=max_tokens))

    def recall_others_tool(self, max_tokens: int | None = None) -> Tool[Any]:
        """A tool with which the model searches the chats that `others` names for its run."""
        tool = self._tool(other_chats.TOOL, functools.partial(Chat.recall_others, max_tokens=max_tokens))
        tool.prepare = lambda ctx, offered: offered if self._setup.owned_conversation(ctx).offers_recall() else None
        return tool

    @classmethod
    def get_serialization_name(cls) -> None:
        """A client cannot be written into an agent's spec."""

    def get_ordering(self) -> CapabilityOrdering:
        """Other capabilities must see the window, and what they return is stored."""
        return CapabilityOrdering(position="outermost")

    def for_agent(self, agent: AbstractAgent[Any, Any]) -> AbstractCapability[Any]:
        """The hooks that store a run are a capability of their own, so that a subclass may override any hook."""
        self._is_bound = True
        return CombinedCapability([RunHistory(self._setup, self.get_ordering), self])

    async def for_run(self, ctx: RunContext[Any]) -> AbstractCapability[Any]:
        if self._is_bound:
            return copy.copy(self)
        # Another capability's `for_run` has chosen this one, and Pydantic AI does not bind such a result.
        return CombinedCapability([await RunHistory(self._setup, self.get_ordering).for_run(ctx), copy.copy(self)])

    async def after_run(self, ctx: RunContext[Any], *, result: AgentRunResult[Any]) -> AgentRunResult[Any]:
        """Stores the end of the run, which an override can then read, unless another `wrap_run` may still block it."""
        others = [guard for guard in _framework.guards_of(ctx) if not isinstance(guard, FastpacaHistory)]
        is_last_guard = not any(map(_framework.wraps_run, others))
        if is_last_guard and (run := self._setup.runs.get(run_key(ctx))) is not None:
            await run.close()
        return result

    async def _claim(self, id: str, prompt: Prompt, run: RunOptions, options: ReplyOptions) -> ReplyOptions:
        """Nothing may be read before the owner is checked. If that takes the run, it claims the turn itself."""
        if has_input(prompt, run) or self._setup.has_owner_of_run:
            return options
        return await claim(self._store.conversation(id), FRAMEWORK, options)

    def _tool(self, tool: this_chat.Tool, call: Callable[[Chat, Json], Work[str]]) -> Tool[Any]:
        async def recall(ctx: RunContext[Any], /, **arguments: Any) -> str:
            return await self._store.run(call(self._setup.owned_conversation(ctx), arguments))

        return Tool.from_schema(recall, tool.name, tool.description, tool.schema(), takes_ctx=True)

    async def _messages(self, conversation_id: str, owner: OwnerOption) -> list[m.ModelMessage]:
        chat = self._store.conversation(self._store.id_of(conversation_id), owner)
        if self._setup.has_owner_of_run and not (owner.get("owned_by") or owner.get("others")):
            message = "messages() returns anybody's chat, since the owner is a function of the run."
            chat.warn_once("no_owner", f"{message} Pass it too, as in messages(id, owned_by={{'user': user_id}}).")
        return to_messages(await since(chat, lambda _: False), conversation_id)

    def _text(
        self,
        agent: AbstractAgent[Any, Any],
        prompt: Prompt,
        conversation_id: str,
        on_result: OnResult | None,
        run: RunOptions,
    ) -> Callable[[], AsyncIterator[str]]:
        present = [*run.get("capabilities", [])]
        agent.root_capability.apply(present.append)
        if not any(capability is self for capability in present):
            run["capabilities"] = [self, *run.get("capabilities", [])]

        async def text() -> AsyncIterator[str]:
            lacks_input.set(not has_input(prompt, run))
            reply = Run(self._store.conversation(self._store.id_of(conversation_id)))
            try:
                async with agent.run_stream_events(prompt, conversation_id=conversation_id, **run) as events:
                    async for event in events:
                        if isinstance(event, m.PartStartEvent) and isinstance(event.part, m.TextPart):
                            yield event.part.content
                        elif isinstance(event, m.PartDeltaEvent) and isinstance(event.delta, m.TextPartDelta):
                            yield event.delta.content_delta
                        elif isinstance(event, m.ModelResponseRejectedEvent):
                            await self._store.run(reply.discard_text())
                        elif isinstance(event, AgentRunResultEvent) and on_result is not None:
                            await resolved(on_result(event.result))
            except Exception as error:
                # Pieces of the blocked text may have arrived after the run's own hooks have discarded it.
                is_blocked = _framework.is_blocked_by(error, _framework.source_of(error), self._store.guard_errors)
                if is_blocked and reply.has_unsaved_text:
                    with suppress(Refused):
                        await self._store.run(reply.discard_text())
                raise

        return text


def has_input(prompt: Prompt, run: RunOptions) -> bool:
    return prompt is not None or any(map(run.get, ("message_history", "deferred_tool_results", "instructions")))
