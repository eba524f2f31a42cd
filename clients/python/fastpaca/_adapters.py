"""What the adapters share: running with either client, reading windows, and keeping a framework's own messages.

An event is a `ModelMessage` of the AI SDK, which the server can count, shorten, summarise and translate. Its metadata
has the framework's original, which the model gets back as long as the window has not changed the event's parts.
"""

from __future__ import annotations

import asyncio
import copy
import functools
import hashlib
import json
import uuid
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

from ._blocking import Fastpaca, Reply
from ._client import AsyncFastpaca
from ._conversation import AsyncConversation, Summarise
from ._http import Refused
from ._reply import AsyncReply
from ._runtime import Tasks, Work, finish
from ._types import Json, ReplyOptions, Settings

T = TypeVar("T")
JsonPath = list[str | int]

# Strings of this length are stored only in the parts, and not again in the original.
SHARED_LENGTH_MIN = 100
URL_SAFE = str.maketrans("+/", "-_")


class Store:
    """The conversations of one adapter."""

    def __init__(self, client: Fastpaca | AsyncFastpaca, summarise: Summarise | None, settings: Settings) -> None:
        strategy = (settings.get("policy") or {}).get("strategy")
        if strategy in ("skip_parts", "strip_tool_results"):
            raise ValueError(f"adapters keep the framework's messages whole, so they cannot use the policy {strategy}")
        self.client = client._inner if isinstance(client, Fastpaca) else client
        self.settings, self._summarise, self._blocks = settings, summarise, isinstance(client, Fastpaca)

    def conversation(self, id: str) -> AsyncConversation:
        return self.client.conversation(id, None, self._summarise, **self.settings)

    async def run(self, work: Work[T]) -> T:
        return await (asyncio.to_thread(finish, work) if self._blocks else work)

    def run_blocking(self, work: Work[T]) -> T:
        if not self._blocks:
            work.close()
            raise TypeError("blocking calls need a Fastpaca client instead of an AsyncFastpaca")
        return finish(work)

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


async def start_reply(client: AsyncFastpaca, id: str, run: Callable[[], Any], options: ReplyOptions) -> AsyncReply:
    reply = AsyncReply(client.conversation(id), str(uuid.uuid4()), "text", options)
    await reply._start(run, begins_later=True)
    return reply


def check_budget(chat: AsyncConversation, over: Json | None) -> None:
    """Raises if a window is `over` its budget. Without the user message or the last results, a model repeats itself."""
    if over:
        message = f"event {over['seq']} of {chat.id!r} does not fit the token budget"
        raise Refused(409, {"error": "over_budget", "message": message, **over})


async def fitting_window(chat: AsyncConversation) -> list[Json]:
    window = await chat.window()
    check_budget(chat, window.get("over_budget"))
    messages: list[Json] = window["messages"]
    return messages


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
    kept = message["metadata"].get(framework)
    if not kept or kept["digest"] != digest(message["parts"]):
        return None
    for path, source in kept["shared"]:
        at(kept["original"], path[:-1])[path[-1]] = at(message["parts"], source)
    return kept["original"]


def forget_outdated_reasoning(window: list[Json]) -> None:
    """Claude rejects reasoning whose earlier messages have changed. Finished turns do without it from then on."""
    last_user = max((index for index, message in enumerate(window) if message["role"] == "user"), default=0)
    changed = (m["seq"] != seq or "to_seq" in m or m.get("erased") for seq, m in enumerate(window[: last_user + 1], 1))
    if any(changed):
        for message in window[:last_user]:
            if any(part["type"] == "reasoning" for part in message["parts"]):
                message["metadata"] = {}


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


def readable(window: list[Json]) -> Iterator[tuple[Json, str, list[Json]]]:
    """Each message with the role and parts to rebuild it from: text, tool calls, and their results as text.

    That serves summaries, shortened and redacted results, and messages that others have appended.
    """
    forget_outdated_reasoning(window)
    tools: dict[str, str] = {}
    has_begun = False
    for message in window:
        role: str = {"developer": "system", "model": "assistant"}.get(message["role"]) or message["role"]
        has_begun = has_begun or role != "system"
        parts = [text(words)] if (words := text_of(message["parts"])) else []
        for part in message["parts"]:
            call = part.get("toolCallId") or part.get("tool_use_id")
            if part["type"] == "tool-call" and role == "assistant":
                tools[call] = part["toolName"]
                parts.append(part)
            elif part["type"] in ("tool-result", "tool_result") and call in tools:
                result = part["output"].get("value") if "output" in part else part.get("content")
                if part.get("output", {}).get("type") == "content":
                    result = text_of(result)
                words = result if isinstance(result, str) else json.dumps(result)
                parts.append({"type": "tool-result", "toolCallId": call, "toolName": tools[call], "text": words})
        # Most providers accept system messages only at the start.
        yield message, role if role == "assistant" or not has_begun else "user", parts
