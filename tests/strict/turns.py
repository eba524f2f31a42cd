"""What a chat asks of an application."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Protocol

import depot

OUTPUT_TOKENS = 1_100
SUMMARISER = "claude-haiku-4-5"
TOOLS = {"look_up": "Describes a crate.", "weigh": "Weighs a crate."}
# In the adapters, a tool with this name cannot be cancelled.
BLOCKING_TOOL = "haul"


@dataclass(frozen=True)
class Setup:
    """What an application changes between turns."""

    model: str
    context_tokens: int = 9_000
    instructions: str = "You work in a warehouse."
    # Descriptions by name. Each takes the name of a `crate`.
    tools: dict[str, str] = field(default_factory=TOOLS.copy)
    recalls: bool = True
    summarises: bool = True
    # The lifetime of the application's own breakpoints, on two tools or on its instructions.
    tools_ttl: str | None = None
    instructions_ttl: str | None = None
    # What Fastpaca cannot know: tokens of tools that the read does not name, and by how much the context is smaller.
    unnamed_tokens: int = 0
    overstated_tokens: int = 0


@dataclass(frozen=True)
class Turn:
    chat: str
    setup: Setup
    id: str
    text: str
    # The lifetime of a breakpoint on the user message.
    ttl: str | None
    streams: bool
    # The user message is the newest in the transcript already.
    regenerates: bool
    # What the tools return, by crate.
    results: dict[str, str]
    # A PNG in base64, for the user message.
    image: str | None = None
    # The crates for which a tool has run.
    ran: list[str] = field(default_factory=list)
    # If set, the adapters' tools wait at this port of a `Depot`, and the turn stops a reply that is still open.
    depot_port: int | None = None
    # Whether a Python adapter streams such a turn with its blocking method.
    blocks: bool = False

    def run_tool(self, crate: str) -> str:
        self.ran.append(crate)
        if self.depot_port:
            depot.wait_blocking(self.depot_port, crate)
        return self.results[crate]

    async def run_tool_async(self, crate: str) -> str:
        self.ran.append(crate)
        if self.depot_port:
            await depot.wait(self.depot_port, crate)
        return self.results[crate]


class Application(Protocol):
    can_stream: bool

    @property
    def models(self) -> Sequence[str]:
        """The first is the usual one."""

    def run(self, turn: Turn) -> None:
        """Returns when the turn's last reply is stored."""

    def is_summarising(self) -> bool: ...

    def close(self) -> None: ...
