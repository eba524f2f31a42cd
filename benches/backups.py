"""The cost of continuous backups: the CPU of a round, its effect on appends, and the memory of runner and restore.

    python3 benches/backups.py target/release/fastpaca [--chats 100000] [--erasures 100000]

One node holds chats of two messages, and 1% of them change before each round. The destination is a directory. CPU is
that of the server and the command together. It needs Linux, and faketime for a day's chain of 25 files.
"""

import argparse
import asyncio
import json
import os
import random
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

CONNECTIONS = 128
APPENDS_PER_SECOND = 200
HOUR = 3600
# The server is measured with its defaults, and rejects variables that are not settings.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("FASTPACA_")}


@dataclass
class Cost:
    server_seconds: float
    command_seconds: float
    peak_mib: float
    output: str

    @property
    def seconds(self) -> float:
        return self.server_seconds + self.command_seconds

    def __str__(self) -> str:
        cpu = f"{self.server_seconds:.2f} + {self.command_seconds:.2f} s of CPU"
        return f"{cpu}, {self.peak_mib:.0f} MiB: {self.output.splitlines()[-1]}"


@dataclass
class Node:
    program: str
    port: int
    pid: int

    def cpu_seconds(self) -> float:
        # What `clock_getcpuclockid` returns on Linux.
        return time.clock_gettime((~self.pid << 3) | 2)

    def run(self, *words: str, seconds_ahead: int = 0) -> Cost:
        """Runs a command against this node."""
        clock = ["faketime", "--exclude-monotonic", "-f", f"+{seconds_ahead}s"] if seconds_ahead else []
        command = [*clock, self.program, *words, "--url", f"http://127.0.0.1:{self.port}"]
        before = self.cpu_seconds()
        with tempfile.TemporaryFile("w+") as log:
            process = subprocess.Popen(command, env=ENVIRONMENT, stdout=log, stderr=log)
            _, status, usage = os.wait4(process.pid, 0)
            log.seek(0)
            output = log.read()
        if status != 0:
            raise RuntimeError(output)
        return Cost(self.cpu_seconds() - before, usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024, output)

    async def send(self, requests: Iterator[bytes], pause: float = 0) -> list[float]:
        """Sends requests over one connection. With a pause between them, returns the latency of each."""
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        latencies = []
        for one in requests:
            begun = time.perf_counter()
            writer.write(one)
            head = await reader.readuntil(b"\r\n\r\n")
            body = await reader.readexactly(int(head.partition(b"content-length:")[2].split()[0]))
            if not head.startswith(b"HTTP/1.1 2"):
                raise RuntimeError(body)
            if pause:
                latencies.append(time.perf_counter() - begun)
                await asyncio.sleep(pause)
        writer.close()
        return latencies

    async def send_all(self, requests: Iterable[bytes]) -> None:
        shared = iter(requests)
        await asyncio.gather(*(self.send(shared) for _ in range(CONNECTIONS)))

    async def append_during(self, work: asyncio.Future[object]) -> list[float]:
        """Returns the latencies of one client's appends until the work is done."""
        requests = (append("probe") for _ in iter(work.done, True))
        latencies = await self.send(requests, pause=1 / APPENDS_PER_SECOND)
        await work
        return latencies


@contextmanager
def serving(program: str, data: Path) -> Iterator[Node]:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    env = {**ENVIRONMENT, "FASTPACA_DATA_DIR": str(data), "FASTPACA_LISTEN": f"127.0.0.1:{port}"}
    with subprocess.Popen([program], env=env, stderr=subprocess.DEVNULL) as process:
        try:
            while subprocess.run([program, "health"], env=env, capture_output=True, check=False).returncode:
                if process.poll() is not None:
                    raise RuntimeError(f"the server ended with {process.returncode}")
                time.sleep(0.2)
            yield Node(program, port, process.pid)
        finally:
            process.kill()


def request(method: str, path: str, body: str = "") -> bytes:
    headers = f"host: localhost\r\ncontent-type: application/json\r\ncontent-length: {len(body)}\r\n"
    return f"{method} /v1/conversations/{path} HTTP/1.1\r\n{headers}\r\n{body}".encode()


def append(chat: str) -> bytes:
    events = [{"role": role, "content": random.randbytes(48).hex(" ", 3)} for role in ("user", "assistant")]
    return request("POST", f"{chat}/events", json.dumps({"create": {}, "events": events}))


def percentiles(latencies: list[float]) -> str:
    ordered = sorted(latencies)
    p50, p99 = (1000 * ordered[int(share * len(ordered))] for share in (0.5, 0.99))
    return f"p50 {p50:.1f} ms, p99 {p99:.1f} ms, of {len(ordered)}"


async def back_up(node: Node, destination: str, chats: int, erasures: int) -> None:
    async def change() -> None:
        await node.send_all(append(f"chat-{number}") for number in random.sample(range(chats), chats // 100))

    def round_at(hour: int) -> Cost:
        return node.run("backups", "run", destination, "--once", seconds_ahead=hour * HOUR)

    await node.send_all(append(f"chat-{number}") for number in range(chats))
    # The server finishes the work that the load has left, which would otherwise count for the backup.
    await asyncio.sleep(30)
    full = round_at(0)
    print("full backup:", full)
    await change()
    changed = sorted((round_at(0) for _ in range(3)), key=lambda cost: cost.seconds)[1]
    print(f"1% changed, {changed.seconds / full.seconds:.3f} times the CPU:", changed)

    idle, busy = [], []
    for _ in range(5):
        idle += await node.append_during(asyncio.ensure_future(asyncio.sleep(2)))
        busy += await node.append_during(asyncio.ensure_future(asyncio.to_thread(round_at, 0)))
    print("appends between rounds:", percentiles(idle))
    print("appends during a round:", percentiles(busy))

    await node.send_all(request("PUT", f"erased-{number}", "{}") for number in range(erasures))
    await node.send_all(request("DELETE", f"erased-{number}?erase=true") for number in range(erasures))
    rounds = []
    for hour in [*range(1, 24), 23]:
        await change()
        rounds.append(round_at(hour))
    print(f"with {erasures} erasures, the last round:", rounds[-1])
    print("the round with the most memory:", max(rounds, key=lambda cost: cost.peak_mib))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--chats", type=int, default=100_000)
    parser.add_argument("--erasures", type=int, default=100_000)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as data, tempfile.TemporaryDirectory() as destination:
        with serving(arguments.program, Path(data, "old")) as node:
            asyncio.run(back_up(node, destination, arguments.chats, arguments.erasures))
        with serving(arguments.program, Path(data, "new")) as node:
            newest = json.loads(node.run("backups", "list", destination, "--json").output.splitlines()[-1])
            print(f"restore of {len(newest['chain'])} files:", node.run("restore", "--from", destination))


if __name__ == "__main__":
    main()
