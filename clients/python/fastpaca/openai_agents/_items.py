"""Converts between events and the items of the OpenAI Agents SDK, which are those of OpenAI's Responses API."""

from __future__ import annotations

import hashlib
import json
from collections import Counter
from collections.abc import Iterator
from contextlib import aclosing, suppress
from itertools import pairwise
from typing import cast

from .._adapters import Chat
from .._adapters.events import TEXT_DIGEST, is_rewritten, is_shortened, late_result, text_digest, text_of
from .._adapters.files import files_of, is_url
from .._adapters.run import EVENTS_MAX
from .._adapters.times import time_line
from .._adapters.tool_parts import has_calls, has_results
from .._data.cache import derived
from .._data.messages import is_models, is_note, with_metadata
from .._http import Refused, present
from .._types import Json
from ._translation import translations, user_positions

# Pairs of an event and its item. The event is `None` for an "interrupted" result that is not stored, and for an item
# that the server has translated from another format. A translated user message keeps its event if it needs a
# `[Sent ...]` timestamp.
Found = list[tuple[Json | None, Json]]

FRAMEWORK = "openai_agents"
# The fields that the server adds to a message.
STORED_FIELDS = {"seq", "to_seq", "parts", "metadata", "token_count", "inserted_at", "created_at", "taken_back"}
# The fields that `fingerprint` ignores, because the SDK or this adapter may remove them before a model sees an item.
UNSTABLE_FIELDS = ("id", "status", "metadata", "created_by", "_agents_tool_description", "_agents_tool_title")
ROLES = ("user", "assistant", "system", "developer")
CONTENT_TYPES = ("input_text", "input_image", "input_file", "input_audio", "output_text", "refusal")
# The part type of a note that wraps an item which the server cannot read, such as an encrypted item.
OPAQUE = "data-agents-item"
# Types that every server accepts without a role, besides tools' calls and results. Newer types need not be added.
KNOWN_TYPES = ("reasoning", "compaction", "mcp_approval_response", "program_output", "tool_search_output")
INTERRUPTED = "Interrupted: the run ended before this call had a result."


def fingerprint(item: Json) -> str:
    stable = {name: value for name, value in item.items() if name not in UNSTABLE_FIELDS}
    return hashlib.sha256(json.dumps(stable, sort_keys=True, default=str).encode()).hexdigest()[:24]


def is_result(item: Json) -> bool:
    return str(item.get("type")).endswith(("_output", "approval_response"))


def is_hosted(item: Json) -> bool:
    """Whether this is the call or the result of a tool that the provider has run during its response."""
    return is_models(item) if is_result(item) else str(item.get("type")).endswith("_call") and not call_id(item)


def call_id(item: Json) -> str | None:
    """Returns the ID that links a tool call or an approval request to its result."""
    is_request = item.get("type") == "mcp_approval_request"
    return item.get("id") if is_request else item.get("call_id") or item.get("approval_request_id")


def identity(item: Json, known_fingerprint: str = "") -> str:
    """Identifies an item. A call or a result keeps its identity even if it is shortened or redacted."""
    return f"{item.get('type')}:{call}" if (call := call_id(item)) else known_fingerprint or fingerprint(item)


def without_orphans(items: list[Json]) -> list[Json]:
    """Drops each result whose call is missing, which providers would reject."""
    return [item for _, item in without_orphaned_pairs([(None, item) for item in items])]


def without_orphaned_pairs(found: Found) -> Found:
    calls = {None, "", *(item.get("call_id") for _, item in found if not is_result(item))}
    return [(event, item) for event, item in found if not is_result(item) or item.get("call_id") in calls]


def interrupted_result(call: Json) -> Json | None:
    """Returns an "interrupted" result for a tool call, or `None` if the call's kind allows no such result."""
    if call["type"] not in ("function_call", "custom_tool_call") or call.get("async"):
        return None
    return {"type": f"{call['type']}_output", "call_id": call["call_id"], "output": INTERRUPTED}


def with_results_after_calls(found: Found) -> Found:
    """Moves each tool result up to the response that contains its call, as providers require.

    The log can have other messages in between, if a tool has outlasted its turn. A result whose call has another result
    already, such as "interrupted", keeps its position and becomes text. Calls marked `async` are left unchanged.
    """
    # Each group is a model response with its results, or a single message of the user or the system.
    groups: list[Found] = []
    calls: dict[str, tuple[Json, Found]] = {}
    # Count the calls without a result, because some models give every call the same ID.
    waiting = Counter[str]()
    for event, item in found:
        id = item.get("call_id")
        if id in calls and is_result(item) and not is_models(item):
            call, group = calls[id]
            if waiting[id] > 0:
                group.append((event, item))
            else:
                groups.append([(None, result_as_text(call, item))])
            waiting[id] -= 1
            continue
        if not groups or not is_same_group(groups[-1][-1][1], item):
            groups.append([])
        groups[-1].append((event, item))
        if id and item.get("async"):
            calls.pop(id, None)
        elif id and not is_result(item):
            calls[id] = item, groups[-1]
            waiting[id] = max(waiting[id], 0) + 1
    return [each for group in groups for each in group]


def is_same_group(previous: Json, item: Json) -> bool:
    if is_models(item):
        return is_models(previous)
    return is_result(item) and (is_models(previous) or is_result(previous))


def result_as_text(call: Json, result: Json) -> Json:
    """Turns a tool result into a user message, without the result's files."""
    output = result.get("output")
    parts = [part for part in output if isinstance(part, dict) and "type" in part] if isinstance(output, list) else []
    return message_item("user", late_result(call.get("name"), output if isinstance(output, str) else text_of(parts)))


def with_interrupted_results(found: Found) -> Found:
    """Adds an "interrupted" result to each tool call that has no result and is followed by a user message.

    Drops the call instead if its type allows no such result. Calls marked `async` are left unchanged.
    """
    answered = set()
    completed = list(found)
    next_user = None
    for at in reversed(range(len(found))):
        item = found[at][1]
        if is_user(item):
            next_user = at
        elif not (call := call_id(item)):
            continue
        elif is_result(item):
            answered.add(call)
        elif call in answered:
            # Let each result match only one call, because some models give every call the same ID.
            answered.remove(call)
        elif next_user is not None and not item.get("async"):
            if result := interrupted_result(item):
                completed.insert(next_user, (None, result))
            else:
                del completed[at]
                next_user -= 1
    return completed


def to_event(item: Json) -> Json:
    if item.get("role") == "user":
        # Mark the message as a run's input. A user message without this mark, such as a queued message, counts as not
        # yet checked by the guards.
        kept: Json = {"is_input": True}
        # Omit the digest if the content has an unexpected shape. The server then accepts or rejects the message.
        with suppress(KeyError, TypeError):
            kept[TEXT_DIGEST] = text_digest(parts_of(item))
        return with_metadata(item, **{FRAMEWORK: kept})
    if not item.keys() & {"role", "type"}:
        return {"role": "assistant", "parts": [{"type": OPAQUE, "data": item}]}
    return item if "role" in item or is_known(str(item["type"])) else in_stored_form(item)


def is_known(kind: str) -> bool:
    return kind.endswith(("_call", "_call_output")) or kind in KNOWN_TYPES


def in_stored_form(item: Json) -> Json:
    """Builds the event that the server makes of an item. It would reject an item of a newer type, which has no role."""
    part = {name: value for name, value in item.items() if name != "metadata"}
    event = {"role": "tool" if is_result(item) else "assistant", "parts": [part], "sent_as": "item"}
    return event | present(metadata=item.get("metadata"))


def message_item(role: str, text: str) -> Json:
    return {"role": role, "content": text}


def is_user(item: Json) -> bool:
    return item.get("role") == "user"


def parts_of(message: Json) -> list[Json]:
    content = message["content"]
    return [{"type": "input_text", "text": content}] if isinstance(content, str) else list(content)


def is_opaque(event: Json) -> bool:
    return any(part["type"] == OPAQUE for part in event["parts"])


def is_item(event: Json) -> bool:
    return is_opaque(event) or not is_note(event)


async def newest(chat: Chat, limit: int) -> list[Json]:
    """Reads the newest `limit` events that represent SDK items, and returns them oldest first."""
    found: list[Json] = []
    async with aclosing(chat.events(order="desc", include_taken_back=False, limit=min(limit + 1, EVENTS_MAX))) as log:
        async for event in log:
            if len(found) < limit and is_item(event):
                found.append(event)
            if len(found) == limit:
                break
    return found[::-1]


async def to_items(chat: Chat, events: list[Json]) -> list[Json]:
    return [item for _, item in await with_events(chat, events)]


async def with_events(chat: Chat, events: list[Json]) -> Found:
    """Converts events into items, each with its event. Later reads share the items, so do not change them."""
    calls: dict[str, str] = {}
    found: Found = []
    grouped = list(groups(events))
    foreign = [group for group in grouped if any(derived(event, is_foreign) for event in group)]
    translated = await translations(chat, events, foreign)
    for group in grouped:
        if any(derived(event, is_foreign) for event in group):
            found += with_timed_events(group, translated[group[0]["seq"]])
            continue
        for event in group:
            if is_rewritten(event):
                found += [(event, item) for item in rewritten_items(event)]
                continue
            item = to_item(event, calls)
            if "call_id" in item and not is_result(item):
                calls[item["call_id"]] = item["type"]
            # Drop reasoning whose reply is missing, as after a redaction, because OpenAI rejects such reasoning.
            while event["role"] != "assistant" and found and found[-1][1].get("type") == "reasoning":
                found.pop()
            found.append((event, item))
    return found


def with_timed_events(events: list[Json], translated: list[Json]) -> Found:
    """Pairs each translated user message with its event if the message needs a `[Sent ...]` timestamp.

    All other items are paired with `None`, as is every item if the translation has changed the number of user messages.
    """
    timed = {at: event for event, at in user_positions(events, translated) if time_line(event)}
    return [(timed.get(at), item) for at, item in enumerate(translated)]


def ordinary_item(event: Json) -> Json | None:
    """Converts an event to its item. Returns `None` if the conversion needs the server or other events."""
    is_special = event.get("erased") or is_foreign(event) or is_stray(event) or is_rewritten(event)
    return None if is_special else to_item(event, {})


def rewritten_items(event: Json) -> list[Json]:
    """Converts an event that the server has simplified after a provider's rejection. Its parts are the AI SDK's."""
    content = content_of(event["parts"])
    items: list[Json] = [{"role": event["role"], "content": content}] if content else []
    for part in event["parts"]:
        if part["type"] == "tool-call":
            arguments = json.dumps(part["input"], ensure_ascii=False)
            call = {"call_id": part["toolCallId"], "name": part["toolName"], "arguments": arguments}
            items.append({"type": "function_call", **call})
        elif part["type"] == "tool-result":
            value = part["output"]["value"]
            output = value if isinstance(value, str) else content_of(value)
            items.append({"type": "function_call_output", "call_id": part["toolCallId"], "output": output})
    return items


def content_of(parts: list[Json]) -> str | list[Json]:
    # Do not convert parts that are already in OpenAI's format, such as a reference to a file uploaded to OpenAI.
    own = [part for part in parts if part["type"] in CONTENT_TYPES]
    files = [*map(file_content, files_of([part for part in parts if part not in own])), *own]
    words = text_of(parts)
    return [*([{"type": "input_text", "text": words}] if words else []), *files] if files else words


def file_content(file: Json) -> Json:
    url = file["data"] if is_url(file) else f"data:{file['mediaType']};base64,{file['data']}"
    if file["mediaType"].startswith("image/"):
        return {"type": "input_image", "image_url": url, "detail": "auto"}
    return {"type": "input_file", **({"file_url": url} if is_url(file) else {"file_data": url, "filename": "file"})}


def is_stray(event: Json) -> bool:
    """Whether this is a tool result that the window has turned into text, because the window omits its call."""
    return bool(event.get("sent_as") == "item" and event["parts"][0]["type"] == "text")


def own_fingerprint(event: Json) -> str:
    return fingerprint(to_item(event, {}))


def fingerprints(found: Found) -> list[str]:
    return [
        derived(event, own_fingerprint) if event and derived(event, ordinary_item) else fingerprint(item)
        for event, item in found
    ]


async def rejoined(chat: Chat, messages: list[Json]) -> list[Json]:
    """Restores the tool calls that a window omits if their response also contains provider-run items.

    The server treats a provider-run item, such as a tool search, as the end of a tool round. The window then omits the
    calls before that item, and turns their results into text. This function reads both from the log.
    """
    by_seq = {message["seq"]: message for message in messages if "to_seq" not in message}
    for message in filter(is_stray, messages):
        if events := await exchange_of(chat, message["seq"]):
            if is_shortened(message) and events[-1]["parts"][0]["type"] == "function_call_output":
                events[-1]["parts"][0]["output"] = text_of(message["parts"])
            by_seq |= {event["seq"]: event for event in events if event is events[-1] or event["seq"] not in by_seq}
    joined: list[Json] = []
    restored = sorted(by_seq.keys() - {message["seq"] for message in messages}, reverse=True)
    for message in messages:
        while restored and restored[-1] < message["seq"]:
            joined.append(by_seq[restored.pop()])
        # Do not look up a rewritten message by seq, because the fallback may split one event into several messages.
        joined.append(message if "to_seq" in message or is_rewritten(message) else by_seq[message["seq"]])
    return joined


async def exchange_of(chat: Chat, seq: int) -> list[Json]:
    """Reads the tool result at `seq`, its call, and the reasoning right before the call, oldest first.

    Returns `[]` if a user message lies between the call and the result.
    """
    found: list[Json] = []
    async with aclosing(chat.events(to_seq=seq, order="desc", include_taken_back=False, limit=20)) as log:
        async for event in log:
            item = event["parts"][0] if event.get("sent_as") == "item" else {}
            if len(found) == 2:
                return [event, *found] if item.get("type") == "reasoning" else found
            if event["role"] == "user" or (not found and (event["seq"] != seq or not call_id(item))):
                break
            if not found or call_id(item) == call_id(found[0]["parts"][0]):
                found.insert(0, event)
    return found if len(found) == 2 else []


async def window_items(chat: Chat, window: Json) -> Found:
    messages = window["messages"]
    items = cast(list[Json], [derived(event, ordinary_item) for event in messages])
    if all(items) and all(is_models(b) for a, b in pairwise(items) if a.get("type") == "reasoning"):
        return repaired(list(zip(messages, items, strict=True)))
    found = repaired(await with_events(chat, await rejoined(chat, messages)))
    # Check whether a window with translated items has omitted or shortened anything. `omitted` alone is not enough,
    # because it does not count the old tool results that the policy `auto` shortens.
    if any(event is None for event, _ in found) and (window.get("omitted") or any(map(is_shortened, messages))):
        # Translated items come from the transcript, at full length. Use the window's shortened calls and results.
        with suppress(Refused):
            shown = {identity(item): item for item in await chat.translated(window) if call_id(item)}
            return [(event, item if event else shown.get(identity(item), item)) for event, item in found]
    return found


def repaired(found: Found) -> Found:
    return without_stale_ids(with_interrupted_results(with_results_after_calls(without_orphaned_pairs(found))))


def without_stale_ids(found: Found, next_seq: int | None = 1) -> Found:
    """Removes the IDs and reasoning that OpenAI would reject: an item's ID and its reasoning require each other.

    A gap in the seqs may have contained reasoning. So the model's items after a gap lose their IDs, up to the next
    reasoning item. Reasoning directly before those items is dropped too.

    A copied or imported response, which has a `created_at`, may have lost its reasoning without leaving a gap. So the
    start of such a response counts as a gap too.
    """
    kept: Found = []
    is_stale = False
    for event, item in found:
        follows = event and event["seq"] == next_seq
        if event and "created_at" in event and not (kept and is_models(kept[-1][1])):
            follows = False
        next_seq = event["seq"] + 1 if event and "to_seq" not in event else None
        is_stale = (is_stale or not follows) and is_models(item) and item.get("type") != "reasoning"
        while is_stale and kept and has_own_id(*kept[-1], "rs_"):
            kept.pop()
        if is_stale and has_own_id(event, item, "msg_", "fc_", "ctc_"):
            item = {name: value for name, value in item.items() if name != "id"}
        kept.append((event, item))
    return kept


def has_own_id(event: Json | None, item: Json, *prefixes: str) -> bool:
    """Whether a stored item's ID begins with one of these OpenAI prefixes.

    False without an `event`, because the server handles the IDs of the items that it translates.
    """
    return bool(event) and str(item.get("id")).startswith(prefixes)


def groups(events: list[Json]) -> Iterator[list[Json]]:
    """Splits events into ranges that the server can translate in one request each.

    A summary, or an event that is already an SDK item, forms its own group. But a response stays with its tool results
    if any of these events needs translation.
    """

    def stands_alone(event: Json) -> bool:
        is_item = "type" in event or event.get("sent_as") == "item"
        return "to_seq" in event or is_item or is_opaque(event) or is_rewritten(event)

    def follows(event: Json, last: Json) -> bool:
        # End a range at a gap in the seqs, or the translation would include events that the window omits. A gap before
        # a result is safe, because a window never cuts between a call and its result.
        return bool(event["seq"] == last["seq"] + 1 or has_results(event))

    group: list[Json] = []
    for round in rounds(events):
        # Keep a response and its tool results together if any of them needs translation. The server can pair a call
        # with a result of another format only if it translates both in one request.
        is_mixed = has_results(round[-1]) and any(derived(event, is_foreign) for event in round)
        for unit in [round] if is_mixed else [[event] for event in round]:
            if group and (stands_alone(unit[0]) or stands_alone(group[-1]) or not follows(unit[0], group[-1])):
                yield group
                group = []
            group += unit
    if group:
        yield group


def rounds(events: list[Json]) -> list[list[Json]]:
    """Groups each model response with the results of its tool calls. Any other event forms its own group."""
    found: list[list[Json]] = []
    for last, event in zip([None, *events], events, strict=False):
        if last is None or any("to_seq" in each or is_opaque(each) for each in (last, event)):
            found.append([])
        elif not has_results(event):
            is_adjacent = event["seq"] == last["seq"] + 1 or has_calls(last)
            if not (is_models(last) and is_models(event) and is_adjacent):
                found.append([])
        found[-1].append(event)
    return found


def is_foreign(event: Json) -> bool:
    """Whether the server must translate the event, because the Responses API would reject its stored form."""
    if "to_seq" in event or event.get("erased") or event.get("sent_as") == "item" or is_opaque(event):
        return False
    if is_rewritten(event):
        return False
    if event.get("type") == "message":
        return event.get("sent_format") == "anthropic" or "stop_reason" in event
    types = CONTENT_TYPES if event.get("sent_as") == "content" else ("text",)
    is_plain = own_fields(event).keys() <= {"role", "status", "phase"} and event["role"] in ROLES
    return not is_plain or any(part["type"] not in types for part in event["parts"])


def own_fields(event: Json) -> Json:
    return {name: value for name, value in event.items() if name not in STORED_FIELDS and not name.startswith("sent_")}


def to_item(event: Json, calls: dict[str, str]) -> Json:
    """Converts a stored event back to the SDK's item. `calls` maps the ID of each earlier tool call to its type."""
    parts: list[Json] = event["parts"]
    if event.get("erased"):
        call = parts[0].get("tool_use_id", "")
        return {"type": f"{calls.get(call, 'function_call')}_output", "call_id": call, "output": "erased"}
    if is_opaque(event):
        return dict(parts[0]["data"])
    if event.get("sent_as") == "item":
        # Return the stored item, or a plain message if the window has turned the item into text. A window does so with
        # a tool result that arrived after the next user message.
        return {"role": event["role"], "content": text_of(parts)} if parts[0]["type"] == "text" else parts[0]
    return own_fields(event) | {"content": parts if event.get("sent_as") == "content" else text_of(parts)}
