"""Lists the tested versions of the frameworks, and checks whether an adapter works with any other version.

An adapter relies on the order of its framework's hooks, and on a few private names. Its `_framework` module contains
these assumptions, and a *probe* that tests them by running a small agent without a server or a provider. On any version
other than the two in `TESTED`, the probe runs once, when the first adapter is created.
"""

from __future__ import annotations

import asyncio
import contextvars
import functools
import importlib.metadata
import re
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from .._runtime import Work

# The oldest and the newest tested version of each framework package.
TESTED = {
    "langchain": ("1.3.0", "1.7.1"),
    "langchain-core": ("1.4.0", "1.9.7"),
    "langgraph": ("1.2.0", "1.3.6"),
    "langgraph-checkpoint": ("4.1.0", "4.4.2"),
    "openai-agents": ("0.27.0", "0.30.0"),
    "pydantic-ai-slim": ("2.82.0", "2.85.0"),
}


def installed(package: str) -> str:
    try:
        return importlib.metadata.version(package)
    except importlib.metadata.PackageNotFoundError:
        return "(not installed)"


def release(version: str) -> list[int]:
    """Returns a version's first three numbers, for comparisons. A missing package has none, so it counts as too old."""
    return [int(number) for number in re.findall(r"\d+", version)[:3]]


def unsupported(packages: Sequence[str], cause: object) -> str:
    """Returns an error message that names the installed versions, the cause, and the versions to install."""
    found = ", ".join(f"{package} {installed(package)}" for package in packages)
    problem = f"Fastpaca's adapter does not work with {found}: {cause}."
    too_old = [package for package in packages if release(installed(package)) < release(TESTED[package][0])]
    if too_old:
        required = " ".join(f"'{package}>={TESTED[package][0]}'" for package in too_old)
        return f"{problem} Install {required}"
    working = " ".join(f"'{package}>={TESTED[package][0]},<={TESTED[package][1]}'" for package in packages)
    return f"{problem} Upgrade fastpaca, or install {working}"


@contextmanager
def importing(packages: Sequence[str]) -> Iterator[None]:
    """Surrounds the imports of a framework, and adds the versions to install to an `ImportError`."""
    try:
        yield
    except ImportError as error:
        raise type(error)(unsupported(packages, error), name=error.name) from error


def assume(holds: object, assumption: str) -> None:
    if not holds:
        raise AssertionError(f"it assumes that {assumption}")


@functools.cache
def verify(packages: tuple[str, ...], probe: Callable[[], Work[None]]) -> None:
    """Runs `probe`, a test of the adapter's assumptions about its framework, and raises `RuntimeError` if it fails.

    Skips the test if every package has exactly one of its two versions in `TESTED`.
    """
    if all(installed(package) in TESTED[package] for package in packages):
        return
    try:
        # Run the compatibility test on its own thread with an empty context, because the caller may be inside an event
        # loop or inside an agent's run.
        with ThreadPoolExecutor(1) as thread:
            thread.submit(contextvars.Context().run, asyncio.run, probe()).result()
    except Exception as error:
        raise RuntimeError(unsupported(packages, error)) from error
