"""Keeps the history of a Pydantic AI agent in Fastpaca, and gives its model the window.

agent = Agent(model, capabilities=[FastpacaHistory(fp, context_tokens=200_000)])
await agent.run("Hello", conversation_id="chat-1")
"""

from __future__ import annotations

import asyncio
import copy
import inspect
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import replace
from typing import Any, TypedDict, TypeVar

import anyio
from pydantic_ai import (
    AgentRunResult,
    AgentRunResultEvent,
    CallToolsNode,
    DeferredToolResults,
    ModelSettings,
    RetryModelRequest,
    RunContext,
    RunUsage,
    Tool,
    ToolDefinition,
    ToolDenied,
    ToolFailed,
    UsageLimits,
    UserPromptNode,
)
from pydantic_ai import messages as m
from pydantic_ai.agent import AbstractAgent
from pydantic_ai.capabilities import (
    AbstractCapability,
    AgentNode,
    CapabilityOrdering,
    CombinedCapability,
    NodeResult,
    WrapModelRequestHandler,
    WrapRunHandler,
    WrapToolExecuteHandler,
)
from pydantic_ai.models import Model, ModelRequestContext
from pydantic_ai.output import OutputSpec
from pydantic_ai.toolsets import AbstractToolset
from typing_extensions import Unpack

from .. import AsyncFastpaca, AsyncReply, Fastpaca, Reply, Summarise, _recall
from .. import _adapters as shared
from .._adapters.run import Run
from .._http import log
from .._links import linked_file
from .._runtime import Work
from .._types import ConversationOptions, ReplyOptions
from ._call import describe, enable_cache
from ._loads import loaded
from ._messages import copies, storable, to_messages
from ._run import Recorder
from ._turn import since, ui_id

__all__ = ["FastpacaHistory", "RunOptions"]

T = TypeVar("T")
OnResult = Callable[[AgentRunResult[Any]], object]
Prompt = str | Sequence[m.UserContent] | None

# The runs whose tools the current code is part of.
callers: ContextVar[tuple[RunHistory, ...]] = ContextVar("fastpaca_pydantic_ai_callers", default=())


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
    """Stores each run in the conversation `prefix + conversation_id`, which is created with `settings`.

    With `context_tokens`, each model request fits that size, including its instructions, tools and output.
    What `conversation_metadata` returns for a run is merged into its conversation's metadata.
    """

    def __init__(
        self,
        client: Fastpaca | AsyncFastpaca,
        *,
        summarise: Summarise | None = None,
        prefix: str = "",
        conversation_metadata: Callable[[RunContext[Any]], Mapping[str, Any] | None] | None = None,
        **settings: Unpack[ConversationOptions],
    ) -> None:
        self._store = shared.Store(client, summarise, settings)
        self._prefix = prefix
        self._metadata = conversation_metadata
        self._runs: dict[object, RunHistory] = {}
        self._is_bound = False

    async def messages(self, conversation_id: str) -> list[m.ModelMessage]:
        """The whole transcript, without rewound and redacted messages."""
        return await self._store.run(self._messages(conversation_id))

    def messages_sync(self, conversation_id: str) -> list[m.ModelMessage]:
        return self._store.run_blocking(self._messages(conversation_id))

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
        id = self._prefix + conversation_id
        text = self._text(agent, prompt, conversation_id, on_result, run)
        return await self._store.reply(id, text, reply_options or {})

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
        id = self._prefix + conversation_id
        text = self._text(agent, prompt, conversation_id, on_result, run)
        return self._store.reply_blocking(id, text, reply_options or {})

    def recall_tool(self, max_tokens: int | None = None) -> Tool[Any]:
        """A tool with which the model searches and reads its run's conversation, including what has left the window."""

        async def recall(ctx: RunContext[Any], /, **arguments: Any) -> str:
            chat = self._store.conversation(f"{self._prefix}{ctx.conversation_id}")
            return await self._store.run(chat.recall(arguments, max_tokens=max_tokens))

        return Tool.from_schema(recall, _recall.NAME, _recall.DESCRIPTION, _recall.schema(), takes_ctx=True)

    @classmethod
    def get_serialization_name(cls) -> None:
        """A client cannot be written into an agent's spec."""

    def get_ordering(self) -> CapabilityOrdering:
        """Other capabilities must see the window, and what they return is stored."""
        return CapabilityOrdering(position="outermost")

    def for_agent(self, agent: AbstractAgent[Any, Any]) -> AbstractCapability[Any]:
        """The hooks that store a run are a capability of their own, so that a subclass may override any hook."""
        self._is_bound = True
        return CombinedCapability([RunHistory(self), self])

    async def for_run(self, ctx: RunContext[Any]) -> AbstractCapability[Any]:
        if self._is_bound:
            return copy.copy(self)
        # Another capability's `for_run` has chosen this one, and Pydantic AI does not bind such a result.
        return CombinedCapability([await RunHistory(self).for_run(ctx), copy.copy(self)])

    async def after_run(self, ctx: RunContext[Any], *, result: AgentRunResult[Any]) -> AgentRunResult[Any]:
        """Stores the end of the run, which an override can then read."""
        if (run := self._runs.get(run_key(ctx))) is not None:
            await run.close()
        return result

    async def _messages(self, conversation_id: str) -> list[m.ModelMessage]:
        chat = self._store.conversation(self._prefix + conversation_id)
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
            reply = Run(self._store.conversation(self._prefix + conversation_id))
            async with agent.run_stream_events(prompt, conversation_id=conversation_id, **run) as events:
                async for event in events:
                    if isinstance(event, m.PartStartEvent) and isinstance(event.part, m.TextPart):
                        yield event.part.content
                    elif isinstance(event, m.PartDeltaEvent) and isinstance(event.delta, m.TextPartDelta):
                        yield event.delta.content_delta
                    elif isinstance(event, m.ModelResponseRejectedEvent):
                        await self._store.run(reply.discard_text())
                    elif isinstance(event, AgentRunResultEvent) and on_result is not None:
                        handled = on_result(event.result)
                        if inspect.isawaitable(handled):
                            await handled

        return text


class RunHistory(AbstractCapability[Any]):
    """The hooks of one run."""

    _recorder: Recorder

    def __init__(self, history: FastpacaHistory, id: str = "") -> None:
        self._history = history
        self._id = id
        self._busy = asyncio.Lock()
        self._is_running = self._is_nested = self._has_overflowed = False
        self._messages: list[m.ModelMessage] = []
        # Of the request in progress: its last message and all its parts before the hooks, and its messages after.
        self._outgoing: tuple[m.ModelMessage, list[object]] | None = None
        self._expected: list[object] = []
        self._prepared: list[m.ModelMessage] | None = None

    def get_ordering(self) -> CapabilityOrdering:
        return self._history.get_ordering()

    async def for_run(self, ctx: RunContext[Any]) -> RunHistory:
        return RunHistory(self._history, f"{self._history._prefix}{ctx.conversation_id}")

    async def wrap_run(self, ctx: RunContext[Any], *, handler: WrapRunHandler) -> AgentRunResult[Any]:
        # A sub-agent's messages are the inside of a tool call, even if it has its caller's conversation.
        is_inside_tool = any(caller._is_running and caller._id == self._id for caller in callers.get())
        # An agent that is built from another's `root_capability` has these hooks twice.
        if is_inside_tool or run_key(ctx) in self._history._runs:
            self._is_nested = True
            return await handler()
        metadata = self._history._metadata and self._history._metadata(ctx)
        run = Run(self._history._store.conversation(self._id), metadata=metadata or None)
        self._recorder = Recorder(run, ctx.run_id, ctx.conversation_id)
        self._is_running = True
        self._history._runs[run_key(ctx)] = self
        try:
            result = await handler()
        except BaseException as error:
            try:
                await self.close(error)
            except Exception:
                log.exception("Could not store the end of a failed run in %r.", self._id)
            raise
        finally:
            del self._history._runs[run_key(ctx)]
        await self.close()
        return result

    async def close(self, error: BaseException | None = None) -> None:
        if self._is_running:
            self._is_running = False
            await self._do(self._recorder.close(self._messages, error))

    async def before_node_run(self, ctx: RunContext[Any], *, node: AgentNode[Any]) -> AgentNode[Any]:
        if not (self._is_running and isinstance(node, UserPromptNode)):
            # The first node replaces the list.
            self._messages = ctx.messages
            if self._is_running and (final := getattr(node, "final_result", None)):
                self._recorder.output_call = final.tool_call_id
            return node
        answers = node.deferred_tool_results
        given = list(ctx.messages)
        has_history = bool(ctx.messages)
        await self._do(self._recorder.open(given, node.user_prompt is not None, answers is not None))
        turn = self._recorder.turn
        ctx.messages[:] = turn.history
        for part in (part for message in turn.history for part in message.parts if isinstance(part, m.UserPromptPart)):
            part.content = await self._with_files(part.content)
        if node.user_prompt is not None:
            node.user_prompt = await self._with_files(node.user_prompt)
        # A browser's history has no loads, and is replaced by the turn's.
        is_from_log = not has_history or any(map(ui_id, given))
        if is_from_log and (turn.history or node.user_prompt is not None):
            loads = await self._do(self._recorder.earlier_loads())
            ctx.messages[:0] = [m.ModelRequest(loads)] if loads else []
        if ctx.messages and not has_history and ctx.agent is not None:
            # Pydantic AI adds system prompts only to an empty history.
            ctx.messages.insert(0, m.ModelRequest(await ctx.agent.system_prompt_parts(deps=ctx.deps, usage=ctx.usage)))
        return replace(node, deferred_tool_results=without(answers, turn.answered)) if answers is not None else node

    async def after_node_run(
        self, ctx: RunContext[Any], *, node: AgentNode[Any], result: NodeResult[Any]
    ) -> NodeResult[Any]:
        is_first = self._is_running and isinstance(node, UserPromptNode)
        if is_first and isinstance(result, CallToolsNode) and result.model_response.tool_calls:
            await self._do(self._recorder.resume(result.model_response))
        return result

    async def wrap_model_request(
        self, ctx: RunContext[Any], *, request_context: ModelRequestContext, handler: WrapModelRequestHandler
    ) -> m.ModelResponse:
        if not self._is_running:
            return await handler(request_context)
        self._messages = ctx.messages
        self._prepared = None
        self._has_overflowed = False
        call = describe(request_context, ctx.messages)
        self._recorder.loaded = loaded(ctx)
        await self._do(self._recorder.before_hooks(ctx.messages, has_processors(ctx), call))
        request_context.messages = request = self._recorder.request(ctx.messages)
        self._outgoing = request[-1], storable(request[-1:])
        self._expected = copies(storable(request))
        try:
            return await handler(request_context)
        finally:
            self._outgoing = None
            # History processors and compactions replace the run's messages.
            requests = (at for at, message in enumerate(ctx.messages, 1) if isinstance(message, m.ModelRequest))
            self._recorder.taken = max(requests, default=0)

    async def prepare_model_request(
        self, ctx: RunContext[Any], request_context: ModelRequestContext
    ) -> ModelRequestContext:
        """Runs after all history processors and guards, and again for each fallback model."""
        if self._outgoing is None:
            return request_context
        if self._prepared is None:
            is_as_seen = not self._has_overflowed and await self._after_hooks(ctx, request_context, *self._outgoing)
            self._recorder.is_rewritten = storable(request_context.messages) != self._expected
            if not self._recorder.is_rewritten:
                if not (is_as_seen and self._recorder.is_request_current):
                    request_context.messages = self._recorder.request(request_context.messages)
            else:
                window = self._recorder.request(ctx.messages)
                expected = copies(storable(window))
                if not is_as_seen and ctx.root_capability is not None:
                    # What the hooks have made of the earlier window would ignore the budget, or a retried turn.
                    request_context.messages = window
                    processed = list(ctx.messages)
                    request_context = await ctx.root_capability.before_model_request(ctx, request_context)
                    # The framework has already noted where the new messages begin in this list.
                    ctx.messages[:] = processed
                # Hooks that have changed only the new input have changed the log too.
                self._recorder.is_rewritten = storable(request_context.messages) != expected
            self._prepared = request_context.messages
        request_context.messages = list(self._prepared)
        if self._history._store.context_tokens:
            enable_cache(request_context, self._history._store.cache_ttl)
        return request_context

    async def _after_hooks(
        self, ctx: RunContext[Any], request: ModelRequestContext, outgoing: m.ModelMessage, parts: list[object]
    ) -> bool:
        messages = ctx.messages
        if storable([outgoing]) != parts and not has_processors(ctx):
            # A hook has changed our copy of the request in place, and means the run's history.
            messages = [*messages[:-1], outgoing]
        return await self._do(self._recorder.after_hooks(messages, describe(request, request.messages)))

    async def on_model_request_error(
        self, ctx: RunContext[Any], *, request_context: ModelRequestContext, error: Exception
    ) -> m.ModelResponse:
        if self._outgoing is None or self._has_overflowed or not await self._do(self._recorder.after_error(error)):
            raise error
        self._prepared = None
        self._has_overflowed = True
        raise RetryModelRequest

    async def wrap_tool_execute(
        self,
        ctx: RunContext[Any],
        *,
        call: m.ToolCallPart,
        tool_def: ToolDefinition,
        args: dict[str, Any],
        handler: WrapToolExecuteHandler,
    ) -> Any:
        # A tool may call other tools, whose calls are not the model's.
        if self._is_nested or any(caller is self for caller in callers.get()):
            return await handler(args)
        self._messages = ctx.messages
        if not await self._do(self._recorder.before_tool(ctx.messages, call, self._outgoing is not None)):
            raise ToolFailed(m.INTERRUPTED_TOOL_RETURN_CONTENT)
        token = callers.set((*callers.get(), self))
        try:
            result = await handler(args)
        finally:
            callers.reset(token)
        if not isinstance(result, ToolDenied):
            await self._do(self._recorder.after_tool(call, result, has_processors(ctx)))
        return result

    async def _with_files(self, prompt: str | Sequence[m.UserContent]) -> str | Sequence[m.UserContent]:
        """Replaces Fastpaca's links by their files, which a model can read and a retry can compare with the log."""
        store = self._history._store
        content = [] if isinstance(prompt, str) else list(prompt)
        http = store.client._http
        for at, item in enumerate(content):
            if isinstance(item, m.FileUrl) and (file := await store.run(linked_file(http, self._id, item.url))):
                content[at] = m.BinaryContent(file[0], media_type=item._media_type or file[1])
                prompt = content
        return prompt

    async def _do(self, work: Work[T]) -> T:
        """Runs one step of the recorder at a time, and to its end even if the run is cancelled."""

        async def step() -> T:
            async with self._busy:
                return await self._history._store.run(work)

        task = asyncio.ensure_future(step())
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            with anyio.CancelScope(shield=True):
                await asyncio.wait([task])
            raise


def run_key(ctx: RunContext[Any]) -> object:
    """Tells concurrent runs apart in `wrap_run` and `after_run`, even if their caller has given them one ID."""
    return asyncio.current_task(), ctx.run_id


def has_processors(ctx: RunContext[Any]) -> bool:
    """Whether a history processor may redact results, which then must not be stored before it has."""
    return ctx.root_capability is not None and ctx.root_capability._has_process_history


def without(answers: DeferredToolResults, calls: set[str]) -> DeferredToolResults | None:
    """Drops the answers to calls that have their result, from an earlier attempt."""
    rest = replace(
        answers,
        calls={id: answer for id, answer in answers.calls.items() if id not in calls},
        approvals={id: answer for id, answer in answers.approvals.items() if id not in calls},
    )
    return rest if rest.calls or rest.approvals or not calls else None
