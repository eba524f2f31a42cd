"""The network between nodes. Each node advertises the address of a relay, which delays, holds or resets connections.

As with TCP, bytes are never lost or reordered within a connection: a cut link holds them until it heals, or until one
side gives up. Clients and commands reach the nodes directly.
"""

import asyncio
import re
import socket
from asyncio import StreamReader, StreamWriter
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from itertools import cycle, product
from random import Random

HOST = "127.0.0.1"
# As in `tests/support/ports.rs`, a process owns a block of ports while it listens on the first one.
PORT_BLOCKS = range(20_000, 32_000, 1_000)
READ_BYTES = 1 << 16


class Link:
    """One direction between two nodes."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._connections: list[StreamWriter] = []
        self._delays: list[float] = []
        self._cuts = 0
        self._is_open = asyncio.Event()
        self._is_open.set()

    @contextmanager
    def cut(self) -> Iterator[None]:
        self._cuts += 1
        self._is_open.clear()
        yield
        self._cuts -= 1
        if not self._cuts:
            self._is_open.set()

    @contextmanager
    def delayed(self, seconds_max: float) -> Iterator[None]:
        self._delays.append(seconds_max)
        yield
        self._delays.remove(seconds_max)

    def reset(self) -> None:
        """Breaks the connections, and drops the bytes that are on their way."""
        for connection in self._connections:
            if not connection.is_closing():
                connection.transport.abort()

    async def carry(self, reader: StreamReader, writer: StreamWriter, already_read: bytes = b"") -> None:
        self._connections.append(writer)
        with suppress(OSError):
            data = already_read or await reader.read(READ_BYTES)
            while data:
                if self._delays:
                    await asyncio.sleep(self._random.uniform(0, max(self._delays)))
                await self._is_open.wait()
                writer.write(data)
                await writer.drain()
                data = await reader.read(READ_BYTES)
        # The other side learns of the end only over a link that works.
        await self._is_open.wait()
        self._connections.remove(writer)
        writer.close()


class Network:
    def __init__(self, nodes: range, random: Random, tasks: asyncio.TaskGroup) -> None:
        # A node also connects to itself, since its own address is among its seeds.
        self.links = {pair: Link(random) for pair in product(nodes, nodes)}
        self._nodes = nodes
        self._tasks = tasks
        self._relays: list[asyncio.Server] = []
        self._reservation = _reserve_ports()
        self._first_port: int = self._reservation.getsockname()[1]

    def port_of(self, node: int) -> int:
        return self._first_port + 2 * node

    def relay_port_of(self, node: int) -> int:
        return self.port_of(node) + 1

    def links_of(self, node: int) -> list[Link]:
        return [link for pair, link in self.links.items() if node in pair]

    @contextmanager
    def delayed(self, node: int, seconds_max: float) -> Iterator[None]:
        with ExitStack() as delays:
            for link in self.links_of(node):
                delays.enter_context(link.delayed(seconds_max))
            yield

    async def listen(self) -> None:
        def accept(target: int, reader: StreamReader, writer: StreamWriter) -> None:
            self._tasks.create_task(self._relay(target, reader, writer))

        for node in self._nodes:
            self._relays.append(await asyncio.start_server(partial(accept, node), HOST, self.relay_port_of(node)))

    def close(self) -> None:
        for relay in self._relays:
            relay.close()
        self._reservation.close()

    async def _relay(self, target: int, from_source: StreamReader, to_source: StreamWriter) -> None:
        with closing(to_source), suppress(OSError, EOFError):
            from_target, to_target = await asyncio.open_connection(HOST, self.port_of(target))
            with closing(to_target):
                # The upgrade to a WebSocket always passes, because only the first message says who has connected.
                to_target.write(await from_source.readuntil(b"\r\n\r\n"))
                to_source.write(await from_target.readuntil(b"\r\n\r\n"))
                source, hello = await _read_hello(from_source)
                await asyncio.gather(
                    self.links[source, target].carry(from_source, to_target, hello),
                    self.links[target, source].carry(from_target, to_source),
                )


async def _read_hello(reader: StreamReader) -> tuple[int, bytes]:
    """Reads a masked WebSocket frame of under 64 KiB. Returns the number of the node that it names, and the frame."""
    head = await reader.readexactly(2)
    length = head[1] & 0x7F
    if length == 126:
        head += await reader.readexactly(2)
        length = int.from_bytes(head[2:])
    mask = await reader.readexactly(4)
    masked = await reader.readexactly(length)
    [number] = re.findall(rb"node-(\d)", bytes(byte ^ key for byte, key in zip(masked, cycle(mask))))
    return int(number), head + mask + masked


def _reserve_ports() -> socket.socket:
    for port in PORT_BLOCKS:
        with suppress(OSError):
            return socket.create_server((HOST, port))
    raise OSError("no block of ports is free")
