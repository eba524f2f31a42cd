"""Converts between the objects of the providers' SDKs and the JSON of the providers' HTTP APIs."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Mapping
from datetime import datetime
from decimal import Decimal
from typing import Any, Generic, TypeVar
from uuid import UUID

from .._types import Format, Json
from .ids import is_nan

T = TypeVar("T")

# The event types that the `stream()` helper of Anthropic's SDK adds to the provider's stream. These events are not
# stored, and most of them repeat all the text so far.
ANTHROPIC_HELPER_EVENTS = {"text", "citation", "thinking", "signature", "input_json", "compaction"}
HELPER_FIELDS = {"snapshot", "sdk_http_response", "automatic_function_calling_history"}
SDK_PACKAGES = {"openai", "anthropic", "google", "litellm", "mistralai", "ollama"}
# Replacements for the numbers that JSON cannot represent. NaN becomes `null`, because it stands for a missing value.
NOT_FINITE = {"NaN": None, "Infinity": "Infinity", "-Infinity": "-Infinity"}
# Matches an escaped backslash, a surrogate pair or a lone surrogate in JSON. Only the lone surrogate is captured.
ESCAPE = re.compile(r"\\\\|\\ud[89ab]..\\ud[c-f]..|(\\ud[89a-f]..)")


def encode(value: Any) -> bytes:
    try:
        text = json.dumps(value, default=plain, separators=(",", ":"), allow_nan=False)
    except ValueError:
        loose = json.dumps(value, default=plain)
        text = json.dumps(json.loads(loose, parse_constant=NOT_FINITE.get), separators=(",", ":"))
    return well_formed(text).encode()


def well_formed(text: str) -> str:
    """Replaces each unpaired UTF-16 surrogate escape in JSON text with U+FFFD.

    The server rejects such surrogates, which can come from an undecodable file name.
    """
    return ESCAPE.sub(lambda escape: "\\ufffd" if escape[1] else escape[0], text) if "\\ud" in text else text


def plain(value: Any, exclude: set[str] | None = None) -> Any:
    """Converts a value that `json.dumps` cannot encode, such as an SDK's object or bytes, to plain JSON data."""
    if hasattr(value, "model_dump"):
        # Omit the fields that an SDK has added to the provider's response. The SDK lists them in `__api_exclude__`.
        exclude = exclude or getattr(value, "__api_exclude__", None)
        # Omit an SDK object's unset fields, which the provider never sent. Keep the defaults of other Pydantic models.
        is_sdks = hasattr(value, "to_dict") or any(
            c.__module__.split(".")[0] in SDK_PACKAGES for c in type(value).__mro__
        )
        return value.model_dump(mode="json", by_alias=True, exclude_unset=is_sdks, exclude=exclude, warnings=False)
    if isinstance(value, bytes | bytearray):
        return base64.b64encode(value).decode()
    if is_nan(value):
        return None
    if isinstance(value, UUID | Decimal):
        return str(value)
    if hasattr(value, "tolist"):
        # Convert NumPy's numbers and arrays to Python's numbers and lists.
        return value.tolist()
    if isinstance(value, datetime):
        return value.astimezone().isoformat()
    if isinstance(value, Mapping):
        return dict(value)
    raise TypeError(f"{type(value).__name__} cannot be sent as JSON")


def encode_chunk(chunk: Any, format: str) -> bytes | None:
    """Returns the JSON to store for a chunk, or `None` for an event that only the SDK's helper has added."""
    kind = getattr(chunk, "type", None)
    if format == "anthropic" and kind in ANTHROPIC_HELPER_EVENTS:
        return None
    if format == "openai-chat" and kind is not None and not hasattr(chunk, "choices"):
        return encode(chunk.chunk) if kind == "chunk" else None
    if format != "json" and hasattr(chunk, "model_dump"):
        chunk = plain(chunk, HELPER_FIELDS)
    return encode(without_instructions(chunk) if format == "openai-responses" else chunk)


def without_instructions(chunk: Any) -> Any:
    """Removes the system prompt that OpenAI Responses echoes in a chunk, since it may contain notes about the user."""
    response = chunk.get("response") if isinstance(chunk, Mapping) else None
    if isinstance(response, Mapping) and response.get("instructions"):
        return {**chunk, "response": {**response, "instructions": None}}
    return chunk


class AutomaticCalls(Generic[T]):
    """Pairs the function calls that Gemini's SDK runs itself with their results, which appear in later chunks."""

    def __init__(self) -> None:
        self._held: list[T] = []
        self._known = 0

    def hold(self, chunk: Any, item: T) -> bool:
        """Buffers `item` if this chunk or an earlier buffered one contains a function call.

        Returns whether `item` was buffered. If the call were sent now, the server would store it without its result.
        """
        if self._held or getattr(chunk, "function_calls", None):
            self._held.append(item)
        return bool(self._held)

    def release(self) -> list[T]:
        held = self._held
        self._held = []
        return held

    def finished_round(self, chunk: Any) -> list[Json]:
        """Returns the previous model response and its function results, if this is the first chunk after those results.

        Returns an empty list for any other chunk.
        """
        history = getattr(chunk, "automatic_function_calling_history", None) or []
        if len(history) <= self._known:
            return []
        *contents, results = map(plain, history[self._known :])
        self._known = len(history)
        start = max((at + 1 for at, content in enumerate(contents) if content.get("role") != "model"), default=0)
        parts = [part for content in contents[start:] for part in content.get("parts") or []]
        return [{"role": "model", "parts": parts}, results]


def sdk_arguments(request: Json, format: Format) -> Json:
    """Turns a window's request into keyword arguments for the provider's SDK."""
    if format == "gemini" and "systemInstruction" in request:
        request["config"] = {"system_instruction": request.pop("systemInstruction")}
    if format == "bedrock":
        decode_bytes(request)
    return request


def read_response(response: Any, format: Format) -> tuple[list[Any], Any]:
    """Returns the messages of a model's response, and its token usage unless the messages already contain the usage.

    A response to a blocked prompt has no messages.
    """
    usage = field(response, "usage", "usage_metadata", "usageMetadata")
    if format == "anthropic" and field(response, "content") is not None:
        return [response], None
    if format == "openai-chat" and (choices := field(response, "choices")):
        return [field(choices[0], "message")], usage
    if format == "openai-responses" and (items := field(response, "output")) is not None:
        return list(items), usage
    if format == "bedrock" and (output := field(response, "output")):
        return [output["message"]], usage
    if format == "gemini" and field(response, "candidates", "prompt_feedback", "promptFeedback") is not None:
        contents = [field(candidate, "content") for candidate in (field(response, "candidates") or [])[:1]]
        return [content for content in contents if field(content, "parts")], usage
    if format == "gemini-interactions" and field(response, "steps", "status") is not None:
        # The steps may repeat the input, which is stored already.
        return [step for step in field(response, "steps") or [] if field(step, "type") != "user_input"], usage
    raise TypeError(
        f"expected a whole response in the format {format!r}, but got {response!r:.80}. Streams need reply()."
    )


def field(value: Any, *names: str) -> Any:
    """Looks up each name as a key or an attribute of `value`, and returns the first result that is not `None`."""
    for name in names:
        if (item := value.get(name) if isinstance(value, (dict, Mapping)) else getattr(value, name, None)) is not None:
            return item
    return None


def decode_bytes(value: Any) -> None:
    """Decodes Bedrock's base64 fields in place, since boto3 expects bytes. Skips the JSON of tool calls and results."""
    if isinstance(value, list):
        for item in value:
            decode_bytes(item)
    elif isinstance(value, dict):
        for name, item in value.items():
            if name in ("bytes", "redactedContent") and isinstance(item, str):
                value[name] = base64.b64decode(item)
            elif name not in ("input", "json"):
                decode_bytes(item)
