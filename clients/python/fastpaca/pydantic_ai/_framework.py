"""Wraps the private names of Pydantic AI that the adapter uses.

`probe` runs small agents to test the adapter's assumptions about the framework.
"""

from __future__ import annotations

import json
import traceback
from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from enum import Enum, auto
from typing import Any

from .._adapters.versions import assume, importing, unsupported, verify

PACKAGES = ("pydantic-ai-slim",)

with importing(PACKAGES):
    from pydantic_ai import Agent, RetryModelRequest, RunContext, Tool, ToolDefinition, UserError, UserPromptNode
    from pydantic_ai import messages as m
    from pydantic_ai._tool_execution import build_tool_return_part, tool_user_parts
    from pydantic_ai.capabilities import (
        AbstractCapability,
        CapabilityOrdering,
        CombinedCapability,
        Hooks,
        ProcessHistory,
        WrapModelRequestHandler,
        WrapperCapability,
    )
    from pydantic_ai.messages import _repair_dangling_tool_calls
    from pydantic_ai.models import ModelRequestContext
    from pydantic_ai.models.function import FunctionModel

# The result that Pydantic AI gives to the call of an output tool.
FINAL_RESULT = "Final result processed."
# Pydantic AI's class `StatePart`, which carries a value of `@agent.state`. Older versions lack the class, so the
# default is `()`, for which `isinstance` is always false.
STATE: Any = getattr(m, "StatePart", ())
# The `part_kind`s of the request parts that are stored in the log. The exception is an `InstructionCapabilityPart`,
# which is never stored.
STORED_KINDS = {"user-prompt", "tool-return", "retry-feedback", "capability"}
# The kinds of parts that are not stored, because they describe only the current run, and each run creates its own.
RUN_KINDS = {
    "system-prompt",
    "retry-prompt",
    "tool-availability-delta",
    "capability-load-delta",
    "model-settings-delta",
    "instruction-delta",
    "instruction-baseline",
    "compaction",
}
# An error raised in these packages does not count as a guard's, unless one of Pydantic AI's capabilities raised it.
NOT_GUARDS = ("fastpaca", "pydantic_ai", "pydantic_graph", "asyncio", "anyio")
# The hooks that receive a run's prompt, and those that receive a request's messages before the model does.
RUN_HOOKS = ("wrap_run", "before_run")
REQUEST_HOOKS = ("process_history", "wrap_model_request", "before_model_request", "prepare_model_request")
# The modules that call application code which only observes a run: an `async with` body or an `event_stream_handler`.
READ_BY = ("pydantic_ai.agent", "pydantic_ai.run", "pydantic_ai.result")
# The functions through which Pydantic AI calls other event handlers, which also only observe the run.
HANDLED_BY = {"on_event", "_run_handler"}
# The fields of a run's context in which hooks queue messages, events and other work for the run. Some of the fields do
# not exist in older versions of Pydantic AI.
OUTBOXES = (
    "pending_messages",
    "_appended_messages",
    "_compaction_requests",
    "_event_stream_buffer",
    "_pending_immediate_dispatches",
)


class Source(Enum):
    """Where the error that has ended a run comes from."""

    # The error comes from a provider, a tool, a usage limit, or the framework's own checks.
    RUN = auto()
    # The error is a cancellation, or comes from code that only observes the run, such as a send to a browser.
    READER = auto()
    # The error comes from a `wrap_run_event_stream` hook.
    STREAM = auto()
    HOOK = auto()


class SharingContext(AbstractCapability[Any]):
    """A capability that can change `prompt` for the other capabilities' `wrap_run` and `before_run` hooks."""

    # The context of which each of those hooks receives a copy.
    shared_context: RunContext[Any] | None = None

    def _prepare_run_context(self, ctx: RunContext[Any]) -> None:
        super()._prepare_run_context(ctx)
        self.shared_context = ctx


def check() -> None:
    verify(PACKAGES, probe)


def check_parts(request: m.ModelRequest) -> None:
    """Raises if a request contains a part that the adapter cannot store, and that later runs would silently miss.

    Responses need no such check, because they are stored whole.
    """
    for part in request.parts:
        if isinstance(part, m.SpeechPart):
            raise ValueError("a SpeechPart cannot be stored: pass its transcript as a user prompt")
        if part.part_kind not in STORED_KINDS and part.part_kind not in RUN_KINDS:
            raise RuntimeError(
                unsupported(PACKAGES, f"it cannot store a request's part of the kind {part.part_kind!r}")
            )


def has_processors(ctx: RunContext[Any]) -> bool:
    """Whether the agent has a history processor, which may mask the tool results that are not stored yet."""
    return ctx.root_capability is not None and processes_history(ctx.root_capability)


def processes_history(capability: AbstractCapability[Any]) -> bool:
    hook: object = type(capability).process_history
    if isinstance(capability, CombinedCapability) and hook is CombinedCapability.process_history:
        return any(map(processes_history, capability._dispatch))
    # Require an overridden `process_history` as well as the flag `_has_process_history`. Pydantic AI's capability that
    # delivers enqueued messages sets the flag, but is not a history processor.
    return hook is not AbstractCapability.process_history and capability._has_process_history


def guards_of(ctx: RunContext[Any]) -> list[AbstractCapability[Any]]:
    """Returns the capabilities that may be guards: the loaded ones that run the application's code, outermost first."""
    found: list[AbstractCapability[Any]] = []
    if ctx.root_capability is not None:
        ctx.root_capability.apply(found.append)
    return [
        each
        for each in found
        if isinstance(each, Hooks | ProcessHistory | WrapperCapability)
        or package_of(type(each).__module__) not in NOT_GUARDS
        if not each.defer_loading or each.id in ctx.loaded_capability_ids
    ]


def wraps_run(capability: AbstractCapability[Any]) -> bool:
    return has_hook(capability, "wrap_run")


def has_run_guards(ctx: RunContext[Any]) -> bool:
    """Whether the application has hooks that may check a run's prompt."""
    return any(has_hook(each, name) for each in guards_of(ctx) for name in RUN_HOOKS)


def has_guards(ctx: RunContext[Any]) -> bool:
    """Whether the application has hooks that may check a run's prompt or a request's messages."""
    return any(has_hook(each, name) for each in guards_of(ctx) for name in (*RUN_HOOKS, *REQUEST_HOOKS))


def has_hooks_before_tools(ctx: RunContext[Any]) -> bool:
    return any(has_hook(each, name) for each in guards_of(ctx) for name in ("wrap_tool_execute", "before_tool_execute"))


def is_blocking(ctx: RunContext[Any], name: str) -> bool:
    """Whether Pydantic AI runs the function of the tool with this name on a thread."""
    tool: object = (ctx.tool_manager.tools or {}).get(name) if ctx.tool_manager else None
    while source := getattr(tool, "source_tool", None):
        tool = source
    return not getattr(tool, "is_async", True)


def has_hook(capability: AbstractCapability[Any], name: str) -> bool:
    hook = getattr(type(capability), name)
    if isinstance(capability, Hooks) and hook is getattr(Hooks, name):
        return bool(capability._get(name))
    return hook not in (getattr(AbstractCapability, name), getattr(WrapperCapability, name))


def source_of(error: BaseException) -> Source:
    """Uses an error's traceback to tell whether it comes from the run itself, a hook, or code that observes the run.

    Pydantic AI has no hook that reports where an error comes from.
    """
    if not isinstance(error, Exception):
        return Source.READER
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    modules = [str(frame.f_globals.get("__name__")) for frame in frames]
    if not frames or any(name.startswith("pydantic_ai.models") for name in modules):
        return Source.RUN
    # Look at the innermost frame of Pydantic AI, which either raised the error or called the code that did.
    callers = [frame for frame, name in zip(frames, modules, strict=True) if package_of(name) == "pydantic_ai"]
    if not callers or (callers[-1] is not frames[-1] and callers[-1].f_globals["__name__"].startswith(READ_BY)):
        return Source.READER
    if any(frame.f_code.co_name in HANDLED_BY for frame in callers):
        return Source.READER
    is_own = package_of(modules[-1]) in NOT_GUARDS and not modules[-1].startswith("pydantic_ai.capabilities")
    if is_own or hasattr(error, "exceptions"):
        return Source.RUN
    return Source.STREAM if callers[-1].f_code.co_name == "wrap_run_event_stream" else Source.HOOK


def is_from_empty_run(error: Exception) -> bool:
    """Whether Pydantic AI has rejected a run because it has no history, prompt or instructions."""
    return isinstance(error, UserError) and error.message.startswith("No message history")


def is_from_preparing(error: Exception) -> bool:
    """Whether a `prepare_model_request` hook has raised the error."""
    return any(frame.f_code.co_name == "prepare_model_request" for frame, _ in traceback.walk_tb(error.__traceback__))


def is_blocked_by(error: BaseException, source: Source, guard_errors: tuple[type[Exception], ...]) -> bool:
    """Whether the error may come from a guard, in which case the run's last unsaved response must be discarded."""
    return source in (Source.HOOK, Source.STREAM) or (source is Source.READER and isinstance(error, guard_errors))


def is_failure(error: Exception) -> bool:
    """Whether an error from a tool hook is a real failure.

    Pydantic AI's own exceptions, such as `ModelRetry`, are not failures, because a hook raises them to set the tool's
    result. A `TimeoutError` is always a failure.
    """
    return package_of(type(error).__module__) != "pydantic_ai" or isinstance(error, TimeoutError)


def failed_after(call: m.ToolCallPart, error: Exception) -> list[Any]:
    """Recovers a tool's result from the traceback, if an `after_tool_execute` hook raised the error.

    Returns a list with the result as the earlier hooks left it, or an empty list. No hook can replace this function: an
    innermost hook would see the result before other hooks mask it, and an outer hook is not called after the error.
    """
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    own = [frame for frame in frames if package_of(str(frame.f_globals.get("__name__"))) == "pydantic_ai"]
    hooks = [frame.f_locals for frame in own if frame.f_code.co_name == "after_tool_execute"]
    return [names["result"] for names in hooks if names.get("call") == call][-1:]


def package_of(module: str) -> str:
    return module.partition(".")[0]


def result_request(ctx: RunContext[Any], call: m.ToolCallPart, tool: ToolDefinition, value: Any) -> m.ModelRequest:
    """Builds the request that Pydantic AI will create from a tool's return value when the round ends."""
    result, content = build_tool_return_part(value, call=call, tool_kind=tool.tool_kind)[:2]
    added = tool_user_parts(ctx.tool_manager, call, content) if content and ctx.tool_manager else []
    return m.ModelRequest([result, *(part for part in added if isinstance(part, m.UserPromptPart))], run_id=ctx.run_id)


def with_interrupted_results(messages: list[m.ModelMessage]) -> list[m.ModelMessage]:
    """Adds an "interrupted" result for each tool call without a result, as Pydantic AI does after all hooks."""
    return _repair_dangling_tool_calls(messages, repair_last_response=True)


def detached(ctx: RunContext[Any], **changes: Any) -> RunContext[Any]:
    """Copies a context for an additional call of hooks, so that what they enqueue or emit does not enter the run."""
    empty = {name: type(value)() for name in OUTBOXES if (value := getattr(ctx, name, None)) is not None}
    return replace(ctx, **empty, **changes)


async def run_guards(ctx: RunContext[Any], request: ModelRequestContext) -> ModelRequestContext:
    """Runs the history processors and the `before_model_request` hooks again. The run's messages stay as they are."""
    if (root := ctx.root_capability) is None:
        raise RuntimeError(unsupported(PACKAGES, "the run does not reveal its capabilities"))
    ctx = detached(ctx, messages=list(ctx.messages))
    # Run the history processors here, except in older versions of Pydantic AI, whose `before_model_request` runs them.
    if has_processors(ctx) and not hasattr(root, "_before_model_request_step"):
        ctx.messages[:] = await root.process_history(ctx, list(request.messages))
        request.messages = list(ctx.messages)
    return await root.before_model_request(ctx, request)


def stated_media_type(file: m.FileUrl) -> str | None:
    """Returns the file's explicit media type, or `None`. The public `media_type` would guess from the URL, or raise."""
    return file._media_type


def ui_id(message: m.ModelMessage) -> str | None:
    """The ID that a UI adapter of Pydantic AI has taken from the browser's message."""
    id: str | None = (message.metadata or {}).get("__pydantic_ai__", {}).get("ui_message_id")
    return id


async def probe() -> None:
    from pydantic_ai.ui.vercel_ai import VercelAIAdapter
    from pydantic_ai.ui.vercel_ai.request_types import TextUIPart, UIMessage

    for with_processor in (False, True):
        await probe_guards(with_processor)
    await probe_prompt()
    await probe_tools()
    await probe_errors()
    loaded = VercelAIAdapter.load_messages([UIMessage(id="m1", role="user", parts=[TextUIPart(text="Hello")])])
    assume(ui_id(loaded[0]) == "m1" and loaded[0].run_id is None, "a browser's messages can be recognised")
    assume(stated_media_type(m.ImageUrl("a", media_type="image/gif")) == "image/gif", "a file keeps its media type")


def untraced(model: FunctionModel, **options: Any) -> Agent[Any, Any]:
    agent = Agent(model, **options)
    agent.instrument = False
    return agent


def asking(text: str) -> list[m.ModelMessage]:
    return [m.ModelRequest([m.UserPromptPart(text)])]


def asked(messages: Sequence[m.ModelMessage]) -> str:
    return " ".join(str(part.content) for x in messages for part in x.parts if isinstance(part, m.UserPromptPart))


async def probe_guards(with_processor: bool) -> None:
    """Checks when guards run and which messages they receive. Each test guard appends its name to the prompt."""
    guards = "processor hook" if with_processor else "hook"
    window = asking("window")
    sent: list[str] = []

    async def hook(ctx: RunContext[Any], request: ModelRequestContext, /) -> ModelRequestContext:
        request.messages[-1].parts = [m.UserPromptPart(f"{asked(request.messages)} hook")]
        return request

    async def respond(messages: list[m.ModelMessage], _: object) -> m.ModelResponse:
        sent.append(asked(messages))
        if len(sent) == 1:
            raise ConnectionError
        return m.ModelResponse([m.TextPart("Done.")])

    class Outermost(AbstractCapability[Any]):
        def get_ordering(self) -> CapabilityOrdering:
            return CapabilityOrdering(position="outermost")

        async def wrap_model_request(
            self, ctx: RunContext[Any], *, request_context: ModelRequestContext, handler: WrapModelRequestHandler
        ) -> m.ModelResponse:
            assume(has_processors(ctx) == with_processor, "it can tell whether an agent has a history processor")
            request_context.messages = list(window)
            return await handler(request_context)

        async def prepare_model_request(
            self, ctx: RunContext[Any], request_context: ModelRequestContext
        ) -> ModelRequestContext:
            if not sent:
                assume(asked(request_context.messages) == f"window {guards}", "guards get the window, and run first")
                kept = asked(ctx.messages if with_processor else window)
                assume(kept == f"window {guards}", "it can see what guards have made of the prompt")
            request_context.messages = asking(f"attempt-{len(sent)}")
            return await run_guards(ctx, request_context)

        async def on_model_request_error(
            self, ctx: RunContext[Any], *, request_context: ModelRequestContext, error: Exception
        ) -> m.ModelResponse:
            raise RetryModelRequest if isinstance(error, ConnectionError) else error

    processors = [ProcessHistory[Any](lambda messages: asking(f"{asked(messages)} processor"))] * with_processor
    agent = untraced(FunctionModel(respond), capabilities=[*processors, Hooks(before_model_request=hook), Outermost()])
    await agent.run("prompt")
    assume(sent == [f"attempt-0 {guards}", f"attempt-1 {guards}"], "it can run the guards once more on a new window")


async def probe_prompt() -> None:
    prompts: list[object] = []

    class Outermost(SharingContext):
        async def wrap_run(self, ctx: RunContext[Any], *, handler: Any) -> Any:
            (self.shared_context or ctx).prompt = "queued"
            return await handler()

    async def guard(ctx: RunContext[Any], /) -> None:
        prompts.append(ctx.prompt)

    async def respond(messages: list[m.ModelMessage], _: object) -> m.ModelResponse:
        prompts.append(asked(messages))
        return m.ModelResponse([m.TextPart("Done.")])

    await untraced(FunctionModel(respond), capabilities=[Outermost(), Hooks(before_run=guard)]).run("prompt")
    assume(prompts == ["queued", "prompt"], "it can show a queued message to the hooks that check the prompt")


async def probe_tools() -> None:
    steps: list[str] = []
    pay = m.ToolCallPart("pay")

    async def run_tool() -> str:
        steps.append("tool")
        return "paid"

    async def respond(messages: list[m.ModelMessage], _: object) -> m.ModelResponse:
        return m.ModelResponse([m.ToolCallPart("final_result", {"response": 1}) if "tool" in steps else pay])

    class Spy(AbstractCapability[Any]):
        async def before_node_run(self, ctx: RunContext[Any], *, node: Any) -> Any:
            steps.extend(["prompt"] if isinstance(node, UserPromptNode) else [])
            return node

        async def wrap_tool_execute(self, ctx: RunContext[Any], *, args: Any, handler: Any, **named: Any) -> Any:
            steps.extend(["call"] if named["call"] in ctx.messages[-1].parts else [])
            try:
                await handler(args)
            except ConnectionError as error:
                steps.extend(failed_after(named["call"], error))

        async def after_tool_execute(self, ctx: RunContext[Any], **named: Any) -> Any:
            raise ConnectionError

    tools = [Tool(run_tool, name="pay")]
    result = await untraced(FunctionModel(respond), tools=tools, output_type=int, capabilities=[Spy()]).run("prompt")
    assume(steps[:3] == ["prompt", "call", "tool"], "it sees a call before its tool runs")
    assume(steps[3:] == ["paid"], "it can keep a result at which a hook has failed")
    last = result.all_messages()[-1].parts[-1]
    assume(getattr(last, "content", None) == FINAL_RESULT, "an output tool has a fixed result")


async def probe_errors() -> None:
    async def stream(*_: object) -> AsyncIterator[str]:
        yield "Half"
        # Simulate a failing provider. `source_of` classifies an error by where it was raised, so it must come from
        # another library, as an SDK's error would.
        json.loads("")

    try:
        async with untraced(FunctionModel(stream_function=stream)).run_stream_events("prompt") as events:
            async for _ in events:
                pass
    except ValueError as error:
        assume(source_of(error) is Source.RUN, "it can tell a provider's error from a guard's")
