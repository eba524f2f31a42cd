"""Rejects agents that run side by side on one thread, since a transcript has a single order.

LangGraph runs the tasks of a step in one process, so this needs no request.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from langchain_core.messages import BaseMessage
from langgraph.errors import GraphBubbleUp

from ._framework import Position

# Bounds the memory that remembers the agents of recent steps.
STEPS_MAX = 10_000


@dataclass
class Agent:
    position: Position
    # How many of its model calls and tools are running.
    busy: int = 0
    has_ended: bool = False
    # The IDs of its newest user message, and of its last message once it has finished.
    asked: str | None = None
    reply: str | None = None

    def excludes(self, other: Position, messages: Sequence[BaseMessage]) -> bool:
        """Whether another agent, which begins with these messages, runs in parallel with this one."""
        graphs = [graph for graph in other.steps if graph in self.position.steps]
        if any(other.steps[graph] != self.position.steps[graph] for graph in graphs):
            return False
        if other.task_in(graphs[-1]) == self.position.task_in(graphs[-1]):
            # One node may call agents one after another, or try again.
            return self.busy > 0
        ids = {message.id for message in messages if message.id}
        # The tasks of the functional API share one step, even if they follow each other.
        return not self.has_ended or (self.reply is not None and self.asked in ids and self.reply not in ids)


# By conversation and step of the outermost graph, and then by namespace.
agents: dict[tuple[str, str], dict[str, Agent]] = {}
mutex = threading.Lock()


@contextmanager
def alone(
    conversation: str, here: Position, messages: Sequence[BaseMessage], *, is_end: bool = False
) -> Iterator[None]:
    """Surrounds each hook that stores messages. Raises `ValueError` at the first hook of a parallel agent."""
    if not here.steps:
        yield
        return
    with mutex:
        siblings = agents.setdefault((conversation, next(iter(here.steps.values()))), {})
        if len(agents) > STEPS_MAX:
            del agents[next(iter(agents))]
        if here.namespace not in siblings and any(each.excludes(here, messages) for each in siblings.values()):
            raise ValueError(
                f"two agents or nodes run in parallel in {conversation!r}, which has a single transcript. "
                "Give each one a FastpacaMiddleware with its own `prefix`, or run them without the middleware"
            )
        agent = siblings.setdefault(here.namespace, Agent(here))
        agent.busy += 1
        agent.has_ended = is_end
        agent.asked = next((message.id for message in reversed(messages) if message.type == "human"), None)
        agent.reply = messages[-1].id if is_end and messages else None
    try:
        yield
    except Exception as error:
        # An agent that has paused will go on.
        agent.has_ended = not isinstance(error, GraphBubbleUp)
        raise
    finally:
        with mutex:
            agent.busy -= 1
