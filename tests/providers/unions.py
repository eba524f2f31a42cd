"""Builds every member of the message unions in the providers' Python packages, and round-trips it through a server.

    python unions.py http://127.0.0.1:4000

The members come from the packages' own types, so a newer package brings its new ones along. Each must be stored, be
read back unchanged, and be in the next request of its own format. Every other format must still give a request.
"""

import enum
import json
import sys
import types
from collections.abc import Iterator
from typing import Annotated, Any, Literal, Union, get_args, get_origin

import botocore.session
from anthropic.types import ContentBlock, ContentBlockParam
from anthropic.types.beta import BetaContentBlock, BetaContentBlockParam
from check import Server
from google.genai import types as google
from google.genai.interactions import Content, Step
from openai.types.chat import ChatCompletionContentPartParam, ChatCompletionMessageParam
from openai.types.responses import ResponseInputContentParam, ResponseInputItemParam, ResponseOutputItem
from pydantic import BaseModel
from sdks import user_message
from typing_extensions import get_type_hints, is_typeddict

Json = Any
FORMATS = ["openai-chat", "openai-responses", "anthropic", "gemini", "gemini-interactions", "bedrock", "ai-sdk"]
# Values for fields that any text would not satisfy.
VALUES: dict[str, Json] = {
    "arguments": "{}",
    "data": "AAAA",
    "bytes": "AAAA",
    "file_data": "data:application/pdf;base64,AAAA",
    "media_type": "image/png",
    "mime_type": "image/png",
    "url": "https://example.com/a.png",
}
DEPTH_MAX = 4
# A request changes these on purpose. docs/api/requests.md says how.
TRANSLATED = {"function", "compaction_trigger"}


def members(union: Any) -> list[Any]:
    """Return the types of a union."""
    origin = get_origin(union)
    if origin is Annotated or str(origin).endswith("Required"):
        return members(get_args(union)[0])
    if origin in (Union, types.UnionType):
        return [member for part in get_args(union) for member in members(part) if member is not type(None)]
    return [union]


def build(hint: Any, name: str = "", depth: int = 0) -> Json:
    """Return a value of this type. Near the top it has its optional fields too, and dumped models have them as null."""
    hint = members(hint)[0]
    if is_typeddict(hint):
        fields = get_type_hints(hint, include_extras=True).items()
        needed = ("content", "call_id", "encrypted_content", "file_data", "filename")
        return {
            key: build(kind, key, depth + 1)
            for key, kind in fields
            if "Required" in str(kind) or (depth < DEPTH_MAX and key in needed)
        }
    if isinstance(hint, type) and issubclass(hint, BaseModel):
        given = ("content", "call_id", "encrypted_content", "name", "data", "mime_type", "file_uri", "async_")
        return {
            key: build(field.annotation, key, depth + 1) if field.is_required() or key in given else None
            for key, field in hint.model_fields.items()
        }
    if isinstance(hint, type) and issubclass(hint, enum.Enum):
        return next(iter(hint)).value
    if get_origin(hint) is Literal:
        return VALUES[name] if VALUES.get(name) in get_args(hint) else get_args(hint)[0]
    if hint is object or hint is Any or get_origin(hint) is dict:
        return {"a": 1}
    if get_args(hint):
        return [build(get_args(hint)[0], name, depth + 1)] if depth < DEPTH_MAX else []
    return {bool: True, int: 1, float: 1.5}.get(hint, VALUES.get(name, "msg_1"))


def build_shape(shape: Any, name: str = "") -> Json:
    """Return a value of one of botocore's shapes."""
    match shape.type_name:
        case "structure" if shape.is_document_type:
            return {"a": 1}
        case "structure":
            keys = list(shape.members)[:1] if shape.is_tagged_union else shape.required_members or list(shape.members)
            signed = ["signature"] if "signature" in shape.members else []
            return {key: build_shape(shape.members[key], key) for key in [*keys, *signed]}
        case "list":
            return [build_shape(shape.member)]
        case "string" if shape.enum:
            return shape.enum[0]
        case kind:
            return {"boolean": True, "integer": 1}.get(kind, VALUES.get(name, "msg-1"))


def responses() -> Iterator[tuple[Json, list[Json]]]:
    """Yield each member with the messages that hold it, and those that it needs alongside it."""
    for union in (ResponseInputItemParam, ResponseOutputItem):
        items = [build(member) for member in members(union)]
        by_type = {item.get("type"): item for item in items}
        reply = {
            "type": "message",
            "id": "msg_2",
            "role": "assistant",
            "content": [{"type": "output_text", "text": "A"}],
        }
        for item in items:
            kind = item.get("type", "")
            stem = kind.removesuffix("_output").replace("_response", "_request")
            call = by_type.get(stem) or by_type.get(f"{stem}_call") or item
            output = f"{call.get('type')}_output".replace("search_call", "search").replace("request_output", "response")
            result = item if call is not item else by_type.get(output)
            yield item, [call, *([result] if result else []), reply]
    for member in members(ResponseInputContentParam):
        part = {"image_url": VALUES["url"], **build(member)} if "Image" in member.__name__ else build(member)
        yield part, [{"role": "user", "content": [part]}]


def chat() -> Iterator[tuple[Json, list[Json]]]:
    call = {"id": "msg_1", "type": "function", "function": {"name": "see", "arguments": "{}"}}
    for message in map(build, members(ChatCompletionMessageParam)):
        yield message, [{"role": "assistant", "tool_calls": [call]}] * (message["role"] == "tool") + [message]
    for part in map(build, members(ChatCompletionContentPartParam)):
        yield part, [{"role": "user", "content": [part]}]


def anthropic() -> Iterator[tuple[Json, list[Json]]]:
    text = {"type": "text", "text": "A"}
    call = {"id": "msg_1", "name": "see", "input": {}}
    result = {"tool_use_id": "msg_1", "content": "41"}
    for union in (ContentBlockParam, BetaContentBlockParam, ContentBlock, BetaContentBlock):
        for block in map(build, members(union)):
            said: list[tuple[str, list[Json]]]
            match block["type"]:
                case "tool_use":
                    said = [("assistant", [block]), ("user", [{"type": "tool_result", **result}])]
                case "tool_result":
                    said = [("assistant", [{"type": "tool_use", **call}]), ("user", [block])]
                case "image" | "document" | "search_result" | "container_upload":
                    said = [("user", [block])]
                case "tool_addition" | "tool_removal":
                    said = [("system", [block])]
                case kind if kind.endswith("_tool_use"):
                    said = [("assistant", [block, {"type": "mcp_tool_result", **result}])]
                case kind if kind.endswith("_tool_result"):
                    said = [("assistant", [{"type": "server_tool_use", **call}, block])]
                case _:
                    said = [("assistant", [block, text])]
            yield block, [{"role": role, "content": content} for role, content in said]


def gemini() -> Iterator[tuple[Json, list[Json]]]:
    empty = google.Part().model_dump()
    call, result = ({key: {"name": "msg_1"}} for key in ("function_call", "function_response"))
    for key, field in google.Part.model_fields.items():
        part = {**empty, key: build(field.annotation, key)}
        if key == "function_call":
            part["thought_signature"] = "AAAA"
        if key == "thought":
            part["text"] = "A"
        said = {"function_call": [part, result], "function_response": [call, part]}.get(key, [part])
        yield (
            part,
            [
                {"role": role, "parts": [part, {"text": "A"}]}
                for role, part in zip(["model", "user"], said, strict=False)
            ],
        )


def interactions() -> Iterator[tuple[Json, list[Json]]]:
    def built(union: Any) -> dict[str, Json]:
        """Return a value of each type, without the package's wrapper for those that it does not know."""
        kinds = {member.model_fields["type"].default: member for member in members(union)}
        return {kind: build(member) | {"type": kind} for kind, member in kinds.items() if kind != "UNKNOWN"}

    text = {"type": "text", "text": "A"}
    steps = built(Step)
    steps["thought"]["signature"] = "AAAA"
    steps["future_step"] = {"type": "future_step", "detail": {"a": 1}}
    for kind in ("user_input", "model_output", "system_input"):
        steps[kind]["content"] = [text]
    for kind, step in steps.items():
        stem = kind.removesuffix("_call").removesuffix("_result")
        said = [steps[f"{stem}_call"], steps[f"{stem}_result"]] if stem != kind else [step]
        yield step, [*said, steps["model_output"]]
    for part in built(Content).values():
        yield part, [{"type": "user_input", "content": [part]}]


def bedrock() -> Iterator[tuple[Json, list[Json]]]:
    union: Any = botocore.session.get_session().get_service_model("bedrock-runtime").shape_for("ContentBlock")
    blocks = {key: {key: build_shape(shape, key)} for key, shape in union.members.items()}
    for key, block in blocks.items():
        said = [("user", [{"text": "A"}, block])]
        if key in ("toolUse", "toolResult"):
            said = [("assistant", [blocks["toolUse"]]), ("user", [blocks["toolResult"]])]
        elif key in ("reasoningContent", "citationsContent"):
            said = [("assistant", [block, {"text": "A"}])]
        elif key in ("toolAddition", "toolRemoval"):
            said = [("system", [block])]
        yield block, [{"role": role, "content": content} for role, content in said]


def lean(value: Json) -> Json:
    """Return a value as a request has it: without null fields, and without the underscore of a Python keyword."""
    if isinstance(value, list):
        return [lean(item) for item in value]
    if isinstance(value, dict):
        return {key.removesuffix("_"): lean(item) for key, item in value.items() if item is not None}
    return value


def holds(value: Json, member: Json) -> bool:
    inner = value.values() if isinstance(value, dict) else value if isinstance(value, list) else []
    return value == member or any(holds(item, member) for item in inner)


def round_trip(server: Server, name: str, provider: str, member: Json, messages: list[Json]) -> Iterator[str]:
    """Yield what goes wrong with one member."""
    sent = [user_message(provider, "Well?"), *messages, user_message(provider, "And then?")]
    status, response = server.call("POST", f"{name}/events", {"events": sent, "format": provider, "create": {}})
    if status != 201:
        yield f"is rejected: {response}"
        return
    read = [event["message"] for event in server.must("GET", f"{name}/events?format={provider}")["events"]]
    if read != sent:
        yield f"is read back as {json.dumps(read)}"
    for target in FORMATS:
        status, response = server.call("GET", f"{name}/window?format={target}&explain=true")
        is_kept = target != provider or holds(lean(response.get("request")), lean(member))
        is_noted = member.get("type", member.get("role")) in TRANSLATED and response.get("omitted")
        if status != 200 or not (is_kept or is_noted):
            yield f"is not in the request for {target}: {json.dumps(response)}"


def main() -> None:
    server = Server(sys.argv[1], None)
    count = 0
    faults = 0
    unions = [chat(), responses(), anthropic(), gemini(), interactions(), bedrock()]
    for provider, cases in zip(FORMATS, unions, strict=False):
        for member, messages in cases:
            count += 1
            for fault in round_trip(server, f"unions-{count}", provider, member, messages):
                faults += 1
                print(f"{provider}: {json.dumps(lean(member))} {fault}")
    print(f"{count} members, {faults} faults")
    sys.exit(faults > 0)


if __name__ == "__main__":
    main()
