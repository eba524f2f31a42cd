"""What the adapters share: running with either client, reading windows, and keeping a framework's own messages.

An event is a `ModelMessage` of the AI SDK, which the server can count, shorten, summarise and translate. Its metadata
has the framework's original, which the model gets back as long as the window has not changed the event's parts.
"""

from __future__ import annotations

import asyncio
import contextvars
import copy
import functools
import hashlib
import json
import os
import uuid
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing
from typing import Any, TypeVar

from .. import _recall
from .._blocking import Fastpaca, Reply
from .._budget import policy_of, split
from .._cache import Entry, ReadFor, derived
from .._client import AsyncFastpaca
from .._conversation import AsyncConversation, Summarise
from .._http import Refused
from .._reply import IDLE_SECONDS, AsyncReply
from .._runtime import Tasks, Work, finish
from .._types import ConversationOptions, Json, ModelCall, ReplyOptions
from .tool_parts import parts_of, steps

T = TypeVar("T")
JsonPath = list[str | int]

# Strings of this length are stored only in the parts, and not again in the original.
SHARED_LENGTH_MIN = 100
URL_SAFE = str.maketrans("+/", "-_")
# Further requests of a blocking client wait for one of these.
THREADS_MAX = 64


class Store:
    """The conversations of one adapter."""

    def __init__(
        self, client: Fastpaca | AsyncFastpaca, summarise: Summarise | None, options: ConversationOptions
    ) -> None:
        strategy = policy_of(options).get("strategy")
        if strategy in ("skip_parts", "strip_tool_results"):
            raise ValueError(f"adapters keep the framework's messages whole, so they cannot use the policy {strategy}")
        self.client = client._inner if isinstance(client, Fastpaca) else client
        self._options = options
        self._summarise = summarise
        self._blocks = isinstance(client, Fastpaca)
        # Without it, the budget covers only the messages, and no call is described or billed.
        self.context_tokens = options.get("context_tokens")
        self.cache_ttl = options.get("cache_ttl")
        if (split(options)[0] or self.cache_ttl) and not self.context_tokens:
            raise ValueError("`model`, `output_tokens` and `cache_ttl` need `context_tokens`")

    def conversation(self, id: str) -> AsyncConversation:
        return self.client.conversation(id, None, self._summarise, **self._options)

    async def run(self, work: Work[T]) -> T:
        return await (on_own_thread(with_advice(work)) if self._blocks else with_advice(work))

    def run_blocking(self, work: Work[T]) -> T:
        if not self._blocks:
            work.close()
            raise TypeError("blocking calls need a Fastpaca client instead of an AsyncFastpaca")
        return finish(with_advice(work))

    async def reply(self, id: str, run: Callable[[], Any], options: ReplyOptions) -> AsyncReply:
        """Starts an agent's `run`, which returns a stream of its text, as a task of the current event loop.

        Returns once its `Run` has saved the input and begun the reply, or raises what it has raised until then.
        """
        return await start_reply(self._asynchronous, id, run, options)

    def reply_blocking(self, id: str, run: Callable[[], Any], options: ReplyOptions) -> Reply:
        """The same on a thread. An asynchronous stream gets its own event loop there."""
        return Reply(self.run_blocking(start_reply(self.client, id, run, options)))

    @functools.cached_property
    def _asynchronous(self) -> AsyncFastpaca:
        if not self._blocks:
            return self.client
        client = object.__new__(AsyncFastpaca)
        vars(client).update(vars(self.client), _http=copy.copy(self.client._http))
        client._http.runtime = Tasks(client._trust_env)
        return client


async def with_advice(work: Work[T]) -> T:
    """The server's advice on `replying` names an option that a framework's own methods lack."""
    try:
        return await work
    except Refused as rejection:
        if rejection.code != "replying" or "replies" not in rejection.body:
            raise
        message = (
            "another run has the turn: retry when it has ended, or end it with chat.stop(). "
            f"If its process has died, the turn is free within {IDLE_SECONDS} seconds"
        )
        raise Refused(rejection.status, rejection.body | {"message": message}, IDLE_SECONDS) from None


async def on_own_thread(work: Work[T]) -> T:
    """The work may wait for a reply on the event loop, which needs the loop's own threads to resolve a host name."""
    run = contextvars.copy_context().run
    return await asyncio.get_running_loop().run_in_executor(threads(os.getpid()), lambda: run(finish, work))


@functools.cache
def threads(process: int) -> ThreadPoolExecutor:
    """A forked process has none of its parent's threads."""
    return ThreadPoolExecutor(THREADS_MAX, "fastpaca")


async def start_reply(client: AsyncFastpaca, id: str, run: Callable[[], Any], options: ReplyOptions) -> AsyncReply:
    reply = AsyncReply(client.conversation(id), str(uuid.uuid4()), "text", options)
    await reply._start(run, begins_later=True)
    return reply


def check_budget(chat: AsyncConversation, over: Json | None) -> None:
    """Raises if a window is `over` its budget. Without the user message or the last results, a model repeats itself."""
    if over:
        message = f"event {over['seq']} of {chat.id!r} does not fit the token budget"
        raise Refused(409, {"error": "over_budget", "message": message, **over})


async def check_shown(chat: AsyncConversation, window: list[Json], what: str, is_it: Callable[[Json], bool]) -> None:
    """Raises if a message that the model must get was never stored. The server may have cut or redacted it."""
    if any(map(is_it, reversed(window))):
        return
    async with aclosing(chat.events(order="desc", limit=32)) as log:
        async for event in log:
            if event.get("erased") or is_it(event):
                return
    raise RuntimeError(f"the model would not get {what}: it is neither in the window nor in the log of {chat.id!r}")


async def check_turn(
    chat: AsyncConversation, framework: str, window: list[Json], asked: list[Json] | None, calls: Iterable[str]
) -> None:
    """Checks that the window has the user message with the parts `asked`, and the results of these calls."""
    if asked is not None:
        is_asked = functools.partial(says, framework, asked or [text("")])
        await check_shown(chat, window, "the newest user message", is_asked)
    for call in calls:
        await check_shown(chat, window, f"the result of the call {call!r}", functools.partial(answers, call))


def says(framework: str, parts: list[Json], message: Json) -> bool:
    """Whether this is a user message with these parts, which a window may have shortened."""
    whole = message["metadata"].get(framework, {}).get("digest")
    return bool(message["role"] == "user" and (message["parts"] == parts or whole == digest(parts)))


def answers(call: str, message: Json) -> bool:
    return any(part["type"] == "tool-result" and part["toolCallId"] == call for part in parts_of(message))


async def read_window(chat: AsyncConversation, call: ModelCall, preamble_id: str | None = None) -> Json:
    """The window for a framework's call. What the application has stated about its model takes precedence."""
    read_for = (chat._limits, call, preamble_id)
    if chat._limits:
        described = split(call | chat._limits)[0]
        return without_unchecked(await read_changes(chat, described, {"preamble_id": preamble_id}, read_for))
    # The budget covers only the messages, but reasoning is still bound to what precedes them.
    tools = call.get("tools") or []
    query = {
        "model": call.get("model"),
        "preamble_id": digest([call.get("instructions"), tools, preamble_id]),
        "recall": any(tool.get("function", tool).get("name") == _recall.NAME for tool in tools) or None,
    }
    return await read_changes(chat, {}, query, read_for)


async def read_changes(
    chat: AsyncConversation, call: ModelCall, query: Json, read_for: ReadFor | None = None, may_summarise: bool = True
) -> Json:
    """Reads a window, of which only the messages that this process lacks are sent. They must not be changed."""
    cache = chat._client._cache
    last = cache.get(chat.id)
    try:
        window = await chat._window(call, query | {"delta": last.delta}, may_summarise=may_summarise)
    except Refused as rejection:
        if rejection.code == "not_found":
            cache.forget(chat.id)
        raise
    entry = Entry(read_for=read_for or last.read_for)
    # An older node sends whole windows, so keeping them would gain nothing.
    if "next_delta" in window:
        entry.delta = window["next_delta"]
        entry.messages = last.completed(window)
        window["messages"] = list(entry.messages)
    cache.put(chat.id, entry)
    return window


def last_call(chat: AsyncConversation) -> tuple[ModelCall, str | None] | None:
    """What this process has last passed to `read_window`. The next turn probably has the same."""
    read_for = chat._client._cache.get(chat.id).read_for
    return read_for[1:] if read_for and read_for[0] == chat._limits else None


def without_unchecked(window: Json) -> Json:
    """An earlier release stored receipts that the server cannot check. Such reasoning goes, and all before it."""
    messages = window["messages"] if window.get("binds_reasoning") else []
    end = max((at for at, message in enumerate(messages, 1) if derived(message, has_old_receipt)), default=0)
    for at, message in enumerate(messages[:end]):
        if has_reasoning(message):
            parts = [part for part in message["parts"] if part["type"] != "reasoning"]
            messages[at] = copy.deepcopy({**message, "parts": parts})
    return window


def has_old_receipt(message: Json) -> bool:
    return any("receipt" in message["metadata"].get(name, ()) for name in ("langchain", "pydantic_ai"))


def is_marker(message: Json) -> bool:
    """Whether the window has made this message up, to show where others are missing."""
    return "to_seq" in message and bool(message["metadata"].get("window", {}).get("omitted"))


def has_reasoning(message: Json) -> bool:
    return any(part["type"] == "reasoning" for part in message["parts"])


def digest(value: Any) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:24]


def event(framework: str, id: str, role: str, parts: list[Json], original: Any) -> Json:
    """An event with readable `parts`. It takes over `original`, which must be plain JSON."""
    parts = parts or [text("")]
    known: dict[str, JsonPath] = {}
    for path, string in long_strings(parts, []):
        known[string] = path
        # Pydantic writes bytes in the alphabet for URLs, and reads both.
        if path[-1] == "data":
            known.setdefault(string.translate(URL_SAFE), path)
    shared = [[path, known[string]] for path, string in long_strings(original, []) if string in known]
    for path, _ in shared:
        at(original, path[:-1])[path[-1]] = None
    kept = {"original": original, "shared": shared, "digest": digest(parts)}
    return {"id": id, "role": role, "content": parts, "metadata": {framework: kept}}


def original(framework: str, message: Json) -> Any:
    """The framework's own message, or `None` if there is none or the window has changed it."""
    return filled(message["metadata"][framework], message["parts"])[0] if is_whole(framework, message) else None


def is_whole(framework: str, message: Json) -> bool:
    kept = message["metadata"].get(framework)
    return bool(kept and kept["digest"] == digest(message["parts"]))


def shortened(framework: str, message: Json) -> Any:
    """The original of a message that the window has changed, with the window's long strings, or `None`.

    For a user message, that is all of it, including its files. Of a reply, use only the signatures, and the reasoning
    if the window `has_reasoning`: it may have tool arguments a second time, in a form that was not shortened.
    """
    kept = message["metadata"].get(framework)
    if not kept or message.get("erased") or message["role"] not in ("user", "assistant"):
        return None
    value, is_complete = filled(kept, message["parts"])
    return value if message["role"] == "assistant" or (is_complete and kept["shared"]) else None


def filled(kept: Json, parts: list[Json]) -> tuple[Any, bool]:
    """The original with the strings that it shares with the parts, and whether they still have them all."""
    is_complete = True
    for path, source in kept["shared"]:
        try:
            string = at(parts, source)
        except (LookupError, TypeError):
            string = ""
            is_complete = False
        at(kept["original"], path[:-1])[path[-1]] = string
    return kept["original"], is_complete


def long_strings(value: Any, path: JsonPath) -> Iterator[tuple[JsonPath, str]]:
    if isinstance(value, str) and len(value) >= SHARED_LENGTH_MIN:
        yield path, value
    elif isinstance(value, dict | list):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from long_strings(item, [*path, key])


def at(value: Any, path: JsonPath) -> Any:
    for key in path:
        value = value[key]
    return value


def text(words: str, type: str = "text") -> Json:
    return {"type": type, "text": words}


def file(data: str, media_type: str) -> Json:
    """`data` is base64 or a URL."""
    return {"type": "file", "data": data, "mediaType": media_type}


def tool_call(id: str, name: str, input: Any) -> Json:
    return {"type": "tool-call", "toolCallId": id, "toolName": name, "input": input}


def tool_result(id: str, name: str, parts: list[Json], failed: bool) -> Json:
    def item(part: Json) -> Json:
        if part["type"] != "file":
            return part
        kind = "image" if part["mediaType"].startswith("image/") else "file"
        if "://" in part["data"]:
            return {"type": f"{kind}-url", "url": part["data"]}
        return part | {"type": f"{kind}-data"}

    output: Json = {"type": "content", "value": [item(part) for part in parts]}
    if all(part["type"] == "text" for part in parts):
        output = {"type": "error-text" if failed else "text", "value": text_of(parts)}
    return {"type": "tool-result", "toolCallId": id, "toolName": name, "output": output}


def text_of(parts: list[Json]) -> str:
    return "\n".join(part["text"] for part in parts if part["type"] in ("text", "input_text", "output_text"))


def converted(window: list[Json], convert: Callable[[Json, str, list[Json]], T]) -> Iterator[T]:
    """What `convert` makes of the `steps` of each message. Later reads share the results, so they must not change.

    It also gets the role and the parts to rebuild the message from: text, tool calls, and their results as text. That
    serves summaries, shortened and redacted results, and messages that others have appended.
    """
    tools: dict[str, str] = {}
    # The newest calls that lack a result. Formats without IDs answer them in order.
    waiting: list[str] = []
    has_begun = False
    for message in window:
        for at, (role, calls, result) in enumerate(derived(message, outline)):
            has_begun = has_begun or role != "system"
            call = None
            if result:
                named = (id for id in waiting if result["toolName"] in (None, tools[id]))
                call = result["toolCallId"] or next(named, None)
                waiting = [id for id in waiting if id != call]
            elif calls:
                tools.update(calls)
                waiting = list(calls)
            # Most providers accept system messages only at the start.
            role = role if role == "assistant" or not has_begun else "user"
            yield derived(message, convert_one, convert, at, role, call, tools.get(call or ""))


def outline(message: Json) -> list[tuple[str, dict[str, str], Json | None]]:
    """For each of its steps: the role, the tool of each call, and the result."""
    found = []
    for step in derived(message, steps):
        role: str = {"developer": "system", "model": "assistant"}.get(step["role"]) or step["role"]
        calls = [part for part in step["parts"] if part["type"] == "tool-call" and role == "assistant"]
        result = next((part for part in step["parts"] if part["type"] == "tool-result"), None)
        found.append((role, {call["toolCallId"]: call["toolName"] for call in calls}, result))
    return found


def convert_one(
    message: Json, convert: Callable[[Json, str, list[Json]], T], at: int, role: str, call: str | None, tool: str | None
) -> T:
    """Converts the step `at`. If that is a result, `tool` is `None` unless its `call` is in the window."""
    step = (found := derived(message, steps))[at]
    parts = [text(words)] if (words := text_of(step["parts"])) else []
    for part in step["parts"]:
        if part["type"] == "tool-call" and role == "assistant":
            parts.append(part)
        elif part["type"] == "tool-result" and tool is not None:
            parts.append(part | {"toolCallId": call, "toolName": tool})
        elif part["type"] == "tool-result" and call is None:
            parts.append(text(part["text"]))
    # Only a whole event can have the framework's original.
    return convert(message if len(found) == 1 else step, role, parts)
