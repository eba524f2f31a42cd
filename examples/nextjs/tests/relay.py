"""Stands between the application and Fastpaca, so that a test can cause an outage."""

import contextlib
import socket
import socketserver
import threading
from collections.abc import Iterator
from urllib.parse import urlsplit


class Relay(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, url: str) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.url = f"http://127.0.0.1:{self.server_address[1]}"
        self.upstream = ("127.0.0.1", urlsplit(url).port)
        self.connections: set[socket.socket] = set()
        self.is_down = False
        threading.Thread(target=self.serve_forever, daemon=True).start()

    @contextlib.contextmanager
    def outage(self) -> Iterator[None]:
        self.is_down = True
        for connection in self.connections.copy():
            end(connection)
        try:
            yield
        finally:
            self.is_down = False

    def finish_request(self, request: socket.socket, client_address: object) -> None:
        self.connections.add(request)
        if not self.is_down:
            with socket.create_connection(self.upstream) as server:
                threading.Thread(target=copy, args=(server, request), daemon=True).start()
                copy(request, server)
        self.connections.discard(request)


def copy(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(65_536):
            target.sendall(data)
    end(target)


def end(connection: socket.socket) -> None:
    with contextlib.suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
