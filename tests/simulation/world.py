"""The driver's side of the preloaded library: simulated time, hosts and processes.

The driver is one of the threads that take turns, so `asyncio` runs on simulated time, and no node moves between two
of the driver's `await`s.
"""

import asyncio
import ctypes
import fcntl
import os
import time
from collections.abc import AsyncIterator, Coroutine
from typing import Any

MILLISECOND = 10**6
SECOND = 10**9

# The same in every run, because the length of a process's environment decides the addresses of its stack.
ENVIRONMENT = {
    "LD_PRELOAD": "./library.so",
    # jemalloc's thread would wait on real time.
    "_RJEM_MALLOC_CONF": "background_thread:false",
}
# A process that found its log's pipe full would block for real, and never pass on its turn.
PIPE_BYTES = 1 << 20


class Host(ctypes.Structure):
    """A machine and its faults: `struct host` in `library/world.h`, which describes the fields."""

    _fields_ = (
        ("clock_offset", ctypes.c_int64),
        ("is_paused", ctypes.c_int64),
        ("stall_max", ctypes.c_int64),
        ("read_max", ctypes.c_int64),
        ("sync_max", ctypes.c_int64),
        ("failing_reads_one_in", ctypes.c_int64),
        ("failing_writes_one_in", ctypes.c_int64),
    )


_library = ctypes.CDLL(None)
_library.simulation_host.restype = ctypes.POINTER(Host)
_library.simulation_is_alive.restype = ctypes.c_bool
_library.simulation_schedule_hash.restype = ctypes.c_uint64
_library.simulation_disk_hash.restype = ctypes.c_uint64
_began = time.monotonic()
_tasks: set[asyncio.Task[None]] = set()
_processes: list["Process"] = []


def now() -> float:
    """The true time, in seconds since the simulation began."""
    return time.monotonic() - _began


def host(number: int) -> Host:
    found: Host = _library.simulation_host(number).contents
    return found


def hashes() -> dict[str, str]:
    return {
        "schedule": f"{_library.simulation_schedule_hash():016x}",
        "disks": f"{_library.simulation_disk_hash():016x}",
    }


def in_background(work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    """Starts a task. If it fails, the loop's exception handler ends the simulation."""

    def finish(task: asyncio.Task[None]) -> None:
        _tasks.remove(task)
        if not task.cancelled() and (error := task.exception()):
            task.get_loop().call_exception_handler({"message": "a task has failed", "exception": error})

    task = asyncio.create_task(work)
    _tasks.add(task)
    task.add_done_callback(finish)
    return task


class Process:
    """A run of the binary under test."""

    def __init__(self, host: int, arguments: list[str], environment: dict[str, str], output: str = os.devnull) -> None:
        self._log, log = os.pipe()
        fcntl.fcntl(log, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
        self._thread = _library.simulation_reserve(host)
        self._id = os.posix_spawn(
            "./fastpaca",
            ["fastpaca", *arguments],
            {**ENVIRONMENT, **environment, "SIMULATION_THREAD": str(self._thread)},
            file_actions=[
                (os.POSIX_SPAWN_OPEN, 1, output, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600),
                (os.POSIX_SPAWN_DUP2, log, 2),
            ],
        )
        _library.simulation_adopt(self._thread, self._id)
        os.close(log)
        _processes.append(self)

    @property
    def is_alive(self) -> bool:
        return bool(_library.simulation_is_alive(self._thread, self._id))

    def signal(self, number: int) -> None:
        if self.is_alive:
            _library.simulation_signal(self._thread, number)

    def kill(self) -> None:
        if self.is_alive:
            _library.simulation_kill(self._id)

    async def log(self) -> AsyncIterator[str]:
        """The lines of its standard error, until it ends."""
        reader = asyncio.StreamReader(limit=PIPE_BYTES)
        with open(self._log, "rb") as pipe:
            await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), pipe)
            async for line in reader:
                yield line.decode(errors="replace").rstrip()

    def exit_code(self) -> int:
        """Call this once, after the log has ended. A negative code is the number of a signal."""
        _processes.remove(self)
        return os.waitstatus_to_exitcode(os.waitpid(self._id, 0)[1])


def kill_all() -> None:
    """Ends all processes, whose CPU time then counts as that of the driver's children."""
    for process in list(_processes):
        process.kill()
        process.exit_code()
