"""Whole chats through the Python package and the providers' SDKs, against real model servers.

Stand-ins share our reading of the rules. These servers have their own parsers, streams and usage.
`.ci/check/model-servers` installs them, and selects the tests of each by its name.
"""

import json
import logging
import re
from contextlib import ExitStack
from dataclasses import dataclass, field

import anthropic
import model
import openai
import pytest
import servers
from fastpaca import Fastpaca
from servers import CONTEXT_TOKENS, MODEL

FORMATS = ["openai-chat", "openai-responses", "anthropic"]
TURNS = 40
OUTPUT_TOKENS = 200
INSTRUCTIONS = "You work in a shop. Be brief."
TASK = "Never sell anything on a Monday."
QUESTION = "A customer has called again, and wants to know what we have for the weekend. "
RESULT = "The clerk has counted the boxes on that shelf, and has found "
SCHEMA = {"type": "object", "properties": {"shelf": {"type": "integer"}, "row": {"type": "integer"}}}
# What each turn asks for, and how many calls that takes. The other turns need no tool.
CALLS = {1: ("search", 1), 3: ("announce", 1), 5: ("compare", 2)}
THOUGHT = model.THOUGHTS[1].strip()


@pytest.fixture(scope="session")
def start(tmp_path_factory):
    """Returns a server, which it starts on first use."""
    directory = tmp_path_factory.mktemp("servers")
    words = " ".join([INSTRUCTIONS, TASK, QUESTION, RESULT, json.dumps(tool("openai-chat")), "assistant"])
    model.write(directory / "model.gguf", (servers.HERE / "template.jinja").read_text(), words)
    started = {}

    def start(name):
        if name not in started:
            if name == "litellm":
                server = servers.litellm(directory, start("ollama"))
            else:
                server = {"llama.cpp": servers.llama_cpp, "ollama": servers.ollama}[name](directory)
            started[name] = stack.enter_context(server)
        return started[name]

    with ExitStack() as stack:
        yield start


@pytest.fixture
def fp(tmp_path):
    """A client of its own, because each logs a warning only once."""
    with Fastpaca.embedded(tmp_path) as fp:
        yield fp


def tool(format):
    if format == "anthropic":
        return {"name": "stock", "description": "Counts the boxes.", "input_schema": SCHEMA}
    function = {"name": "stock", "description": "Counts the boxes.", "parameters": SCHEMA}
    return {"type": "function"} | ({"function": function} if format == "openai-chat" else function)


def input_tokens(usage):
    """All input by the server's own count. Anthropic's API reports what was cached apart."""
    return usage.get("prompt_tokens") or usage["input_tokens"] + (usage.get("cache_read_input_tokens") or 0)


def call_ids(messages):
    blocks = [block for m in messages if isinstance(m.get("content"), list) for block in m["content"]]
    return [
        *(block["id"] for block in blocks if block["type"] == "tool_use"),
        *(item["call_id"] for item in messages if item.get("type") == "function_call"),
        *(call["id"] for m in messages for call in m.get("tool_calls") or []),
    ]


def results(format, ids, text):
    if format == "openai-chat":
        return [{"role": "tool", "tool_call_id": id, "content": text} for id in ids]
    if format == "openai-responses":
        return [{"type": "function_call_output", "call_id": id, "output": text} for id in ids]
    return [{"role": "user", "content": [{"type": "tool_result", "tool_use_id": id, "content": text} for id in ids]}]


@dataclass
class Call:
    request: str
    input_tokens: int = 0
    error: Exception | None = None


@dataclass
class Shop:
    """An application with one tool. It records every call of the model."""

    fp: Fastpaca
    server: servers.Server
    format: str
    streams: bool = False
    context_tokens: int = CONTEXT_TOKENS
    time_zone: str | None = None
    extra_body: dict = field(default_factory=dict)
    calls: list[Call] = field(default_factory=list)

    def __post_init__(self):
        self.chat = self.fp.conversation(
            "shop",
            self.format,
            model=MODEL,
            context_tokens=self.context_tokens,
            output_tokens=OUTPUT_TOKENS,
            time_zone=self.time_zone,
        )
        # llama.cpp may close a connection after a stream without saying so.
        connection = {"api_key": self.server.key, "max_retries": 0, "default_headers": {"connection": "close"}}
        self.options = {"model": MODEL, "tools": [tool(self.format)], "stream": self.streams}
        if self.format == "anthropic":
            self.create = anthropic.Anthropic(base_url=self.server.url, **connection).messages.create
            self.options["max_tokens"] = OUTPUT_TOKENS
            return
        client = openai.OpenAI(base_url=f"{self.server.url}/v1", **connection)
        self.create = client.chat.completions.create if self.format == "openai-chat" else client.responses.create
        if self.format == "openai-chat" and self.streams:
            self.options["stream_options"] = {"include_usage": True}

    def call(self, request):
        self.calls.append(call := Call(json.dumps(request)))
        try:
            # The SDKs would take most of the time to copy the history, unless it is in `extra_body`.
            empty = {"input" if self.format == "openai-responses" else "messages": []}
            return self.create(**empty, **self.options, extra_body=request | self.extra_body)
        except Exception as error:
            call.error = error
            raise

    def respond(self):
        """Calls the model, and returns the messages that were stored."""
        preamble = {"instructions": INSTRUCTIONS, "tools": self.options["tools"]}
        first_seq = self.chat.get()["last_seq"] + 1
        if self.streams:
            outcome = self.chat.reply(lambda: self.call(self.chat.request(**preamble))).wait()
            assert outcome["status"] == "completed", outcome
            usage = outcome["usage"]["provider"]
        else:
            usage = self.chat.complete(self.call, **preamble).usage.model_dump()
        self.calls[-1].input_tokens = input_tokens(usage)
        return [event["message"] for event in self.chat.events(first_seq, format=self.format)]

    def turn(self, number):
        fruit = model.FRUITS[number % len(model.FRUITS)]
        cue, count = CALLS.get(number % 6, (fruit, 0))
        self.chat.append({"role": "user", "content": f"{TASK if number == 0 else ''} {QUESTION * 8}Tell me: {cue}"})
        messages = self.respond()
        ids = call_ids(messages)
        assert len(ids) == count, messages
        # Unless it streams, Ollama's Responses API returns no text together with calls.
        if cue == "announce" and (self.streams or self.format != "openai-responses"):
            assert model.ANNOUNCEMENT in json.dumps(messages), messages
        if ids:
            self.chat.append(results(self.format, ids, f"{RESULT * 3}{fruit}"))
            messages = self.respond()
        assert answer(number) in json.dumps(messages)
        assert THOUGHT in json.dumps(messages), "the log keeps the reasoning"


def answer(turn):
    return "".join(model.REPLIES[model.FRUITS[turn % len(model.FRUITS)]]).strip()


def check_long_chat(shop, caplog, notes=()):
    for turn in range(TURNS):
        first = len(shop.calls)
        shop.turn(turn)
        assert [call.error for call in shop.calls[first:]] == [None] * (1 + (turn % 6 in CALLS))
        for rounds, call in enumerate(shop.calls[first:]):
            assert TASK in call.request
            # Of all reasoning, the model needs only that of this turn's calls.
            assert bool(rounds) == (THOUGHT in call.request), call.request
            assert turn == 0 or re.findall(r"The \w+ are here[^.]*\.", call.request)[-1] == answer(turn - 1)
    billed = [call.input_tokens for call in shop.calls]
    first_cut = next(at for at, call in enumerate(shop.calls) if "Earlier messages are omitted" in call.request)
    print(f"first cut after {max(billed[:first_cut])} of {CONTEXT_TOKENS} tokens; most billed: {max(billed)}")
    assert max(billed[:first_cut]) > 0.7 * CONTEXT_TOKENS
    assert max(billed) + OUTPUT_TOKENS <= CONTEXT_TOKENS
    if not notes:
        assert not warnings(caplog)
        return
    assert ["omits or changes" in warning for warning in warnings(caplog)] == [True]
    shop.chat.append({"role": "user", "content": "Thanks."})
    assert {note["text"] for note in shop.chat.window(format=shop.format, explain=True)["notes"]} == set(notes)


def warnings(caplog):
    return [r.getMessage() for r in caplog.records if r.name == "fastpaca" and r.levelno >= logging.WARNING]


@pytest.mark.parametrize("streams", [False, True], ids=["whole", "streamed"])
@pytest.mark.parametrize("format", FORMATS)
@pytest.mark.parametrize("server", ["llama.cpp", "ollama", "litellm"])
def test_a_thinking_model_with_tools_runs_past_its_context(start, fp, caplog, server, format, streams):
    # LiteLLM puts an empty message before its calls.
    has_empty_messages = (server, format, streams) == ("litellm", "openai-responses", False)
    notes = ["An empty message is left out."] if has_empty_messages else []
    check_long_chat(Shop(fp, start(server), format, streams), caplog, notes)


@pytest.mark.parametrize("format", FORMATS)
@pytest.mark.parametrize("server", ["llama.cpp", "ollama"])
def test_the_model_reads_when_each_message_was_sent(start, fp, caplog, server, format):
    shop = Shop(fp, start(server), format, time_zone="Asia/Kolkata")
    for turn in range(6):
        shop.turn(turn)
        assert len(re.findall(r"\[Sent \w+day [-\d]+ [:\d]+ \+05:30]", shop.calls[-1].request)) == turn + 1
    assert not any(call.error for call in shop.calls)
    assert not warnings(caplog)
    assert "[Sent" not in json.dumps(shop.chat.messages())


@pytest.mark.parametrize("server", ["llama.cpp"])
def test_thoughts_between_tags_take_no_room_either(start, fp, caplog, server):
    shop = Shop(fp, start(server), "openai-chat", extra_body={"reasoning_format": "none"})
    check_long_chat(shop, caplog)
    assert shop.chat.messages()[1]["content"].startswith("<think>")


@pytest.mark.parametrize(("server", "format"), [*(("ollama", each) for each in FORMATS), ("litellm", "openai-chat")])
def test_a_silent_truncation_is_noticed(start, fp, caplog, server, format):
    shop = Shop(fp, start(server), format, context_tokens=2 * CONTEXT_TOKENS)
    for _ in range(16):
        shop.chat.append({"role": "user", "content": f"{QUESTION * 25}Tell me: apples"})
        shop.respond()
    [warning] = warnings(caplog)
    assert f"only {CONTEXT_TOKENS} tokens" in warning
    assert shop.calls[-1].request.count("Tell me: apples") == 16, "nothing is cut"
