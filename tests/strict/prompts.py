"""What a provider makes of a request, whatever its protocol: blocks, their tokens, the rules, and the cache.

Written from the documentation of the providers, and not from Fastpaca's code, so that it can find faults there.
The providers do not document most error texts: these are the ones that their users report.
"""

import functools
import hashlib
import itertools
import re
from dataclasses import dataclass, field
from functools import cache, cached_property
from typing import Literal

BREAKPOINTS_MAX = 4
LOOKBACK_BLOCKS = 20
CACHED_TOKENS_MIN = 1_024


@dataclass(frozen=True)
class Model:
    name: str
    format: str
    # Tokens for each one of `count`. Near what others have measured, and not what Fastpaca assumes.
    ratio: float
    # "bound" is Claude's preserved thinking. With "manual", the model thinks only at the start of a turn.
    thinking: Literal["bound", "adaptive", "manual", "encrypted", None]
    reads_earlier_turns_reasoning: bool = True
    # On the Claude API, a run of calls or of results is one position for the cache's lookback.
    joins_tool_blocks: bool = True

    @property
    def is_claude(self) -> bool:
        return "claude" in self.name


MODELS = {
    model.name: model
    for model in [
        Model("claude-sonnet-5-5", "anthropic", 1.53, "bound"),
        Model("claude-sonnet-4-6", "anthropic", 1.12, "adaptive"),
        Model("claude-sonnet-4-5", "anthropic", 1.17, "manual", reads_earlier_turns_reasoning=False),
        Model("claude-haiku-4-5", "anthropic", 1.17, None),
        Model("gpt-5.6", "openai-responses", 1.02, "encrypted"),
        Model("gpt-5.5", "openai-responses", 0.98, "encrypted", reads_earlier_turns_reasoning=False),
        Model("gpt-4.1", "openai-chat", 1.01, None),
        # A gateway with Chat Completions, in front of Bedrock.
        Model("anthropic/claude-sonnet-4.6", "openai-chat", 1.12, None, joins_tool_blocks=False),
        Model("google/gemini-3-flash-preview", "openai-chat", 1.05, None),
        Model("deepseek-v4-pro", "openai-chat", 1.02, None),
        Model("mistral-large-latest", "openai-chat", 1.03, None),
        Model("gemini-3-pro-preview", "gemini", 1.05, None),
        Model("gemini-3.8-flash", "gemini-interactions", 1.05, "encrypted"),
        Model("us.anthropic.claude-opus-5-5-v1:0", "bedrock", 1.53, "bound"),
        Model("us.anthropic.claude-sonnet-4-5-v1:0", "bedrock", 1.17, "manual", reads_earlier_turns_reasoning=False),
        Model("us.meta.llama4-maverick-17b-instruct-v1:0", "bedrock", 1.01, None),
    ]
}


class Rejected(Exception):
    def __init__(self, rule: str, message: str, status: int = 400) -> None:
        super().__init__(message)
        self.rule = rule
        self.status = status


@dataclass(frozen=True)
class Block:
    role: str
    kind: Literal["tool", "text", "image", "call", "result", "reasoning"]
    # Of reasoning, its signature. Of an image, its base64.
    content: str
    # Of a call or result, the call's.
    id: str = ""
    # The lifetime of its cache breakpoint.
    ttl: str | None = field(default=None, compare=False)
    # Whether it is a call from the provider's code, or the result of one. The model reads neither.
    is_for_code: bool = False


@dataclass(frozen=True)
class Signature:
    """What a signature records. It holds all of that itself, so a stored chat can go on with another provider."""

    id: str
    tokens: int
    # Only bound thinking has these: the digest of what preceded it, and the ID of the thinking before it.
    prefix: str = ""
    previous: str = ""

    def __str__(self) -> str:
        # Real ones have the encrypted reasoning in base64.
        fields = f"{self.id}/{self.tokens}/{self.prefix}/{self.previous}/"
        return fields + digest(fields) * (self.tokens // 3)

    @staticmethod
    def of(block: Block) -> "Signature":
        if found := re.match(r"(\w+)/(\d+)/(\w*)/(\w*)/", block.content):
            signature = Signature(found[1], int(found[2]), found[3], found[4])
            if str(signature) == block.content:
                return signature
        raise Rejected("signature", "Invalid `signature` in `thinking` block")


def digest(*texts: str) -> str:
    return hashlib.sha256("".join(texts).encode()).hexdigest()[:16]


@cache
@functools.lru_cache(10_000)
def count(text: str) -> int:
    """About the tokens of GPT-4o, without a vocabulary."""
    return len(re.findall(r" ?[A-Za-z]{1,9}|\d{1,3}| ?[^\sA-Za-z\d]{1,3}|\s+", text))


def prefixes(blocks: list[Block]) -> list[str]:
    """For each block, a digest of it and all before it. Cache breakpoints are no content."""
    parts = [f"{block.role} {block.kind} {block.id} {block.content}" for block in blocks]
    return list(itertools.accumulate(parts, digest, initial=""))[1:]


def without_reasoning(blocks: list[Block]) -> list[Block]:
    return [block for block in blocks if block.kind != "reasoning"]


@dataclass
class Prompt:
    model: Model
    # In the order in which a model reads them: tools, system, messages.
    blocks: list[Block]
    max_tokens: int

    @cached_property
    def turn(self) -> int:
        """Where the open turn begins: after the user's last words."""
        return 1 + max(at for at, block in enumerate(self.blocks) if (block.role, block.kind) == ("user", "text"))

    @cached_property
    def read(self) -> list[Block]:
        """The blocks that this model is shown: not all reasoning, and nothing that is for its code."""
        start = 0 if self.model.reads_earlier_turns_reasoning else self.turn
        is_bound = self.model.thinking == "bound"
        return [
            block
            for at, block in enumerate(self.blocks)
            if not block.is_for_code
            if block.kind != "reasoning" or (at >= start and (is_bound or not Signature.of(block).prefix))
        ]

    @cached_property
    def sizes(self) -> list[int]:
        """The tokens up to the end of each block that is read."""
        has_tool_prompt = self.model.is_claude and self.blocks[0].kind == "tool"
        return list(itertools.accumulate(map(self.tokens_of, self.read), initial=350 * has_tool_prompt))[1:]

    @property
    def positions(self) -> list[int]:
        """Of each block that is read, as the cache's lookback counts."""
        joined = ("call", "result") if self.model.joins_tool_blocks else ()
        steps = (not (a.kind == b.kind in joined) for a, b in itertools.pairwise(self.read))
        return list(itertools.accumulate(steps, initial=0))

    @property
    def tokens(self) -> int:
        return self.sizes[-1]

    def tokens_of(self, block: Block) -> int:
        if block.kind == "reasoning":
            return Signature.of(block).tokens
        framing = 3 if block.kind == "text" else 25 if self.model.is_claude else 8
        return framing + round(self.model.ratio * count(block.content))

    def sign(self, id: str, tokens: int) -> Signature:
        if self.model.thinking != "bound":
            return Signature(id, tokens)
        earlier = [signature.id for _, signature in self.bound_thinking()]
        return Signature(id, tokens, prefixes(without_reasoning(self.blocks))[-1], "".join(earlier[-1:]))

    def bound_thinking(self) -> list[tuple[int, Signature]]:
        signed = [(at, Signature.of(block)) for at, block in enumerate(self.blocks) if block.kind == "reasoning"]
        return [(at, signature) for at, signature in signed if signature.prefix]


def check_thinking(prompt: Prompt) -> None:
    if prompt.model.thinking == "bound":
        digests = prefixes(without_reasoning(prompt.blocks))
        previous = None
        for at, signature in prompt.bound_thinking():
            has_changed = signature.prefix != digests[sum(b.kind != "reasoning" for b in prompt.blocks[:at]) - 1]
            if has_changed or previous not in (None, signature.previous):
                cause = "Earlier content differs" if has_changed else "An earlier thinking block is missing or new"
                raise Rejected(
                    "bound thinking",
                    f"{signature.id}: Invalid `signature` in `thinking` block. The block is bound to a different "
                    "conversation. Remove the block, or set `thinking.block_binding.prefix_mismatch_behavior` to "
                    f'"drop_block". {cause}.',
                )
            previous = signature.id
    turn = [block for block in prompt.blocks[prompt.turn :] if block.kind != "image"]
    if prompt.model.thinking == "manual" and turn and turn[0].kind != "reasoning":
        raise Rejected(
            "missing thinking",
            "Expected `thinking` or `redacted_thinking`, but found `tool_use`. When `thinking` is enabled, a final "
            "`assistant` message must start with a thinking block (preceeding the lastmost set of `tool_use` and "
            "`tool_result` blocks).",
        )


def check_pairing(prompt: Prompt, unanswered: str, unasked: str) -> None:
    """The results of a response's calls must come before anything else. The texts are the protocol's errors."""
    waiting = list[str]()
    seen = set[str]()
    previous = ""
    for block in prompt.blocks:
        if block.kind == "result":
            if block.id not in waiting:
                raise Rejected("pairing", unasked.format(block.id))
            waiting.remove(block.id)
        elif waiting and not block.role == previous == "assistant":
            break
        elif block.kind == "call":
            if block.id in seen:
                raise Rejected("pairing", f"`tool_use` ids must be unique: {block.id}")
            waiting.append(block.id)
            seen.add(block.id)
        previous = block.role
    if waiting:
        raise Rejected("pairing", unanswered.format(", ".join(waiting)))


def check_breakpoints(prompt: Prompt) -> None:
    if any(block.ttl and block.is_for_code for block in prompt.blocks):
        raise Rejected("breakpoints", "cache_control cannot be set on a call from code execution, or on its result.")
    lifetimes = [block.ttl for block in prompt.blocks if block.ttl and prompt.model.is_claude]
    if len(lifetimes) > BREAKPOINTS_MAX:
        message = f"A maximum of 4 blocks with cache_control may be provided. Found {len(lifetimes)}."
        raise Rejected("breakpoints", message)
    if ("5m", "1h") in itertools.pairwise(lifetimes):
        raise Rejected(
            "breakpoints",
            "cache_control.ttl: a ttl='1h' cache_control block must not come after a ttl='5m' cache_control block. "
            "Note that blocks are processed in the following order: `tools`, `system`, `messages`.",
        )


@dataclass(frozen=True)
class Bill:
    input: int
    cache_read: int
    cache_written: int


class Cache:
    """No entry expires, because no test takes five minutes."""

    def __init__(self) -> None:
        self.entries: set[tuple[str, str]] = set()

    def bill(self, prompt: Prompt) -> Bill:
        keys = [(prompt.model.name, prefix) for prefix in prefixes(prompt.read)]
        sizes = prompt.sizes
        # Claude writes entries only at breakpoints, and looks for them only there and just before.
        ends = [at for at, block in enumerate(prompt.read) if block.ttl or not prompt.model.is_claude]
        ends = [at for at in ends if sizes[at] >= CACHED_TOKENS_MIN]
        positions = prompt.positions
        tried = {at for end in ends for at in range(end + 1) if positions[end] - positions[at] < LOOKBACK_BLOCKS}
        read = max((sizes[at] for at in tried if keys[at] in self.entries), default=0)
        self.entries.update(keys[at] for at in ends)
        if not prompt.model.is_claude:
            return Bill(prompt.tokens, read - read % 128, 0)
        return Bill(prompt.tokens, read, sizes[ends[-1]] - read if ends else 0)
