"""Nodes as an operator and a client see them: processes, logs, requests and commands."""

import asyncio
import hashlib
import json
import signal
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

import network
import world
from disk import Disk
from plan import Plan
from timeline import Timeline, Violation
from world import MILLISECOND, Process, in_background, now

# The host of the driver and of all commands. Nodes are numbered from 1.
OPERATOR = 0
# How long anything may take once the faults have ended, in seconds.
RECOVERY_MAX = 180

SETTINGS = {
    "cluster_secret": "simulation",
    "pin_workers": "false",
    "token_estimator": "chars:4",
    "batch_body_max_bytes": "256KiB",
    "segment_bytes": "1MiB",
    "checkpoint_bytes": "1MiB",
    "disk_reserve_bytes": "1MiB",
}
STALL_MAX = MILLISECOND // 10
SYNC_MAX = 3 * MILLISECOND

# Events in a node's log that no fault excuses, and those that only a failing disk does.
FORBIDDEN_EVENTS = {"panic", "replicas_differ", "journal_thread_panicked", "peer_service_panicked"}
EVENTS_OF_FAILING_DISKS = {"group_halted", "start_failed", "stopped_by_failure", "journal_damaged", "message_damaged"}
# Events that begin and end a condition of the timeline.
BEGINNINGS = {"wipe_started": "a wipe", "index_rebuild_started": "a rebuild", "journal_damaged": "healing"}
ENDS = {"wipe_finished": "a wipe", "index_rebuild_finished": "a rebuild", "healing_finished": "healing"}
NOTED_EVENTS = {*BEGINNINGS, *ENDS, "clock_wrong", "clock_right", "time_unconfirmed", "damage_repaired"}


@dataclass
class Response:
    # 0 if there was no response. `error` is then "unavailable" or "unknown_outcome", as in a 503.
    status: int
    body: Any
    headers: dict[str, str] = field(default_factory=dict)

    @property
    def error(self) -> str | None:
        return self.body["error"] if isinstance(self.body, dict) and "error" in self.body else None

    @property
    def is_ok(self) -> bool:
        return 200 <= self.status < 300


class Node:
    def __init__(self, cluster: "Cluster", number: int, settings: dict[str, object]) -> None:
        self.number = number
        self.name = f"node-{number}"
        self.address = f"127.0.0.1:{network.port_of(number)}"
        self.disk = Disk(Path(self.name), cluster.random)
        self.host = world.host(number)
        self.host.stall_max, self.host.sync_max = STALL_MAX, SYNC_MAX
        self.settings = {**settings, "node_name": self.name, "listen": self.address, "data_dir": self.disk.data}
        # Whether its disk has had errors or damage, so that it may fail.
        self.has_failing_disk = False
        self._cluster = cluster
        self._timeline = cluster.timeline
        self._process: Process | None = None
        self._outages = 0

    @property
    def is_up(self) -> bool:
        return not self._outages

    def start(self) -> None:
        if self._outages or self._process:
            return
        self._timeline.note(self.name, "starts")
        self._timeline.count("a start")
        environment = {f"FASTPACA_{name.upper()}": str(value) for name, value in self.settings.items()}
        self._process = Process(self.number, ["serve"], {**environment, "SIMULATION_DISK": str(self.disk.root)})
        in_background(self._supervise(self._process))

    @asynccontextmanager
    async def down(self, gracefully: bool = False) -> AsyncIterator[None]:
        """Stops the node. It starts again when the last of several overlapping outages ends."""
        self._outages += 1
        if (process := self._process) and gracefully:
            process.signal(signal.SIGTERM)
            await until(f"{self.name} stops", lambda: _is_dead(process), pause=0.1)
        self._kill()
        with self._timeline.during("an outage"):
            yield
        self._outages -= 1
        self.start()

    def _kill(self) -> None:
        if self._process:
            self._process.kill()
            self._process = None
        for condition in ENDS.values():
            self._timeline.end(condition, self)

    async def _supervise(self, process: Process) -> None:
        with open(f"{self.name}.log", "a", buffering=1) as copy:
            async for line in process.log():
                print(f"{now():.3f} {line}", file=copy)
                self._read_log(line)
        code = process.exit_code()
        # A stop ends with 1 if it times out.
        if process is not self._process or (self._outages and code in (0, 1, -signal.SIGTERM)):
            return
        if code not in (1, 2) or not self.has_failing_disk:
            raise Violation(f"{self.name} has exited with {code}")
        self._timeline.note(self.name, f"exits with {code}")
        async with self.down():
            await asyncio.sleep(3)

    def _read_log(self, line: str) -> None:
        entry: dict[str, Any] = json.loads(line) if line.startswith("{") else {"level": "ERROR"}
        event = entry.get("event")
        if event in FORBIDDEN_EVENTS or (event in EVENTS_OF_FAILING_DISKS and not self.has_failing_disk):
            raise Violation(f"{self.name} logs {line}", entry.get("conversation_id"))
        if event in NOTED_EVENTS:
            self._timeline.note(self.name, f"logs {event}")
        elif entry["level"] == "ERROR" and event != "request_failed":
            self._timeline.note(self.name, f"logs {line}")
        if event in BEGINNINGS:
            self._timeline.begin(BEGINNINGS[event], self)
        elif event in ENDS:
            self._timeline.end(ENDS[event], self)
        elif event == "snapshot_begins":
            self._cluster.transfer_begins(self, entry["group"])
        elif event == "snapshot_sent":
            self._timeline.end("a transfer", entry["group"])

    async def request(self, method: str, path: str, body: object = None, timeout: float = 40) -> Response:
        content = b"" if body is None else json.dumps(body).encode()
        # HTTP/1.0 has no chunks, and the response ends with the connection.
        head = f"{method} {path} HTTP/1.0\r\nhost: {self.address}\r\ncontent-type: application/json\r\n"
        try:
            reader, writer = await network.connect(self.number)
        except OSError:
            return Response(0, {"error": "unavailable"})
        try:
            writer.write(f"{head}content-length: {len(content)}\r\n\r\n".encode() + content)
            async with asyncio.timeout(timeout):
                received = await reader.read()
        except OSError:
            received = b""
        writer.close()
        self._cluster.responses.update(received)
        return _parse(received)

    async def is_ready(self) -> bool:
        return (await self.request("GET", "/health/ready", timeout=5)).is_ok


class Cluster:
    def __init__(self, plan: Plan, random: Random, timeline: Timeline) -> None:
        self.plan = plan
        self.random = random
        self.timeline = timeline
        # A hash of all responses.
        self.responses = hashlib.blake2b(digest_size=8)
        # One more host than nodes is for the restore.
        self.network = network.Network(random, hosts=plan.nodes + 2)
        numbers = range(1, plan.nodes + 1)
        settings = SETTINGS | plan.settings
        if plan.nodes > 1:
            settings["cluster_seed"] = ",".join(f"127.0.0.1:{network.port_of(number)}" for number in numbers)
        self.nodes = [Node(self, number, settings) for number in numbers]
        self.fragile = self.nodes[plan.fragile_disk - 1]
        # The nodes that have received a snapshot since the replicas were last compared.
        self.filled: list[Node] = []
        self._outputs = count(1)

    def any_node(self) -> Node:
        return self.random.choice(self.nodes)

    def transfer_begins(self, receiver: Node, group: int) -> None:
        self.timeline.begin("a transfer", group)
        if receiver not in self.filled:
            self.filled.append(receiver)
            self.timeline.note(receiver.name, "receives snapshots")

    async def command(self, node: Node | None, *arguments: str) -> tuple[int, Path]:
        """Runs `fastpaca` against a node. Returns its exit code, and the file with its output."""
        output = Path(f"output-{next(self._outputs)}")
        shown = " ".join(["fastpaca", *arguments, *([f"(at {node.name})"] if node else []), f"> {output}"])
        self.timeline.note("operator", shown)
        process = Process(OPERATOR, list(arguments), {"FASTPACA_URL": node.address} if node else {}, str(output))
        errors = [line async for line in process.log()]
        code = process.exit_code()
        self.timeline.note("operator", " ".join([f"{output}: exit code {code}", *(errors[-2:] if code else [])]))
        if code not in (0, 1, 3):
            raise Violation(f"`{shown}` has exited with {code}: {errors}")
        return code, output


async def until(what: str, is_so: Callable[[], Awaitable[bool]], pause: float = 0.5, chat: str | None = None) -> None:
    """Waits for something that must happen. The limit allows for the faults that are still going on."""
    deadline = now() + RECOVERY_MAX
    while not await is_so():
        if now() > deadline:
            raise Violation(f"waited {RECOVERY_MAX} s in vain until {what}", chat)
        await asyncio.sleep(pause)


async def _is_dead(process: Process) -> bool:
    return not process.is_alive


def _parse(received: bytes) -> Response:
    head, blank_line, content = received.partition(b"\r\n\r\n")
    status, *lines = head.decode().split("\r\n")
    headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
    if not blank_line or len(content) < int(headers.get("content-length", 0)):
        return Response(0, {"error": "unknown_outcome"})
    return Response(int(status.split()[1]), json.loads(content) if content else None, headers)
