"""Converts between Pydantic AI's messages and events. Each user message or tool result becomes its own event."""

from __future__ import annotations

import base64
import json
import uuid
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime, timezone
from typing import Any, TypeGuard

from pydantic_ai import messages as m

from .._adapters import events as shared
from .._adapters.files import file, files_of, is_url
from .._data.cache import clone
from .._data.messages import with_metadata
from .._model_call.receipts import Receipt, with_receipt
from .._types import Json
from ._framework import STATE, check_parts

FRAMEWORK = "pydantic_ai"
# The timestamp that marks prompts which a window has added, such as summaries. It keeps them from being stored when a
# history processor copies them into the run's messages.
FROM_LOG = datetime.fromtimestamp(0, timezone.utc)


def is_data(part: object) -> TypeGuard[m.CapabilityPart]:
    """Whether this part is a capability's data, such as an `@agent.state` value. Instructions do not count."""
    return isinstance(part, m.CapabilityPart) and not isinstance(part, m.InstructionCapabilityPart)


def is_input(part: object) -> TypeGuard[m.UserPromptPart | m.RetryFeedbackPart | m.CapabilityPart]:
    """Whether a request's part is input: a user prompt, retry feedback for the model, or a capability's data.

    Input is stored only after the guards have checked it, and is identified by its timestamp.
    """
    return isinstance(part, (m.UserPromptPart, m.RetryFeedbackPart)) or is_data(part)


def is_stored(part: object) -> TypeGuard[m.ToolReturnPart | m.UserPromptPart | m.RetryFeedbackPart | m.CapabilityPart]:
    """Whether the log keeps this part of a request. Others, such as system prompts, belong only to the current run."""
    return isinstance(part, (m.ToolReturnPart, m.UserPromptPart)) or is_input(part)


def response_parts(response: m.ModelResponse) -> list[Json]:
    parts: list[Json] = []
    for part in response.parts:
        if isinstance(part, m.ToolCallPart):
            parts.append(shared.tool_call(part.tool_call_id, part.tool_name, part.args_as_dict()))
        elif isinstance(part, m.ThinkingPart):
            parts.append(shared.text(part.content, "reasoning"))
        elif isinstance(part, m.TextPart | m.FilePart):
            parts += content_parts([part.content])
    return parts


def result_parts(result: m.ToolReturnPart) -> list[Json]:
    return [shared.text(result.model_response_str(wrap_if_error=False)), *content_parts(result.files)]


def response_event(response: m.ModelResponse, receipt: Receipt | None = None) -> Json:
    event = to_event("assistant", response_parts(response), response)
    if response.state == "interrupted":
        event["metadata"]["interrupted"] = "stopped"
    is_sum = any(isinstance(part, m.NativeToolCallPart) for part in response.parts)
    return with_receipt(event, receipt, 0 if is_sum else response.usage.input_tokens)


def request_events(
    request: m.ModelRequest, open_calls: Collection[str], tool_content: list[m.UserPromptPart]
) -> Iterator[Json]:
    """Converts a request to events.

    Skips each tool result whose call is not in `open_calls`. `tool_content`, the extra content that tools have
    returned, is stored with the last result, so that it becomes neither a user message nor a system message. The data
    of capabilities is stored with the last prompt, so that a turn still begins with one event.
    """
    check_parts(request)
    results = [result for result in results_of([request]) if result.tool_call_id in open_calls]
    for result in results:
        extras = tool_content if result is results[-1] else []
        content = result_parts(result) + [item for extra in extras for item in prompt_parts(extra)]
        stored = shared.tool_result(result.tool_call_id, result.tool_name, content, result.outcome != "success")
        yield to_event("tool", [stored], replace(request, parts=[result, *extras], instructions=None))
    prompts = [p for p in prompts_of([request]) if p.timestamp != FROM_LOG and p not in tool_content]
    for part in request.parts:
        if isinstance(part, m.UserPromptPart) and part in prompts:
            parts = [each for each in request.parts if each is part or (part is prompts[-1] and is_data(each))]
            yield to_event("user", prompt_parts(part), replace(request, parts=parts, instructions=None))
        elif isinstance(part, m.RetryFeedbackPart) or (is_data(part) and not prompts):
            # Store retry feedback, or a capability's data without a prompt, as a system message. A user message would
            # begin a new turn, so the window could drop the user's real request.
            yield to_event("system", list(content_parts([part])), replace(request, parts=[part], instructions=None))


def to_event(role: str, parts: list[Json], message: m.ModelMessage) -> Json:
    original = json.loads(m.ModelMessagesTypeAdapter.dump_json([message], fallback=repr))[0]
    # Use a random ID. With an ID derived from the content, the server would drop a repeated message as a duplicate.
    return shared.event(FRAMEWORK, uuid.uuid4().hex, role, parts, original)


def edit_of(old: Json, message: m.ModelMessage) -> Json:
    """Builds the edit that replaces the event `old` with `message`. The event keeps its ID and metadata."""
    if isinstance(message, m.ModelResponse):
        event = response_event(message)
    else:
        calls = [result.tool_call_id for result in results_of([message])]
        event = next(request_events(message, calls, prompts_of([message]) if calls else []))
    kept = old["metadata"][FRAMEWORK] | event["metadata"][FRAMEWORK]
    return {"role": event["role"], "content": event["content"], "metadata": old["metadata"] | {FRAMEWORK: kept}}


def with_own_metadata(event: Json, keys: Json) -> Json:
    return with_metadata(event, **{FRAMEWORK: event["metadata"][FRAMEWORK] | keys})


def prompt_parts(prompt: m.UserPromptPart) -> list[Json]:
    content = [prompt.content] if isinstance(prompt.content, str) else prompt.content
    parts = list(content_parts(content))
    return [shared.attachment()] if content and not parts else parts


def content_parts(content: Sequence[object]) -> Iterator[Json]:
    for item in content:
        if isinstance(item, str):
            yield shared.text(item)
        elif isinstance(item, m.BinaryContent):
            yield file(item.base64, item.media_type)
        elif isinstance(item, m.FileUrl):
            yield file(item.url, "image/*" if isinstance(item, m.ImageUrl) else "application/octet-stream")
        elif (words := getattr(item, "content", None)) is not None:
            yield shared.text(str(words))


def to_messages(events: list[Json], conversation_id: str | None) -> list[m.ModelMessage]:
    return arranged(clone(converted(events)), conversation_id)


def converted(events: list[Json]) -> list[m.ModelMessage]:
    """Converts events to Pydantic AI's messages. An event with several tool results becomes several messages.

    The messages are cached and shared with later reads, so pass only copies to Pydantic AI.
    """
    return list(filter(None, shared.converted(shared.with_whole_responses(events), to_message)))


def in_call_order(stored: list[m.ModelMessage]) -> list[m.ModelMessage]:
    """Sorts tool results into the order of their calls. The log stores them in the order that the tools finished.

    A call's second result keeps its position, and becomes text.
    """
    placed: list[tuple[tuple[int, int], m.ModelMessage]] = []
    # Maps each call ID to the places that await a result: the index of its newest response, and the call's number.
    places: dict[str | None, list[tuple[int, int]]] = {}
    for at, message in enumerate(stored):
        if isinstance(message, m.ModelResponse) and (calls := message.tool_calls):
            places |= {call.tool_call_id: [] for call in calls}
            for number, call in enumerate(calls, 1):
                places[call.tool_call_id].append((at, number))
        if (id := call_of(message)) not in places:
            placed.append(((at, 0), message))
        elif places[id]:
            placed.append((places[id].pop(0), message))
        else:
            placed.append(((at, 0), as_text(results_of([message])[0])))
    return [message for _, message in sorted(placed, key=lambda pair: pair[0])]


def as_text(result: m.ToolReturnPart) -> m.ModelRequest:
    words = shared.late_result(result.tool_name, result.model_response_str())
    return m.ModelRequest([m.UserPromptPart(words, timestamp=FROM_LOG)])


def arranged(stored: list[m.ModelMessage], conversation_id: str | None) -> list[m.ModelMessage]:
    """Merges each round's separately stored tool results into one request, in call order.

    Also sets `conversation_id`.
    """
    messages: list[m.ModelMessage] = []
    for message in in_call_order(stored):
        if call_of(message):
            earlier = messages.pop().parts if messages and call_of(messages[-1]) else []
            parts: list[Any] = sorted([*earlier, *message.parts], key=lambda p: not isinstance(p, m.ToolReturnPart))
            message = m.ModelRequest(parts, run_id=message.run_id, timestamp=message.timestamp)
        message.conversation_id = conversation_id
        messages.append(message)
    return messages


def to_message(event: Json, role: str, parts: list[Json]) -> m.ModelMessage | None:
    if original := shared.original(FRAMEWORK, event):
        return parsed(original)
    if original := shared.shortened(FRAMEWORK, event):
        return parsed(original) if role == "user" else rebuilt_response(parts, event, original)
    message = plain_response(parts, event) if role == "assistant" else plain_request(role, parts, event)
    return message if message.parts else None


def parsed(original: Json) -> m.ModelMessage:
    # Convert a numeric `conversation_id` to a string. Pydantic AI accepts a number for a run, but rejects it when
    # parsing a message.
    if isinstance(original.get("conversation_id"), int):
        original = original | {"conversation_id": str(original["conversation_id"])}
    return m.ModelMessagesTypeAdapter.validate_json(json.dumps([original]))[0]


def rebuilt_response(parts: list[Json], event: Json, original: Json) -> m.ModelMessage:
    """Rebuilds a model response that the window has changed, for example by shortening it.

    Copies from `original` the provider's signatures of the tool calls, and the reasoning unless the window omits it.
    """
    response = plain_response(parts, event)
    signed = {part["tool_call_id"]: part for part in original["parts"] if part["part_kind"] == "tool-call"}
    for call in response.tool_calls:
        call.provider_name = signed.get(call.tool_call_id, {}).get("provider_name")
        call.provider_details = signed.get(call.tool_call_id, {}).get("provider_details")
    kept = original["parts"] if shared.has_reasoning(event) else []
    thoughts = parsed(original | {"parts": [part for part in kept if part["part_kind"] == "thinking"]})
    assert isinstance(thoughts, m.ModelResponse)
    return replace(thoughts, parts=[*thoughts.parts, *response.parts])


def plain_response(parts: list[Json], event: Json) -> m.ModelResponse:
    said = [
        m.TextPart(p["text"]) if "text" in p else m.ToolCallPart(p["toolName"], p["input"], p["toolCallId"])
        for p in parts
    ]
    state: m.ModelResponseState = "interrupted" if event["metadata"].get("interrupted") else "complete"
    return m.ModelResponse(said, timestamp=FROM_LOG if shared.is_marker(event) else time_of(event), state=state)


def plain_request(role: str, parts: list[Json], event: Json) -> m.ModelRequest:
    time = FROM_LOG if role == "system" or shared.is_marker(event) else time_of(event)
    request: list[m.ModelRequestPart] = []
    files = files_of(parts)
    for part in parts:
        if part["type"] == "tool-result":
            content = [part["text"], *map(file_content, part["files"])] if part["files"] else part["text"]
            result = m.ToolReturnPart(part["toolName"], content, part["toolCallId"], timestamp=time)
            request.append(replace(result, outcome="failed") if part["failed"] else result)
        elif part["type"] == "text" and not files:
            request.append((m.SystemPromptPart if role == "system" else m.UserPromptPart)(part["text"], timestamp=time))
    if files:
        texts = [part["text"] for part in parts if part["type"] == "text"]
        request.append(m.UserPromptPart([*texts, *map(file_content, files)], timestamp=time))
    return m.ModelRequest(request)


def file_content(part: Json) -> m.UserContent:
    media_type = part["mediaType"]
    if not is_url(part):
        return m.BinaryContent(base64.b64decode(part["data"]), media_type=media_type)
    kinds: dict[str, Any] = {"image": m.ImageUrl, "audio": m.AudioUrl, "video": m.VideoUrl}
    # Pass the media type if known. Otherwise Pydantic AI guesses it from the URL, and raises if there is no extension.
    stated = None if media_type.endswith("*") or media_type == "application/octet-stream" else media_type
    content: m.UserContent = kinds.get(media_type.partition("/")[0], m.DocumentUrl)(part["data"], media_type=stated)
    return content


def time_of(event: Json) -> datetime:
    """Returns the timestamp of the response or the request part that an event stores.

    The adapter uses timestamps as IDs, because they stay the same when a processor or the window changes the content.
    """
    original = event["metadata"].get(FRAMEWORK, {}).get("original", {})
    original = original["parts"][0] if original.get("kind") == "request" else original
    written = original.get("timestamp") or event.get("inserted_at")
    return parse_time(written) if written else FROM_LOG


def parse_time(written: str) -> datetime:
    return datetime.fromisoformat(written.replace("Z", "+00:00"))


def prompts_of(messages: Sequence[m.ModelMessage]) -> list[m.UserPromptPart]:
    return [part for message in messages for part in message.parts if isinstance(part, m.UserPromptPart)]


def results_of(messages: Sequence[m.ModelMessage]) -> list[m.ToolReturnPart]:
    return [part for message in messages for part in message.parts if isinstance(part, m.ToolReturnPart)]


def call_of(message: m.ModelMessage) -> str | None:
    """Returns the tool call ID of a stored result, or `None` for any other message."""
    first = message.parts[0] if message.parts else None
    return first.tool_call_id if isinstance(first, m.ToolReturnPart) else None


def merged(messages: Sequence[m.ModelMessage]) -> list[m.ModelMessage]:
    result: list[m.ModelMessage] = []
    for message in messages:
        if isinstance(message, m.ModelRequest) and result and isinstance(before := result[-1], m.ModelRequest):
            result[-1] = replace(message, parts=[*before.parts, *message.parts])
        else:
            result.append(message)
    return result


def with_unstored(stored: list[m.ModelMessage], run: Sequence[m.ModelMessage]) -> list[m.ModelMessage]:
    """Adds the parts of the run's messages that are never stored, such as system prompts.

    Each such part stays after the response or prompt that it followed. If that prompt has left the window, the part
    follows the previous prompt or response instead. If that response has left the window, the part moves to the start.
    """
    present = timestamps(stored)
    after: dict[datetime | None, list[m.ModelRequestPart]] = {}
    anchor = None
    for message in run:
        if isinstance(message, m.ModelResponse):
            anchor = message.timestamp
            continue
        for part in message.parts:
            if is_input(part):
                anchor = part.timestamp if part.timestamp in present else anchor
            elif not is_stored(part) and getattr(part, "timestamp", None) != FROM_LOG:
                after.setdefault(anchor if anchor in present else None, []).append(part)

    result: list[Any] = []
    due = after.pop(None, [])
    for message in stored:
        if isinstance(message, m.ModelResponse):
            result += [m.ModelRequest(due), message] if due else [message]
            due = after.pop(message.timestamp, [])
            continue
        parts: list[m.ModelRequestPart] = []
        for part in message.parts:
            if isinstance(part, m.ToolReturnPart):
                parts.append(part)
            elif is_stored(part) or getattr(part, "timestamp", None) == FROM_LOG:
                parts += [*due, part]
                due = after.pop(part.timestamp, []) if is_stored(part) else []
        result += copies([message])
        result[-1].parts = [*parts, *due]
        due = []
    return [*result, m.ModelRequest(due)] if due else result


def lost_state(stored: Sequence[m.ModelMessage], run: Sequence[m.ModelMessage]) -> list[m.ModelRequestPart]:
    """Returns the `StatePart`s (values of `@agent.state`) that must be sent again, because the window omits them.

    Takes the newest `StatePart` of each kind and key in `run`, unless that part is withdrawn or is still in `stored`.
    """
    latest = {(part.kind, part.key): part for message in run for part in message.parts if isinstance(part, STATE)}
    present = timestamps(stored) if latest else set()
    return [part for part in latest.values() if part.timestamp not in present and not part.withdrawn]


def timestamps(messages: Sequence[m.ModelMessage]) -> set[datetime]:
    """Returns the timestamps of the responses, and of the stored parts of the requests."""
    responses = {message.timestamp for message in messages if isinstance(message, m.ModelResponse)}
    return responses | {part.timestamp for x in messages for part in x.parts if is_stored(part)}


def storable(messages: Sequence[m.ModelMessage]) -> list[object]:
    """Returns the parts of these messages that belong in the log, which excludes system prompts, for example."""
    return [p for x in messages for p in x.parts if isinstance(x, m.ModelResponse) or is_stored(p)]


def copies(parts: list[Any]) -> list[Any]:
    """Returns a shallow copy of each part. This is much faster than `copy.copy`."""
    new: list[Any] = [object.__new__(type(part)) for part in parts]
    for copy, part in zip(new, parts, strict=True):
        copy.__dict__.update(part.__dict__)
    return new


def say_the_same(parts: list[Any], others: list[Any]) -> bool:
    """Whether two lists of parts have the same content.

    Ignores the side effects of an edit: new timestamps, and JSON results that are stored as text.
    """

    def plain(part: Any) -> object:
        if isinstance(part, m.ToolReturnPart) and not part.files:
            part = replace(part, content=part.model_response_str(wrap_if_error=False))
            with suppress(ValueError):
                part.content = json.loads(part.content)
        return replace(part, timestamp=FROM_LOG) if hasattr(part, "timestamp") else part

    return len(parts) == len(others) and all(a == b or plain(a) == plain(b) for a, b in zip(parts, others, strict=True))
