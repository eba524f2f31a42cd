"""How an application without a framework defines a tool, finds its calls and returns their results, in each format."""

import json

from protocols import Json

SCHEMA = {"type": "object", "properties": {"crate": {"type": "string"}}, "required": ["crate"]}


def tool_definition(format: str, name: str, description: str) -> Json:
    if format == "anthropic":
        return {"name": name, "description": description, "input_schema": SCHEMA}
    if format == "bedrock":
        return {"toolSpec": {"name": name, "description": description, "inputSchema": {"json": SCHEMA}}}
    function = {"name": name, "description": description, "parameters": SCHEMA}
    if format == "gemini":
        return {"functionDeclarations": [function]}
    return {"type": "function"} | ({"function": function} if format == "openai-chat" else function)


def calls_in(messages: list[Json]) -> list[tuple[str, str]]:
    """The ID of each call, and its arguments as JSON text. Gemini's IDs also have the name, which a result needs."""
    blocks = [block for m in messages if isinstance(m.get("content"), list) for block in m["content"]]
    uses = [block["toolUse"] for block in blocks if "toolUse" in block]
    functions = [part["functionCall"] for m in messages for part in m.get("parts", []) if "functionCall" in part]
    steps = [step for step in messages if isinstance(step.get("arguments"), dict)]
    return [
        *((block["id"], json.dumps(block["input"])) for block in blocks if block.get("type") == "tool_use"),
        *((use["toolUseId"], json.dumps(use["input"])) for use in uses),
        *((f"{at} {function['name']}", json.dumps(function["args"])) for at, function in enumerate(functions)),
        *((f"{step['id']} {step['name']}", json.dumps(step["arguments"])) for step in steps),
        *((item["call_id"], item["arguments"]) for item in messages if "call_id" in item),
        *((call["id"], call["function"]["arguments"]) for m in messages for call in m.get("tool_calls") or []),
    ]


def user_message(format: str, text: str | list[Json]) -> Json:
    if format == "gemini-interactions":
        return {"type": "user_input", "content": [{"type": "text", "text": text}]}
    return {"role": "user", "content": text}


def result_messages(format: str, results: dict[str, str]) -> list[Json]:
    if format == "openai-chat":
        return [{"role": "tool", "tool_call_id": id, "content": text} for id, text in results.items()]
    if format == "openai-responses":
        return [{"type": "function_call_output", "call_id": id, "output": text} for id, text in results.items()]
    if format == "gemini":
        responses = [{"name": id.split()[1], "response": {"output": text}} for id, text in results.items()]
        return [{"role": "user", "parts": [{"functionResponse": response} for response in responses]}]
    if format == "gemini-interactions":
        calls = [(*id.split(), text) for id, text in results.items()]
        return [{"type": "function_result", "call_id": id, "name": name, "result": text} for id, name, text in calls]
    if format == "bedrock":
        outputs = [{"toolUseId": id, "content": [{"text": text}]} for id, text in results.items()]
        return [{"role": "user", "content": [{"toolResult": output} for output in outputs]}]
    blocks = [{"type": "tool_result", "tool_use_id": id, "content": text} for id, text in results.items()]
    return [{"role": "user", "content": blocks}]
