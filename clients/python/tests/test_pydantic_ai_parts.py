"""State and other parts of a request, whose oracle is `message_history`, and guards on a window that moves."""

from dataclasses import replace

import pytest
from fastpaca._runtime import finish
from fastpaca.pydantic_ai import FastpacaHistory
from pydantic_ai import Agent, Tool
from pydantic_ai import messages as m
from pydantic_ai.capabilities import Hooks, ProcessHistory
from pydantic_ai.models.anthropic import AnthropicModel
from pydantic_ai.models.function import FunctionModel
from pydantic_ai.providers.anthropic import AnthropicProvider
from small_context import SmallContext, extends

needs_state = pytest.mark.skipif(not hasattr(m, "StatePart"), reason="this version has no state")
ACCOUNT = "DE02-1203"


class Shop:
    """A prompt that begins with `+` makes the model add to the cart with a tool."""

    def __init__(self, cart, *capabilities):
        self.requests = []
        self.agent = Agent(FunctionModel(self.respond), capabilities=capabilities)
        self.agent.tool_plain(name="add")(lambda: cart.append("tea") or "added")
        if cart is not None:
            self.agent.state(authority="user", key="cart")(lambda: {"items": list(cart)} if cart else None)

    def respond(self, messages, _):
        self.requests.append([str(getattr(part, "content", "call")) for x in messages for part in x.parts])
        adds = any(str(part.content).startswith("+") for part in messages[-1].parts)
        return m.ModelResponse([m.ToolCallPart("add", {}, "c1") if adds else m.TextPart("Done.")])

    def ask(self, prompt, **options):
        return self.agent.run_sync(prompt, conversation_id="chat", **options)


@needs_state
@pytest.mark.parametrize("processes", [False, True])
def test_state_stays_where_it_was_stated(fastpaca, processes):
    def requests(*capabilities):
        cart = []
        shop = Shop(cart, *capabilities, *[ProcessHistory(lambda messages: messages)] * processes)
        history = []
        for items in (["apples"], ["apples"], ["apples", "bread"], [], ["milk"]):
            cart[:] = items
            result = shop.ask("+tea" if "bread" in items else "Hello.", message_history=history)
            history = [] if capabilities else result.all_messages()
            # The next run is like one in another process.
            fastpaca._cache.forget("chat" if items else "")
        return shop.requests

    assert requests(FastpacaHistory(fastpaca, context_tokens=50_000)) == requests()


@needs_state
def test_state_that_has_left_the_window_is_stated_again(fastpaca):
    shop = Shop(["apples"], FastpacaHistory(fastpaca, policy={"strategy": "last_n", "config": {"limit": 4}}))
    for _ in range(6):
        shop.ask("Hello.")
    assert [sum("apples" in part for part in request) for request in shop.requests] == [1] * 6


def masked(messages):
    return [
        replace(x, parts=[replace(part, content=part.content.replace(ACCOUNT, "***")) for part in x.parts])
        for x in messages
    ]


def masking(ctx, request):
    request.messages = masked(request.messages)
    return request


@pytest.mark.parametrize("guard", [ProcessHistory(masked), Hooks(before_model_request=masking)])
def test_a_summary_that_joins_the_window_after_a_guard_has_run_waits_for_the_next_request(fastpaca, guard):
    def summarise(ctx, request):
        if len(request.messages) > 1 and "Summary" not in str(request.messages):
            summary = {"role": "system", "parts": [{"type": "text", "text": f"Summary of {ACCOUNT}"}]}
            body = {"from_seq": 1, "to_seq": 2, "replacement": [summary]}
            finish(fastpaca._http.json("POST", "/v1/conversations/chat/compact", body))
        return request

    shop = Shop(None, guard, Hooks(before_model_request=summarise), FastpacaHistory(fastpaca))
    shop.ask("Hello.")
    shop.ask("And now?")
    shop.ask("Well?")
    assert ACCOUNT not in str(shop.requests) and shop.requests[-1][0] == "Summary of ***"


def test_a_part_that_cannot_be_stored_is_rejected(fastpaca):
    part = m.UserPromptPart("Look.")
    part.part_kind = "hologram"
    history = [m.ModelRequest([part]), m.ModelResponse([m.TextPart("Nice.")])]
    with pytest.raises(RuntimeError, match="hologram"):
        Shop(None, FastpacaHistory(fastpaca)).ask("Hello.", message_history=history)
    assert list(fastpaca.conversation("chat").events()) == []


@pytest.mark.skipif(not hasattr(m.ToolAvailabilityDeltaPart(), "tools_removed"), reason="this version has no removals")
def test_only_a_tool_that_leaves_during_a_run_is_announced(fastpaca):
    async def once(ctx, tool):
        return tool if ctx.run_step == 1 else None

    def look_up(page: int):
        return "A page."

    with SmallContext() as provider:
        client = AnthropicProvider(base_url=provider.url, api_key="none")
        settings = {"max_tokens": 500, "anthropic_thinking": {"type": "adaptive"}}
        model = AnthropicModel("claude-sonnet-5-5", provider=client, settings=settings)
        history = FastpacaHistory(fastpaca, context_tokens=6_000, fallback=False)
        for tools in ([Tool(look_up, prepare=once)], [Tool(look_up, prepare=once)], [], []):
            provider.pages = [{"page": 1}] * len(tools)
            Agent(model, tools=tools, capabilities=[history]).run_sync("Go on.", conversation_id="chat")
    assert [str(call.request).count("no longer available") for call in provider.calls] == [0, 1, 0, 1, 0, 0]
    before, last = provider.calls[-2:]
    assert extends(last, before)
