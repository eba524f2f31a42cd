"""Several agents in one graph. Their oracle is the same graph without the middleware."""

import threading

import pytest
from fastpaca.langchain import FastpacaMiddleware
from langchain.agents import create_agent
from langchain_shop import Scripted, brief
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.func import entrypoint, task
from langgraph.graph import START, MessagesState, StateGraph

CONFIG = {"configurable": {"thread_id": "chat"}}


class Office:
    """`tax` starts once `legal` has replied, or with `overlaps`, while the model of `legal` runs."""

    def __init__(self, legal, tax, overlaps=False):
        self.may_start = threading.Event()
        self.is_over = threading.Event()
        script = [[self.may_start.set, lambda: self.is_over.wait(10), "Legal."]] if overlaps else ["Legal."]
        self.model = Scripted(script=["Tax."], inputs=[])
        self.agents = {
            "legal": create_agent(Scripted(script=script, inputs=[]), middleware=legal),
            "tax": create_agent(self.model, middleware=tax),
        }

    def legal(self, state):
        result = self.agents["legal"].invoke(state)
        self.may_start.set()
        return result

    def tax(self, state):
        self.may_start.wait(10)
        try:
            return self.agents["tax"].invoke(state)
        finally:
            self.is_over.set()

    def ask(self, tax_follows):
        """Returns what the model of `tax` has got."""
        graph = StateGraph(MessagesState).add_node("legal", self.legal).add_node("tax", self.tax)
        graph = graph.add_edge(START, "legal").add_edge(tax_follows, "tax").compile(InMemorySaver())
        for question in ("First?", "Second?"):
            self.may_start.clear()
            graph.invoke({"messages": [question]}, CONFIG)
        return [list(map(brief, messages)) for messages in self.model.inputs]


@pytest.mark.parametrize("overlaps", [False, True])
def test_the_second_of_two_parallel_agents_is_rejected_before_it_stores_anything(fastpaca, overlaps):
    history = FastpacaMiddleware(fastpaca)
    with pytest.raises(ValueError, match="in parallel"):
        Office([history], [history], overlaps).ask(START)
    assert [event["parts"][0]["text"] for event in fastpaca.events("chat")] == ["First?", "Legal."]


def test_parallel_agents_with_a_prefix_each_have_their_own_transcripts(fastpaca):
    legal, tax = (FastpacaMiddleware(fastpaca, prefix=prefix) for prefix in ("legal/", "tax/"))
    assert Office([legal], [tax]).ask(START) == [["First?"], ["First?", "Tax.", "Second?"]]
    assert not any(event.get("taken_back") for id in ("legal/chat", "tax/chat") for event in fastpaca.events(id))


def test_agents_that_follow_each_other_share_a_conversation(fastpaca):
    history = FastpacaMiddleware(fastpaca)
    assert Office([history], [history]).ask("legal") == Office([], []).ask("legal")


def test_tasks_of_the_functional_api_may_follow_each_other(fastpaca):
    history = FastpacaMiddleware(fastpaca)
    office = Office([history], [history])

    @task
    def consult(name, state):
        return office.agents[name].invoke(state)

    @entrypoint(InMemorySaver())
    def workflow(question):
        state = consult("legal", {"messages": [question]}).result()
        consult("tax", {"messages": [*state["messages"], "And tax?"]}).result()

    workflow.invoke("First?", CONFIG)
    assert list(map(brief, history.messages("chat"))) == ["First?", "Legal.", "And tax?", "Tax."]
