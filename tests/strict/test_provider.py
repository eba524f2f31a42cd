"""The chats prove nothing unless the provider really rejects and bills as its documentation says."""

import anthropic
import pytest
from provider import Provider, Says

CALL = {"type": "tool_use", "id": "a", "name": "look_up", "input": {}}
RESULT = {"type": "tool_result", "tool_use_id": "a", "content": "7"}


def text(words="Hello.", ttl=None):
    return {"type": "text", "text": words} | ({"cache_control": {"type": "ephemeral", "ttl": ttl}} if ttl else {})


@pytest.fixture
def send():
    """Takes the contents of the user's and the assistant's messages in turn."""

    def send(*contents, model="claude-sonnet-5-5", **more):
        messages = [{"role": ["user", "assistant"][at % 2], "content": each} for at, each in enumerate(contents)]
        return client.messages.create(model=model, max_tokens=100, messages=messages, **more)

    with Provider(lambda prompt: Says(f"reply{len(provider.calls)}", "Yes.")) as provider:
        client = anthropic.Anthropic(base_url=provider.url, api_key="none")
        yield send


@pytest.mark.parametrize(
    ("error", "contents"),
    [
        ("prompt is too long", ["word " * 200_000]),
        ("without `tool_result`", ["Hello.", [CALL], [text(), RESULT]]),
        ("unexpected `tool_use_id`", ["Hello.", "Yes.", [RESULT]]),
        ("Expected `thinking`", ["Hello.", [CALL], [RESULT]]),
        ("maximum of 4", [[text(ttl="5m")] * 5]),
        ("must not come after", [[text(ttl="5m"), text(ttl="1h")]]),
    ],
)
@pytest.mark.filterwarnings("ignore:.*is deprecated")
def test_a_request_that_breaks_a_rule_is_rejected(send, error, contents):
    with pytest.raises(anthropic.BadRequestError, match=error):
        send(*contents, model="claude-sonnet-4-5")


def test_thinking_is_bound_to_all_before_it_and_may_have_no_gap(send):
    one = send("A").content
    two = send("A", one, "B").content
    three = send("A", one, "B", two, "C").content
    send([text("A", ttl="5m")], "Yes.", "B", two, "C", "Yes.", "D")
    for contents, more in [
        (["Changed", one, "B"], {}),
        (["A", one, "B"], {"system": "Be brief."}),
        (["A", one, "B"], {"tools": [{"name": "look_up", "input_schema": {"type": "object"}}]}),
        (["A", one, "B", "Yes.", "C", three, "D"], {}),
    ]:
        with pytest.raises(anthropic.BadRequestError, match="bound to a different conversation"):
            send(*contents, **more)


@pytest.mark.parametrize(("distance", "is_hit"), [(19, True), (20, False)])
def test_the_cache_is_found_within_twenty_blocks_of_a_breakpoint(send, distance, is_hit):
    written = send([text("word " * 1_000, ttl="5m")]).usage.cache_creation_input_tokens
    usage = send([text("word " * 1_000), *[text()] * (distance - 1), text(ttl="5m")]).usage
    assert written > 1_000 and usage.cache_read_input_tokens == written * is_hit
