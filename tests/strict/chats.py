"""A seeded chat: what its user and its application do, and what must hold for every model call.

The seed decides everything. A background summary waits at the provider until the chat lets it finish, and a stop
waits until the words before it are stored.
"""

import json
import queue
import random
import re
import threading
import time
import urllib.request
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from typing import Any, TypeVar

from fastpaca import Fastpaca
from prompts import CACHED_TOKENS_MIN, MODELS, Bill, Block, Prompt, Rejected, Signature, without_reasoning
from protocols import Json
from provider import Call, Provider, Says
from script import Script
from turns import SUMMARISER, TOOLS, Application, Setup, Turn

T = TypeVar("T")

SUMMARY = "The user asked about crates." + " Some are damaged." * 10


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(0.005)


class Chat:
    def __init__(self, fp: Fastpaca, id: str, seed: str, start: Callable[[Fastpaca, str], Application]) -> None:
        self.fp = fp
        self.id = id
        self.seed = seed
        self.random = random.Random(id + seed)
        self.script = Script(seed, self.random, lambda: json.dumps(self.transcript()), partial(self.fault, "recall"))
        self.provider = Provider(self.respond, self.during_call)
        self.application = start(fp, self.provider.url)
        self.setup = Setup(self.application.models[0])
        self.calls: list[Call] = []
        # Broken promises, as (kind, detail), and what the chat has exercised.
        self.faults: list[tuple[str, str]] = []
        self.counts = Counter[str]()

        self.summaries = queue.SimpleQueue[threading.Event]()
        self.turns: dict[str, Turn] = {}
        # The last event of each branch that was left.
        self.branches: list[int] = []
        self.stopped: set[str] = set()
        # The setup of the last accepted call, and whether the transcript has a bill for the current one.
        self.accepted_setup: Setup | None = None
        self.is_billed = False
        self.has_overflowed = False
        # Why the last turn has failed.
        self.error = ""

    def __enter__(self) -> "Chat":
        return self

    def __exit__(self, *exception: object) -> None:
        self.application.close()
        self.provider.__exit__()

    def run(self, calls: int, changes: bool, is_enough: Callable[[], object] = lambda: False) -> None:
        """Goes on for up to that many model calls. Each kind of action and change is used before any is repeated."""
        end = len(self.calls) + calls
        actions = self.shuffled(lambda: [self.ask] * 12 + [self.regenerate] * 2 + [self.switch, self.fork])
        setups = self.shuffled(self.changes)
        self.ask()
        for step, action in enumerate(actions):
            if len(self.calls) >= end or step > calls or is_enough():
                break
            # An overstated context stays until it has been noticed.
            if changes and step % 4 == 3 and (self.has_overflowed or not self.setup.overstated_tokens):
                self.change(**next(setups))
            action()
        self.finish_summaries()

    def shuffled(self, deck: Callable[[], list[T]]) -> Iterator[T]:
        while cards := deck():
            yield from self.random.sample(cards, len(cards))

    def changes(self) -> list[dict[str, Any]]:
        self.counts["rounds of changes"] += 1
        pick = self.random.choice
        (main, *others) = self.application.models
        # Nobody can keep bound thinking valid whose prefix has a part that comes and goes unseen.
        unbound = [model for model in self.application.models if MODELS[model].thinking != "bound"]
        return [
            {"model": pick(others)},
            {"model": pick(others), "context_tokens": pick([7_000, 12_000])},
            {"model": pick(unbound), "context_tokens": 9_000, "unnamed_tokens": 3_500, "summarises": False},
            {"model": pick([main, *others]), "context_tokens": 12_000, "overstated_tokens": 5_000, "summarises": False},
            {"model": main, "context_tokens": pick([7_000, 9_000])},
            {"model": main, "tools": TOOLS | {"count": self.script.prose(pick([20, 600]))}},
            {"model": main, "instructions": self.script.prose(pick([20, 400]))},
            {"model": main, "tools_ttl": pick(["5m", "1h"]), "instructions_ttl": None},
            {"model": main, "tools_ttl": None, "instructions_ttl": pick(["5m", "1h"])},
            {"tools_ttl": None, "instructions_ttl": None},
        ]

    def change(self, **fields: Any) -> None:
        self.setup = replace(replace(self.setup, unnamed_tokens=0, overstated_tokens=0, summarises=True), **fields)
        self.is_billed = self.has_overflowed = False

    def transcript(self) -> list[Json]:
        return list(self.fp.conversation(self.id).events(include_taken_back=False))

    def questions(self) -> list[tuple[int, Turn]]:
        """The user messages of the transcript that this chat wrote, with their seqs."""
        found = [(event, re.search(r'"(question\w+)', json.dumps(event["parts"]))) for event in self.transcript()]
        return [(event["seq"], self.turns[id[1]]) for event, id in found if id and id[1] in self.turns]

    def regenerate(self) -> None:
        if questions := self.questions():
            seq, turn = questions[-1]
            self.branches.append(self.fp.get(self.id)["last_seq"])
            self.fp.rewind(self.id, seq)
            self.is_billed = False
            self.ask(turn)

    def switch(self) -> None:
        if self.branches:
            self.fp.conversation(self.id).switch(self.random.choice(self.branches[-2:]))
            self.is_billed = False

    def edit(self) -> None:
        """Corrects the text of a recent message in place."""
        events = self.transcript()
        texts = [(event, part) for event in events[-12:] for part in event["parts"] if "text" in part["type"]]
        if texts:
            event, part = self.random.choice(texts)
            part["text"] += " Corrected."
            message = {name: value for name, value in event.items() if name not in ("metadata", "token_count")}
            self.branches.append(events[-1]["seq"])
            self.counts["edits"] += self.fp.conversation(self.id).edit(event["seq"], message)["changed"]
            self.is_billed = False
            # An edited reply loses its reasoning. Claude allows no gap, so earlier replies lose theirs, and the cache.
            if event["role"] != "user":
                self.accepted_setup = None

    def fork(self) -> None:
        self.finish_summaries()
        ends = [None, *(seq - 1 for seq, _ in self.questions()[1:][-2:])]
        id = self.script.name(self.id.split(".")[0] + ".")
        self.id = self.fp.conversation(self.id).fork(id, self.random.choice(ends)).id
        self.branches = []
        self.is_billed = False

    def ask(self, again: Turn | None = None) -> None:
        setup = self.setup
        script = self.script
        pick = self.random.choice
        if again:
            id = again.id
            text = again.text
            ttl = again.ttl
        else:
            id = script.name("question")
            is_marked = "claude" in setup.model and (setup.tools_ttl or setup.instructions_ttl)
            text = f"{id} {script.prose(script.size(40, 900))}"
            ttl = pick([None, None, "5m", "1h"]) if is_marked else None
        results = script.plan_turn(list(setup.tools))
        streams = pick([True, False]) and self.application.can_stream
        stopped = None
        if streams and self.random.random() < 0.15:
            stopped = pick([says for says in script.plan if says.text])
            stopped.midway = partial(self.stop, stopped.id)
        self.take(Turn(self.id, setup, id, text, ttl, streams, bool(again), results), stopped)

    def ask_plainly(self, rounds: int = 0, streams: bool = False, image: str | None = None) -> list[Call]:
        """A short turn in which nothing is left to chance. Returns its calls."""
        id = self.script.name("question")
        results = self.script.plan_plain_turn(next(iter(self.setup.tools)), rounds)
        start = len(self.calls)
        self.take(Turn(self.id, self.setup, id, f"{id} Go on.", None, streams, False, results, image))
        return self.calls[start:]

    def take(self, turn: Turn, stopped: Says | None = None) -> None:
        """Runs a turn that the script has planned, and checks its calls."""
        setup = self.setup
        self.turns[turn.id] = turn
        self.error = ""
        self.provider.contexts[setup.model] = setup.context_tokens - setup.overstated_tokens
        unnamed = Block("system", "tool", " manual" * setup.unnamed_tokens)
        self.provider.more_tools = [unnamed] if setup.unnamed_tokens else []

        try:
            self.application.run(turn)
            assert stopped.id in self.stopped if stopped else not self.script.plan, "the turn ended early"
        except Exception as error:
            self.error = repr(error)
            # Any other rejection is a fault by itself.
            outcome = self.provider.calls[-1].outcome if self.provider.calls else None
            if not isinstance(outcome, Rejected) or outcome.rule == "size":
                self.fault("failed turn", self.error)
        if len(set(turn.ran)) < len(turn.ran):
            self.fault("a tool ran twice", str(turn.ran))
        self.pace_summary()
        calls = [call for call in self.provider.calls if call.prompt.model.name != SUMMARISER]
        for call in calls[len(self.calls) :]:
            self.check(call, turn)
            self.calls.append(call)
        self.is_billed &= not stopped

    def stop(self, id: str) -> None:
        url = f"{self.fp.url}/v1/conversations/{self.id}/replies/current/stream?as=text"
        request = urllib.request.Request(url, headers={"authorization": f"Bearer {self.fp.key}"})
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60) as lines:
            next(line for line in lines if id.encode() in line)
        self.stopped.add(id)
        self.fp.conversation(self.id).stop()

    def respond(self, prompt: Prompt) -> Says:
        if prompt.model.name == SUMMARISER:
            self.summaries.put(may_finish := threading.Event())
            may_finish.wait()
            return Says("summary", SUMMARY)
        return self.script.respond(prompt, self.setup.recalls)

    def during_call(self, model: str) -> None:
        if model != SUMMARISER:
            self.counts["summaries during a call"] += self.pace_summary()

    def pace_summary(self, chance: float = 0.6) -> bool:
        """Waits until a summary that has begun is at the provider. May then let it finish, and waits for that."""

        def wait() -> None:
            until(lambda: not self.summaries.empty() or not self.application.is_summarising())

        wait()
        if self.summaries.empty() or self.random.random() > chance:
            return False
        self.summaries.get().set()
        wait()
        return True

    def finish_summaries(self) -> None:
        while self.pace_summary(chance=1):
            pass

    def fault(self, kind: str, detail: str) -> None:
        self.faults.append((kind, f"call {len(self.calls)} of {self.id}, {self.setup.model}: {detail}"))

    def check(self, call: Call, turn: Turn) -> None:
        prompt = call.prompt
        setup = self.setup
        last = self.calls[-1] if self.calls else None
        is_surprise = setup.overstated_tokens or (setup.unnamed_tokens and not self.is_billed)
        is_retry = last is not None and isinstance(last.outcome, Rejected)
        if prompt.blocks and not any(block.role == "user" and turn.id in block.content for block in prompt.blocks):
            self.fault("no question", f"the request lacks {turn.id}")
        if isinstance(call.outcome, Rejected):
            # A step of the fallback may break a known rule, such as that an open turn keeps its reasoning.
            if self.provider.hidden_rule and (call.outcome.rule == "hidden" or is_retry):
                pass
            elif call.outcome.rule != "size" or not is_surprise:
                self.fault(call.outcome.rule, str(call.outcome))
            elif is_retry:
                self.fault("rejected twice", str(call.outcome))
            else:
                self.counts["overflows"] += 1
                self.has_overflowed = True
            return
        is_same_setup = self.accepted_setup == setup
        self.is_billed = True
        self.accepted_setup = setup
        if prompt.tokens + prompt.max_tokens > setup.context_tokens and not is_surprise:
            self.fault("no room for the output", f"{prompt.tokens} of {setup.context_tokens} tokens")
        if is_same_setup and last and isinstance(last.outcome, Bill) and extends(prompt, last.prompt):
            self.counts["extensions"] += 1
            # OpenAI reports multiples of 128.
            if last.outcome.input >= CACHED_TOKENS_MIN and call.outcome.cache_read <= last.outcome.input - 128:
                self.fault("cache miss", f"{call.outcome} after {last.outcome}")

    def cached_share(self) -> float:
        bills = [call.outcome for call in self.calls if isinstance(call.outcome, Bill)]
        return sum(bill.cache_read for bill in bills) / sum(bill.input for bill in bills)

    def lost_reasoning(self, prompt: Prompt) -> set[str]:
        """The finished responses that the prompt has without reasoning."""
        said = " ".join(block.id or block.content for block in prompt.blocks if block.role == "assistant")
        kept = {Signature.of(block).id for block in prompt.blocks if block.kind == "reasoning"}
        return set(re.findall(r"reply[a-z\d]+", said)) - kept - self.stopped


def extends(prompt: Prompt, last: Prompt) -> bool:
    """Whether the same model gets all that it got last time, so that the cache should have it.

    Reasoning that is missing is no excuse, except when a turn of a model that does not bind it has ended. Some of
    those are not shown it then, and Fastpaca keeps what precedes a cut for the others only while the turn is open.
    """
    if prompt.model != last.model:
        return False
    if prompt.blocks[prompt.turn - 1] != last.blocks[last.turn - 1] and prompt.model.thinking != "bound":
        return prompt.read[: len(last.read)] == last.read
    before = without_reasoning(last.blocks)
    return without_reasoning(prompt.blocks)[: len(before)] == before
