"""Runs the real server as a child process.

The server stops when its standard input closes, so it cannot outlive the Python process.
"""

from __future__ import annotations

import atexit
import importlib.metadata
import json
import logging
import os
import secrets
import shutil
import subprocess
import tempfile
import threading
import time
import weakref
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, cast

import httpx2

from ._runtime import LazyCertificates

KEY_NAME = "embedded"
START_SECONDS_MAX = 120
STOP_SECONDS_MAX = 30
# How long to wait for a data folder that is in use. After the application has reloaded its code, the previous embedded
# server may still be stopping.
IN_USE_SECONDS_MAX = 10
# The embedded server's default settings. Small log segments keep an almost empty data folder small. Worker threads are
# not pinned to CPU cores, because the application runs on the same cores.
DEFAULTS = {"listen": "127.0.0.1:0", "pin_workers": False, "segment_bytes": "16MiB"}

log = logging.getLogger("fastpaca.server")
running: dict[Path, Server] = {}
lock = threading.RLock()


def open(path: str | os.PathLike[str] | None, settings: Mapping[str, object]) -> Server:
    data = None if path is None else Path(path).expanduser().resolve()
    with lock:
        server = running.get(data) if data else None
        # Restart the server if the settings have changed and its newest client has been closed. Ignore older clients: a
        # notebook keeps the clients from a cell's earlier runs alive, and the user can no longer close them.
        is_replaced = server is not None and server.newest is None and server.settings != settings
        if server is not None and (is_replaced or server.process.poll() is not None):
            server.stop()
            server = None
        if server is None:
            return start(data, settings)
        if server.settings != settings:
            raise ValueError(f"{data} is already open with the settings {server.settings}: close it first")
        return server


def start(data: Path | None, settings: Mapping[str, object]) -> Server:
    deadline = time.monotonic() + IN_USE_SECONDS_MAX
    while time.monotonic() < deadline:
        with suppress(InUse):
            return Server(data, settings)
        time.sleep(0.25)
    return Server(data, settings)


class InUse(RuntimeError):
    """Another server is using the data folder."""


class Server:
    def __init__(self, data: Path | None, settings: Mapping[str, object]) -> None:
        command = [program(), "serve", "--stop-on-stdin-close"]
        self.settings = settings
        self.key = secrets.token_urlsafe(32)
        self.url = ""
        self.users: weakref.WeakSet[object] = weakref.WeakSet()
        self.newest: int | None = None
        self._scratch = Path(tempfile.mkdtemp(prefix="fastpaca-"))
        self._data = data or self._scratch / "data"
        self._is_temporary = data is None
        self._last_lines: deque[str] = deque(maxlen=10)

        # Write a keys file to give the key a name, which signing tokens requires.
        keys = self._scratch / "keys.toml"
        keys.write_text(f'[{KEY_NAME}]\nsecret = "{self.key}"\nrights = ["write", "operate", "backup"]\n')
        fixed = {"data_dir": self._data, "keys_file": keys, "log_format": "json"}
        values = {**DEFAULTS, "api_key": secrets.token_urlsafe(32), **settings, **fixed}
        env = {name: value for name, value in os.environ.items() if not name.startswith("FASTPACA_")}
        env |= {f"FASTPACA_{name.upper()}": setting(value) for name, value in values.items()}
        # Start the server in its own process session, so that it survives the Ctrl-C that interrupts a notebook's cell.
        self.process = subprocess.Popen(
            command,
            env=env,
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            start_new_session=True,
        )
        running[self._data] = self
        self._reader = threading.Thread(target=self._read_log, daemon=True)
        self._reader.start()
        try:
            self._wait_until_ready()
        except BaseException:
            self.stop()
            raise

    def use(self, user: object) -> None:
        self.users.add(user)
        self.newest = id(user)

    def release(self, user: object) -> None:
        with lock:
            self.newest = None if self.newest == id(user) else self.newest
            self.users.discard(user)
            if not self.users:
                self.stop()

    def stop(self) -> None:
        if running.get(self._data) is not self:
            return
        del running[self._data]
        assert self.process.stdin
        self.process.stdin.close()
        with suppress(subprocess.TimeoutExpired):
            self.process.wait(0 if self._is_temporary else STOP_SECONDS_MAX)
        self.process.kill()
        self.process.wait()
        shutil.rmtree(self._scratch, ignore_errors=True)

    def _read_log(self) -> None:
        assert self.process.stderr
        with self.process.stderr as lines:
            for raw in lines:
                line = raw.decode(errors="replace").rstrip()
                self._last_lines.append(line)
                try:
                    entry = dict(json.loads(line))
                except (ValueError, TypeError):
                    entry = {}
                if entry.get("event") == "listening":
                    self.url = f"http://{entry['address']}"
                log.log(logging.ERROR if entry.get("level") == "ERROR" else logging.DEBUG, "%s", line)

    def _wait_until_ready(self) -> None:
        deadline = time.monotonic() + START_SECONDS_MAX
        with httpx2.Client(trust_env=False, verify=cast(Any, LazyCertificates(False))) as http:
            while self._reader.is_alive() and time.monotonic() < deadline:
                with suppress(httpx2.TransportError):
                    if self.url and http.get(f"{self.url}/health/ready").is_success:
                        return
                time.sleep(0.02)
        if any("is in use by another process" in line for line in self._last_lines):
            raise InUse(
                f"Another process has {self._data} open, and only one can embed a server there. "
                "A reloader, as in uvicorn.run(reload=True), imports your module in two processes: call embedded() "
                "in the application's lifespan or at its first use, instead of at import. With several workers, "
                f"run `FASTPACA_DATA_DIR={self._data} fastpaca serve` once, and connect each worker with Fastpaca(url)."
            )
        raise RuntimeError("\n".join(["The embedded server did not start:", *self._last_lines]))


def setting(value: object) -> str:
    if isinstance(value, list | tuple):
        return ",".join(map(setting, value))
    return str(value).lower() if isinstance(value, bool) else str(value)


def program() -> str:
    """Returns the path of the server's executable. Prefers the copy in the installed wheel, then searches `PATH`."""
    # Find the installed wheel by its pytest entry point, because the wheel may be published under another name.
    for plugin in importlib.metadata.entry_points(group="pytest11", name="fastpaca"):
        for file in (plugin.dist and plugin.dist.files) or []:
            if file.name == "fastpaca" and os.access(path := str(file.locate()), os.X_OK):
                return path
    if found := shutil.which("fastpaca"):
        return found
    raise FileNotFoundError(
        "This installation has only the client. Install a wheel with the server (Linux or macOS), put the program "
        "`fastpaca` on PATH, or connect to a server with Fastpaca(url)."
    )


@atexit.register
def stop_all() -> None:
    for server in list(running.values()):
        server.stop()


def disown_all() -> None:
    """Makes a forked child process forget its parent's embedded servers, and close its copies of their input pipes.

    The child may still send requests to the servers, but must neither stop them nor keep them alive.
    """
    while running:
        _, server = running.popitem()
        assert server.process.stdin
        server.process.stdin.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=disown_all)
