"""Reads, creates and joins LangChain messages for `Layout`, which adapts messages to a model's rules about roles."""

from __future__ import annotations

from typing import Any

from langchain_core.messages import AIMessage, BaseMessage, HumanMessage

from .._adapters.events import text
from .._adapters.langchain_messages import call_ids, role_of


class Messages:
    def role(self, message: BaseMessage) -> str:
        return role_of(message)

    def text(self, message: BaseMessage) -> str:
        return message.text

    def make(self, role: str, text: str) -> BaseMessage:
        return HumanMessage(text) if role == "user" else AIMessage(text)

    def join(self, first: BaseMessage, second: BaseMessage) -> BaseMessage | None:
        if call_ids(first):
            return None
        if first.name != second.name and isinstance(first, HumanMessage):
            first, second = with_name_in_text(first), with_name_in_text(second)
        if isinstance(first.content, str) and isinstance(second.content, str):
            return second.model_copy(update={"content": "\n\n".join(filter(None, [first.content, second.content]))})
        return second.model_copy(update={"content": [*blocks_of(first), *blocks_of(second)]})


def with_name_in_text(message: BaseMessage) -> BaseMessage:
    """Moves the speaker's name into the text, because a joined message can have only one name."""
    if not message.name:
        return message
    label = f"{message.name}: "
    content = label + message.content if isinstance(message.content, str) else [text(label), *message.content]
    return message.model_copy(update={"content": content, "name": None})


def blocks_of(message: BaseMessage) -> list[Any]:
    if isinstance(message.content, str):
        return [text(message.content)] if message.content else []
    return message.content
