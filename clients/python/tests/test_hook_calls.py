"""Pydantic AI and the Agents SDK call each hook as often as with their own stores.

The random chats have waiting messages, failed runs, long results and a small context.
`SEEDS=200` plays more of them, and `FASTPACA_SEED=17` one.
"""

import asyncio
import os
import random
import re
import uuid
from collections import Counter
from contextlib import suppress
from dataclasses import replace

import agents
import pydantic_ai
import pytest
from agents.testing import ModelStep, ScriptedModel, assistant_message, function_call
from fastpaca.openai_agents import FastpacaSession
from fastpaca.pydantic_ai import FastpacaHistory
from pydantic_ai import messages as m
from pydantic_ai.capabilities import Hooks
from pydantic_ai.models.function import FunctionModel
from support import user

SEEDS = [int(os.environ["FASTPACA_SEED"])] if "FASTPACA_SEED" in os.environ else range(int(os.environ.get("SEEDS", 2)))
OPTIONS = {"context_tokens": 3_000, "output_tokens": 100, "redact_guarded": True}


class TroubleError(Exception):
    pass


class App:
    """`chat` is `None` with the framework's own store, which gets a waiting message as a run's input."""

    def __init__(self, seed, client=None, chat=None):
        self.dice = random.Random(seed)
        self.chat = chat
        self.calls = Counter()
        self.requests = []
        self.build(client, self.dice.choice(self.STYLES))

    def count(self, hook):
        self.calls[hook] += 1
        if self.trouble == (hook, self.calls[hook]):
            raise TroubleError

    def respond(self, request):
        """The lengths of the results that the model asks for."""
        self.requests.append(str(request))
        self.count("model")
        return self.rounds.pop() if self.rounds else []

    async def look(self, words: int) -> str:
        """Returns a page."""
        return "secret1" + " stock" * words

    async def play(self):
        dice = self.dice
        seen = []
        for number in range(8):
            self.calls.clear()
            self.rounds = [dice.choices([5, 300, 5_000], k=dice.choice([1, 2])) for _ in range(dice.randrange(3))]
            self.trouble = dice.choice([None, (dice.choice(["model", *self.FAILING]), dice.choice([1, 2]))])
            text = f"Question {number} secret3" + " stock" * dice.choice([0, 400])
            if dice.random() < 0.4 and self.chat:
                self.chat.append(user(text), if_replying="queue")
                text = None
            with suppress(TroubleError):
                await self.run(text)
            seen.append(dict(self.calls))
        return seen


def masked(text):
    return re.sub(r"secret\d", "***", text) if isinstance(text, str) else text


class PydanticAI(App):
    STYLES = ("process_history", "in place", "request only")
    FAILING = ("before_run", "before_model_request", "model_request", "after_model_request")
    OTHERS = ("run", "after_run", "prepare_model_request", "before_node_run", "before_tool_execute", "tool_execute")

    def build(self, client, style):
        def respond(messages, _):
            calls = [m.ToolCallPart("look", {"words": words}) for words in self.respond(messages)]
            return m.ModelResponse(calls or [m.TextPart("Done.")])

        def counting(hook):
            async def count(ctx, *given, handler=None, **named):
                self.count(hook)
                value = [None, *given, *named.values()][-1]
                return await handler(*[value] * bool(named)) if handler else value

            return count

        def mask(messages):
            def part(old):
                return replace(old, content=masked(old.content)) if hasattr(old, "content") else old

            return [replace(message, parts=list(map(part, message.parts))) for message in messages]

        async def process_history(ctx, messages):
            self.count("process_history")
            return mask(messages)

        async def before_model_request(ctx, request):
            if style == "request only":
                return replace(request, messages=mask(request.messages))
            for old, new in zip(request.messages, mask(request.messages), strict=True):
                old.parts = new.parts
            return request

        guard = (
            {style: process_history} if style == "process_history" else {"before_model_request": before_model_request}
        )
        spy = Hooks(**{hook: counting(hook) for hook in self.FAILING + self.OTHERS})
        stores = [FastpacaHistory(client, guard_errors=[TroubleError], **OPTIONS)] if client else []
        self.agent = pydantic_ai.Agent(FunctionModel(respond), capabilities=[*stores, Hooks(**guard), spy])
        self.agent.tool_plain(self.look)
        self.history = []

    async def run(self, text):
        result = await self.agent.run(text, conversation_id="chat", message_history=self.history)
        self.history = [] if self.chat else result.all_messages()


class AgentsSdk(App):
    STYLES = ("callback", "filter")
    FAILING = ("guardrail", "filter", "on_llm_start", "on_llm_end")

    def build(self, client, style):
        def respond(request):
            sizes = self.respond(request.input)
            calls = [function_call("look", {"words": words}, call_id=uuid.uuid4().hex) for words in sizes]
            return calls or [assistant_message("Done.")]

        def guardrail(hook):
            return lambda *_: self.count(hook) or agents.GuardrailFunctionOutput(None, tripwire_triggered=False)

        def counting(hook):
            async def count(*_):
                self.count(hook)

            return count

        def callback(history, new):
            self.count("callback")
            return history + new

        def mask(call):
            self.count("filter")
            items = [{name: masked(value) for name, value in item.items()} for item in call.model_data.input]
            return replace(call.model_data, input=items)

        self.agent = agents.Agent(
            "shop",
            model=ScriptedModel([ModelStep.respond(respond)] * 100),
            tools=[agents.function_tool(self.look)],
            input_guardrails=[agents.input_guardrail(guardrail("guardrail"), run_in_parallel=False)],
            output_guardrails=[agents.output_guardrail(guardrail("output"))],
        )
        hooks = agents.RunHooks()
        vars(hooks).update({hook: counting(hook) for hook in dir(hooks) if hook.startswith("on_")})
        config = {"call_model_input_filter": mask, "session_input_callback": callback if style == "callback" else None}
        self.options = {"hooks": hooks, "run_config": config}
        self.session = FastpacaSession("chat", client, **OPTIONS) if client else agents.SQLiteSession("chat")

    async def run(self, text):
        if self.chat:
            await self.session.run(self.agent, text or [], **self.options)
        else:
            await agents.Runner.run(self.agent, text, session=self.session, **self.options)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("kind", [PydanticAI, AgentsSdk])
def test_each_hook_is_called_as_with_the_own_store(fastpaca, async_fastpaca, kind, seed):
    fastpaca.put("chat", policy={"strategy": "auto"})
    app = kind(seed, async_fastpaca, fastpaca.conversation("chat", "openai-chat"))
    assert asyncio.run(app.play()) == asyncio.run(kind(seed).play()), f"FASTPACA_SEED={seed}"
    assert "secret" not in str(app.requests), f"FASTPACA_SEED={seed}"
