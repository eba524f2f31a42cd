"""Inspects and annotates the messages of any provider's format."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from .._types import Json
from .formats import field, plain

# The item types of OpenAI Responses that always come from the application, not the model, even if the item has an ID.
APPLICATIONS_ITEMS = (
    "function_call_output",
    "custom_tool_call_output",
    "computer_call_output",
    "local_shell_call_output",
    "apply_patch_call_output",
    "mcp_approval_response",
)
# The steps of Gemini's Interactions API that come from the application. Steps have no role.
APPLICATIONS_STEPS = ("user_input", "system_input", "function_result")


def annotated(given: Any, pin: bool, usage: Any) -> Any:
    """Applies the options `pin` and `usage` to a message or a list.

    With `pin`, every message is pinned. `usage` is stored in the metadata of the first message of the model's last
    response.
    """
    if not pin and usage is None:
        return given
    messages = as_list(given)
    if pin:
        messages = [with_window(message, pinned=True) for message in messages]
    if usage is not None:
        if (at := start_of_last_response(messages)) is None:
            raise ValueError("`usage` belongs to a message of the model, but there is none")
        messages[at] = with_metadata(messages[at], usage=usage)
    return messages if isinstance(given, list) else messages[0]


def as_list(given: Any) -> list[Json]:
    return [m if isinstance(m, dict) else plain(m) for m in (given if isinstance(given, list) else [given])]


def start_of_last_response(messages: Sequence[Json]) -> int | None:
    starts = [at for at, m in enumerate(messages) if is_models(m) and not (at and is_models(messages[at - 1]))]
    return max(starts, default=None)


def with_metadata(message: Json, **keys: Any) -> Json:
    return message | {"metadata": {**(message.get("metadata") or {}), **keys}}


def with_window(message: Json, **keys: Any) -> Json:
    return with_metadata(message, window={**(message.get("metadata") or {}).get("window", {}), **keys})


def is_models(message: Json) -> bool:
    """Whether a message is part of a model's response. That includes the results of the provider's own tools."""
    kind = str(message.get("type"))
    if kind == "additional_tools":
        return "id" in message
    if "role" in message:
        return message["role"] in ("assistant", "model")
    # A tool output of OpenAI Responses has no role. It is part of the model's response if the provider ran the tool, as
    # shown by `execution` or, without that field, by the presence of an ID.
    if is_tool_output(kind) and kind not in APPLICATIONS_ITEMS:
        return bool(message["execution"] == "server" if message.get("execution") else message.get("id"))
    return kind not in APPLICATIONS_ITEMS + APPLICATIONS_STEPS


def is_tool_output(kind: str) -> bool:
    """Whether an item's type names a tool's output in OpenAI Responses. Gemini's `model_output` is a reply."""
    return kind.endswith("_output") and kind != "model_output"


def has_user_role(message: Json) -> bool:
    """Whether a message has the user's role. Gemini may omit that role, and its Interactions API has a type instead."""
    if role := message.get("role"):
        return str(role).lower() in ("user", "human")
    return "parts" in message or message.get("type") == "user_input"


def is_marker(message: Json) -> bool:
    """Whether a message is the placeholder that the server inserts where a window omits messages."""
    return "to_seq" in message and bool(message["metadata"].get("window", {}).get("omitted"))


def is_note(message: Json) -> bool:
    """Whether a message contains only `data-` parts, which no model receives. Redacted messages count as notes too."""
    parts = message.get("parts")
    return bool(parts and all(isinstance(part, dict) and str(part.get("type")).startswith("data-") for part in parts))


def has_result(message: Any) -> bool:
    """Whether a message contains a tool result. The message may be JSON in any format, or an SDK's object."""

    def is_result(part: Any) -> bool:
        is_typed = field(part, "type") in ("tool-result", "tool_result")
        is_named = bool(field(part, "toolResult", "functionResponse", "function_response"))
        return is_typed or is_named or str(field(part, "state")).startswith("output-")

    parts = field(message, "parts") or field(message, "content")
    kind = str(field(message, "type"))
    is_whole = field(message, "role") == "tool" or is_tool_output(kind) or kind == "function_result"
    return is_whole or (isinstance(parts, list) and any(map(is_result, parts)))


def messages_of(request: Json) -> list[Any]:
    return next((request[name] for name in ("messages", "input", "contents") if name in request), [])
