"""Runs random scenarios with LangGraph's own store and with Fastpaca, and compares what models, tools and users get.

`SEEDS=200` runs more of them. To replay one, select it: `SEEDS=200 pytest -k 'seed-137]'`.
"""

import asyncio
import os
import random
from contextlib import ExitStack, suppress

import pytest
from fastpaca import Fastpaca
from fastpaca.langgraph import FastpacaSaver
from langchain.agents import middleware
from langchain.agents.middleware import (
    HumanInTheLoopMiddleware,
    ModelCallLimitMiddleware,
    PIIMiddleware,
    ToolCallLimitMiddleware,
)
from langchain_core.messages import AIMessage, RemoveMessage, convert_to_openai_messages
from langchain_shop import PER_CALL, OutageError, Shop, brief, calls, fail
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.types import Command
from support import PADDING, assert_window_of, user

TEXTS = ["Yes.", "Yes.", "Yes. Go on.", "Write to ada@example.com"]
DECISIONS = [
    {"type": "approve"},
    {"type": "reject", "message": "No."},
    {"type": "edit", "edited_action": {"name": "pay", "args": {"amount": 2}}},
]
# Who keeps the history if Fastpaca does not. With "nobody", Fastpaca replaces the checkpointer.
KEEPERS = ["checkpointer", "objects", "checkpointer", "nobody", "parent graph", "dictionaries"]


class Scenario:
    """One user's visit. Its choices depend only on the seed and on what the agent has done."""

    def __init__(self, seed, connect, **shop):
        self.random = random.Random(seed)
        self.connect = connect
        self.keeper = KEEPERS[seed % len(KEEPERS)]
        self.can_resume = self.keeper in ("checkpointer", "parent graph")
        self.has_our_saver = bool(connect) and self.can_resume and seed % 4 != 0
        self.driver = self.random.choice(["stream", "astream", "reply"])
        guards = [
            PIIMiddleware("email", apply_to_tool_results=True, apply_to_output=self.random.random() < 0.5),
            ModelCallLimitMiddleware(run_limit=2),
            ToolCallLimitMiddleware(run_limit=2, exit_behavior=self.random.choice(["continue", "end"])),
        ]
        if self.can_resume:
            mode = self.random.choice([{}, PER_CALL])
            guards.append(HumanInTheLoopMiddleware({"pay": True}, **mode))
            self.is_batched = not mode
        guards = [guard for guard in guards if self.random.random() < 0.5]
        self.saver = InMemorySaver() if self.can_resume or (self.keeper == "nobody" and not connect) else None
        own = self.saver if self.keeper != "parent graph" else None
        self.shop = Shop(None, *guards, checkpointer=own, thread=f"seed-{seed}", system_prompt="Be brief.", **shop)
        self.config = self.shop.config
        self.held = []
        self.turn_ends = []
        self.trace = []
        self.restart()

    def play(self):
        self.ask()
        for _ in range(5):
            actions = [self.ask, self.ask, self.restart]
            if self.keeper == "checkpointer":
                actions += [self.regenerate, self.branch, self.edit, self.remove_turn]
            elif self.keeper in ("objects", "dictionaries"):
                actions += [self.resend_earlier]
            action = self.random.choice(actions)
            self.trace.append(action.__name__)
            action()
        return self.trace

    def restart(self):
        self.shop.start(self.connect and self.connect())
        self.agent = self.shop.agent
        if self.has_our_saver:
            self.saver = FastpacaSaver(self.shop.history)
            self.agent.checkpointer = self.saver if self.keeper == "checkpointer" else None
        if self.keeper == "parent graph":
            graph = StateGraph(MessagesState).add_node("agent", self.agent).add_edge(START, "agent")
            self.agent = graph.compile(self.saver)

    def ask(self):
        self.turn({"messages": [*self.held, self.random.choice(TEXTS)]})

    def resend_earlier(self):
        """Regenerates or edits a turn. For the first one, that would look like new input."""
        users = [at for at, m in enumerate(convert_to_openai_messages(self.held)) if at and m["role"] == "user"]
        if users:
            at = self.random.choice(users)
            self.shop.config["configurable"]["rewind"] = True
            self.turn({"messages": [*self.held[:at], self.random.choice([self.held[at], "Rather this."])]})
            del self.shop.config["configurable"]["rewind"]

    def regenerate(self):
        last = self.user_messages()[-1]
        states = [state for state in self.agent.get_state_history(self.config) if state.next]
        asked = [state for state in states if state.values["messages"][-1:] == [last]]
        if asked:
            self.turn(None, asked[-1].config)

    def branch(self):
        self.turn({"messages": [self.random.choice(TEXTS)]}, self.random.choice(self.turn_ends))

    def edit(self):
        edited = self.random.choice(self.user_messages()).model_copy(update={"content": "Rather this."})
        self.agent.update_state(self.config, {"messages": [edited]}, as_node="model")
        self.ask()

    def remove_turn(self):
        messages = self.agent.get_state(self.config).values["messages"]
        if at := messages.index(self.user_messages()[-1]):
            self.agent.update_state(self.config, {"messages": [RemoveMessage(m.id) for m in messages[at:]]}, "model")
            self.ask()

    def user_messages(self):
        return [m for m in self.agent.get_state(self.config).values["messages"] if m.type == "human"]

    def turn(self, input, config=None):
        """Runs the agent until it has replied: through failures, cancellations and approvals."""
        self.shop.will(*self.script())
        while True:
            error = self.run(input, config or self.config)
            config = None
            paused = self.agent.get_state(self.config).interrupts if self.can_resume else ()
            # A parent graph forgets the tools of a failed run unless it resumes that run.
            if error and self.keeper == "checkpointer" and not paused and self.random.random() < 0.3:
                input = {"messages": [self.random.choice(TEXTS)]}
            elif error:
                input = None if self.saver else input
            elif paused:
                input = Command(resume={pause.id: self.decide(pause.value) for pause in paused})
            else:
                break
        if self.saver:
            self.turn_ends.append(self.agent.get_state(self.config).config)

    def decide(self, request):
        decision = self.random.choice(DECISIONS)
        return {"decisions": [decision] * len(request["action_requests"])} if self.is_batched else decision

    def script(self):
        responses = []
        for _ in range(self.random.choice([0, 1, 1, 2])):
            names = self.random.sample(["pay", "look_up", "delegate"], self.random.randint(1, 3))
            if self.can_resume and self.random.random() < 0.2:
                names = ["notify"]
                self.shop.during["notify"] = self.fail_once
            responses.append(calls(*names, text=self.random.choice(["", *TEXTS])))
        responses.append(self.random.choice(TEXTS))
        if self.random.random() < 0.3:
            # Without a checkpointer, LangGraph forgets the tools of a failed run and Fastpaca does not.
            at = self.random.randrange(len(responses)) if self.can_resume else 0
            cancels = self.driver == "astream" and self.random.random() < 0.5
            responses.insert(at, ["Half a ", self.cancel if cancels else fail])
        return responses

    def fail_once(self):
        del self.shop.during["notify"]
        fail()

    async def cancel(self):
        self.task.cancel()
        await asyncio.Event().wait()

    def run(self, input, config):
        shown = []
        error = None
        options = {"stream_mode": ["messages", "values"], "subgraphs": True}

        def take(namespace, mode, data):
            if mode == "values" and not namespace:
                self.messages = data["messages"]
            elif mode == "messages" and isinstance(data[0], AIMessage) and "tools:" not in str(namespace):
                shown.append(data[0].text)

        async def astream():
            self.task = asyncio.current_task()
            async for item in self.agent.astream(input, config, **options):
                take(*item)

        try:
            if self.driver == "astream":
                asyncio.run(astream())
            elif self.driver == "reply" and self.connect and self.keeper not in ("objects", "dictionaries"):
                for text in self.shop.history.reply(self.agent, input, config):
                    shown.append(text)
            else:
                for item in self.agent.stream(input, config, **options):
                    take(*item)
        except (OutageError, asyncio.CancelledError) as raised:
            error = type(raised).__name__
        if not error and self.keeper in ("objects", "dictionaries"):
            self.held = self.messages if self.keeper == "objects" else convert_to_openai_messages(self.messages)
        self.trace += [("model", finished(messages)) for messages in self.shop.model.inputs]
        self.trace += [("tools", sorted(self.shop.ran)), ("user", "".join(shown)), ("error", error)]
        self.shop.model.inputs.clear()
        self.shop.ran.clear()
        return error


def finished(messages):
    """Without calls that have no result. LangGraph passes those on, and providers reject them."""
    lines = []
    results = []
    for message in reversed(messages):
        if message.type == "tool":
            results += [] if message.text.startswith("Interrupted") else [message]
            continue
        if message.type == "ai":
            answered = [call for call in message.tool_calls if call["id"] in {r.tool_call_id for r in results}]
            message = AIMessage(message.text, tool_calls=answered)
        # Only a checkpointer remembers that a rejection came before the other results.
        lines += sorted(map(brief, results), reverse=True) + [f"{message.type}: {brief(message)}"] * bool(
            brief(message)
        )
        results = []
    return lines[::-1]


@pytest.mark.parametrize("seed", range(int(os.environ.get("SEEDS", "2"))), ids="seed-{}".format)
def test_fastpaca_behaves_like_langgraphs_own_store(fastpaca, seed):
    with ExitStack() as clients:

        def connect():
            return clients.enter_context(Fastpaca(fastpaca.url, fastpaca.key, trust_env=False))

        expected = Scenario(seed, None).play()
        assert Scenario(seed, connect).play() == expected


@pytest.mark.parametrize("seed", range(int(os.environ.get("SEEDS", "1"))), ids="seed-{}".format)
def test_a_small_context_only_takes_old_messages_from_the_model(fastpaca, seed):
    expected = Scenario(seed, None, padding=PADDING).play()
    limits = {"context_tokens": 1_000, "output_tokens": 50}
    actual = Scenario(seed, lambda: fastpaca, padding=PADDING, limits=limits).play()
    for seen, whole in zip(actual, expected, strict=True):
        if whole[0] == "model":
            asked = [line for line in whole[1] if line.startswith("human:")]
            assert_window_of(whole[1], seen[1], [whole[1][0], asked[0], asked[-1]])
        else:
            assert seen == whole
    assert seed or actual != expected


HOOKS = ("before_agent", "before_model", "wrap_model_call", "after_model", "wrap_tool_call", "after_agent")


def calls_of_hooks(seed, fp, **options):
    """For each turn, the calls of its hooks in order. Runs fail at any hook, and some messages are queued."""
    dice = random.Random(seed)
    turns = []

    def noting(name):
        def hook(given, second):
            turns[-1].append(name)
            if (name, turns[-1].count(name)) == failure:
                fail()
            return second(given) if "wrap" in name else None

        return getattr(middleware, name)(name=name)(hook)

    stock = [PIIMiddleware("email", apply_to_tool_results=True), ModelCallLimitMiddleware(run_limit=2)]
    guards = [*map(noting, HOOKS), *(guard for guard in stock if dice.random() < 0.5)]
    dice.shuffle(guards)
    saver = InMemorySaver() if seed % 3 or not fp else None
    shop = Shop(fp, *guards, checkpointer=saver, thread=f"hooks-{seed}", limits={"token_budget": 100_000, **options})
    if fp and seed % 3 == 2:
        shop.agent.checkpointer = FastpacaSaver(shop.history)
    for number in range(8):
        turns.append([])
        failure = dice.choice([None, ("before_model", 2), (dice.choice(HOOKS), dice.choice([1, 2]))])
        rounds = [calls(dice.choice(["pay", "look_up"])) for _ in range(dice.choice([0, 1, 1, 2]))]
        shop.will(*rounds, dice.choice(["Done.", "Done.", [fail]]))
        text, way = f"{number}: {dice.choice(TEXTS)}", dice.choice(["ask", "reply", "queue"])
        with suppress(OutageError):
            if way == "ask" or not fp:
                shop.ask(text)
            elif way == "reply":
                shop.reply(text).wait()
            else:
                fp.conversation(f"hooks-{seed}").append(user(text))
                shop.history.reply(shop.agent, None, shop.config).wait()
    return turns


@pytest.mark.parametrize("seed", range(int(os.environ.get("SEEDS", "2"))), ids="seed-{}".format)
def test_each_hook_is_called_as_with_langgraphs_own_store(fastpaca, seed):
    expected = calls_of_hooks(seed, None)
    assert calls_of_hooks(seed, fastpaca, redact_guarded=True) == expected
