"""Converts tool calls and results of any format to the AI SDK's format, which is what the adapters store.

An edit or an import can give a call and its result different formats, or put several tool rounds into one event.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from .._data.formats import field
from .._types import Json

CALLS = ("tool-call", "tool_use", "toolUse", "function", "function_call", "functionCall", "custom", "custom_tool_call")
RESULTS = (
    "tool-result",
    "tool_result",
    "toolResult",
    "functionResponse",
    "function_result",
    "function_call_output",
    "custom_tool_call_output",
)
# The fields that may contain a tool call's ID, most specific first. `id` is not listed, because it can name the call
# only in a part. In a message, it names the message.
IDS = ("call_id", "tool_use_id", "tool_call_id", "toolCallId", "toolUseId")
NAMES = ("name", "toolName", "tool_name")
CONTENTS = ("content", "output", "response", "result")
FINISHED = ("output-available", "output-error", "output-denied")
TEXTS = ("text", "input_text", "output_text")
# The type of a part that contains a message which the user sent during a reply.
STEERING = "steering-message"
DENIED = "The user has denied this call."


def steps(event: Json) -> list[Json]:
    """Splits an event into *steps*: messages that a framework can represent.

    Each step contains either one tool result, or text and tool calls, or a steering message. Other parts are kept
    unchanged. A result's part has the keys `text` and `failed`. Its `toolCallId` is `None` in a format without IDs.
    """
    is_reply = event["role"] in ("assistant", "model")
    found: list[Json] = []
    said: list[Json] = []
    results: list[Json] = []

    def end_step() -> None:
        own = [event | {"parts": said.copy()}] if said or not (results or found) else []
        answers = [event | {"role": "tool", "parts": [result]} for result in results]
        found.extend(own + answers if is_reply else answers + own)
        said.clear()
        results.clear()

    for part in parts_of(event):
        kind = part["type"]
        if kind == STEERING:
            end_step()
            found.append(event | {"role": "user", "parts": steering_parts(part)})
            continue
        if is_reply and results and kind in ("step-start", *TEXTS):
            end_step()
        if kind != "step-start":
            (results if kind == "tool-result" else said).append(part)
    end_step()
    # Of the messages that the event was split into, only the last keeps the event's ID, because message IDs must be
    # unique.
    return [step | {"id": None} for step in found[:-1]] + found[-1:]


def steering_parts(steering: Json) -> list[Json]:
    """Returns the valid text and file parts of a steering message, which a user sends during a reply.

    The server does not validate these nested parts.
    """
    nested = steering["parts"] if isinstance(steering.get("parts"), list) else []
    parts = [part for part in nested if isinstance(part, dict)]
    return [p for p in parts if p.get("type") == "file" or (p.get("type") == "text" and isinstance(p.get("text"), str))]


def has_calls(event: Json) -> bool:
    """Whether an event contains tool calls whose results belong in later events."""
    return any(part["type"] in CALLS and "state" not in part for part in given_parts(event))


def has_results(event: Json) -> bool:
    """Whether an event contains results for the tool calls of earlier events."""
    is_users = event["role"] == "user" and any(part["type"] in RESULTS for part in given_parts(event))
    return is_users or bool(event["role"] == "tool")


def given_parts(event: Json) -> Any:
    """Returns an event's parts, which are in its `content` until it is stored."""
    return event["parts"] if "parts" in event else event["content"]


def parts_of(event: Json) -> Iterator[Json]:
    parts: list[Json] = event["parts"]
    if event["role"] == "tool" and not any(part["type"] in RESULTS for part in parts):
        # The whole message is the result, as in OpenAI's chat format.
        id = field(event, *IDS) or field(event["metadata"], *IDS)
        if id or any(part["type"] in TEXTS for part in parts):
            yield result(id, field(event, *NAMES), words(parts), has_failed(event))
        return
    for at, part in enumerate(parts):
        kind = part["type"]
        fields = part | part[kind] if isinstance(part.get(kind), dict) else part
        id = field(fields, *IDS, "id")
        name = field(fields, *NAMES)
        if is_use(part):
            yield from finished_use(part, id, name)
        elif kind in CALLS and kind != "tool-call":
            yield call(id or f"call_{event['seq']}_{at}", name, field(fields, "arguments", "input", "args"))
        elif kind in RESULTS:
            yield result(id, name, *outcome(kind, fields))
        else:
            yield part


def finished_use(part: Json, id: str, name: str | None) -> Iterator[Json]:
    if part["state"] in FINISHED:
        name = name or part["type"].removeprefix("tool-")
        failed = part["state"] != "output-available"
        yield call(id, name, part.get("input"))
        yield result(id, name, part.get("errorText", DENIED) if failed else part.get("output"), failed)


def is_use(part: Json) -> bool:
    """Whether this is a tool part of a `UIMessage`, which contains both the call and its result."""
    return "state" in part and (part["type"] == "dynamic-tool" or part["type"].startswith("tool-"))


def with_texts(parts: list[Json], texts: list[str | None], *, is_mask: bool) -> list[Json]:
    """Replaces the content of each tool result in `parts` with the corresponding string, in the result's own format.

    A `None` in `texts` leaves its result unchanged. With `is_mask`, a result keeps its files and its error status.
    """
    places = [at for at, x in enumerate(parts) if (x["state"] in FINISHED if is_use(x) else x["type"] in RESULTS)]
    if not places:
        # No part is a tool result, so the whole message is the result, as in OpenAI's chat format. Replace its text.
        return [{"type": "text", "text": texts[0]}, *files_in(parts if is_mask else [])]
    changed = list(parts)
    for at, text in zip(places, texts, strict=False):
        changed[at] = parts[at] if text is None else with_text(parts[at], text, is_mask)
    return changed


def with_text(result: Json, text: str, is_mask: bool) -> Json:
    kind = result["type"]
    if is_use(result):
        is_output = result["state"] == "output-available"
        return result | ({"output": like(result.get("output"), text)} if is_output else {"errorText": text})
    is_nested = isinstance(result.get(kind), dict)
    fields = result[kind] if is_nested else result
    if not is_mask:
        fields = {name: value for name, value in fields.items() if name in ("type", "id", *IDS, *NAMES)}
    files = files_in(field(fields, *CONTENTS))
    failed = outcome(kind, fields)[1]
    blocks = [{"type": "text", "text": text}, *files]
    output = {"type": "error-text" if failed else "text", "value": text}
    contents: dict[str, Json] = {
        "tool-result": {"output": {"type": "content", "value": blocks} if files else output},
        "tool_result": {"content": blocks if files else text},
        "function_result": {"result": blocks if files else text},
        "toolResult": {"content": [{"text": text}, *files]},
        "functionResponse": {"response": {"error" if failed else "output": text}},
    }
    content = contents.get(kind, {"output": [{"type": "input_text", "text": text}, *files] if files else text})
    fields = {name: value for name, value in fields.items() if name not in CONTENTS} | content
    return result | {kind: fields} if is_nested else fields


def like(old: Any, text: str) -> Any:
    """Parses the new text as JSON unless the old tool result was a string, because a UI may read the result's fields.

    Returns the text unchanged if it is not valid JSON.
    """
    with suppress(ValueError):
        return text if isinstance(old, str) else json.loads(text)
    return text


def files_in(content: Any) -> list[Json]:
    """Returns the blocks of a tool result that contain neither text nor JSON, such as images."""
    blocks = content.get("value") if isinstance(content, dict) and content.get("type") == "content" else content
    if not (isinstance(blocks, list) and all(isinstance(block, dict) for block in blocks)):
        return []
    return [block for block in blocks if field(block, "text", "json") is None]


def outcome(kind: str, fields: Json) -> tuple[Any, bool]:
    value = field(fields, *CONTENTS)
    if kind == "tool-result" and isinstance(value, dict) and "type" in value:
        failed = value["type"] in ("error-text", "error-json", "execution-denied")
        given: Any = value.get("value", value.get("reason", DENIED))
        return words(given) if value["type"] == "content" else given, failed
    if kind == "functionResponse" and isinstance(value, dict):
        text = field(value, "result", "output", "error") if len(value) == 1 else None
        return text if isinstance(text, str) else value, "error" in value
    if isinstance(value, list) and all(isinstance(item, dict) for item in value):
        value = words(value)
    return "" if value is None else value, has_failed(fields)


def has_failed(fields: Json) -> bool:
    return fields.get("is_error") is True or fields.get("status") in ("error", "failed")


def words(content: list[Json]) -> str:
    """The text of a result's blocks, without its files."""
    return "\n".join(as_text(found) for block in content if (found := field(block, "text", "json")) is not None)


def call(id: str, name: str | None, input: Any) -> Json:
    if isinstance(input, str):
        with suppress(ValueError):
            input = json.loads(input or "{}")
    # Wrap tool arguments that are not a JSON object, because the frameworks require an object. Dropping the call
    # instead would leave its result without a call.
    input = input if isinstance(input, dict) else {} if input is None else {"input": input}
    return {"type": "tool-call", "toolCallId": id, "toolName": name or "tool", "input": input}


def result(id: str | None, name: str | None, value: Any, failed: bool) -> Json:
    return {"type": "tool-result", "toolCallId": id, "toolName": name, "text": as_text(value), "failed": failed}


def as_text(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
