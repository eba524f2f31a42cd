"""Plays random chats with ordinary failures, with a framework's own store and with Fastpaca and `redact_guarded`.

Each app has a guard, and one source of trouble: a hook that fails once or for a whole run, a reader that leaves, or a
stock limit. The failing hook also reads its state. No guarded word may leak, and no other word may be lost.

Each seed has one source. `SEEDS=500` plays each several times, and `FASTPACA_SEED=17` one.
"""

import asyncio
import itertools
import os
import random
import re
from contextlib import aclosing, suppress
from dataclasses import dataclass

import agents
import guarded_apps
import pydantic_ai
import pytest
from fastpaca import AsyncFastpaca, Refused
from guarded_apps import BlockedError
from langchain.agents import middleware as hooks
from pydantic_ai.capabilities import Hooks
from support import user
from test_guards_oracle import Turn, World, replying_to, secrets

# Their own stores lose a result too if one of these fails.
AROUND_TOOL = ("wrap_tool_call", "after_tool_execute", "tool")


class TroubleError(Exception):
    pass


@dataclass
class Trouble:
    # How many model calls and payments precede it. For a reader, how many events.
    point: int
    is_once: bool


class TroubledWorld(World):
    def begin(self, turn, trouble):
        self.turn = turn
        self.trouble = trouble
        self.steps = self.events = 0

    def respond(self, request, results):
        self.steps += 1
        return super().respond(request, results)

    async def pay(self, key: str) -> str:
        """Pays."""
        self.steps += 1
        return await super().pay(key)

    @property
    def limit(self):
        return self.trouble.point if self.trouble else 50

    def fail(self, *_, **__):
        if (trouble := self.trouble) and self.steps >= trouble.point:
            self.trouble = None if trouble.is_once else trouble
            raise TroubleError

    def read(self):
        self.events += 1
        if self.trouble and self.events > self.trouble.point:
            raise TroubleError


class LangChain(guarded_apps.LangChain):
    SOURCES = ("before_agent", "before_model", "wrap_model_call", "after_model", "wrap_tool_call", "after_agent")
    SOURCES += ("limit", "reader")
    GUARDS = ("before_model masks", "before_model blocks", "before_agent blocks")

    def others(self):
        def on_state(state, runtime):
            assert next(message.text for message in reversed(state["messages"]) if message.type == "human")
            self.world.fail()

        async def around(request, handler):
            result = await handler(request)
            self.world.fail()
            return result

        class Limit(hooks.ModelCallLimitMiddleware):
            run_limit = property(lambda _: self.world.limit, lambda *_: None)

        if (source := self.world.source) in ("limit", "reader"):
            return [Limit(run_limit=1)] * (source == "limit")
        return [getattr(hooks, source)(name="Trouble")(around if "wrap" in source else on_state)]

    async def run(self, text):
        items = self.agent.astream({"messages": [text] * bool(text)}, self.config, stream_mode="updates")
        async with aclosing(items):
            async for update in items:
                if self.world.source == "reader" and update.keys() & {"model", "tools"}:
                    self.world.read()


class LangChainWithSaver(LangChain):
    has_saver = True


class PydanticAI(guarded_apps.PydanticAI):
    SOURCES = ("before_run", "run", "process_history", "before_model_request", "model_request", "after_model_request")
    SOURCES += ("after_tool_execute", "after_node_run", "after_run", "run_event_stream", "event")
    SOURCES += ("limit", "reader", "reader of nodes", "reader of events")
    GUARDS = ("processor masks", "before_model_request blocks", "in_place masks")

    def others(self):
        async def fail(ctx, *given, handler=None, **named):
            self.world.fail()
            return await handler(*named.values()) if handler else [None, *given, *named.values()][-1]

        async def before_model_request(ctx, request):
            assert request.model_settings["seed"] == 1
            return await fail(ctx, request)

        async def after_tool_execute(ctx, *, result, **_):
            return await fail(ctx, result)

        async def event(ctx, event):
            self.world.fail()

        async def run_event_stream(ctx, *, stream):
            async for event in stream:
                yield await fail(ctx, event)

        source = self.world.source
        return [] if source.startswith(("limit", "reader")) else [Hooks(**{source: locals().get(source, fail)})]

    def options(self):
        limit = self.world.limit if self.world.source == "limit" else None
        return {"model_settings": {"seed": 1}, "usage_limits": pydantic_ai.UsageLimits(request_limit=limit)}

    async def run(self, text):
        async def read(ctx, events):
            async for _ in events:
                if self.world.source == "reader of events":
                    self.world.read()

        options = self.options() | {"conversation_id": self.id, "message_history": None if self.fp else self.history}
        with pydantic_ai.capture_run_messages() as self.last_run:
            if self.world.source == "reader":
                async with self.agent.run_stream(text, **options) as result:
                    async for _ in result.stream_text(debounce_by=None):
                        self.world.read()
                    self.world.read()
            elif self.world.source == "reader of nodes":
                async with self.agent.iter(text, **options) as run:
                    async for node in run:
                        self.world.read()
                        if pydantic_ai.Agent.is_model_request_node(node):
                            async with node.stream(run.ctx) as events:
                                await read(None, events)
            else:
                await self.agent.run(text, event_stream_handler=read, **options)
        # `run_stream` leaves the calls of its last response open, so its history cannot be continued.
        self.history = list(self.last_run) * (self.world.source != "reader")

    async def reply(self, text):
        return await self.store.reply(self.agent, text, conversation_id=self.id, **self.options())

    async def own_history(self):
        return self.history + self.last_run


class AgentsSdk(guarded_apps.AgentsSdk):
    SOURCES = ("input", "callback", "output", "tool", "on_llm_start", "on_llm_end", "on_tool_end", "limit", "reader")
    GUARDS = ("input blocks", "callback masks")

    def build(self, options):
        def check(context, agent, value):
            self.world.fail()
            # Like a guardrail that allows one topic, it needs the conversation.
            return agents.GuardrailFunctionOutput(None, isinstance(value, list) and "asked" not in str(value))

        def combine(history, new):
            self.world.fail()
            assert new
            return guard(history, new) if guard else history + new

        def check_result(data):
            self.world.fail()
            return agents.ToolGuardrailFunctionOutput.allow()

        async def fail(*_):
            self.world.fail()

        super().build(options)
        guard = self.config["run_config"]["session_input_callback"]
        self.config["hooks"] = agents.RunHooks()
        match self.world.source:
            case "input":
                self.agent.input_guardrails.insert(0, agents.input_guardrail(check, run_in_parallel=False))
            case "callback":
                self.config["run_config"]["session_input_callback"] = combine
            case "output":
                self.agent.output_guardrails.append(agents.output_guardrail(check))
            case "tool":
                self.agent.tools[0].tool_output_guardrails = [agents.tool_output_guardrail(check_result)]
            case source:
                setattr(self.config["hooks"], source, fail)

    async def run(self, text):
        self.config["max_turns"] = self.world.limit + 1 if self.world.source == "limit" else 50
        if self.world.source != "reader" or not self.fp:
            return await super().run(text)
        async with self.session.run_streamed(self.agent, text, **self.config) as result:
            async for event in result.stream_events():
                if event.type == "run_item_stream_event":
                    self.world.read()


CASES = [(app, source) for app in (LangChain, LangChainWithSaver, PydanticAI, AgentsSdk) for source in app.SOURCES]
# By default, the sources that come before the model, and those that only read.
DEFAULT = "before_[am]|history|event|limit|reader$|input|callback"
SEEDS = [seed for seed, (_, source) in enumerate(CASES) if re.search(DEFAULT, source)]
SEEDS = range(int(os.environ["SEEDS"])) if "SEEDS" in os.environ else SEEDS
SEEDS = [int(os.environ["FASTPACA_SEED"])] if "FASTPACA_SEED" in os.environ else SEEDS
ERRORS = (TroubleError, BlockedError, pydantic_ai.UsageLimitExceeded, agents.AgentsException)


def plan(dice, guards_results):
    """Turns, each with its trouble and that of the reply to its queued messages."""
    numbers = itertools.count()

    def words(kind, chance=0):
        return f"{kind}{next(numbers)}" + f" secret{next(numbers)}" * (dice.random() < chance)

    def turn(round_count, queued_count):
        paid = [{f"k{next(numbers)}": words("paid", 0.3 * guards_results)} for _ in range(round_count)]
        queued = [words("queued", 0.4 * at) for at in range(queued_count)]
        dice.shuffle(queued)
        return Turn(words("asked"), [(words("wait"), each) for each in paid], words("reply"), queued, "run", None, 0)

    def trouble(*points):
        return Trouble(dice.choice(points), dice.random() < 0.5)

    turns = [(turn(0, 2), None, trouble(0)), (turn(1, 0), trouble(2), None), (turn(0, 0), trouble(0, 1), None)]
    turns.append((turn(dice.choice([1, 2]), dice.choice([0, 1, 2])), trouble(*range(6)), trouble(0, 1)))
    dice.shuffle(turns)
    # A guard may block the first calm turn at the end, for a result that a failed run has left.
    return [(turn(0, 0), None, None), *turns, (turn(0, 0), None, None), (turn(0, 0), None, None)]


async def play_with_own_store(app, turns):
    """A queued message is the input of a later run. Returns all that the history has had."""
    histories = []
    for turn, trouble, _ in turns:
        for each, its_trouble in [(turn, trouble), *((replying_to(text), None) for text in turn.queued)]:
            app.world.begin(each, its_trouble)
            with suppress(*ERRORS):
                await app.run(each.asked)
            histories.append(await app.own_history())
    return str(histories)


async def play(app, chat, turns):
    async with app.fp:
        for turn, trouble, later_trouble in turns:
            app.world.begin(turn, trouble)
            with suppress(*ERRORS):
                await app.run(turn.asked)
            for text in turn.queued:
                chat.append(user(text), if_replying="queue")
            # The first attempt to reply may fail.
            attempts = [later_trouble, None] if turn.queued else []
            for each in attempts:
                app.world.begin(replying_to(None), each)
                try:
                    await (await app.reply(None)).wait()
                except ERRORS:
                    if "Done." in str(chat.messages()[-1]):
                        break
                except Refused as rejection:
                    assert rejection.code == "moved_on"


@pytest.mark.parametrize("seed", SEEDS)
def test_an_ordinary_failure_loses_nothing_and_leaks_nothing(fastpaca_server, tmp_path, seed):
    dice = random.Random(seed)
    kind, source = CASES[seed % len(CASES)]
    guard = dice.choice(kind.GUARDS)
    # `run_stream` ends with a response that has text and calls, so no hook gets their results.
    is_streamed = (kind, source) == (PydanticAI, "reader")
    turns = plan(dice, guards_results=not (kind is AgentsSdk or is_streamed or "before_agent" in guard))
    own, world = TroubledWorld(tmp_path / "own"), TroubledWorld(tmp_path / "fastpaca")
    own.source = world.source = source
    history = asyncio.run(play_with_own_store(kind(own, guard), turns))

    chat = fastpaca_server.conversation(f"troubled-{seed}", "openai-chat", token_budget=100_000)
    client = AsyncFastpaca(fastpaca_server.url, fastpaca_server.key, trust_env=False)
    try:
        asyncio.run(play(kind(world, guard, client, chat.id, redact_guarded=True), chat, turns))
        transcript = str([event["parts"] for event in chat.events(include_taken_back=False)])
        log = str(list(chat.events()))
    finally:
        with suppress(Refused):
            chat.erase()
    case = f"FASTPACA_SEED={seed}: {kind.__name__}, {source}, {guard}, {turns}\n{transcript}"
    requests = world.requests.read_text()
    assert turns[-1][0].reply in transcript, case
    assert all(transcript.count(f"'{turn.asked}'") <= 1 for turn, *_ in turns), case

    assert secrets(requests) <= secrets(own.requests.read_text()), case
    assert secrets(transcript) <= secrets(history) - blocked_input(history), case
    # The log may keep a failed run's result, and a text that was blocked together with others.
    assert "blocks" in guard or not secrets(log) & secrets([turn.queued for turn, *_ in turns]), case

    assert set(world.paid().values()) <= {1}, case
    results = {key: text for turn, *_ in turns for _, round in turn.rounds for key, text in round.items()}
    paid = [results[key] for key in world.paid()]
    texts = [text for turn, *_ in turns for text in turn.queued] + paid * (source not in AROUND_TOOL)
    # A block, a hook's own reply and an error of the event stream's wrapper remove all new texts, but destroy none.
    is_blocked = "blocks" in guard and secrets(turns)
    removes = is_blocked or source == "run_event_stream" or (source == "limit" and issubclass(kind, LangChain))
    for text in texts:
        if "masks" in guard or not secrets(text):
            word = text.split()[0]
            assert re.search(rf"{word}\b", log if removes else requests.splitlines()[-1]), f"{word} is lost. {case}"
    if source.startswith("reader") and kind is PydanticAI:
        assert set(re.findall(r"reply\d+", history)) <= set(re.findall(r"reply\d+", transcript)), case


def blocked_input(history):
    """An own store may keep the input that a guard has blocked. A queued message must go all the same."""
    return secrets(re.findall(r"queued\d+ secret\d+", history))
