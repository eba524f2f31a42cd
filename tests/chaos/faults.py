"""Faults. Each begins without waiting for the others to end, so any two can overlap."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import ExitStack
from random import Random

from cluster import Cluster, Node
from plan import some_of
from timeline import now

# Once the planned time is over, each further fault waits for this many acknowledged writes.
WRITES_BETWEEN_FAULTS = 50
# A slow node stays slow for this many seconds, or until the workload ends. Its peers need about ten to demote it.
SLOW_SECONDS = 40

# A fault makes all its random choices before it first waits, so that they do not depend on timing.
Fault = Callable[[], Coroutine[None, None, None]]


class Faults:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._random = cluster.plan.random_for("faults")
        self._timeline = cluster.timeline
        faults: list[Fault] = [self._crash, self._restart, self._pause]
        if cluster.plan.nodes > 1:
            faults += [self._partition, self._delay, self._reset, self._damage]
        self.features = some_of(self._random, faults, 0.5) or [self._crash]
        if cluster.plan.zone_of(1):
            self.features.append(self._lose_zone)
        # Each of the seed's faults occurs once before any is repeated.
        self.untried = self._random.sample(self.features, len(self.features))

    async def run(self) -> None:
        """Returns when the last fault has ended."""
        plan, tasks = self._cluster.plan, self._cluster.tasks
        random = plan.random_for("the order of faults")
        begun = [tasks.create_task(self._shift_clock())] if plan.clock_error else []
        if plan.slow_node:
            begun.append(tasks.create_task(self._slow_down(self._cluster.nodes[plan.slow_node - 1])))
        planned_end = now() + plan.seconds
        while await self._cluster.goes_on_after(random.uniform(0, plan.fault_pause)):
            await self._timeline.await_target(random.uniform(0, plan.fault_pause))
            await asyncio.sleep(random.uniform(0, random.choice([0.01, 0.1, 1])))
            fault = self.untried.pop() if self.untried else random.choice(self.features)
            begun.append(tasks.create_task(fault()))
            if now() > planned_end and not self.untried:
                await self._await_writes()
        await asyncio.gather(*begun)

    async def _await_writes(self) -> None:
        """Delays the next fault. On a busy machine, faults would otherwise come faster than the nodes recover."""
        goal = self._cluster.acknowledged_writes + WRITES_BETWEEN_FAULTS
        while self._cluster.acknowledged_writes < goal and not self._cluster.workload_ended.is_set():
            await asyncio.sleep(0.2)

    def _duration(self) -> float:
        """On either side of the timeouts for elections and for leadership."""
        return self._random.uniform(0, self._random.choice([1, 4, 4, 15]))

    def _any_node(self) -> Node:
        return self._random.choice(self._cluster.nodes)

    async def _last(self, condition: str, subject: str, text: str, seconds: float) -> None:
        self._timeline.note(subject, f"{text} for {seconds:.1f} s")
        with self._timeline.during(condition):
            await asyncio.sleep(seconds)

    async def _on_one_or_all(self, fault: Callable[[Node, float], Coroutine[None, None, None]]) -> None:
        """Each node has its own duration, so they come back in any order."""
        nodes = self._cluster.nodes if self._random.random() < 0.3 else [self._any_node()]
        durations = {node: self._duration() for node in nodes}
        await self._cluster.concurrently(*(fault(node, durations[node]) for node in nodes if node.is_up))

    async def _kill(self, node: Node, seconds: float) -> None:
        self._timeline.count("a crash")
        async with node.down():
            self._timeline.note(node.name, f"is killed for {seconds:.1f} s")
            await asyncio.sleep(seconds)

    async def _crash(self) -> None:
        await self._on_one_or_all(self._kill)

    async def _lose_zone(self) -> None:
        """Kills the nodes of one zone, or cuts them off from all others."""
        zone = self._any_node().settings["zone"]
        inside = [node for node in self._cluster.nodes if node.settings["zone"] == zone]
        self._timeline.count("a lost zone")
        if self._random.random() < 0.5:
            seconds = self._duration()
            await self._cluster.concurrently(*(self._kill(node, seconds) for node in inside))
        else:
            numbers = {node.number for node in inside}
            links = self._cluster.network.links
            await self._cut([(one, other) for one, other in links if (one in numbers) != (other in numbers)])

    async def _restart(self) -> None:
        async def restart(node: Node, seconds: float) -> None:
            async with node.down(gracefully=True):
                self._timeline.note(node.name, f"is stopped for {seconds:.1f} s")
                await asyncio.sleep(seconds)

        await self._on_one_or_all(restart)

    async def _pause(self) -> None:
        node = self._any_node()
        with node.paused():
            await self._last("a pause", node.name, "is paused", self._duration())

    async def _shift_clock(self) -> None:
        """Nobody notices a wrong clock soon, so it lasts through most of the other faults."""
        plan = self._cluster.plan
        node = self._cluster.nodes[plan.wrong_clock - 1]
        seconds = plan.seconds * self._random.uniform(0.5, 0.9)
        await asyncio.sleep(self._random.uniform(0, plan.seconds / 3))
        self._cluster.wrong_clock.shift(plan.clock_error)
        await self._last("a wrong clock", node.name, f"has its clock off by {plan.clock_error:+} s", seconds)
        self._cluster.wrong_clock.shift(0)

    async def _slow_down(self, node: Node) -> None:
        """Starves a node of CPU, or delays its links. It keeps responding, so no election replaces it."""
        delay = self._cluster.plan.random_for("the slow node").choice([None, None, 0.2, 0.7])
        self._timeline.note(node.name, f"has its bytes delayed by up to {delay} s" if delay else "is starved of CPU")
        with self._timeline.during("a slow node"):
            if delay:
                with self._cluster.network.delayed(node.number, delay):
                    await self._cluster.goes_on_after(SLOW_SECONDS)
            else:
                await self._starve(node)
        self._timeline.note(node.name, "is no longer slow")

    async def _starve(self, node: Node) -> None:
        """Lets a node run for a fifth of the time, as a CPU quota would."""
        end = now() + SLOW_SECONDS
        while now() < end and await self._cluster.goes_on_after(0.05):
            with node.paused():
                await asyncio.sleep(0.2)

    async def _partition(self) -> None:
        one, other = (node.number for node in self._random.sample(self._cluster.nodes, 2))
        others = [node.number for node in self._cluster.nodes if node.number != one]
        sent, received = [(one, peer) for peer in others], [(peer, one) for peer in others]
        pairs = self._random.choice([sent + received, sent, received, [(one, other), (other, one)], [(one, other)]])
        await self._cut(pairs)

    async def _cut(self, pairs: list[tuple[int, int]]) -> None:
        with ExitStack() as cuts:
            for pair in pairs:
                cuts.enter_context(self._cluster.network.links[pair].cut())
            text = "cuts " + ", ".join(f"{source} -> {target}" for source, target in pairs)
            await self._last("a partition", "network", text, self._duration())

    async def _delay(self) -> None:
        node, delay = self._any_node(), self._random.choice([0.005, 0.05, 0.8])
        with self._cluster.network.delayed(node.number, delay):
            text = f"delays the bytes of {node.name} by up to {delay} s"
            await self._last("a slow network", "network", text, self._duration())

    async def _reset(self) -> None:
        node = self._any_node()
        self._timeline.note("network", f"resets the connections of {node.name}")
        self._timeline.count("a reset")
        for link in self._cluster.network.links_of(node.number):
            link.reset()

    async def _damage(self) -> None:
        node = self._cluster.fragile
        # How many numbers this draws depends on the files, so it has a generator of its own.
        if place := node.disk.damage(Random(self._random.random())):
            node.is_damaged = True
            self._timeline.note(node.name, f"has a bit flipped in {place}")
            self._timeline.count("damage")
