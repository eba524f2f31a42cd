"""Turns outlive their worker: on three nodes with three worker processes, seeded turns meet crashes and their user.

`SEEDS=N` runs 10 N turns for each kind of worker, and `FASTPACA_SEED=N` replays one, without the other turns' mishaps.
`pytest -s` shows how the turns have ended. `mishaps.py` has the rules.
"""

import os
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest
from applications import TypeScript
from fastpaca import Fastpaca
from mishaps import MISHAPS, Turn, Warehouse, World
from prompts import Rejected

from cluster import KEY, Cluster

COUNT = 10 * int(os.environ["SEEDS"]) if "SEEDS" in os.environ else len(MISHAPS)
SEEDS = [int(os.environ["FASTPACA_SEED"])] if "FASTPACA_SEED" in os.environ else range(1, COUNT + 1)
# A loss takes seconds of waiting, so many turns run at once. With more, most would fail from each other's mishaps.
TURNS_AT_ONCE = 12
MODELS = ["claude-sonnet-5-5", "gpt-5.6", "gpt-4.1"]
# The models of each kind of worker. The adapters take too much CPU for a run without seeds.
ADAPTERS = {"langchain": MODELS[:1], "langgraph": MODELS[:1], "pydantic-ai": MODELS, "openai-agents": MODELS[1:]}
KINDS = {"reply": MODELS, "ai-sdk": MODELS} | (ADAPTERS if os.environ.keys() & {"SEEDS", "FASTPACA_SEED"} else {})


@contextmanager
def working(kind, cluster, warehouse):
    """Runs the workers in a process group of their own, and yields its ID."""
    if kind == "ai-sdk":
        command = ["node", TypeScript.directory / "worker.js"]
    else:
        program = "adapter_workers.py" if kind in ADAPTERS else "worker.py"
        command = [sys.executable, Path(__file__).with_name(program), kind]
    env = os.environ | {"FASTPACA_URL": ",".join(cluster.urls), "FASTPACA_API_KEY": KEY}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([*command, warehouse.url], env=env, process_group=0, **pipes) as supervisor:
        # On a busy machine, the imports take long enough for the first turns to give up.
        assert supervisor.stdout.readline() == b"ready\n"
        yield supervisor.pid


@pytest.mark.parametrize("kind", KINDS)
def test_each_turn_ends_with_one_answer_a_stop_or_a_failure(kind, tmp_path, request):
    if kind == "ai-sdk":
        request.getfixturevalue("typescript")
    with (
        Cluster(tmp_path) as cluster,
        Fastpaca(cluster.urls, KEY, trust_env=False) as fp,
        Warehouse() as warehouse,
        working(kind, cluster, warehouse) as group,
    ):
        warehouse.turns = {seed: Turn(World(fp, cluster, group), seed, KINDS[kind]) for seed in SEEDS}
        turns = warehouse.turns.values()
        with ThreadPoolExecutor(TURNS_AT_ONCE) as pool:
            list(pool.map(Turn.play, turns))
        # Check only now, since a turn that seems to have ended could be taken up again.
        faults = [fault for turn in turns for fault in turn.faults()]
        ends = Counter(turn.end() for turn in turns)

    for call in warehouse.calls:
        if isinstance(call.outcome, Rejected):
            faults.append(f"{warehouse.turn_of(str(call.request))}: {call.outcome}: {call.request}")
    kills = sum((turn.kills for turn in turns), Counter())
    print(f"{kind}: {dict(ends)}, after {len(warehouse.calls)} model calls and these kills: {dict(kills)}")
    assert not faults, "\n".join(faults)
    assert ends["handed over"] or len(turns) == 1
