"""A list of messages that has missed some turns, or still has a removed message, as the input of a run."""

import pytest
from fastpaca import Refused
from fastpaca.langchain import FastpacaMiddleware
from langchain.agents.middleware import PIIMiddleware, before_model
from langchain_core.messages import HumanMessage, RemoveMessage, convert_to_openai_messages
from langchain_shop import OutageError, Shop, fail
from langgraph.graph import START, MessagesState, StateGraph
from test_pydantic_ai import Shop as PydanticShop
from test_pydantic_ai import said, scenario

TURNS = ["One", "1", "Two", "2", "Three", "3"]
as_objects_and_dictionaries = pytest.mark.parametrize("form", [list, convert_to_openai_messages])


def after_three_turns(shop, form):
    held = []
    shop.will("1", "2", "3")
    for text in TURNS[::2]:
        held = form(shop.ask(*held, text))
    return held


@as_objects_and_dictionaries
@pytest.mark.parametrize(("count", "new"), [(2, ["Old tab"]), (4, ["Old tab"]), (3, [])])
def test_langchain_rewinds_finished_turns_only_with_rewind(fastpaca, form, count, new):
    shop = Shop(fastpaca)
    stale = [*after_three_turns(shop, form)[:count], *new]
    version = fastpaca.get("chat")["version"]
    with pytest.raises(Refused, match=r"moved_on.*rewind"):
        shop.ask(*stale)
    assert fastpaca.get("chat")["version"] == version
    shop.config["configurable"]["rewind"] = True
    shop.ask(*stale)
    assert shop.stored() == [*TURNS[:count], *new, "Done."]


def test_a_node_without_a_checkpointer_rejects_a_stale_list(fastpaca):
    shop = Shop(fastpaca)
    stale = after_three_turns(shop, list)[:2]

    def ask(history):
        graph = StateGraph(MessagesState)
        graph.add_node("model", lambda state: {"messages": [history.invoke(shop.model, state["messages"])]})
        graph.add_edge(START, "model").compile().invoke({"messages": [*stale, "Old tab"]}, shop.config)

    with pytest.raises(Refused, match="moved_on"):
        ask(FastpacaMiddleware(fastpaca))
    ask(FastpacaMiddleware(fastpaca, rewind=True))
    assert shop.stored() == ["One", "1", "Old tab", "Done."]


@as_objects_and_dictionaries
def test_a_regenerate_and_a_failed_run_need_no_rewind(fastpaca, form):
    shop = Shop(fastpaca)
    held = form(shop.ask(*after_three_turns(shop, form)[:-1]))
    with pytest.raises(OutageError):
        shop.will([fail]).ask(*held, "Lost")
    shop.ask(*held, "Four")
    assert shop.stored() == [*TURNS[:-1], "Done.", "Four", "Done."]


@as_objects_and_dictionaries
def test_a_regenerate_may_repeat_only_the_last_user_message(fastpaca, form):
    shop = Shop(fastpaca)
    held = after_three_turns(shop, form)
    with pytest.raises(Refused, match="moved_on"):
        shop.ask(*held[:2], "Two")
    shop.ask(*held[:4], "Three")
    assert shop.stored() == [*TURNS[:-1], "Done."]


def test_a_graph_may_discard_a_turn_of_its_own_run(fastpaca):
    shop = Shop(fastpaca)
    held = after_three_turns(shop, list)

    def model(state):
        shop.history.invoke(shop.model, [*state["messages"], HumanMessage("Who should reply?")])
        return {"messages": [shop.history.invoke(shop.model, state["messages"])]}

    graph = StateGraph(MessagesState).add_node(model).add_edge(START, "model").compile()
    graph.invoke({"messages": [*held, "Four"]}, shop.config)
    assert shop.stored() == [*TURNS, "Four", "Done."]


def test_an_edit_by_id_needs_no_rewind(fastpaca):
    shop = Shop(fastpaca)
    held = after_three_turns(shop, list)
    shop.ask(*held[:2], HumanMessage("Second", id=held[2].id))
    assert shop.stored() == ["One", "1", "Second", "Done."]


def test_a_hook_that_removes_the_last_turn_needs_no_rewind(fastpaca):
    @before_model
    def forget(state, runtime):
        if state["messages"][-1].text == "Forget":
            return {"messages": [RemoveMessage(message.id) for message in state["messages"][-3:-1]]}

    shop = Shop(fastpaca, forget)
    shop.ask(*after_three_turns(shop, list), "Forget")
    assert shop.stored() == [*TURNS[:4], "Forget", "Done."]


def test_a_history_with_the_original_of_a_masked_message_is_not_stale(fastpaca):
    shop = Shop(fastpaca, PIIMiddleware("email")).will("1", "2", "3")
    held = []
    for text in ("One", "I am bob@example.com", "Three"):
        held += [text, ("assistant", shop.ask(*held, text)[-1].text)]
    assert shop.stored()[-3:] == ["2", "Three", "3"]


@as_objects_and_dictionaries
@pytest.mark.parametrize("seq", [1, 3, 6])
def test_a_removed_message_does_not_return_from_a_list(fastpaca, form, seq):
    shop = Shop(fastpaca)
    held = after_three_turns(shop, form)
    fastpaca.conversation("chat").remove(seq)
    # The user may say the same again.
    held = form(shop.ask(*held, "Two"))
    shop.ask(*held, "Five")
    assert shop.stored() == [*TURNS[: seq - 1], *TURNS[seq:], "Two", "Done.", "Five", "Done."]


@scenario
async def test_pydantic_ai_rewinds_finished_turns_only_with_rewind(fp):
    shop = PydanticShop(fp, "1", "2", "3", rewind=lambda ctx: ctx.deps)
    held = []
    for text in TURNS[::2]:
        held = (await shop.run(text, message_history=held)).all_messages()
    for prompt, count in [("Old tab", 2), ("Old tab", 4), ("Two", 2), (None, 1), (None, 3)]:
        with pytest.raises(Refused, match=r"moved_on.*rewind"):
            await shop.run(prompt, message_history=held[:count])
    assert await shop.log() == TURNS
    for prompt, count in [(None, 5), ("Three", 4)]:
        await shop.run(prompt, message_history=held[:count])
        assert await shop.log() == [*TURNS[:5], "Done."]
    await shop.run("Second", message_history=held[:2], deps=True)
    assert await shop.log() == ["One", "1", "Second", "Done."]


@scenario
async def test_a_page_regenerates_or_edits_an_earlier_turn_by_its_id(fp):
    shop = PydanticShop(fp, "1", "2")
    await shop.post(said("u1", "One"))
    await shop.post(said("u1", "One"), said("a1", "1", "assistant"), said("u2", "Two"))
    for text in ("One", "First"):
        await shop.post(said("u1", text))
        assert await shop.log() == [text, "Done."]
