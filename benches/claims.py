"""What it costs workers to find and claim due chats on three nodes, and how long a chat waits for its claim.

    python3 benches/claims.py target/release/fastpaca [--due 10000] [--idle 100000] [--workers 20] [--probes 100]

Each worker waits on `queue=due&order=oldest`, tries a few random rows, and answers at once. First they drain a backlog.
Then single chats become due beside many idle ones. CPU is that of the three servers, and includes the listings and
the end of each reply. It needs Linux.
"""

import argparse
import asyncio
import json
import random
import socket
import statistics
import subprocess
import tempfile
import time
import uuid
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from backups import CONNECTIONS, ENVIRONMENT, Node

NODES = 3
LISTING = "?queue=due&order=oldest&limit=100&wait=30"
TRIES_PER_LISTING = 3


@contextmanager
def cluster(program: str, work: Path) -> Iterator[list[Node]]:
    with ExitStack() as sockets:
        free = [sockets.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(NODES)]
        addresses = [f"127.0.0.1:{one.getsockname()[1]}" for one in free]
    shared = {**ENVIRONMENT, "FASTPACA_CLUSTER_SEED": ",".join(addresses), "FASTPACA_CLUSTER_SECRET": uuid.uuid4().hex}
    with ExitStack() as running:
        started = []
        for number, address in enumerate(addresses):
            own = {"LISTEN": address, "NODE_NAME": f"node-{number}", "DATA_DIR": str(work / str(number))}
            env = shared | {f"FASTPACA_{name}": value for name, value in own.items()}
            process = running.enter_context(subprocess.Popen([program], env=env, stderr=subprocess.DEVNULL))
            running.callback(process.kill)
            started.append((Node(program, int(address.partition(":")[2]), process.pid), process, env))
        for _, process, env in started:
            while subprocess.run([program, "health"], env=env, capture_output=True, check=False).returncode:
                if process.poll() is not None:
                    raise RuntimeError(f"a server ended with {process.returncode}")
                time.sleep(0.2)
        yield [node for node, _, _ in started]


@dataclass
class Connection:
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def ask(self, method: str, path: str, body: object = None, etag: str = "") -> tuple[int, str, Any]:
        """Returns the status, the ETag and the body. `path` follows that of the collection."""
        # Leaders move while a new cluster balances itself.
        while (response := await self.ask_once(method, path, body, etag))[0] == 503:
            await asyncio.sleep(0.1)
        return response

    async def ask_once(self, method: str, path: str, body: object, etag: str) -> tuple[int, str, Any]:
        content = "" if body is None else json.dumps(body)
        headers = f"host: localhost\r\ncontent-type: application/json\r\ncontent-length: {len(content)}\r\n"
        headers += f"if-none-match: {etag}\r\n" if etag else ""
        self.writer.write(f"{method} /v1/conversations{path} HTTP/1.1\r\n{headers}\r\n{content}".encode())
        status, *lines = (await self.reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
        received = dict(line.split(": ", 1) for line in lines)
        data = await self.reader.readexactly(int(received.get("content-length", 0)))
        return int(status.split()[1]), received.get("etag", ""), json.loads(data) if data else None


@dataclass
class Workers:
    nodes: list[Node]
    count: int
    requests: Counter[str] = field(default_factory=Counter)
    claimed_at: dict[str, float] = field(default_factory=dict)

    async def work(self, node: Node) -> None:
        connection = Connection(*await asyncio.open_connection("127.0.0.1", node.port))
        etag = ""
        try:
            while True:
                status, etag, page = await connection.ask("GET", LISTING, etag=etag)
                self.requests["listings"] += 1
                rows = page["conversations"] if status == 200 else []
                for row in random.sample(rows, min(len(rows), TRIES_PER_LISTING)):
                    await self.claim(connection, row)
        finally:
            connection.writer.close()

    async def claim(self, connection: Connection, row: dict[str, Any]) -> None:
        reply = f"/{row['id']}/replies/{uuid.uuid4().hex}"
        begin = {"format": "text", "attempts": 3, "if_transcript": row["version"]}
        status, _, begun = await connection.ask("PUT", reply, begin)
        self.requests["begins"] += 1
        if status != 201:
            return
        if row["id"] in self.claimed_at:
            raise RuntimeError(f"{row['id']} was claimed twice")
        self.claimed_at[row["id"]] = time.perf_counter()
        answer = {"events": [{"role": "assistant", "content": "Done."}]}
        await connection.ask("POST", f"{reply}/end?writer={begun['writer']}", answer)

    async def until_claimed(self, chats: int) -> str:
        """Works until this many chats are claimed. Returns the cost of each claim."""
        cpu_before = sum(node.cpu_seconds() for node in self.nodes)
        tasks = [asyncio.create_task(self.work(self.nodes[number % NODES])) for number in range(self.count)]
        while len(self.claimed_at) < chats:
            ended, _ = await asyncio.wait(tasks, timeout=0.05)
            for task in ended:
                task.result()
        for task in tasks:
            task.cancel()
        cpu_ms = 1000 * (sum(node.cpu_seconds() for node in self.nodes) - cpu_before) / chats
        begins, listings = (self.requests[name] / chats for name in ("begins", "listings"))
        return f"{begins:.2f} begins, {listings:.2f} listings and {cpu_ms:.2f} ms of CPU for each claim"


async def append(node: Node, chats: Iterator[str], *, due: bool) -> None:
    connection = Connection(*await asyncio.open_connection("127.0.0.1", node.port))
    body = {"create": {}, "due": due, "idempotency_key": "m1", "event": {"role": "user", "content": "Refund A-19."}}
    for chat in chats:
        status, _, response = await connection.ask("POST", f"/{chat}/events", body)
        if status >= 300:
            raise RuntimeError(response)
    connection.writer.close()


async def create(node: Node, name: str, count: int, *, due: bool) -> None:
    chats = (f"{name}-{number}" for number in range(count))
    await asyncio.gather(*(append(node, chats, due=due) for _ in range(CONNECTIONS)))


async def drain(nodes: list[Node], workers: int, chats: int) -> None:
    await create(nodes[0], "backlog", chats, due=True)
    begun = time.perf_counter()
    cost = await Workers(nodes, workers).until_claimed(chats)
    print(f"{workers} workers drain {chats} due chats in {time.perf_counter() - begun:.1f} s: {cost}")


async def trickle(nodes: list[Node], workers: int, idle: int, probes: int) -> None:
    await create(nodes[0], "idle", idle, due=False)
    team = Workers(nodes, workers)
    working = asyncio.create_task(team.until_claimed(probes))
    sent_at = {}
    for number in range(probes):
        await asyncio.sleep(random.uniform(0.2, 0.8))
        sent_at[f"probe-{number}"] = time.perf_counter()
        await append(random.choice(nodes), iter([f"probe-{number}"]), due=True)
    cost = await working
    waits = [1000 * (team.claimed_at[chat] - sent) for chat, sent in sent_at.items()]
    waited = f"{statistics.median(waits):.0f} ms in the median and {max(waits):.0f} ms at most"
    print(f"beside {idle} idle chats, a due chat is claimed after {waited}: {cost}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--due", type=int, default=10_000)
    parser.add_argument("--idle", type=int, default=100_000)
    parser.add_argument("--workers", type=int, default=20)
    parser.add_argument("--probes", type=int, default=100)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as work, cluster(arguments.program, Path(work)) as nodes:
        asyncio.run(drain(nodes, arguments.workers, arguments.due))
        asyncio.run(trickle(nodes, arguments.workers, arguments.idle, arguments.probes))


if __name__ == "__main__":
    main()
