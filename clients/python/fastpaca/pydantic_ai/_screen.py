"""Passes queued messages through the agent's own capabilities, each as if it were the prompt of a run.

In the real run, a guard that checks `ctx.prompt` or the newest message would miss them. The hooks stop where the model
would be called.
"""

from __future__ import annotations

import functools
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, NoReturn, cast

from pydantic_ai import ModelRetry, RunContext, SkipModelRequest
from pydantic_ai import messages as m
from pydantic_ai.capabilities import AbstractCapability
from pydantic_ai.models import ModelRequestContext, ModelRequestParameters

from .._adapters.guards import Verdict
from .._types import Json
from ._framework import is_from_guard, processes_history
from ._messages import prompt_parts, to_messages

Guards = Sequence[AbstractCapability[Any]]


class Passed(BaseException):
    """No `Exception`, which a wrapper might take for a failed request, and retry."""


async def screen(
    guards: Guards, ctx: RunContext[Any], events: list[Json], is_in_run: bool
) -> tuple[list[Verdict], Exception | None]:
    """What the guards change or block, and the last error with which one has blocked. A run skips `wrap_run`."""
    verdicts: list[Verdict] = []
    blocked_by = None
    for event in events:
        messages = to_messages([event], ctx.conversation_id)
        if not (given := prompts_of(messages)):
            continue
        parts = prompt_parts(given[0])
        own = replace(ctx, prompt=given[0].content, messages=messages, run_step=1)
        try:
            # A guard that responds in the model's place leaves the prompt in the history, and does so again in the run.
            with suppress(Passed, SkipModelRequest, ModelRetry):
                await run_hooks(guards, own, is_in_run)
        except Exception as error:
            if not is_from_guard(error):
                raise
            blocked_by = error
            messages.clear()
        left = list(map(prompt_parts, prompts_of(messages)))
        if parts not in left:
            verdicts.append((event, left[-1] if left else None))
    return verdicts, blocked_by


def prompts_of(messages: Sequence[m.ModelMessage]) -> list[m.UserPromptPart]:
    return [part for message in messages for part in message.parts if isinstance(part, m.UserPromptPart)]


async def run_hooks(guards: Guards, ctx: RunContext[Any], is_in_run: bool) -> None:
    async def before_request(request_context: ModelRequestContext) -> NoReturn:
        for guard in filter(processes_history, guards):
            ctx.messages[:] = await guard.process_history(ctx, list(request_context.messages))
            request_context.messages = list(ctx.messages)
        for guard in guards:
            request_context = await guard.before_model_request(ctx, request_context)
        raise Passed

    def wrapped(guard: AbstractCapability[Any], inner: Any, request: ModelRequestContext) -> Any:
        return guard.wrap_model_request(ctx, request_context=request, handler=inner)

    async def run() -> NoReturn:
        handler: Any = before_request
        for guard in guards:
            await guard.before_run(ctx)
        for guard in reversed(guards):
            handler = functools.partial(wrapped, guard, handler)
        await handler(
            ModelRequestContext(
                model=cast(Any, ctx.model),
                messages=list(ctx.messages),
                model_settings=None,
                model_request_parameters=ModelRequestParameters(),
            )
        )
        raise Passed

    handler: Any = run
    for guard in [] if is_in_run else reversed(guards):
        handler = functools.partial(guard.wrap_run, ctx, handler=handler)
    await handler()
