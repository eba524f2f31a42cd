"""Protects an adapter's writes from the cancellation of its run, so that the log records everything that happened."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from typing import Any, TypeVar

import anyio

from .._http.outage import noting_cancellation

T = TypeVar("T")


async def to_the_end(work: Awaitable[T], lock: AbstractAsyncContextManager[Any] | None = None) -> T:
    """Runs the work while holding `lock`, and delays any cancellation until the work is done."""
    has_begun = False

    async def step() -> T:
        nonlocal has_begun
        async with lock or nullcontext():
            has_begun = True
            return await work

    task = asyncio.ensure_future(step())
    try:
        with noting_cancellation():
            return await asyncio.shield(task)
    except asyncio.CancelledError:
        # Shield the wait, or AnyIO would repeat its cancellation in every iteration of the event loop.
        with anyio.CancelScope(shield=True):
            while not task.done() or (task.cancelled() and not has_begun):
                # Restart the task if it was cancelled before the work began, as happens when `asyncio.run` ends.
                task = asyncio.ensure_future(step()) if task.done() else task
                with suppress(asyncio.CancelledError):
                    await asyncio.wait([task])
        if not task.cancelled():
            task.exception()  # Retrieve any error, or asyncio would log it as "never retrieved".
        raise
