"""The checks that go beyond one response: of replicas, of files, of the recovered cluster, and of a restore."""

import asyncio
from functools import partial
from itertools import product

from cluster import Cluster, Node, Response, until
from model import NEVER, SHORT_EXPIRY, WORD, Chat, Erasure, Model
from operators import ErasureList
from reads import LISTINGS, WHOLE_LOG, path_of, read_listing, read_log, read_window
from timeline import Violation

# The seconds between two looks at replicas and erasures.
WATCH_PAUSE = 3


class Oracle:
    def __init__(self, cluster: Cluster, model: Model) -> None:
        self._cluster = cluster
        self._model = model
        # For a group and an applied index, the first digest that was seen, and its node.
        self._digests: dict[tuple[str, int], tuple[str, str]] = {}
        self._finished: list[Erasure] = []

    async def watch(self) -> None:
        while not self._cluster.workload_ended.is_set():
            await asyncio.sleep(WATCH_PAUSE)
            # The next snapshot would hide what this one has done wrong.
            if self._cluster.filled:
                self._cluster.filled.clear()
                await self._compare_replicas()
            await self._check_erasures(self._model.erasures)

    async def check_recovery(self) -> None:
        """Once the faults have ended, every node must serve all that was acknowledged, and erasures must finish."""
        for node in self._cluster.nodes:
            await until(f"{node.name} is ready", node.is_ready)
        self._cluster.timeline.note("oracle", "all nodes are ready")
        newest = [generations[-1] for generations in self._model.chats.values() if generations]
        created = [chat for chat in newest if chat.created != NEVER]
        for chat in created:
            await self._check_chat(chat)
        for chat in created:
            await self._check_expiry(chat)
        for node, listing in product(self._cluster.nodes, LISTINGS):
            await until(
                f"{node.name} lists the chats", partial(read_listing, self._cluster, node, self._model, listing)
            )
        await until("all replicas have applied the same entries", self._compare_replicas, pause=2)
        await self._check_erasures(self._model.erasures)
        for erasure in self._model.erasures:
            # A source waits for minutes for a fork that never comes.
            if not erasure.chat.has_failed_fork:
                has_finished = partial(self._has_finished, erasure)
                await until(f"erasure {erasure.number} has finished", has_finished, pause=2, chat=erasure.chat.id)
        # A snapshot may have brought back a text since.
        self._search_files(self._finished)

    async def _check_chat(self, chat: Chat) -> None:
        async def has_kept_promises() -> bool:
            node = self._cluster.any_node()
            queue = await node.request("GET", path_of(chat.id, "/queue"))
            await read_log(self._cluster, node, chat)
            return chat.erased != NEVER or (queue.is_ok and not chat.unkept_promises(queue.body["messages"]))

        if chat.promised:
            await until("it has all queued messages and replies", has_kept_promises, chat=chat.id)
        for node in self._cluster.nodes:
            await until(f"{node.name} serves it", partial(read_window, self._cluster, node, chat), chat=chat.id)

    async def _check_expiry(self, chat: Chat) -> None:
        async def has_expired() -> bool:
            await read_log(self._cluster, self._cluster.any_node(), chat)
            return chat.erased != NEVER

        # A node that cannot tell which clock is right counts an expiry from the later one.
        if chat.expires_in == SHORT_EXPIRY and self._cluster.plan.clock_error <= 0:
            await until("it has expired", has_expired, chat=chat.id)
            self._cluster.timeline.count("an expiry")

    async def _compare_replicas(self) -> bool:
        """Replicas at the same index must have the same digest. Returns whether all were at the same index."""
        nodes = self._cluster.nodes
        responses = await asyncio.gather(*(node.request("GET", "/internal/digests") for node in nodes))
        applied: dict[str, set[int]] = {}
        for node, response in zip(nodes, responses, strict=True):
            if not response.is_ok:
                continue
            for group, replica in response.body["groups"].items():
                index = replica["applied"]
                applied.setdefault(group, set()).add(index)
                digest, other = self._digests.setdefault((group, index), (replica["digest"], node.name))
                if digest != replica["digest"]:
                    raise Violation(f"group {group} differs between {other} and {node.name} at index {index}")
        return all(response.is_ok for response in responses) and all(len(seen) == 1 for seen in applied.values())

    async def _has_finished(self, erasure: Erasure) -> bool:
        await self._check_erasures([erasure])
        return erasure in self._finished

    async def _check_erasures(self, erasures: list[Erasure]) -> None:
        """No file may have the text of an erasure that has finished."""
        node, finished = self._cluster.any_node(), []
        for erasure in [erasure for erasure in erasures if erasure not in self._finished]:
            response = await node.request("GET", f"/v1/erasures/{erasure.number}")
            erasure.chat.require(response.status != 404, f"{node.name} does not know erasure {erasure.number}")
            # They finish roughly in order.
            if not response.is_ok or not response.body["done_at"]:
                self._cluster.timeline.note_request(erasure.chat.id, f"erasure {erasure.number}: {response.body}")
                break
            self._cluster.timeline.note_request(erasure.chat.id, f"erasure {erasure.number} has finished")
            finished.append(erasure)
        self._search_files(finished)
        self._finished += finished

    def _search_files(self, erasures: list[Erasure]) -> None:
        destroyed = {word.encode(): erasure for erasure in erasures for word in erasure.destroyed_words()}
        if not destroyed:
            return
        for node in self._cluster.nodes:
            for path, content in node.disk.contents():
                for word in WORD.findall(content):
                    if erasure := destroyed.get(word):
                        message = f"{path} has {word.decode()}, although erasure {erasure.number} has finished"
                        raise Violation(message, erasure.chat.id)

    async def check_restore(self, erasures: ErasureList) -> None:
        """Restores a backup into a new node, with a list of erasures, as the manual says."""
        cluster = self._cluster
        node = Node(cluster, len(cluster.nodes) + 1)
        node.start()
        await until(f"{node.name} is ready", node.is_ready)
        arguments = ["--from-backup", *erasures.backup.files, "--erasures", str(erasures.file)]
        if (await cluster.command(node, "restore", *arguments))[0] != 0:
            raise Violation("the restore has failed")
        for chat_id, generations in self._model.chats.items():
            await self._check_restored(node, chat_id, generations, erasures)
        node.kill()

    async def _check_restored(self, node: Node, chat_id: str, generations: list[Chat], erasures: ErasureList) -> None:
        described = await _read(node, path_of(chat_id))
        log = await _read(node, path_of(chat_id, WHOLE_LOG))
        shown = f"{len(log.body['events'])} events" if log.is_ok else log.error
        self._cluster.timeline.note_request(chat_id, f"read at the restored {node.name}: {shown}")
        for chat in generations:
            if log.is_ok and chat.is_described_by(described.body):
                chat.check_restored(log.body["events"], erasures.backup.began, erasures.began)
            else:
                chat.check_missing_from_restore(erasures.backup.began, erasures.ended)


async def _read(node: Node, path: str) -> Response:
    """Repeats a read while the node is unavailable, as a healthy one can be on an overloaded machine."""
    while (response := await node.request("GET", path)).status in (0, 503):
        await asyncio.sleep(1)
    return response
