"""Plays random chats under a guard, with a framework's own store and with Fastpaca, and looks for the guarded words.

With Fastpaca, some user messages are queued, the server has outages, and workers are killed. No tool may run twice.

Each seed has one guard, and the default seeds have each once. `SEEDS=500` plays more, and `FASTPACA_SEED=17` one.
`OUTAGE_SECONDS=30` makes outages last up to that long.
"""

import asyncio
import itertools
import os
import random
import re
import signal
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass

import pytest
from fastpaca import AsyncFastpaca, Refused
from guarded_apps import APPS, SECRET, LangChain
from support import UNAVAILABLE, user

CASES = [(app, guard) for app in APPS for guard in app.GUARDS]
# By default, each guard of LangChain runs either with the saver or without it.
SEEDS = [seed for seed, (app, _) in enumerate(CASES) if seed % 2 == 0 or not issubclass(app, LangChain)]
SEEDS = range(int(os.environ["SEEDS"])) if "SEEDS" in os.environ else SEEDS
SEEDS = [int(os.environ["FASTPACA_SEED"])] if "FASTPACA_SEED" in os.environ else SEEDS
OUTAGE_SECONDS = float(os.environ.get("OUTAGE_SECONDS", 0.3))
# These guards never get what a killed run has stored.
ONLY_OWN_RUN = ("after_run masks", "after_node_run masks")


@dataclass
class Turn:
    asked: str
    # For each response with calls: its text, and the result for each key that it pays.
    rounds: list[tuple[str, dict[str, str]]]
    reply: str
    queued: list[str]
    way: str
    # An `outage` when its first tool ends, or a `kill` at the next guard or model call.
    fault: str | None
    outage_seconds: float


def plan(seed, guard):
    dice = random.Random(seed)
    numbers = itertools.count()

    def words(kind, chance):
        return f"{kind}{next(numbers)}" + f" secret{next(numbers)}" * (dice.random() < chance)

    def round():
        keys = [f"k{next(numbers)}" for _ in range(dice.choice([1, 1, 2]))]
        return words("wait", 0.15), {key: words("paid", 0.5) for key in keys}

    def turn():
        rounds = [round() for _ in range(dice.choice([0, 1, 1, 2]))]
        fault = dice.choice([None, None, None, "outage", *["kill"] * (guard not in ONLY_OWN_RUN)]) if rounds else None
        if fault == "kill":
            # A tool that is still running when its process dies may run again.
            rounds[0] = rounds[0][0], dict([rounds[0][1].popitem()])
        queued = [words("queued", 0.5) for _ in range(0 if fault else dice.choice([0, 1, 2]))]
        way = dice.choice(["reply", "reply", "run"] if rounds else ["reply"])
        return Turn(
            words("asked", 0.2), rounds, words("reply", 0.3), queued, way, fault, dice.uniform(0.5, 1) * OUTAGE_SECONDS
        )

    return [turn() for _ in range(3)] + [Turn("Bye.", [], "Bye.", [], "run", None, 0)]


class World:
    """The model, the tool and the user. It writes to files what a killed worker must not take with it."""

    def __init__(self, folder):
        folder.mkdir()
        self.requests = folder / "requests"
        self.payments = folder / "payments"
        self.requests.touch()
        self.payments.touch()
        self.caught = set()
        self.on_guard = self.on_model = self.on_payment = lambda: None

    def respond(self, request, results):
        """Pays again whatever has no result, as a model would."""
        self.on_guard()
        note(self.requests, request)
        self.on_model()
        done = {id.partition("-")[0] for id, result in results.items() if "nterrupted" not in result}
        for text, paid in self.turn.rounds:
            if keys := paid.keys() - done:
                return text, {f"{key}-{os.urandom(4).hex()}": key for key in sorted(keys)}
        return self.turn.reply, {}

    async def pay(self, key: str) -> str:
        """Pays."""
        note(self.payments, key)
        self.on_payment()
        return next(paid[key] for _, paid in self.turn.rounds if key in paid)

    def paid(self):
        return Counter(self.payments.read_text().split())


def note(path, value):
    with path.open("a") as file:
        file.write(f"{value}\n")


def replying_to(text):
    return Turn(text, [], "Done.", [], "reply", None, 0)


async def play_with_own_store(app, turns):
    """A queued message is the input of a later run."""
    for turn in turns:
        for app.world.turn in [turn, *map(replying_to, turn.queued)]:
            with suppress(*app.ERRORS):
                await app.run(app.world.turn.asked)
    return str(await app.own_history())


class Visit:
    def __init__(self, world, create, chat, proxy):
        self.world = world
        self.create = create
        self.chat = chat
        self.proxy = proxy

    def play(self, turn):
        self.world.turn = turn
        if turn.fault == "kill":
            if not self.is_killed(turn):
                return
            self.chat.stop()
        asyncio.run(self.take(turn))

    def is_killed(self, turn):
        def die():
            os.kill(os.getpid(), signal.SIGKILL)

        def die_at_next_hook():
            self.world.on_model = die
            # These hooks are a part of the tool.
            if "tool" not in app.hook and app.hook != "PIIMiddleware":
                self.world.on_guard = die

        if not (worker := os.fork()):
            try:
                app = self.create()
                self.world.on_payment = die_at_next_hook
                asyncio.run(self.ask(app, turn.asked, turn.way))
            finally:
                os._exit(0)
        return os.waitpid(worker, 0)[1] != 0

    async def take(self, turn):
        waiting = list(turn.queued)

        def queue():
            while waiting:
                self.chat.append(user(waiting.pop(0)), if_replying="queue")

        def begin_outage():
            self.world.on_payment = lambda: None
            end = time.monotonic() + turn.outage_seconds
            self.proxy.fault = lambda _: UNAVAILABLE if time.monotonic() < end else None

        # A plain run holds the queue only while its tools run.
        self.world.on_model = queue if turn.way == "reply" else lambda: None
        self.world.on_payment = begin_outage if turn.fault == "outage" else queue
        app = self.create()
        async with app.fp:
            if turn.fault == "kill":
                with suppress(*app.ERRORS):
                    await app.retry(turn.asked)
                return
            await self.ask(app, turn.asked, turn.way)
            queue()
            self.world.turn = replying_to(None)
            # Two workers try to take each turn.
            if turn.queued and "queued" in str(self.chat.messages()[-1]):
                before = self.world.requests.read_text().count("\n")
                await asyncio.gather(*(self.ask(app, None, "reply") for _ in range(2)))
                assert self.world.requests.read_text().count("\n") <= before + 1

    async def ask(self, app, text, way):
        try:
            await (app.run(text) if way == "run" else (await app.reply(text)).wait())
        except app.ERRORS:
            pass
        except Refused as rejection:
            # A worker without input may lose its turn, and an outage beyond `idle_seconds` ends a reply.
            has_lost = rejection.code in ("moved_on", "replying", "conflict") and (text is None or way == "run")
            if not (has_lost or (rejection.code == "reply_ended" and OUTAGE_SECONDS > 25)):
                raise


def secrets(text):
    return set(re.findall(SECRET, str(text)))


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize("seed", SEEDS)
def test_guarded_words_go_no_further_than_with_the_own_store(fastpaca_server, proxy, tmp_path, monkeypatch, seed):
    if OUTAGE_SECONDS < 1:
        monkeypatch.setattr("fastpaca._http.transport.pause", lambda attempt: 0.01)
    kind, guard = CASES[seed % len(CASES)]
    turns = plan(seed, guard)
    redacts = random.Random(-seed).random() < 0.5
    own = World(tmp_path / "own")
    history = asyncio.run(play_with_own_store(kind(own, guard), turns))

    world = World(tmp_path / "fastpaca")
    chat = fastpaca_server.conversation(f"guarded-{seed}", "openai-chat", token_budget=100_000)

    def create():
        client = AsyncFastpaca(proxy.url, fastpaca_server.key, trust_env=False)
        return kind(world, guard, client, chat.id, **{"redact_guarded": True} if redacts else {})

    try:
        for turn in turns:
            Visit(world, create, chat, proxy).play(turn)
        transcript = list(chat.events(include_taken_back=False))
        log = list(chat.events())
    finally:
        with suppress(Refused):
            chat.erase()
    case = f"FASTPACA_SEED={seed}: {kind.__name__}, {guard}, {turns}\n{[event['parts'] for event in transcript]}"
    # A change in place is in the run's result, even where LangGraph's own checkpoint misses it.
    hidden = own.caught if guard.endswith("overwrites") else own.caught - secrets(history)
    assert not hidden & secrets(transcript), case
    # The log keeps a blocked text unless it was the only new one.
    among_others = [turn.queued for turn in turns if len(turn.queued) > 1]
    among_others += [paid for turn in turns for _, paid in turn.rounds if len(paid) > 1]
    kept = secrets(among_others) if guard.endswith(("blocks", "block")) else set()
    assert not (redacts and (hidden - kept) & secrets(log)), case
    assert not (hidden - secrets(own.requests.read_text())) & secrets(world.requests.read_text()), case
    assert set(world.paid().values()) <= {1}, case
    # A call whose result is lost gets one that says that it was interrupted.
    results = str([e["parts"] for e in transcript if e["role"] == "tool" and "nterrupted" not in str(e["parts"])])
    assert all(f"'{key}-" in results for key in world.paid()), case
    if guard.endswith(("masks", "overwrites", "redact")):
        said = set(re.findall(r"(?:asked|queued|paid)\d+", history))
        assert world.paid() == own.paid() and all(word in str(transcript) for word in said), case
