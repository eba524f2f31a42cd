"""The model of the manual's examples, behind the strict provider."""

import re
import uuid

from prompts import Prompt
from provider import Provider, Says


def manual_model() -> Provider:
    """Calls the first tool that it is offered, and then reports the result. Looks for the user's name in its input."""
    return Provider(lambda prompt: Says(uuid.uuid4().hex[:8], *respond(prompt), thinking_tokens=30))


def respond(prompt: Prompt) -> tuple[str, list[tuple[str, dict[str, str]]]]:
    first, last = prompt.blocks[0], prompt.blocks[-1]
    said = " ".join(block.content for block in prompt.blocks)
    if last.kind == "result":
        return f"We have {last.content} in stock.", []
    uses_tools = prompt.model.is_claude or prompt.model.format == "gemini-interactions"
    if first.kind == "tool" and (uses_tools or last.content.startswith("Restock")):
        return "", [(first.content.split('"')[1], {"sku": "A-19"})]
    if "What is my name?" not in said:
        return "Everything is in stock.", []
    name = re.search(r"My name is (\w+)", said)
    return f"Your name is {name[1]}." if name else "I do not know.", []
