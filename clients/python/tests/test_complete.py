"""`complete`, and the retries that it shares with `reply`. tests/strict has whole chats with the real SDKs."""

import asyncio

import pytest
from fastpaca import AsyncFastpaca
from support import assistant, user
from test_requests import rejection

USAGE = {"input_tokens": 9}
RESPONSES = {
    "anthropic": {"role": "assistant", "content": [{"type": "text", "text": "Seven"}], "usage": USAGE},
    "openai-chat": {"choices": [{"message": assistant("Seven")}], "usage": USAGE},
    "openai-responses": {"output": [assistant("Seven")], "usage": USAGE},
    "gemini": {"candidates": [{"content": {"role": "model", "parts": [{"text": "Seven"}]}}], "usageMetadata": USAGE},
    "bedrock": {"output": {"message": {"role": "assistant", "content": [{"text": "Seven"}]}}, "usage": USAGE},
}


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


def test_a_stream_is_no_response(fastpaca):
    with pytest.raises(TypeError, match="reply"):
        begun(fastpaca).complete(model(iter([])))


def test_an_overflow_is_recorded_from_a_bedrock_stream_and_if_the_caller_insists(fastpaca):
    chat = begun(fastpaca, "bedrock")
    chat.request()
    assert chat.report_overflow(EventStreamError("Input is too long for requested model."))
    assert not chat.report_overflow(EventStreamError("E17")) and chat.report_overflow()
