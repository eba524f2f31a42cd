"""Chats with Gemini's Interactions API, through Google's SDKs for Python and JavaScript.

`SEEDS` and `FASTPACA_SEED` work as in `test_chats.py`. With either, a chat has 40 turns with Gemini instead of 14.
"""

import itertools
from contextlib import closing, contextmanager

import pytest
from applications import AISDK, APPLICATIONS, GEMINI, Http, Python, google_client, picture
from chats import Chat
from fastpaca import Fastpaca
from prompts import Rejected
from provider import Provider, Says
from test_chats import IS_LONG_RUN, SEEDS, assert_no_faults
from tool_calls import tool_definition

TURNS = 40 if IS_LONG_RUN else 14
# An application and a model for each other format.
OTHERS = [
    (Python, "gpt-4.1"),
    (Python, "gpt-5.6"),
    (Python, "claude-sonnet-5-5"),
    (Http, "gemini-3-pro-preview"),
    (Http, "us.anthropic.claude-opus-5-5-v1:0"),
    (AISDK, "claude-sonnet-4-6"),
]
QUESTION = {"type": "user_input", "content": [{"type": "text", "text": "Where is it?"}]}

pytestmark = pytest.mark.filterwarnings("ignore:.*is deprecated")


@pytest.fixture(scope="module")
def fp():
    with Fastpaca.embedded() as fp:
        yield fp


@pytest.fixture(params=["python", "typescript"])
def client(request, typescript):
    return request.param


@contextmanager
def switched(chat, start, model):
    """Continues the chat with another application and model, and then returns to Gemini."""
    own = chat.application
    chat.finish_summaries()
    with closing(start(chat.fp, chat.provider.url)) as chat.application:
        chat.change(model=model)
        yield
        chat.finish_summaries()
    chat.application = own
    chat.change(model=GEMINI)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_chat_outgrows_its_context_and_switches_to_each_other_format_and_back(fp, client, seed):
    with Chat(fp, f"{client}-{seed}", seed, APPLICATIONS[client]) as chat:
        chat.change(model=GEMINI, context_tokens=7_000)
        # Recall matches the start of a word, so `crate1x1` would find a hundred other crates of such a long chat.
        chat.script.numbers = itertools.count(1_000)
        others = chat.random.sample(OTHERS, len(OTHERS))
        for turn in range(1, TURNS + 1):
            chat.ask()
            if turn % (TURNS // 7) == 0 and others:
                with switched(chat, *others.pop()):
                    chat.ask_plainly(rounds=2)
        chat.finish_summaries()
    assert_no_faults(chat)
    assert not others and not any(isinstance(call.outcome, Rejected) for call in chat.provider.calls)
    calls = [call for call in chat.calls if call.prompt.model.name == GEMINI]
    assert {call.request["stream"] for call in calls} == {False, True}
    assert any(id not in str(calls[-1].request["input"]) for id in chat.turns), "no turn was cut"
    assert any("asked about crates" in call.request["system_instruction"] for call in calls), "no summary was sent"


def test_a_chat_without_a_cut_keeps_its_thoughts_and_its_image_and_stores_its_usage(fp, client):
    with Chat(fp, f"whole-{client}", "1", APPLICATIONS[client]) as chat:
        chat.change(model=GEMINI, context_tokens=200_000)
        chat.ask_plainly(rounds=2, image=picture("crate"))
        chat.ask_plainly(rounds=2, streams=True)
        [last] = chat.ask_plainly()
    assert_no_faults(chat)
    kinds = [block.kind for block in last.prompt.blocks]
    assert (kinds.count("reasoning"), kinds.count("image")) == (6, 1)
    thoughts = [event["seq"] for event in chat.transcript() if event["parts"][0]["type"] == "thought"]
    bills = [fp.conversation(chat.id).sent(seq)["billed_tokens"] for seq in thoughts]
    assert bills == [call.outcome.input for call in chat.calls]


@pytest.mark.parametrize("streams", [False, True])
def test_a_request_that_is_too_long_is_shortened_and_sent_again(fp, client, streams):
    with Chat(fp, f"long-{client}-{streams}", "1", APPLICATIONS[client]) as chat:
        chat.change(model=GEMINI, context_tokens=200_000, summarises=False, recalls=False)
        chat.ask()
        while chat.calls[-1].prompt.tokens < 4_000:
            chat.ask()
        chat.change(overstated_tokens=196_500, summarises=False)
        rejected, accepted = chat.ask_plainly(streams=streams)
    assert_no_faults(chat)
    assert rejected.outcome.rule == "size" and accepted.outcome.input <= 3_500
    assert "interrupted" not in chat.transcript()[-1]["metadata"]


@pytest.fixture
def send():
    """Sends steps to the stand-in, which replies with a thought and a call."""

    def send(*steps, **more):
        request = {"model": GEMINI, "input": list(steps), "store": False} | more
        return [step.to_dict() for step in google.interactions.create(**request).steps]

    ids = itertools.count()
    with Provider(lambda prompt: Says(f"reply{next(ids)}", "", [("look_up", {})])) as provider:
        google = google_client(provider.url)
        yield send


def test_gemini_continues_a_turn_that_another_model_has_begun(fp, send):
    chat = fp.conversation("begun", "gemini-interactions", model=GEMINI)
    tools = [tool_definition("gemini-interactions", "look_up", "Describes a crate.")]
    thinking = {"type": "thinking", "thinking": "Hm.", "signature": "Y2xhdWRl"}
    call = {"type": "tool_use", "id": "toolu_1", "name": "look_up", "input": {}}
    result = {"type": "tool_result", "tool_use_id": "toolu_1", "content": "On the shelf."}
    chat.append(QUESTION)
    chat.append(
        [{"role": "assistant", "content": [thinking, call]}, {"role": "user", "content": [result]}], format="anthropic"
    )
    request = chat.request(tools=tools)
    assert "On the shelf." in str(request) and send(**request, tools=tools)


def test_the_stand_in_rejects_a_request_that_breaks_a_rule(send):
    thought, call = send(QUESTION)
    result = {"type": "function_result", "call_id": call["id"], "name": "look_up", "result": "7"}
    placeholder = {"type": "thought", "signature": "skip_thought_signature_validator"}
    send(QUESTION, thought, call, result)
    for error, steps, more in [
        ("store: false", [], {"store": True}),
        ("Extra inputs", [QUESTION | {"role": "user"}], {}),
        ("Corrupted", [thought | {"signature": thought["signature"][4:]}, call, result], {}),
        ("has changed", [thought | {"summary": []}, call, result], {}),
        ("missing its thought", [call, result], {}),
        ("missing its thought", [placeholder, call, result], {}),
        ("must name the function", [thought, call, result | {"name": "weigh"}], {}),
        ("number of function response", [thought, call, QUESTION], {}),
        ("immediately after", [thought, call, result, result], {}),
        ("last step", [thought, call], {}),
    ]:
        with pytest.raises(Exception, match=f"400.*{error}"):
            send(QUESTION, *steps, **more)
