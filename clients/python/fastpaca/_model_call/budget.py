"""Handles the options that describe a model call, with which the server fits the whole call into the context."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, cast

from .._http import present
from .._types import Json, ModelCall, Settings

# Matches the models whose tokens the default estimator undercounts, even inside the longer model names of gateways and
# cloud providers.
FAMILY = re.compile(r"(claude|gemini)-[a-z0-9.-]+")
TRUNCATED = (
    "The model's server cuts requests silently: it has read {billed_tokens} of about {sent_tokens} tokens. Its context "
    "seems to have only {context_tokens} tokens. Raise it, or lower `context_tokens`."
)
UNREAD_REASONING = (
    "The billed input suggests that the model does not read the reasoning of earlier turns. If so, pass "
    '`old_reasoning="dropped"`, and that reasoning takes no room in the window.'
)


def split(options: Mapping[str, Any]) -> tuple[ModelCall, Json]:
    """Splits options into two dictionaries: the keys of `ModelCall`, such as `tools`, and all remaining options."""
    call = present(**{name: value for name, value in options.items() if name in ModelCall.__optional_keys__})
    if hasattr(schema := call.get("output_schema"), "model_json_schema"):
        call["output_schema"] = cast(Any, schema).model_json_schema()
    rest = {name: value for name, value in options.items() if name not in ModelCall.__optional_keys__}
    return cast(ModelCall, call), rest


def default_settings(call: ModelCall) -> Settings:
    """Returns a new conversation's default settings: the policy `auto`, with any `context_tokens` as the budget.

    The server's own default policy would drop the first messages without telling the model.
    """
    return cast(Settings, present(policy={"strategy": "auto"}, token_budget=call.get("context_tokens") or None))


def query_for(call: ModelCall) -> Json:
    """Returns the query parameters that tell the server whether a handle's budget stands for the model's context."""
    return {} if call.get("context_tokens") else {"messages_only": True}


def estimator_for(model: str | None) -> str | None:
    """Returns the name of the token estimator for a Claude or Gemini model.

    Returns `None` for other models, which use the node's default, because the server rejects unknown estimators.
    """
    found = FAMILY.search((model or "").lower())
    return found and f"{'anthropic' if found[1] == 'claude' else 'gemini'}:{found[0]}"


def policy_of(settings: Mapping[str, Any]) -> Mapping[str, Any]:
    policy = settings.get("policy") or {}
    return {"strategy": policy} if isinstance(policy, str) else policy
