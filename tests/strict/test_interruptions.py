"""Chats through every adapter, whose user interrupts the agent while its tools run.

`SEEDS=N` runs 10 N chats for each adapter, and `FASTPACA_SEED=N` replays one.
"""

import os

import pytest
from fastpaca import AsyncReply, Fastpaca
from interruptions import InterruptedChat, watching_agents
from test_chats import assert_no_faults

COUNT = 10 * int(os.environ["SEEDS"]) if "SEEDS" in os.environ else 2
SEEDS = [int(os.environ["FASTPACA_SEED"])] if "FASTPACA_SEED" in os.environ else range(1, COUNT + 1)
# The seeds alternate between Responses and Chat Completions.
MODELS = ["gpt-5.6", "gpt-4.1"]

pytestmark = pytest.mark.usefixtures("typescript")


@pytest.fixture(scope="module")
def fp():
    with Fastpaca.embedded() as fp:
        yield fp


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("client", ["langchain", "pydantic-ai", "openai-agents", "ai-sdk"])
def test_no_interruption_or_late_result_harms_a_chat(fp, monkeypatch, client, seed):
    # The chat decides when a run learns of its interruption, so no heartbeat may reveal it earlier.
    monkeypatch.setattr("fastpaca._reply.HEARTBEAT_SECONDS", 25)
    monkeypatch.setattr(AsyncReply, "_read", watching_agents(AsyncReply._read))
    with InterruptedChat(fp, client, str(seed), MODELS[seed % len(MODELS)]) as chat:
        chat.play()
    assert_no_faults(chat)
