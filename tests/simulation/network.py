"""The network. Each connection between two hosts passes through a relay, which delays, holds or resets it.

As with TCP, bytes are never lost or reordered within a connection: a cut link holds them until it heals, or until one
side gives up. The paths of the sockets are described in `library/sockets.c`.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import product
from random import Random

READ_BYTES = 1 << 16


def port_of(host: int) -> int:
    return 4000 + host


async def connect(host: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    return await asyncio.open_unix_connection(f"net/{port_of(host)}")


class Link:
    """One direction between two hosts."""

    def __init__(self) -> None:
        self.delay_max = 0.0
        self.connections: list[asyncio.StreamWriter] = []
        self.is_open = asyncio.Event()
        self.is_open.set()
        self._cuts = 0

    @contextmanager
    def cut(self) -> Iterator[None]:
        self._cuts += 1
        self.is_open.clear()
        yield
        self._cuts -= 1
        if not self._cuts:
            self.is_open.set()

    def reset(self) -> None:
        """Breaks the connections, and drops the bytes that are on their way."""
        for connection in self.connections:
            connection.transport.abort()


class Network:
    def __init__(self, random: Random, hosts: int) -> None:
        # A node also connects to itself, since its own address is among its seeds.
        self.links = {pair: Link() for pair in product(range(hosts), repeat=2)}
        self._random = random

    async def listen(self) -> None:
        for source, target in self.links:
            await asyncio.start_unix_server(partial(self._relay, source, target), f"net/{source}-{port_of(target)}")

    def links_of(self, host: int) -> list[Link]:
        return [link for pair, link in self.links.items() if host in pair]

    async def _relay(
        self, source: int, target: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        forward, back = self.links[source, target], self.links[target, source]
        await forward.is_open.wait()
        try:
            target_reader, target_writer = await connect(target)
        except OSError:
            writer.close()
            return
        await asyncio.gather(self._carry(forward, reader, target_writer), self._carry(back, target_reader, writer))

    async def _carry(self, link: Link, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        link.connections.append(writer)
        with suppress(OSError):
            while (data := await reader.read(READ_BYTES)) and not writer.is_closing():
                if link.delay_max:
                    await asyncio.sleep(self._random.uniform(0, link.delay_max))
                await link.is_open.wait()
                writer.write(data)
                await writer.drain()
        # The other side learns of the end only over a link that works.
        await link.is_open.wait()
        link.connections.remove(writer)
        writer.close()
