"""Converts between LangChain's messages and events."""

from __future__ import annotations

import functools
import re
from collections.abc import Sequence
from typing import Any

from langchain_core.messages import (
    AIMessage,
    BaseMessage,
    ChatMessage,
    HumanMessage,
    SystemMessage,
    ToolMessage,
    messages_from_dict,
)
from pydantic_core import to_jsonable_python

from .._data.cache import clone, derived
from .._model_call.receipts import with_receipt
from .._types import Json
from . import events as shared
from . import waiting
from .files import file, files_of, is_url
from .guards import Verdict
from .tool_parts import IDS

FRAMEWORK = "langchain"
# The key in a reply's `response_metadata` under which the middleware records a `Mark`: the position of the log at the
# model call, and the receipt that identifies the call's window.
MARK = "fastpaca"
# The key, in a `Mark` and in an event's metadata, for the digest of a message's parts before any guard changed them. A
# checkpoint may still contain that earlier form of the message, which must not be mistaken for an edit.
UNGUARDED = "unguarded"
# The text that replaces a redacted message in `FastpacaSaver`'s checkpoints.
ERASED = "erased"
# The ID prefix of a message that the middleware has added to a run's input, and that is not stored again. It is
# followed by the seqs of the queued or appended messages that it joins.
NO_INPUT = "fastpaca-no-input"
# The prefix of such a message if it is a copy of a failed run's tool call or result. It is followed by the original ID.
COPY_OF = f"{NO_INPUT}-of-"
# Where a reply stores the reasoning that must be sent back with its tool results. Claude, also on Bedrock, uses content
# blocks of the types in `REASONING_BLOCKS`. Gemini uses the key `SIGNATURES` in `additional_kwargs`.
REASONING_BLOCKS = ("thinking", "redacted_thinking", "reasoning_content")
SIGNATURES = "__gemini_function_call_thought_signatures__"
ROLES: dict[Any, str] = {HumanMessage: "user", AIMessage: "assistant", ToolMessage: "tool"}
NAMED_ROLES = {"human": "user", "user": "user", "ai": "assistant", "assistant": "assistant"}
INTERRUPTED = "Interrupted. The tool may or may not have run."


@functools.lru_cache
def base_of(kind: type) -> type | None:
    """Returns the standard message class, such as `AIMessage`, that `kind` derives from, or `None`.

    Cached, because `isinstance` is slow for Pydantic's classes.
    """
    return next((base for base in (*ROLES, ChatMessage, SystemMessage) if issubclass(kind, base)), None)


def is_instruction(message: Any) -> bool:
    base = base_of(message.__class__)
    return base is SystemMessage or (base is ChatMessage and message.role in ("system", "developer"))


def role_of(message: Any) -> str:
    if (base := base_of(message.__class__)) is ChatMessage:
        return NAMED_ROLES.get(message.role, "system")
    # Give unknown classes, such as `FunctionMessage`, the role `system`, so that they are hidden from the user.
    return ROLES.get(base, "system")


def is_user(message: BaseMessage) -> bool:
    return role_of(message) == "user"


def to_event(message: BaseMessage) -> Json:
    data = jsonable(message.model_dump(exclude_defaults=True))
    mark = data.get("response_metadata", {}).pop(MARK, None) or {}
    original = {"type": message.type, "data": data}
    event = shared.event(FRAMEWORK, str(message.id), role_of(message), to_parts(message), original)
    if mark.get(UNGUARDED) not in (None, event["metadata"][FRAMEWORK]["digest"]):
        event["metadata"][FRAMEWORK][UNGUARDED] = mark[UNGUARDED]
    if "window" not in mark:
        return event
    is_sum = any(block["type"] == "server_tool_call" for block in message.content_blocks)
    input_tokens = 0 if is_sum else data.get("usage_metadata", {}).get("input_tokens")
    return with_receipt(event, mark["window"], input_tokens)


def to_parts(message: BaseMessage) -> list[Json]:
    blocks = jsonable(message.content_blocks)
    # Restore the data URLs that `content_blocks` has split. A file is stored only once if the event's part and the
    # original message contain the same string.
    urls = {url.partition(",")[2]: url for _, url in shared.long_strings(message.content, []) if url[:5] == "data:"}
    parts = [part for block in blocks if (part := to_part(block, urls))]
    if isinstance(message, ToolMessage):
        return [shared.tool_result(message.tool_call_id, message.name or "tool", parts, message.status == "error")]
    if isinstance(message, AIMessage):
        parts += map(to_call, jsonable([*message.tool_calls, *message.invalid_tool_calls]))
    if not parts and role_of(message) == "user" and any(block["type"] != "text" for block in blocks):
        return [shared.attachment()]
    return parts or [shared.text("")]


def to_part(block: Json, urls: dict[str, str]) -> Json | None:
    if block["type"] in ("text", "text-plain") and block.get("text"):
        return shared.text(block["text"])
    if block["type"] == "reasoning" or block.get("value", {}).get("type") == "redacted_thinking":
        return shared.text(block.get("reasoning", ""), "reasoning")
    if data := block.get("base64") or block.get("url"):
        media_type = block.get("mime_type") or ("image/*" if block["type"] == "image" else "application/pdf")
        return file(urls.get(data) or data, media_type)
    return None


def to_call(call: Json) -> Json:
    return shared.tool_call(call["id"] or "", call["name"] or "tool", call["args"])


def jsonable(value: Any) -> Any:
    # Fall back to `repr` for values that JSON cannot represent, because a tool's artifact may be any object.
    return to_jsonable_python(value, fallback=repr, bytes_mode="base64", inf_nan_mode="null")


def original(event: Json) -> BaseMessage | None:
    kept = shared.original(FRAMEWORK, event)
    return messages_from_dict([kept])[0] if kept else None


def identity(event: Json, seq: int) -> tuple[int, str | None, str | None]:
    """Returns the key under which `Chat.note_finished` caches a turn's last event: its seq, ID and digest."""
    return seq, event.get("id"), shared.kept_by(FRAMEWORK, event).get("digest")


def as_input(events: Sequence[Json]) -> BaseMessage | None:
    """Joins queued or appended user messages into the input of the run that replies to them."""
    messages = from_events([waiting.joined(events)]) if events else []
    return messages[0].model_copy(update={"id": input_id(events)}) if messages else None


def input_id(events: Sequence[Json]) -> str:
    return "-".join([NO_INPUT, *(str(event["seq"]) for event in events)])


def input_seqs(id: str | None) -> list[int]:
    """Returns the seqs in an `input_id`, or `[]` for any other ID."""
    found = re.fullmatch(rf"{NO_INPUT}-(\d+(?:-\d+)*)", id or "")
    return list(map(int, found[1].split("-"))) if found else []


def input_masks(events: Sequence[Json], left: BaseMessage) -> list[Verdict]:
    """Returns the edits of `events`, after hooks have changed their `as_input` into `left`."""
    given = as_input(events)
    return waiting.masks(events, to_parts(given), to_parts(left), "ai-sdk") if given else []


def from_events(events: list[Json]) -> list[BaseMessage]:
    return [clone(message) for messages in shared.converted(events, from_event) for message in messages]


def from_event(event: Json, role: str, parts: list[Json]) -> list[BaseMessage]:
    """Returns an event's original LangChain message, in a list.

    If the window has changed the event, or another writer has appended it, builds messages from `parts` instead.
    """
    if message := derived(event, original):
        return [message]
    words = shared.text_of(parts)
    id = event.get("id")
    if (kept := shared.shortened(FRAMEWORK, event)) and role == "user":
        return messages_from_dict([kept])
    if role == "assistant" and parts:
        calls = [part for part in parts if part["type"] == "tool-call" and isinstance(part["input"], dict)]
        tool_calls = [{"id": call["toolCallId"], "name": call["toolName"], "args": call["input"]} for call in calls]
        data = kept["data"] if kept else {}
        return [rebuilt_reply(words, data, shared.has_reasoning(event), id=id, tool_calls=tool_calls)]
    messages: list[BaseMessage] = [rebuilt_result(part, id) for part in parts if part["type"] == "tool-result"]
    if content := content_of(words, files_of(parts)):
        messages.append(SystemMessage(content) if role == "system" else HumanMessage(content, id=id))
    return messages


def rebuilt_result(part: Json, id: str | None) -> ToolMessage:
    """Builds a `ToolMessage` from a result part. Keeps the message's ID, by which `paired` orders parallel results."""
    content = content_of(part["text"], part["files"])
    status = "error" if part["failed"] else "success"
    return ToolMessage(content, id=id, tool_call_id=part["toolCallId"], name=part["toolName"], status=status)


def content_of(words: str, files: list[Json]) -> str | list[Any]:
    blocks = [shared.text(words)] if words else []
    for each in files:
        kind = each["mediaType"].partition("/")[0]
        block = {"type": kind if kind in ("image", "audio", "video") else "file", "mime_type": each["mediaType"]}
        blocks.append(block | {"url" if is_url(each) else "base64": each["data"]})
    return blocks if files else words


def rebuilt_reply(words: str, original: Json, has_reasoning: bool, **fields: Any) -> AIMessage:
    blocks = original.get("content", []) if has_reasoning else []
    blocks = [block for block in blocks if isinstance(block, dict) and block.get("type") in REASONING_BLOCKS]
    signatures = {name: value for name, value in original.get("additional_kwargs", {}).items() if name == SIGNATURES}
    if blocks and words:
        blocks.append(shared.text(words))
    return AIMessage(blocks or words, additional_kwargs=signatures, **fields)


def paired(messages: list[BaseMessage], state: Sequence[BaseMessage]) -> list[BaseMessage]:
    """Puts a result for each call right after the call, as providers require.

    The log stores results in the order in which the tools finished. It contains no result for a tool that failed or was
    cancelled, so an "interrupted" result is added for such a call. A call's second result becomes text, and a result
    without a call is dropped.
    """
    rounds: list[tuple[BaseMessage, list[str], list[ToolMessage]]] = []
    # Maps each call ID to the call IDs and the results of the newest response that has used it.
    by_call: dict[str | None, tuple[list[str], list[ToolMessage]]] = {}
    message: Any
    for message in messages:
        if base_of(message.__class__) is not ToolMessage:
            rounds.append((message, calls := call_ids(message), []))
            for call in calls:
                by_call[call] = calls, rounds[-1][2]
        elif (id := message.tool_call_id) in by_call:
            calls, results = by_call[id]
            if sum(result.tool_call_id == id for result in results) < calls.count(id):
                results.append(message)
            else:
                rounds.append((HumanMessage(shared.late_result(message.name, message.text), id=message.id), [], []))
        elif any(has_builtin_call(earlier, id) for earlier, _, _ in reversed(rounds)):
            rounds.append((message, [], []))
    positions = {message.id: at for at, message in enumerate(state)}
    ordered = []
    for message, calls, results in rounds:
        if len(calls) > 1 or len(results) != len(calls):
            answered = {result.tool_call_id for result in results}
            results += [ToolMessage(INTERRUPTED, tool_call_id=id, status="error") for id in calls if id not in answered]
            results.sort(key=lambda result: (positions.get(result.id, len(state)), calls.index(result.tool_call_id)))
        ordered += [message, *results]
    return ordered


def has_builtin_call(message: BaseMessage, id: str) -> bool:
    """Whether a response has this call outside its `tool_calls`, as LangChain keeps those of OpenAI's computer use."""
    return message.type == "ai" and has_id([message.content, message.additional_kwargs], id)


def has_id(value: object, id: str) -> bool:
    """Whether any block in `value` has this ID. The depth of a block depends on the model's `output_version`."""
    if isinstance(value, dict):
        return any(value.get(name) == id for name in (*IDS, "id")) or has_id(list(value.values()), id)
    return isinstance(value, list) and any(has_id(each, id) for each in value)


def call_ids(message: Any) -> list[str]:
    if base_of(message.__class__) is not AIMessage or not (message.tool_calls or message.invalid_tool_calls):
        return []
    return [call["id"] or "" for call in message.tool_calls] + [
        id for call in message.invalid_tool_calls if (id := call["id"])
    ]


def joined(system: Sequence[BaseMessage]) -> SystemMessage | None:
    """Joins system messages into one, because many chat templates accept only one system message."""
    if not system:
        return None
    if len(system) == 1 and isinstance(system[0], SystemMessage):
        return system[0]
    contents = [message.content for message in system]
    if all(isinstance(content, str) for content in contents):
        return SystemMessage("\n\n".join(map(str, contents)))
    return SystemMessage([block for c in contents for block in ([shared.text(c)] if isinstance(c, str) else c)])
