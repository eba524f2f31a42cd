"""Faults. Each begins without waiting for the others to end, so any two can overlap."""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from cluster import Cluster, Node
from plan import some_of
from world import MILLISECOND, SECOND, in_background, now

Fault = Callable[[], Coroutine[Any, Any, None]]


class Faults:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._random = cluster.random
        self._timeline = cluster.timeline
        self._changed: set[tuple[int, str]] = set()
        faults: list[Fault] = [self._crash, self._cut_power, self._restart, self._pause, self._starve, self._slow_disk]
        if cluster.plan.nodes > 1:
            faults += [self._partition, self._delay, self._reset, self._fail_disk, self._damage]
        self.features = some_of(self._random, faults, 0.35) or [self._crash]
        self._has_wrong_clock = self._random.random() < 0.6

    async def run(self, end: float) -> None:
        """Returns when the last fault has ended."""
        pause, begun = self._cluster.plan.fault_pause, []
        if self._has_wrong_clock:
            begun.append(in_background(self._set_clock(end)))
        while now() < end:
            await asyncio.sleep(self._random.uniform(0, pause))
            if await self._timeline.await_target(self._random.uniform(0, pause)):
                await asyncio.sleep(self._random.uniform(0, self._random.choice([0.01, 0.1, 1])))
            begun.append(in_background(self._random.choice(self.features)()))
        await asyncio.gather(*begun)

    def _duration(self) -> float:
        """On either side of the timeouts for elections, for leadership and for dead nodes."""
        return self._random.uniform(0, self._random.choice([1, 4, 4, 15, 30]))

    async def _last(self, condition: str, subject: str, text: str, seconds: float | None = None) -> None:
        seconds = seconds or self._duration()
        self._timeline.note(subject, f"{text} for {seconds:.1f} s")
        with self._timeline.during(condition):
            await asyncio.sleep(seconds)

    @contextmanager
    def _setting(self, target: object, name: str, value: float) -> Iterator[None]:
        """Changes a field of a host or a link, unless another fault already has."""
        key, usual = (id(target), name), getattr(target, name)
        if key in self._changed:
            yield
            return
        self._changed.add(key)
        setattr(target, name, value)
        yield
        setattr(target, name, usual)
        self._changed.remove(key)

    async def _on_one_or_all(self, fault: Callable[[Node], Coroutine[Any, Any, None]]) -> None:
        """Each node has its own duration, so they come back in any order."""
        nodes = self._cluster.nodes if self._random.random() < 0.3 else [self._cluster.any_node()]
        await asyncio.gather(*(fault(node) for node in nodes if node.is_up))

    async def _crash(self) -> None:
        async def crash(node: Node) -> None:
            self._timeline.count("a crash")
            async with node.down():
                await self._last("an outage", node.name, "is killed")

        await self._on_one_or_all(crash)

    async def _cut_power(self) -> None:
        async def cut_power(node: Node) -> None:
            self._timeline.count("a power cut")
            is_torn = self._random.random() < 0.5
            async with node.down():
                changes = node.disk.cut_power(is_torn)
                # A machine without power does not even close its connections.
                with ExitStack() as cuts:
                    for link in self._cluster.network.links_of(node.number):
                        cuts.enter_context(link.cut())
                    text = f"loses {'some' if is_torn else 'all'} of {changes} unsynced changes, and has no power"
                    await self._last("an outage", node.name, text)

        await self._on_one_or_all(cut_power)

    async def _restart(self) -> None:
        async def restart(node: Node) -> None:
            self._timeline.note(node.name, "receives SIGTERM")
            async with node.down(gracefully=True):
                await self._last("an outage", node.name, "is stopped")

        await self._on_one_or_all(restart)

    async def _pause(self) -> None:
        node = self._cluster.any_node()
        with self._setting(node.host, "is_paused", True):
            await self._last("a pause", node.name, "is paused")

    async def _starve(self) -> None:
        node = self._cluster.any_node()
        with self._setting(node.host, "stall_max", 50 * MILLISECOND):
            await self._last("a starved node", node.name, "is short of CPU")

    async def _slow_disk(self) -> None:
        node = self._cluster.any_node()
        sync_ms = self._random.choice([50, 400, 8000])
        with (
            self._setting(node.host, "sync_max", sync_ms * MILLISECOND),
            self._setting(node.host, "read_max", 20 * MILLISECOND),
        ):
            await self._last("a slow disk", node.name, f"takes up to 20 ms to read and {sync_ms} ms to sync")

    async def _set_clock(self, end: float) -> None:
        """Nobody notices a wrong clock soon, so it lasts through most of the other faults."""
        await asyncio.sleep(self._random.uniform(0, (end - now()) / 3))
        plan = self._cluster.plan
        node = self._cluster.nodes[plan.wrong_clock - 1]
        with self._setting(node.host, "clock_offset", plan.clock_error * SECOND):
            text = f"has its clock off by {plan.clock_error:+} s"
            await self._last("a wrong clock", node.name, text, (end - now()) * self._random.uniform(0.6, 1.2))

    async def _partition(self) -> None:
        one, other = (node.number for node in self._random.sample(self._cluster.nodes, 2))
        others = [node.number for node in self._cluster.nodes if node.number != one]
        sent, received = [(one, peer) for peer in others], [(peer, one) for peer in others]
        pairs = self._random.choice([sent + received, sent, received, [(one, other), (other, one)], [(one, other)]])
        with ExitStack() as cuts:
            for pair in pairs:
                cuts.enter_context(self._cluster.network.links[pair].cut())
            await self._last("a partition", "network", "cuts " + ", ".join(f"{a} -> {b}" for a, b in pairs))

    async def _delay(self) -> None:
        node, seconds = self._cluster.any_node(), self._random.choice([0.005, 0.05, 0.8])
        with ExitStack() as delays:
            for link in self._cluster.network.links_of(node.number):
                delays.enter_context(self._setting(link, "delay_max", seconds))
            await self._last("a slow network", "network", f"delays the bytes of {node.name} by up to {seconds} s")

    async def _reset(self) -> None:
        node = self._cluster.any_node()
        self._timeline.note("network", f"resets the connections of {node.name}")
        self._timeline.count("a reset")
        for link in self._cluster.network.links_of(node.number):
            link.reset()

    async def _fail_disk(self) -> None:
        node = self._cluster.fragile
        node.has_failing_disk = True
        calls, one_in = self._random.choice(["reads", "writes"]), self._random.choice([3, 100])
        with self._setting(node.host, f"failing_{calls}_one_in", one_in):
            await self._last("disk errors", node.name, f"fails one in {one_in} {calls}")

    async def _damage(self) -> None:
        node = self._cluster.fragile
        node.has_failing_disk = True
        self._timeline.note(node.name, f"has a bit flipped in {node.disk.damage()}")
        self._timeline.count("damage")
