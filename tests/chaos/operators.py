"""Operators. They follow the manual, whatever faults are going on."""

import asyncio
import json
import shutil
from collections.abc import Awaitable, Callable
from pathlib import Path
from random import Random
from typing import NamedTuple

from cluster import Cluster, until
from plan import some_of
from timeline import Violation, now

Task = Callable[[], Awaitable[object]]


class Backup(NamedTuple):
    """A chain of backups that have all exited with 0. The times are those of its last file."""

    files: list[str]
    began: float
    begun_at: str


class ErasureList(NamedTuple):
    """A list of the erasures since a backup, from a command that has exited with 0."""

    backup: Backup
    file: Path
    began: float
    ended: float


class Operators:
    def __init__(self, cluster: Cluster) -> None:
        self.backups: list[Backup] = []
        self.lists: list[ErasureList] = []
        self._cluster = cluster
        self._random = cluster.plan.random_for("operators")
        self._timeline = cluster.timeline
        self._files = 0
        tasks: list[Task] = [self._scrub, self._rebuild_index, self._declare_archive_absent]
        if cluster.plan.nodes > 1:
            tasks += [self._replace, self._drain]
        self.features = some_of(self._random, tasks, 0.3)

    async def run(self) -> None:
        """One operator saves the data, while another maintains the nodes."""
        plan = self._cluster.plan
        await self._cluster.concurrently(
            self._work([self.back_up, self.list_erasures], plan.random_for("backups")),
            self._work(self.features, plan.random_for("maintenance")),
        )

    async def _work(self, tasks: list[Task], random: Random) -> None:
        while tasks and await self._cluster.goes_on_after(random.uniform(0, 15)):
            await random.choice(tasks)()

    async def back_up(self) -> bool:
        self._files += 1
        file, began = f"{self._files}.backup", now()
        chain = self.backups[-1].files if self.backups and self._random.random() < 0.5 else []
        since = ["--since", chain[-1]] if chain else []
        with self._timeline.during("a backup"):
            code, _ = await self._cluster.command(self._cluster.any_node(), "backup", *since, file)
        if code != 0:
            return False
        code, report = await self._cluster.command(None, "backup", "verify", "--json", *chain, file)
        if code != 0:
            raise Violation(f"{file} was written with exit code 0, but does not pass `backup verify`")
        self.backups.append(Backup([*chain, file], began, json.loads(report.read_text())["begun_at"]))
        return True

    async def list_erasures(self) -> bool:
        backup, began = self._random.choice(self.backups), now()
        code, file = await self._cluster.command(self._cluster.any_node(), "erasures", "--since", backup.begun_at)
        if code == 0:
            self.lists.append(ErasureList(backup, file, began, now()))
        return code == 0

    async def _scrub(self) -> None:
        with self._timeline.during("a scrub"):
            await self._cluster.command(self._cluster.any_node(), "scrub")

    async def _declare_archive_absent(self) -> None:
        await self._cluster.command(self._cluster.any_node(), "archive", "declare-absent")

    async def _rebuild_index(self) -> None:
        node = self._cluster.any_node()
        async with node.down(gracefully=self._random.random() < 0.5):
            # The manual forbids this while a segment may be damaged.
            if node.is_damaged:
                return
            self._timeline.note("operator", f"stops {node.name}, and deletes its index")
            for index in ("index", "index.2"):
                shutil.rmtree(node.disk.data / index, ignore_errors=True)

    async def _replace(self) -> None:
        node = self._cluster.fragile
        self._timeline.note("operator", f"replaces {node.name} with an empty disk")
        async with node.down():
            node.disk.replace()
            node.settings["replace"] = "true"
        with self._timeline.during("a replacement"):
            await until(f"the new {node.name} is ready", node.is_ready)
        del node.settings["replace"]

    async def _drain(self) -> None:
        name = self._cluster.fragile.name

        async def undrain() -> bool:
            return (await self._cluster.command(self._cluster.any_node(), "cluster", "undrain", name))[0] == 0

        with self._timeline.during("a drain"):
            await self._cluster.command(self._cluster.any_node(), "cluster", "drain", name)
            await asyncio.sleep(self._random.uniform(0, 8))
            await until(f"{name} is undrained", undrain, pause=3)
