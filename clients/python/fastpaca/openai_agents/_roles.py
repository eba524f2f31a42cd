"""Arranges the input of a model call of the OpenAI Agents SDK in an order of roles that the model accepts."""

from __future__ import annotations

from itertools import takewhile

from .._adapters.events import text_of
from .._adapters.roles import Layout
from .._data.messages import is_models
from .._types import Json
from ._items import is_result, message_item


class Items:
    """Reads, creates and merges items of OpenAI Responses, so that `Layout.arrange` can repair their order of roles."""

    def role(self, message: Json) -> str | None:
        if "role" in message:
            return "system" if message["role"] == "developer" else str(message["role"])
        return "assistant" if is_models(message) else "tool" if is_result(message) else None

    def text(self, message: Json) -> str:
        return text_of(parts_of(message))

    def make(self, role: str, text: str) -> Json:
        return message_item(role, text)

    def join(self, first: Json, second: Json) -> Json | None:
        # Do not merge tool calls, which have no role. The SDK itself adds them to the preceding chat message.
        if "role" not in first or "role" not in second:
            return None
        parts = [*parts_of(first), *parts_of(second)]
        if all("text" in part for part in parts):
            return self.make(second["role"], "\n\n".join(part["text"] for part in parts))
        return {"role": "user", "content": parts} if second["role"] == "user" else None


def parts_of(message: Json) -> list[Json]:
    content = message.get("content") or []
    return [{"type": "input_text", "text": content}] if isinstance(content, str) else content


def with_summaries(instructions: str | None, items: list[Json], layout: Layout) -> str | None:
    """Appends the leading summaries to the instructions, so that the model receives no additional system message."""
    if not (summaries := leading_summaries(items, layout)):
        return instructions
    return "\n\n".join(filter(None, [instructions, *map(Items().text, summaries)]))


def laid_out(items: list[Json], instructions: str | None, layout: Layout) -> list[Json]:
    """Applies the model's rule for roles to the items, and drops the summaries that the instructions already contain.

    A retry cannot change the instructions, so a summary that is new in a retry becomes a user message.
    """
    dialect = Items()
    summaries = leading_summaries(items, layout)
    rest = [item for item in items if item not in summaries]
    start = len(list(takewhile(lambda item: dialect.role(item) == "system", rest)))
    texts = [text for text in map(dialect.text, summaries) if text not in (instructions or "")]
    rest[start:start] = [dialect.make("user", text) for text in texts]
    return layout.arrange(rest, dialect)


def leading_summaries(items: list[Json], layout: Layout) -> list[Json]:
    dialect = Items()
    leading = takewhile(lambda item: dialect.role(item) == "system", items)
    return [item for item in leading if dialect.text(item) in layout.gaps]
