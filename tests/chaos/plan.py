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
    seed: int
    nodes: int
    settings: dict[str, object]
    # Clients, operators and faults go on for at least this long.
    seconds: int
    # The mean pauses of a client and between two faults, in seconds.
    client_pause: float
    fault_pause: float
    # Only this node's clock is ever wrong, by this many seconds, which may be 0. So most clocks of a cluster are right.
    wrong_clock: int
    clock_error: int
    # Only this node's disk is damaged or replaced. So every acknowledged write keeps a good copy.
    fragile_disk: int
    # This node is slow for much of the seed, if there is one.
    slow_node: int | None

    def zone_of(self, node: int) -> str | None:
        """Six nodes are spread over three zones. Other layouts have no zones."""
        return f"zone-{node % 3}" if self.nodes == 6 else None

    def random_for(self, purpose: str) -> Random:
        """Each purpose has its own generator, so that the timing of one does not change the choices of another."""
        return Random(f"{self.seed} {purpose}")


def draw_plan(seed: int) -> Plan:
    random = Random(seed)
    [nodes] = random.choices([1, 3, 4, 6], weights=[5, 12, 1, 2])
    return Plan(
        seed=seed,
        nodes=nodes,
        settings={
            "worker_threads": random.choice([1, 2]),
            "checkpoint_interval_ms": random.choice([500, 5_000, 3_000_000]),
            "reclaim_interval_ms": random.choice([2_000, 60_000]),
            "seal_after_ms": random.choice([0, 5_000, 1000 * DAY]),
            "erase_within_ms": random.choice([4_000, 10_000, 20_000]),
            "message_cache_bytes": random.choice(["1MiB", "48MiB"]),
        },
        seconds=random.choice([15, 30]),
        client_pause=random.choice([0.2, 0.5]),
        fault_pause=random.choice([3, 6]),
        wrong_clock=random.randint(1, nodes),
        clock_error=random.choice([-1, 0, 1]) * random.choice([90, 2 * HOUR, 2 * DAY]),
        fragile_disk=random.randint(1, nodes),
        slow_node=random.randint(1, nodes) if nodes > 1 and random.random() < 0.4 else None,
    )


def some_of(random: Random, choices: Iterable[T], share: float) -> list[T]:
    return [choice for choice in choices if random.random() < share]
