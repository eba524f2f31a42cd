"""Stores a framework's messages as events, and restores the messages from those events.

An event is a `ModelMessage` of the AI SDK, which the server can count, shorten, summarise and translate. The event's
metadata contains the *original*: the framework's own message. The model receives the original, unless the window has
changed the event's parts.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import Any, TypeVar

from .._data.cache import derived
from .._data.formats import well_formed
from .._data.messages import is_marker as is_marker
from .._data.messages import is_note
from .._types import Json
from .files import files_of
from .tool_parts import parts_of, steps

T = TypeVar("T")
JsonPath = list[str | int]

# If a string of at least this many characters is in an event's parts, it is not stored again in the copy of the
# framework's message in the event's metadata.
SHARED_LENGTH_MIN = 100
# The fields that the server adds to an event when it is read.
LOG_FIELDS = ("seq", "inserted_at", "token_count", "taken_back", "copy_of", "versions", "next_versions")
# The metadata key for the digest of a user message's text. The digest reveals whether the message was edited, in cases
# where no usable digest of all its parts is stored.
TEXT_DIGEST = "text_digest"
SURROGATE = re.compile(r"[\ud800-\udfff]")
SORTED = json.JSONEncoder(sort_keys=True)
URL_SAFE = str.maketrans("+/", "-_")


def kept_by(framework: str, message: Json) -> Json:
    """Returns the dictionary under the key `framework` in a message's metadata.

    Returns `{}` if the key is missing, or if another writer has stored a different type of value there.
    """
    kept = message["metadata"].get(framework)
    return kept if isinstance(kept, dict) else {}


def with_parts(event: Json, parts: list[Json]) -> Json:
    """Builds an edit that replaces an event's parts, in the stored form.

    The server keeps the event's metadata, except for the adapters' keys.
    """
    return {name: value for name, value in event.items() if name not in (*LOG_FIELDS, "metadata")} | {"parts": parts}


def says(framework: str, parts: list[Json], message: Json) -> bool:
    """Whether this is a user message with these parts, which a window may have shortened."""
    whole = kept_by(framework, message).get("digest")
    return bool(message["role"] == "user" and (message["parts"] == parts or whole == digest(parts)))


def answers(call: str, message: Json) -> bool:
    return any(part["type"] == "tool-result" and part["toolCallId"] == call for part in parts_of(message))


def is_rewritten(message: Json) -> bool:
    """Whether the server's fallback has simplified this message after the provider rejected a request."""
    return bool(kept_by("window", message).get("fallback"))


def is_shortened(value: object) -> bool:
    """Whether any string in `value` contains the marker with which a window replaces the middle of a long text."""
    return " characters omitted ...]" in str(value)


def result_files(message: Json, call: str | None) -> list[Json]:
    outputs = (part["output"] for part in message["parts"] if part.get("toolCallId") == call and "output" in part)
    return [found for output in outputs if output["type"] == "content" for found in files_of(output["value"])]


def has_reasoning(message: Json) -> bool:
    return any(part["type"] == "reasoning" for part in message["parts"])


def digest(value: Any) -> str:
    return hashlib.sha256(SORTED.encode(value).encode()).hexdigest()[:24]


def text_digest(parts: list[Json]) -> str:
    """Returns a digest of the text as the server stores it, with each lone surrogate replaced by U+FFFD."""
    return digest(well_formed(json.dumps(text_of(parts))))


def event(framework: str, id: str, role: str, parts: list[Json], original: Any) -> Json:
    """Builds an event with `parts` as its content, and the framework's own message, `original`, in its metadata.

    `original` must be plain JSON. Its long strings are replaced with `None` in place if `parts` contains them too.
    """
    parts = parts or [text("")]
    known: dict[str, JsonPath] = {}
    for path, string in long_strings(parts, []):
        known[string] = path
        # Also match the URL-safe form of a file's base64. Pydantic writes that form, and can read either.
        if path[-1] == "data":
            known.setdefault(string.translate(URL_SAFE), path)
    shared = [[path, known[string]] for path, string in long_strings(original, []) if string in known]
    for path, _ in shared:
        at(original, path[:-1])[path[-1]] = None
    kept = {"original": original, "shared": shared, "digest": digest(parts)}
    if role == "user" and SURROGATE.search(text_of(parts)):
        # Store a digest of the text too. The server stores no lone surrogates, so the parts' digest will not match.
        kept[TEXT_DIGEST] = text_digest(parts)
    return {"id": id, "role": role, "content": parts, "metadata": {framework: kept}}


def original(framework: str, message: Json) -> Any:
    """Returns the framework's message from an event's metadata.

    Returns `None` if the event contains none, or if the event's parts have changed since they were stored.
    """
    return filled(message["metadata"][framework], message["parts"])[0] if is_whole(framework, message) else None


def is_whole(framework: str, message: Json) -> bool:
    kept = kept_by(framework, message)
    return "digest" in kept and kept["digest"] == digest(message["parts"])


def shortened(framework: str, message: Json) -> Any:
    """Returns the framework's message from a shortened event's metadata, with the shortened strings, or `None`.

    A user message can be used whole, including its files. From a reply, use only the signatures, and the reasoning if
    `message` still contains a reasoning part. The rest of the reply may contain a second, unshortened copy of the tool
    arguments.
    """
    kept = kept_by(framework, message)
    if "shared" not in kept or message.get("erased") or message["role"] not in ("user", "assistant"):
        return None
    value, is_complete = filled(kept, message["parts"])
    return value if message["role"] == "assistant" or (is_complete and kept["shared"]) else None


def filled(kept: Json, parts: list[Json]) -> tuple[Any, bool]:
    """Returns the framework's message with its long strings restored from `parts`, and whether all were found."""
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


def late_result(tool: str | None, words: str) -> str:
    """Returns the text that replaces a call's second result. The server gives a late result the same label."""
    return f"[result of the tool call: {tool or 'tool'}] {words}"


def attachment() -> Json:
    """Returns a placeholder for content that no part can represent, such as a file in a provider's store.

    Without the placeholder, the message could be empty, and windows omit empty messages.
    """
    return text("[attachment]")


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


def is_fragment(event: Json) -> bool:
    """Whether an event may be only a part of a response, such as one item of OpenAI Responses.

    The events of the adapters that convert with `converted` never count, because their originals cannot be joined.
    """
    is_reply = event["role"] in ("assistant", "model") and "to_seq" not in event and not is_note(event)
    return is_reply and not any("original" in kept_by(name, event) for name in ("langchain", "pydantic_ai"))


def with_whole_responses(events: list[Json]) -> list[Json]:
    """Joins each tool call with the rest of its response, if another writer has stored that as separate events.

    Otherwise an adapter would put each result directly after its call. The results of parallel calls would then look
    like several rounds, of which a guard checks only the last.
    """
    joined = events[:1]
    for before, event in pairwise(events):
        if is_fragment(event) and is_fragment(before) and awaits_results(joined[-1]):
            joined[-1] = event | {"parts": [*joined[-1]["parts"], *event["parts"]]}
        else:
            joined.append(event)
    return joined


def awaits_results(response: Json) -> bool:
    """Whether an event has tool calls, and none of their results."""
    (_, calls, _), *rest = derived(response, outline)
    return bool(calls) and not rest


def converted(window: list[Json], convert: Callable[[Json, str, list[Json]], T]) -> Iterator[T]:
    """Splits each message of the window with `steps`, and yields `convert(message, role, parts)` for each step.

    Do not modify the results, because they are cached for later reads.

    `role` and `parts` let `convert` rebuild a message that has no usable original: a summary, a shortened or redacted
    result, or a message that another writer has appended or edited. The parts are text, a user's files, tool calls, and
    tool results as text. If the message `is_rewritten`, its tool results also contain their `files`.
    """
    tools: dict[str, str] = {}
    # The newest tool calls without a result. In formats without call IDs, results are matched in order.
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
            # Turn a system message in mid-conversation into a user message, because most providers accept system
            # messages only at the start.
            role = role if role == "assistant" or not has_begun else "user"
            yield derived(message, convert_one, convert, at, role, call, tools.get(call or ""))


def with_sources(window: list[Json], convert: Callable[[Json, str, list[Json]], T]) -> Iterator[tuple[Json, T]]:
    """Like `converted`, but pairs each result with the window's message that it comes from."""
    sources = (message for message in window for _ in derived(message, outline))
    return zip(sources, converted(window, convert), strict=True)


def outline(message: Json) -> list[tuple[str, dict[str, str], Json | None]]:
    """Returns, for each piece into which `steps` splits a message, the role, tool names by call ID, and tool result."""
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
    """Splits a message with `steps`, and converts the piece at index `at`.

    For a tool result, `call` is the call's ID, and `tool` is the tool's name, or `None` if the window omits the call.
    """
    step = (found := derived(message, steps))[at]
    parts = [text(words)] if (words := text_of(step["parts"])) else []
    parts += files_of(step["parts"]) if role == "user" else []
    for part in step["parts"]:
        if part["type"] == "tool-call" and role == "assistant":
            parts.append(part)
        elif part["type"] == "tool-result" and tool is not None:
            files = result_files(message, call) if is_rewritten(message) else []
            parts.append(part | {"toolCallId": call, "toolName": tool, "files": files})
        elif part["type"] == "tool-result" and call is None:
            parts.append(text(part["text"]))
    # Pass the event itself only if `steps` has not split it, because the framework's message in its metadata describes
    # the whole event.
    return convert(message if len(found) == 1 else step, role, parts)
