"""A chat is cleared during an agent's run. Nothing of the old chat reaches the new one."""

import asyncio
import contextvars
import itertools
import operator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Annotated, TypedDict

import agents_under_test as scripted
import pytest
from fastpaca import Refused
from fastpaca.langchain import FastpacaMiddleware
from fastpaca.langgraph import FastpacaSaver
from fastpaca.openai_agents import FastpacaSession
from fastpaca.pydantic_ai import FastpacaHistory
from langchain_shop import Shop
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, StateGraph
from support import until

ANA = {"user": "ana"}


class SessionRun(scripted.OpenAIAgents):
    def run(self, prompt):
        return asyncio.run(self.session.run(self.agent, prompt))


def with_saver(fp):
    return scripted.LangChain(fp, FastpacaSaver(FastpacaMiddleware(fp)))


def with_own_saver(fp):
    return scripted.LangChain(fp, InMemorySaver())


KINDS = [scripted.LangChain, with_saver, with_own_saver, scripted.OpenAIAgents, SessionRun, scripted.PydanticAI]


@pytest.mark.parametrize("kind", KINDS)
def test_a_clear_before_any_request_of_a_run(fastpaca, fastpaca_server, proxy, kind):
    def clear_once(request):
        if next(requests) == moment:
            old.append(str(list(chat.events())))
            chat.clear()

    chat = fastpaca_server.conversation("chat")
    fastpaca.url = proxy.url
    for moment in itertools.count():
        chat.clear()
        agent = kind(fastpaca)
        agent.ask("Secret")
        old = []
        requests = itertools.count()
        proxy.fault = clear_once
        # An adapter raises `RuntimeError` if the model would not receive the run's input.
        with suppress(Refused, RuntimeError):
            agent.ask("Racing", pages=1)
        proxy.fault = lambda request: None
        if not old:
            break
        # A message that was sent at the same time as the clear may begin the new chat.
        is_new = "Racing" not in old[0]
        assert is_new or list(chat.events()) == [], moment
        agent.ask("New")
        assert "Secret" not in str([agent.inputs[-1], list(chat.events())]), moment
        assert is_new or [text for role, text in agent.inputs[-1] if role != "system"] == ["New"], moment
    assert moment > 4


def test_a_run_stays_out_of_a_chat_that_another_run_has_begun_since(fastpaca):
    def clear_and_ask():
        shop.history.clear("chat")
        other.will("Hi").ask("New")

    saver = FastpacaSaver(FastpacaMiddleware(fastpaca))
    shop, other = (Shop(fastpaca, checkpointer=saver) for _ in range(2))
    with ThreadPoolExecutor() as threads, pytest.raises(Refused, match="erased"):
        shop.will([lambda: threads.submit(clear_and_ask).result(), "Secret"]).ask("Secret")
    assert shop.stored() == ["New", "Hi"] and "Secret" not in str(list(saver.list(shop.config)))


class Notes(TypedDict):
    notes: Annotated[list[str], operator.add]


@pytest.mark.parametrize("durability", ["sync", "async", "exit"])
@pytest.mark.parametrize("meanwhile", ["nothing", "read", "run", "run elsewhere"])
def test_the_checkpoints_of_a_graph_stay_out(fastpaca, durability, meanwhile):
    def build(saver):
        inner = StateGraph(Notes).add_node("note", lambda state: {}).add_edge(START, "note").compile()
        builder = StateGraph(Notes).add_sequence([("work", work), ("inner", inner)])
        return builder.add_edge(START, "work").compile(saver)

    def work(state):
        if state["notes"][-1] == "Clear":
            # Wait until the run's input is saved, and leave the run's context.
            until(lambda: durability == "exit" or saver.get(config)["channel_values"]["notes"] == state["notes"])
            contextvars.Context().run(interfere)

    def interfere():
        fastpaca.conversation("chat").clear()
        if meanwhile == "read":
            graph.get_state(config)
        elif meanwhile != "nothing":
            (graph if meanwhile == "run" else build(FastpacaSaver(fastpaca))).invoke({"notes": ["New"]}, config)

    config = {"configurable": {"thread_id": "chat"}}
    graph = build(saver := FastpacaSaver(fastpaca))
    graph.invoke({"notes": ["Secret"]}, config)
    with pytest.raises(Refused, match="erased"):
        graph.invoke({"notes": ["Clear"]}, config, durability=durability)
    assert "Secret" not in str(list(FastpacaSaver(fastpaca).list(config)))
    assert set(graph.invoke({"notes": ["New"]}, config)["notes"]) == {"New"}


def test_each_adapter_clears_with_its_own_settings(fastpaca):
    middleware = FastpacaMiddleware(fastpaca, prefix="a/", context_tokens=50_000)
    history = FastpacaHistory(fastpaca, prefix="a/", context_tokens=50_000, owned_by=lambda ctx: ctx.deps)

    def clear_session(id, **owner):
        return FastpacaSession(f"a/{id}", fastpaca, context_tokens=50_000, **owner).clear_session()

    for clear in (middleware.clear, middleware.aclear, history.clear, history.clear_sync, clear_session):

        def clear_as(owner, clear=clear):
            if work := clear("chat", owned_by=owner):
                asyncio.run(work)

        fastpaca.put("a/chat", metadata=ANA | {"title": "Old"}, token_budget=100)
        with pytest.raises(Refused, match="not_owner"):
            clear_as({"user": "ben"})
        clear_as(ANA)
        new = fastpaca.get("a/chat")
        assert (new["metadata"], new["token_budget"], new["policy"]["strategy"]) == (ANA, 50_000, "auto")
    with pytest.raises(ValueError, match="owned_by"):
        history.clear_sync("chat")
