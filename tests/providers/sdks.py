"""The providers' own packages, used as in an application: a user message, a request, and the results of its calls.

`asks` returns a function for each provider. It sends a request unchanged, and returns the messages of the reply as the
package dumps them, ready to be appended.
"""

import base64
from collections.abc import Callable, Iterator
from typing import Any, cast

import boto3
from anthropic import Anthropic
from anthropic.types import MessageParam
from google import genai
from google.genai import types as google
from google.genai.interactions import Step
from openai import OpenAI
from openai.types.chat import ChatCompletionMessageParam
from openai.types.responses import ResponseInputItemParam
from pydantic import TypeAdapter

Json = Any
Ask = Callable[[Json], list[Json]]


CHAT_MESSAGE = TypeAdapter[Json](ChatCompletionMessageParam)
RESPONSES_ITEM = TypeAdapter[Json](ResponseInputItemParam)
CLAUDE_MESSAGE = TypeAdapter[Json](MessageParam)
INTERACTIONS_STEP = TypeAdapter[Json](Step)


def typed(kind: TypeAdapter[Json], messages: list[Json]) -> None:
    """Check messages against the types of the package, which does not do so itself."""
    for message in messages:
        exhaust(kind.validate_python(message))


def exhaust(value: object) -> None:
    """Read all values: nested lists are only validated when they are read."""
    if isinstance(value, dict):
        value = value.values()
    if not isinstance(value, str | bytes) and hasattr(value, "__iter__"):
        for item in cast(Iterator[object], value):
            exhaust(item)


def asks(url: str) -> dict[str, Ask]:
    """Return a function for each provider that sends a request, here to the stub at `url`."""
    openai = OpenAI(api_key="stub", base_url=url, max_retries=0)
    claude = Anthropic(api_key="stub", base_url=url, max_retries=0)
    gemini = genai.Client(api_key="stub", http_options=google.HttpOptions(base_url=url))
    account = boto3.Session(aws_access_key_id="stub", aws_secret_access_key="stub", region_name="us-east-1")
    bedrock = account.client("bedrock-runtime", endpoint_url=url)

    def openai_chat(request: Json) -> list[Json]:
        typed(CHAT_MESSAGE, request["messages"])
        response = openai.chat.completions.create(model="stub", **request)
        return [response.choices[0].message.model_dump()]

    def openai_responses(request: Json) -> list[Json]:
        typed(RESPONSES_ITEM, request["input"])
        response = openai.responses.create(model="stub", store=False, **request)
        return [item.model_dump() for item in response.output]

    def anthropic(request: Json) -> list[Json]:
        typed(CLAUDE_MESSAGE, request["messages"])
        response = claude.messages.create(model="stub", max_tokens=100, **request)
        return [response.model_dump()]

    def google_genai(request: Json) -> list[Json]:
        config: Json = {"system_instruction": request.get("systemInstruction")}
        response = gemini.models.generate_content(model="stub", contents=request["contents"], config=config)
        content = (response.candidates or [])[0].content
        return [content.model_dump(mode="json", exclude_none=True)] if content else []

    def interactions(request: Json) -> list[Json]:
        response: Json = gemini.interactions.create(model="stub", **request)
        # The package would send a step that fits none of its types, so check what it makes of each.
        for step in request["input"]:
            parsed = INTERACTIONS_STEP.validate_python(step)
            if type(parsed).model_validate(step).model_extra or parsed.type != step["type"]:
                raise ValueError(f"{step} has an unknown type or field")
        return [step.model_dump() for step in response.steps]

    def converse(request: Json) -> list[Json]:
        response = bedrock.converse(modelId="stub", **decoded(request))
        return [cast(Json, response["output"]["message"])]

    return {
        "openai-chat": openai_chat,
        "openai-responses": openai_responses,
        "anthropic": anthropic,
        "gemini": google_genai,
        "gemini-interactions": interactions,
        "bedrock": converse,
    }


def decoded(value: Json) -> Json:
    """Decode base64: boto3 encodes content itself, so it expects bytes."""
    if isinstance(value, list):
        return [decoded(item) for item in value]
    if isinstance(value, dict):
        return {key: base64.b64decode(item) if key == "bytes" else decoded(item) for key, item in value.items()}
    return value


def user_message(provider: str, text: str) -> Json:
    """Return a user message in the provider's format."""
    match provider:
        case "gemini":
            return {"role": "user", "parts": [{"text": text}]}
        case "gemini-interactions":
            return {"type": "user_input", "content": [{"type": "text", "text": text}]}
        case "bedrock":
            return {"role": "user", "content": [{"text": text}]}
        case _:
            return {"role": "user", "content": text}


def calls(messages: list[Json]) -> list[tuple[str, str]]:
    """Return the ids of the calls in a reply, with the names of their tools."""
    found: list[tuple[str, str]] = []
    for message in messages:
        for part in message.get("tool_calls") or []:
            found.append((part["id"], part["function"]["name"]))
        for part in [message, *(message.get("parts") or []), *(message.get("content") or [])]:
            match part:
                case {"type": "function_call", "call_id": id, "name": name}:
                    found.append((id, name))
                case {"type": "tool_use" | "function_call", "id": id, "name": name}:
                    found.append((id, name))
                case {"toolUse": {"toolUseId": id, "name": name}}:
                    found.append((id, name))
                case {"function_call": {"name": name}}:
                    found.append((name, name))
    return found


def results(provider: str, calls: list[tuple[str, str]]) -> list[Json]:
    """Return messages with the results of calls."""
    parts: list[Json]
    match provider:
        case "openai-chat":
            return [{"role": "tool", "tool_call_id": id, "content": "41"} for id, _ in calls]
        case "openai-responses":
            return [{"type": "function_call_output", "call_id": id, "output": "41"} for id, _ in calls]
        case "anthropic":
            parts = [{"type": "tool_result", "tool_use_id": id, "content": "41"} for id, _ in calls]
            return [{"role": "user", "content": parts}]
        case "gemini":
            parts = [{"functionResponse": {"name": name, "response": {"result": 41}}} for _, name in calls]
            return [{"role": "user", "parts": parts}]
        case "gemini-interactions":
            return [{"type": "function_result", "call_id": id, "name": name, "result": "41"} for id, name in calls]
        case _:
            parts = [{"toolResult": {"toolUseId": id, "content": [{"text": "41"}]}} for id, _ in calls]
            return [{"role": "user", "content": parts}]
