"""Adds the caller's instructions (a system prompt that is not stored) and their cache breakpoint to a model request.

The server has the rule for merging them. `instruct` repeats that rule for instructions that the server does not
receive, and the cases in `clients/instructions.json` compare the two.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from .._data.formats import plain
from .._types import Format, Json

# A system prompt: a string, or a list of content blocks in a provider's format. In `ai-sdk`, each block is a system
# message.
Instructions = str | list[Json]

MARKS = {"cache_control", "cachePoint", "prompt_cache_breakpoint"}
# Claude rejects a request with more cache breakpoints.
BREAKPOINTS_MAX = 4


def of_messages(messages: Sequence[Json], format: Format | None) -> Instructions:
    """Converts system messages to instructions: one string, or blocks if a cache breakpoint must be preserved."""
    blocks: list[Json] = []
    for message in messages:
        own = as_blocks(message.get("content") or message.get("parts") or "", None if format == "ai-sdk" else format)
        own = as_blocks(text_of(own), format) if format == "ai-sdk" else own
        marks = {name: value for name, value in message.items() if name in (*MARKS, "providerOptions")}
        blocks += own[:-1] + [block | marks for block in own[-1:]]
    return blocks if any(map(is_marked, blocks)) else text_of(blocks)


def as_blocks(given: str | Json | Sequence[Any] | None, format: Format | None) -> list[Json]:
    def block(item: Any) -> Json:
        if not isinstance(item, str):
            return item if isinstance(item, dict) else dict(plain(item))
        if format == "ai-sdk":
            return {"role": "system", "content": item}
        return {"text": item} if format in ("bedrock", "gemini") else {"type": "text", "text": item}

    return [block(item) for item in ([given] if isinstance(given, str | dict) else given or []) if item]


def text_of(instructions: Instructions) -> str:
    if isinstance(instructions, str):
        return instructions
    return "\n\n".join(words for block in instructions if (words := block.get("text") or block.get("content")))


def is_marked(block: Json) -> bool:
    options = (name for provider in (block.get("providerOptions") or {}).values() for name in provider)
    return any(block.get(name) for name in MARKS) or any(name.startswith("cache") for name in options)


def with_breakpoint(instructions: Instructions, format: Format, mark: Json | None) -> Instructions:
    """Adds the prompt cache breakpoint `mark` to the end of the instructions, unless they already have a breakpoint."""
    blocks = as_blocks(instructions, format)
    if not mark or any(map(is_marked, blocks)):
        return instructions
    if format == "bedrock":
        return [*blocks, mark]
    if format == "ai-sdk":
        own = blocks[-1].get("providerOptions") or {}
        merged = {provider: own.get(provider, {}) | new for provider, new in mark["providerOptions"].items()}
        mark = {"providerOptions": own | merged}
    return [*blocks[:-1], blocks[-1] | mark]


def instruct(window: Json, format: Format, given: Instructions, is_auto: bool) -> None:
    """Puts the instructions before the system prompt of the window's request."""
    request = window["request"]
    instructions = with_breakpoint(given, format, window.get("instructions_breakpoint"))
    if not isinstance(given, str) and format != "ai-sdk":
        keep_breakpoints(request, BREAKPOINTS_MAX - sum(map(is_marked, as_blocks(instructions, format))))
    # Under the policy `auto`, keep the instructions and the stored system prompt in separate blocks, if the format is
    # `anthropic` or the model rejects earlier reasoning after a change of the prompt (`binds_reasoning`). Otherwise the
    # start of the request would change, depending on whether the system prompt receives a cache breakpoint.
    stays_apart = is_auto and (format == "anthropic" or window.get("binds_reasoning", False))
    if format == "openai-responses" and not isinstance(instructions, str) and any(map(is_marked, instructions)):
        # Send a developer message, because the field `instructions` accepts only a string, without a cache breakpoint.
        content = [block | {"type": "input_text"} for block in instructions]
        request["input"].insert(0, {"role": "developer", "content": content})
    elif format == "openai-responses":
        request["instructions"] = text_of(instructions)
    elif format == "gemini":
        request.setdefault("systemInstruction", {"parts": []})["parts"].insert(0, {"text": text_of(instructions)})
    elif format == "gemini-interactions":
        request["system_instruction"] = joined(text_of(instructions), request.get("system_instruction"), format, False)
    elif format == "openai-chat":
        # Merge the instructions into the first system message, because many chat templates accept only one.
        messages = request["messages"]
        if not messages or messages[0]["role"] not in ("system", "developer"):
            messages.insert(0, {"role": "system"})
        messages[0]["content"] = joined(instructions, messages[0].get("content"), format, stays_apart)
    else:
        system = request["system"] = joined(instructions, request.get("system"), format, stays_apart)
        if format == "ai-sdk" and window.get("roles") and not isinstance(system, str):
            # Each block is a system message here, and this model accepts none after another.
            last = len(as_blocks(instructions, format)) - 1
            fields = {name: value for message in system[last:] for name, value in message.items()}
            system[last:] = [fields | {"content": text_of(system[last:])}]


def keep_breakpoints(request: Json, count: int) -> None:
    """Removes all but the last `count` cache breakpoints of a request.

    The server leaves room for those of the instructions only if it receives them, as with `context_tokens`.
    """
    contents = [request.get("system"), *(message.get("content") for message in request.get("messages", []))]
    lists = [content for content in contents if isinstance(content, list)]
    marked = [(blocks, block) for blocks in lists for block in blocks if is_marked(block)]
    for blocks, block in marked[: max(0, len(marked) - count)]:
        if "cachePoint" in block:
            blocks.remove(block)
        else:
            block.pop("cache_control", None)


def joined(instructions: Instructions, prompt: Any, format: Format, stays_apart: bool) -> Instructions:
    if isinstance(instructions, str) and format != "bedrock":
        if not prompt:
            return instructions
        if isinstance(prompt, str) and not stays_apart:
            return f"{instructions}\n\n{prompt}"
    return as_blocks(instructions, format) + as_blocks(prompt, format)
