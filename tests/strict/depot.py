"""Slow tools. Each connects to a socket of the test, names its crate, and waits until the test lets it finish."""

import asyncio
import select
import socket
from contextlib import closing, suppress

SECONDS_MAX = 60


def wait_blocking(port: int, crate: str) -> None:
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.sendall(crate.encode())
        connection.recv(1)


async def wait(port: int, crate: str) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with closing(writer):
        writer.write(crate.encode())
        await reader.read(1)


class WaitingTool:
    def __init__(self, connection: socket.socket) -> None:
        self.connection = connection
        connection.settimeout(SECONDS_MAX)
        self.crate = connection.recv(100).decode()

    def is_cancelled(self, seconds: float) -> bool:
        """Whether the tool hangs up within that time."""
        self.connection.settimeout(seconds)
        with suppress(TimeoutError):
            return not self.connection.recv(1)
        return False

    def finish(self) -> None:
        self.connection.close()


class Depot:
    def __init__(self) -> None:
        self.socket = socket.create_server(("127.0.0.1", 0))
        self.socket.settimeout(SECONDS_MAX)
        self.port = self.socket.getsockname()[1]
        self.tools: list[WaitingTool] = []

    def has_tool(self) -> bool:
        return bool(select.select([self.socket], [], [], 0)[0])

    def next_tool(self) -> WaitingTool:
        self.tools.append(WaitingTool(self.socket.accept()[0]))
        return self.tools[-1]

    def close(self) -> None:
        self.socket.close()
        for tool in self.tools:
            tool.finish()
