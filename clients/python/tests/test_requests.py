"""What a handle does around a model call: receipts, overflows, cache breakpoints and recall."""

import json
from typing import get_args

import anthropic
import httpx2
import openai
import pytest
from fastpaca import Format
from support import assistant, user
from test_replies import anthropic_chunks, responses_chunks, server_sent_events

MODEL = "claude-sonnet-5-5"
HOUR = {"type": "ephemeral", "ttl": "1h"}
TOO_LONG = {"type": "error", "error": {"message": "prompt is too long: 9000 tokens > 4000 maximum"}}
THOUGHT = assistant([{"type": "thinking", "thinking": "", "signature": "c2ln"}, {"type": "text", "text": "Seven."}])


def receipts(chat):
    return [event["metadata"].get("window", {}).get("receipt") for event in chat.events()]


def rejection(status, body):
    response = httpx2.Response(status, request=httpx2.Request("POST", "http://127.0.0.1"))
    return anthropic.APIStatusError("Rejected", response=response, body=body)


def long_chat(fp, format="anthropic"):
    chat = fp.conversation("chat", format, model=MODEL, context_tokens=20_000, output_tokens=500)
    chat.append([say(f"Crate {number}:" + " stock" * 200) for number in range(15) for say in (user, assistant)])
    chat.append(user("How many?"))
    return chat


@pytest.mark.parametrize("how", ["append", "sync", "reply", "reply of a function"])
def test_reasoning_stays_until_the_instructions_change(fp, fastpaca_server, how):
    chat = fp.conversation("chat", "anthropic")
    history = [user("How many?")]
    chat.sync(history)
    chunks = anthropic_chunks([])
    chunks[0]["message"]["model"] = MODEL
    chunks[1]["content_block"] = THOUGHT["content"][0]
    chunks[3:3] = [chunk | {"index": 1} for chunk in anthropic_chunks(["Seven."])[1:4]]
    if how == "reply of a function":
        other = fastpaca_server.conversation("chat", "anthropic")
        assert list(chat.reply(lambda: other.request("Be brief.") and chunks)) == chunks
    else:
        chat.request("Be brief.")
    if how == "reply":
        assert list(chat.reply(chunks)) == chunks
    elif how == "append":
        chat.append(THOUGHT | {"model": MODEL})
    elif how == "sync":
        chat.sync([*history, THOUGHT | {"model": MODEL}])
    chat.append(user("Sure?"))
    assert "c2ln" in str(chat.request("Be brief.")) and "c2ln" not in str(chat.request("Be kind."))


def test_only_the_response_to_a_request_gets_its_receipt(fastpaca):
    chat = fastpaca.conversation("chat", "openai-responses")
    chat.append(user("How many?"))
    receipt = chat.window(format=chat.format)["receipt"]
    call = {"call_id": "c", "name": "count", "arguments": "{}"}
    chat.request(), chat.request()
    chat.note("rating", 5)
    chat.append(assistant("One moment."))
    chat.append({"type": "function_call", **call}, {"type": "function_call_output", "call_id": "c", "output": "7"})
    chat.append(assistant("An operator."))
    assert receipts(chat) == [None, None, receipt, receipt, None, None]


def test_a_handle_does_not_guess_between_two_requests(fastpaca):
    chat = fastpaca.conversation("chat", "anthropic")
    chat.append(user("How many?"))
    chat.request("Be brief."), chat.request("Write a title.")
    chat.append(THOUGHT, user("Sure?"))
    # This call fails, and the user goes on.
    chat.request()
    chat.append(user("Hello?"))
    receipt = chat.window(format=chat.format)["receipt"]
    chat.request()
    chat.append(THOUGHT)
    assert receipts(chat) == [None, "changed", None, None, receipt]


def test_an_overflow_is_reported_and_other_errors_are_not(fp):
    chat = long_chat(fp)
    before = chat.request()
    version = chat.get()["version"]
    for error in (TimeoutError(TOO_LONG), rejection(429, TOO_LONG), rejection(400, {"message": "no such model"})):
        assert not chat.report_overflow(error)
    assert chat.get()["version"] == version and chat.report_overflow(rejection(400, TOO_LONG))
    assert len(str(chat.request())) < len(str(before)) / 2


@pytest.mark.parametrize("rejections", [1, 2])
def test_a_reply_calls_its_function_once_more_after_an_overflow(fastpaca, rejections):
    chat = long_chat(fastpaca, "openai-responses")
    sizes = []
    error = {"type": "error", "error": {"code": "context_length_exceeded", "message": "Your input exceeds the context"}}

    def respond(request):
        sizes.append(len(request.content))
        chunks = [responses_chunks()[0], error] if len(sizes) <= rejections else responses_chunks()
        return httpx2.Response(200, text=server_sent_events(chunks))

    model = openai.OpenAI(api_key="unused", http_client=httpx2.Client(transport=httpx2.MockTransport(respond)))
    reply = chat.reply(lambda: model.responses.create(model="m", stream=True, **chat.request()))
    if rejections == 1:
        assert reply.wait()["status"] == "completed" and receipts(chat)[-1] not in (None, "changed")
    else:
        with pytest.raises(openai.APIError):
            reply.wait()
    assert len(sizes) == 2 and sizes[1] < sizes[0]


def test_a_reply_that_has_output_is_not_repeated(fastpaca):
    chat = long_chat(fastpaca)
    calls = []

    def stream():
        calls.append(chat.request())
        yield "We "
        raise rejection(400, TOO_LONG)

    with pytest.raises(anthropic.APIError):
        chat.reply(stream, format="text").wait()
    chat.append(user("Go on."))
    assert len(calls) == 1 and len(str(chat.request())) < len(str(calls[0])) / 2


@pytest.mark.parametrize(
    ("format", "expected"),
    [
        ("anthropic", [{"type": "text", "text": "Rules.", "cache_control": HOUR}]),
        ("openai-chat", [{"type": "text", "text": "Rules.", "cache_control": HOUR}]),
        ("bedrock", [{"text": "Rules."}, {"cachePoint": {"type": "default", "ttl": "1h"}}]),
        ("ai-sdk", [{"role": "system", "content": "Rules.", "providerOptions": {"anthropic": {"cacheControl": HOUR}}}]),
    ],
)
def test_instructions_get_a_breakpoint_and_a_sync_keeps_the_callers(fastpaca, format, expected):
    def system(request):
        return request.get("system") or request["messages"][0]["content"]

    options = {"model": MODEL, "context_tokens": 9_000}
    chat = fastpaca.conversation("chat", format, **options)
    question = {"role": "user", "content": [{"text": "Hi."}]}
    question = question if format == "bedrock" else user("Hi.")
    chat.sync([*expected, question] if format == "ai-sdk" else [{"role": "system", "content": expected}, question])
    assert system(chat.request()) == expected and chat.request(format="openai-responses")["instructions"] == "Rules."
    assert system(fastpaca.conversation("chat", format, cache_ttl="1h", **options).request("Rules.")) == expected


@pytest.mark.parametrize("format", ["anthropic", "openai-chat", "bedrock"])
def test_the_breakpoints_of_instructions_count_without_a_context_size(fastpaca, format):
    name = "cachePoint" if format == "bedrock" else "cache_control"
    marked = [{"type": "text", "text": "Rules.", name: {"type": "ephemeral"}}]
    if format == "bedrock":
        marked = [{"text": "Rules."}, {name: {"type": "default"}}]
    chat = fastpaca.conversation("chat", format, family="claude", cache_ttl="5m")
    chat.append(user("One."), {"role": "assistant", "content": "Yes."}, user("Two."), format="openai-chat")
    request = chat.request(marked * 3)
    assert str(request).count(name) == 4 and name in str(request["messages"][-1])


@pytest.mark.parametrize("policy", ["auto", "last_n"])
def test_a_receipt_changes_if_the_shape_of_the_system_prompt_does(fastpaca, policy):
    chat = fastpaca.conversation("chat", "anthropic", context_tokens=9_000, policy=policy)
    chat.append({"role": "system", "content": "Stored."}, user("Hi."))
    shapes = {}
    for instructions in ("Rules.", [{"type": "text", "text": "Rules."}]):
        for marks in (0, 3):
            tools = [
                {"name": f"t{at}", "input_schema": {}} | ({"cache_control": HOUR} if at < marks else {})
                for at in range(3)
            ]
            is_joined = isinstance(chat.request(instructions, tools=tools)["system"], str)
            assert shapes.setdefault(chat._inner._requests.newest.split(".")[0], is_joined) == is_joined


@pytest.mark.parametrize("format", get_args(Format))
def test_the_server_recognises_the_recall_tool(fastpaca, format):
    chat = long_chat(fastpaca)
    options = {"format": format, "context_tokens": 3_000}
    assert "recall_conversation" in str(chat.request(tools=[chat.recall_tool(format)], **options))
    assert "recall_conversation" not in str(chat.request(**options))


def test_recall_takes_whatever_a_model_sends(fp):
    chat = long_chat(fp)
    assert "Crate 3:" in chat.recall({"seq": 7.0, "query": None}) and "Crate 14" in chat.recall('{"query": "crate 14"}')
    assert len(chat.recall({"query": "stock"}, max_tokens=200)) < len(chat.recall({"query": "stock"}))
    for arguments in (None, "", "{", "[1]", json.dumps({"seq": "first"}), {"seq": -1}, {"query": "a " * 5_000}):
        assert "Crate 3:" not in (text := chat.recall(arguments)) and text


def test_a_breakpoint_of_the_instructions_reaches_openai_responses(fastpaca):
    marked = [{"type": "input_text", "text": "Be brief.", "prompt_cache_breakpoint": {"mode": "explicit"}}]
    chat = fastpaca.conversation("chat", "openai-responses", context_tokens=20_000)
    chat.sync([{"role": "system", "content": marked}, user("Hello.")])
    request = chat.request()
    assert request["input"][0] == {"role": "developer", "content": marked} and "instructions" not in request
