"""How an application without a framework defines a tool, finds its calls and returns their results, in each format."""

import json

from protocols import Json

SCHEMA = {"type": "object", "properties": {"crate": {"type": "string"}}, "required": ["crate"]}


def tool_definition(format: str, name: str, description: str) -> Json:
    if format == "anthropic":
        return {"name": name, "description": description, "input_schema": SCHEMA}
    function = {"name": name, "description": description, "parameters": SCHEMA}
    return {"type": "function"} | ({"function": function} if format == "openai-chat" else function)


def calls_in(messages: list[Json]) -> list[tuple[str, str]]:
    """The ID of each call, and its arguments as JSON text."""
    blocks = [block for m in messages if isinstance(m.get("content"), list) for block in m["content"]]
    return [
        *((block["id"], json.dumps(block["input"])) for block in blocks if block["type"] == "tool_use"),
        *((item["call_id"], item["arguments"]) for item in messages if "call_id" in item),
        *((call["id"], call["function"]["arguments"]) for m in messages for call in m.get("tool_calls") or []),
    ]


def result_messages(format: str, results: dict[str, str]) -> list[Json]:
    if format == "openai-chat":
        return [{"role": "tool", "tool_call_id": id, "content": text} for id, text in results.items()]
    if format == "openai-responses":
        return [{"type": "function_call_output", "call_id": id, "output": text} for id, text in results.items()]
    blocks = [{"type": "tool_result", "tool_use_id": id, "content": text} for id, text in results.items()]
    return [{"role": "user", "content": blocks}]
