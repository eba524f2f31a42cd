"""`complete`, and the retries that it shares with `reply`. tests/strict has whole chats with the real SDKs."""

import asyncio
from contextlib import nullcontext

import anthropic
import httpx2
import pytest
from fastpaca import AsyncFastpaca, Refused
from support import assistant, model_output, once, user
from test_requests import rejection

USAGE = {"input_tokens": 9}
RESPONSES = {
    "anthropic": {"role": "assistant", "content": [{"type": "text", "text": "Seven"}], "usage": USAGE},
    "openai-chat": {"choices": [{"message": assistant("Seven")}], "usage": USAGE},
    "openai-responses": {"output": [assistant("Seven")], "usage": USAGE},
    "gemini": {"candidates": [{"content": {"role": "model", "parts": [{"text": "Seven"}]}}], "usageMetadata": USAGE},
    "gemini-interactions": {"status": "completed", "steps": [model_output("Seven")], "usage": USAGE},
    "bedrock": {"output": {"message": {"role": "assistant", "content": [{"text": "Seven"}]}}, "usage": USAGE},
}
LONG = "Long. " * 400


class EventStreamError(Exception):
    """As botocore raises it inside a stream: without a status."""

    def __init__(self, message):
        super().__init__(message)
        self.response = {"Error": {"Code": "validationException", "Message": message}}


def begun(fp, format="anthropic", **options):
    chat = fp.conversation("chat", format, **options)
    chat.append([user("One"), assistant("Yes"), user("Two")], format="openai-chat")
    return chat


def model(*outcomes):
    """Repeats the last outcome."""

    def call(request):
        call.requests.append(request)
        outcome = outcomes[min(len(call.requests), len(outcomes)) - 1]
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    call.requests = []
    return call


@pytest.mark.parametrize("format", RESPONSES)
def test_complete_warns_of_a_retry_and_appends_the_response_with_its_receipt_and_usage(fastpaca, format, caplog):
    chat = begun(fastpaca, format)
    assert chat.complete(model(rejection(400, "E17"), RESPONSES[format])) is RESPONSES[format]
    assert "unchanged" in caplog.text
    *_, stored = chat.events()
    assert stored["parts"][0]["text"] == "Seven" and (stored.get("usage") or stored["metadata"]["usage"]) == USAGE
    assert "~same" in stored["metadata"]["window"]["receipt"]


def test_the_input_that_an_interaction_repeats_is_not_stored_again(fastpaca):
    chat = begun(fastpaca, "gemini-interactions")
    repeated = {"type": "user_input", "content": [{"type": "text", "text": "Two"}]}
    chat.complete(model({"status": "completed", "steps": [repeated, model_output("Seven")]}))
    assert [event["parts"][0]["text"] for event in chat.events()] == ["One", "Yes", "Two", "Seven"]


def test_an_asynchronous_function_is_awaited(fastpaca):
    async def call(request):
        return RESPONSES["anthropic"]

    async def run():
        async with AsyncFastpaca(fastpaca.url, fastpaca.key) as fp:
            await fp.conversation("chat", "anthropic").complete(call)

    chat = begun(fastpaca)
    asyncio.run(run())
    assert chat.get()["last_seq"] == 4


@pytest.mark.parametrize("streams", [False, True])
@pytest.mark.parametrize(
    ("fallback", "second", "raised"),
    [(True, rejection(400, "second"), 0), (True, TimeoutError(), 1), (False, TimeoutError(), 0)],
)
def test_the_first_rejection_is_raised_unless_a_retry_fails_in_another_way(fastpaca, streams, fallback, second, raised):
    chat = begun(fastpaca, fallback=fallback)
    errors = [rejection(400, "first"), second]
    call = model(*errors)
    with pytest.raises(type(errors[raised])) as caught:
        chat.reply(lambda: call(chat.request())).wait() if streams else chat.complete(call)
    assert caught.value is errors[raised] and (len(call.requests) > 1) == fallback


def test_an_error_event_after_geminis_first_words_fails_the_reply_and_is_not_retried(fastpaca):
    chat = begun(fastpaca, "gemini-interactions")
    call = model(
        [
            {"event_type": "step.start", "index": 0, "step": model_output("Seven")},
            {"event_type": "error", "error": {"code": "gateway_timeout", "message": "Deadline expired."}},
        ]
    )
    with pytest.raises(Exception, match="Deadline expired"):
        chat.reply(lambda: call(chat.request())).wait()
    *_, stored = chat.events()
    assert (stored["parts"][0]["text"], stored["metadata"]["interrupted"], len(call.requests)) == ("Seven", "failed", 1)


def test_a_stream_is_no_response(fastpaca):
    with pytest.raises(TypeError, match="reply"):
        begun(fastpaca).complete(model(iter([])))


def test_an_overflow_is_recorded_from_a_bedrock_stream_and_if_the_caller_insists(fastpaca):
    chat = begun(fastpaca, "bedrock")
    chat.request()
    assert chat.report_overflow(EventStreamError("Input is too long for requested model."))
    assert not chat.report_overflow(EventStreamError("E17")) and chat.report_overflow()


def test_a_step_ends_with_the_next_turn_unless_the_call_cannot_be_repeated(fastpaca, caplog):
    chat = begun(fastpaca)
    chat.append([assistant(LONG), user("Three")], format="openai-chat")
    chat.complete(model(rejection(400, "E1"), rejection(400, "E2"), RESPONSES["anthropic"]))
    chat.append(user("Four"))
    caplog.clear()
    assert LONG not in str(chat.request())
    probing = model(rejection(400, "E3"), RESPONSES["anthropic"])
    chat.complete(probing)
    assert [LONG in str(request) for request in probing.requests] == [True, False] and "E3" not in caplog.text
    chat.append(user("Five"))
    chat.complete(model(RESPONSES["anthropic"]))
    chat.append(user("Six"))
    assert LONG in str(chat.request())


def test_a_request_above_the_tokens_per_minute_is_shortened(fastpaca):
    chat = begun(fastpaca)
    chat.append([assistant("Long. " * 2_000), user("Three")], format="openai-chat")
    limited = model(rejection(429, "tokens per min (TPM): Limit 3000, Requested 4100"), RESPONSES["anthropic"])
    chat.complete(limited)
    assert len(str(limited.requests[1])) < 0.75 * len(str(limited.requests[0]))


class HTTPException(Exception):
    status_code = 400


@pytest.mark.parametrize("streams", [False, True])
@pytest.mark.parametrize("kind", ["own error", "long refusal", "own tool loop", "tool loop of the SDK"])
def test_only_one_rejected_model_call_is_repeated(fastpaca, streams, kind):
    result = user([{"type": "tool_result", "tool_use_id": "a", "content": "Paid."}])
    calls = []

    def call(request):
        calls.append(request)
        error = HTTPException() if kind == "own error" else rejection(400, "E17 " * 1_000)
        if kind == "long refusal":
            error.code = "new_policy"
        elif kind == "own tool loop":
            request["messages"].append(result)
        elif kind == "tool loop of the SDK":
            error.request = httpx2.Request("POST", fastpaca.url, json={"messages": [*request["messages"], result]})
        raise error

    chat = begun(fastpaca)
    with pytest.raises((HTTPException, anthropic.APIStatusError)):
        chat.reply(lambda: call(chat.request())).wait() if streams else chat.complete(call)
    assert len(calls) == 1


@pytest.mark.parametrize("streams", [False, True])
@pytest.mark.parametrize(
    ("method", "path", "body", "is_repeated"),
    [
        ("GET", "customers/7", None, False),
        ("POST", "search", {"q": "Two"}, False),
        ("POST", "gateway", {"history": [user("Two")]}, True),
        ("GET", "a.png", None, True),
    ],
)
def test_a_failed_request_to_another_service_is_no_rejection(fastpaca, streams, method, path, body, is_repeated):
    request = httpx2.Request(method, f"http://127.0.0.1/{path}", json=body)
    call = model(httpx2.HTTPStatusError("Not found", request=request, response=httpx2.Response(404)))
    chat = begun(fastpaca)
    chat.append(user("See http://127.0.0.1/a.png"))
    with pytest.raises(httpx2.HTTPStatusError):
        chat.reply(lambda: call(chat.request())).wait() if streams else chat.complete(call)
    assert (len(call.requests) > 1) == is_repeated


def test_a_request_that_an_sdk_has_made_up_for_its_error_does_not_count(fastpaca):
    error = rejection(400, "E17")
    error.request = httpx2.Request("GET", "http://127.0.0.1/sdk")
    assert begun(fastpaca).complete(model(error, RESPONSES["anthropic"]))


def stalled_stream():
    def body():
        yield b"Hello"
        raise httpx2.ReadTimeout("")

    with pytest.raises(httpx2.ReadTimeout) as raised:
        httpx2.Response(200, content=body()).read()
    return raised.value


@pytest.mark.parametrize(
    ("error", "is_retried"),
    [
        (rejection(502, "Bad Gateway"), True),
        (ConnectionResetError(), True),
        (httpx2.RemoteProtocolError("Server disconnected"), True),
        (httpx2.ReadTimeout(""), True),
        (httpx2.ReadTimeout("", request=httpx2.Request("GET", "http://127.0.0.1/rates")), False),
        (stalled_stream(), False),
        (BrokenPipeError(), False),
        (TimeoutError(), False),
        (rejection(400, "content_filter"), False),
        (ValueError("The function's own"), False),
    ],
)
def test_a_failed_probe_costs_at_most_its_own_turn(fastpaca, error, is_retried):
    chat = begun(fastpaca)
    chat.append([assistant(LONG), user("Three")], format="openai-chat")
    chat.complete(model(rejection(413, "Too large"), RESPONSES["anthropic"]))
    chat.append(user("Four"))
    call = model(error, RESPONSES["anthropic"])
    with nullcontext() if is_retried else pytest.raises(type(error)):
        chat.complete(call)
    assert len(call.requests) == 1 + is_retried
    if not is_retried:
        chat.append(user("Five"))
        chat.complete(call)
    assert [LONG in str(request) for request in call.requests] == [True, False]


def with_due_probe(fastpaca):
    chat = begun(fastpaca)
    chat.append([assistant(LONG), user("Three")], format="openai-chat")
    chat.complete(model(rejection(413, "Too large"), RESPONSES["anthropic"]))
    chat.append(user("Four"))
    return chat


def time_out_as_probe(request):
    assert LONG in str(request)
    raise TimeoutError


def test_no_worker_repeats_a_probe_that_has_got_no_verdict(fastpaca, proxied, proxy):
    with pytest.raises(TimeoutError):
        with_due_probe(fastpaca).complete(time_out_as_probe)
    requests = []
    proxy.fault = requests.append
    chat = proxied.conversation("chat", "anthropic")
    chat.complete(call := model(RESPONSES["anthropic"]))
    assert LONG not in str(call.requests)
    # The turns 2 and 4 have probes too, and the first is rejected.
    for rejections in ([rejection(413, "Too large")], []):
        requests.clear()
        chat.append(user("More"))
        chat.complete(model(*rejections, RESPONSES["anthropic"]))
        assert sum("/recovery" in request for request in requests) == 2 * len(rejections)


@pytest.mark.parametrize("uses_complete", [False, True])
def test_a_reply_that_first_logs_its_request_still_sends_the_probe(fastpaca, uses_complete):
    def stream():
        chat.request()
        if uses_complete:
            chat.complete(call)
        else:
            call(chat.request("Be brief."))
        return []

    chat = with_due_probe(fastpaca)
    call = model(RESPONSES["anthropic"])
    chat.reply(stream, format="text").wait()
    assert [LONG in str(request) for request in call.requests] == [True]


def test_a_probe_whose_announcement_is_rejected_is_sent_at_most_twice(proxied, proxy):
    chat = with_due_probe(proxied)
    rejected = b'HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\n{"error": "invalid_request", "message": ""}'
    proxy.fault = lambda request: rejected if "/recovery" in request else None
    for _ in range(2):
        with pytest.raises(TimeoutError):
            chat.complete(time_out_as_probe)
    chat.complete(call := model(RESPONSES["anthropic"]))
    assert LONG not in str(call.requests)


def test_probes_are_asked_for_within_a_turn_too_and_an_older_server_costs_no_warning(proxied, proxy, caplog):
    requests = []
    proxy.fault = requests.append
    begun(proxied).complete(model(RESPONSES["anthropic"]))
    assert any("probe=true&probe_in_turn=true" in request for request in requests)
    for names, warns in (("probe_in_turn", False), ("probe_in_turn, other", True)):
        response = f"HTTP/1.1 200 OK\r\nfastpaca-ignored: {names}\r\nconnection: close\r\n\r\n{{}}"
        proxy.fault = once("GET", response.encode())
        proxied.get("chat")
        assert ("parameters: other" in caplog.text) == warns and "probe_in_turn" not in caplog.text


def complete_after(fastpaca, chat, change):
    def call(request):
        change(fastpaca.conversation("chat", "openai-chat"))
        return RESPONSES["openai-chat"]

    chat.complete(call)


@pytest.mark.parametrize(
    "change",
    [
        lambda chat: chat.append(user("Three"), rewind_to=2),
        lambda chat: chat.edit(3, user("Three")),
        lambda chat: chat.remove(3),
        lambda chat: (chat.edit(1, user("First")), chat.rewind(-2)),
    ],
    ids=["replaced", "edited", "removed", "copied and rewound"],
)
def test_a_response_to_a_message_that_is_gone_is_not_stored(fastpaca, change):
    chat = begun(fastpaca, "openai-chat", token_budget=1, context_tokens=8_000)
    chat.note("progress", 1)
    with pytest.raises(Refused, match="moved_on"):
        complete_after(fastpaca, chat, change)
    assert "Seven" not in str(list(chat.events()))


@pytest.mark.parametrize(
    "change",
    [
        lambda chat: (chat.note("progress", 2), chat.update(metadata={"title": "Numbers"})),
        lambda chat: chat.append(user("Three")),
        lambda chat: chat.remove(2),
        lambda chat: chat.rewind(3),
        lambda chat: (chat.edit(2, assistant("No")), chat.edit(1, user("First"))),
    ],
    ids=["note and title", "new message", "older one removed", "note rewound", "older ones edited"],
)
def test_other_changes_do_not_cost_the_response(fastpaca, change):
    chat = begun(fastpaca, "openai-chat")
    chat.note("progress", 1)
    complete_after(fastpaca, chat, change)
    assert chat.messages()[-1] == assistant("Seven")


def test_constant_appends_do_not_cost_the_response(fastpaca, proxy, fastpaca_server):
    chat = begun(fastpaca, "openai-chat")
    fastpaca.url = proxy.url
    proxy.fault = lambda request: fastpaca_server.append("chat", user("More")) and None
    chat.complete(lambda _: RESPONSES["openai-chat"])
    assert chat.messages().count(assistant("Seven")) == 1
