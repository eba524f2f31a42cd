"""A provider on loopback with a small context, behind Anthropic's Messages API and OpenAI's Responses API.

It bills more than Fastpaca counts, and rejects what a provider rejects: a request above its context, a call without
its result, too many cache breakpoints, and reasoning that is missing or whose earlier messages have changed.
"""

import hashlib
import json
import re
import uuid
from dataclasses import dataclass

from scripted_model import Handler, ScriptedModel, server_sent_events

CONTEXT = 6_000
OUTPUT = 500
# What no client can count beforehand, such as a provider's own system prompt.
HIDDEN = 700


@dataclass
class Call:
    request: dict
    billed: int

    @property
    def messages(self):
        """Without cache breakpoints, which a provider ignores when it looks for a cached prefix."""
        messages = without_breakpoints(self.request.get("messages") or self.request["input"])
        return [m | {"content": blocks(m)} if "content" in m else m for m in messages]


def without_breakpoints(value):
    if isinstance(value, dict):
        return {name: without_breakpoints(item) for name, item in value.items() if name != "cache_control"}
    return list(map(without_breakpoints, value)) if isinstance(value, list) else value


def blocks(message):
    content = message.get("content", [message])
    return [{"type": "text", "text": content}] if isinstance(content, str) else content


def signature(messages):
    """Earlier reasoning may be left out."""
    messages = [[m.get("role"), [p for p in blocks(m) if p.get("type") != "thinking"]] for m in messages]
    return hashlib.sha256(json.dumps(messages, sort_keys=True).encode()).hexdigest()[:8]


def binds_reasoning(request):
    return "5-5" in request["model"]


def objection(call):
    request = call.request
    messages = call.messages
    parts = [part for message in messages for part in blocks(message)]
    calls = [p.get("call_id") or p["id"] for p in parts if p.get("type") in ("tool_use", "function_call")]
    results = [
        p.get("call_id") or p["tool_use_id"] for p in parts if p.get("type", "").endswith(("_result", "_output"))
    ]
    if call.billed + (request.get("max_tokens") or request["max_output_tokens"]) > CONTEXT:
        return f"prompt is too long: {call.billed} tokens > {CONTEXT - OUTPUT} maximum"
    if sorted(calls) != sorted(results) or len(set(calls)) < len(calls):
        return f"the calls {calls} have the results {results}"
    if json.dumps(request).count('"cache_control"') > 4:
        return "too many cache breakpoints"
    for at, message in enumerate(messages if binds_reasoning(request) else []):
        if any(p.get("type") == "thinking" and p["signature"] != signature(messages[:at]) for p in blocks(message)):
            return f"the reasoning of message {at} belongs to other messages"
    if "thinking" in request and not binds_reasoning(request) and blocks(messages[-1])[0]["type"] == "tool_result":
        return None if blocks(messages[-2])[0]["type"] == "thinking" else "expected thinking"


def anthropic_response(call, arguments):
    content = [{"type": "text", "text": "Done."}]
    if arguments:
        content = [{"type": "tool_use", "id": f"toolu_{uuid.uuid4().hex[:8]}", "name": "look_up", "input": arguments}]
    if "thinking" in call.request:
        content.insert(0, {"type": "thinking", "thinking": "Hm.", "signature": signature(call.messages)})
    # Anthropic reports cached tokens separately.
    usage = {"input_tokens": 3, "cache_read_input_tokens": call.billed - 3, "output_tokens": 1}
    message = {"id": f"msg_{uuid.uuid4().hex}", "type": "message", "role": "assistant", "model": call.request["model"]}
    end = {"stop_reason": "tool_use" if arguments else "end_turn"}
    chunks = [{"type": "message_start", "message": message | {"content": [], "usage": usage}}]
    for index, block in enumerate(content):
        start = block
        deltas = []
        if block["type"] == "tool_use":
            start = block | {"input": {}}
            deltas = [{"type": "input_json_delta", "partial_json": json.dumps(arguments)}]
        for name in ("text", "thinking", "signature"):
            if name in block:
                start = start | {name: ""}
                deltas = [*deltas, {"type": f"{name}_delta", name: block[name]}]
        chunks.append({"type": "content_block_start", "index": index, "content_block": start})
        chunks += [{"type": "content_block_delta", "index": index, "delta": delta} for delta in deltas]
        chunks.append({"type": "content_block_stop", "index": index})
    chunks += [{"type": "message_delta", "delta": end, "usage": usage}, {"type": "message_stop"}]
    return message | end | {"content": content, "usage": usage}, chunks


def openai_response(call, arguments):
    id = uuid.uuid4().hex[:8]
    part = {"type": "output_text", "text": "Done.", "annotations": []}
    item = {"type": "message", "id": f"msg_{id}", "role": "assistant", "status": "completed", "content": [part]}
    if arguments:
        item = {"type": "function_call", "call_id": id, "name": "look_up", "arguments": json.dumps(arguments)}
    usage = {"input_tokens": call.billed, "output_tokens": 1, "total_tokens": call.billed + 1}
    response = {"id": id, "object": "response", "created_at": 1, "model": "m", "status": "completed"}
    response |= {"output": [item], "usage": usage}
    return response, [{"type": "response.completed", "response": response}]


class StrictHandler(Handler):
    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        said = json.dumps([request.get(name) for name in ("system", "instructions", "tools", "messages", "input")])
        # Fastpaca counts about 1.15 for a word with Claude up to 4.5, 1.5 with later ones, and 1 with OpenAI.
        rate = 1.6 if binds_reasoning(request) else 1.25 if "claude" in request["model"] else 1.1
        call = Call(request, HIDDEN + int(rate * len(re.findall(r"\w+", said))))
        self.server.calls.append(call)
        if message := objection(call):
            return self.respond(400, {"type": "error", "error": {"type": "invalid_request_error", "message": message}})
        arguments = self.server.script.pop(0) if self.server.script else None
        response, chunks = (openai_response if "input" in request else anthropic_response)(call, arguments)
        self.respond(200, server_sent_events(chunks) if request.get("stream") else response)


class StrictProvider(ScriptedModel):
    """`script` has the arguments of its next calls of the tool `look_up`. After those, it replies."""

    handler = StrictHandler

    def __init__(self):
        self.calls = []
        self.script = []
        super().__init__()
