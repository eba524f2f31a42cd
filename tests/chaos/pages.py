"""What the pages of users see: a list of chats that waits for changes, a chat's stream, and the text of a reply.

Each has its user's token, and resumes at any node when its connection ends, as a browser behind a load balancer does.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager
from itertools import chain
from typing import Any

from cluster import Cluster, Node, ServerEvent, until
from model import NEVER, Chat, Listing, Message, Model, Reply
from reads import get, path_of, path_of_listing
from timeline import Violation, now
from users import USERS, token_of

# The seconds before a page sends its next request.
PAUSE = 0.3
# The longest wait of a listing, in seconds.
LONG_WAIT = 60
# Without faults, a change must reach a page in this many seconds. That is well before its wait would end anyway.
DELIVERY_MAX = 30
# A reply's chunks can be read for at least this many seconds.
CHUNKS_KEPT = 100


class Sidebar:
    """A user's list of chats."""

    def __init__(self, cluster: Cluster, model: Model, user: str) -> None:
        self.rows: list[dict[str, Any]] = []
        self._cluster = cluster
        self._model = model
        self._listing = Listing("updated", label=user, viewer=user)
        self._etag: str | None = None

    async def refresh(self, node: Node, wait: int) -> None:
        began, path = now(), f"{path_of_listing(self._listing)}&wait={wait}"
        headers = token_of(self._listing.viewer) | ({"if-none-match": self._etag} if self._etag else {})
        response = await get(self._cluster, node, path, "listing", headers, expected=(304,), timeout=wait + 40)
        if response.is_ok:
            if response.headers["etag"] == self._etag:
                raise Violation("a waiting listing has responded without a change", "listing")
            self.rows, self._etag = response.body["conversations"], response.headers["etag"]
        # A 304 says that the rows were still current when the request began.
        if response.status in (200, 304):
            self._model.saw_listing(began, self._listing, self.rows)
            self._cluster.timeline.count("a waiting listing")


class ChatPage:
    """Follows a chat from its first event on. It must receive every version, and every event once and in order."""

    def __init__(self, cluster: Cluster, chat: Chat) -> None:
        self.version = chat.first_version
        self.has_ended = False
        self._cluster = cluster
        self._chat = chat
        self._last_seq = 0
        self._last_event_id = ""

    async def connect(self, node: Node) -> None:
        """Returns when the connection ends."""
        chat, began = self._chat, now()
        headers = _stream_headers(chat, self._last_event_id)
        response = await get(self._cluster, node, path_of(chat.id, "/stream?cursor=0"), chat.id, headers, (404,))
        if response.status == 404:
            chat.saw_missing()
            self.has_ended = True
        if not response.is_ok:
            return
        chat.saw_success(began, None)
        self._cluster.timeline.count("a stream")
        async with aclosing(response.body) as events:
            async for event in events:
                self._cluster.timeline.note_request(chat.id, f"frame from {node.name}: {str(event.data)[:100]}")
                if event.data["type"] == "expired" and node.may_have_wrong_clock:
                    return
                self._receive(began, event)

    def _receive(self, began: float, event: ServerEvent) -> None:
        chat, frame = self._chat, event.data
        version = frame["version"]
        is_erasure = frame["type"] == "erased" and "seq" not in frame
        # Redactions may still follow a deletion.
        self.has_ended |= is_erasure or frame["type"] == "tombstoned"
        is_next = is_erasure or version in (self.version, self.version + 1)
        chat.require(is_next, f"its stream has version {version} after {self.version}")
        if frame["type"] == "event":
            chat.require(
                frame["seq"] == self._last_seq + 1, f"its stream has event {frame['seq']} after {self._last_seq}"
            )
            self._last_seq += 1
        chat.saw_frame(began, frame)
        self.version = version
        self._last_event_id = event.id or self._last_event_id


class Pages:
    def __init__(self, cluster: Cluster, model: Model) -> None:
        self._cluster = cluster
        self._model = model
        self._random = cluster.plan.random_for("pages")

    async def run(self) -> None:
        """Each user has a sidebar and one chat open, until the workload ends."""
        await self._cluster.concurrently(*map(self._show_sidebar, USERS), *map(self._visit_chats, USERS))

    async def _show_sidebar(self, user: str) -> None:
        sidebar = Sidebar(self._cluster, self._model, user)
        async with self._repeating(
            lambda: sidebar.refresh(self._cluster.any_node(), self._random.choice([1, LONG_WAIT]))
        ):
            await self._cluster.workload_ended.wait()

    async def _visit_chats(self, user: str) -> None:
        while await self._cluster.goes_on_after(PAUSE):
            chats = chain.from_iterable(self._model.chats.values())
            if own := [chat for chat in chats if chat.user == user and chat.created != NEVER and chat.erased == NEVER]:
                await self._visit(self._random.choice(own))

    async def _visit(self, chat: Chat) -> None:
        """Follows a chat for a while, and then until the page has all that was acknowledged."""
        page = ChatPage(self._cluster, chat)

        async def stay_connected() -> None:
            if not page.has_ended:
                await page.connect(self._cluster.any_node())

        async def has_caught_up() -> bool:
            return page.has_ended or page.version >= goal

        chat.open_requests += 1
        async with self._repeating(stay_connected):
            await self._cluster.goes_on_after(self._random.uniform(0, self._random.choice([3, 20])))
            goal = chat.version_at(now())
            await until(f"its stream has version {goal}", has_caught_up, chat=chat.id)
        chat.open_requests -= 1

    async def check_delivery(self, chat: Chat, append: Callable[[], Awaitable[bool]]) -> None:
        """Once the faults have ended, one append must wake the pages at every node, although nothing else changes."""
        appended = asyncio.Event()
        waiting = {node: asyncio.Event() for node in self._cluster.nodes}

        async def watch_at(node: Node) -> None:
            sidebar, page = Sidebar(self._cluster, self._model, chat.user), ChatPage(self._cluster, chat)

            def listed() -> int:
                return max((row["version"] for row in sidebar.rows if row["id"] == chat.id), default=-1)

            async def is_listed() -> bool:
                return listed() >= 0

            async with (
                self._repeating(lambda: sidebar.refresh(node, LONG_WAIT)),
                self._repeating(lambda: page.connect(node)),
            ):
                await until(f"a sidebar at {node.name} shows it", is_listed, chat=chat.id)
                waiting[node].set()
                await appended.wait()
                goal, deadline = chat.version_at(now()), now() + DELIVERY_MAX
                while (listed() < goal or page.version < goal) and now() < deadline:
                    await asyncio.sleep(0.1)
                chat.require(listed() >= goal, f"an append has not woken the waiting listing at {node.name}")
                chat.require(page.version >= goal, f"an append has not reached the stream at {node.name}")

        async def append_once() -> None:
            for event in waiting.values():
                await event.wait()
            # The sidebars have sent their next requests by then.
            await asyncio.sleep(2 * PAUSE)
            await until("it accepts an append", append, chat=chat.id)
            appended.set()

        await self._cluster.concurrently(append_once(), *map(watch_at, self._cluster.nodes))

    @asynccontextmanager
    async def _repeating(self, request: Callable[[], Awaitable[None]]) -> AsyncIterator[None]:
        """Repeats a request in the background."""

        async def repeat() -> None:
            while True:
                await request()
                await asyncio.sleep(PAUSE)

        task = self._cluster.tasks.create_task(repeat())
        yield
        task.cancel()


async def read_reply(cluster: Cluster, chat: Chat, reply: Reply, message: Message, chunks: list[str]) -> None:
    """Reads a reply to its end. Its chunks must arrive once and in order, and none that is committed may be missing."""
    path = path_of(chat.id, f"/replies/{reply.id}")
    received: list[str] = []

    async def has_read_all() -> bool:
        last_event_id = f"{reply.id}:{len(received) - 1}" if received else ""
        headers = _stream_headers(chat, last_event_id)
        response = await get(cluster, cluster.any_node(), f"{path}/stream?as=text", chat.id, headers, (204, 404))
        if response.status == 200:
            async with aclosing(response.body) as events:
                async for event in events:
                    receive(event)
        # A redaction removes the chunks.
        if chat.may_be_gone() or chat.may_be_redacted(message.word):
            return response.status in (204, 404)
        if response.status == 204:
            chat.require("".join(received) == message.acknowledged_text, f"{reply.id} has ended early: {received}")
        elif response.status == 404 and now() <= reply.began + CHUNKS_KEPT and not cluster.plan.clock_error:
            # Any redaction in the chat removes the stream of a reply that has ended without a message.
            chat.require(chat.may_have_redaction(), f"{reply.id} is not found")
            saw_end_without_message()
        elif response.status == 200 and not received:
            # A reader without a chunk has no ID to resume from, so it never receives a 204.
            outcome = await get(cluster, cluster.any_node(), path, chat.id, {}, expected=(404,))
            if outcome.is_ok and outcome.body.get("seqs") == []:
                saw_end_without_message()
                return True
        return response.status in (204, 404)

    def saw_end_without_message() -> None:
        chat.require(not message.acknowledged_text, f"{reply.id} has lost its committed chunks")
        # No later read may show the message.
        message.is_rejected = True

    def receive(event: ServerEvent) -> None:
        number = len(received)
        is_next = event.id == f"{reply.id}:{number}" and [event.data] == chunks[number : number + 1]
        chat.require(is_next, f"a reader of {reply.id} has received {event} after {received}")
        received.append(event.data)
        message.saw_committed("".join(received))
        cluster.timeline.count("a streamed chunk")

    await until(f"a reader has all of {reply.id}", has_read_all, PAUSE, chat.id)


def _stream_headers(chat: Chat, last_event_id: str) -> dict[str, str]:
    resumed = {"last-event-id": last_event_id} if last_event_id else {}
    return token_of(chat.user) | {"accept": "text/event-stream"} | resumed
