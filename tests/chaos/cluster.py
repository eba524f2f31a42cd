"""Nodes as an operator and a client see them: processes, logs, requests and commands."""

import asyncio
import json
import os
import signal
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from contextlib import ExitStack, asynccontextmanager, closing, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from pathlib import Path
from subprocess import DEVNULL, PIPE, Popen
from typing import Any, NamedTuple

from clock import Clock, remove_shared_memory
from disk import Disk
from network import HOST, Network
from plan import Plan
from timeline import Timeline, Violation, now
from users import API_KEY, write_keys_file

# How long anything that must happen may take, in seconds. This allows for faults, and for an overloaded machine.
WAIT_MAX = 180
LINE_BYTES_MAX = 1 << 20

SETTINGS = {
    "api_key": API_KEY,
    "cluster_secret": "shared-by-the-nodes-of-a-test",
    "indexed_metadata": "user",
    "pin_workers": "false",
    "token_estimator": "chars:4",
    "batch_body_max_bytes": "256KiB",
    "segment_bytes": "1MiB",
    "checkpoint_bytes": "1MiB",
    "disk_reserve_bytes": "1MiB",
}

# Events in a node's log that no fault excuses, and those that only damage does.
FORBIDDEN_EVENTS = {"panic", "replicas_differ", "journal_thread_panicked", "peer_service_panicked"}
EVENTS_OF_DAMAGE = {"group_halted", "start_failed", "stopped_by_failure", "journal_damaged", "message_damaged"}
# Events that begin and end a condition of the timeline.
BEGINNINGS = {"wipe_started": "a wipe", "index_rebuild_started": "a rebuild", "journal_damaged": "healing"}
ENDS = {"wipe_finished": "a wipe", "index_rebuild_finished": "a rebuild", "healing_finished": "healing"}
NOTED_EVENTS = {*BEGINNINGS, *ENDS, "clock_wrong", "clock_right", "time_unconfirmed", "damage_repaired"}
NOTED_EVENTS |= {"node_demoted", "node_undemoted"}


@dataclass
class Response:
    # 0 if there was no response. `error` is then "unavailable" or "unknown_outcome", as in a 503.
    status: int
    # JSON, or for a stream a generator of each `ServerEvent`, which ends with the connection.
    body: Any
    headers: dict[str, str] = field(default_factory=dict)

    @property
    def error(self) -> str | None:
        return self.body["error"] if isinstance(self.body, dict) and "error" in self.body else None

    @property
    def is_ok(self) -> bool:
        return 200 <= self.status < 300


class ServerEvent(NamedTuple):
    """A server-sent event. `data` is its JSON."""

    id: str | None
    data: Any


Forward = Callable[[], Awaitable[Response]]
# Receives the method and the path of each request to a node, and a function that forwards the request.
Proxy = Callable[[str, str, Forward], Awaitable[Response]]


class Node:
    def __init__(self, cluster: "Cluster", number: int) -> None:
        self.number = number
        self.name = f"node-{number}"
        self.port = cluster.network.port_of(number)
        self.address = f"{HOST}:{self.port}"
        self.disk = Disk(Path(self.name))
        self.settings = SETTINGS | cluster.plan.settings
        self.settings |= {"node_name": self.name, "listen": self.address, "data_dir": self.disk.data}
        self.settings["keys_file"] = cluster.keys_file
        # Whether its disk was ever damaged, so that it may fail.
        self.is_damaged = False
        self._cluster = cluster
        self._timeline = cluster.timeline
        self._process: Popen[bytes] | None = None
        self._outages = 0
        self._pauses = 0

    @property
    def is_up(self) -> bool:
        return not self._outages

    @property
    def may_have_wrong_clock(self) -> bool:
        return bool(self._cluster.plan.clock_error) and self._cluster.plan.wrong_clock == self.number

    def start(self) -> None:
        if self._outages or self._process:
            return
        self._timeline.note(self.name, "starts")
        self._timeline.count("a start")
        environment = {f"FASTPACA_{name.upper()}": str(value) for name, value in self.settings.items()}
        if self.may_have_wrong_clock:
            environment |= self._cluster.wrong_clock.environment()
        self._process = self._cluster.spawn(["serve"], environment)
        self._cluster.tasks.create_task(self._supervise(self._process))
        if self._pauses:
            self._signal(signal.SIGSTOP)

    def kill(self) -> None:
        if self._process:
            _kill(self._process)
            self._process = None

    @asynccontextmanager
    async def down(self, gracefully: bool = False) -> AsyncIterator[None]:
        """Stops the node. It starts again when the last of several overlapping outages ends."""
        self._outages += 1
        if gracefully:
            # A node that is stopping already would take a second signal as the order to exit at once.
            if self._outages == 1:
                self._timeline.note(self.name, "receives SIGTERM")
                self._signal(signal.SIGTERM)
            await until(f"{self.name} stops", self._has_exited, pause=0.1)
        self.kill()
        with self._timeline.during("an outage"):
            yield
        self._outages -= 1
        self.start()

    @contextmanager
    def paused(self) -> Iterator[None]:
        self._pauses += 1
        self._signal(signal.SIGSTOP)
        yield
        self._pauses -= 1
        if not self._pauses:
            self._signal(signal.SIGCONT)

    def _signal(self, number: int) -> None:
        if self._process:
            self._process.send_signal(number)

    async def _has_exited(self) -> bool:
        return not self._process or self._process.poll() is not None

    async def _supervise(self, process: Popen[bytes]) -> None:
        with open(f"{self.name}.log", "a", buffering=1) as copy:
            async for line in _log_of(process):
                print(f"{now():.3f} {line}", file=copy)
                self._read_log(line)
        for condition in ENDS.values():
            self._timeline.end(condition, self)
        code = process.wait()
        # A stop ends with 1 if it times out.
        if process is not self._process or (self._outages and code in (0, 1, -signal.SIGTERM)):
            return
        if code not in (1, 2) or not self.is_damaged:
            raise Violation(f"{self.name} has exited with {code}")
        self._timeline.note(self.name, f"exits with {code}")
        async with self.down():
            await asyncio.sleep(3)

    def _read_log(self, line: str) -> None:
        entry: dict[str, Any] = json.loads(line) if line.startswith("{") else {"level": "ERROR"}
        event = entry.get("event")
        if event in FORBIDDEN_EVENTS or (event in EVENTS_OF_DAMAGE and not self.is_damaged):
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
            self._cluster.transfer_begins(self)

    async def request(
        self, method: str, path: str, body: object = None, timeout: float = 40, headers: dict[str, str] | None = None
    ) -> Response:
        """The timeout does not apply to the events of a stream."""
        usual = {"host": self.address, "content-type": "application/json", "authorization": f"Bearer {API_KEY}"}
        forward = partial(self._exchange, _encode(method, path, usual | (headers or {}), body), timeout)
        proxy = self._cluster.proxy
        return await (proxy(method, path, forward) if proxy else forward())

    async def _exchange(self, request: bytes, timeout: float) -> Response:
        try:
            reader, writer = await asyncio.open_connection(HOST, self.port, limit=LINE_BYTES_MAX)
        except OSError:
            return Response(0, {"error": "unavailable"})
        with ExitStack() as connection, suppress(OSError, EOFError):
            connection.callback(writer.close)
            writer.write(request)
            async with asyncio.timeout(timeout):
                status, headers = _parse_head(await reader.readuntil(b"\r\n\r\n"))
                if headers.get("content-type", "").startswith("text/event-stream"):
                    return Response(status, _events_of(reader, connection.pop_all()), headers)
                content = await reader.read()
            if status == 304 or len(content) >= int(headers.get("content-length", 0)):
                return Response(status, json.loads(content) if content else None, headers)
        return Response(0, {"error": "unknown_outcome"})

    async def is_ready(self) -> bool:
        return (await self.request("GET", "/health/ready")).is_ok


class Cluster:
    def __init__(self, binary: Path, plan: Plan, timeline: Timeline, tasks: asyncio.TaskGroup) -> None:
        self.plan = plan
        self.timeline = timeline
        # If one of these fails, the seed ends.
        self.tasks = tasks
        numbers = range(1, plan.nodes + 1)
        self.network = Network(numbers, plan.random_for("network"), tasks)
        self.wrong_clock = Clock(Path("clock"))
        self.keys_file = write_keys_file()
        self.nodes = [Node(self, number) for number in numbers]
        if plan.nodes > 1:
            relays = {node: f"{HOST}:{self.network.relay_port_of(node.number)}" for node in self.nodes}
            for node, relay in relays.items():
                node.settings |= {"advertise_addr": relay, "cluster_seed": ",".join(relays.values())}
                if zone := plan.zone_of(node.number):
                    node.settings["zone"] = zone
        self.acknowledged_writes = 0
        self.proxy: Proxy | None = None
        # Tells clients, operators and faults to begin nothing new.
        self.workload_ended = asyncio.Event()
        self.fragile = self.nodes[plan.fragile_disk - 1]
        # The nodes that have received a snapshot since the replicas were last compared.
        self.filled: list[Node] = []
        self._binary = binary
        self._random = plan.random_for("nodes")
        self._processes: list[Popen[bytes]] = []
        self._outputs = count(1)

    def close(self) -> None:
        self.network.close()
        for process in self._processes:
            _kill(process)

    def spawn(self, arguments: list[str], environment: dict[str, str], output: Path | str = os.devnull) -> Popen[bytes]:
        with open(output, "wb") as file:
            process = Popen([self._binary, *arguments], env=environment, stdin=DEVNULL, stdout=file, stderr=PIPE)
        self._processes.append(process)
        return process

    async def concurrently(self, *work: Coroutine[None, None, None]) -> None:
        await asyncio.gather(*map(self.tasks.create_task, work))

    def excuses(self, response: Response) -> bool:
        """Whether a response is an internal error that a damaged disk may have caused."""
        return response.status == 500 and self.fragile.is_damaged

    async def goes_on_after(self, seconds: float) -> bool:
        """Waits this long, or until the workload ends. Returns whether the workload still runs."""
        with suppress(TimeoutError):
            await asyncio.wait_for(self.workload_ended.wait(), seconds)
        return not self.workload_ended.is_set()

    def any_node(self) -> Node:
        return self._random.choice(self.nodes)

    def transfer_begins(self, receiver: Node) -> None:
        self.timeline.count("a transfer")
        if receiver not in self.filled:
            self.filled.append(receiver)
            self.timeline.note(receiver.name, "receives snapshots")

    async def command(self, node: Node | None, *arguments: str) -> tuple[int, Path]:
        """Runs `fastpaca` against a node. Returns its exit code, and the file with its output."""
        output = Path(f"output-{next(self._outputs)}")
        shown = " ".join(["fastpaca", *arguments, *([f"(at {node.name})"] if node else []), f"> {output}"])
        self.timeline.note("operator", shown)
        environment = {"FASTPACA_URL": node.address, "FASTPACA_API_KEY": API_KEY} if node else {}
        process = self.spawn(list(arguments), environment, output)
        errors = [line async for line in _log_of(process)]
        code = process.wait()
        self.timeline.note("operator", " ".join([f"{output}: exit code {code}", *(errors[-2:] if code else [])]))
        if code not in (0, 1, 3):
            raise Violation(f"`{shown}` has exited with {code}: {errors}")
        return code, output


async def until(what: str, is_so: Callable[[], Awaitable[bool]], pause: float = 0.5, chat: str | None = None) -> None:
    """Waits for something that must happen."""
    deadline = now() + WAIT_MAX
    while not await is_so():
        if now() > deadline:
            raise Violation(f"waited {WAIT_MAX} s in vain until {what}", chat)
        await asyncio.sleep(pause)


def _kill(process: Popen[bytes]) -> None:
    if process.poll() is None:
        process.kill()
        process.wait()
        remove_shared_memory(process.pid)


async def _log_of(process: Popen[bytes]) -> AsyncIterator[str]:
    """The lines of a process's standard error, until it ends."""
    reader = asyncio.StreamReader(limit=LINE_BYTES_MAX)
    protocol = asyncio.StreamReaderProtocol(reader)
    pipe, _ = await asyncio.get_running_loop().connect_read_pipe(lambda: protocol, process.stderr)
    with closing(pipe):
        async for line in reader:
            yield line.decode(errors="replace").rstrip()


def _encode(method: str, path: str, headers: dict[str, str], body: object) -> bytes:
    content = b"" if body is None else json.dumps(body).encode()
    lines = [f"{name}: {value}" for name, value in {**headers, "content-length": len(content)}.items()]
    # HTTP/1.0 has no chunks, and the response ends with the connection.
    return "\r\n".join([f"{method} {path} HTTP/1.0", *lines, "", ""]).encode() + content


def _parse_head(head: bytes) -> tuple[int, dict[str, str]]:
    status, *lines = head.decode().strip().split("\r\n")
    return int(status.split()[1]), {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}


async def _events_of(reader: asyncio.StreamReader, connection: ExitStack) -> AsyncGenerator[ServerEvent, None]:
    """Like a browser, this drops an event that the end of the connection has cut short."""
    with connection, suppress(OSError, EOFError):
        while True:
            lines = (await reader.readuntil(b"\n\n")).decode().splitlines()
            fields = {name: value for name, _, value in (line.partition(": ") for line in lines)}
            if "data" in fields:
                yield ServerEvent(fields.get("id"), json.loads(fields["data"]))
