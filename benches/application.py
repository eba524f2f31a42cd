"""The whole cost of a turn for a Python application: our package against LangChain's `trim_messages` over Redis.

    PYTHONPATH=clients/python $(.ci/install/frameworks) benches/application.py target/release/fastpaca

A turn appends the user's message, builds the `messages` for OpenAI from a conversation that is beyond its budget, and
appends the reply. Both servers sync each append to disk, and both requests have the same messages.

LangChain gets its cheapest setup: `count_tokens_approximately` instead of a tokenizer, the hiredis parser, and only
a quarter more messages from Redis than fit, where its `RedisChatMessageHistory` reads all of them.
"""

import argparse
import json
import os
import random
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import cycle, islice
from pathlib import Path
from typing import Any, NamedTuple

from fastpaca import Fastpaca
from langchain_core.messages import (
    convert_to_messages,
    convert_to_openai_messages,
    message_to_dict,
    messages_from_dict,
    trim_messages,
)
from langchain_core.messages.utils import count_tokens_approximately
from redis import Redis

Message = dict[str, Any]
# Takes the user's message and the reply, and returns the messages for the model.
Turn = Callable[[Message, Message], list[Message]]

BUDGETS = [8_000, 128_000, 1_000_000]
ROUNDS = 3
SECONDS = 1.0
TEXT = "the order arrived late because our warehouse moved so could you please check whether a refund was issued"


class Cost(NamedTuple):
    """Milliseconds per turn."""

    cpu: float
    client_cpu: float
    server_cpu: float
    latency: float


def history() -> Iterator[Message]:
    """A chat with the sizes of `cargo bench --bench peers -- turn`."""
    words = random.Random(0)
    for role, size in cycle([("user", 300), ("assistant", 900)]):
        yield {"role": role, "content": " ".join(words.choices(TEXT.split(), k=size // 3))[:size]}


def over_fastpaca(port: int, budget: int, log: list[Message]) -> Turn:
    policy = {"strategy": "last_n", "config": {"limit": budget}}
    client = Fastpaca(f"http://127.0.0.1:{port}")
    chat = client.conversation(f"chat-{budget}", format="openai-chat", token_budget=budget, policy=policy)
    for first in range(0, len(log), 1_000):
        chat.append(*log[first : first + 1_000])

    def turn(message: Message, reply: Message) -> list[Message]:
        chat.append(message)
        messages: list[Message] = chat.request()["messages"]
        chat.append(reply)
        return messages

    return turn


def over_redis(port: int, window: list[Message], log: list[Message]) -> Turn:
    # Any: the client's methods are typed as both blocking and asynchronous.
    redis: Any = Redis("127.0.0.1", port)
    # The approximation differs from a real count, so the budget is what it makes of Fastpaca's window.
    budget = count_tokens_approximately(window)
    key = f"chat-{budget}"
    newest = len(window) * 5 // 4

    def append(*messages: Message) -> None:
        redis.rpush(key, *(json.dumps(message_to_dict(message)) for message in convert_to_messages(messages)))

    def turn(message: Message, reply: Message) -> list[Message]:
        append(message)
        stored = messages_from_dict([json.loads(item) for item in redis.lrange(key, -newest, -1)])
        kept = trim_messages(stored, max_tokens=budget, token_counter=count_tokens_approximately, start_on="human")
        messages = convert_to_openai_messages(kept)
        append(reply)
        return messages

    append(*log)
    return turn


@contextmanager
def serving(command: list[str]) -> Iterator[tuple[int, int]]:
    """Runs a server on a free port. Yields the port and its process ID."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    command = [*command, "--port", str(port)]
    # The server is measured with its defaults, and rejects variables that are not settings.
    env = {name: value for name, value in os.environ.items() if not name.startswith("FASTPACA_")}
    with subprocess.Popen(command, env=env, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            while process.poll() is None:
                with socket.socket() as probe:
                    if probe.connect_ex(("127.0.0.1", port)) == 0:
                        break
                time.sleep(0.05)
            else:
                raise RuntimeError(f"{command} ended with {process.returncode}")
            yield port, process.pid
        finally:
            process.terminate()


def measure(turn: Turn, pid: int, messages: Iterator[Message]) -> Cost:
    # What `clock_getcpuclockid` returns on Linux. It is exact, whereas `/proc/PID/stat` counts in steps of 10 ms.
    server_clock = (~pid << 3) | 2
    client = latency = 0.0
    turns = 0
    server = time.clock_gettime(server_clock)
    while latency < SECONDS:
        message = next(messages)
        reply = next(messages)
        began = time.perf_counter()
        used = time.process_time()
        turn(message, reply)
        client += time.process_time() - used
        latency += time.perf_counter() - began
        turns += 1
    server = time.clock_gettime(server_clock) - server
    return Cost(*(seconds * 1e3 / turns for seconds in (client + server, client, server, latency)))


def compare(budget: int, fastpaca: tuple[int, int], redis: tuple[int, int]) -> None:
    messages = history()
    log = list(islice(messages, 2 * (budget // 150)))
    first = next(messages), next(messages)
    ours = over_fastpaca(fastpaca[0], budget, log)
    window = ours(*first)
    theirs = over_redis(redis[0], window, log)
    if len(window) >= len(log) or theirs(*first) != window:
        raise RuntimeError("the windows are not full, or differ")
    rounds = [(measure(theirs, redis[1], messages), measure(ours, fastpaca[1], messages)) for _ in range(ROUNDS)]
    costs = [statistics.median_low(each) for each in zip(*rounds, strict=True)]
    for name, cost in zip(["LangChain over Redis", "Fastpaca"], costs, strict=True):
        values = " | ".join(f"{value:.2f} ms" for value in cost)
        print(f"| {budget:,} tokens | {name} | {values} | {cost.cpu / costs[0].cpu:.2f} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("server", help="the program `fastpaca`")
    server = parser.parse_args().server
    with ExitStack() as stack:
        # Not the system's temporary directory, which may be in memory.
        data = stack.enter_context(tempfile.TemporaryDirectory(dir=Path(__file__).parent.parent / "target"))
        ours = ["env", f"FASTPACA_DATA_DIR={data}/fastpaca", "FASTPACA_LISTEN=127.0.0.1:0", server, "serve"]
        theirs = ["redis-server", "--bind", "127.0.0.1", "--dir", data, "--save", ""]
        fastpaca = stack.enter_context(serving(ours))
        redis = stack.enter_context(serving([*theirs, "--appendonly", "yes", "--appendfsync", "always"]))
        print("| Window | | CPU per turn | of the client | of the server | Latency | CPU, relative |")
        print("| --- | --- | --- | --- | --- | --- | --- |")
        for budget in BUDGETS:
            compare(budget, fastpaca, redis)


if __name__ == "__main__":
    main()
