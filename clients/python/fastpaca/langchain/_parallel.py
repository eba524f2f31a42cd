"""Rejects agents that run in parallel in one conversation, because a transcript is a single sequence of messages.

LangGraph runs all tasks of a graph step in one process, so the check needs no request to the server.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from langchain_core.messages import BaseMessage
from langgraph.errors import GraphBubbleUp

from ._framework import Position

# The maximum number of graph steps in the dictionary `agents`. Beyond it, the oldest step is evicted to bound memory.
STEPS_MAX = 10_000


@dataclass
class Agent:
    position: Position
    # How many of the agent's model calls, tool calls and saves are in progress.
    busy: int = 0
    has_ended: bool = False
    # `asked` is the ID of the agent's newest user message. `reply` is the ID of the agent's last message, and is `None`
    # until the agent has finished.
    asked: str | None = None
    reply: str | None = None

    def excludes(self, other: Position, messages: Sequence[BaseMessage]) -> bool:
        """Whether another agent, which begins with these messages, runs in parallel with this one."""
        graphs = [graph for graph in other.steps if graph in self.position.steps]
        if any(other.steps[graph] != self.position.steps[graph] for graph in graphs):
            return False
        if other.task_in(graphs[-1]) == self.position.task_in(graphs[-1]):
            # Within one node, agents conflict only while one of them is busy, because a node may call several agents in
            # sequence, or retry an agent.
            return self.busy > 0
        ids = {message.id for message in messages if message.id}
        # Report a conflict if this agent is unfinished, or if the other agent has received this agent's user message
        # but not its reply. Being in the same graph step is not enough, because in LangGraph's functional API even
        # consecutive tasks share one step.
        return not self.has_ended or (self.reply is not None and self.asked in ids and self.reply not in ids)


# The agents that have run recently. The outer key is the conversation's ID and the outermost graph's step. The inner
# key is the agent's namespace.
agents: dict[tuple[str, str], dict[str, Agent]] = {}
mutex = threading.Lock()


@contextmanager
def alone(
    conversation: str, here: Position, messages: Sequence[BaseMessage], *, is_end: bool = False
) -> Iterator[None]:
    """Registers an agent as busy during a model call, tool call or save, if the agent is nested in a graph.

    Raises `ValueError` at the agent's first hook if another agent runs in parallel in the same conversation.
    """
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
        # Count the agent as finished after an error, but not after a pause (`GraphBubbleUp`), which it resumes from.
        agent.has_ended = not isinstance(error, GraphBubbleUp)
        raise
    finally:
        with mutex:
            agent.busy -= 1
