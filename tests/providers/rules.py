"""The rules of each provider, as in `src/formats/providers`. The stub uses them in place of the providers."""

import re
from collections.abc import Iterator, Sequence
from typing import Any

Json = Any


def broken(provider: str, request: Json) -> list[str]:
    """Describe the rules that a request breaks."""
    rules = {
        "openai-chat": openai_chat,
        "openai-responses": openai_responses,
        "anthropic": anthropic,
        "bedrock": bedrock,
        "gemini": gemini,
        "ai-sdk": ai_sdk,
    }
    return list(rules[provider](request))


def turns(messages: Sequence[Json], field: str) -> list[tuple[str, list[Json]]]:
    """Join consecutive messages of one role to one turn, with all their blocks."""
    joined: list[tuple[str, list[Json]]] = []
    for message in messages:
        content = message[field]
        blocks = content if isinstance(content, list) else [{"type": "text", "text": content}]
        if joined and joined[-1][0] == message["role"]:
            joined[-1][1].extend(blocks)
        else:
            joined.append((message["role"], list(blocks)))
    return joined


def named(blocks: Sequence[Json], kind: str, field: str) -> list[str]:
    return [block[field] for block in blocks if block.get("type") == kind]


def is_empty_or_whitespace(text: str | None) -> bool:
    return not (text or "").strip()


def thoughtless(joined: Sequence[tuple[str, list[Json]]], provider: str) -> Iterator[str]:
    """While tool calls are open, Claude wants back what it thought before it made them.

    The stub names each call after the provider that it replaces. It thinks before the first calls of a turn, and also
    before the later ones if their names have no `more`.
    """
    since: list[list[Json]] = []
    for role, blocks in joined:
        if role == "assistant":
            since.append(blocks)
        elif not all(block.get("type") == "tool_result" or "toolResult" in block for block in blocks):
            since = []
    for at, blocks in enumerate(since):
        for block in blocks:
            if block.get("type") in ("thinking", "redacted_thinking") or "reasoningContent" in block:
                break
            call = block.get("id") or block.get("toolUse", {}).get("toolUseId", "")
            if call.startswith(provider) and (at == 0 or "more" not in call):
                yield "Expected `thinking` or `redacted_thinking`, but found `tool_use`"
                break


def openai_chat(request: Json) -> Iterator[str]:
    open_calls: list[str] = []
    for message in request["messages"]:
        if message["role"] == "tool":
            if message["tool_call_id"] not in open_calls:
                yield "messages with role 'tool' must be a response to a preceding message with 'tool_calls'"
                return
            open_calls.remove(message["tool_call_id"])
            continue
        if open_calls:
            yield "'tool_calls' must be followed by tool messages responding to each 'tool_call_id'"
        calls = message.get("tool_calls")
        if calls is not None and not calls:
            yield "tool_calls: [] is too short"
        open_calls = [call["id"] for call in calls or []]
        if any(len(call) > 40 for call in open_calls):
            yield "tool_calls.id: string too long"
        if not message.get("content") and not calls:
            yield "content: expected a string, got null"
    if open_calls:
        yield "'tool_calls' must be followed by tool messages"


def openai_responses(request: Json) -> Iterator[str]:
    open_calls: list[str] = []
    items = request["input"]
    for item, after in zip(items, [*items[1:], {"role": "user"}], strict=True):
        kind = item.get("type", "message")
        outputs = after.get("role", "assistant") == "assistant" and not after.get("type", "").endswith("_output")
        if kind == "reasoning" and (not outputs or after.get("type") == "reasoning"):
            yield f"Item {item['id']!r} of type 'reasoning' was provided without its required following item"
        if kind == "reasoning" and not item.get("encrypted_content"):
            yield f"Item {item['id']!r} not found. Items are not persisted when `store` is set to false"
        if kind == "function_call":
            open_calls.append(item["call_id"])
        if kind == "function_call_output":
            if item["call_id"] not in open_calls:
                yield f"No tool call found for function call output with call_id {item['call_id']}"
                return
            open_calls.remove(item["call_id"])
        if any(value is None for value in item.values()):
            yield f"Invalid type in {kind}: got null"
    # The stub names each item after the reasoning that led to it.
    given = {item.get("id") for item in items if item.get("type") == "reasoning"}
    for item in items:
        _, tied, reasoning = (item.get("id") or "").partition("-by-")
        if tied and reasoning not in given:
            yield f"Item {item['id']!r} was provided without its required 'reasoning' item"
    if open_calls:
        yield f"No tool output found for function call {open_calls[0]}"


def anthropic(request: Json) -> Iterator[str]:
    joined = turns(request["messages"], "content")
    if not joined or joined[0][0] != "user":
        yield "messages: first message must use the 'user' role"
        return
    if joined[-1][0] != "user":
        yield "This model does not support assistant message prefill"
    yield from thoughtless(joined, "anthropic")
    seen: set[str] = set()
    before: list[str] = []
    for role, blocks in joined:
        if any(block["type"] == "text" and is_empty_or_whitespace(block["text"]) for block in blocks):
            yield "messages: text content blocks must be non-empty"
        results = named(blocks, "tool_result", "tool_use_id")
        first = named(blocks[: len(results)], "tool_result", "tool_use_id")
        if sorted(first) != sorted(before) or len(first) != len(results):
            yield "`tool_use` ids were found without `tool_result` blocks immediately after, or the reverse"
        before = named(blocks, "tool_use", "id")
        if seen & set(before) or len(set(before)) < len(before):
            yield "`tool_use` ids must be unique"
        seen |= set(before)
        if not all(re.fullmatch(r"[a-zA-Z0-9_-]+", call) for call in before):
            yield "tool_use.id: String should match pattern '^[a-zA-Z0-9_-]+$'"
        if role == "assistant" and blocks[-1]["type"] in ("thinking", "redacted_thinking"):
            yield "The final block in an assistant message cannot be `thinking`"
    for message in request["messages"]:
        if set(message) != {"role", "content"} or not message["content"]:
            yield "all messages must have non-empty content, and nothing else"


def bedrock(request: Json) -> Iterator[str]:
    messages = request["messages"]
    if not messages or messages[0]["role"] != "user" or messages[-1]["role"] != "user":
        yield "A conversation must start and end with a user message"
    yield from thoughtless(turns(messages, "content"), "bedrock")
    before: list[str] = []
    for message, after in zip(messages, [*messages[1:], None], strict=True):
        if after and after["role"] == message["role"]:
            yield "A conversation must alternate between user and assistant roles"
        blocks = message["content"]
        if not blocks or any("text" in block and is_empty_or_whitespace(block["text"]) for block in blocks):
            yield "The text field in the ContentBlock object is blank"
        results = [block["toolResult"]["toolUseId"] for block in blocks if "toolResult" in block]
        if sorted(results) != sorted(before):
            yield "The toolResult blocks do not match the toolUse blocks of the previous turn"
        before = [block["toolUse"]["toolUseId"] for block in blocks if "toolUse" in block]
        if not all(re.fullmatch(r"[a-zA-Z0-9_-]{1,64}", call) for call in before):
            yield "toolUseId: failed to satisfy constraint"


def gemini(request: Json) -> Iterator[str]:
    contents = request["contents"]
    if not contents or contents[0]["role"] != "user" or contents[-1]["role"] != "user":
        yield "Please ensure that requests begin and end with a user role or a function response"
    before: list[str] = []
    asked = 0
    for index, content in enumerate(contents):
        parts = content["parts"]
        if not parts or any("type" in part for part in parts):
            yield "contents.parts must not be empty, and have no `type`"
        results = [part["functionResponse"]["name"] for part in parts if "functionResponse" in part]
        if results != before:
            yield "the number of function response parts must equal that of the function call parts"
        before = [part["functionCall"]["name"] for part in parts if "functionCall" in part]
        if before and contents[index - 1]["role"] != "user":
            yield "Please ensure that function call turn comes immediately after a user turn"
        if content["role"] == "user" and not results:
            asked = index
    for content in contents[asked:]:
        calls = [part for part in content["parts"] if "functionCall" in part]
        if calls and not calls[0].get("thoughtSignature"):
            yield "Function call is missing a thought_signature"


def ai_sdk(request: Json) -> Iterator[str]:
    messages = request["messages"]
    if not messages or messages[0]["role"] != "user" or messages[-1]["role"] == "assistant":
        yield "begins with the user, and ends with a message that needs a reply"
    before: list[str] = []
    for message in messages:
        content = message["content"]
        if not content:
            yield "content must not be empty"
        parts = content if isinstance(content, list) else []
        results = named(parts, "tool-result", "toolCallId")
        if sorted(results) != sorted(before):
            yield "Tool results are missing for tool calls"
        before = named(parts, "tool-call", "toolCallId")
