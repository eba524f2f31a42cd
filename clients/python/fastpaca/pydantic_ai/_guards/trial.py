"""Runs one trial: calls an agent's capabilities on a stored text, without calling the model.

The text is a queued or appended message, or a tool result. In the real run, a guard that checks only `ctx.prompt` or
the newest message could miss such a text.
"""

from __future__ import annotations

import copy
import functools
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any, NoReturn, cast

from pydantic_ai import ModelRetry, RunContext, SkipModelRequest
from pydantic_ai import messages as m
from pydantic_ai.capabilities import AbstractCapability
from pydantic_ai.models import ModelRequestContext, ModelRequestParameters

from ..._adapters import guards, trials
from ..._adapters.events import text_of
from ..._adapters.guards import Stop
from ..._data.cache import clone
from ..._types import Format, Json
from .._framework import detached, processes_history
from .._messages import call_of, merged, prompt_parts, prompts_of, results_of, to_messages
from .._turn import after_last_response

Guard = AbstractCapability[Any]
# The exceptions with which a hook responds in place of the model. They do not count as blocking the prompt, which stays
# in the history, so the remaining hooks must still check it.
RESPONSES = (SkipModelRequest, ModelRetry)


class Passed(BaseException):
    """Raised in place of the model call, to end an extra call of the hooks once all of them have accepted the text.

    It is not an `Exception`, which a wrapping hook might catch and retry.
    """


class LastRound:
    """Splits a request into its history, the tool results after its last response, and the prompts that follow them.

    If that response is stored as several events, `back` selects the event whose results to use: 0 is the last event, 1
    the event before it, and so on.
    """

    def __init__(self, request: list[m.ModelMessage], window: list[m.ModelMessage], back: int = 0) -> None:
        end = len(request)
        for _ in range(back):
            end = max(0, after_last_response(request[:end]) - 1)
        start = after_last_response(request[:end])
        self.history = request[:start]
        self._last = cast(m.ModelRequest, request[-1])
        self.results: dict[str, Any] = {result.tool_call_id: result for result in results_of(request[start:end])}
        # The extra `content` that each tool has returned, by call ID. It is stored in the parts after the result.
        self.content: dict[str, Sequence[Any]] = {call: x.parts[1:] for x in window if (call := call_of(x))}
        later = request[start:]
        calls = [result.tool_call_id for result in results_of(later)]
        content = {part.timestamp for id in calls for part in self.content.get(id, ())}
        self.prompts = [part for part in prompts_of(later) if part.timestamp not in content]

    def request(self) -> m.ModelRequest:
        content = [part for id in self.results for part in self.content.get(id, ())]
        return replace(self._last, parts=[*self.results.values(), *content])

    def messages(self) -> list[m.ModelMessage]:
        return [*self.history, self.request()]

    def with_results(self, stored: Mapping[str, m.ModelMessage]) -> LastRound:
        """Returns a copy in which the messages in `stored`, by call ID, replace the tool results and extra content."""
        other = copy.copy(self)
        other.results = self.results | {id: message.parts[0] for id, message in stored.items()}
        other.content = self.content | {id: message.parts[1:] for id, message in stored.items()}
        return other

    def withholding(self, calls: set[str]) -> LastRound:
        notices = {id: m.ModelRequest([replace(self.results[id], content=guards.WITHHELD)]) for id in calls}
        return self.with_results(notices)

    def histories(self) -> list[list[m.ModelMessage]]:
        """Returns the histories with which to show this round's tool results to the hooks.

        The first is the whole history. If the turn has earlier tool calls and results, a second history omits them.
        """
        end = len(self.history) - 1
        while end > 2 and any(isinstance(part, m.ToolReturnPart) for part in self.history[end - 1].parts):
            end -= 2
        shorter = [*self.history[:end], self.history[-1]]
        return [self.history, shorter] if len(shorter) < len(self.history) else [self.history]

    def without(self) -> list[m.ModelMessage]:
        """Returns the history and the newest prompt, without this round's calls and results."""
        return [*self.history[:-1], *(m.ModelRequest([prompt]) for prompt in self.prompts[-1:])]


@dataclass
class Trial:
    """Calls a selection of an agent's hooks on a text, without calling the model, to see if they mask or block it."""

    ctx: RunContext[Any]
    # The capabilities to call at each stage: for `wrap_run`, for `before_run`, and for the hooks of a model request.
    around_run: Sequence[Guard] = ()
    before_run: Sequence[Guard] = ()
    around_request: Sequence[Guard] = ()
    # The request whose settings the hooks receive. Before the run's first request it is `None`, and the agent's
    # settings apply.
    request: ModelRequestContext | None = None
    # Whether to call `prepare_model_request` too. That hook can be expensive, so it is tried only after it has raised
    # an error.
    prepares: bool = False
    format: Format = "ai-sdk"

    async def of_messages(self, window: list[Json], events: list[Json]) -> trials.Findings:
        if not events:
            return trials.Findings()
        id = self.ctx.conversation_id
        history = to_messages([event for event in window if event["seq"] < events[0]["seq"]], id)
        waiting = [(event, to_messages([event], id)) for event in events]
        prompts = prompts_of([*history, *(message for _, messages in waiting for message in messages)])
        user_messages = [
            asking(content) for content in (*(prompt.content for prompt in prompts), self.ctx.prompt) if content
        ]
        return await trials.try_messages(self, history, waiting, user_messages, asking(trials.GREETING))

    async def of_results(self, round: LastRound, *, are_new: bool) -> dict[str, Stop]:
        """Finds the tool results that have made the hooks fail, and returns each failure (a `Stop`) by call ID.

        `are_new` is true if this run has produced the results.
        """

        async def ask(withheld: set[str]) -> list[m.ModelMessage] | Stop:
            return await self.of_request(round.withholding(withheld).messages(), self.ctx.run_step)

        ask_without = functools.partial(self.of_request, round.without(), self.ctx.run_step)
        return await trials.blocked_results(list(round.results), ask, None if are_new else ask_without)

    async def of_lost_results(self, round: LastRound) -> tuple[list[m.ModelMessage] | Stop, dict[str, Stop]]:
        async def ask(history: list[m.ModelMessage], withheld: set[str]) -> list[m.ModelMessage] | Stop:
            # Pass `run_step + 1`, so that the hooks do not take these tool results for the run's first model request,
            # in which they may expect a user prompt.
            return await self.of_request([*history, round.withholding(withheld).request()], self.ctx.run_step + 1)

        ask_without = functools.partial(self.of_request, round.without(), self.ctx.run_step)
        return await trials.try_results(list(round.results), round.histories(), ask, ask_without)

    async def ask(self, history: list[m.ModelMessage], message: m.ModelMessage) -> m.ModelMessage | Stop:
        given = prompts_of([message])[0]
        # Give the prompt a unique timestamp by which to find it in the hooks' output. Messages that were appended
        # together share one timestamp.
        own = replace(given, timestamp=given.timestamp + timedelta(microseconds=1))
        messages = clone([*merged(history), m.ModelRequest([own])])
        ctx = detached(self.ctx, prompt=given.content, messages=messages, run_step=1)
        if stop := await self._stop(ctx):
            return stop
        same = [part for part in prompts_of(ctx.messages) if part.timestamp == own.timestamp]
        found = trials.counterpart(words(given), same or new_prompts(ctx.messages, history), words)
        return m.ModelRequest([replace(found, timestamp=given.timestamp)]) if found else Stop()

    def parts(self, message: m.ModelMessage) -> list[Json]:
        return prompt_parts(prompts_of([message])[0])

    async def of_request(self, messages: list[m.ModelMessage], step: int) -> list[m.ModelMessage] | Stop:
        ctx = detached(self.ctx, messages=clone(messages), run_step=step)
        return await self._stop(ctx) or ctx.messages

    async def _stop(self, ctx: RunContext[Any]) -> Stop | None:
        handler: Callable[[], Any] = functools.partial(self._run, ctx)
        for guard in reversed(self.around_run):
            handler = through(functools.partial(guard.wrap_run, ctx), handler)
        try:
            with suppress(Passed):
                await handler()
        except Exception as error:
            return Stop(error)
        return None

    async def _run(self, ctx: RunContext[Any]) -> None:
        for guard in self.before_run:
            await guard.before_run(ctx)
        handler: Callable[..., Any] = functools.partial(self._before_request, ctx)
        for guard in reversed(self.around_request):
            handler = through(functools.partial(wrap_request, guard, ctx), handler)
        settings = getattr(ctx.agent, "model_settings", None)
        request = self.request or ModelRequestContext(
            model=cast(Any, ctx.model),
            messages=[],
            model_settings=None if callable(settings) else settings,
            model_request_parameters=ModelRequestParameters(),
        )
        # Pass a copy of the model settings, because a hook may change them in place.
        await handler(replace(request, messages=list(ctx.messages), model_settings=copy.copy(request.model_settings)))

    async def _before_request(self, ctx: RunContext[Any], request: ModelRequestContext) -> NoReturn:
        for guard in filter(processes_history, self.around_request):
            with suppress(*RESPONSES):
                ctx.messages[:] = await guard.process_history(ctx, list(request.messages))
                request.messages = list(ctx.messages)
        for guard in self.around_request:
            with suppress(*RESPONSES):
                request = await guard.before_model_request(ctx, request)
        if self.prepares:
            for guard in self.around_request:
                request = await guard.prepare_model_request(ctx, request)
        raise Passed


def through(wrapper: Callable[..., Any], inner: Callable[..., Any]) -> Callable[..., Any]:
    """Returns a function that calls the hook `wrapper`, such as `wrap_run`, with `inner` as its handler.

    If the hook responds without calling `inner`, the function calls `inner` itself, so that the inner guards run.
    """

    async def call(*arguments: Any) -> None:
        with suppress(*RESPONSES):
            await wrapper(*arguments, handler=inner)
        await inner(*arguments)

    return call


def wrap_request(guard: Guard, ctx: RunContext[Any], request: ModelRequestContext, handler: Any) -> Any:
    return guard.wrap_model_request(ctx, request_context=request, handler=handler)


def new_prompts(messages: list[m.ModelMessage], history: list[m.ModelMessage]) -> list[m.UserPromptPart]:
    left, old = ([part for message in each for part in message.parts] for each in (messages, history))
    times = {part.timestamp for part in prompts_of(history)}
    new = trials.added(left, old, lambda part: getattr(part, "content", None))
    return [part for part in new if isinstance(part, m.UserPromptPart) and part.timestamp not in times]


def asking(content: str | Sequence[m.UserContent]) -> m.ModelMessage:
    return m.ModelRequest([m.UserPromptPart(content)])


def words(prompt: m.UserPromptPart) -> str:
    return text_of(prompt_parts(prompt))
