"""Seeded turns with tools, which workers answer while something goes wrong at a random moment.

The model and the tools are in this process. A worker's requests to them have its process ID in their path, so a turn
knows which process to kill. That also hits the worker's other turns, wherever they are. Whatever happens:

- The turn ends with one answer to its last message, with a stop, or `failed` after its last attempt.
- The provider accepts every request.
- No tool runs twice, or without its call in the transcript.
- Half a text stays only if the user has interrupted it, or the turn has failed.
"""

import itertools
import json
import os
import random
import re
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from fastpaca import Fastpaca
from prompts import Prompt
from provider import Handler, Provider, Says
from worker import ATTEMPTS, CONTEXT_TOKENS, SECONDS

from cluster import Cluster

# The methods of `Turn` that disturb it, in order. Consecutive seeds take consecutive lines.
MISHAPS = [
    ["kill_worker"],
    ["kill_node"],
    ["stop"],
    ["interrupt"],
    ["queue"],
    ["kill_worker", "stop"],
    ["kill_worker", "interrupt"],
    ["kill_worker", "queue"],
    ["kill_worker", "kill_node"],
    ["kill_worker", "kill_worker"],
    ["kill_each_worker"],
]
# How long the model or a tool pauses at each step, at most.
PAUSE_SECONDS = 0.3
END_SECONDS_MAX = 120

# The process ID of the worker whose request the current thread serves.
caller = threading.local()


def wait(condition: Callable[[], object], pause: float = 1) -> None:
    """Gives up silently, because `Turn.faults` says more about a turn that hangs."""
    deadline = time.monotonic() + END_SECONDS_MAX
    while not condition() and time.monotonic() < deadline:
        time.sleep(pause)


@dataclass
class World:
    fp: Fastpaca
    cluster: Cluster
    # The workers' process group.
    group: int


class Turn:
    def __init__(self, world: World, seed: int, models: list[str]) -> None:
        self.world = world
        self.seed = seed
        self.random = random.Random(seed)
        self.mishaps = MISHAPS[seed % len(MISHAPS)]
        self.model = self.random.choice(models)
        # The number of calls in each round.
        self.rounds = self.random.choices([1, 1, 2], k=self.random.randint(1, 3))
        # A model call has two steps, its start and its middle, and a tool has one.
        self.steps_left = self.random.randint(1, 2 * (len(self.rounds) + 1) + sum(self.rounds))
        self.is_reached = threading.Event()
        self.chat = world.fp.conversation(
            f"chat-{seed}.", "openai-chat", context_tokens=CONTEXT_TOKENS, metadata={"model": self.model}
        )
        self.responses = itertools.count(1)
        self.questions: list[str] = []
        self.ran: list[str] = []
        self.workers: list[int] = []
        self.is_deadly = False
        # The number of the first response that began after the stop.
        self.stopped_at: int | None = None
        self.kills = Counter[str]()

    def __str__(self) -> str:
        return f"FASTPACA_SEED={self.seed} ({self.model}, {' and '.join(self.mishaps)})"

    def play(self) -> None:
        """Asks, lets the mishaps happen, and waits for the turn's end."""
        self.ask("reject")
        # Other turns' mishaps may use up the attempts before this one gets to its step.
        wait(lambda: self.is_reached.wait(1) or self.end(), pause=0)
        # A second mishap meets the silent reply, the due chat or the next worker.
        for mishap, seconds in zip(self.mishaps, [PAUSE_SECONDS, SECONDS + 3], strict=False):
            time.sleep(self.random.uniform(0, seconds))
            getattr(self, mishap)()
        wait(self.end)

    def ask(self, if_replying: str) -> None:
        self.questions.append(f"question{self.seed}x{len(self.questions)}")
        self.chat.append({"role": "user", "content": self.questions[-1]}, due=True, if_replying=if_replying)

    def interrupt(self) -> None:
        self.ask("stop")

    def queue(self) -> None:
        self.ask("queue")

    def stop(self) -> None:
        self.chat.stop()
        self.stopped_at = next(self.responses)

    def kill_node(self) -> None:
        self.kills["node"] += self.world.cluster.crash(self.random.randrange(3), self.random.uniform(0, 3))

    def kill_worker(self) -> None:
        # The worker may be dead already, and its ID may belong to another program by now.
        with suppress(ProcessLookupError):
            if self.workers and os.getpgid(self.workers[-1]) == self.world.group:
                os.kill(self.workers[-1], signal.SIGKILL)
                self.kills["worker"] += 1

    def kill_each_worker(self) -> None:
        self.is_deadly = True

    def step(self) -> None:
        self.workers.append(caller.pid)
        self.steps_left -= 1
        if self.steps_left <= 0:
            self.is_reached.set()
        time.sleep(self.random.uniform(0, PAUSE_SECONDS))
        if self.is_deadly:
            self.kill_worker()

    def respond(self, prompt: Prompt, question: str) -> Says:
        number = next(self.responses)
        self.step()
        called = " ".join(block.content for block in prompt.blocks if block.kind == "call")
        round = len(set(re.findall(r"round\d+", called)))
        width = self.rounds[round] if round < len(self.rounds) else 0
        calls = [("look_up", {"crate": f"crate{self.seed}x{number}x{at} round{round}"}) for at in range(width)]
        text = f"begin{number} {'Let me look.' if calls else f'This answers {question}.'} end{number}"
        return Says(f"reply{self.seed}x{number}", text, calls, midway=self.step)

    def run_tool(self, crate: str) -> str:
        self.ran.append(crate)
        self.step()
        return "It is in stock."

    def state(self) -> dict:
        [row] = self.world.fp.conversations(prefix=self.chat.id)
        return row

    def parts(self) -> list[dict]:
        events = self.chat.events(include_taken_back=False)
        return [part | {"role": event["role"]} for event in events for part in event["parts"]]

    def texts(self, role: str) -> list[str]:
        return [part["text"] for part in self.parts() if part["type"].endswith("text") and part["role"] == role]

    def end(self) -> str | None:
        state = self.state()
        if state.get("queue") == "failed":
            return "failed"
        if "queue" in state or state.get("replying"):
            return None
        if f"This answers {self.questions[-1]}." in "".join(self.texts("assistant")[-1:]):
            return "handed over" if len(set(self.workers)) > 1 else "answered"
        return None if self.stopped_at is None else "stopped"

    def faults(self) -> list[str]:
        end = self.end()
        said = " ".join(self.texts("assistant"))
        begun = [int(number) for number in re.findall(r"begin(\d+)", said)]
        halves = len(begun) - len(re.findall(r"end\d+", said))
        interruptions = len(set(self.mishaps) & {"stop", "interrupt", "queue"}) + (end == "failed")
        stored = json.dumps(self.parts())
        rules = {
            "it has not ended": end is not None,
            "it has failed with attempts left": end != "failed" or self.state().get("losses") == ATTEMPTS,
            "a message is missing or repeated": re.findall(r"question\w+", " ".join(self.texts("user")))
            == self.questions,
            "a message has two answers": all(said.count(f"answers {each}.") <= 1 for each in self.questions),
            "half a text has stayed": halves <= interruptions,
            "it went on after the stop": self.stopped_at is None or all(each < self.stopped_at for each in begun),
            "a tool ran twice": len(set(self.ran)) == len(self.ran),
            "a tool ran without its call": all(crate in stored for crate in self.ran),
        }
        return [f"{self}: {fault}: {self.state()} {stored}" for fault, holds in rules.items() if not holds]


class Warehouse(Provider):
    """The model and the tools of all turns."""

    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__(self.respond)
        self.RequestHandlerClass = WarehouseHandler
        self.turns: dict[int, Turn] = {}

    def turn_of(self, text: str) -> Turn:
        return self.turns[int(re.findall(r"(?:question|crate)(\d+)x", text)[0])]

    def respond(self, prompt: Prompt) -> Says:
        asked = " ".join(block.content for block in prompt.blocks if block.role == "user")
        return self.turn_of(asked).respond(prompt, re.findall(r"question\w+", asked)[-1])


class WarehouseHandler(Handler):
    server: Warehouse

    def do_POST(self) -> None:
        caller.pid = int(self.path.split("/")[1])
        # A killed worker can leave half a request.
        with suppress(ConnectionError, json.JSONDecodeError):
            if not self.path.endswith("/tool"):
                return super().do_POST()
            crate = json.loads(self.rfile.read(int(self.headers["content-length"])))["crate"]
            self.respond(200, {"result": self.server.turn_of(crate).run_tool(crate)})
