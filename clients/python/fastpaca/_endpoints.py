"""The state of a client, and one method for each endpoint."""

from __future__ import annotations

import json
import os
import sys
import threading
import time
import uuid
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, Literal, TypeVar, cast

import httpx2

from . import _server
from ._data.cache import CACHE_BYTES, Cache
from ._data.ids import Id, conversation_id
from ._data.messages import annotated, has_result
from ._due_turn import due_turn, is_conditional
from ._http import Http, Refused, links, path, patient, present, tokens
from ._http.errors import ignoring
from ._http.pages import PAGE_MAX, full_page, list_query, only_owned
from ._http.transport import Received, node_urls, pause
from ._http.watch import changed_pages
from ._model_call import budget
from ._reply import IDLE_SECONDS, RESTART_SECONDS
from ._runtime import Runtime, Tasks
from ._types import (
    Appended,
    BatchOptions,
    ConversationPage,
    EventsQuery,
    FollowQuery,
    FoundConversations,
    Json,
    ListFilters,
    ListQuery,
    ModelCall,
    PutOptions,
    RewindOptions,
    SyncOptions,
    SyncResponse,
    WindowOptions,
)

if TYPE_CHECKING:
    from typing_extensions import Unpack

Self = TypeVar("Self", bound="Client")
# A default value that distinguishes an omitted argument from an explicit `None`.
OMITTED: Any = object()


class Client:
    """The state and the synchronous methods that `Fastpaca` and `AsyncFastpaca` share."""

    _http: Http
    _runtime: Callable[[bool], Runtime]

    def __init__(
        self,
        url: str | Sequence[str] | None = None,
        key: str | None = None,
        timeout: float = 35,
        *,
        key_name: str | None = None,
        trust_env: bool = True,
        cache_bytes: int = CACHE_BYTES,
    ) -> None:
        """Creates a client, which connects at its first request.

        Args:
            url: The server's URL, or the URLs of several nodes, as a list or separated by commas. If a node fails, the
                client tries the next. Defaults to the environment variable `FASTPACA_URL`, or else to
                `http://localhost:4000`.
            key: The API key. Defaults to the first key in the environment variable `FASTPACA_API_KEY`. If that is not
                set either, requests are sent without a key.
            timeout: How many seconds each attempt of a request waits for the server, at most. Defaults to 35. With
                several URLs, the client moves on to an untried node after about 10 seconds. A long poll adds its
                `wait`.
            key_name: The name of `key` in the server's keys file, which is needed only to sign browser tokens. If you
                omit it, `token` raises `ValueError`.
            trust_env: Whether to use the proxies and certificates that environment variables such as `HTTPS_PROXY`
                configure. Defaults to `True`.
            cache_bytes: The maximum size in bytes of the in-memory cache in which framework adapters keep recently read
                messages, so that they download only new messages. Defaults to 128 MiB.
        """
        url = url or os.environ.get("FASTPACA_URL") or "http://localhost:4000"
        if key is None:
            # Use the first key. The server reads the same variable, and accepts several keys separated by commas.
            key = os.environ.get("FASTPACA_API_KEY", "").split(",")[0].strip()
        self.key = key or None
        self.key_name = key_name
        self._http = Http(type(self)._runtime(trust_env), url, key, timeout, trust_env)
        self._cache = Cache(cache_bytes)
        # Counts, by conversation ID, the failed probes since `complete` last succeeded. A probe is a model request in a
        # form that the provider has rejected before, sent to test whether requests must still be simplified.
        self._failed_probes: dict[str, int] = {}
        self._summarising: dict[str, object] = {}
        # Once this flag is set, a window read that starts a background summary also waits for that summary. The flag is
        # set when an event loop ends during a summary, as happens with one `asyncio.run` for each job.
        self._waits_for_summaries = threading.Event()
        self._checked: set[bytes] = set()
        # The functions that stop this client's calls of `work`.
        self._on_close: set[Callable[[], None]] = set()
        self._server: _server.Server | None = None

    @classmethod
    def embedded(cls: type[Self], path: str | os.PathLike[str] | None = None, **settings: object) -> Self:
        """Starts a local server as a child process, and returns a client for it.

        The server stops when its last client is closed, or when this process exits. If this process has the path open
        already, the client connects to the running server. No other process can open the path meanwhile.

        Args:
            path: The folder for the data. Defaults to a temporary folder, which is removed when the server stops.
            settings: The server's settings, in lower case and without `FASTPACA_`, such as `indexed_metadata="user"`.
        """
        server = _server.open(path, settings)
        client = cls(server.url, server.key, key_name=_server.KEY_NAME, trust_env=False)
        client._server = server
        server.use(client._http)
        return client

    def __getstate__(self) -> Json:
        """Lets process pools and job queues pickle a client. The copy opens its own connections."""
        arguments: Json = {"key": self.key or "", "key_name": self.key_name, "trust_env": self._http.trust_env}
        arguments["cache_bytes"] = self._cache.bytes_max
        return {"url": self._http.urls, "timeout": self.timeout, "headers": self.headers, **arguments}

    def __setstate__(self, state: Json) -> None:
        headers = state.pop("headers")
        Client.__init__(self, **state)
        self.headers = headers

    @property
    def url(self) -> str:
        """The URL of the node that the client currently prefers."""
        return self._http.urls[0]

    @url.setter
    def url(self, url: str | Sequence[str]) -> None:
        self._http.urls = node_urls(url)

    @property
    def timeout(self) -> float:
        """How many seconds each attempt of a request waits for the server."""
        return self._http.timeout

    @timeout.setter
    def timeout(self, seconds: float) -> None:
        self._http.timeout = seconds

    @property
    def headers(self) -> dict[str, str]:
        """The HTTP headers that are sent with every request. You can add your own."""
        return self._http.headers

    @headers.setter
    def headers(self, headers: dict[str, str]) -> None:
        self._http.headers = headers

    def token(
        self,
        user: str,
        *,
        conversation: Id | None = None,
        prefix: str | None = None,
        see: Literal["text", "messages", "all"] = "text",
        metadata: Sequence[str] = (),
        stop: bool = False,
        seconds: int = 600,
        follow_seconds: int | None = None,
        at_version: int | None = OMITTED,
        fingerprint: str | None = OMITTED,
    ) -> str:
        """Signs a token with which a browser can read conversations directly. This sends no request.

        Args:
            user: The ID of the user who receives the token. The server's limits for tokens apply to each user
                separately.
            conversation: The ID of the one conversation that the token may read. You must pass exactly one of
                `conversation` and `prefix`.
            prefix: Lets the token list and read all conversations whose ID begins with this string, which must end in
                `/`. You must pass exactly one of `conversation` and `prefix`.
            see: What the token's holder may read. `"text"`, the default, is the text and files of the user and the
                assistant. `"messages"` adds tool calls, results, reasoning, and the messages' metadata and token
                counts. `"all"` adds system messages, summaries, windows, settings and all of the conversation's
                metadata.
            metadata: The keys of the conversation's metadata that the token's holder may read, such as `["title"]`. By
                default, none of the conversation's metadata is visible, except with `see="all"`, which shows all of it.
                With `see="text"`, the listed keys are also visible where `patch_event` has set them on a message,
                except to a share token.
            stop: Whether the token's holder may stop streaming replies. Defaults to `False`.
            seconds: How long the token is valid, at most 3,600 seconds. Defaults to 600.
            follow_seconds: The number of seconds after signing at which the server closes the conversation streams that
                were opened with this token. At most 3,600. Defaults to the value of `seconds`, so the streams close
                when the token expires.
            at_version: Makes a share token, which shows only the transcript as it was at this version. Take the value
                from the handle's `fingerprint()`. By default, the token also shows later messages.
            fingerprint: For a share token: the digest of the shared messages. The handle's `fingerprint()` returns both
                this digest and `at_version`. By default, no digest is checked, so after a restore or an import the
                token may show messages that were never shared.
        """
        if not (self.key and self.key_name):
            raise ValueError("tokens are signed with a named key: pass its secret as `key`, and its `key_name`")
        if (conversation is None) == (prefix is None):
            raise ValueError("a token needs either `conversation` or `prefix`")
        share = {"at_version": at_version, "fingerprint": fingerprint}
        if at_version is None or str(at_version) == "":
            raise ValueError("`at_version` has no value. Without it, the token would also show later messages")
        if fingerprint in (None, ""):
            risk = "After a restore or an import, the token may show messages that were not shared."
            self._http.warn_once("fingerprint", f"token() got no value for `fingerprint`. {risk}")
        share = present(**{name: value for name, value in share.items() if value is not OMITTED})
        if "at_version" in share and conversation is None:
            raise ValueError("a share token needs `conversation`")
        now = int(time.time())
        claims = present(
            aud="fastpaca-share" if "at_version" in share else "fastpaca",
            sub=str(user),
            exp=now + seconds,
            conversation=None if conversation is None else conversation_id(conversation),
            prefix=prefix,
            see=see,
            metadata=[metadata] if isinstance(metadata, str) else list(metadata),
            stop=stop,
            follow_until=None if follow_seconds is None else now + follow_seconds,
            **share,
        )
        return tokens.sign(claims, self.key_name, self.key)

    def file_url(self, link: str) -> str:
        """Returns the absolute URL of a file's link from `media="link"`. Any other URL is returned unchanged."""
        return self.url + link if link.startswith("/v1/") else link

    def _twin(self, kind: type[Self], http: Http) -> Self:
        """Returns a client of the class `kind` that sends through `http`, and shares all other state with this one."""
        client = object.__new__(kind)
        vars(client).update(vars(self), _http=http)
        return client


class Endpoints(Client):
    """The methods of `AsyncFastpaca` that a conversation's handle uses too."""

    _runtime = Tasks

    async def conversations(
        self, /, *, q: str | None = None, max_results: int | None = None, **options: Unpack[ListQuery]
    ) -> AsyncGenerator[Json, None]:
        """Yields every conversation that matches the filters. For one page with a cursor, use `conversation_page`.

        Args:
            q: Yields only conversations that contain all of these search terms, in their messages or in string values
                of their metadata, such as a title. By default, conversations are not filtered by their content.
            max_results: Stops after this many conversations. By default, there is no limit.
        """
        query = list_query(options)
        left = sys.maxsize if max_results is None else max_results
        if max_results is not None:
            query["limit"] = query.get("limit") or min(max_results, PAGE_MAX)
        while left > 0:
            page = await self._http.json("GET", "/v1/conversations", q=q, **query)
            if page.get("trimmed"):
                self._http.warn_once("trimmed", "Some archived messages were not searched. search() reports this.")
            found = only_owned(page["conversations"], options)
            for conversation in found[:left]:
                yield conversation
            left -= len(found)
            if page["next_cursor"] is None:
                return
            query["cursor"] = page["next_cursor"]

    async def conversation_page(self, /, **options: Unpack[ListQuery]) -> ConversationPage:
        """Returns one page of the conversations that match the filters, with up to `limit` (by default 20) entries.

        For the next page, pass the same filters, and the result's `next_cursor` as `cursor`.
        """
        page = await full_page(self._http, "/v1/conversations", "conversations", list_query(options))
        return {"conversations": only_owned(page["conversations"], options), "next_cursor": page["next_cursor"]}

    async def watch_conversations(
        self, /, *, wait: int = 55, **filters: Unpack[ListFilters]
    ) -> AsyncGenerator[ConversationPage, None]:
        """Yields the first page of a listing now, and again whenever that page changes, as a sidebar needs.

        Filter by a metadata key that the server indexes (`FASTPACA_INDEXED_METADATA`), or by `queue`. After the first
        page, transient errors are retried indefinitely.

        In a web server, use `AsyncFastpaca`. The blocking iterator returns only when the list changes, so it keeps its
        thread after the reader has left.

        Args:
            wait: How many seconds each request waits for a change, from 1 to 60. Keep it below your proxy's timeout.
                Defaults to 55.

        Example:
            for page in fp.watch_conversations(metadata={"user": "42"}, limit=30):
                show(page["conversations"])
        """
        if not 1 <= wait <= 60:
            raise ValueError(f"`wait` must be from 1 to 60 seconds, not {wait!r}")
        async with aclosing(changed_pages(self._http, {"order": "updated"} | list_query(filters), wait)) as pages:
            async for page in pages:
                yield page | {"conversations": only_owned(page["conversations"], filters)}

    async def search(self, /, q: str, **options: Unpack[ListQuery]) -> FoundConversations:
        """Returns one page of the conversations that match the search terms `q` and the filters, newest first.

        Each conversation has a `hit` that shows the match.
        """
        query = list_query(options) | {"q": q}
        page = await full_page(self._http, "/v1/conversations", "conversations", query)
        return cast(FoundConversations, page | {"conversations": only_owned(page["conversations"], options)})

    async def put(self, /, conversation: Id, **settings: Unpack[PutOptions]) -> Json:
        """Creates a conversation, or changes only the settings that you pass. Dropping metadata needs `if_version`."""
        return await self._http.json("PUT", path(conversation), dict(settings))

    async def create(self, /, conversation: Id, **settings: Unpack[PutOptions]) -> Json:
        """Creates a conversation and returns it. If it exists already, returns it unchanged, with its own metadata."""
        # A fork inherits its settings.
        body = dict(settings) if settings.get("fork_of") else {**budget.default_settings({}), **settings}
        with ignoring("precondition_failed"):
            response = await self._http.exchange("PUT", path(conversation), body, {}, {"if-none-match": "*"})
            return response.body
        return await self.get(conversation)

    async def get(self, conversation: Id) -> Json:
        """Returns a conversation's settings, metadata and state, such as its `version`, without its messages."""
        return await self._http.json("GET", path(conversation))

    async def append(
        self,
        /,
        conversation: Id,
        event: Any,
        idempotency_key: str | None = None,
        if_version: int | None = None,
        *,
        if_transcript: int | None = None,
        **options: Unpack[BatchOptions],
    ) -> Appended:
        """Appends messages, atomically and exactly once. Unlike a handle, it needs `create` for a new conversation.

        Args:
            event: One message, or a list of messages.
            idempotency_key: Identifies this write, so that repeating it changes nothing. If your job can run again
                after a crash, derive the key from the job's ID, with a different key for each write. Defaults to a
                random key, which covers the client's own retries.
            if_version: Appends only if the conversation is still at this version, and otherwise raises `Refused` with
                the code `conflict`. By default, the version is not checked.
            if_transcript: Like `if_version`, but allows notes, summaries and changes of metadata since that version.
                Raises `Refused` with the code `moved_on`. By default, the transcript is not checked.
        """
        if "replace" in options:
            raise TypeError("the option `replace` was removed. Use `sync`, `edit` or `rewind_to`.")
        event = annotated(event, options.pop("pin", False), options.pop("usage", None))
        body = present(idempotency_key=idempotency_key or str(uuid.uuid4()), **options)
        body |= present(if_version=if_version, if_transcript=if_transcript)
        body["events" if isinstance(event, list) else "event"] = event
        turn = due_turn(conversation)
        if turn and turn.is_between_replies and not is_conditional(body):
            body["if_transcript"] = turn.version
        appended = await self._write(conversation, "events", body)
        if turn:
            turn.note_write(appended)
        return cast(Appended, appended)

    async def sync(self, /, conversation: Id, messages: Sequence[Any], **options: Unpack[SyncOptions]) -> SyncResponse:
        """Compares a list of messages with the stored transcript, and appends the new ones.

        This uploads the whole list. A handle's `sync` uploads only the new messages.
        """
        body = {"idempotency_key": str(uuid.uuid4())} | present(messages=list(messages), **options)
        return cast(SyncResponse, await self._write(conversation, "sync", body))

    async def _write(self, conversation: Id, action: str, body: Json) -> Json:
        """Sends an append or a sync. A write with a tool result is retried for longer, to avoid rerunning the tool."""
        new = [body.get("event"), *body.get("events", ()), *body.get("messages", ())[-1:]]
        with patient(IDLE_SECONDS + RESTART_SECONDS if any(map(has_result, new)) else 0):
            return await self._http.json("POST", path(conversation, action), body)

    async def events(
        self, /, conversation: Id, from_seq: int = 1, to_seq: int | None = None, **options: Unpack[EventsQuery]
    ) -> AsyncGenerator[Json, None]:
        """Yields the events of a conversation's log, including notes and rewound messages.

        Args:
            from_seq: The seq (position in the log) of the first event to read. `-N` reads the last N events. Defaults
                to 1, the start of the log.
            to_seq: The seq of the last event to read. Defaults to the end of the log.
        """
        query: Json = {**options, "from_seq": None if from_seq == 1 else from_seq, "to_seq": to_seq}
        while True:
            page = await self._http.json("GET", path(conversation, "events"), **query)
            for event in page["events"]:
                yield event
            if not page["has_more"]:
                return
            # Continue from the cursor, and drop the parameters that selected the first page's starting point.
            start = "to_seq" if query.get("order") == "desc" else "from_seq"
            query |= {"cursor": page["next_cursor"], start: None, "after": None}

    async def download(self, link: str) -> bytes:
        """Returns the content of a file, given its link from a read with `media="link"`, or its `file_url`."""
        return (await links.download(self._http, link))[0]

    async def window(self, /, conversation: Id, **options: Unpack[WindowOptions]) -> Json:
        """Returns the messages that fit the token budget. With `format`, the result has them as a `request`.

        Pass `context_tokens`, `instructions` and `tools` to make the whole model call fit, not only its messages.
        """
        return (await self._read_for_call(conversation, "window", *budget.split(options))).body

    async def _read_for_call(self, conversation: Id, resource: str, call: ModelCall, query: Json) -> Received:
        read = await self._http.exchange(
            "POST" if call else "GET", path(conversation, resource), {**call} or None, query
        )
        if truncation := read.body.get("truncation"):
            self._http.warn_once("truncation", budget.TRUNCATED.format(**truncation))
        if read.body.get("unread_reasoning_tokens"):
            self._http.warn_once("unread_reasoning", budget.UNREAD_REASONING)
        return read

    async def rewind(self, /, conversation: Id, to_seq: int, **options: Unpack[RewindOptions]) -> Json:
        """Takes every event after `to_seq` out of the transcript, or the newest N for `-N`.

        The events stay in the log.
        """
        body = {"to_seq": to_seq, "idempotency_key": str(uuid.uuid4())} | present(**options)
        return await self._http.json("POST", path(conversation, "rewind"), body)

    async def delete(self, conversation: Id) -> None:
        """Makes a conversation read-only. To remove its data, `erase` it."""
        await self._http.json("DELETE", path(conversation))

    async def erase(self, conversation: Id) -> Json:
        """Permanently deletes a conversation. For ten minutes, appends to its ID are rejected with `409 erased`."""
        self._cache.forget(conversation_id(conversation))
        return await self._http.json("DELETE", path(conversation), erase=True)

    async def follow(
        self, /, conversation: Id, cursor: int | None = None, *, pings: bool = False, **query: Unpack[FollowQuery]
    ) -> AsyncGenerator[Json, None]:
        """Yields a frame for each change to the conversation, such as a new message, until it is deleted or erased.

        After a lost connection, it reconnects without missing a frame.

        Args:
            cursor: The `version` of the last frame that you have processed. `0` replays everything. By default, only
                future changes are yielded.
            pings: Whether an idle or broken stream yields `ping` frames. They let a route that relays the stream notice
                that its browser has gone. Defaults to `False`.
        """
        failures = 0
        history = query.pop("history", None)
        is_waiting = False
        delivered = dict[str, int]()
        while True:
            url = self.url
            connection = self._http.server_sent_events(
                url + path(conversation, "stream"), cursor=cursor, history=history or "", **query
            )
            try:
                async with aclosing(connection):
                    async for fields in connection:
                        if b"data" not in fields:
                            cursor = int(fields[b"id"].partition(b"@")[0]) if b"id" in fields else cursor
                            continue
                        frame = json.loads(fields[b"data"])
                        failures = 0
                        is_waiting = False
                        cursor = frame["version"]
                        history = frame.get("history", history)
                        # Yield pings only if the caller asked for them. Never yield a connection's first ping, whose
                        # only purpose is to report `history`, the ID that changes when the cluster is restored.
                        is_wanted = frame["type"] != "ping" or (pings and "history" not in frame)
                        if is_wanted and drop_repeated_chunks(frame, delivered):
                            yield frame | present(history=history)
                        # Stop once the whole conversation is deleted or erased. An `erased` frame with a `seq` reports
                        # only that one message was redacted, so the stream continues.
                        if frame["type"] == "tombstoned" or (frame["type"] == "erased" and "seq" not in frame):
                            return
            except EOFError:
                return
            except (Refused, httpx2.TransportError) as error:
                if self._is_not_restored(history, error):
                    # Yield one `reset` while waiting for the conversation to be restored. Keep the old cursor, so that
                    # the server sends another `reset` once the conversation exists again.
                    if not is_waiting:
                        yield {"type": "reset", "version": 0, "history": history}
                    is_waiting = True
                elif isinstance(error, Refused) and not error.is_transient():
                    raise
                else:
                    self._http.leave(url, error)
            failures += 1
            if pings:
                yield {"type": "ping", "version": cursor} | present(history=history)
            await self._http.runtime.sleep(pause(failures))

    def _is_not_restored(self, history: str | None, error: Exception) -> bool:
        """Whether `error` is a `not_found` from a cluster that was restored since `history`, the stream's history ID.

        The restore may still be running, so the conversation may yet appear.
        """
        is_missing = isinstance(error, Refused) and error.code == "not_found"
        return is_missing and bool(history) and self._http.history not in (None, history)

    async def close(self) -> None:
        """Stops `work`, waits for turns, summaries and replies in the background, then closes the connections.

        An embedded server stops if this was its last client.
        """
        for stop in self._on_close.copy():
            stop()
        await self._http.runtime.close()
        if self._server is not None:
            await self._http.runtime.call(self._server.release, self._http)


def drop_repeated_chunks(frame: Json, delivered: dict[str, int]) -> bool:
    """Removes the chunks that were already yielded from a frame, and returns whether anything is left to yield.

    Each new connection repeats a reply's chunks from the start. `delivered` counts the yielded chunks of each reply.
    """
    if frame["type"] == "reset":
        delivered.clear()
    if frame["type"] == "replies":
        for ended in delivered.keys() - {reply["id"] for reply in frame["open"]}:
            del delivered[ended]
    if frame["type"] != "chunks":
        return True
    known = max(0, delivered.get(frame["reply"], 0) - frame["from"])
    frame["from"] = frame["from"] + known
    frame["chunks"] = frame["chunks"][known:]
    delivered[frame["reply"]] = frame["from"] + len(frame["chunks"])
    return bool(frame["chunks"]) or not known
