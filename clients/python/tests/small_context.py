"""The strict provider with a small context, and a model that looks up the pages that a test lists."""

import uuid

from prompts import Block, Rejected
from provider import Provider, Says

CONTEXT = 6_000
OUTPUT = 500


class SmallContext(Provider):
    """`pages` has the arguments of its next calls of the tool `look_up`. After those, it replies."""

    def __init__(self):
        super().__init__(self.respond)
        self.pages = []
        self.hidden_rule = check_size
        # What no client can count beforehand.
        self.more_tools = [Block("system", "tool", " gateway" * 300)]

    def respond(self, prompt):
        calls = [("look_up", self.pages.pop(0))] if self.pages else []
        return Says(uuid.uuid4().hex[:8], "" if calls else "Done.", calls, thinking_tokens=5)


def check_size(prompt, request):
    """Names the figures in every protocol, as a gateway does."""
    if prompt.tokens + prompt.max_tokens > CONTEXT:
        raise Rejected("gateway", f"prompt is too long: {prompt.tokens} tokens > {CONTEXT - OUTPUT} maximum")


def is_rejected(call):
    return isinstance(call.outcome, Rejected)


def extends(call, earlier):
    """Whether a call begins with all that an earlier one has, so that the prompt cache serves it."""
    return call.prompt.blocks[: len(earlier.prompt.blocks)] == earlier.prompt.blocks
