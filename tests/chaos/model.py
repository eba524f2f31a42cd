"""The model: what must, may and must not be in a chat, given what clients have sent and seen, and when.

Every message begins with a word that no other has. A response establishes facts from the moment it arrives, and binds
every request that begins from then on, which makes reads linearizable. A request without a response only makes things
possible, and does so for ever. Times are the driver's, and `NEVER` means that something is not known to have happened.

This follows the manual, and shares no code with the product.
"""

import json
import math
import re
from bisect import bisect_right
from dataclasses import dataclass, field
from itertools import chain
from typing import Any, NamedTuple

from timeline import Violation, now

NEVER = math.inf
WORD = re.compile(rb"word\d{5}")
# Nodes take clocks that differ by less than this many seconds to agree.
EXPIRY_TOLERANCE = 5
# The `expires_in_seconds` of the chats that must expire before a seed ends.
SHORT_EXPIRY = 15
# No window reaches this budget. The default policy keeps 400 messages, of which at least `WINDOW_MIN` are plain ones.
TOKEN_BUDGET = 1_000_000
WINDOW_MIN = 100

Event = dict[str, Any]


@dataclass(eq=False)
class Message:
    word: str
    role: str
    text: str
    # The start of `text` that the log must have if it has the message. Only a reply may be cut short.
    acknowledged_text: str
    # The message that this one is an edit of.
    replaces: "Message | None" = None
    # The result that is sent for this tool call.
    result: "Message | None" = None
    can_be_edited: bool = False
    may_be_replaced: bool = False
    may_be_queued: bool = False
    is_rejected: bool = False
    is_forked: bool = False
    # The requests with its text that have had no definite response, and when the last other one ended.
    open_requests: int = 0
    last_sent: float = 0

    def saw_committed(self, text: str) -> None:
        """Notes a start of a reply's text that a writer has had acknowledged, or that a reader has received."""
        self.acknowledged_text = max(self.acknowledged_text, text, key=len)

    def with_earlier_texts(self) -> list["Message"]:
        return [self, *(self.replaces.with_earlier_texts() if self.replaces else [])]


@dataclass(eq=False)
class Reply:
    id: str
    began: float
    # Since when it is known to have been opened, and to have ended or been rejected.
    opened: float = NEVER
    ended: float = NEVER
    # When a listing first showed its chat without a reply, although this one had been opened.
    unlisted: float = NEVER


class Listing(NamedTuple):
    order: str
    # The value of the filter `metadata.user`.
    label: str | None = None
    # The user whose token is sent in place of the API key.
    viewer: str | None = None

    def includes(self, chat: "Chat") -> bool:
        return {self.label, self.viewer} <= {None, chat.user}


class Stored(NamedTuple):
    # None if it was redacted before anybody saw it.
    message: Message | None
    since: float


@dataclass(eq=False)
class Chat:
    """One generation of an ID, from its creation to its erasure."""

    id: str
    generation: int
    creation_began: float
    expires_in: float = NEVER
    source: "Chat | None" = None

    # What clients have asked for, whether or not it has happened.
    sent: dict[str, Message] = field(default_factory=dict)
    replies: list[Reply] = field(default_factory=list)
    redactions_begun: set[str] = field(default_factory=set)
    rewinds_from: float = NEVER
    erasure_began: float = NEVER
    deletion_began: float = NEVER
    has_failed_fork: bool = False
    open_requests: int = 0

    # What is known to have happened, and since when.
    created: float = NEVER
    # The version before its first event. A reused ID continues the versions of the erased chat.
    first_version: int = 0
    log: dict[int, Stored] = field(default_factory=dict)
    redacted: dict[str, float] = field(default_factory=dict)
    rewound: dict[int, float] = field(default_factory=dict)
    erased: float = NEVER
    deleted: float = NEVER
    # Queued messages and replies, which have no seq yet.
    promised: list[Message] = field(default_factory=list)
    versions: list[tuple[float, int]] = field(default_factory=list)
    # Each `last_seq` that listings have shown, and since when.
    listed_lengths: dict[int, float] = field(default_factory=dict)
    # When the last acknowledged append began.
    renewed: float = 0

    @property
    def user(self) -> str:
        return self.id.partition("/")[0]

    def require(self, condition: object, otherwise: str) -> None:
        if not condition:
            raise Violation(otherwise, self.id)

    def is_described_by(self, conversation: dict[str, Any]) -> bool:
        """Whether a conversation with this chat's ID is this generation."""
        # A fork has the metadata of its source, and an ID that is never reused.
        return self.source is not None or conversation["metadata"]["generation"] == self.generation

    def version_at(self, time: float) -> int:
        known = bisect_right(self.versions, (time, NEVER))
        return self.versions[known - 1][1] if known else 0

    def length_at(self, time: float) -> int:
        read = (seq for seq, stored in self.log.items() if stored.since <= time)
        listed = (seq for seq, since in self.listed_lengths.items() if since <= time)
        return max(chain(read, listed), default=0)

    def earliest_expiry(self) -> float:
        return max(self.creation_began, self.renewed) + self.expires_in - EXPIRY_TOLERANCE

    def may_be_gone(self) -> bool:
        return self.erasure_began != NEVER or now() >= self.earliest_expiry()

    def may_be_redacted(self, word: str) -> bool:
        # A redaction reaches a fork that is still being copied.
        return word in self.redactions_begun or (self.source is not None and self.source.may_be_redacted(word))

    def may_have_redaction(self) -> bool:
        return any(map(self.may_be_redacted, self.sent))

    def first_rewound_by_edit(self, edited: int) -> int:
        """An edit between a tool call and its result also rewinds and copies the call."""
        for seq in range(1, edited):
            if seq not in self.log or seq + 1 not in self.log:
                return seq
            message = self.log[seq].message
            if message and message.result and message.result is not self.log[seq + 1].message:
                return seq
        return edited

    def inherit(self, source: "Chat", at_seq: int) -> None:
        """Takes over the facts about the first events of the source, as they were when the fork began."""
        # A message that was sent while the fork was being created belongs only to the source.
        self.sent = {word: message for word, message in source.sent.items() if message.is_forked}
        self.log = {seq: Stored(stored.message, now()) for seq, stored in source.log.items() if seq <= at_seq}
        self.redacted = {word: since for word, since in source.redacted.items() if since <= self.creation_began}
        self.rewinds_from = source.rewinds_from

    def saw_success(self, began: float, version: int | None) -> None:
        self.require(began < self.erased, f"it still responds, but was gone at {self.erased:.3f}")
        if version is not None and version > self.version_at(now()):
            self.versions.append((now(), version))

    def saw_missing(self) -> None:
        if self.erasure_began == NEVER:
            self.require(self.expires_in != NEVER, "it is gone, but nobody has erased it")
            self.require(now() >= self.earliest_expiry(), f"it has expired before {self.earliest_expiry():.3f}")
        self.erased = min(self.erased, now())

    def saw_stored(self, seq: int, message: Message | None) -> None:
        known = self.log.setdefault(seq, Stored(message, now()))
        if message and known.message:
            self.require(known.message is message, f"event {seq} was {known.message.word}, and is {message.word}")
        elif message:
            self.log[seq] = Stored(message, known.since)

    def saw_append(self, began: float, first_seq: int, messages: list[Message]) -> None:
        before = self.length_at(began)
        self.require(first_seq > before, f"an append got seq {first_seq}, after event {before} was stored")
        self.require(began < self.deleted, f"it took an append, but was deleted at {self.deleted:.3f}")
        for seq, message in enumerate(messages, first_seq):
            self.saw_stored(seq, message)

    def saw_log(self, began: float, events: list[Event], version: int | None) -> None:
        """Checks a linearizable read of the whole log, and learns from it."""
        self.check_log(events, written_by=began, redacted_by=began)
        self.saw_version(began, version, "its log")
        for event in events:
            seq = event["seq"]
            self.saw_stored(seq, self.message_of(event))
            if event.get("erased") and (message := self.log[seq].message):
                self.redacted.setdefault(message.word, now())
            if event.get("taken_back"):
                self.rewound.setdefault(seq, now())

    def message_of(self, event: Event) -> Message | None:
        """The message that an event has, unless it is redacted."""
        if event.get("erased"):
            return None
        text = event["parts"][0]["text"]
        message = self.sent.get(text.split()[0])
        if message is None:
            raise Violation(f"it has a text that was never sent to it: {text[:40]}", self.id)
        self.require(not message.is_rejected, f"it has {message.word}, which was rejected")
        is_whole = message.text.startswith(text) and text.startswith(message.acknowledged_text)
        self.require(is_whole and event["role"] == message.role, f"{message.word} has changed: {text[:80]}")
        return message

    def check_log(self, events: list[Event], written_by: float, redacted_by: float) -> None:
        """Checks a prefix of the log, which must have all writes and all redactions known by these times."""
        self.require([event["seq"] for event in events] == list(range(1, len(events) + 1)), "its seqs have a gap")
        self.require(len(events) >= self.length_at(written_by), f"event {len(events) + 1} is lost")
        originals: dict[str, int] = {}
        for event in events:
            seq, message = event["seq"], self.message_of(event)
            known = self.log[seq].message if seq in self.log else None
            if message:
                word = message.word
                self.require(known in (None, message), f"event {seq} is {word}, but was another message")
                self.require(self.redacted.get(word, NEVER) > redacted_by, f"event {seq} shows redacted {word}")
                if "copy_of" not in event:
                    self.require(originals.setdefault(word, seq) == seq, f"{word} is stored again as event {seq}")
            elif known:
                self.require(self.may_be_redacted(known.word), f"event {seq} is redacted, but nobody asked for that")
            if event.get("taken_back"):
                self.require(seq >= self.rewinds_from, f"event {seq} is rewound, but nobody asked for that")
            else:
                self.require(self.rewound.get(seq, NEVER) > written_by, f"rewound event {seq} is back")

    def check_restored(self, events: list[Event], backup_began: float, list_began: float) -> None:
        self.require(self.erased > list_began, f"the restore has brought it back, erased at {self.erased:.3f}")
        if self.created == NEVER:
            return
        # A backup lacks the open reply, so the messages that waited for it may join at other seqs.
        while len(events) > self.length_at(backup_began) and (last := self.message_of(events[-1])):
            if not last.may_be_queued:
                break
            events = events[:-1]
        self.check_log(events, written_by=backup_began, redacted_by=list_began)

    def check_missing_from_restore(self, backup_began: float, list_ended: float) -> None:
        may_have_expired = self.creation_began + self.expires_in - EXPIRY_TOLERANCE <= now()
        is_excused = self.created > backup_began or self.erasure_began < list_ended or may_have_expired
        self.require(is_excused, "the restore lacks it")

    def saw_version(self, began: float, version: int | None, read: str) -> None:
        known = self.version_at(began)
        self.require(version is None or version >= known, f"{read} has version {version}, after {known} was seen")
        self.saw_success(began, version)

    def saw_window(self, began: float, window: dict[str, Any]) -> None:
        """Checks that a window is current, and that all its messages belong there."""
        self.saw_version(began, window["version"], "its window")
        seqs = [message["seq"] for message in window["messages"]]
        self.require(len(seqs) == len(set(seqs)), "its window has an event twice")
        for message in window["messages"]:
            seq = message["seq"]
            self.require(self.rewound.get(seq, NEVER) > began, f"its window shows rewound event {seq}")
            for word in map(bytes.decode, WORD.findall(json.dumps(message).encode())):
                self.require(word in self.sent, f"its window has {word}, which was never sent to it")
                self.require(self.redacted.get(word, NEVER) > began, f"its window shows redacted {word}")
                self.saw_stored(seq, self.sent[word])

    def compare_window(self, began: float, window: dict[str, Any], later_log: list[Event]) -> None:
        """Checks that a window contains the end of the transcript, in order and without a gap.

        Nothing undoes a rewind or a redaction. So an event that a later log still shows has been in the transcript
        since it was stored. Tool rounds are not compared, since a window may omit or reorder them.
        """
        last_seq = max([self.length_at(began), *(message["seq"] for message in window["messages"])])
        expected = {}
        for event in later_log:
            message = self.message_of(event)
            is_plain = message and message.role != "tool" and not message.result
            if is_plain and not event.get("taken_back") and event["seq"] <= last_seq:
                expected[event["seq"]] = event["parts"]
        shown = {message["seq"]: message["parts"] for message in window["messages"] if message["seq"] in expected}
        newest = list(expected)[-max(len(shown), WINDOW_MIN) :]
        self.require(list(shown) == newest, f"its window omits or reorders events: {list(shown)} instead of {newest}")
        for seq, parts in shown.items():
            self.require(parts == expected[seq], f"its window has another text for event {seq}")

    def saw_row(self, began: float, row: dict[str, Any]) -> None:
        """Checks the fields of its row in a linearizable listing."""
        self.saw_version(began, row["version"], "its row in a listing")
        length = self.length_at(began)
        self.require(row["last_seq"] >= length, f"its row has last_seq {row['last_seq']}, after {length} was seen")
        self.listed_lengths.setdefault(row["last_seq"], now())
        self.require(row["metadata"]["user"] == self.user, "its row has the metadata of another user")
        if row["status"] == "active":
            self.require(began < self.deleted, f"its row is active, but it was deleted at {self.deleted:.3f}")
        else:
            self.require(self.deletion_began != NEVER, f"its row is {row['status']}, but nobody has deleted it")
        if row["replying"]:
            self.require(any(began < reply.ended for reply in self.replies), "its row shows a reply, but none is open")
            return
        for reply in self.replies:
            if reply.opened <= began:
                reply.unlisted = min(reply.unlisted, now())

    def saw_chunk_accepted(self, began: float, reply: Reply) -> None:
        """Only an open reply accepts a new chunk, so it was open during every earlier listing."""
        self.require(
            began < reply.unlisted, f"its row showed no reply at {reply.unlisted:.3f}, but {reply.id} was open"
        )

    def saw_frame(self, began: float, frame: dict[str, Any]) -> None:
        """Checks the content of a frame, on a stream that was opened at `began`."""
        match frame:
            case {"type": "event", "seq": seq, "event": event}:
                message = self.message_of(event)
                self.saw_stored(seq, message)
                if message:
                    self.require(
                        self.redacted.get(message.word, NEVER) > began, f"its stream shows redacted event {seq}"
                    )
                else:
                    self._check_streamed_redaction(seq)
            case {"type": "rewind", "range": {"from_seq": first}}:
                self.require(first >= self.rewinds_from, f"its stream rewinds event {first}, but nobody asked for that")
            case {"type": "erased", "seq": seq}:
                self._check_streamed_redaction(seq)
            case {"type": "erased"}:
                self.saw_missing()
            case {"type": "tombstoned"}:
                self.require(self.deletion_began != NEVER, "its stream has ended, but nobody has deleted it")
            case _:
                self.require(frame["type"] in ("window", "queue", "ping"), f"its stream has the frame {frame}")

    def _check_streamed_redaction(self, seq: int) -> None:
        if known := self.log[seq].message:
            self.require(self.may_be_redacted(known.word), f"its stream redacts event {seq}, but nobody asked for that")

    def unkept_promises(self, queue: list[Event]) -> list[str]:
        kept = [stored.message for stored in self.log.values()] + [self.message_of(event) for event in queue]
        return [message.word for message in self.promised if message not in kept]


class Erasure(NamedTuple):
    number: int
    chat: Chat
    began: float
    messages: list[Message]

    def destroyed_words(self) -> set[str]:
        """The words that no file may have once it has finished. A fork or a later request keeps a word alive."""
        return {
            message.word
            for message in self.messages
            if not message.is_forked and not message.open_requests and message.last_sent <= self.began
        }


class Model:
    def __init__(self) -> None:
        # The generations of each ID, oldest first.
        self.chats: dict[str, list[Chat]] = {}
        self.erasures: list[Erasure] = []
        self._words = 0

    def new_message(self, chat: Chat, role: str, rest: str = "") -> Message:
        self._words += 1
        word = f"word{self._words:05}"
        text = f"{word} {rest}."
        chat.sent[word] = Message(word, role, text, acknowledged_text=text)
        return chat.sent[word]

    def saw_listing(self, began: float, listing: Listing, rows: list[dict[str, Any]]) -> None:
        """Checks a linearizable listing that fits on one page."""
        listed: set[Chat] = set()
        for row in rows:
            chat = next((chat for chat in self.chats.get(row["id"], []) if chat.is_described_by(row)), None)
            if chat is None:
                raise Violation("it is listed, but nobody has created it", row["id"])
            chat.require(listing.includes(chat), f"it is listed for another user: {listing}")
            chat.require(chat not in listed, "it is listed twice")
            chat.saw_row(began, row)
            listed.add(chat)
        for chat in filter(listing.includes, chain.from_iterable(self.chats.values())):
            must_exist = chat.created <= began and not chat.may_be_gone()
            chat.require(chat in listed or not must_exist, f"a listing omits it, which began at {began:.3f}")
        # Times have a fixed width, so they sort as text.
        keys = [row["id" if listing.order == "id" else f"{listing.order}_at"] for row in rows]
        if keys != sorted(keys, reverse=listing.order != "id"):
            raise Violation(f"its rows are not in the order {listing.order}: {keys}", "listing")
