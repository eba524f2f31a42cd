"""What the server needs to fit a whole model call: a description of the call, and the bills of earlier ones."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, cast

from ._formats import plain
from ._http import present
from ._types import Json, ModelCall, Settings

# The models that the default estimator counts too low, also in the names that gateways and clouds give them.
FAMILY = re.compile(r"(claude|gemini)-[a-z0-9.-]+")
TRUNCATED = (
    "The model's server cuts requests silently: it has read {billed_tokens} of about {sent_tokens} tokens. Its context "
    "seems to have only {context_tokens} tokens. Raise it, or lower `context_tokens`."
)
UNREAD_REASONING = (
    "The billed input suggests that the model does not read the reasoning of earlier turns. If so, pass "
    '`old_reasoning="dropped"`, and that reasoning takes no room in the window.'
)
# The items of OpenAI Responses that only an application writes, although they may have an ID.
APPLICATIONS_ITEMS = (
    "function_call_output",
    "custom_tool_call_output",
    "computer_call_output",
    "local_shell_call_output",
    "apply_patch_call_output",
    "mcp_approval_response",
)


def split(options: Mapping[str, Any]) -> tuple[ModelCall, Json]:
    """Separates the options that describe a model call from the others."""
    call = present(**{name: value for name, value in options.items() if name in ModelCall.__optional_keys__})
    if hasattr(schema := call.get("output_schema"), "model_json_schema"):
        call["output_schema"] = cast(Any, schema).model_json_schema()
    rest = {name: value for name, value in options.items() if name not in ModelCall.__optional_keys__}
    return cast(ModelCall, call), rest


def default_settings(call: ModelCall) -> Settings:
    """Those of a new conversation. Without a context size, the server's apply."""
    context = call.get("context_tokens")
    return {"policy": {"strategy": "auto"}, "token_budget": context} if context else {}


def estimator_for(model: str | None) -> str | None:
    """`None` leaves it to the node, since an append with an unknown name is rejected."""
    found = FAMILY.search((model or "").lower())
    return found and f"{'anthropic' if found[1] == 'claude' else 'gemini'}:{found[0]}"


def policy_of(settings: Mapping[str, Any]) -> Mapping[str, Any]:
    policy = settings.get("policy") or {}
    return {"strategy": policy} if isinstance(policy, str) else policy


def annotated(given: Any, pin: bool, usage: Any) -> Any:
    """A message or a list, with the pin on each, and the usage on the first message of the last response."""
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
    # Items of OpenAI Responses have no role, and those that the provider has written have an ID.
    if kind.endswith("_output") and kind not in APPLICATIONS_ITEMS:
        return bool(message["execution"] == "server" if message.get("execution") else message.get("id"))
    return kind not in APPLICATIONS_ITEMS


def is_marker(message: Json) -> bool:
    """Whether the window has made this message up, to show where others are missing."""
    return "to_seq" in message and bool(message["metadata"].get("window", {}).get("omitted"))


def is_note(message: Json) -> bool:
    """Whether a message has only parts that no model sees. That includes redacted ones."""
    parts = message.get("parts")
    return bool(parts and all(isinstance(part, dict) and str(part.get("type")).startswith("data-") for part in parts))
