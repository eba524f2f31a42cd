"""The cost of a LangChain turn with Fastpaca's middleware and checkpointer, against LangGraph's `PostgresSaver`.

    python=$(.ci/install/frameworks)
    $python -m pip install langgraph-checkpoint-sqlite langgraph-checkpoint-postgres 'psycopg[binary]'
    PYTHONPATH=clients/python $python benches/saver.py target/release/fastpaca postgresql://localhost/bench

The turn is that of `adapters.py`. Postgres must run on this machine, because the CPU of its connection counts.
A *cold* turn has a new client, as in a worker that has not served the thread. `PostgresSaver` keeps nothing anyway.
"""

import argparse
import os
import statistics
import tempfile
import uuid
from contextlib import ExitStack
from itertools import islice
from pathlib import Path
from typing import Any

from adapters import CONTEXT_TOKENS, Cost, Past, Turn, langchain_turns, measure, note_responses, past
from application import serving
from fastpaca import Fastpaca
from fastpaca.langchain import FastpacaMiddleware
from fastpaca.langgraph import FastpacaSaver
from langgraph.checkpoint.base.id import uuid6
from langgraph.checkpoint.postgres import PostgresSaver  # type: ignore[import-not-found, unused-ignore]

TURNS = 5


def worker(url: str, thread: str, history: list[Past], **options: Any) -> Turn:
    middleware = FastpacaMiddleware(Fastpaca(url), context_tokens=CONTEXT_TOKENS)
    store = {"middleware": [middleware], "checkpointer": FastpacaSaver(middleware)}
    return langchain_turns(store, thread, history, **options)


def add_steps(url: str, thread: str, count: int) -> None:
    """Stores steps that leave the state as it is."""
    saver = FastpacaSaver(FastpacaMiddleware(Fastpaca(url)))
    latest = saver.get_tuple({"configurable": {"thread_id": thread}})
    assert latest is not None
    config = latest.config
    for _ in range(count):
        checkpoint: Any = {**latest.checkpoint, "id": str(uuid6())}
        config = saver.put(config, checkpoint, latest.metadata, {})


def report(name: str, rounds: list[tuple[Cost, Cost]]) -> None:
    if any(own.messages != ours.messages for own, ours in rounds):
        raise RuntimeError("the models got different histories")
    own, ours = (Cost(*map(statistics.median_low, zip(*side, strict=True))) for side in zip(*rounds, strict=True))
    # A turn that lasts longer than a second also sends heartbeats.
    requests = min(cost.requests for _, cost in rounds)
    times = f"{own.cpu:.0f} ms | {ours.cpu:.0f} ms | {ours.cpu / own.cpu:.2f}"
    print(f"| {name} | {times} | {requests} | {ours.kilobytes:,.0f} KB |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("server", help="the program `fastpaca`")
    parser.add_argument("postgres", help="the URL of a database")
    parser.add_argument("--messages", type=int, default=1_000, help="length of the history")
    parser.add_argument("--steps", type=int, nargs="*", default=[200, 2_000], help="steps before the cold turns")
    given = parser.parse_args()
    os.environ.update(LANGSMITH_TRACING="false")
    note_responses()
    with ExitStack() as stack:
        data = stack.enter_context(tempfile.TemporaryDirectory(dir=Path(__file__).parent.parent / "target"))
        command = ["env", f"FASTPACA_DATA_DIR={data}", "FASTPACA_LISTEN=127.0.0.1:0", given.server, "serve"]
        port, pid = stack.enter_context(serving(command))
        url = f"http://127.0.0.1:{port}"
        postgres: Any = stack.enter_context(PostgresSaver.from_conn_string(given.postgres))
        postgres.setup()
        thread = str(uuid.uuid4())
        history = list(islice(past(), given.messages // 4))
        theirs = langchain_turns({"checkpointer": postgres}, thread, history)

        def both(ours: Turn) -> tuple[Cost, Cost]:
            return measure(theirs, postgres.conn.info.backend_pid, is_database=True), measure(ours, pid)

        print("| | Postgres | Fastpaca | CPU, relative | Requests | Downloaded |")
        print("| --- | --- | --- | --- | --- | --- |")
        warm = worker(url, thread, history)
        # The first turns import the history, and read it once.
        report("warm", [both(warm) for _ in range(2 + TURNS)][2:])
        at_exit = worker(url, thread, [], durability="exit")
        report('warm, with `durability="exit"` for Fastpaca', [both(at_exit) for _ in range(1 + TURNS)][1:])
        for before, steps in zip([0, *given.steps], given.steps, strict=False):
            add_steps(url, thread, steps - before)
            report(f"cold, after {steps:,} steps", [both(worker(url, thread, [])) for _ in range(TURNS)])


if __name__ == "__main__":
    main()
