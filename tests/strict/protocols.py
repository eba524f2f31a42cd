"""Anthropic's Messages, and OpenAI's Chat Completions and Responses: requests as blocks, and responses as JSON.

Only text, images, function tools, reasoning and calls from code are known. Anything else is rejected.
"""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Any

from prompts import Bill, Block, Prompt, Rejected, Signature, digest

Json = dict[str, Any]

# Gemini accepts this in place of the signature of a call that it has not made.
SKIP_SIGNATURE = "skip_thought_signature_validator"


@dataclass
class Output:
    id: str
    model: str
    signature: Signature | None
    # Newer models return their thinking without its text.
    thought: str
    text: str
    # The name and the input of each.
    calls: list[tuple[str, Json]]
    tokens: int
    bill: Bill

    @property
    def pieces(self) -> list[str]:
        """The first word, and the rest."""
        return [piece for piece in re.split(r"(?= )", self.text, maxsplit=1) if piece]


def gemini_signature(output: Output) -> str:
    return f"gemini{digest(output.id) * 4}"


def thought_of(tokens: int) -> str:
    """The readable text of reasoning with this many tokens."""
    return "Let me see. " * (tokens // 5)


def require(condition: object, message: str) -> None:
    if not condition:
        raise Rejected("form", message)


def only(value: Json, *names: str) -> None:
    require(value.keys() <= set(names), f"{sorted(value.keys() - set(names))}: Extra inputs are not permitted")


def ttl(*holders: Json) -> str | None:
    return next((h["cache_control"].get("ttl", "5m") for h in holders if h.get("cache_control")), None)


def parts(content: str | list[Json] | None) -> list[Json]:
    return [{"type": "text", "text": content}] if isinstance(content, str) else content or []


def text(role: str, part: Json) -> Block:
    """Also reads an image."""
    if part["type"] in ("image", "image_url", "input_image"):
        source = part.get("source") or part.get("image_url") or ""
        require(bool(source), "image.source: Field required")
        data = source if isinstance(source, str) else source.get("data") or source["url"]
        return Block(role, "image", data.split(",")[-1], ttl=ttl(part))
    require(part["type"] in ("text", "input_text", "output_text"), f"Input tag '{part['type']}' is not expected")
    only(part, "type", "text", "cache_control", "citations", "annotations", "logprobs")
    require(isinstance(part.get("annotations", []), list), "annotations: Extra inputs are not permitted")
    return Block(role, "text", part["text"], ttl=ttl(part))


def tool(definition: Json, *outer: Json) -> Block:
    schema = definition.get("input_schema") or definition["parameters"]
    content = json.dumps([definition["name"], definition.get("description"), schema], sort_keys=True)
    return Block("system", "tool", content, ttl=ttl(definition, *outer))


def call(id: str, name: str, input: Json, lifetime: str | None = None) -> Block:
    return Block("assistant", "call", json.dumps([name, input], sort_keys=True), id, lifetime)


def result(id: str, content: str | list[Json] | None, holder: Json) -> Block:
    joined = "".join(text("user", part).content for part in parts(content))
    return Block("user", "result", joined, id, ttl(holder, *parts(content)))


def with_calls_of_code(blocks: list[Block], parts: list[Json]) -> list[Block]:
    """Marks the calls that the provider's code has made, and their results. That code must be among the `parts`."""
    code = {part.get("call_id") or part["id"] for part in parts if part.get("type") in ("server_tool_use", "program")}
    calls = set[str]()
    for part in parts:
        caller = part.get("caller") or {}
        if source := caller.get("tool_id") or caller.get("caller_id"):
            require(source in code, f"The source of the call, {source}, was not found.")
            calls.add(part.get("call_id") or part["id"])
    return [replace(block, is_for_code=True) if block.id in calls else block for block in blocks]


def with_automatic_caching(blocks: list[Block], request: Json) -> list[Block]:
    """`cache_control` at the top of a request is a breakpoint on its last block."""
    if not (lifetime := ttl(request)):
        return blocks
    if blocks[-1].ttl not in (None, lifetime):
        raise Rejected("breakpoints", "The top-level cache_control has another ttl than that of the last block.")
    return [*blocks[:-1], replace(blocks[-1], ttl=lifetime)]


class Messages:
    unanswered = "`tool_use` ids were found without `tool_result` blocks immediately after: {}."
    unasked = "unexpected `tool_use_id` found in `tool_result` blocks: {}."

    def blocks(self, request: Json) -> list[Block]:
        messages = request["messages"]
        require(messages[0]["role"] == "user", 'messages: first message must use the "user" role')
        require(messages[-1]["role"] == "user", "This model does not support assistant message prefill.")
        blocks = [*map(tool, request.get("tools", [])), *(text("system", p) for p in parts(request.get("system")))]
        for message in messages:
            only(message, "role", "content")
            require(message["role"] in ("user", "assistant"), f'messages: Unexpected role "{message["role"]}".')
            require(message["content"], "all messages must have non-empty content")
            own = [self.block(message["role"], part) for part in parts(message["content"])]
            blocks += own
            if "4-5" in request["model"] and any(block.kind == "reasoning" for block in own):
                require(own[0].kind == "reasoning", "If a message has thinking blocks, the first block must be one.")
            require(blocks[-1].kind != "reasoning", "The final block in an assistant message cannot be `thinking`.")
        require(all(b.content.strip() for b in blocks if b.kind == "text"), "text content blocks must be non-empty")
        blocks = with_calls_of_code(blocks, [part for message in messages for part in parts(message["content"])])
        return with_automatic_caching(blocks, request)

    def block(self, role: str, part: Json) -> Block:
        match part["type"]:
            case "thinking":
                only(part, "type", "thinking", "signature")
                return Block(role, "reasoning", part["signature"])
            case "server_tool_use":
                return Block(role, "text", json.dumps(part["input"]), ttl=ttl(part))
            case "code_execution_tool_result":
                return Block(role, "text", json.dumps(part["content"]), ttl=ttl(part))
            case "tool_use":
                only(part, "type", "id", "name", "input", "caller", "cache_control")
                require(re.fullmatch(r"[\w-]{1,64}", part["id"], re.ASCII), "tool_use.id: String should match pattern")
                return call(part["id"], part["name"], part["input"], ttl(part))
            case "tool_result":
                only(part, "type", "tool_use_id", "content", "is_error", "cache_control")
                block = result(part["tool_use_id"], part.get("content"), part)
                require(block.content.strip() or not part.get("is_error"), "content cannot be empty if `is_error`")
                return block
        return text(role, part)

    def check_size(self, prompt: Prompt, context: int) -> None:
        # Since Claude 4.5, `max_tokens` may exceed what is left.
        if prompt.tokens > context:
            raise Rejected("size", f"prompt is too long: {prompt.tokens} tokens > {context} maximum")

    def error(self, rejected: Rejected) -> Json:
        return {"type": "error", "error": {"type": "invalid_request_error", "message": str(rejected)}}

    def whole(self, output: Output) -> Json:
        bill = output.bill
        content = list[Json]()
        if output.signature:
            content.append({"type": "thinking", "thinking": output.thought, "signature": str(output.signature)})
        if output.text:
            content.append({"type": "text", "text": output.text})
        for at, (name, input) in enumerate(output.calls):
            content.append({"type": "tool_use", "id": f"toolu_{output.id}_{at}", "name": name, "input": input})
        return {
            "id": f"msg_{output.id}",
            "type": "message",
            "role": "assistant",
            "model": output.model,
            "content": content,
            "stop_reason": "tool_use" if output.calls else "end_turn",
            "stop_sequence": None,
            "usage": {
                "input_tokens": bill.input - bill.cache_read - bill.cache_written,
                "cache_read_input_tokens": bill.cache_read,
                "cache_creation_input_tokens": bill.cache_written,
                "output_tokens": output.tokens,
            },
        }

    def chunks(self, output: Output, request: Json) -> Iterator[Json]:
        whole = self.whole(output)
        start = {"content": [], "stop_reason": None, "usage": whole["usage"] | {"output_tokens": 1}}
        yield {"type": "message_start", "message": whole | start}
        for index, block in enumerate(whole["content"]):
            empty: Json
            if block["type"] == "tool_use":
                empty = {"input": {}}
                deltas = [{"type": "input_json_delta", "partial_json": json.dumps(block["input"])}]
            elif block["type"] == "text":
                empty = {"text": ""}
                deltas = [{"type": "text_delta", "text": piece} for piece in output.pieces]
            else:
                empty = {"thinking": "", "signature": ""}
                deltas = [{"type": f"{name}_delta", name: block[name]} for name in empty if block[name]]
            yield {"type": "content_block_start", "index": index, "content_block": block | empty}
            yield from ({"type": "content_block_delta", "index": index, "delta": delta} for delta in deltas)
            yield {"type": "content_block_stop", "index": index}
        delta = {"stop_reason": whole["stop_reason"], "stop_sequence": None}
        yield {"type": "message_delta", "delta": delta, "usage": whole["usage"]}
        yield {"type": "message_stop"}


class OpenAI:
    def error(self, rejected: Rejected) -> Json:
        code = "context_length_exceeded" if rejected.rule == "size" else None
        return {"error": {"message": str(rejected), "type": "invalid_request_error", "param": None, "code": code}}

    def usage(self, output: Output, input_name: str, output_name: str) -> Json:
        return {
            input_name: output.bill.input,
            f"{input_name}_details": {"cached_tokens": output.bill.cache_read, "cache_write_tokens": 0},
            output_name: output.tokens,
            f"{output_name}_details": {"reasoning_tokens": output.signature.tokens if output.signature else 0},
            "total_tokens": output.bill.input + output.tokens,
        }


class Completions(OpenAI):
    unanswered = (
        "An assistant message with 'tool_calls' must be followed by tool messages responding to each 'tool_call_id'. "
        "The following tool_call_ids did not have response messages: {}"
    )
    unasked = (
        "Invalid parameter: messages with role 'tool' must be a response to a preceding message with 'tool_calls'."
    )

    def blocks(self, request: Json) -> list[Block]:
        self.check_family(request["model"], request["messages"])
        blocks = [tool(each["function"], each) for each in request.get("tools", [])]
        for message in request["messages"]:
            role = message["role"]
            content = message.get("content")
            calls = message.get("tool_calls") or []
            require(content is not None or calls, "Invalid value for 'content': expected a string, got null.")
            require(message.get("tool_calls") != [], "Invalid 'tool_calls': empty array.")
            require(all(len(each["id"]) <= 40 for each in calls), "Invalid 'tool_calls[0].id': string too long.")
            if role == "tool":
                blocks.append(result(message["tool_call_id"], content, message))
                continue
            blocks += [text(role, part) for part in parts(content or None)]
            blocks += [call(c["id"], c["function"]["name"], json.loads(c["function"]["arguments"])) for c in calls]
        return with_automatic_caching(blocks, request)

    def check_family(self, model: str, messages: list[Json]) -> None:
        """The rules of other vendors' models with this protocol."""
        roles = [message["role"] for message in messages]
        for at, message in enumerate(messages):
            calls = message.get("tool_calls") or []
            is_open = "user" not in roles[at:]
            if "gemini" in model and calls and is_open:
                require("thought_signature" in json.dumps(calls[0]), "Function call is missing a thought_signature.")
            if "deepseek" in model and calls and (is_open or calls[0]["id"].startswith("deepseek")):
                require("reasoning_content" in message, "The `reasoning_content` must be passed back to the API.")
            if "mistral" in model:
                only(message, "role", "content", "tool_calls", "tool_call_id", "name")
                require(all(re.fullmatch("[A-Za-z0-9]{9}", c["id"]) for c in calls), "Tool call id must have length 9.")
        if "mistral" in model:
            unexpected = {("tool", "user"), ("tool", "system"), ("assistant", "system")} & set(pairwise(roles))
            require(not unexpected and roles[-1] in ("user", "tool"), f"Unexpected order of roles: {unexpected}")

    def check_size(self, prompt: Prompt, context: int) -> None:
        if (total := prompt.tokens + prompt.max_tokens) > context:
            raise Rejected(
                "size",
                f"This model's maximum context length is {context} tokens. However, you requested {total} tokens "
                f"({prompt.tokens} in the messages, {prompt.max_tokens} in the completion). Please reduce the length "
                "of the messages or completion.",
            )

    def whole(self, output: Output) -> Json:
        calls: list[Json] = [
            {"id": self.call_id(output, at), "type": "function", "function": {"name": n, "arguments": json.dumps(i)}}
            for at, (n, i) in enumerate(output.calls)
        ]
        message = {"role": "assistant", "content": output.text or None, "refusal": None}
        if "deepseek" in output.model:
            message["reasoning_content"] = output.thought
        if "gemini" in output.model and calls:
            calls[0]["extra_content"] = {"google": {"thought_signature": gemini_signature(output)}}
        choice = {"index": 0, "message": message, "finish_reason": "stop"}
        if calls:
            choice |= {"message": message | {"tool_calls": calls}, "finish_reason": "tool_calls"}
        usage = self.usage(output, "prompt_tokens", "completion_tokens")
        head = {"id": f"chatcmpl-{output.id}", "object": "chat.completion", "created": 1, "model": output.model}
        return head | {"choices": [choice], "usage": usage}

    def call_id(self, output: Output, at: int) -> str:
        id = f"{'deepseek' if 'deepseek' in output.model else 'call'}_{output.id}_{at}"
        return digest(id)[:9] if "mistral" in output.model else id

    def chunks(self, output: Output, request: Json) -> Iterator[Json]:
        whole = self.whole(output)
        head = whole | {"object": "chat.completion.chunk", "usage": None}
        [choice] = whole["choices"]
        deltas: list[Json] = [{"role": "assistant"}, *({"content": piece} for piece in output.pieces)]
        deltas += [{"tool_calls": [{"index": i, **c}]} for i, c in enumerate(choice["message"].get("tool_calls", []))]
        yield from (head | {"choices": [{"index": 0, "delta": delta, "finish_reason": None}]} for delta in deltas)
        yield head | {"choices": [{"index": 0, "delta": {}, "finish_reason": choice["finish_reason"]}]}
        if request.get("stream_options", {}).get("include_usage"):
            yield head | {"choices": [], "usage": whole["usage"]}


class Responses(OpenAI):
    """Stores nothing. The ID of an item is its type, its response and its position, where 0 is the reasoning."""

    unanswered = "No tool output found for function call {}."
    unasked = "No tool call found for function call output with call_id {}."

    def blocks(self, request: Json) -> list[Block]:
        blocks = [
            *map(tool, request.get("tools", [])),
            *(text("system", p) for p in parts(request.get("instructions"))),
        ]
        items = request["input"]
        ids = [item.get("id") or "" for item in items]
        for at, item in enumerate(items):
            require(not ids[at] or ids[at] not in ids[:at], f"Duplicate item found with id {ids[at]}.")
            if found := re.fullmatch(r"(?:msg|fc)_(\w+)_\d+", ids[at]):
                needed = f"rs_{found[1]}_0"
                missing = f"Item '{ids[at]}' was provided without its required 'reasoning' item: '{needed}'."
                if needed not in ids[:at]:
                    raise Rejected("missing thinking", missing)
            match item.get("type", "message"):
                case "message":
                    only(item, "type", "id", "status", "role", "content", "phase")
                    prefix = "output_" if item["role"] == "assistant" else "input_"
                    kinds = [part["type"] for part in item["content"]] if isinstance(item["content"], list) else []
                    require(all(kind.startswith(prefix) for kind in kinds), f"Invalid value: {kinds}.")
                    blocks += [text(item["role"], part) for part in parts(item["content"])]
                case "reasoning":
                    only(item, "type", "id", "status", "summary", "content", "encrypted_content")
                    require(item.get("encrypted_content"), f"Item with id '{ids[at]}' not found.")
                    is_followed = any(i.get("role") == "assistant" or "arguments" in i for i in items[at + 1 : at + 2])
                    require(is_followed, f"Item '{ids[at]}' was provided without its required following item.")
                    blocks.append(Block("assistant", "reasoning", item["encrypted_content"]))
                case "function_call":
                    only(item, "type", "id", "status", "call_id", "name", "arguments", "caller")
                    blocks.append(call(item["call_id"], item["name"], json.loads(item["arguments"])))
                case "function_call_output":
                    only(item, "type", "id", "status", "call_id", "output", "caller")
                    blocks.append(result(item["call_id"], item["output"], item))
                case "program" | "program_output":
                    blocks.append(Block("assistant", "text", item.get("code") or item["result"]))
                case _:
                    require(False, f"Item with id '{ids[at]}' not found. Items are not persisted.")
        require(not any(block.ttl for block in blocks), "Unknown parameter: 'cache_control'.")
        return with_calls_of_code(blocks, items)

    def check_size(self, prompt: Prompt, context: int) -> None:
        if prompt.tokens + prompt.max_tokens > context:
            message = "Your input exceeds the context window of this model. Please adjust your input and try again."
            raise Rejected("size", message)

    def failed_chunks(self, rejected: Rejected, model: str) -> list[Json]:
        """A stream has begun by the time that its input is counted."""
        begun = self.head("rejected", model) | {"status": "in_progress", "output": []}
        error = self.error(rejected)["error"]
        return [
            {"type": "response.created", "sequence_number": 0, "response": begun},
            {"type": "error", "sequence_number": 1, "error": error},
            {"type": "response.failed", "sequence_number": 2, "response": begun | {"status": "failed", "error": error}},
        ]

    def head(self, id: str, model: str) -> Json:
        head = {"id": f"resp_{id}", "object": "response", "created_at": 1, "model": model}
        return head | {"parallel_tool_calls": True, "tool_choice": "auto", "tools": []}

    def whole(self, output: Output) -> Json:
        items = list[Json]()
        if output.signature:
            items.append({"type": "reasoning", "summary": [], "encrypted_content": str(output.signature)})
        if output.text:
            part = {"type": "output_text", "text": output.text, "annotations": []}
            items.append({"type": "message", "role": "assistant", "status": "completed", "content": [part]})
        for at, (name, input) in enumerate(output.calls):
            function = {"call_id": f"call_{output.id}_{at}", "name": name, "arguments": json.dumps(input)}
            items.append({"type": "function_call", "status": "completed", **function})
        kinds = {"reasoning": "rs", "message": "msg", "function_call": "fc"}
        # Without reasoning, an ID is tied to nothing.
        tie = "_" if output.signature else "x"
        items = [{"id": f"{kinds[item['type']]}_{output.id}{tie}{at}", **item} for at, item in enumerate(items)]
        usage = self.usage(output, "input_tokens", "output_tokens")
        return self.head(output.id, output.model) | {"status": "completed", "output": items, "usage": usage}

    def chunks(self, output: Output, request: Json) -> Iterator[Json]:
        whole = self.whole(output)
        begun: Json = whole | {"status": "in_progress", "output": [], "usage": None}
        chunks: list[Json] = [{"type": "created", "response": begun}]
        for index, item in enumerate(whole["output"]):
            empty = {"reasoning": {}, "message": {"content": []}, "function_call": {"arguments": ""}}[item["type"]]
            chunks.append({"type": "output_item.added", "output_index": index, "item": item | empty})
            place = {"item_id": item["id"], "output_index": index}
            if item["type"] == "message":
                place = place | {"content_index": 0}
                [part] = item["content"]
                chunks.append({"type": "content_part.added", "part": part | {"text": ""}, **place})
                chunks += [{"type": "output_text.delta", "delta": p, "logprobs": [], **place} for p in output.pieces]
                chunks.append({"type": "content_part.done", "part": part, **place})
            elif item["type"] == "function_call":
                chunks.append({"type": "function_call_arguments.delta", "delta": item["arguments"], **place})
            chunks.append({"type": "output_item.done", "output_index": index, "item": item})
        for number, chunk in enumerate([*chunks, {"type": "completed", "response": whole}]):
            yield chunk | {"type": f"response.{chunk['type']}", "sequence_number": number}
