"""Defines the tool with which a model looks up messages that are no longer in its window.

The tool has no argument for a conversation ID, so the model can read only the current conversation.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any, NamedTuple

from .._types import Format, Json

# The tool's name. Do not change it: the server names the tool in placeholders for omitted messages, and excludes the
# tool's own results from searches.
NAME = "recall_conversation"
DESCRIPTION = (
    "Looks up earlier messages and tool results of this conversation that were omitted or shortened. "
    "Pass `query` to search, or `seq` to read one message."
)
ARGUMENTS = {
    "query": ("string", "Words that the message probably has. The best hits come first."),
    "seq": ("integer", "The number of the message to read."),
    "offset": ("integer", "Where to continue, as the last result says."),
    "before": ("integer", "With `query`: search only messages before this number."),
}
# The length to which each argument of the tool is truncated, so that a search query fits into a URL.
QUERY_CHARACTERS_MAX = 1_000


class Tool(NamedTuple):
    name: str
    description: str
    # The JSON type and the description of each argument.
    arguments: Mapping[str, tuple[str, str]]

    def schema(self) -> Json:
        properties = {name: {"type": type, "description": text} for name, (type, text) in self.arguments.items()}
        return {"type": "object", "properties": properties}


TOOL = Tool(NAME, DESCRIPTION, ARGUMENTS)


def definition(format: Format | None, tool: Tool) -> Json:
    """Returns a tool's definition, as an entry for the provider's list of tools."""
    if format is None:
        raise ValueError("a tool needs a format, as in conversation(id, format='anthropic')")
    schema = tool.schema()
    named = {"name": tool.name, "description": tool.description}
    function = named | {"parameters": schema}
    definitions: dict[Format, Json] = {
        "anthropic": named | {"input_schema": schema},
        "openai-chat": {"type": "function", "function": function},
        # Turn off strict mode, the default of OpenAI Responses, because a strict schema cannot have optional arguments.
        "openai-responses": {"type": "function", **function, "strict": False},
        "gemini": {"functionDeclarations": [function]},
        "gemini-interactions": {"type": "function", **function},
        "bedrock": {"toolSpec": named | {"inputSchema": {"json": schema}}},
        "ai-sdk": named | {"inputSchema": schema},
    }
    return definitions[format]


def query_of(arguments: Mapping[str, Any] | str | None, known: Mapping[str, tuple[str, str]] = ARGUMENTS) -> Json:
    """Converts the arguments of a model's tool call to query parameters, and ignores arguments that are not `known`.

    For invalid arguments, raises `ValueError` with a message that is meant for the model.
    """
    given = json.loads(arguments or "{}") if isinstance(arguments, str) else arguments or {}
    if not isinstance(given, Mapping):
        raise ValueError("pass an object")
    query: Json = {"q": ""}
    for name in filter(given.get, known):
        # Replace lone surrogates, which cannot be encoded in a URL.
        value = str(given[name])[:QUERY_CHARACTERS_MAX].encode(errors="replace").decode()
        if known[name][0] == "integer":
            # Accept a value such as `3.0`, because Gemini sends integers as floats.
            value = value.removesuffix(".0")
            if not re.fullmatch("[0-9]{1,15}", value):
                raise ValueError(f"`{name}` must be a positive integer")
        query["q" if name == "query" else name] = value
    return query
