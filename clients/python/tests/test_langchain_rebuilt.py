"""A hook that rebuilds messages without their IDs, or edits an earlier one, stores nothing twice and loses nothing."""

from contextlib import suppress

import pytest
import test_guards
from fastpaca.langchain import FastpacaMiddleware
from langchain.agents import create_agent
from langchain.agents import middleware as hooks
from langchain_core.messages import AIMessage, HumanMessage, RemoveMessage, ToolMessage
from langchain_shop import OutageError, Scripted, Shop, calls, fail
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph.message import REMOVE_ALL_MESSAGES
from support import assistant, user
from test_guards_verdicts import with_saver

chat = test_guards.chat


def in_memory(fastpaca, *guards, **options):
    return Shop(fastpaca, *guards, checkpointer=InMemorySaver(), **options)


def rebuilt(message):
    text = message.text.replace("bob@example.com", "[email]")
    if message.type == "tool":
        return ToolMessage(text, tool_call_id=message.tool_call_id)
    return AIMessage(text, tool_calls=message.tool_calls) if message.type == "ai" else HumanMessage(text)


def rebuilding(hook, types, last=0):
    def rebuild(state, runtime):
        messages = [rebuilt(each) if each.type in types else each for each in state["messages"][-last:]]
        return {"messages": [RemoveMessage(REMOVE_ALL_MESSAGES), *messages]}

    return getattr(hooks, hook)(rebuild)


@pytest.mark.parametrize("build", [Shop, with_saver])
@pytest.mark.parametrize("types", ["tool", "tool human ai"])
@pytest.mark.parametrize("hook", ["before_agent", "before_model", "after_model"])
def test_rebuilt_messages_are_stored_once(fastpaca, chat, hook, types, build):
    shop = build(fastpaca, rebuilding(hook, types))
    shop.ask("Yes.")
    shop.will(calls("pay", "notify"), calls("pay")).ask("Yes.")
    chat.append(user("And?"))
    shop.reply().wait()
    shop.ask("Yes.")
    rounds = ["c0:pay c1:notify", "c0=paid 1", "c1=sent", "c0:pay", "c0=paid 1"]
    said = ["Yes.", "Done.", "Yes.", *rounds, "Done.", "And?", "Done.", "Yes."]
    assert shop.seen() == said and sorted(shop.stored()) == sorted([*said, "Done."])
    assert not any(event.get("taken_back") for event in chat.events())


@pytest.mark.parametrize("build", [Shop, in_memory])
@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize(("types", "last"), [("tool", 0), ("tool human ai", 0), ("tool human ai", 3)])
def test_a_rebuilt_result_is_edited(fastpaca, types, last, fails, build):
    shop = build(fastpaca, rebuilding("before_model", types, last))
    shop.ask("Hello.")
    with suppress(OutageError):
        shop.will(calls("look_up"), [fail] if fails else "Done.").ask("Who?")
    shop.ask("Thanks.")
    said = ["Hello.", "Done.", "Who?", "c0:look_up", "c0=[email]", *["Done."] * (not fails), "Thanks."]
    assert shop.seen() == said and shop.stored() == [*said, "Done."]
    assert "bob@" not in str(shop.model.inputs)


@pytest.mark.parametrize("build", [Shop, in_memory])
def test_a_rebuilt_result_of_a_failed_run_is_edited(fastpaca, build):
    def time_out(state, runtime):
        if state["messages"][-1].type == "tool" and next(is_down, False):
            raise TimeoutError

    is_down = iter([True])
    shop = build(fastpaca, hooks.before_model(time_out), rebuilding("before_model", "tool"))
    with pytest.raises(TimeoutError):
        shop.will(calls("look_up")).ask("Who?")
    shop.ask("Well?")
    assert shop.seen() == ["Who?", "c0:look_up", "c0=[email]", "Well?"]


def test_a_rebuilt_reply_does_not_undo_its_redaction(fastpaca, chat):
    shop = in_memory(fastpaca, rebuilding("before_model", "human ai"))
    shop.will("Secret.").ask("One.")
    chat.redact(2)
    shop.ask("Two.")
    assert "Secret." not in shop.seen() + shop.stored()


def test_a_prefill_that_equals_a_stored_one_hides_no_new_message(fastpaca):
    shop = in_memory(fastpaca)
    shop.ask("One.")
    before = shop.agent.get_state(shop.config).config
    shop.ask("Two.", AIMessage("{"))
    shop.agent.invoke({"messages": ["Three.", AIMessage("{")]}, before)
    assert shop.seen() == ["One.", "Done.", "Three.", "{"]


def test_a_placeholder_replaces_no_result_that_the_graph_has_missed(fastpaca):
    def fill(state, runtime):
        *history, new = state["messages"]
        ids = [call["id"] for each in history for call in getattr(each, "tool_calls", ())]
        results = [ToolMessage("cancelled", tool_call_id=id) for id in ids]
        return {"messages": [RemoveMessage(REMOVE_ALL_MESSAGES), *history, *results, new]}

    shop = in_memory(fastpaca, hooks.before_agent(fill))
    shop.during["notify"] = fail
    with pytest.raises(OutageError):
        shop.will(calls("pay", "notify")).ask("Pay.")
    shop.ask("Well?")
    assert "c0=paid 1" in shop.seen()


@pytest.mark.parametrize("others", [[], [rebuilding("before_model", "")]])
def test_a_result_that_outer_middleware_replaces_is_not_redacted(fastpaca, chat, others):
    def pay():
        """Pays."""
        return "Receipt"

    def audit(request, handler):
        return ToolMessage("Tool error", tool_call_id=handler(request).tool_call_id)

    history = FastpacaMiddleware(fastpaca, token_budget=100_000, redact_guarded=True)
    model = Scripted(script=[calls("pay")], inputs=[])
    agent = create_agent(model, [pay], middleware=[hooks.wrap_tool_call(audit), history, *others])
    agent.invoke({"messages": ["Pay."]}, {"configurable": {"thread_id": "chat"}})
    assert "Receipt" in str(list(chat.events()))


def test_an_edit_of_the_state_keeps_what_others_have_appended_and_can_be_undone(fastpaca, chat):
    shop = in_memory(fastpaca)
    first = shop.ask("One.")[0]
    chat.append(user("Help!"), assistant("Hold on."))
    shop.ask("Two.")
    chat.append(assistant("Still there?"))
    for text in ("Changed.", "One."):
        shop.agent.update_state(shop.config, {"messages": [HumanMessage(text, id=first.id)]})
        shop.ask("And?")
        assert shop.seen()[:8] == [text, "Done.", "Help!", "Hold on.", "Two.", "Done.", "Still there?", "And?"]


@pytest.mark.parametrize("way", ["ask", "ask without input", "reply", "reply without input"])
@pytest.mark.parametrize("changed", ["One.", "Rude."])
def test_a_hook_that_edits_an_earlier_message_takes_no_waiting_one_with_it(fastpaca, chat, changed, way):
    def soften(state, runtime):
        return {"messages": [x.model_copy(update={"content": "***"}) for x in state["messages"] if x.text in words]}

    words = []
    shop = with_saver(fastpaca, hooks.before_model(soften))
    shop.will("Rude.").ask("One.")
    chat.append(user("Two."))
    words.append(changed)
    input = [] if "without" in way else ["And?"]
    shop.ask(*input) if "ask" in way else shop.reply(*input).wait()
    said = ["***" if text == changed else text for text in ("One.", "Rude.", "Two.", *input)]
    assert shop.seen() == said
    shop.ask("Three.")
    assert shop.stored() == [*said, "Done.", "Three.", "Done."]


@pytest.mark.parametrize("removes", [False, True])
def test_a_hook_that_edits_an_earlier_message_keeps_an_appended_one_that_has_its_reply(fastpaca, chat, removes):
    def soften(state, runtime):
        if state["messages"][-1].text != "Four.":
            return None
        first, *_, reply, _ = state["messages"]
        return {"messages": [first.model_copy(update={"content": "***"}), *[RemoveMessage(reply.id)] * removes]}

    shop = in_memory(fastpaca, hooks.before_model(soften))
    shop.ask("One.")
    chat.append(user("Two."))
    shop.ask("Three.")
    shop.ask("Four.")
    assert shop.stored() == ["***", "Done.", "Two.", "Three.", *["Done."] * (not removes), "Four.", "Done."]


def test_a_waiting_message_meets_the_guards_after_an_edit_of_the_state(fastpaca, chat):
    shop = in_memory(fastpaca, hooks.PIIMiddleware("email"))
    reply = shop.ask("One.")[-1]
    chat.append(user("I am ada@example.com") | {"id": "mine"})
    shop.agent.update_state(shop.config, {"messages": [AIMessage("Changed.", id=reply.id)]})
    shop.reply().wait()
    assert shop.seen() == ["One.", "Changed.", "I am [REDACTED_EMAIL]"]
    chat.redact("mine")
    assert "I am" not in str(shop.stored())


def clear_old_results(state, runtime):
    old = [message for message in state["messages"] if message.type == "tool" and message.text != "Cleared."]
    is_new_turn = state["messages"][-1].type == "human"
    return {"messages": [message.model_copy(update={"content": "Cleared."}) for message in old if is_new_turn]}


def test_an_edit_in_place_is_no_switch_that_keeps_a_branch_from_returning(fastpaca, chat):
    shop = in_memory(fastpaca, hooks.before_model(clear_old_results))
    shop.will(calls("pay")).ask("Pay.")
    chat.append(user("Help!"))
    before = shop.agent.get_state(shop.config).config
    shop.ask("One.")
    branch = shop.agent.get_state(shop.config).config
    shop.agent.invoke({"messages": ["Other."]}, before)
    shop.agent.invoke({"messages": ["Two."]}, branch)
    assert shop.seen() == ["Pay.", "c0:pay", "c0=Cleared.", "Done.", "Help!", "One.", "Done.", "Two."]


def test_a_switch_after_an_earlier_edit_still_keeps_the_other_branch_from_returning(fastpaca, chat):
    shop = in_memory(fastpaca)
    shop.ask("One.")
    chat.edit(1, user("First."))
    shop.ask("Two.")
    chat.rewind(4)
    chat.append(user("Help!"), assistant("Hold on."))
    chat.switch(6)
    chat.switch(8)
    *_, asked, reply = shop.ask("Three.")
    shop.ask(RemoveMessage(reply.id), HumanMessage("Four.", id=asked.id))
    assert shop.seen() == ["First.", "Done.", "Help!", "Hold on.", "Four."]


def test_edits_during_a_run_warn_of_no_rewind(fastpaca, chat, caplog):
    def clear_after_second_round(state, runtime):
        results = [message for message in state["messages"] if message.type == "tool"]
        return {"messages": [each.model_copy(update={"content": "Cleared."}) for each in results if len(results) > 9]}

    shop = in_memory(fastpaca, hooks.before_model(clear_after_second_round))
    shop.will(calls(*["pay"] * 9)).ask("Pay.")
    chat.append(assistant("Hold on."))
    shop.will(calls("pay")).ask("Again.")
    assert "Hold on." in shop.seen() and "including the appended events" not in caplog.text


@pytest.mark.parametrize("waits", [False, True])
def test_many_edits_copy_the_chat_only_once_unless_a_message_waits(fastpaca, chat, caplog, waits):
    shop = in_memory(fastpaca, hooks.before_model(clear_old_results))
    shop.will(calls(*["pay"] * 9)).ask("Pay.")
    chat.append(user("Help!") if waits else assistant("Hold on."))
    shop.ask("Well?")
    assert ("Help!" in shop.seen()) if waits else len(list(chat.events())) < 30
    assert ("including the appended events [13]" in caplog.text) != waits
