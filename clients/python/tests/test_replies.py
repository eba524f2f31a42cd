import asyncio
import json
import threading

import anthropic
import httpx2
import openai
import pytest
from fastpaca import ATTEMPTS_MAX, Refused
from support import assistant, once, until, user

PIECES = ["We ", "have ", "seven."]


def server_sent_events(chunks):
    return "".join(f"event: {chunk.get('type', 'message')}\ndata: {json.dumps(chunk)}\n\n" for chunk in chunks)


def anthropic_chunks(pieces):
    usage = {"input_tokens": 1, "output_tokens": 1}
    message = {"id": "msg_1", "type": "message", "role": "assistant", "model": "m", "content": [], "usage": usage}
    return [
        {"type": "message_start", "message": message},
        {"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}},
        *({"type": "content_block_delta", "index": 0, "delta": {"type": "text_delta", "text": p}} for p in pieces),
        {"type": "content_block_stop", "index": 0},
        {"type": "message_delta", "delta": {"stop_reason": "end_turn"}, "usage": usage},
        {"type": "message_stop"},
    ]


def chat_chunks():
    def chunk(delta, finish=None):
        choice = {"index": 0, "delta": delta, "finish_reason": finish}
        return {"id": "c1", "object": "chat.completion.chunk", "created": 1, "model": "m", "choices": [choice]}

    return [chunk({"role": "assistant"}), *(chunk({"content": piece}) for piece in PIECES), chunk({}, "stop")]


def responses_chunks():
    part = {"type": "output_text", "text": "".join(PIECES), "annotations": []}
    item = {"type": "message", "id": "m1", "role": "assistant", "status": "completed", "content": [part]}
    at = {"item_id": "m1", "output_index": 0, "content_index": 0}
    return [
        {"type": "response.created", "response": {"id": "r1", "output": []}},
        {"type": "response.output_item.added", "output_index": 0, "item": item | {"content": []}},
        {"type": "response.content_part.added", **at, "part": part | {"text": ""}},
        *(
            {"type": "response.output_text.delta", **at, "delta": piece, "logprobs": [], "sequence_number": 0}
            for piece in PIECES
        ),
        {"type": "response.output_item.done", "output_index": 0, "item": item},
        {"type": "response.completed", "sequence_number": 0, "response": {"id": "r1", "output": [item]}},
    ]


PROVIDERS = {
    "anthropic": (anthropic.Anthropic, anthropic.AsyncAnthropic, lambda sdk: sdk.messages, anthropic_chunks(PIECES)),
    "openai-chat": (openai.OpenAI, openai.AsyncOpenAI, lambda sdk: sdk.chat.completions, chat_chunks()),
    "openai-responses": (openai.OpenAI, openai.AsyncOpenAI, lambda sdk: sdk.responses, responses_chunks()),
}


@pytest.fixture
def chat(fp):
    chat = fp.conversation("chat", "openai-chat")
    chat.append(user("How many?"))
    return chat


@pytest.mark.parametrize("helper", [False, True], ids=["create", "stream"])
@pytest.mark.parametrize("format", PROVIDERS)
def test_the_stream_of_an_sdk_becomes_a_message(fp, chat, format, helper):
    blocking, asynchronous, resource, chunks = PROVIDERS[format]
    transport = httpx2.MockTransport(lambda request: httpx2.Response(200, text=server_sent_events(chunks)))
    sdk, http = (asynchronous, httpx2.AsyncClient) if hasattr(fp, "loop") else (blocking, httpx2.Client)
    api = resource(sdk(api_key="unused", http_client=http(transport=transport)))
    arguments = {"model": "m", **chat.request(format=format)} | ({"max_tokens": 9} if format == "anthropic" else {})

    reply = chat.reply(api.stream(**arguments) if helper else api.create(stream=True, **arguments), format=format)
    assert len(list(reply)) >= len(chunks)
    assert (reply.wait()["status"], reply.wait()["seqs"]) == ("completed", [2])
    assert chat.request()["messages"][1]["content"] in ("We have seven.", [{"type": "text", "text": "We have seven."}])
    url = f"{fp.url}/v1/conversations/chat/replies/{reply.id}/stream"
    stored = httpx2.get(url, headers=fp.headers).text
    assert stored.count("data: {") == len(chunks) and "snapshot" not in stored


def test_a_reply_completes_without_a_reader_and_in_batches(proxied, proxy, chat):
    requests = []
    words = [f"{number} " for number in range(5_000)]
    has_ended = threading.Event()

    def stream():
        yield from words
        has_ended.set()

    def hold_chunks(request):
        """Otherwise the size of a batch would depend on the scheduler."""
        requests.append(request)
        if "/chunks" in request:
            has_ended.wait(1)

    proxy.fault = hold_chunks
    assert chat.reply(stream(), format="text").wait()["status"] == "completed"
    assert chat.messages()[-1] == assistant("".join(words))
    assert len(requests) < 100


@pytest.mark.parametrize("request_", ["PUT", "/chunks", "/end"])
def test_a_lost_response_changes_nothing(proxied, proxy, chat, request_):
    proxy.fault = once(request_, 0)
    assert list(chat.reply(PIECES, format="text")) == PIECES
    assert chat.messages()[1:] == [assistant("We have seven.")]


def test_a_reply_begins_before_the_model_is_called(chat, fastpaca_server):
    def call_model():
        with pytest.raises(Refused, match="409 replying"):
            fastpaca_server.append("chat", user("Hello?"))
        return PIECES

    assert chat.reply(call_model, id="r1", format="text").wait()["status"] == "completed"
    with pytest.raises(Refused, match="already begun"):
        chat.reply(call_model, id="r1", format="text")


def test_a_failing_provider_fails_the_reply_and_keeps_its_text(chat):
    def stream():
        yield "We "
        raise RuntimeError("overloaded")

    with pytest.raises(RuntimeError, match="overloaded"):
        list(chat.reply(stream(), format="text"))
    last = list(chat.events())[-1]
    assert (last["parts"][0]["text"], last["metadata"]["interrupted"]) == ("We ", "failed")
    assert last["metadata"]["reply"]["error"] == {"message": "overloaded", "type": "RuntimeError"}


def test_stopping_from_elsewhere_closes_the_provider(fp, chat, fastpaca_server):
    closed = threading.Event()
    may_continue = threading.Event()

    def blocking():
        try:
            yield "We "
            may_continue.wait(30)
            yield "never"
        finally:
            closed.set()

    async def silent():
        try:
            yield "We "
            await asyncio.Event().wait()
        finally:
            closed.set()

    stream = silent() if hasattr(fp, "loop") else blocking()
    reply = chat.reply(stream, format="text")
    chunks = iter(reply)
    assert next(chunks) == "We "
    assert [outcome["status"] for outcome in fastpaca_server.conversation("chat").stop()] == ["stopped"]
    assert list(chunks) == [] and reply.wait()["status"] == "stopped"
    may_continue.set()
    until(closed.is_set)
    assert chat.messages()[-1] == assistant("We ")


def test_the_outcome_has_the_message(chat):
    assert chat.reply(PIECES, format="text").wait()["messages"] == [assistant("We have seven.")]


def test_a_chunk_that_the_server_rejects_ends_the_reply(chat):
    reply = chat.reply([{"not": "text"}], format="text")
    with pytest.raises(Refused, match="400"):
        reply.wait()
    assert chat.append(user("Hello?"))["seq"] == 2


def test_a_writer_retries_for_longer_than_other_requests(proxied, proxy, chat):
    failures = iter(range(3 * ATTEMPTS_MAX))
    proxy.fault = lambda request: 0 if "/chunks" in request and next(failures, None) is not None else None
    assert chat.reply(PIECES, format="text").wait()["status"] == "completed"


def test_a_writer_goes_on_at_another_node(fp, proxy, chat, fastpaca_server):
    getattr(fp, "inner", fp).url = [proxy.url, fastpaca_server.url]

    def stream():
        yield "We "
        proxy.fault = lambda request: 0
        yield from PIECES[1:]

    assert chat.reply(stream, format="text").wait()["messages"] == [assistant("We have seven.")]
    assert fp.url == fastpaca_server.url


def test_a_function_that_geminis_sdk_runs_is_stored_with_its_result(fastpaca):
    class Response(dict):
        """As `GenerateContentResponse` of google-genai."""

        def __init__(self, part, history=None):
            super().__init__(candidates=[{"content": {"role": "model", "parts": [part]}, "finishReason": "STOP"}])
            self.function_calls = part.get("functionCall")
            self.automatic_function_calling_history = history

    question = {"role": "user", "parts": [{"text": "How many?"}]}
    call = {"role": "model", "parts": [{"functionCall": {"name": "stock", "args": {}}}]}
    result = {"role": "user", "parts": [{"functionResponse": {"name": "stock", "response": {"result": 7}}}]}
    chat = fastpaca.conversation("chat", "gemini")
    chat.append(question)
    chunks = [Response(call["parts"][0]), Response({"text": "Seven."}, [question, call, result])]
    assert list(chat.reply(chunks)) == chunks
    assert chat.messages() == [question, call, result, {"role": "model", "parts": [{"text": "Seven."}]}]


@pytest.mark.parametrize("convert", [dict, openai.types.responses.ResponseCompletedEvent.construct])
def test_the_instructions_that_a_stream_repeats_reach_only_the_caller(fastpaca, convert):
    *chunks, completed = responses_chunks()
    completed["response"]["instructions"] = "Ana eats no meat."
    chat = fastpaca.conversation("chat", "openai-responses")
    chat.append(user("What shall I cook?"))
    assert "no meat" in str(list(chat.reply([*chunks, convert(**completed)], id="r1")))
    stored = httpx2.get(f"{fastpaca.url}/v1/conversations/chat/replies/r1/stream", headers=fastpaca.headers).text
    assert "response.completed" in stored and "no meat" not in stored
