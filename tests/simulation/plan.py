"""What a seed chooses before anything runs.

Each seed uses only some of the features and faults. That finds more than using all of them every time, because one
often hides another: a replacement, for example, removes the replica that a crash has corrupted.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from random import Random
from typing import TypeVar

T = TypeVar("T")

HOUR = 3600
DAY = 24 * HOUR


@dataclass(frozen=True)
class Plan:
    nodes: int
    settings: dict[str, object]
    # How long clients, operators and faults go on.
    seconds: int
    # The mean pauses of a client and between two faults, in seconds.
    client_pause: float
    fault_pause: float
    # Only this node's clock is ever wrong, and by this many seconds. So most clocks of a cluster are right.
    wrong_clock: int
    clock_error: int
    # Only this node's disk fails, is damaged or is replaced. So every acknowledged write keeps a good copy.
    fragile_disk: int


def draw_plan(random: Random) -> Plan:
    [nodes] = random.choices([1, 3, 4], weights=[5, 14, 1])
    return Plan(
        nodes=nodes,
        settings={
            "worker_threads": random.choice([1, 2]),
            "checkpoint_interval_ms": random.choice([500, 5_000, 3_000_000]),
            "reclaim_interval_ms": random.choice([2_000, 60_000]),
            "seal_after_ms": random.choice([0, 5_000, 1000 * DAY]),
            "erase_within_ms": random.choice([10_000, 30_000, 60_000]),
            "message_cache_bytes": random.choice(["1MiB", "48MiB"]),
        },
        seconds=random.choice([20, 40, 60]),
        client_pause=random.choice([0.3, 1]),
        fault_pause=random.choice([4, 10]),
        wrong_clock=random.randint(1, nodes),
        clock_error=random.choice([-1, 1]) * random.choice([90, 2 * HOUR, 2 * DAY]),
        fragile_disk=random.randint(1, nodes),
    )


def some_of(random: Random, choices: Iterable[T], share: float) -> list[T]:
    return [choice for choice in choices if random.random() < share]
