"""Runs the providers' SDKs and the frameworks' model classes with `context_tokens`, against a strict provider."""

import asyncio
import itertools
import json
import re

import agents
import anthropic
import openai
import pydantic
import pydantic_ai
import pytest
from agents.testing import ModelStep, ScriptedModel, assistant_message
from fastpaca import Refused
from fastpaca.langchain import FastpacaMiddleware
from fastpaca.openai_agents import FastpacaSession
from fastpaca.pydantic_ai import FastpacaHistory
from langchain.agents import create_agent
from langchain_anthropic import ChatAnthropic
from langchain_anthropic.middleware import AnthropicPromptCachingMiddleware
from langgraph.checkpoint.memory import InMemorySaver
from pydantic_ai.capabilities import ProcessHistory
from pydantic_ai.models.anthropic import AnthropicModel
from pydantic_ai.providers.anthropic import AnthropicProvider
from small_context import CONTEXT, OUTPUT, SmallContext, extends, is_rejected
from support import assistant, until, user

OLDER = "claude-sonnet-4-5"
NEWER = "claude-sonnet-5-5"
ALIAS = "smart"
THINKING = {OLDER: {"type": "enabled", "budget_tokens": 100}, NEWER: {"type": "adaptive"}, ALIAS: {"type": "adaptive"}}
INSTRUCTIONS = "Be brief." + " rule" * 400
DESCRIPTION = "Returns a page." + " manual" * 400
SCHEMA = {"type": "object", "properties": {"page": {"type": "integer"}, "words": {"type": "integer"}}}
TASK = "Count the stock."


def look_up(page: int, words: int, note: str = "") -> str:
    return f"page-{page}:" + " stock" * words


look_up.__doc__ = DESCRIPTION


def with_anthropic(fp, url, **options):
    model = anthropic.Anthropic(base_url=url, api_key="none")
    tools = [{"name": "look_up", "description": DESCRIPTION, "input_schema": SCHEMA}]

    def ask(prompt):
        chat = fp.conversation("chat", "anthropic", model=NEWER, output_tokens=OUTPUT, **options)
        chat.append(user(prompt))
        while True:
            request = chat.request(INSTRUCTIONS, tools=tools)
            reply = model.messages.create(
                model=NEWER, max_tokens=OUTPUT, tools=tools, thinking=THINKING[NEWER], **request
            )
            chat.append(reply)
            if (call := reply.content[-1]).type != "tool_use":
                return
            chat.append(user([{"type": "tool_result", "tool_use_id": call.id, "content": look_up(**call.input)}]))

    return ask


def with_openai(fp, url, **options):
    model = openai.OpenAI(base_url=url, api_key="none")
    tools = [{"type": "function", "name": "look_up", "description": DESCRIPTION, "parameters": SCHEMA}]

    def ask(prompt):
        chat = fp.conversation("chat", "openai-responses", **options)
        chat.append(user(prompt))
        while True:
            request = chat.request(INSTRUCTIONS, tools=tools, output_tokens=OUTPUT)
            response = model.responses.create(model="gpt-5", max_output_tokens=OUTPUT, tools=tools, **request)
            chat.append(response.output, usage=response.usage)
            if (call := response.output[-1]).type != "function_call":
                return
            result = look_up(**json.loads(call.arguments))
            chat.append({"type": "function_call_output", "call_id": call.call_id, "output": result})

    return ask


def with_langchain(fp, url, name=OLDER, streams=False, middleware=(), **options):
    model = ChatAnthropic(model=name, base_url=url, api_key="none", max_tokens=OUTPUT, thinking=THINKING[name])
    history = FastpacaMiddleware(fp, **options)
    config = {"configurable": {"thread_id": "chat"}}
    saver = InMemorySaver() if streams else None
    agent = create_agent(
        model, [look_up], system_prompt=INSTRUCTIONS, middleware=[history, *middleware], checkpointer=saver
    )
    if streams:
        return lambda prompt: history.reply(agent, {"messages": [prompt]}, config).wait()
    return lambda prompt: agent.invoke({"messages": [prompt]}, config)


def with_pydantic_ai(fp, url, name=OLDER, streams=False, settings=None, **options):
    history = FastpacaHistory(fp, **options)
    settings = {"max_tokens": OUTPUT, "anthropic_thinking": THINKING[name], **(settings or {})}
    # A processor copies the window, with its shortened messages, into the run's own history.
    capabilities = [history, *[ProcessHistory(lambda messages: list(messages))] * streams]
    prompt_option = {"system_prompt" if streams else "instructions": INSTRUCTIONS}

    async def ask(prompt):
        async with anthropic.AsyncAnthropic(base_url=url, api_key="none") as client:
            model = AnthropicModel(name, provider=AnthropicProvider(anthropic_client=client), settings=settings)
            agent = pydantic_ai.Agent(model, tools=[look_up], capabilities=capabilities, **prompt_option)
            if streams:
                return await (await history.reply(agent, prompt, conversation_id="chat")).wait()
            return await agent.run(prompt, conversation_id="chat")

    return lambda prompt: asyncio.run(ask(prompt))


def with_agents_sdk(fp, url, streams=False, config=None, **options):
    async def ask(prompt):
        session = FastpacaSession("chat", fp, **options)
        async with openai.AsyncOpenAI(base_url=url, api_key="none") as client:
            model = agents.OpenAIResponsesModel("gpt-5", client)
            settings = agents.ModelSettings(max_tokens=OUTPUT)
            tools = [agents.function_tool(look_up)]
            agent = agents.Agent("shop", instructions=INSTRUCTIONS, model=model, model_settings=settings, tools=tools)
            if streams:
                return await (await session.reply(agent, prompt, max_turns=50, run_config=config)).wait()
            return await session.run(agent, prompt, max_turns=50, run_config=config)

    return lambda prompt: asyncio.run(ask(prompt))


APPLICATIONS = {
    "anthropic": (with_anthropic, {}),
    "openai": (with_openai, {}),
    "langchain": (with_langchain, {}),
    "langchain-reply": (with_langchain, {"name": NEWER, "streams": True}),
    "pydantic-ai": (with_pydantic_ai, {}),
    "pydantic-ai-reply": (with_pydantic_ai, {"name": NEWER, "streams": True}),
    "agents": (with_agents_sdk, {}),
    "agents-reply": (with_agents_sdk, {"streams": True}),
    "agents-callback": (with_agents_sdk, {"config": {"session_input_callback": lambda history, new: history + new}}),
}


@pytest.fixture
def provider():
    with SmallContext() as provider:
        yield provider


@pytest.fixture(params=APPLICATIONS)
def start(request, fastpaca, provider):
    application, variant = APPLICATIONS[request.param]
    return lambda **options: application(fastpaca, provider.url, context_tokens=CONTEXT, **variant, **options)


def pages(*numbers, words=350):
    return [{"page": page, "words": words} for page in numbers]


def test_a_long_conversation_fits_keeps_its_task_and_extends_its_prefix(fastpaca, provider, start):
    ask = start()
    chat = fastpaca.conversation("chat")
    provider.pages = pages(*range(9))
    ask(TASK)
    chat.append(user("Deliver to Lisbon."), pin=True)
    provider.pages = pages(*range(9, 14))
    ask("And the rest?")

    calls = provider.calls
    events = list(chat.events())
    assert len(calls) == 16 and max(call.prompt.tokens for call in calls) > 0.75 * CONTEXT
    assert all(str(call.prompt.blocks).count(TASK) == 1 for call in calls)
    assert all(str(call.prompt.blocks).count("Lisbon") == 1 for call in calls[10:])
    for page, call in enumerate(calls[1:10] + calls[11:]):
        assert look_up(page, 350) in str(call.prompt.blocks[-1])
    assert "characters omitted" in str([call.prompt.blocks for call in calls])
    cuts = [new for old, new in itertools.pairwise(calls) if not extends(new, old)]
    assert 1 <= len(cuts) <= 4
    assert all(("cache_control" in str(call.request)) == ("claude" in call.request["model"]) for call in calls)

    assert len(events) == 3 + 16 + 14 and "omitted" not in str(events) and "taken_back" not in str(events)
    for call, reply in zip(calls, [event for event in events if event["role"] == "assistant"], strict=True):
        usage = reply.get("usage") or reply["metadata"].get("usage", {})
        stated = reply["metadata"]["window"]
        billed = sum(usage.get(f"{kind}input_tokens", 0) for kind in ("", "cache_read_", "cache_creation_"))
        assert (billed or stated["billed_tokens"]) == call.prompt.tokens and stated["reserved_tokens"] > 800
        assert stated.get("cached_tokens", chat.sent(reply["seq"])["cached_tokens"]) == call.outcome.cache_read
    assert (chat.get()["policy"]["strategy"], chat.get()["token_budget"]) == ("auto", CONTEXT)


@pytest.mark.parametrize(
    "start", ["langchain", "pydantic-ai", "pydantic-ai-reply", "agents-reply", "agents-callback"], indirect=True
)
def test_oversized_messages_are_shortened_for_the_model_and_stay_whole_in_the_log(fastpaca, provider, start):
    ask = start()
    ask(TASK)
    provider.pages = [{"page": 0, "words": 5, "note": "Note" + " long" * 6_000}, *pages(1, words=6_000)]
    ask("Read" + " this" * 6_000)
    ask("Thanks.")
    asked, called, returned = (call.prompt.blocks for call in provider.calls[1:4])
    assert re.search(r"Read this[^']*characters omitted", str(asked[-1]))
    assert re.search(r"Note long[^']*characters omitted", str([block for block in called if block.kind == "call"][-1]))
    assert re.search(r"page-1: stock[^']*characters omitted", str(returned[-1]))
    assert all(str(messages).count("Read this") == 1 for messages in (asked, called, returned))
    events = list(fastpaca.events("chat"))
    assert len(events) == 10 and "omitted" not in str(events) and "taken_back" not in str(events)


@pytest.mark.parametrize("start", ["openai", "langchain", "pydantic-ai", "agents-reply"], indirect=True)
def test_summaries_are_planned_for_the_room_of_the_call(fastpaca, provider, start):
    prompts = []
    ask = start(summarise=lambda prompt: prompts.append(prompt) or "All about stock.")
    ask(TASK)
    # These fill the room that the call leaves, but not half of the conversation's budget.
    for number in range(4):
        ask(f"Question {number}:" + " stock" * 650)
        until(lambda: not fastpaca._summarising)
    ask("And now?")
    seen = str(provider.calls[-1].request)
    assert seen.count("All about stock.") == 1 and seen.count(TASK) == 1 and "Question 0" not in seen
    # A summary may have a sixteenth as many words as the room has tokens.
    rooms = [16 * int(re.search(r"at most (\d+) words", prompt)[1]) for prompt in prompts]
    assert max(rooms) < 0.95 * CONTEXT - OUTPUT - 800


@pytest.mark.parametrize("application", [with_langchain, with_pydantic_ai, with_agents_sdk])
def test_without_a_context_size_nothing_is_described_billed_or_cached(fastpaca, proxy, provider, application):
    requests = []
    fastpaca.url = proxy.url
    proxy.fault = requests.append
    application(fastpaca, provider.url, token_budget=2_000)(TASK)
    assert {request.split()[0] for request in requests if "/window" in request} == {"GET"}
    assert "billed_tokens" not in str(list(fastpaca.events("chat")))
    assert fastpaca.get("chat")["policy"]["strategy"] == "auto" and "cache_control" not in str(provider.calls)


@pytest.mark.parametrize("name", [name for name in APPLICATIONS if name not in ("anthropic", "openai")])
def test_an_adapter_reports_an_overflow_and_calls_the_model_once_more(fastpaca, provider, name, caplog):
    application, variant = APPLICATIONS[name]
    ask = application(fastpaca, provider.url, context_tokens=10 * CONTEXT, **variant)
    provider.pages = pages(*range(10))
    ask(TASK)
    rejected = list(map(is_rejected, provider.calls))
    assert rejected.count(False) == 11 < len(rejected) and (True, True) not in itertools.pairwise(rejected)
    assert len(list(fastpaca.events("chat"))) == 2 + 2 * 10 and caplog.text.count("Lower `context_tokens`") == 1


def test_the_applications_retry_policy_still_applies(fastpaca):
    attempts = []
    retry = agents.ModelRetrySettings(2, policy=lambda at: attempts.append(at.attempt) or agents.RetryDecision(True, 0))
    model = ScriptedModel([ConnectionError(), ConnectionError(), ConnectionError(), [assistant_message("Done.")]])
    agent = agents.Agent("shop", model=model, model_settings=agents.ModelSettings(retry=retry))
    with pytest.raises(ConnectionError):
        asyncio.run(FastpacaSession("chat", fastpaca, context_tokens=CONTEXT).run(agent, TASK))
    assert attempts == [1, 2]


@pytest.mark.parametrize("application", [with_langchain, with_pydantic_ai])
@pytest.mark.parametrize("name", [OLDER, ALIAS])
def test_the_lifetime_of_the_cache_is_a_setting(fastpaca, provider, application, name):
    application(fastpaca, provider.url, name, context_tokens=CONTEXT, cache_ttl="1h")(TASK)
    assert provider.calls[0].request["cache_control"] == {"type": "ephemeral", "ttl": "1h"}


def test_a_breakpoint_on_the_tools_leaves_the_conversation_cached(fastpaca, provider):
    settings = {"anthropic_cache_tool_definitions": "5m"}
    with_pydantic_ai(fastpaca, provider.url, settings=settings, context_tokens=CONTEXT, cache_ttl="1h")(TASK)
    assert provider.calls[0].request["messages"][-1]["content"][-1]["cache_control"]["ttl"] == "5m"


def test_the_applications_own_cache_settings_stay(fastpaca, provider):
    options = {"context_tokens": CONTEXT}
    with_langchain(fastpaca, provider.url, middleware=[AnthropicPromptCachingMiddleware(ttl="1h")], **options)(TASK)
    request = str(provider.calls[0].request)
    assert request.count("'cache_control'") == request.count("'1h'") > 0
    with_pydantic_ai(fastpaca, provider.url, settings={"cache": False}, **options)(TASK)
    assert "cache_control" not in provider.calls[1].request


@pytest.mark.parametrize(
    ("expert", "stated", "is_cached"),
    [
        ("litellm/anthropic/claude-opus-5-5", {}, True),
        ("gpt-5", {}, False),
        (f"litellm/{ALIAS}", {}, False),
        (f"litellm/{ALIAS}", {"family": "claude"}, True),
        (f"litellm/{ALIAS}", {"model": NEWER}, True),
    ],
)
def test_the_agents_sdk_asks_litellm_for_breakpoints_unless_another_provider_would_get_them(
    fastpaca, expert, stated, is_cached
):
    settings = []

    class Provider(agents.ModelProvider):
        def get_model(self, name):
            step = ModelStep.respond(lambda call: settings.append(call.model_settings) or [assistant_message("Done.")])
            return ScriptedModel([step])

    agent = agents.Agent("shop", model=f"litellm/anthropic/{NEWER}", handoffs=[agents.Agent("expert", model=expert)])
    session = FastpacaSession("chat", fastpaca, context_tokens=CONTEXT, **stated)
    asyncio.run(session.run(agent, TASK, run_config={"model_provider": Provider()}))
    assert ("cache_control_injection_points" in (settings[0].extra_args or {})) == is_cached


def test_a_handle_describes_its_calls_and_keeps_the_given_settings(fp, caplog):
    class Answer(pydantic.BaseModel):
        count: int = pydantic.Field(description="The number of items." + " manual" * 200)

    chat = fp.conversation("chat", "openai-chat", policy="auto", token_budget=9_000, context_tokens=4_000)
    question = user(TASK)
    usage = openai.types.CompletionUsage(prompt_tokens=900, completion_tokens=1, total_tokens=901)
    chat.append(question, pin=True)
    plain = chat.window()
    described = chat.window(instructions=INSTRUCTIONS, output_schema=Answer, output_tokens=100)
    assert plain["budget_tokens"] == 4_000 - 1_000 - 200 - plain["reserved_tokens"]
    assert described["reserved_tokens"] > 600 and described["budget_tokens"] == 3_700 - described["reserved_tokens"]
    chat.append(assistant("Seven."), user("Sure?"), usage=usage)
    assert 900 < chat.window()["input_tokens"] < 950 and question == user(TASK)
    assert [event["metadata"] for event in chat.events()] == [
        {"window": {"pinned": True}},
        {"usage": usage.to_dict()},
        {},
    ]
    with pytest.raises(ValueError, match="usage"):
        chat.append(user("Hello?"), usage=usage)
    with pytest.raises(Refused, match="400"):
        chat.request(INSTRUCTIONS, context_tokens=400)

    # Another model may have another context size.
    fp.conversation("chat", context_tokens=2_000).append(assistant("Yes."))
    assert chat.get()["token_budget"] == 9_000 and not caplog.records


@pytest.mark.parametrize("call", [{}, {"model": "gpt-5", "tools": [{"name": "look_up", "description": DESCRIPTION}]}])
def test_without_a_context_size_the_budget_covers_only_the_messages(fp, call):
    assert fp.create("chat")["policy"]["strategy"] == "auto"
    chat = fp.conversation("chat", "openai-chat", summarise=lambda prompt: "Summary")
    for turn in range(8):
        chat.append(user("Why? " * 30))
        request = chat.request("rule " * 7_500, **call)
        chat.append(assistant("Because. " * 70), usage={"prompt_tokens": 7_560 + turn * 210})
    assert (len(request["messages"]), chat.summarise()) == (16, 0)

    chat.append(user("clause " * 14_000))
    with pytest.raises(Refused, match="over_budget"):
        chat.request(**call)
    assert "characters omitted" in str(chat.request(context_tokens=8_000, **call))
