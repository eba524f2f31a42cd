"""A chat is cleared during an agent's run. Nothing of the old chat reaches the new one."""

import asyncio
import contextvars
import gc
import itertools
import operator
import subprocess
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from typing import Annotated, TypedDict

import agents_under_test as scripted
import httpx2
import pydantic_ai
import pytest
import remembering_apps as apps
from agents import SessionSettings
from fastpaca import Fastpaca, Refused, _server
from fastpaca._adapters import Chat, guards
from fastpaca._adapters.store import store_of
from fastpaca._http import ATTEMPTS_MAX
from fastpaca._http.transport import Http
from fastpaca.langchain import FastpacaMiddleware
from fastpaca.langgraph import FastpacaSaver
from fastpaca.langgraph._entries import ORIGIN_KEY
from fastpaca.openai_agents import FastpacaSession
from fastpaca.pydantic_ai import FastpacaHistory
from langchain.agents import create_agent
from langchain.agents.middleware import wrap_model_call
from langchain_core.language_models import GenericFakeChatModel
from langchain_core.messages import AIMessage, HumanMessage
from langchain_shop import Shop
from langgraph.channels.delta import DeltaChannel
from langgraph.checkpoint.base import empty_checkpoint
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer
from langgraph.errors import EmptyInputError
from langgraph.graph import END, START, StateGraph
from langgraph.runtime import RunControl
from langgraph.types import Command, StateUpdate, interrupt
from pydantic_ai.models.test import TestModel
from support import UNAVAILABLE, assistant, at_request, once, until, user
from test_langgraph import stored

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


class Interfering:
    """Passes the first request that contains "Secret" to `fault`, with a function that sends it."""

    def __init__(self, monkeypatch):
        self.fault = None
        send = Http._send

        async def intercept(http, request):
            if not (self.fault and b"Secret" in request.content):
                return await send(http, request)
            fault, self.fault = self.fault, None
            fault(lambda: httpx2.request(request.method, request.url, headers=request.headers, content=request.content))
            raise httpx2.ReadTimeout("no response")

        monkeypatch.setattr(Http, "_send", intercept)
        monkeypatch.setattr("fastpaca._http.transport.pause", lambda attempt: 0)


def with_own_history(fp):
    agent = scripted.LangChain(fp)
    agent.config["configurable"]["rewind"] = True
    agent.run = lambda text: agent.agent.invoke({"messages": [user("Hi"), assistant("Hi"), user(text)]}, agent.config)
    return agent


def with_limit(fp):
    return scripted.OpenAIAgents(fp, session_settings=SessionSettings(limit=10))


@pytest.mark.parametrize("kind", [*KINDS, with_own_history, with_limit])
@pytest.mark.parametrize("earlier", ["none", "here", "elsewhere"])
@pytest.mark.parametrize(
    "fault", ["lost response", "lost response, clear", "late request, clear", "clear, lost request"]
)
def test_an_input_is_stored_once_across_a_clear(fastpaca, fastpaca_server, monkeypatch, kind, earlier, fault):
    chat, network, late = fastpaca_server.conversation("chat"), Interfering(monkeypatch), []
    agent = kind(fastpaca)
    if earlier != "none":
        agent.ask("Hello")
    if earlier == "elsewhere":
        fastpaca._cache.forget("chat")
    if fault == "clear, lost request":
        chat.clear()
    network.fault = {
        "lost response": lambda send: send(),
        "lost response, clear": lambda send: (send(), contextvars.Context().run(chat.clear)),
    }.get(fault, late.append)
    with pytest.raises(Refused) if fault == "lost response, clear" else nullcontext():
        agent.ask("Secret")
    if fault == "late request, clear":
        chat.clear()
        assert late.pop()().status_code in (404, 409)
    assert sum("Secret" in str(event) for event in chat.events()) == (0 if fault.endswith("clear") else 1)


@pytest.mark.parametrize("kind", KINDS)
def test_an_input_for_an_expired_chat_survives_a_failed_attempt(fastpaca, monkeypatch, kind):
    agent, network = kind(fastpaca), Interfering(monkeypatch)
    agent.ask("Hello")
    fastpaca.conversation("chat").update(expires_at="2020-01-01T00:00:00Z")
    until(lambda: not list(fastpaca.conversations()))
    network.fault = lambda send: None
    agent.ask("Secret")
    assert sum("Secret" in str(event) for event in fastpaca.events("chat")) == 1


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("failure", ["unavailable", "no connection"])
def test_an_input_after_a_title_and_a_clear_survives_an_outage(fastpaca, monkeypatch, kind, failure):
    async def fail_once(http, request):
        if not is_due(request.content):
            return await send(http, request)
        if failure == "no connection":
            raise httpx2.ConnectError("refused", request=request)
        raise Refused(503, {"error": "unavailable", "message": "no leader"})

    agent, chat = kind(fastpaca), Fastpaca(fastpaca.url, fastpaca.key).conversation("chat")
    send, is_due = Http._send, once(b"Again", True)
    agent.ask("Hello")
    chat.update(metadata={"title": "Greeting"})
    chat.clear()
    monkeypatch.setattr(Http, "_send", fail_once)
    agent.ask("Again")
    assert not is_due(b"Again") and sum("Again" in str(event) for event in chat.events()) == 1


def titled_langchain(fp):
    agent = scripted.LangChain(fp)
    agent.config["configurable"]["conversation_metadata"] = {"title": "Secret"}
    return agent


def titled_session(fp):
    agent, title = SessionRun(fp), {"title": "Secret"}
    agent.run = lambda text: asyncio.run(agent.session.run(agent.agent, text, conversation_metadata=title))
    return agent


def titled_pydantic_ai(fp):
    return scripted.PydanticAI(fp, conversation_metadata=lambda context: {"title": "Secret"})


@pytest.mark.parametrize("kind", [titled_langchain, titled_session, titled_pydantic_ai])
def test_no_late_request_of_a_run_gives_a_cleared_chat_its_title(fastpaca, monkeypatch, kind):
    async def record(http, request):
        requests.append(request)
        return await send(http, request)

    send, requests, chat = Http._send, [], fastpaca.conversation("chat")
    with monkeypatch.context() as patch:
        patch.setattr(Http, "_send", record)
        kind(fastpaca).ask("Hello", pages=1)
    assert chat.get()["metadata"] == {"title": "Secret"}
    chat.clear()
    for request in requests:
        httpx2.request(request.method, request.url, headers=request.headers, content=request.content)
    assert chat.get()["metadata"] == {} and list(chat.events()) == []


def test_what_a_middleware_adds_to_a_later_model_call_stays_out(fastpaca):
    @wrap_model_call
    def remind(request, handler):
        if request.messages[-1].type == "tool":
            request.messages.append(HumanMessage("Secret"))
            fastpaca.conversation("chat").clear()
        return handler(request)

    replies = [AIMessage("", tool_calls=[{"id": "1", "name": "look_up", "args": {"page": 1, "words": 1}}]), "Done."]

    class Model(GenericFakeChatModel):
        def bind_tools(self, tools, **options):
            return self

    middleware = [FastpacaMiddleware(fastpaca), remind]
    agent = create_agent(Model(messages=iter(replies)), [scripted.look_up], middleware=middleware)
    with pytest.raises(Refused, match="erased"):
        agent.invoke({"messages": [user("Hi")]}, {"configurable": {"thread_id": "chat"}})
    assert list(fastpaca.events("chat")) == []


def exported(fp, id):
    env = {"FASTPACA_URL": fp.url, "FASTPACA_API_KEY": fp.key}
    return subprocess.check_output([_server.program(), "export", id], env=env, text=True)


@pytest.mark.parametrize(
    "kind", [apps.LangChainWithSaver, apps.LangChainWithOwnSaver, apps.OwnGraph, apps.PydanticAI, apps.AgentsSdk]
)
def test_the_tool_of_a_streamed_reply_returns_after_the_next_chat_has_begun(fastpaca, kind):
    started, released, returned = (threading.Event() for _ in range(3))

    class Slow(kind):
        def fetch(self, crate: str) -> str:
            """Fetches a page."""
            started.set()
            released.wait(30)
            returned.set()
            return "Secret"

    config = {"configurable": {"thread_id": "now"}}
    with apps.provider() as model, ThreadPoolExecutor(1) as background:
        first = background.submit(Slow(fastpaca, model.url, streams=True).ask, "Secret. Fetch", user=None)
        assert started.wait(30)
        fastpaca.conversation("now").clear()
        app = kind(fastpaca, model.url, streams=True)
        app.ask("New", user=None)
        released.set()
        assert returned.wait(30) and isinstance(first.exception(), Refused)
        app.ask("And now?", user=None)
    requests = [call.request for call in model.calls[1:]]
    checkpoints = list(FastpacaSaver(fastpaca).list(config))
    assert len(requests) == 2 and "And now?" in (export := exported(fastpaca, "now"))
    assert "Secret" not in str([requests, export, checkpoints])


def regenerate_in_langchain(fp):
    agent = scripted.LangChain(fp)
    for text in ("Secret", "Secret too"):
        agent.ask(text)
    messages = FastpacaMiddleware(fp).messages("chat")[:-1]
    return lambda: agent.agent.invoke({"messages": messages}, {"configurable": {"thread_id": "chat"}})


def regenerate_in_pydantic_ai(fp):
    agent = scripted.PydanticAI(fp)
    for text in ("Secret", "Secret too"):
        agent.ask(text)
    messages = FastpacaHistory(fp).messages_sync("chat")[:-1]
    return lambda: asyncio.run(agent.agent.run(message_history=messages, conversation_id="chat"))


def interrupted_runs(chat, proxy, prepare, new, tolerated=()):
    """Runs once for each request but the first, and replaces the chat with `new` before that request."""

    def clear_once(request):
        if next(requests) == moment:
            chat.clear()
            chat.sync(new)

    for moment in itertools.count(1):
        chat.clear()
        run = prepare()
        requests = itertools.count()
        proxy.fault = clear_once
        with suppress(Refused, RuntimeError, *tolerated):
            run()
        proxy.fault = lambda request: None
        if next(requests) <= moment:
            return
        yield moment


@pytest.mark.parametrize("prepare", [regenerate_in_langchain, regenerate_in_pydantic_ai])
def test_a_clear_after_any_request_of_a_regenerate(fastpaca, fastpaca_server, proxy, prepare):
    chat, new = fastpaca_server.conversation("chat", "openai-chat"), [user("New"), assistant("Hi"), user("More")]
    fastpaca.url = proxy.url
    for moment in interrupted_runs(chat, proxy, lambda: prepare(fastpaca), new):
        assert chat.messages() == new, moment
    assert moment >= 3


def reply_without_input(kind):
    def prepare(fp):
        agent = kind(fp)
        fp.conversation("chat").append(user("Secret"))
        agent.calls = []
        if kind is titled_langchain:
            return lambda: agent.agent.invoke({"messages": []}, agent.config)
        return lambda: agent.run(None)

    return prepare


def deferred_result(fp):
    def pay():
        raise pydantic_ai.CallDeferred

    outputs = [str, pydantic_ai.DeferredToolRequests]
    agent = pydantic_ai.Agent(TestModel(), tools=[pay], capabilities=[FastpacaHistory(fp)], output_type=outputs)
    (call,) = asyncio.run(agent.run("Hi", conversation_id="chat")).output.calls
    results = pydantic_ai.DeferredToolResults(calls={call.tool_call_id: "Secret"})
    return lambda: asyncio.run(agent.run(conversation_id="chat", deferred_tool_results=results))


@pytest.mark.parametrize(
    "prepare",
    [reply_without_input(titled_langchain), reply_without_input(titled_pydantic_ai), deferred_result],
    ids=["LangChain", "Pydantic AI", "deferred result"],
)
@pytest.mark.parametrize("new", [[], [user("New")]], ids=["empty", "begun"])
def test_a_clear_after_any_request_of_a_run_without_input(fastpaca, fastpaca_server, proxy, prepare, new):
    chat = fastpaca_server.conversation("chat", "openai-chat")
    fastpaca.url = proxy.url
    for moment in interrupted_runs(chat, proxy, lambda: prepare(fastpaca), new, [pydantic_ai.UserError]):
        assert (len(list(chat.events())), chat.get()["metadata"]) == (len(new), {}), moment
    assert moment >= 4


@pytest.mark.parametrize("edit", [None, user("Masked secret")], ids=["block", "mask"])
def test_a_clear_before_any_request_of_a_guards_verdict(fastpaca, fastpaca_server, proxy, edit):
    def clear_once(request):
        if next(requests) == moment:
            chat.clear()
            chat.append(user("New"))

    chat = fastpaca_server.conversation("chat", "openai-chat")
    fastpaca.url = proxy.url
    store = store_of(FastpacaMiddleware(fastpaca, redact_guarded=True))
    for moment in itertools.count():
        chat.clear()
        chat.append(user("Secret"))
        verdict = guards.Verdict(next(chat.events()), edit, "openai-chat")
        requests = itertools.count()
        proxy.fault = clear_once
        with suppress(Refused):
            store.run_blocking(guards.carry_out(store.conversation("chat"), [verdict]))
        if next(requests) <= moment:
            break
        assert chat.messages() == [user("New")], moment
    assert moment > 2 and "Secret" not in str(list(chat.events()))


def test_a_run_stays_out_of_a_chat_that_another_run_has_begun_since(fastpaca):
    def clear_and_ask():
        shop.history.clear("chat")
        other.will("Hi").ask("New")

    saver = FastpacaSaver(FastpacaMiddleware(fastpaca))
    shop, other = (Shop(fastpaca, checkpointer=saver) for _ in range(2))
    with ThreadPoolExecutor() as threads, pytest.raises(Refused, match="erased"):
        shop.will([lambda: threads.submit(clear_and_ask).result(), "Secret"]).ask("Secret")
    assert shop.stored() == ["New", "Hi"] and "Secret" not in str(list(saver.list(shop.config)))


@pytest.mark.parametrize("meanwhile", ["nothing", "read", "run", "run elsewhere"])
def test_a_first_checkpoint_that_arrives_after_the_clear_stays_out(fastpaca, meanwhile):
    class Late(FastpacaSaver):
        def get_tuple(self, config):
            # A subclass may pass on a copy, for example to add an owner.
            return super().get_tuple(config | {"configurable": dict(config["configurable"])})

        def put(self, *arguments):
            assert next(puts) > 0 or cleared.wait(30)
            return super().put(*arguments)

    def clear():
        shop.history.clear("chat")
        if meanwhile == "read":
            late.get(shop.config)
        elif meanwhile != "nothing":
            Shop(fastpaca, checkpointer=late if meanwhile == "run" else saver).will("Hi").ask("New")
        cleared.set()

    cleared, puts = threading.Event(), itertools.count()
    saver, late = FastpacaSaver(FastpacaMiddleware(fastpaca)), Late(FastpacaMiddleware(fastpaca))
    shop = Shop(fastpaca, checkpointer=late)
    with ThreadPoolExecutor() as threads, pytest.raises(Refused, match="erased"):
        shop.will([lambda: threads.submit(clear).result(), "Secret"]).ask("Secret")
    assert "Secret" not in str(list(saver.list(shop.config)))
    earlier = ["New", "Hi"] if meanwhile.startswith("run") else []
    assert shop.will("Yes").ask("More") and shop.stored() == [*earlier, "More", "Yes"]


class Notes(TypedDict):
    notes: Annotated[list[str], operator.add]


def saved_notes(saver, config):
    return (saver.get(config) or {"channel_values": {}})["channel_values"].get("notes")


@pytest.mark.parametrize("durability", ["sync", "async", "exit"])
@pytest.mark.parametrize("meanwhile", ["nothing", "read", "read by ID", "run", "run by ID", "run elsewhere"])
@pytest.mark.parametrize("is_first", [False, True], ids=["later run", "first run"])
def test_the_checkpoints_of_a_graph_stay_out(fastpaca, durability, meanwhile, is_first):
    def build(saver):
        # The subgraph of a first run keeps its state, and so stores checkpoints even with `durability="exit"`.
        inner = StateGraph(Notes).add_node("note", lambda state: {}).add_edge(START, "note").compile(is_first or None)
        builder = StateGraph(Notes).add_sequence([("work", work), ("inner", inner)])
        return builder.add_edge(START, "work").compile(saver)

    def work(state):
        if state["notes"][-1] == "Clear":
            # Wait until the run's input is saved, and leave the run's context.
            until(lambda: durability == "exit" or saved_notes(saver, config) == state["notes"])
            contextvars.Context().run(interfere)

    def interfere():
        latest = graph.get_state(config).config if meanwhile.endswith("by ID") else config
        fastpaca.conversation(7).clear()
        if meanwhile.startswith("read"):
            graph.get_state(latest)
        elif meanwhile != "nothing":
            other = build(FastpacaSaver(fastpaca)) if meanwhile == "run elsewhere" else graph
            other.invoke({"notes": ["New"]}, latest)

    # LangGraph passes the saver a copy of the run's config if the ID is not a string.
    config = {"configurable": {"thread_id": 7}, "metadata": {"app": "shop"}}
    graph = build(saver := FastpacaSaver(fastpaca))
    if not is_first:
        graph.invoke({"notes": ["Secret"]}, config)
    with pytest.raises(Refused, match="erased"):
        graph.invoke({"notes": ["Secret too", "Clear"]}, config, durability=durability)
    assert "Secret" not in str(list(FastpacaSaver(fastpaca).list(config)))
    assert set(graph.invoke({"notes": ["New"]}, config, durability=durability)["notes"]) == {"New"}


@pytest.mark.parametrize("durability", ["sync", "async", "exit"])
@pytest.mark.parametrize("where", ["here", "elsewhere"])
@pytest.mark.parametrize("is_first", [False, True], ids=["later run", "first run"])
def test_a_run_continues_after_a_prune_has_removed_its_checkpoint(fastpaca, durability, where, is_first):
    def build(saver):
        return StateGraph(Notes).add_node(work).add_edge(START, "work").compile(saver)

    def work(state):
        if state["notes"][-1] == "Slow":
            until(lambda: durability == "exit" or saved_notes(saver, config) == state["notes"])
            contextvars.Context().run(overtake)
        return {"notes": ["Done"]}

    def overtake():
        other = build(saver if where == "here" else FastpacaSaver(fastpaca))
        other.checkpointer.prune(["chat"])
        other.invoke({"notes": ["Fast"]}, config)
        other.checkpointer.prune(["chat"])

    config = {"configurable": {"thread_id": "chat"}}
    graph = build(saver := FastpacaSaver(fastpaca))
    earlier = [] if is_first else graph.invoke({"notes": ["First"]}, config)["notes"]
    graph.invoke({"notes": ["Slow"]}, config, durability=durability)
    assert saved_notes(FastpacaSaver(fastpaca), config) == [*earlier, "Slow", "Done"]


def on_thread(config, thread_id):
    """Changes only a config's thread. A graph that a node invokes with the result is still a subgraph."""
    return config | {"configurable": config["configurable"] | {"thread_id": thread_id}}


def copied(config, thread_id):
    """Returns a node's config for the outermost graph of another thread."""
    place = {"thread_id": thread_id, "checkpoint_ns": "", "checkpoint_id": None}
    return config | {"configurable": config["configurable"] | place}


def graph_of(node, saver):
    return StateGraph(Notes).add_node("node", node).add_edge(START, "node").compile(saver)


def copy_first(graph, config):
    *_, first = graph.get_state_history(config)
    return graph.update_state(first.config, None, "__copy__")


@pytest.mark.parametrize("durability", ["async", "exit"])
@pytest.mark.parametrize("other", ["missing", "erased"])
def test_a_node_that_reads_another_thread_creates_no_chat(fastpaca, durability, other):
    def read(state, config):
        assert graph.get_state(copied(config, other)).values == {}

    fastpaca.put("erased")
    fastpaca.erase("erased")
    graph = graph_of(read, FastpacaSaver(FastpacaMiddleware(fastpaca)))
    graph.invoke({"notes": ["Hi"]}, {"configurable": {"thread_id": "chat"}}, durability=durability)
    assert [chat["id"] for chat in fastpaca.conversations()] == ["chat"]


@pytest.mark.parametrize("durability", ["async", "exit"])
def test_a_run_begins_an_owned_thread_that_has_expired(fastpaca, durability):
    config = {"configurable": {"thread_id": "chat", "owned_by": ANA}}
    graph = graph_of(lambda state: {}, FastpacaSaver(FastpacaMiddleware(fastpaca)))
    graph.invoke({"notes": ["Old"]}, config, durability=durability)
    fastpaca.put("chat", expires_in_seconds=1)
    until(lambda: not list(fastpaca.conversations()))
    assert graph.invoke({"notes": ["New"]}, config, durability=durability) == {"notes": ["New"]}


def test_a_first_run_that_failed_before_a_clear_rejects_no_later_fork(fastpaca):
    config = {"configurable": {"thread_id": "chat"}}
    graph, other = (graph_of(lambda state: {}, FastpacaSaver(FastpacaMiddleware(fastpaca))) for _ in range(2))
    with pytest.raises(EmptyInputError):
        graph.invoke(None, config)
    fastpaca.conversation("chat").clear()
    other.invoke({"notes": ["New"]}, config)
    assert graph.get_state(copy_first(graph, config)).metadata["source"] == "fork"


@pytest.mark.parametrize("way", ["async", "exit", "node", "__input__"])
def test_a_config_from_before_the_clear_begins_with_an_empty_state(fastpaca, way):
    config = {"configurable": {"thread_id": "chat"}}
    graph = graph_of(lambda state: {}, saver := FastpacaSaver(fastpaca))
    graph.invoke({"notes": ["Secret"]}, config)
    old = graph.get_state(config).config
    fastpaca.conversation("chat").clear()
    if way in ("async", "exit"):
        graph.invoke({"notes": ["New"]}, old, durability=way)
    else:
        graph.invoke(None, graph.update_state(old, {"notes": ["New"]}, as_node=way))
    assert saved_notes(saver, config) == ["New"]
    assert graph.get_state(copy_first(graph, config)).metadata["source"] == "fork"


def test_an_application_restores_the_checkpoints_of_a_deleted_thread(fastpaca):
    config = {"configurable": {"thread_id": "chat"}}
    graph_of(graph_of(lambda state: {}, None), saver := FastpacaSaver(fastpaca)).invoke({"notes": ["Hi"]}, config)
    history = list(saver.list(config))
    saver.delete_thread("chat")
    for each in history:
        parent = each.parent_config or {"configurable": each.config["configurable"] | {"checkpoint_id": None}}
        saver.put(parent, each.checkpoint, each.metadata, each.checkpoint["channel_versions"])
    assert [each[:4] for each in saver.list(config)] == [each[:4] for each in history]


def wrapped(change):
    """Returns a kind of saver that passes on each config with the `configurable` that `change` makes of it."""

    def changed(config):
        return config | {"configurable": change(config["configurable"])}

    class Wrapper(FastpacaSaver):
        def get_tuple(self, config):
            return super().get_tuple(changed(config))

        def put(self, config, *arguments):
            return super().put(changed(config), *arguments)

        def put_writes(self, config, *arguments):
            super().put_writes(changed(config), *arguments)

    return Wrapper


class Routing(FastpacaSaver):
    """Reads with another saver than it writes with."""

    def __init__(self, client):
        super().__init__(client)
        self.client = client

    def get_tuple(self, config):
        return FastpacaSaver(self.client).get_tuple(config)


SAVERS = {
    "alone": FastpacaSaver,
    "middleware": lambda fp: FastpacaSaver(FastpacaMiddleware(fp)),
    "renaming": wrapped(lambda given: given | {"thread_id": given["thread_id"].replace("alias", "chat")}),
    "namespacing": wrapped(lambda given: given | {"checkpoint_ns": "/" + given.get("checkpoint_ns", "").lstrip("/")}),
    "filtering": wrapped(lambda given: {key: value for key, value in given.items() if not callable(value)}),
}


@pytest.mark.parametrize("kind", SAVERS)
@pytest.mark.parametrize("durability", ["async", "exit"])
@pytest.mark.parametrize("meanwhile", ["nothing", "run"])
@pytest.mark.parametrize("is_first", [False, True], ids=["later run", "first run"])
def test_the_steps_after_a_rejected_checkpoint_stay_out(fastpaca, kind, durability, meanwhile, is_first):
    def work(state):
        if state["notes"][-1] == "Secret":
            until(lambda: durability == "exit" or saved_notes(saver, config) == state["notes"])
            contextvars.Context().run(interfere)

    def interfere():
        fastpaca.conversation("chat").clear()
        if meanwhile == "run":
            graph.invoke({"notes": ["New"]}, config)

    config = {"configurable": {"thread_id": "alias" if kind == "renaming" else "chat"}}
    saver = SAVERS[kind](fastpaca)
    steps = [("work", work), ("route", lambda state: {}), ("inner", graph_of(lambda state: state, True))]
    builder = StateGraph(Notes).add_sequence([*steps, ("repeat", lambda state: state)]).add_edge(START, "work")
    graph = builder.compile(saver)
    if not is_first:
        graph.invoke({"notes": ["Secret too"]}, config)
    with pytest.raises(Refused, match="erased"):
        graph.invoke({"notes": ["Secret"]}, config, durability=durability)
    assert b"Secret" not in stored(fastpaca)
    assert set(graph.invoke({"notes": ["New"]}, config)["notes"]) == {"New"}


@pytest.mark.parametrize("durability", ["sync", "async", "exit"])
@pytest.mark.parametrize("control", [None, RunControl()], ids=["own control", "shared control"])
@pytest.mark.parametrize("timeout", [None, 60], ids=["no timeout", "timeout"])
def test_nested_subgraphs_that_keep_their_state_stay_out(fastpaca, durability, control, timeout):
    def clear(state):
        if state["notes"][-1] == "Secret":
            fastpaca.conversation("chat").clear()

    def then_subgraph(first, saver):
        builder = StateGraph(Notes).add_sequence([("first", first), ("route", lambda state: {})])
        builder.add_node("last", graph_of(lambda state: state, True), timeout=timeout)
        return builder.add_edge(START, "first").add_edge("route", "last").compile(saver)

    def ask(thread_id, text):
        config = {"configurable": {"thread_id": thread_id}}
        return asyncio.run(graph.ainvoke({"notes": [text]}, config, durability=durability, control=control))

    graph = then_subgraph(then_subgraph(then_subgraph(clear, True), True), FastpacaSaver(fastpaca))
    for thread_id in "other", "chat":
        ask(thread_id, "Hi")
    with pytest.raises(Refused, match="erased"):
        ask("chat", "Secret")
    assert not stored(fastpaca)
    assert set(ask("chat", "New")["notes"]) == {"New"}


@pytest.mark.parametrize("durability", ["async", "exit"])
@pytest.mark.parametrize("method", ["invoke", "update_state"])
def test_what_a_node_writes_to_its_own_thread_stays_out(fastpaca, durability, method):
    def delegate(state, config):
        until(lambda: durability == "exit" or saved_notes(saver, chat) == ["Secret"])
        fastpaca.conversation("chat").clear()
        inner = graph_of(lambda state: state, saver)
        if method == "invoke":
            inner.invoke(state, copied(config, "chat"))
        else:
            inner.update_state(copied(config, "chat"), state, "node")

    chat = {"configurable": {"thread_id": "chat"}}
    with pytest.raises(Refused, match="erased"):
        graph_of(delegate, saver := FastpacaSaver(fastpaca)).invoke({"notes": ["Secret"]}, chat, durability=durability)
    assert not stored(fastpaca)


def graph_with_edge(on_secret, saver):
    """Returns a graph that calls `on_secret` when a run or an update adds that note."""

    def route(state):
        if state["notes"][-1] == "Secret":
            on_secret()
        return END

    builder = StateGraph(Notes).add_node("node", lambda state: {}).add_edge(START, "node")
    return builder.add_conditional_edges("node", route).compile(saver)


def steps_of(*notes):
    """Returns the steps of a bulk update. `END` stands for a step without values."""
    return [[StateUpdate(None, END) if note == END else StateUpdate({"notes": [note]}, "node")] for note in notes]


@pytest.mark.parametrize("ends", [1, 2])
@pytest.mark.parametrize("named", ["the cleared checkpoint", "that again", "an empty checkpoint", "the thread"])
def test_an_update_after_a_clear_may_begin_without_values(fastpaca, ends, named):
    config = {"configurable": {"thread_id": "chat"}}
    graph = graph_of(lambda state: {}, saver := FastpacaSaver(fastpaca))
    kept = graph.update_state(config, {"notes": ["Hi"]}, "node")
    fastpaca.conversation("chat").clear()
    assert not list(saver.list(config))
    if named != "the cleared checkpoint":
        empty = graph.update_state(kept, None, END)
        kept = {"that again": kept, "an empty checkpoint": empty, "the thread": config}[named]
    graph.bulk_update_state(kept, steps_of(*[END] * ends, "a"))
    assert saved_notes(saver, config) == ["a"]


@pytest.mark.parametrize("source", ["update_state", "get_state"])
@pytest.mark.parametrize("from_template", [False, True], ids=["empty", "template"])
def test_an_update_after_a_clear_may_name_the_checkpoint_of_an_earlier_one(fastpaca, source, from_template):
    config = {"configurable": {"thread_id": "chat"}}
    graph = graph_of(lambda state: {}, saver := FastpacaSaver(fastpaca)).with_config(tags=["app"], recursion_limit=9)
    kept = graph.update_state(config, {"notes": ["Hi"]}, "node")
    if source == "get_state":
        kept = graph.get_state(kept).config
    assert kept["configurable"].keys() == {"thread_id", "checkpoint_ns", "checkpoint_id"}
    saver.copy_thread("chat", "template")
    fastpaca.conversation("chat").clear()
    if from_template:
        saver.copy_thread("template", "chat")
    earlier = ["Hi"] if from_template else []
    assert len(list(saver.list(config))) == len(earlier)
    assert graph.get_state(kept).values.get("notes", []) == earlier
    graph.bulk_update_state(kept, steps_of("a", "b"))
    assert saved_notes(saver, config) == [*earlier, "a", "b"]


def test_another_saver_restores_a_history_with_an_update(fastpaca):
    config, other = {"configurable": {"thread_id": "chat"}}, FastpacaSaver(fastpaca)
    graph = graph_of(lambda state: {}, saver := FastpacaSaver(fastpaca))
    for note in "abc":
        graph.update_state(config, {"notes": [note]}, "node")
    history = list(saver.list(config))
    saver.delete_thread("chat")
    for each in history:
        other.put_writes(each.config, [("notes", ["Before its checkpoint"])], "task")
        other.put(each.parent_config or config, each.checkpoint, each.metadata, each.checkpoint["channel_versions"])
    assert [each[:4] for each in saver.list(config)] == [each[:4] for each in history]


def check_that_a_retry_stays_out(fastpaca, way, first_attempt):
    """Repeats a `put` after its `first_attempt`, a clear and a new run."""

    class Retrying(FastpacaSaver):
        def put(self, *arguments):
            first_attempt(super(), arguments)
            fastpaca.conversation("chat").clear()
            contextvars.Context().run(other.invoke, {"notes": ["New"]}, config)
            return super().put(*arguments)

    config, edit = {"configurable": {"thread_id": "chat"}}, {"notes": ["Edit"]}
    graph, other = (graph_of(lambda state: {}, kind(fastpaca)) for kind in (Retrying, FastpacaSaver))
    other.invoke({"notes": ["Secret"]}, config)
    with pytest.raises(Refused, match="erased"):
        graph.invoke(edit, config, durability=way)
    assert b"Secret" not in stored(fastpaca)


@pytest.mark.parametrize("way", ["sync", "exit"])
@pytest.mark.parametrize("deletes", [False, True], ids=["cleared", "deleted and cleared"])
def test_a_checkpoint_that_a_wrapper_stores_again_stays_out(fastpaca, way, deletes):
    def first_attempt(saver, arguments):
        saver.put(*arguments)
        if deletes:
            saver.delete_thread("chat")

    check_that_a_retry_stays_out(fastpaca, way, first_attempt)


@pytest.mark.parametrize("way", ["sync", "exit"])
@pytest.mark.parametrize("failure", ["a lost response", "another saver"])
def test_a_retried_checkpoint_stays_out_although_the_saver_has_read_it(fastpaca, monkeypatch, way, failure):
    write = Chat.write

    async def time_out(*arguments):
        await write(*arguments)
        raise TimeoutError

    def first_attempt(saver, arguments):
        if failure == "another saver":
            FastpacaSaver(fastpaca).put(*arguments)
        else:
            with monkeypatch.context() as patch, pytest.raises(TimeoutError):
                patch.setattr(Chat, "write", time_out)
                saver.put(*arguments)
        assert saver.get_tuple({"configurable": {"thread_id": "chat"}}).checkpoint["id"] == arguments[1]["id"]

    check_that_a_retry_stays_out(fastpaca, way, first_attempt)


FIRST_WRITES = {
    "update": lambda graph, config, values: graph.update_state(config, values, "node"),
    "input update": lambda graph, config, values: graph.update_state(config, values, "__input__"),
    "sync": lambda graph, config, values: graph.invoke(values, config, durability="sync"),
    "async": lambda graph, config, values: graph.invoke(values, config, durability="async"),
    "exit": lambda graph, config, values: graph.invoke(values, config, durability="exit"),
}


@pytest.mark.parametrize("way", FIRST_WRITES)
@pytest.mark.parametrize("lost", [0, 1], ids=["first write", "second write"])
def test_a_new_threads_request_is_repeated_after_a_clear(fastpaca, fastpaca_server, proxy, way, lost):
    def lose_response(request):
        if request.startswith("POST") and next(writes) == lost:
            proxy.fault = at_request("", clear)
            return 0

    def clear():
        cleared.append(stored(fastpaca_server))
        fastpaca_server.conversation("chat").clear()

    fastpaca.put("chat")
    writes, cleared = itertools.count(), []
    fastpaca.url, proxy.fault = proxy.url, lose_response
    graph = graph_of(lambda state: {}, FastpacaSaver(fastpaca))
    with pytest.raises(Refused, match="erased") if lost else nullcontext():
        FIRST_WRITES[way](graph, {"configurable": {"thread_id": "chat"}}, {"notes": ["Secret"]})
    assert (b"Secret" in stored(fastpaca)) == (not lost)
    # The new chat gets only a write that the old one has never had.
    assert lost or b"Secret" not in cleared[0]


@pytest.mark.parametrize("way", ["sync", "async", "exit"])
@pytest.mark.parametrize("response", ["received", "lost"])
@pytest.mark.parametrize("new", [[], ["New"]], ids=["empty", "begun"])
def test_the_first_put_of_a_thread_is_repeated_after_a_clear(fastpaca, monkeypatch, way, response, new):
    class Retrying(FastpacaSaver):
        def put(self, *arguments):
            with ThreadPoolExecutor(1) as worker:
                return worker.submit(retry, *arguments).result()

    def retry(*arguments):
        attempting.add(threading.current_thread())
        with suppress(TimeoutError):
            FastpacaSaver(fastpaca).put(*arguments)
        attempting.clear()
        fastpaca.conversation("chat").clear()
        if new:
            contextvars.Context().run(other.invoke, {"notes": new}, config)
        return FastpacaSaver(fastpaca).put(*arguments)

    async def time_out(*arguments):
        written = await write(*arguments)
        if threading.current_thread() in attempting and b"Secret" in stored(fastpaca):
            raise TimeoutError
        return written

    config, write, attempting = {"configurable": {"thread_id": "chat"}}, Chat.write, set()
    if response == "lost":
        monkeypatch.setattr(Chat, "write", time_out)
    graph, other = (graph_of(lambda state: {}, kind(fastpaca)) for kind in (Retrying, FastpacaSaver))
    with pytest.raises(Refused, match="erased"):
        FIRST_WRITES[way](graph, config, {"notes": ["Secret"]})
    assert b"Secret" not in stored(fastpaca)
    assert other.get_state(config).values.get("notes", []) == new


@pytest.mark.parametrize("way", FIRST_WRITES)
def test_a_thread_begins_through_a_saver_that_has_not_seen_the_clear(fastpaca, way):
    config = {"configurable": {"thread_id": "chat"}}
    graph = graph_of(lambda state: {}, saver := Routing(fastpaca))
    for note in ("Old", "New"):
        fastpaca.conversation("chat").clear()
        FIRST_WRITES[way](graph, config, {"notes": [note]})
        assert note in str(saver.get_tuple(config).checkpoint["channel_values"])


def test_a_wrapper_creates_an_erased_chat_again_at_the_start_of_a_run(fastpaca):
    class Reviving(FastpacaSaver):
        def get_tuple(self, config):
            with suppress(Refused):
                return super().get_tuple(config)
            fastpaca.put("chat")
            return super().get_tuple(config)

    fastpaca.put("chat")
    fastpaca.erase("chat")
    config = {"configurable": {"thread_id": "chat"}}
    graph_of(lambda state: {}, saver := Reviving(fastpaca)).invoke({"notes": ["New"]}, config, durability="exit")
    assert saved_notes(saver, config) == ["New"]


@pytest.mark.parametrize("way", FIRST_WRITES)
def test_a_prune_between_the_requests_of_a_large_first_checkpoint(fastpaca, fastpaca_server, proxy, way):
    def prune(request):
        if request.startswith("POST") and next(writes) == 2:
            FastpacaSaver(fastpaca_server).prune(["chat"])

    fastpaca.put("chat")
    config, note, writes = {"configurable": {"thread_id": "chat"}}, "Large " * 250_000, itertools.count()
    fastpaca.url, proxy.fault = proxy.url, prune
    FIRST_WRITES[way](graph_of(lambda state: {}, saver := FastpacaSaver(fastpaca)), config, {"notes": [note]})
    assert next(writes) > 3 and note in str(saver.get_tuple(config).checkpoint["channel_values"])


@pytest.mark.parametrize("within", ["the application", "an update"])
def test_the_same_seed_begins_the_thread_after_each_clear(fastpaca, within):
    class Seeding(FastpacaSaver):
        def put(self, config, *arguments):
            return super().put(super().put(config, *seed), *arguments)

    config = {"configurable": {"thread_id": "chat"}, "tags": [], "recursion_limit": 9}
    graph_of(lambda state: {}, template := InMemorySaver()).update_state(config, {"notes": ["Seed"]}, "node")
    _, checkpoint, metadata, *_ = template.get_tuple(config)
    seed, saver = (checkpoint, metadata, checkpoint["channel_versions"]), FastpacaSaver(fastpaca)
    for _ in range(2):
        fastpaca.conversation("chat").clear()
        assert saver.get_tuple(config) is None
        if within == "an update":
            graph_of(lambda state: {}, Seeding(fastpaca)).update_state(config, {"notes": ["Edit"]}, "node")
        else:
            saver.put(config, *seed)
        assert list(saver.list(config))[-1].checkpoint["channel_values"]["notes"] == ["Seed"]


def test_a_first_update_that_cannot_be_serialised_creates_no_chat(fastpaca):
    graph = graph_of(lambda state: {}, FastpacaSaver(fastpaca))
    with pytest.raises(TypeError, match="not msgpack serializable"):
        graph.update_state({"configurable": {"thread_id": "chat"}}, {"notes": [Opaque()]}, "node")
    assert list(fastpaca.conversations()) == []


@pytest.mark.parametrize("prunes", [False, True], ids=["before each read", "and prunes at every third request"])
def test_a_thread_is_deleted_while_another_saver_writes_to_it(fastpaca, fastpaca_server, proxy, prunes):
    def write(request):
        if next(requests) % 3 == 0 if prunes else request.startswith("GET"):
            graph.update_state(config, {"notes": ["Meanwhile"]}, "node")
            graph.checkpointer.prune(["chat"] if prunes else [])

    config, requests = {"configurable": {"thread_id": "chat"}}, itertools.count(1)
    graph_of(lambda state: {}, FastpacaSaver(fastpaca)).invoke({"notes": ["Hi"]}, config)
    graph = graph_of(lambda state: {}, FastpacaSaver(fastpaca_server))
    fastpaca.url, proxy.fault = proxy.url, write
    FastpacaSaver(fastpaca).delete_thread("chat")
    assert not stored(fastpaca_server)


@pytest.mark.parametrize("strategy", ["keep_latest", "delete"])
def test_a_deletion_has_all_its_attempts_beside_a_saver_that_prunes(fastpaca, fastpaca_server, proxy, strategy):
    def prune(request):
        if not request.startswith("POST") or next(removals) < ATTEMPTS_MAX:
            graph.checkpointer.prune(["chat"], strategy=strategy)
            graph.update_state(config, {"notes": ["Meanwhile"]}, "node")

    config, removals = {"configurable": {"thread_id": "chat"}}, itertools.count(1)
    graph_of(lambda state: {}, FastpacaSaver(fastpaca)).invoke({"notes": ["Hi"]}, config)
    graph = graph_of(lambda state: {}, FastpacaSaver(fastpaca_server))
    fastpaca.url, proxy.fault = proxy.url, prune
    FastpacaSaver(fastpaca).delete_thread("chat")
    assert not stored(fastpaca_server)


def test_a_deletion_gives_up_beside_a_saver_that_keeps_replacing_the_thread(fastpaca, fastpaca_server, proxy):
    def replace(request):
        graph.checkpointer.delete_thread("chat")
        graph.update_state(config, {"notes": ["Meanwhile"]}, "node")

    config = {"configurable": {"thread_id": "chat"}}
    graph_of(lambda state: {}, FastpacaSaver(fastpaca)).invoke({"notes": ["Hi"]}, config)
    graph = graph_of(lambda state: {}, FastpacaSaver(fastpaca_server))
    fastpaca.url, proxy.fault = proxy.url, replace
    with pytest.raises(Refused, match="stale_checkpoints"):
        FastpacaSaver(fastpaca).delete_thread("chat")


def test_a_wrapper_looks_for_each_step_of_an_update_in_another_store_first(fastpaca):
    class Migrating(FastpacaSaver):
        def get_tuple(self, config):
            return new.get_tuple(config) or super().get_tuple(config)

    config, new = {"configurable": {"thread_id": "chat"}}, FastpacaSaver(fastpaca, prefix="new-")
    graph = graph_of(lambda state: {}, saver := Migrating(fastpaca))
    graph.bulk_update_state(config, [[StateUpdate({"notes": [note]}, "node")] for note in "ab"])
    assert saved_notes(saver, config) == ["a", "b"]


@pytest.mark.parametrize("method", ["invoke", "update_state", "put"])
def test_an_updates_edge_clears_another_thread_before_each_write_to_it(fastpaca, method):
    def work():
        for note in "abc":
            fastpaca.conversation("scratch").clear()
            if method == "put":
                import_notes(saver, scratch, [note])
            elif method == "invoke":
                graph.invoke({"notes": [note]}, scratch)
            else:
                graph.update_state(scratch, {"notes": [note]}, "node")

    scratch = {"configurable": {"thread_id": "scratch"}}
    graph = graph_with_edge(work, saver := FastpacaSaver(fastpaca))
    graph.update_state({"configurable": {"thread_id": "chat"}}, {"notes": ["Secret"]}, "node")
    assert saved_notes(saver, scratch) == ["c"]


def test_a_run_begins_the_new_chat_if_the_clear_falls_inside_its_first_read(fastpaca, fastpaca_server, proxy):
    class Late(FastpacaSaver):
        def put(self, config, checkpoint, metadata, versions):
            assert config["configurable"]["checkpoint_ns"] or subgraph_has_ended.wait(30)
            return super().put(config, checkpoint, metadata, versions)

    def clear_before_values(request):
        if "keys=" in request and "cursor=" in request:
            proxy.fault = lambda request: None
            fastpaca_server.conversation("chat").clear()

    def node(state):
        try:
            graph_of(lambda state: {}, None).invoke(state)
        finally:
            subgraph_has_ended.set()

    config, subgraph_has_ended = {"configurable": {"thread_id": "chat"}}, threading.Event()
    # The value is so large that a read fetches it with a request of its own.
    graph_of(lambda state: {}, FastpacaSaver(fastpaca)).invoke({"notes": ["Secret" * 50_000]}, config)
    fastpaca.url = proxy.url
    proxy.fault = clear_before_values
    assert graph_of(node, Late(fastpaca)).invoke({"notes": ["New"]}, config) == {"notes": ["New"]}


@pytest.mark.parametrize("durability", ["sync", "async", "exit"])
def test_a_run_stays_out_of_a_chat_that_was_reset_from_its_template(fastpaca, durability):
    def ask(state):
        answer = interrupt("?")
        fastpaca.conversation("chat").clear()
        saver.copy_thread("template", "chat")
        return {"notes": [answer]}

    graph = graph_of(ask, saver := FastpacaSaver(fastpaca))
    graph.invoke({"notes": ["Welcome"]}, {"configurable": {"thread_id": "template"}})
    saver.copy_thread("template", "chat")
    with pytest.raises(Refused, match="erased"):
        graph.invoke(Command(resume="Secret"), {"configurable": {"thread_id": "chat"}}, durability=durability)
    assert b"Secret" not in stored(fastpaca)


def test_a_first_checkpoint_stays_out_if_its_subgraph_was_cleared(fastpaca):
    class Late(FastpacaSaver):
        def put(self, config, *arguments):
            assert config["configurable"]["checkpoint_ns"] or cleared.wait(30)
            return super().put(config, *arguments)

    def node(state):
        graph_of(lambda state: {}, None).invoke(state)
        fastpaca.conversation("chat").clear()
        cleared.set()

    cleared = threading.Event()
    with pytest.raises(Refused, match="erased"):
        graph_of(node, Late(fastpaca)).invoke({"notes": ["Secret"]}, {"configurable": {"thread_id": "chat"}})
    assert not stored(fastpaca)


@pytest.mark.parametrize("before", ["missing", "cleared", "deleted"])
def test_two_workers_begin_an_empty_thread_at_once(fastpaca, before):
    class Meeting(FastpacaSaver):
        def get_tuple(self, config):
            found = super().get_tuple(config)
            if not config["configurable"].get("checkpoint_ns"):
                both.wait()
            return found

    def wait(state):
        both.wait()

    def run(note):
        steps = [("wait", wait), ("inner", graph_of(lambda state: {}, None))]
        graph = StateGraph(Notes).add_sequence(steps).add_edge(START, "wait").compile(Meeting(fastpaca))
        return graph.invoke({"notes": [note]}, config, durability="sync")["notes"][0]

    config, both = {"configurable": {"thread_id": "chat"}}, threading.Barrier(2, timeout=30)
    if before != "missing":
        graph_of(lambda state: {}, saver := FastpacaSaver(fastpaca)).invoke({"notes": ["Old"]}, config)
        saver.delete_thread("chat") if before == "deleted" else fastpaca.conversation("chat").clear()
    with ThreadPoolExecutor(2) as workers:
        assert list(workers.map(run, "ab")) == ["a", "b"]


@pytest.mark.parametrize("durability", ["sync", "async", "exit"])
def test_one_saver_reads_and_another_writes(fastpaca, durability):
    def work(state):
        if state["notes"][-1] == "Secret":
            fastpaca.conversation("chat").clear()
            saver.prune(["chat"])

    config = {"configurable": {"thread_id": "chat"}}
    graph = graph_of(work, saver := Routing(fastpaca))
    for _ in range(2):
        fastpaca.conversation("chat").clear()
        assert graph.invoke({"notes": ["Hi"]}, config, durability=durability) == {"notes": ["Hi"]}
    with pytest.raises(Refused, match="erased"):
        graph.invoke({"notes": ["Secret"]}, config, durability=durability)
    assert not stored(fastpaca)


@pytest.mark.parametrize("durability", ["async", "exit"])
def test_a_run_writes_its_thread_to_two_servers(fastpaca, durability):
    class Mirroring(FastpacaSaver):
        def put(self, *arguments):
            mirror.put(*arguments)
            return super().put(*arguments)

    config = {"configurable": {"thread_id": "chat"}}
    with Fastpaca.embedded() as other:
        mirror = FastpacaSaver(other)
        graph_of(lambda state: {}, Mirroring(fastpaca)).invoke({"notes": ["Hi"]}, config, durability=durability)
        assert saved_notes(mirror, config) == saved_notes(FastpacaSaver(fastpaca), config) == ["Hi"]


def test_the_subgraphs_of_a_thread_without_an_origin_stay_out(fastpaca):
    def work(state):
        if state["notes"][-1] == "Secret":
            until(lambda: saved_notes(saver, config) == state["notes"])
            fastpaca.conversation("chat").clear()

    config = {"configurable": {"thread_id": "chat"}}
    steps = [("work", work), ("route", lambda state: {}), ("inner", graph_of(lambda state: {}, None))]
    graph = StateGraph(Notes).add_sequence(steps).add_edge(START, "work").compile(saver := FastpacaSaver(fastpaca))
    graph.invoke({"notes": ["Hi"]}, config)
    # Release 0.8.0 stores no origin.
    saver._store.run_blocking(saver._thread("chat")._mirror.entries.send([ORIGIN_KEY]))
    graph.checkpointer = saver = FastpacaSaver(fastpaca)
    graph.invoke({"notes": ["Not cleared"]}, config)
    with pytest.raises(Refused, match="erased"):
        graph.invoke({"notes": ["Secret"]}, config)
    assert not stored(fastpaca)


def test_a_head_without_the_origin_is_no_sign_of_a_clear(fastpaca, monkeypatch):
    def read_history(state):
        contextvars.Context().run(lambda: list(saver.list(config)))
        return graph_of(lambda state: {}, None).invoke({"notes": ["Done"]})

    config = {"configurable": {"thread_id": "chat"}}
    graph = graph_of(lambda state: {}, FastpacaSaver(fastpaca))
    graph.invoke({"notes": ["Hi"]}, config)
    with monkeypatch.context() as patch:
        # Write a head as release 0.8.0 does.
        patch.setattr("fastpaca.langgraph._entries.ORIGIN_KEY", "unknown")
        patch.setattr("fastpaca.langgraph._entries.TAIL_BYTES_MIN", 0)
        graph.update_state(config, {"notes": ["More"]})
    graph_of(read_history, saver := FastpacaSaver(fastpaca)).invoke({"notes": []}, config)
    assert saved_notes(saver, config) == ["Hi", "More", "Done"]


@pytest.mark.parametrize("durability", ["sync", "async", "exit"])
def test_a_run_stays_out_although_its_thread_has_left_the_cache(fastpaca, monkeypatch, durability):
    def work(state):
        until(lambda: durability == "exit" or saved_notes(saver, config) == state["notes"])
        saver.get({"configurable": {"thread_id": "other"}})
        fastpaca.conversation("chat").clear()
        return state

    monkeypatch.setattr("fastpaca.langgraph.CACHED_THREADS", 1)
    config = {"configurable": {"thread_id": "chat"}}
    with pytest.raises(Refused, match="erased"):
        graph_of(work, saver := FastpacaSaver(fastpaca)).invoke({"notes": ["Secret"]}, config, durability=durability)
    assert not stored(fastpaca)


class Deltas(TypedDict):
    notes: Annotated[list[str], DeltaChannel(lambda old, new: [*old, *itertools.chain(*new)])]


@pytest.mark.parametrize("durability", ["async", "exit"])
@pytest.mark.parametrize("meanwhile", ["nothing", "run"])
def test_the_deltas_of_a_subgraph_stay_out(fastpaca, durability, meanwhile):
    def work(state):
        if state["notes"] == ["Secret"]:
            until(lambda: durability == "exit" or saved_notes(graph.checkpointer, config) == state["notes"])
            contextvars.Context().run(interfere)
        inner.invoke(state)

    def interfere():
        fastpaca.conversation(7).clear()
        if meanwhile == "run":
            graph.invoke({"notes": ["New"]}, config, durability=durability)

    config = {"configurable": {"thread_id": 7}}
    inner = StateGraph(Deltas).add_node("note", lambda state: {}).add_edge(START, "note").compile(True)
    graph = graph_of(work, FastpacaSaver(fastpaca))
    with pytest.raises(Refused, match="erased"):
        graph.invoke({"notes": ["Secret"]}, config, durability=durability)
    assert b"Secret" not in stored(fastpaca, 7)


@pytest.mark.parametrize("durability", ["sync", "async", "exit"])
@pytest.mark.parametrize("subgraphs", [False, True], ids=["own stream", "shared stream"])
def test_a_node_clears_another_thread_before_each_run_on_it(fastpaca, durability, subgraphs):
    def delegate(state):
        scratch = {"configurable": {"thread_id": "scratch"}}
        for _ in range(3):
            fastpaca.conversation("scratch").clear()
            assert set(helper.invoke({"notes": ["Task"]}, scratch)["notes"]) == {"Task"}

    helper = graph_of(graph_of(lambda state: {}, None), saver := FastpacaSaver(fastpaca))
    config = {"configurable": {"thread_id": "chat"}}
    list(graph_of(delegate, saver).stream({"notes": []}, config, durability=durability, subgraphs=subgraphs))


@pytest.mark.parametrize("durability", ["sync", "async", "exit"])
@pytest.mark.parametrize("path", ["a b", "a b b", "a b c b", "b c b"])
def test_subgraphs_on_several_threads_stay_out_of_the_cleared_one(fastpaca, durability, path):
    def graph_on(threads):
        def node(state, config):
            if len(threads) == min(2, len(path.split()) - 1):
                # Wait until the run's input is saved.
                until(lambda: durability == "exit" or b"Secret" in stored(fastpaca, "b"))
                fastpaca.conversation("b").clear()
            if threads[1:]:
                graph_on(threads[1:]).invoke(state, on_thread(config, threads[1]))

        return graph_of(node, saver if threads == path.split() else True)

    saver = FastpacaSaver(fastpaca)
    graph_of(lambda state: {}, saver).invoke({"notes": ["Earlier"]}, {"configurable": {"thread_id": "b"}})
    config = {"configurable": {"thread_id": path[0]}}
    with pytest.raises(Refused, match="erased"):
        graph_on(path.split()).invoke({"notes": ["Secret"]}, config, durability=durability)
    assert not stored(fastpaca, "b")


def import_notes(saver, config, notes, step=-1):
    """Stores a checkpoint that the application has built, and returns its config."""
    checkpoint = empty_checkpoint() | {"channel_values": {"notes": notes}, "channel_versions": {"notes": 1}}
    return saver.put(config, checkpoint, {"source": "input", "step": step}, {"notes": 1})


class Opaque:
    """Is equal only to itself."""


@pytest.mark.parametrize("note", ["New", Opaque()], ids=["text", "object"])
def test_the_first_checkpoint_of_a_cleared_chat_can_be_copied(fastpaca, note):
    config = {"configurable": {"thread_id": "chat"}}
    graph = graph_of(lambda state: {}, saver := FastpacaSaver(fastpaca, serde=JsonPlusSerializer(pickle_fallback=True)))
    graph.update_state(import_notes(saver, config, ["Secret"]), None, "__copy__")
    fastpaca.conversation("chat").clear()
    graph.invoke({"notes": [note]}, config)
    *_, first = graph.get_state_history(config)
    for start in first.config, copy_first(graph, config):
        assert list(map(type, graph.invoke(None, start)["notes"])) == [type(note)]


def test_a_history_with_a_copy_is_imported_into_a_cleared_chat(fastpaca):
    config = {"configurable": {"thread_id": "chat", "checkpoint_ns": ""}}
    source = graph_of(lambda state: {}, InMemorySaver())
    source.invoke({"notes": ["Imported"]}, config)
    source.invoke(None, copy_first(source, config))
    graph_of(lambda state: {}, saver := FastpacaSaver(fastpaca)).invoke({"notes": ["Secret"]}, config)
    fastpaca.conversation("chat").clear()
    assert saver.get(config) is None
    history = list(source.checkpointer.list(config))
    for each in history:
        saver.put(each.parent_config or config, each.checkpoint, each.metadata, each.checkpoint["channel_versions"])
    assert [each[:4] for each in saver.list(config)] == [each[:4] for each in history]


def test_failed_first_runs_do_not_accumulate(fastpaca):
    graph = graph_of(lambda state: {}, FastpacaSaver(FastpacaMiddleware(fastpaca)))
    contexts = weakref.WeakSet()
    for _ in range(20):
        contexts.add(context := Opaque())
        with pytest.raises(EmptyInputError):
            graph.invoke(None, {"configurable": {"thread_id": "chat"}}, context=context)
    del context
    gc.collect()
    assert not contexts


@pytest.mark.parametrize("durability", ["sync", "async", "exit"])
def test_a_worker_that_a_node_has_started_begins_the_next_chat(fastpaca, durability):
    def start_worker(state, config):
        assert not any("fastpaca" in key for key in config["metadata"])
        workers.append(contextvars.copy_context())

    config, workers = {"configurable": {"thread_id": "chat"}}, []
    graph_of(start_worker, saver := FastpacaSaver(fastpaca)).invoke(
        {"notes": ["Secret"]}, config, durability=durability
    )
    fastpaca.conversation("chat").clear()
    workers[0].run(graph_of(lambda state: {}, saver).invoke, {"notes": ["New"]}, config)
    assert saved_notes(saver, config) == ["New"]


def test_the_pause_of_a_subgraph_stays_out_although_its_checkpoint_is_read(fastpaca):
    def ask(state):
        contextvars.Context().run(interfere)
        interrupt("Secret")

    def interfere():
        inner = graph.get_state(config, subgraphs=True).tasks[0].state.config
        fastpaca.conversation("chat").clear()
        graph.get_state(inner)

    config = {"configurable": {"thread_id": "chat"}}
    graph = graph_of(graph_of(ask, None), FastpacaSaver(fastpaca))
    with pytest.raises(Refused, match="erased"):
        graph.invoke({"notes": ["Hi"]}, config, durability="sync")
    assert not stored(fastpaca)


def test_a_reused_run_control_carries_nothing_over_a_clear(fastpaca):
    class Unhashable(RunControl):
        __hash__ = None

    config, control = {"configurable": {"thread_id": "chat"}}, Unhashable()
    for store in FastpacaMiddleware(fastpaca), fastpaca:
        graph = graph_of(lambda state: {}, FastpacaSaver(store))
        assert graph.invoke({"notes": ["Hi"]}, config, control=control) == {"notes": ["Hi"]}
        fastpaca.conversation("chat").clear()


@pytest.mark.parametrize("owner", [{}, {"owned_by": ANA}], ids=["unowned", "owned"])
def test_a_run_that_saves_at_its_end_outlasts_an_outage_at_its_start(fastpaca, proxy, monkeypatch, owner):
    def reject(request):
        return UNAVAILABLE if not request.startswith("GET") and next(writes) <= ATTEMPTS_MAX else None

    monkeypatch.setattr("fastpaca._http.transport.pause", lambda attempt: 0.01)
    writes = itertools.count()
    fastpaca.url = proxy.url
    proxy.fault = reject
    config = {"configurable": {"thread_id": "chat", **owner}}
    graph_of(lambda state: {}, saver := FastpacaSaver(fastpaca)).invoke({"notes": ["Hi"]}, config, durability="exit")
    assert saved_notes(saver, config) == ["Hi"]


@pytest.mark.parametrize("way", ["run", "update", "read"])
def test_a_thread_with_an_owner_never_reaches_the_next_owner(fastpaca, fastpaca_server, proxy, way):
    def replace_once(request):
        if next(requests) == moment:
            fastpaca_server.conversation("chat").clear()
            fastpaca_server.put("chat", metadata={"user": "ben"})
            contextvars.Context().run(other.invoke, {"notes": ["Ben's"]}, {"configurable": {"thread_id": "chat"}})

    config = {"configurable": {"thread_id": "chat", "owned_by": ANA}}
    other = graph_of(lambda state: {}, FastpacaSaver(fastpaca_server))
    fastpaca.url = proxy.url
    for moment in itertools.count():
        fastpaca_server.conversation("chat").clear()
        fastpaca_server.put("chat", metadata=ANA)
        graph = graph_of(lambda state: {}, FastpacaSaver(fastpaca))
        graph.invoke({"notes": ["Ana's"]}, config)
        requests, seen = itertools.count(), None
        proxy.fault = replace_once
        with suppress(Refused):
            if way == "update":
                graph.update_state(config, {"notes": ["Ana's edit"]}, "node")
            else:
                seen = graph.invoke({"notes": ["Ana's next"]}, config) if way == "run" else graph.get_state(config)
        proxy.fault = lambda request: None
        if next(requests) <= moment:
            break
        assert "Ben's" not in str(seen) and b"Ana's" not in stored(fastpaca_server), moment
    assert moment >= 2


def test_the_metadata_of_a_graphs_run_stays_out(fastpaca, fastpaca_server, proxy):
    fastpaca.url = proxy.url
    fastpaca.put("chat")
    proxy.fault = at_request("PATCH", fastpaca_server.conversation("chat").clear)
    builder = StateGraph(Notes).add_node("work", lambda state: {}).add_edge(START, "work")
    config = {"configurable": {"thread_id": "chat", "conversation_metadata": {"title": "Secret"}}}
    with pytest.raises(Refused, match="erased"):
        builder.compile(FastpacaSaver(fastpaca)).invoke({"notes": ["Secret"]}, config)
    assert fastpaca.get("chat")["metadata"] == {} and not list(FastpacaSaver(fastpaca).list(config))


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
