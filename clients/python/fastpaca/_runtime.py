"""Everything that differs between the blocking and the asynchronous client.

The client is written once, as coroutines that wait only through a `Runtime`. The methods of the runtime `Threads` block
instead of suspending, so `finish` can run the coroutines without an event loop. `finish` also works inside a running
event loop, as in a notebook.
"""

from __future__ import annotations

import asyncio
import contextvars
import functools
import inspect
import logging
import os
import ssl
import threading
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import Future, wait
from contextlib import AsyncExitStack, ExitStack, contextmanager, suppress
from typing import Any, TypeVar, cast

import httpx2

T = TypeVar("T")
Work = Coroutine[Any, Any, T]
# A callback that runs when background work ends. Its argument is `True` if the work was cancelled.
OnEnd = Callable[[bool], None]
# The interval at which a thread that waits for an event loop's work checks that the loop is still running.
LOOP_CHECK_SECONDS = 0.1
# Close idle connections early. A network can drop them silently, and a request on a dropped connection would wait for
# its whole timeout.
KEEP_ALIVE_SECONDS = 5
IDLE_CONNECTIONS_MAX = 32

log = logging.getLogger("fastpaca")

# The future that is cancelled to cancel the current thread's background work.
cancellation: contextvars.ContextVar[Future[None]] = contextvars.ContextVar("fastpaca_cancellation")


@functools.cache
def certificates(trust_env: bool) -> ssl.SSLContext:
    """Returns a cached SSL context, because loading the trusted certificates takes longer than many HTTP requests."""
    return httpx2.create_ssl_context(trust_env=trust_env)


class LazyCertificates:
    """An SSL context that loads its certificates at first use. An `http://` URL rarely needs them."""

    def __init__(self, trust_env: bool) -> None:
        self._trust_env = trust_env

    def __getattr__(self, name: str) -> Any:
        return getattr(certificates(self._trust_env), name)


def pool_options(trust_env: bool, first: httpx2.Request) -> dict[str, Any]:
    # Do not limit the number of connections. Each open stream occupies a connection, so streams could exhaust a limited
    # pool and block other requests, such as appends.
    limits = httpx2.Limits(
        max_connections=None, max_keepalive_connections=IDLE_CONNECTIONS_MAX, keepalive_expiry=KEEP_ALIVE_SECONDS
    )
    verify = certificates(trust_env) if first.url.scheme == "https" else LazyCertificates(trust_env)
    return {"limits": limits, "trust_env": trust_env, "verify": verify}


def finish(work: Work[T]) -> T:
    """Runs a coroutine without an event loop, and returns its result. Raises `RuntimeError` if it suspends."""
    try:
        work.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    work.close()
    raise RuntimeError("the blocking client cannot await: use AsyncFastpaca")


async def resolved(value: T | Awaitable[T]) -> T:
    """Awaits a value if necessary, since the application's functions may be blocking or asynchronous."""
    return cast(T, await value if inspect.isawaitable(value) else value)


@contextmanager
def setting(variable: contextvars.ContextVar[T], value: T) -> Iterator[None]:
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)


def canceller() -> Callable[[], None]:
    """Returns a function with which any thread can cancel the current task."""
    task = asyncio.current_task()
    assert task is not None

    def cancel() -> None:
        with suppress(RuntimeError):  # The task's event loop may have been closed.
            task.get_loop().call_soon_threadsafe(task.cancel)

    return cancel


async def until_cancelled(work: Work[None]) -> None:
    """Runs work until it ends, or until the background work of the current thread is cancelled."""
    cancelled = cancellation.get()
    cancel = canceller()
    cancelled.add_done_callback(lambda _: cancel())
    try:
        await work
    except asyncio.CancelledError:
        if not cancelled.cancelled():
            raise


class Threads:
    """The blocking runtime. `Tasks` has the same methods."""

    def __init__(self, trust_env: bool) -> None:
        self._trust_env = trust_env
        # One connection pool for each process ID, so that a forked worker never reads from its parent's connections.
        self._pools: dict[int, httpx2.Client] = {}
        self._jobs: set[threading.Thread] = set()
        # The runtime for an adapter's asynchronous replies, which run in the application's event loop.
        self.tasks = Tasks(trust_env)

    async def send(self, request: httpx2.Request, steps: list[str]) -> httpx2.Response:
        """Sends a request, and returns the response as soon as its headers arrive.

        Appends the names of httpx2's trace events to `steps`. They show whether a new connection was opened.
        """
        request.extensions["trace"] = lambda step, _: steps.append(step)
        if (pool := self._pools.get(os.getpid())) is None:
            pool = self._pools.setdefault(os.getpid(), httpx2.Client(**pool_options(self._trust_env, request)))
        return pool.send(request, stream=True, follow_redirects=request.method == "GET")

    async def body(self, response: httpx2.Response) -> AsyncGenerator[bytes, None]:
        """Reads the body, and closes the response."""
        try:
            for piece in response.iter_bytes():
                yield piece
        finally:
            response.close()

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def signal(self) -> Signal:
        return ThreadSignal()

    async def wait(self, future: Future[T]) -> T:
        return future.result()

    def spawn(self, work: Work[None], *, awaited: bool = True, on_end: OnEnd | None = None) -> Callable[[], object]:
        """Starts background work, and returns a function that cancels it.

        A thread cannot be cancelled, but the asynchronous stream that it `consume`s is. If `awaited` is true, `close`
        waits for the work.
        """
        cancelled = Future[None]()

        def run() -> None:
            cancellation.set(cancelled)
            try:
                finish(work)
            finally:
                if on_end is not None:
                    on_end(False)
                self._jobs.discard(thread)

        # Awaited work uses a non-daemon thread, for which Python waits at exit, so a script needs no `close()`.
        thread = threading.Thread(target=contextvars.copy_context().run, args=[run], daemon=not awaited)
        if awaited:
            self._jobs.add(thread)
        thread.start()
        return cancelled.cancel

    async def call(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Calls a function of the application, which may block or be asynchronous."""
        result = function(*arguments)
        return asyncio.run(result) if inspect.iscoroutine(result) else result

    async def consume(self, stream: Any, take: Callable[[Any], bool]) -> None:
        """Calls `take` with each item of a provider's stream until `take` returns false, then closes the stream."""
        if hasattr(stream, "__aiter__") and not hasattr(stream, "__iter__"):
            return asyncio.run(until_cancelled(Tasks(self._trust_env).consume(stream, take)))
        with ExitStack() as stack:
            if hasattr(stream, "__enter__"):
                stream = stack.enter_context(stream)
            elif hasattr(stream, "close"):
                stack.callback(stream.close)
            for item in stream:
                if not take(item):
                    break

    async def discard(self, stream: Any) -> None:
        """Closes a provider's stream."""
        if hasattr(stream, "close"):
            stream.close()

    async def close(self) -> None:
        self.tasks.close_from_thread()
        while jobs := [job for job in self._jobs.copy() if job.is_alive()]:
            jobs[0].join()
        if pool := self._pools.pop(os.getpid(), None):
            pool.close()


class ThreadSignal:
    def __init__(self) -> None:
        self._changed = threading.Condition()

    def notify(self) -> None:
        with self._changed:
            self._changed.notify_all()

    async def until(self, condition: Callable[[], object], seconds: float | None = None) -> None:
        with self._changed:
            self._changed.wait_for(condition, seconds)


class Tasks:
    """The runtime for asyncio. `Threads` documents the methods."""

    def __init__(self, trust_env: bool) -> None:
        self._trust_env = trust_env
        # One connection pool for each event loop, because a client may be used in many calls of `asyncio.run`.
        self._pools: dict[asyncio.AbstractEventLoop, httpx2.AsyncClient] = {}
        self._jobs: dict[asyncio.Task[None], bool] = {}

    async def send(self, request: httpx2.Request, steps: list[str]) -> httpx2.Response:
        async def trace(step: str, _: object) -> None:
            steps.append(step)

        request.extensions["trace"] = trace
        loop = asyncio.get_running_loop()
        if (pool := self._pools.get(loop)) is None:
            pool = httpx2.AsyncClient(**pool_options(self._trust_env, request))
            self._pools = {loop: pool} | {other: kept for other, kept in self._pools.items() if not other.is_closed()}
        return await pool.send(request, stream=True, follow_redirects=request.method == "GET")

    async def body(self, response: httpx2.Response) -> AsyncGenerator[bytes, None]:
        try:
            async for piece in response.aiter_bytes():
                yield piece
        finally:
            await response.aclose()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def signal(self) -> Signal:
        return TaskSignal()

    async def wait(self, future: Future[T]) -> T:
        return await asyncio.wrap_future(future)

    def spawn(self, work: Work[None], *, awaited: bool = True, on_end: OnEnd | None = None) -> Callable[[], object]:
        task = asyncio.create_task(work)
        self._jobs[task] = awaited
        if on_end is not None:
            task.add_done_callback(lambda _: on_end(task.cancelled()))
        task.add_done_callback(self._jobs.pop)
        return task.cancel

    async def call(self, function: Callable[..., Any], *arguments: Any) -> Any:
        if inspect.iscoroutinefunction(function):
            return await function(*arguments)
        return await resolved(await asyncio.to_thread(function, *arguments))

    async def consume(self, stream: Any, take: Callable[[Any], bool]) -> None:
        async with AsyncExitStack() as stack:
            stream = await resolved(stream)
            if hasattr(stream, "__aenter__"):
                stream = await stack.enter_async_context(stream)
            else:
                stack.push_async_callback(self.discard, stream)
            if hasattr(stream, "__aiter__"):
                async for item in stream:
                    if not take(item):
                        break
            else:
                # Read a blocking stream, such as boto3's, on a thread.
                items = iter(stream)
                end = object()
                while (item := await asyncio.to_thread(next, items, end)) is not end and take(item):
                    pass

    async def discard(self, stream: Any) -> None:
        close = getattr(stream, "aclose", None) or getattr(stream, "close", None)
        # Ignore the `ValueError` that closing a generator raises while another thread is still running the generator.
        with suppress(ValueError):
            if close and inspect.isawaitable(closing := close()):
                await closing

    async def close(self) -> None:
        loop = asyncio.get_running_loop()
        while jobs := [job for job, awaited in self._jobs.items() if awaited and job.get_loop() is loop]:
            await asyncio.wait(jobs)
        if pool := self._pools.pop(loop, None):
            await pool.aclose()

    def close_from_thread(self) -> None:
        """Runs `close` in each running event loop that has background work, and waits for it.

        The caller's own loop is skipped with a warning, because waiting for that loop would deadlock.
        """
        for loop in {job.get_loop() for job, awaited in self._jobs.copy().items() if awaited}:
            if loop is running_loop():
                log.warning("close() cannot wait for replies in its own event loop. Use asyncio.to_thread(fp.close).")
            elif loop.is_running():
                closed = asyncio.run_coroutine_threadsafe(self.close(), loop)
                while loop.is_running() and not closed.done():
                    wait([closed], LOOP_CHECK_SECONDS)


def running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


class TaskSignal:
    def __init__(self) -> None:
        self._waiters: set[asyncio.Future[None]] = set()

    def notify(self) -> None:
        """Wakes all waiters. Any thread may call this."""
        for waiter in self._waiters.copy():
            with suppress(RuntimeError):  # Skip a waiter whose event loop has been closed.
                waiter.get_loop().call_soon_threadsafe(waiter.cancel)

    async def until(self, condition: Callable[[], object], seconds: float | None = None) -> None:
        loop = asyncio.get_running_loop()
        deadline = None if seconds is None else loop.time() + seconds
        while deadline is None or loop.time() < deadline:
            # Register the waiter before checking the condition, so that a `notify` from another thread is not missed.
            self._waiters.add(waiter := loop.create_future())
            try:
                if condition():
                    return
                await asyncio.wait([waiter], timeout=None if deadline is None else deadline - loop.time())
            finally:
                self._waiters.discard(waiter)


Runtime = Threads | Tasks
# Lets threads or tasks wait for a condition, which they check again after each `notify`.
Signal = ThreadSignal | TaskSignal
