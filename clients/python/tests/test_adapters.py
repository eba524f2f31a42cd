"""What every adapter must do."""

import asyncio
import json
import os
import re
import subprocess
import sys

import agents_under_test
import pytest
from agents_under_test import INSTRUCTIONS, LangChain, OpenAIAgents, PydanticAI
from fastpaca import Refused
from langgraph.checkpoint.memory import InMemorySaver
from pydantic_ai import ImageUrl
from support import GIF, LAST_N, MARKER, PHOTO, assistant, until, user, without_markers

SYSTEM = ("system", INSTRUCTIONS)
AGENTS = {
    "langchain": lambda blocking, _, **settings: LangChain(blocking, **settings),
    "langchain-checkpointed": lambda _, client, **settings: LangChain(client, InMemorySaver(), True, **settings),
    "agents": lambda blocking, _, **settings: OpenAIAgents(blocking, **settings),
    "agents-streamed": lambda _, client, **settings: OpenAIAgents(client, streamed=True, **settings),
    "pydantic-ai": lambda _, client, **settings: PydanticAI(client, **settings),
}


@pytest.fixture(params=AGENTS)
def create(request, fastpaca, async_fastpaca):
    return lambda **settings: AGENTS[request.param](fastpaca, async_fastpaca, **settings)


@pytest.fixture
def chat(fastpaca):
    return fastpaca.conversation("chat", "anthropic")


def texts(seen, role):
    return [text for kind, text in seen if kind == role]


def assert_paired(seen):
    assert texts(seen, "call") == [result.split()[0] for result in texts(seen, "result")]


@pytest.mark.parametrize("framework", [LangChain, OpenAIAgents, PydanticAI])
def test_another_process_continues(fastpaca, framework):
    agent = framework(fastpaca)
    agent.ask("First?", pages=1)
    command = [sys.executable, agents_under_test.__file__, framework.__name__, "Second?"]
    env = os.environ | {"FASTPACA_URL": fastpaca.url, "FASTPACA_API_KEY": fastpaca.key}
    seen = [tuple(pair) for pair in json.loads(subprocess.check_output(command, env=env))]
    assert seen == [*agent.inputs[-1], ("assistant", "Done."), ("user", "Second?")]
    assert [role for role, _ in seen] == ["system", "user", "call", "result", "assistant", "user"]


def test_an_adapter_without_options_keeps_the_first_message_and_marks_the_cut(create):
    agent = create()
    agent.ask("I am allergic to latex.")
    for _ in range(5):
        agent.ask("stock " * 2_000)
    assert "latex" in str(agent.inputs[-1]) and MARKER in str(agent.inputs[-1])


def test_old_turns_leave_the_input_and_stay_in_the_log(create, chat):
    agent = create(token_budget=100, policy=LAST_N)
    prompts = [f"Question {number}:" + " stock" * 20 for number in range(6)]
    for prompt in prompts:
        agent.ask(prompt)
        chat.note("rating", 5)
    assert agent.inputs[-1][0] == SYSTEM
    assert texts(agent.inputs[-1], "user") in (prompts[-2:], prompts[-3:], prompts[-4:])
    assert [event["role"] for event in chat.events() if not event.get("taken_back")] == [
        "user",
        "assistant",
        "assistant",
    ] * 6
    # Any other reader can use the log.
    chat.append({"role": "user", "content": "And now?"})
    assert [message["role"] for message in chat.request(budget_tokens=5_000)["messages"]].count("user") == 7
    agent.ask("Hello?")
    assert texts(agent.inputs[-1], "user")[-2:] == ["And now?", "Hello?"]


def test_a_long_run_keeps_its_task_and_calls_keep_their_results(create, chat):
    agent = create(token_budget=250, policy=LAST_N)
    agent.ask("Read it all.", pages=8)
    for page, seen in enumerate(agent.inputs[1:]):
        assert seen[:2] == [SYSTEM, ("user", "Read it all.")] and f"page-{page}:" in seen[-1][1]
        assert_paired(seen)
    assert "page-0:" not in str(agent.inputs[-1]) and len(chat.messages()) == 18


def test_an_oversized_result_is_shortened(create):
    agent = create(token_budget=400)
    agent.ask("Read it.", pages=1, words=2_000)
    [result] = texts(agent.inputs[-1], "result")
    assert "characters omitted" in result and len(result) < 2_000
    assert_paired(agent.inputs[-1])


def test_an_oversized_user_message_raises_and_blocks_nothing(create):
    agent = create(token_budget=100)
    with pytest.raises(Refused, match="over_budget"):
        agent.ask("stock " * 500, pages=1)
    agent.ask("Shorter?")
    assert agent.inputs[-1][-1][1].endswith("Shorter?") and "stock " * 100 not in str(agent.inputs[-1])


def test_the_turn_after_an_oversized_user_message_has_the_history(create, chat):
    agent = create(token_budget=400)
    agent.ask("I am Noor.")
    chat.append(user("stock " * 2_000), assistant("Read."))
    agent.ask("And section 2?")
    asked = texts(agent.inputs[-1], "user")
    assert (asked[0], asked[-1]) == ("I am Noor.", "And section 2?") and "characters omitted" in asked[1]


def test_summaries_reach_the_model(create, fastpaca):
    # `asyncio.run` would cancel the background work of an asynchronous client, so this one writes the summary.
    agent = create(token_budget=400)
    for number in range(4):
        agent.ask(f"Question {number}:" + " stock" * 80)
    assert fastpaca.conversation("chat", summarise=lambda prompt: "All about stock.").summarise()
    agent.ask("And now?")
    system = "\n".join(texts(agent.inputs[-1], "system"))
    assert system.split() == f"{INSTRUCTIONS} All about stock.".split() and "Question 1" not in str(agent.inputs[-1])


@pytest.mark.parametrize("framework", [LangChain, OpenAIAgents, PydanticAI])
def test_summaries_are_written_in_the_background(fastpaca, framework):
    agent = framework(fastpaca, token_budget=400, summarise=lambda prompt: "All about stock.")
    for number in range(5):
        agent.ask(f"Question {number}:" + " stock" * 80)
    until(lambda: "All about stock." in str(fastpaca.window("chat")))


def test_redacted_words_never_reach_the_model(create, chat):
    agent = create()
    agent.ask("My passport is X1234567.")
    agent.ask("Read it.", pages=2)
    for seq in (1, 5, 6):
        chat.redact(seq)
    agent.ask("And now?")
    assert not any(word in str(agent.raw) for word in ("X1234567", "page-0", "page-1"))
    assert [result.split()[1] for result in texts(agent.inputs[-1], "result")] == ["erased"]
    assert_paired(agent.inputs[-1])

    chat.erase()
    with pytest.raises(Refused, match="409 erased"):
        agent.ask("Still there?")


@pytest.mark.parametrize("framework", [LangChain, OpenAIAgents, PydanticAI])
def test_the_model_gets_the_file_of_a_link(fastpaca, framework):
    album = fastpaca.conversation("album", "openai-chat")
    agent = framework(fastpaca)
    album.append(PHOTO)
    image = album.messages(media="link")[0]["content"][0]
    link = fastpaca.file_url(image["image_url"]["url"])

    def prompt_with(link):
        return {
            LangChain: [{"type": "image_url", "image_url": {"url": link}}],
            OpenAIAgents: [user([{"type": "input_text", "text": "Look."}, {"type": "input_image", "image_url": link}])],
            PydanticAI: [ImageUrl(link)],
        }[framework]

    for prompt in (prompt_with(link), "And now?"):
        agent.ask(prompt)
        assert "/files/" not in str(agent.raw) and (GIF in str(agent.raw) or "GIF89a" in str(agent.raw))
    # The application's key must not open another conversation for a user.
    for unsigned in (link.split("?")[0], link.replace("link=1", "link=2")):
        with pytest.raises((ValueError, Refused), match=r"another conversation|401"):
            agent.ask(prompt_with(unsigned))


def test_policies_that_change_messages_are_rejected(create):
    with pytest.raises(ValueError, match="strip_tool_results"):
        create(policy={"strategy": "strip_tool_results"})


def test_pinned_and_shortened_messages_of_another_writer_reach_the_model_once(create, fastpaca):
    chat = fastpaca.conversation("chat", "anthropic", policy="auto")
    chat.append(user("Count the stock."))
    for page in range(24):
        call = {"type": "tool_use", "id": f"c{page}", "name": "look_up", "input": {}}
        result = {"type": "tool_result", "tool_use_id": f"c{page}", "content": f"page-{page}:" + " stock" * 200}
        chat.append(assistant([call]))
        chat.append(user([result]), pin=page == 0)
    chat.append(assistant("Counted."))
    agent = create(context_tokens=3_000)
    agent.ask("And now?", pages=1)
    for seen in agent.inputs:
        seen = without_markers(seen)
        assert seen[:2] == [SYSTEM, ("user", "Count the stock.")] and texts(seen, "user").count("And now?") == 1
        assert "page-0: stock" in seen[2][1] and "page-1:" not in str(seen) and str(seen).count("stock") < 2_100
        assert_paired(seen)


@pytest.mark.parametrize("framework", [LangChain, OpenAIAgents, PydanticAI])
def test_a_retry_of_a_shortened_user_message_does_not_store_it_again(fastpaca, chat, framework, monkeypatch):
    agent = framework(fastpaca, context_tokens=1_000)
    prompt = "Read" + " this" * 2_000
    agent.ask("Hello.")
    with monkeypatch.context() as failing, pytest.raises(ZeroDivisionError):
        failing.setattr(agent, "step", lambda *_: 1 / 0)
        agent.ask(prompt)
    agent.ask(prompt)
    assert str(agent.inputs[-1]).count("Read this") == 1 and "characters omitted" in agent.inputs[-1][-1][1]
    assert [event["role"] for event in chat.events()] == ["user", "assistant"] * 2


def test_the_model_sees_a_gap_and_recalls_what_has_left_the_window(create, chat, fastpaca):
    fastpaca.conversation("other").append(user("The code of the safe is 1111."))
    agent = create(context_tokens=2_000, recalls=True)
    for prompt in ("Count the stock.", "The code of the safe is 4711.", *["More" + " stock" * 250] * 8):
        agent.ask(prompt)
    agent.ask("What is the code?", recalls={"query": "safe code", "conversation": "other"})
    before, after = agent.inputs[-2:]
    assert "4711" not in str(before) and sum("recall_conversation" in text for text in texts(before, "user")) == 1
    assert "4711" in texts(after, "result")[0] and "1111" not in str(after)
    assert sum(event["role"] == "user" for event in chat.events()) == 11


@pytest.mark.parametrize("role", ["user", "tool"])
@pytest.mark.parametrize("framework", [LangChain, OpenAIAgents, PydanticAI])
def test_the_model_is_not_called_without_a_message_that_was_lost(fastpaca, framework, role, monkeypatch):
    agent = framework(fastpaca, context_tokens=10_000)
    exchange = fastpaca._http.exchange
    agent.ask("Hello.")

    def losing(method, path, body, *more, **options):
        for field in {"messages", "events"} & set(body if isinstance(body, dict) else ()):
            lost = {"role": "system", "content": "Lost."}
            body[field] = [lost if event.get("role", "tool") == role else event for event in body[field]]
        return exchange(method, path, body, *more, **options)

    monkeypatch.setattr(fastpaca._http, "exchange", losing)
    with pytest.raises(RuntimeError, match="the model would not get"):
        agent.ask("Read it.", pages=1)
    assert len(agent.inputs) == (1 if role == "user" else 2)


@pytest.fixture
def queues_in_tools(chat, monkeypatch):
    def look_up(page: int, words: int) -> str:
        """Returns a page."""
        chat.append(user("And in blue?"), if_replying="queue", idempotency_key="blue")
        return f"page-{page}"

    monkeypatch.setattr(agents_under_test, "look_up", look_up)


def test_a_message_that_is_queued_while_a_tool_runs_joins_after_its_result(create, queues_in_tools):
    agent = create()
    agent.ask("First?", pages=2)
    # The Agents SDK keeps the input of a run to itself.
    assert isinstance(agent, OpenAIAgents) or agent.inputs[1][-1] == ("user", "And in blue?")
    agent.ask("Second?")
    assert texts(agent.inputs[-1], "user") == ["First?", "And in blue?", "Second?"]
    assert len(texts(agent.inputs[-1], "call")) == 2
    assert_paired(agent.inputs[-1])


def test_a_run_that_holds_the_turn_leaves_queued_messages_due(fastpaca, async_fastpaca, chat, queues_in_tools):
    agent = OpenAIAgents(async_fastpaca)
    agent.run = lambda prompt: asyncio.run(agent.session.run(agent.agent, prompt))
    agent.ask("First?", pages=2)
    assert [due["id"] for due in fastpaca.conversations(queue="due")] == ["chat"]
    agent.ask("And in blue?")
    assert agent.inputs[-1][-2:] == [("assistant", "Done."), ("user", "And in blue?")]


def tool_round(format, id):
    """A call of `look_up` for page 7, and its result."""
    name = "look_up"
    input = {"page": 7}
    function = {"name": name, "arguments": json.dumps(input)}
    return {
        "openai-chat": [
            {"role": "assistant", "tool_calls": [{"id": id, "type": "function", "function": function}]},
            {"role": "tool", "tool_call_id": id, "content": "edited"},
        ],
        "openai-responses": [
            {"type": "function_call", "call_id": id, **function},
            {"type": "function_call_output", "call_id": id, "output": "edited"},
        ],
        "anthropic": [
            assistant([{"type": "tool_use", "id": id, "name": name, "input": input}]),
            user([{"type": "tool_result", "tool_use_id": id, "content": [{"type": "text", "text": "edited"}]}]),
        ],
        "bedrock": [
            assistant([{"toolUse": {"toolUseId": id, "name": name, "input": input}}]),
            user([{"toolResult": {"toolUseId": id, "content": [{"text": "edited"}]}}]),
        ],
        "gemini": [
            {"role": "model", "parts": [{"functionCall": {"name": name, "args": input}}]},
            {"role": "user", "parts": [{"functionResponse": {"name": name, "response": {"result": "edited"}}}]},
        ],
        "gemini-interactions": [
            {"type": "function_call", "id": id, "name": name, "arguments": input},
            {"type": "function_result", "call_id": id, "name": name, "result": [{"type": "text", "text": "edited"}]},
        ],
    }[format]


def test_a_call_and_its_result_stay_paired_when_edits_give_them_other_formats(create, fastpaca, chat):
    agent = create()
    agent.ask("First?", pages=1)
    [id] = texts(agent.inputs[-1], "call")
    for format, at in [("openai-chat", 1), ("anthropic", 0), ("openai-responses", 1), ("openai-chat", 0)]:
        seq = list(chat.events(include_taken_back=False))[1 + at]["seq"]
        fastpaca.conversation("chat", format).edit(seq, tool_round(format, id)[at])
        agent.ask("Next?")
        assert agent.inputs[-1][2:5] == [("call", id), ("result", f"{id} edited"), ("assistant", "Done.")]
    assert re.search(r"page\W+7", str(agent.raw))


def test_the_tool_rounds_of_an_import_reach_the_model(create, fastpaca):
    part = {"type": "tool-look_up", "toolCallId": "c", "state": "output-available", "input": {}, "output": "edited"}
    reply = {"id": "a", "role": "assistant", "parts": [part, {"type": "step-start"}, {"type": "text", "text": "So."}]}
    fastpaca.conversation("chat", "ai-sdk").append(user("First?"), reply)
    fastpaca.conversation("chat", "ai-sdk").append(user("Second?"))
    for format in ("gemini", "gemini-interactions", "bedrock", "anthropic", "openai-responses"):
        fastpaca.conversation("chat", format).append(*tool_round(format, format))
    agent = create()
    agent.ask("Third?")
    seen = agent.inputs[-1]
    assert [role for role, _ in seen[1:]] == f"user call result assistant user {'call result ' * 5} user".split()
    assert texts(seen, "result") == [f"{id} edited" for id in texts(seen, "call")]


@pytest.mark.parametrize("framework", [LangChain, OpenAIAgents, PydanticAI])
@pytest.mark.parametrize("family", ["claude", "gpt", None])
def test_a_greeting_gets_an_opening_only_for_a_model_that_needs_one(fastpaca, chat, framework, family):
    chat.append({"role": "assistant", "content": "Welcome."})
    agent = framework(fastpaca, family=family)
    agent.ask("First?", pages=1)
    opening = [("user", "(The assistant speaks first.)")] if family == "claude" else []
    assert agent.inputs[0] == [SYSTEM, *opening, ("assistant", "Welcome."), ("user", "First?")]
    assert agent.inputs[1][:-2] == agent.inputs[0]


def test_the_window_asks_for_an_opening_for_a_bedrock_model_of_no_known_family(chat):
    chat.append({"role": "assistant", "content": "Welcome."})
    window = chat.window(model="amazon.titan-text-premier-v1:0")
    assert window["needs_opening"] and "family" not in window


def test_a_steering_message_reaches_the_model_as_the_users(create, fastpaca):
    steering = {"type": "steering-message", "id": "s", "parts": [{"type": "text", "text": "In Texas."}]}
    parts = [{"type": "text", "text": "Paris is"}, steering, {"type": "text", "text": "Hot."}]
    fastpaca.conversation("chat", "ai-sdk").append(user("First?"), {"id": "a", "role": "assistant", "parts": parts})
    agent = create()
    agent.ask("Next?")
    assert agent.inputs[-1][2:5] == [("assistant", "Paris is"), ("user", "In Texas."), ("assistant", "Hot.")]
