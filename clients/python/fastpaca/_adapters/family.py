"""Guesses a model's family from its name.

Normally the server reports the family with each window. The guesses are needed only before the first window is read,
and with a server of release 0.4.0 or earlier.
"""

from __future__ import annotations

import re

# The vendor in the ID of a model on Bedrock, such as `us.meta.llama4`.
BEDROCK_VENDOR = re.compile(r"\b(amazon|anthropic|deepseek|meta)\.[a-z]")


def is_claude(model: str, family: str | None) -> bool:
    return "claude" in f"{model} {family}".lower()


def needs_opening(model: str, family: str | None) -> bool:
    """Whether the provider rejects a request in which the assistant speaks first.

    True for Claude outside Bedrock, and for the models of Amazon, DeepSeek and Meta on Bedrock.
    """
    if vendor := BEDROCK_VENDOR.search(model):
        return vendor[1] != "anthropic"
    return is_claude(model, family)
