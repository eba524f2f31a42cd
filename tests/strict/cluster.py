"""Three real nodes on loopback, of which one at a time can be killed."""

import socket
import subprocess
import threading
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import httpx2
from fastpaca._server import program

KEY = "the-key-of-the-strict-tests"
START_SECONDS_MAX = 60


class Node:
    def __init__(self, data: Path, port: int, ports: list[int]) -> None:
        self.url = f"http://127.0.0.1:{port}"
        self.env = {
            "FASTPACA_NODE_NAME": f"node-{port}",
            "FASTPACA_LISTEN": f"127.0.0.1:{port}",
            "FASTPACA_DATA_DIR": str(data / str(port)),
            "FASTPACA_API_KEY": KEY,
            "FASTPACA_CLUSTER_SEED": ",".join(f"127.0.0.1:{each}" for each in ports),
            "FASTPACA_CLUSTER_SECRET": "the-secret-of-the-strict-tests",
            "FASTPACA_PIN_WORKERS": "false",
            "FASTPACA_SEGMENT_BYTES": "16MiB",
        }
        self.log = data / f"{port}.log"
        self.start()

    def start(self) -> None:
        command = [program(), "serve", "--stop-on-stdin-close"]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(command, env=self.env, stdin=subprocess.PIPE, stdout=log, stderr=log)

    def wait_until_ready(self) -> None:
        deadline = time.monotonic() + START_SECONDS_MAX
        while self.process.poll() is None and time.monotonic() < deadline:
            with suppress(httpx2.TransportError):
                if httpx2.get(f"{self.url}/health/ready", trust_env=False).is_success:
                    return
            time.sleep(0.2)
        raise AssertionError(self.log.read_text())

    def kill(self) -> None:
        self.process.kill()
        self.process.communicate()


class Cluster:
    def __init__(self, data: Path) -> None:
        with ExitStack() as stack:
            ports = [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(3)]
        self.nodes = [Node(data, port, ports) for port in ports]
        self.urls = [node.url for node in self.nodes]
        self.outage = threading.Lock()

    def __enter__(self) -> "Cluster":
        for node in self.nodes:
            node.wait_until_ready()
        return self

    def __exit__(self, *exception: object) -> None:
        with self.outage:
            for node in self.nodes:
                node.kill()

    def crash(self, number: int, seconds: float) -> bool:
        """Kills a node, and starts it again after that time. Returns `False` if the quorum needs the node now."""
        if not self.outage.acquire(blocking=False):
            return False
        try:
            node = self.nodes[number]
            node.kill()
            time.sleep(seconds)
            node.start()
            node.wait_until_ready()
        finally:
            self.outage.release()
        return True
