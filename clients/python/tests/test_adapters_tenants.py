"""Every adapter requires a conversation's owner, rejects a missing ID, and takes a number or a UUID."""

import asyncio
import uuid

import agents
import pytest
from agents.testing import ScriptedModel, assistant_message
from agents_under_test import LangChain, OpenAIAgents, PydanticAI
from fastpaca import Refused
from fastpaca.langchain import FastpacaMiddleware
from fastpaca.langgraph import FastpacaSaver
from fastpaca.openai_agents import FastpacaSession
from fastpaca.pydantic_ai import FastpacaHistory
from langchain.agents import create_agent
from langchain_core.language_models import FakeListChatModel
from pydantic_ai import Agent
from pydantic_ai.models.test import TestModel
from support import user


def langchain(fp, id, owner, text, *, has_middleware=True, has_saver=False):
    history = [FastpacaMiddleware(fp)] * has_middleware
    saver = FastpacaSaver(*history or [fp]) if has_saver else None
    agent = create_agent(FakeListChatModel(responses=["Done."]), middleware=history, checkpointer=saver)
    config = {"thread_id": id, "owned_by": owner, "conversation_metadata": {"last": text}}
    agent.invoke({"messages": [text]}, {"configurable": config})


def openai_agents(fp, id, owner, text):
    session = FastpacaSession(id, fp, owned_by=owner)
    agent = agents.Agent("shop", model=ScriptedModel([[assistant_message("Done.")]]))
    asyncio.run(session.run(agent, text, conversation_metadata={"last": text}))


def pydantic_ai(fp, id, owner, text):
    history = FastpacaHistory(fp, owned_by=lambda ctx: ctx.deps, conversation_metadata=lambda _: {"last": text})
    Agent(TestModel(), capabilities=[history]).run_sync(text, conversation_id=id, deps=owner)


RUNS = {
    "langchain": langchain,
    "langchain-saver": lambda *given: langchain(*given, has_saver=True),
    "langgraph": lambda *given: langchain(*given, has_middleware=False, has_saver=True),
    "agents": openai_agents,
    "pydantic-ai": pydantic_ai,
}


@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
@pytest.mark.parametrize("run", RUNS.values(), ids=RUNS)
def test_a_run_in_another_users_conversation_changes_nothing(fastpaca, run):
    for id in (42, uuid.uuid4()):
        run(fastpaca, id, {"user": "ana"}, "Code 5150")
        run(fastpaca, str(id), {"user": "ana"}, "Again")
        before = fastpaca.get(id)
        assert before["metadata"] == {"user": "ana", "last": "Again"}
        with pytest.raises(Refused, match="not_owner"):
            run(fastpaca, id, {"user": "ben"}, "Hello")
        with pytest.raises(ValueError, match="owned_by"):
            run(fastpaca, id, {"user": None}, "Hello")
        assert fastpaca.get(id) == before


@pytest.mark.parametrize("adapter", [LangChain, OpenAIAgents, PydanticAI])
def test_an_adapter_may_have_one_owner_for_all_runs(fastpaca, adapter):
    adapter(fastpaca, owned_by={"tenant": "acme"}).ask("Code 5150")
    other = adapter(fastpaca, owned_by={"tenant": "other"})
    with pytest.raises(Refused, match="not_owner"):
        other.ask("Hello")
    assert not other.inputs


def test_a_runs_owner_is_required_even_if_the_adapters_has_the_same_key(fastpaca):
    history = FastpacaMiddleware(fastpaca, owned_by={"tenant": "acme"})
    fastpaca.conversation("chat", "openai-chat", owned_by={"tenant": "acme", "user": 1}).append(user("Code 5150"))
    assert len(history.messages("chat", owned_by={"tenant": "acme", "user": 1})) == 1
    with pytest.raises(Refused, match="not_owner"):
        history.messages("chat", owned_by={"tenant": "other", "user": 1})


def test_a_savers_owner_is_checked_again_in_each_run(fastpaca):
    def agent_of(tenant):
        saver = FastpacaSaver(fastpaca, owned_by={"tenant": tenant})
        return create_agent(FakeListChatModel(responses=["Done."]), checkpointer=saver)

    config = {"configurable": {"thread_id": "chat"}}
    former = agent_of("acme")
    former.invoke({"messages": ["Hello"]}, config)
    fastpaca.erase("chat")
    fastpaca.put("chat", metadata={"tenant": "other"})
    agent_of("other").invoke({"messages": ["Code 5150"]}, config)
    with pytest.raises(Refused, match="not_owner"):
        former.get_state(config)


def test_a_saver_lists_only_the_threads_of_its_owner(fastpaca):
    for tenant in ("acme", "other"):
        saver = FastpacaSaver(fastpaca, owned_by={"tenant": tenant})
        agent = create_agent(FakeListChatModel(responses=["Done."]), checkpointer=saver)
        agent.invoke({"messages": ["Hello"]}, {"configurable": {"thread_id": tenant}})
    of_run = FastpacaSaver(fastpaca).list({"configurable": {"owned_by": {"tenant": "other"}}})
    for listed in (saver.list(None), of_run):
        assert {each.config["configurable"]["thread_id"] for each in listed} == {"other"}


def test_a_thread_keeps_its_conversation_if_its_id_is_formatted_like_an_enum_in_python_3_10(fastpaca):
    class Room(str):
        def __str__(self):
            return "Room.LOBBY"

        def __format__(self, spec):
            return "lobby"

    fastpaca.conversation("lobby", "openai-chat").append({"role": "user", "content": "Hello"})
    assert len(FastpacaMiddleware(fastpaca).messages(Room())) == 1


def test_a_missing_id_or_prefix_is_rejected(fastpaca):
    for call in (
        lambda: FastpacaSession(None, fastpaca),
        lambda: FastpacaHistory(fastpaca).messages_sync(None),
        lambda: FastpacaMiddleware(fastpaca, prefix="acme/").messages(""),
        lambda: FastpacaSaver(fastpaca).delete_thread(None),
        *(lambda a=a: a(fastpaca, prefix=None) for a in (FastpacaHistory, FastpacaMiddleware, FastpacaSaver)),
    ):
        with pytest.raises(TypeError, match="must be a string"):
            call()
    for has_middleware in (False, True):
        with pytest.raises((TypeError, ValueError)):
            langchain(fastpaca, None, {"user": "ana"}, "Hello", has_middleware=has_middleware, has_saver=True)
    assert list(fastpaca.conversations()) == []


@pytest.mark.parametrize("option", ["owned_by", "others"])
def test_pydantic_ai_returns_no_messages_unless_it_knows_the_owner(fastpaca, option):
    history = FastpacaHistory(fastpaca, **{option: lambda ctx: ctx.deps})
    Agent(TestModel(), capabilities=[history]).run_sync("Hello", conversation_id="chat", deps={"user": "ana"})
    assert history.messages_sync("chat", owned_by={"user": "ana"})
    with pytest.raises(ValueError, match="owned_by"):
        history.messages_sync("chat")


def test_an_adapter_rejects_a_misspelt_owner(fastpaca):
    middleware, history = FastpacaMiddleware(fastpaca), FastpacaHistory(fastpaca)
    for call, *arguments in (
        *((adapter, fastpaca) for adapter in (FastpacaHistory, FastpacaMiddleware, FastpacaSaver)),
        (FastpacaSession, "chat", fastpaca),
        *((method, "chat") for method in (middleware.messages, middleware.clear)),
        *((method, "chat") for method in (history.messages_sync, history.clear_sync)),
    ):
        with pytest.raises(TypeError, match="unknown option `owner`"):
            call(*arguments, owner={"user": "ana"})


@pytest.mark.parametrize("prompt", [None, "Hello"])
def test_a_reply_of_pydantic_ai_reads_nothing_of_another_users_chat(fastpaca, proxy, prompt):
    history = FastpacaHistory(fastpaca, owned_by=lambda ctx: {"user": ctx.deps})
    agent = Agent(TestModel(), capabilities=[history])
    fastpaca.conversation("chat", owned_by={"user": "ana"}).append(user("Code 5150"))
    history.reply_sync(agent, conversation_id="chat", deps="ana").wait()
    with pytest.raises(Refused, match="moved_on"):
        history.reply_sync(agent, conversation_id="chat", deps="ana")
    requests = []
    proxy.fault = requests.append
    fastpaca.url = proxy.url
    with pytest.raises(Refused, match="403 not_owner"):
        history.reply_sync(agent, prompt, conversation_id="chat", deps="ben")
    assert set(requests) == {"GET /v1/conversations/chat"}


def test_a_run_that_names_the_owner_claims_its_turn(fastpaca):
    history = FastpacaHistory(fastpaca, owned_by=lambda ctx: {"user": ctx.deps})
    chat = fastpaca.conversation("chat", owned_by={"user": "ana"})
    chat.append(user("Hello"))

    def stream():
        chat.append(user("Blue"), if_replying="queue")
        yield "Hi"

    chat.reply(stream(), format="text").wait()
    options = {"conversation_id": "chat", "deps": "ana", "reply_options": {"if_replying": "stop"}}
    assert history.reply_sync(Agent(TestModel()), **options).wait()["status"] == "completed"
    with pytest.raises(Refused, match="moved_on"):
        history.reply_sync(Agent(TestModel()), **options)


def test_a_run_cannot_turn_recall_off_if_only_the_adapter_names_an_owner(fastpaca):
    history = FastpacaHistory(fastpaca, owned_by={"tenant": "acme"}, others=lambda ctx: ctx.deps)
    agent = Agent(TestModel(), capabilities=[history])
    agent.run_sync("Code 5150", conversation_id="chat", deps={"user": "ana"})
    with pytest.raises(ValueError, match="names the user"):
        agent.run_sync("Hello", conversation_id="chat", deps=None)
    middleware = FastpacaMiddleware(fastpaca, owned_by={"tenant": "acme"})
    graph = create_agent(FakeListChatModel(responses=[]), [middleware.recall_others_tool()], middleware=[middleware])
    with pytest.raises(ValueError, match="names the user"):
        graph.invoke({"messages": ["Hello"]}, {"configurable": {"thread_id": "chat", "others": None}})
    assert fastpaca.get("chat")["last_seq"] == 2


@pytest.mark.parametrize(
    ("owned_by", "others"),
    [({"user": "ana"}, None), (lambda ctx: {"user": "ana"}, None), (lambda ctx: {"user": "ana"}, lambda ctx: None)],
)
def test_pydantic_ai_offers_no_recall_of_other_chats_if_that_is_off(fastpaca, caplog, owned_by, others):
    history = FastpacaHistory(fastpaca, owned_by=owned_by, others=others)
    agent = Agent(model := TestModel(), tools=[history.recall_others_tool()], capabilities=[history])
    agent.run_sync("Hello", conversation_id="chat")
    assert not model.last_model_request_parameters.function_tools and not caplog.text
    fastpaca.put("other", metadata={"user": "ben"})
    with pytest.raises(Refused, match="not_owner"):
        agent.run_sync("Hello", conversation_id="other")
    with pytest.raises(ValueError, match="owned_by"):
        Agent(model, capabilities=[FastpacaHistory(fastpaca, others=others)]).run_sync("Hello", conversation_id="other")
