"""Clients. They share a few chats, use any node, retry, and sometimes give up. The model sees all that they see."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Sequence
from itertools import count
from typing import Any, NamedTuple

from cluster import Cluster, Response
from model import NEVER, SHORT_EXPIRY, TOKEN_BUDGET, Chat, Erasure, Message, Model, Reply
from pages import read_reply
from plan import some_of
from reads import LISTINGS, path_of, read_as_another_user, read_listing, read_log, read_window
from timeline import now
from users import USERS

CLIENTS = 5
CHATS = 8
# A chat is read in one page of 1,000 events.
EVENTS_MAX = 700
# The store keeps the locations of messages in runs of 256.
LONG_CHAT = 300
NOT_APPLIED = ("unavailable", "draining", "rate_limited")
UNKNOWN = ("unknown_outcome", "internal")

Action = Callable[[Chat], Awaitable[object]]


class Outcome(NamedTuple):
    """The last response to a request, and when its first attempt began."""

    response: Response
    began: float
    has_unknown_attempt: bool


def event_of(message: Message) -> dict[str, Any]:
    return {"role": message.role, "content": message.text}


class Clients:
    def __init__(self, cluster: Cluster, model: Model) -> None:
        self._cluster = cluster
        self._model = model
        self._random = random = cluster.plan.random_for("clients")
        self._timeline = cluster.timeline
        self._chats: list[Chat] = []
        self._replies: list[asyncio.Task[None]] = []
        self._numbers = count(1)
        self._last_seq_chosen: dict[Chat, int] = {}
        optional: list[Action] = [self._call_tool, self._reply, self._edit, self._rewind, self._fork, self._delete]
        self.features = [*some_of(random, optional, 0.6), *some_of(random, [self._redact, self._erase], 0.8)]
        self._actions = [self.append, self.append, self._read, self._read_window, self._list, *self.features]
        self._expiries = random.choice([[NEVER], [NEVER, NEVER, SHORT_EXPIRY, 3600]])
        if cluster.plan.nodes == 1:
            # A single node has no other clock to correct its own.
            self._expiries = [NEVER]
        self._has_long_chat = random.random() < 0.5

    async def prepare(self) -> None:
        while len(self._chats) < CHATS:
            await self._create()
        for chat in self._chats:
            await self.append(chat)
        oldest = self._chats[0]
        while self._has_long_chat and oldest.erased == NEVER and oldest.length_at(now()) < LONG_CHAT:
            await self._append_all(oldest, [self._new_message(oldest) for _ in range(50)])

    async def run(self) -> None:
        self._cluster.acknowledged_writes = 0
        await self._cluster.concurrently(*(self._work() for _ in range(CLIENTS)))
        await asyncio.gather(*self._replies)

    async def create_lasting_chat(self) -> Chat:
        self._expiries = [NEVER]
        while not (chat := await self._create()):
            await asyncio.sleep(1)
        return chat

    async def _work(self) -> None:
        random, pause = self._random, self._cluster.plan.client_pause
        while not self._cluster.workload_ended.is_set():
            await asyncio.sleep(random.uniform(0, pause / 2))
            is_burst = await self._timeline.await_target(random.uniform(0, pause * 1.5))
            self._chats = [chat for chat in self._chats if chat.erased == NEVER and len(chat.log) < EVENTS_MAX]
            # A deleted chat rejects writes, so it does not count.
            if sum(chat.deleted == NEVER for chat in self._chats) < CHATS:
                await self._create()
            if not self._chats:
                continue
            # The oldest chat gets a third of the work, so that clients meet there.
            chat = self._chats[0] if random.random() < 0.3 else random.choice(self._chats)
            chat.open_requests += 1
            for _ in range(random.randint(2, 6) if is_burst else 1):
                await random.choice(self._actions)(chat)
            chat.open_requests -= 1

    async def _send(
        self, chat: Chat, method: str, rest: str, body: object = None, messages: Sequence[Message] = (), tries: int = 4
    ) -> Outcome:
        """Sends a write, and repeats it while that may help. `messages` are those whose texts it carries."""
        began, has_unknown_attempt = now(), False
        for message in messages:
            message.open_requests += 1
        for _ in range(self._random.randint(1, tries)):
            node, sent = self._cluster.any_node(), now()
            response = await node.request(method, path_of(chat.id, rest), body, self._random.choice([1, 15, 15]))
            request = " ".join([method, rest or "/", *(message.word for message in messages[:3])])
            result = f"{response.status} {response.error or json.dumps(response.body)[:100]}"
            self._timeline.note_request(chat.id, f"{request} at {node.name} since {sent:.3f}: {result}")
            chat.require(response.status != 500 or self._cluster.excuses(response), f"{request}: {response}")
            has_unknown_attempt |= response.error in UNKNOWN
            if response.error not in NOT_APPLIED + UNKNOWN:
                break
            await asyncio.sleep(self._random.uniform(0, 0.5))
        self._cluster.acknowledged_writes += response.is_ok
        # An attempt with an unknown outcome may still arrive at any time.
        chat.open_requests += has_unknown_attempt
        for message in messages:
            message.open_requests -= not has_unknown_attempt
            message.last_sent = now()
        return Outcome(response, began, has_unknown_attempt)

    async def _change(
        self, action: str, chat: Chat, method: str, rest: str, body: object = None, messages: Sequence[Message] = ()
    ) -> Outcome:
        """Sends a write to a chat that exists, and tells the model what any such write shows."""
        outcome = await self._send(chat, method, rest, body, messages)
        if outcome.response.is_ok:
            chat.saw_success(outcome.began, (outcome.response.body or {}).get("version"))
            self._timeline.count(action)
        elif outcome.response.status == 404:
            chat.saw_missing()
        return outcome

    def _new_message(self, chat: Chat, role: str | None = None) -> Message:
        filler = self._random.randbytes(self._random.choice([4] * 60 + [200] * 6 + [8000])).hex()
        message = self._model.new_message(chat, role or self._random.choice(["user", "assistant"]), filler)
        message.can_be_edited = role is None
        return message

    def _choose_event(self, chat: Chat) -> tuple[int, Message] | None:
        """A stored message: often a recent one, or the same as last time."""
        known = {seq: stored.message for seq, stored in sorted(chat.log.items()) if stored.message}
        if not known:
            return None
        seqs = list(known)
        choices = [self._random.choice(seqs), self._random.choice(seqs[-4:])]
        seq = self._last_seq_chosen[chat] = self._random.choice([*choices, self._last_seq_chosen.get(chat, seqs[-1])])
        return seq, known[seq]

    async def _put(self, chat: Chat, body: object) -> bool:
        """Creates a chat. One whose creation has an unknown outcome is never used."""
        self._model.chats.setdefault(chat.id, []).append(chat)
        outcome = await self._send(chat, "PUT", "", body, tries=1)
        if outcome.response.is_ok:
            chat.require(outcome.response.status == 201, "it existed before it was created")
            chat.created = now()
            chat.first_version = 0 if chat.source else outcome.response.body["version"]
            self._chats.append(chat)
        elif not outcome.has_unknown_attempt:
            self._model.chats[chat.id].pop()
        return outcome.response.is_ok

    async def _create(self) -> Chat | None:
        newest = [generations[-1] for generations in self._model.chats.values() if generations]
        # The manual warns that a late request for an erased chat can reach the next one with its ID.
        free = [old.id for old in newest if old.erased < now() and not old.open_requests and not old.source]
        number = next(self._numbers)
        is_reused = bool(free) and self._random.random() < 0.5
        chat_id = self._random.choice(free) if is_reused else f"{self._random.choice(USERS)}/chat-{number}"
        chat = Chat(chat_id, number, now(), self._random.choice(self._expiries))
        expiry = {} if chat.expires_in == NEVER else {"expires_in_seconds": chat.expires_in}
        settings = {"token_budget": TOKEN_BUDGET, "metadata": {"generation": number, "user": chat.user}}
        if not await self._put(chat, {**settings, **expiry}):
            return None
        if is_reused:
            self._timeline.count("a reused ID")
        return chat

    async def _fork(self, source: Chat) -> None:
        chosen = self._choose_event(source)
        if not chosen or source.expires_in != NEVER or len(self._chats) > CHATS + 2:
            return
        at_seq, number = chosen[0], next(self._numbers)
        fork = Chat(f"{source.user}/fork-{number}", number, now(), source=source)
        self._timeline.note_request(fork.id, f"is a fork of {source.id} at event {at_seq}")
        for message in source.sent.values():
            message.is_forked = True
        if await self._put(fork, {"fork_of": {"id": source.id, "at_seq": at_seq}}):
            source.saw_success(fork.creation_began, None)
            fork.inherit(source, at_seq)
            self._timeline.count("a fork")
        else:
            source.has_failed_fork = True

    async def append(self, chat: Chat) -> bool:
        return await self._append_all(chat, [self._new_message(chat) for _ in range(self._random.choice([1, 1, 1, 4]))])

    async def _append_all(self, chat: Chat, messages: list[Message], **fields: object) -> bool:
        """Appends messages with these further fields, and returns whether they were stored."""
        body: dict[str, Any] = {"idempotency_key": messages[0].word}
        body["events"] = [event_of(message) | fields for message in messages]
        version = chat.version_at(now())
        if self._random.random() < 0.2:
            body["if_version"] = max(version - self._random.choice([0, 0, 1]), 0)
        elif not fields and all(message.role == "user" for message in messages):
            body["if_replying"] = self._random.choice(["reject", "stop", "queue", "queue"])
            for message in messages:
                message.may_be_queued = body["if_replying"] == "queue"
        response, began, has_unknown_attempt = await self._change("an append", chat, "POST", "/events", body, messages)
        if not response.is_ok:
            for message in messages:
                message.is_rejected = not has_unknown_attempt
            return False
        chat.require(body.get("if_version", version) >= version, "an append with an outdated `if_version` succeeded")
        if "queued" in response.body:
            chat.promised += messages
            self._timeline.count("a queued message")
            return False
        chat.saw_append(began, response.body["first_seq"], messages)
        chat.renewed = max(chat.renewed, began)
        return True

    async def _call_tool(self, chat: Chat) -> None:
        call = self._new_message(chat, "assistant")
        call.result = self._new_message(chat, "tool")
        call_id = f"call-{next(self._numbers)}"
        calls = [{"id": call_id, "type": "function", "function": {"name": "look_up", "arguments": "{}"}}]
        if await self._append_all(chat, [call], tool_calls=calls):
            await asyncio.sleep(self._random.uniform(0, 0.5))
            await self._append_all(chat, [call.result], tool_call_id=call_id)

    async def _reply(self, chat: Chat) -> None:
        reply = Reply(f"reply-{next(self._numbers)}", now())
        chat.replies.append(reply)
        body = {"format": "text", "idle_seconds": 5}
        response, _, has_unknown_attempt = await self._change("a reply", chat, "PUT", f"/replies/{reply.id}", body)
        if response.status == 201:
            reply.opened = now()
            chat.open_requests += 1
            writing = self._write_reply(chat, reply, response.body["writer"])
            self._replies.append(self._cluster.tasks.create_task(writing))
        elif not has_unknown_attempt:
            reply.ended = now()

    async def _write_reply(self, chat: Chat, reply: Reply, writer: str) -> None:
        path = f"/replies/{reply.id}"
        message = self._model.new_message(chat, "assistant", "in four chunks")
        message.acknowledged_text = ""
        first, *others = message.text.split()
        chunks = [first, *(f" {other}" for other in others)]
        reading = self._cluster.tasks.create_task(read_reply(self._cluster, chat, reply, message, chunks))
        for number, chunk in enumerate(chunks):
            rest = f"{path}/chunks?writer={writer}&from={number}"
            response, began, _ = await self._send(chat, "POST", rest, {"chunks": [chunk]}, [message])
            if not response.is_ok:
                break
            chat.saw_chunk_accepted(began, reply)
            message.saw_committed("".join(chunks[: number + 1]))
            await asyncio.sleep(self._random.uniform(0, 1))
        if message.acknowledged_text:
            chat.promised.append(message)
        # Without an end, the server abandons the reply.
        is_ended = self._random.random() < 0.8
        if is_ended and (await self._send(chat, "POST", f"{path}/end?writer={writer}", {})).response.is_ok:
            reply.ended = now()
        await reading
        chat.open_requests -= 1

    async def _edit(self, chat: Chat) -> None:
        chosen = self._choose_event(chat)
        if not chosen or not chosen[1].can_be_edited:
            return
        seq, old = chosen
        # An edit copies all later events. So that of an early message changes nothing.
        new = old
        if seq > len(chat.log) - 8 and self._random.random() < 0.7:
            new = self._new_message(chat, old.role)
            new.replaces, new.can_be_edited = old, True
            old.may_be_replaced = True
            chat.rewinds_from = min(chat.rewinds_from, chat.first_rewound_by_edit(seq))
        body = {"event": event_of(new), "idempotency_key": f"edit-{next(self._numbers)}"}
        response, began, has_unknown_attempt = await self._change("an edit", chat, "PUT", f"/events/{seq}", body, [new])
        if new is old:
            return
        if response.is_ok:
            chat.saw_append(began, response.body["seq"], [new])
            chat.rewound.setdefault(seq, now())
        else:
            new.is_rejected = not has_unknown_attempt

    async def _rewind(self, chat: Chat) -> None:
        to_seq = max(len(chat.log) - self._random.randint(0, 3), 0)
        chat.rewinds_from = min(chat.rewinds_from, to_seq + 1)
        response, _, _ = await self._change("a rewind", chat, "POST", "/rewind", {"to_seq": to_seq})
        if response.is_ok:
            for event in response.body["events"]:
                chat.rewound.setdefault(event["seq"], now())

    async def _redact(self, chat: Chat) -> None:
        if not (chosen := self._choose_event(chat)):
            return
        seq, messages = chosen[0], chosen[1].with_earlier_texts()
        chat.redactions_begun.update(message.word for message in messages)
        response, began, _ = await self._change("a redaction", chat, "DELETE", f"/events/{seq}")
        if response.is_ok:
            # Only the redaction of a message's newest text also reaches its earlier ones.
            if messages[0].may_be_replaced:
                messages = messages[:1]
            is_first = not any(earlier.number == response.body["erasure"] for earlier in self._model.erasures)
            if is_first and messages[0].word not in chat.redacted:
                self._model.erasures.append(Erasure(response.body["erasure"], chat, began, messages))
            for message in messages:
                chat.redacted.setdefault(message.word, now())

    async def _erase(self, chat: Chat) -> None:
        # Most chats should live long enough to have a history.
        if self._random.random() < (0.9 if len(chat.log) >= LONG_CHAT else 0.5):
            return
        chat.erasure_began = min(chat.erasure_began, now())
        response, _, _ = await self._send(chat, "DELETE", "?erase=true")
        if response.is_ok:
            if chat.expires_in == NEVER and chat.erased == NEVER:
                erasure = Erasure(response.body["erasure"], chat, chat.erasure_began, list(chat.sent.values()))
                self._model.erasures.append(erasure)
            chat.saw_missing()
            self._timeline.count("an erasure")
            await self._read(chat)

    async def _delete(self, chat: Chat) -> None:
        if self._random.random() < 0.9:
            return
        chat.deletion_began = min(chat.deletion_began, now())
        if (await self._change("a deletion", chat, "DELETE", "")).response.is_ok:
            chat.deleted = min(chat.deleted, now())

    async def _read(self, chat: Chat) -> None:
        await read_log(self._cluster, self._cluster.any_node(), chat)
        if self._random.random() < 0.2:
            rest = self._random.choice(["", "/events", "/window", "/stream?cursor=0", "/replies"])
            await read_as_another_user(self._cluster, self._cluster.any_node(), chat, rest)

    async def _read_window(self, chat: Chat) -> None:
        await read_window(self._cluster, self._cluster.any_node(), chat)

    async def _list(self, _: Chat) -> None:
        await read_listing(self._cluster, self._cluster.any_node(), self._model, self._random.choice(LISTINGS))
