"""A turn through an adapter costs what is new. `benches/adapters.py` measures the time."""

import asyncio
import functools

import pytest
from agents_under_test import LangChain, OpenAIAgents, PydanticAI
from fastpaca import Fastpaca
from fastpaca._data.cache import OVERHEAD_BYTES
from langgraph.checkpoint.memory import InMemorySaver
from support import assistant, user


class AgentsSession(OpenAIAgents):
    def run(self, prompt):
        return asyncio.run(self.session.run(self.agent, prompt))


AGENTS = {
    "langchain": LangChain,
    "langchain-checkpointed": lambda client, **settings: LangChain(client, InMemorySaver(), **settings),
    "agents": AgentsSession,
    "pydantic-ai": PydanticAI,
}


@pytest.fixture(params=AGENTS)
def create(request, fastpaca):
    return functools.partial(AGENTS[request.param], fastpaca)


@pytest.mark.parametrize(
    "settings",
    [
        {"context_tokens": 100_000},
        {"policy": {"strategy": "last_n", "config": {"limit": 100}}, "token_budget": 100_000},
    ],
    ids=["growing", "sliding"],
)
def test_a_turn_with_a_tool_takes_eight_requests_and_downloads_little(create, fastpaca, proxy, settings, monkeypatch):
    monkeypatch.setattr("fastpaca._reply.HEARTBEAT_SECONDS", 20)
    old = [say(f"{number}" + " stock" * 200) for number in range(60) for say in (user, assistant)]
    fastpaca.conversation("chat", **settings).append(old)
    agent = create(**settings)
    requests = []
    fastpaca.url = proxy.url
    agent.ask("First?", pages=1)
    first = len(proxy.received)
    proxy.received = b""
    proxy.fault = requests.append
    agent.ask("Second?", pages=1)
    assert len(requests) <= 8, requests
    assert len(proxy.received) < first / 3 and len(agent.inputs[-1]) > 90


def test_what_a_model_or_a_hook_changes_in_a_message_does_not_last(create):
    def deface(value):
        places = value if isinstance(value, dict) else getattr(value, "__dict__", {})
        for name, item in list(enumerate(value) if isinstance(value, list) else places.items()):
            if item in ("First?", "Done."):
                (value if isinstance(value, list) else places)[name] = "Defaced."
            elif not isinstance(item, str):
                deface(item)

    agent = create(context_tokens=100_000)
    agent.ask("First?")
    agent.ask("Second?")
    deface(agent.raw)
    assert "Defaced." in str(agent.raw)
    agent.ask("Third?")
    assert [text for _, text in agent.inputs[-1][1:]] == ["First?", "Done.", "Second?", "Done.", "Third?"]


def test_changes_of_another_process_reach_the_model(create, fastpaca_server):
    agent = create(context_tokens=100_000)
    chat = fastpaca_server.conversation("chat")
    for prompt in ("My passport is X1234567.", "Second?", "Third?"):
        agent.ask(prompt, pages=1)
    chat.redact(1)
    chat.rewind(8)
    chat.append(user("Elsewhere?"), assistant("There."))
    agent.ask("Fourth?", pages=1)
    assert [text for role, text in agent.inputs[-1] if role == "user"] == ["Second?", "Elsewhere?", "Fourth?"]


def test_the_kept_windows_are_bounded_and_forgotten(fastpaca, monkeypatch):
    with Fastpaca(fastpaca.url, fastpaca.key, cache_bytes=10 * OVERHEAD_BYTES) as client:
        agent = LangChain(client, token_budget=100_000)
        kept = client._cache._entries

        def ask(thread, prompt="Hello."):
            agent.config = {"configurable": {"thread_id": f"bounded-{thread}"}}
            agent.ask(prompt)
            assert agent.inputs[-1][-1] == ("user", prompt) and client._cache.bytes <= 10 * OVERHEAD_BYTES
            return [id.removeprefix("bounded-") for id in kept]

        assert [ask(thread) for thread in "abcde"][-1] == list("bcde")
        assert ask("large", "stock " * 2 * OVERHEAD_BYTES) == [*"bcde", "large"]
        assert not kept["bounded-large"].messages, "only the version is kept"
        client.erase("bounded-b")
        client.conversation("bounded-c").redact(1)
        assert list(kept) == ["bounded-d", "bounded-e", "bounded-large"]
        monkeypatch.setattr("fastpaca._data.cache.IDLE_SECONDS", 0.001)
        assert ask("f") == ["f"]
