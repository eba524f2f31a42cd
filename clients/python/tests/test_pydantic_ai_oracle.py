"""Runs random chats twice, with Pydantic AI's `message_history` and with Fastpaca, and compares what happened.

SEEDS=500 runs more of them. A failure names its seed, which `-k` selects.
"""

import asyncio
import os
import random
import re
from contextlib import suppress
from dataclasses import dataclass, field, replace
from difflib import unified_diff

import pytest
from fastpaca import AsyncFastpaca, Refused
from fastpaca.pydantic_ai import FastpacaHistory
from pydantic_ai import (
    Agent,
    DeferredToolRequests,
    DeferredToolResults,
    ModelRetry,
    RunContext,
    ToolReturn,
    UsageLimitExceeded,
    UsageLimits,
    capture_run_messages,
)
from pydantic_ai import messages as m
from pydantic_ai.capabilities import Hooks, ProcessHistory, ReinjectSystemPrompt
from pydantic_ai.models.function import DeltaToolCall, FunctionModel
from support import PADDING, assert_window_of

QUESTIONS = ["Yes.", "Yes.", "Go on.", "My PIN is 1234."]
# The model's possible responses. Each call's ID is its position, so IDs repeat all the time.
ROUNDS = [["pay"], ["pay", "pay"], ["page", "pay"], ["flaky", "pay"], ["delegate"], "too short"]
ENDINGS = ["Done."] * 6 + ["PIN 1234 it is.", "outage", "rude", ["pay", "crash"], ["pay", "hang"]]
ENDINGS += [["refund"], ["pay", "refund"], ["refund"]]


class Failure(Exception):
    pass


@dataclass
class App:
    """An application that keeps its own history. Like the adapter, it keeps what a failed run has done."""

    seed: int
    driver: str
    redacts: bool
    padding: str = ""

    def __post_init__(self):
        self.history = []
        self.seen = []
        self.id = f"pydantic-oracle-{self.seed}-{len(self.padding)}"

    def capabilities(self):
        return []

    def agent(self):
        """A new one for each run, as after a restart."""
        hooks = Hooks()

        @hooks.on.before_model_request
        async def block(ctx, request):
            if "blocked" in str(request.messages[-1].parts):
                raise Failure
            return request

        @hooks.on.after_model_request
        async def moderate(ctx, *, request_context, response):
            if response.text == "rude":
                return replace(response, parts=[m.TextPart("polite")])
            return response

        capabilities = [hooks, ReinjectSystemPrompt(), *[ProcessHistory(redact)] * self.redacts, *self.capabilities()]
        random.Random(self.seed).shuffle(capabilities)
        agent = Agent(
            FunctionModel(self.respond, stream_function=self.stream),
            system_prompt="Be brief.",
            output_type=[str, DeferredToolRequests],
            retries=9,
            capabilities=capabilities,
        )

        def ran(name):
            self.seen.append(("ran", name))
            return f"{name} 1234{self.padding}"

        @agent.tool_plain
        async def pay():
            return ran("pay")

        @agent.tool_plain(requires_approval=True)
        async def refund():
            return ran("refund")

        @agent.tool_plain(sequential=True)
        async def page():
            return ToolReturn(ran("page"), content="a page")

        @agent.tool_plain(sequential=True)
        async def flaky():
            raise ModelRetry(ran("flaky"))

        @agent.tool_plain(sequential=True)
        async def crash():
            raise Failure(ran("crash"))

        @agent.tool_plain(sequential=True)
        async def hang():
            ran("hang")
            self.hangs.set()
            await asyncio.Event().wait()

        @agent.tool
        async def delegate(ctx: RunContext):
            model = FunctionModel(lambda messages, _: m.ModelResponse([m.TextPart(f"{len(messages)} message")]))
            helper = Agent(model, capabilities=self.capabilities())
            return (await helper.run("Help.", conversation_id=ctx.conversation_id)).output

        @agent.output_validator
        def validate(output):
            if output == "too short":
                raise ModelRetry("Say more.")
            return output

        return agent

    def respond(self, messages, _):
        self.seen.append(("input", [summary(part) for message in messages for part in message.parts]))
        step = self.steps.pop(0) if self.steps else "Done."
        if step == "outage":
            raise Failure
        if isinstance(step, str):
            return m.ModelResponse([m.TextPart(step)])
        return m.ModelResponse([m.TextPart("Wait."), *(m.ToolCallPart(t, "{}", f"c{i}") for i, t in enumerate(step))])

    async def stream(self, messages, info):
        for at, part in enumerate(self.respond(messages, info).parts):
            if isinstance(part, m.TextPart):
                yield part.content[:2]
                yield part.content[2:]
            else:
                yield {at: DeltaToolCall(part.tool_name, part.args, tool_call_id=part.tool_call_id)}

    async def drive(self, prompt, **options):
        agent = self.agent()
        text = ""
        if self.driver == "run":
            await agent.run(prompt, **options)
        elif self.driver == "iter":
            async with agent.iter(prompt, **options) as run:
                async for node in run:
                    if agent.is_model_request_node(node) or agent.is_call_tools_node(node):
                        async with node.stream(run.ctx) as events:
                            text += "".join([text_of(event) async for event in events])
        else:
            async with agent.run_stream_events(prompt, **options) as events:
                text = "".join([text_of(event) async for event in events])
        return text

    async def cancel(self, task):
        task.cancel()

    async def run(self, prompt, steps, history, **options):
        """Returns whether the run has succeeded."""
        self.steps = list(steps)
        self.hangs = asyncio.Event()
        with capture_run_messages() as messages:
            options |= {"message_history": history, "conversation_id": self.id}
            task = asyncio.create_task(self.drive(prompt, **options))
        hang = asyncio.create_task(self.hangs.wait())
        await asyncio.wait([task, hang], return_when="FIRST_COMPLETED")
        if not hang.cancel():
            await self.cancel(task)
        try:
            self.seen.append(("stream", await task))
        except (Failure, UsageLimitExceeded, asyncio.CancelledError) as error:
            self.seen.append(("error", type(error).__name__))
        # A stopped reply ends before its run has.
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()}, return_exceptions=True)
        if prompt != "blocked":
            self.history = [message for message in messages if message.parts or message.kind == "request"]
        return self.seen[-1][0] == "stream"

    async def ask(self, prompt, steps, **options):
        return await self.run(prompt, steps, self.history, **options)

    async def retry(self, prompt, steps):
        return await self.run(None, steps, self.history)

    async def edit(self, turn, prompt, steps):
        return await self.run(prompt, steps, cut(self.history, turn, keep=prompt is None))

    async def approve(self, results, steps):
        return await self.run(None, steps, self.history, deferred_tool_results=results)


@dataclass
class AppWithFastpaca(App):
    server: object = field(default=None, repr=False)
    # What it passes as `message_history`: the last run's messages, those of its last successful run, or nothing.
    passes: str = "nothing"
    limits: dict = field(default_factory=lambda: {"token_budget": 1_000_000})

    def __post_init__(self):
        super().__post_init__()
        self.kept = []
        self.clients = []
        self.is_editing = False

    def capabilities(self):
        self.clients.append(AsyncFastpaca(self.server.url, self.server.key, trust_env=False))
        self.store = FastpacaHistory(self.clients[-1], rewind=self.is_editing, **self.limits)
        return [self.store]

    def given(self):
        return {"all": self.history, "successes": self.kept, "nothing": None}[self.passes]

    async def drive(self, prompt, **options):
        if self.driver != "reply":
            return await super().drive(prompt, **options)
        agent = self.agent()
        self.reply = await self.store.reply(agent, prompt, **options)
        text = "".join([chunk async for chunk in self.reply])
        if (await self.reply.wait())["status"] == "stopped":
            raise asyncio.CancelledError
        return text

    async def cancel(self, task):
        if self.driver != "reply":
            return await super().cancel(task)
        await self.reply.stop()

    async def run(self, prompt, steps, history, **options):
        has_succeeded = await super().run(prompt, steps, history, **options)
        self.kept = self.history if has_succeeded else self.kept
        while self.clients:
            await self.clients.pop().close()
        return has_succeeded

    async def ask(self, prompt, steps, **options):
        return await self.run(prompt, steps, self.given(), **options)

    async def retry(self, prompt, steps):
        return await self.run(None if self.passes == "all" else prompt, steps, self.given())

    async def edit(self, turn, prompt, steps):
        [store] = self.capabilities()
        # A processor replaces the run's messages with the window, which may lack turns.
        is_whole = self.passes == "all" and not (self.redacts and self.padding)
        history = self.history if is_whole else await store.messages(self.id)
        self.kept = cut(history, turn, keep=False)
        self.is_editing = True
        has_succeeded = await self.run(prompt, steps, cut(history, turn, keep=prompt is None))
        self.is_editing = False
        return has_succeeded

    async def approve(self, results, steps):
        history = self.given()
        has_succeeded = await self.run(None, steps, history, deferred_tool_results=results)
        self.kept = self.history
        if has_succeeded and not is_paused(self.history):
            # The second click does nothing.
            seen = list(self.seen)
            kept = self.history
            with pytest.raises(Refused, match="moved_on"):
                await self.run(None, [], history, deferred_tool_results=results)
            assert self.seen == seen and self.history is kept
        return has_succeeded


def redact(messages):
    def redacted(part):
        is_text = isinstance(getattr(part, "content", None), str)
        return replace(part, content=part.content.replace("1234", "****")) if is_text else part

    return [replace(message, parts=list(map(redacted, message.parts))) for message in messages]


def summary(part):
    return part.part_kind, getattr(part, "tool_call_id", None), getattr(part, "content", None) or part.tool_name


def lines(seen):
    return [f"{kind} {item}" for kind, what in seen for item in ([*what, "ends"] if kind == "input" else [what])]


def text_of(event):
    if isinstance(event, m.PartStartEvent) and isinstance(event.part, m.TextPart):
        return event.part.content
    return event.delta.content_delta if isinstance(getattr(event, "delta", None), m.TextPartDelta) else ""


def cut(history, turn, keep):
    """The history before its user message number `turn`, or through it."""
    places = [
        (at, index)
        for at, message in enumerate(history)
        for index, part in enumerate(message.parts)
        if isinstance(part, m.UserPromptPart) and part.content != "a page"
    ]
    at, index = places[turn]
    parts = history[at].parts[: index + keep]
    return [*history[:at], *[replace(history[at], parts=parts)] * bool(parts)]


def is_paused(history):
    calls = [message for message in history if isinstance(message, m.ModelResponse)][-1].tool_calls
    return any(call.tool_name == "refund" for call in calls)


async def play(app, seed):
    dice = random.Random(seed)

    def steps():
        return [*dice.choices(ROUNDS, k=dice.randrange(3)), dice.choice(ENDINGS)]

    # For each turn, whether it has ended with a reply. The first always has, since an edit needs one to hold on to.
    await app.ask("Hello.", ["Done."])
    turns = [True]
    prompt = None
    for _ in range(5):
        action = dice.choice(["ask"] * 4 + ["edit", "regenerate", "blocked", "limited"])
        finished = [turn for turn, is_finished in enumerate(turns) if turn and is_finished]
        if action == "blocked":
            await app.ask("blocked", [])
            continue
        if not turns[-1] and prompt and dice.random() < 0.6:
            has_succeeded = await app.retry(prompt, steps())
        elif action in ("edit", "regenerate") and finished:
            turns = turns[: dice.choice(finished) + 1]
            prompt = dice.choice(QUESTIONS) + "!" if action == "edit" else None
            has_succeeded = await app.edit(len(turns) - 1, prompt, steps())
        else:
            # The same user message after a failure would be a retry.
            prompt = dice.choice(QUESTIONS) + ("" if turns[-1] else f" {len(turns)}")
            limits = UsageLimits(request_limit=1) if action == "limited" else None
            has_succeeded = await app.ask(prompt, steps(), usage_limits=limits)
            turns.append(False)
        while has_succeeded and is_paused(app.history):
            call = app.history[-1 if isinstance(app.history[-1], m.ModelResponse) else -2].tool_calls[-1]
            has_succeeded = await app.approve(
                DeferredToolResults(approvals={call.tool_call_id: dice.random() < 0.7}), steps()
            )
        turns[-1] = has_succeeded
    await app.ask("Goodbye.", ["Done."])
    return app.seen


def applications(server, seed, padding=""):
    dice = random.Random(-seed)
    driver = ["reply", "run", "events", "iter"][seed % 4]
    options = {"seed": seed, "driver": driver, "redacts": dice.random() < 0.4, "padding": padding}
    return App(**options), AppWithFastpaca(
        **options, server=server, passes=dice.choice(["all", "successes", "nothing"])
    )


@pytest.mark.parametrize("seed", range(int(os.environ.get("SEEDS", "1"))), ids="seed{:04}".format)
def test_a_chat_goes_as_with_message_history(fastpaca_server, seed):
    theirs, ours = applications(fastpaca_server, seed)
    try:
        expected = asyncio.run(play(theirs, seed))
        seen = asyncio.run(play(ours, seed))
        assert not (difference := "\n".join(unified_diff(lines(expected), lines(seen), n=12))), f"{ours}\n{difference}"
        events = list(fastpaca_server.events(ours.id))
        assert not any(word in str(events) for word in ("blocked", "rude", "Help."))
        asked = str([event for event in events if event["role"] == "user"])
        assert "a page" not in asked and not (ours.redacts and "is 1234" in asked)
    finally:
        with suppress(Refused):
            fastpaca_server.erase(ours.id)


@pytest.mark.parametrize("seed", range(int(os.environ.get("SEEDS", "1"))), ids="seed{:04}".format)
def test_a_small_context_only_takes_old_messages_from_the_model(fastpaca_server, seed):
    theirs, ours = applications(fastpaca_server, seed, PADDING)
    ours.limits = {"context_tokens": 1_000, "output_tokens": 50}
    try:
        expected = asyncio.run(play(theirs, seed))
        actual = asyncio.run(play(ours, seed))
        for (kind, whole), seen in zip(expected, actual, strict=True):
            if kind == "input":
                asked = [
                    part for part in whole if part[0] == "user-prompt" and not re.search("a page|feedback", part[2])
                ]
                assert_window_of(whole, seen[1], [whole[0], asked[0], asked[-1]])
            else:
                assert seen == (kind, whole)
        assert (seed or actual != expected) and "omitted" not in str(list(fastpaca_server.events(ours.id)))
    finally:
        with suppress(Refused):
            fastpaca_server.erase(ours.id)
