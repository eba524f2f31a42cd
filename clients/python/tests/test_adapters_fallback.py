"""Roles, and the fallback with guards, filters and files. `tests/strict` has its causes, with the providers' SDKs."""

import asyncio
from dataclasses import replace

import agents
import pydantic_ai
import pytest
from agents.testing import ModelStep, ScriptedModel, assistant_message, function_call
from agents_under_test import LangChain, OpenAIAgents, PydanticAI
from fastpaca._runtime import finish
from fastpaca.langchain import FastpacaMiddleware
from fastpaca.openai_agents import FastpacaSession
from fastpaca.pydantic_ai import FastpacaHistory
from langchain.agents import create_agent
from langchain.agents.middleware import wrap_model_call
from langchain_core.messages import AIMessage
from langchain_core.outputs import ChatGeneration, ChatResult
from langchain_shop import Scripted
from pydantic_ai import messages as m
from pydantic_ai.capabilities import Hooks
from pydantic_ai.models.function import FunctionModel
from support import GIF, MARKER, until

CARD = "4111-0000"
LIMITS = {"context_tokens": 20_000}


class RejectedError(Exception):
    status_code = 400


class TooLargeError(Exception):
    status_code = 413


class Provider:
    """Calls the tool once. It then rejects the requests that have `spoilt`, and says which attempt that was."""

    def __init__(self, spoilt):
        self.spoilt = spoilt
        self.requests = []

    def calls_tool(self, request):
        self.requests.append(str(request))
        if len(self.requests) > 1 and self.spoilt(self.requests[-1]):
            raise RejectedError(f"attempt {len(self.requests) - 1}")
        return len(self.requests) == 1


def with_langchain(fp, provider, guards=False, has_image=False, **options):
    class Model(Scripted):
        def _generate(self, messages, *more, **options):
            calls = [{"id": "own-id", "name": "look_up", "args": {}}] * provider.calls_tool(messages)
            return ChatResult(generations=[ChatGeneration(message=AIMessage("Done.", tool_calls=calls))])

    def look_up():
        """Returns a card."""
        return [{"type": "image", "base64": GIF, "mime_type": "image/gif"}] if has_image else CARD

    @wrap_model_call
    def hide(request, handler):
        hidden = [x.model_copy(update={"content": "hidden"}) if x.type == "tool" else x for x in request.messages]
        return handler(request.override(messages=hidden))

    middleware = [hide] * guards + [FastpacaMiddleware(fp, **LIMITS, **options)]
    agent = create_agent(Model(script=[], inputs=[]), [look_up], middleware=middleware)
    agent.invoke({"messages": ["Pay."]}, {"configurable": {"thread_id": "chat"}})


def with_agents_sdk(fp, provider, guards=False, has_image=False, config=None, **options):
    def respond(request):
        is_call = provider.calls_tool(request.input)
        return [function_call("look_up", {}, call_id="own-id") if is_call else assistant_message("Done.")]

    def look_up():
        return agents.ToolOutputImage(image_url=f"data:image/gif;base64,{GIF}") if has_image else CARD

    def hide(call):
        hidden = [item | {"output": "hidden"} if "output" in item else item for item in call.model_data.input]
        return replace(call.model_data, input=hidden)

    model = ScriptedModel([ModelStep.respond(respond)] * 20)
    agent = agents.Agent("shop", model=model, tools=[agents.function_tool(look_up)])
    config = agents.RunConfig(call_model_input_filter=hide if guards else None, **config or {})
    asyncio.run(FastpacaSession("chat", fp, **LIMITS, **options).run(agent, "Pay.", run_config=config))


def with_a_callback(fp, provider, **options):
    """The window then cannot simply replace the SDK's input."""
    with_agents_sdk(fp, provider, config={"session_input_callback": lambda history, new: history + new}, **options)


def with_pydantic_ai(fp, provider, guards=False, has_image=False, **options):
    def respond(messages, _):
        is_call = provider.calls_tool(m.ModelMessagesTypeAdapter.dump_json(messages))
        return m.ModelResponse([m.ToolCallPart("look_up", {}, "own-id") if is_call else m.TextPart("Done.")])

    def look_up():
        return m.BinaryContent.from_data_uri(f"data:image/gif;base64,{GIF}") if has_image else CARD

    def hidden(part):
        return replace(part, content="hidden") if isinstance(part, m.ToolReturnPart) else part

    def hide(ctx, request):
        request.messages = [replace(x, parts=list(map(hidden, x.parts))) for x in request.messages]
        return request

    capabilities = [FastpacaHistory(fp, **LIMITS, **options)] + [Hooks(before_model_request=hide)] * guards
    agent = pydantic_ai.Agent(FunctionModel(respond), tools=[look_up], capabilities=capabilities)
    agent.run_sync("Pay.", conversation_id="chat")


@pytest.fixture(params=[with_langchain, with_agents_sdk, with_a_callback, with_pydantic_ai])
def application(request):
    return request.param


def test_a_plainer_request_keeps_the_files_of_a_result(fastpaca, application, caplog):
    provider = Provider(lambda request: "own-id" in request)
    application(fastpaca, provider, has_image=True)
    assert GIF in provider.requests[-1] and "attempt 1" in caplog.text


def test_a_round_becomes_text_but_not_past_a_guard_of_results(fastpaca, application):
    provider = Provider(lambda request: "Record:" not in request)
    application(fastpaca, provider)
    assert CARD in provider.requests[-1]

    fastpaca.conversation("chat").rewind(0)
    provider.requests.clear()
    with pytest.raises(RejectedError, match="attempt 1"):
        application(fastpaca, provider, guards=True)
    assert len(provider.requests) > 2 and CARD not in str(provider.requests)


@pytest.mark.parametrize("framework", [LangChain, OpenAIAgents, PydanticAI])
@pytest.mark.parametrize("summarises", [False, True])
def test_roles_alternate_for_a_family_that_needs_it(fastpaca, framework, summarises):
    summarise = (lambda prompt: "They count crates.") if summarises else None
    agent = framework(fastpaca, context_tokens=1_500, family="mistral", summarise=summarise)
    for turn in range(8):
        agent.ask(f"Crate {turn}:" + " stock" * 150, pages=turn % 2)
        until(lambda: not fastpaca._summarising)
    assert ("They count crates." if summarises else MARKER) in str(agent.inputs)
    for seen in agent.inputs:
        roles = [role for role, _ in seen if role not in ("call", "result")]
        assert roles == ["system", *["user", "assistant"] * (len(roles) // 2 - 1), "user"]


def test_the_fallback_can_be_turned_off(fastpaca, application):
    provider = Provider(lambda request: True)
    with pytest.raises(RejectedError):
        application(fastpaca, provider, fallback=False)
    assert len(provider.requests) == 2


def test_a_retry_that_keeps_a_summary_in_its_instructions_claims_no_window(fastpaca):
    chat = fastpaca.conversation("chat", "openai-responses", policy="auto", token_budget=100)
    chat.append([{"role": role, "content": "Words. " * 20} for role in ("user", "assistant") * 3])
    finish(fastpaca._http.json("POST", "/v1/conversations/chat/compact", {"to_seq": 4, "summary": "GIST " * 900}))
    instructions = []

    def respond(request):
        instructions.append(request.system_instructions)
        if len(instructions) < 3:
            raise TooLargeError("E17")
        return [assistant_message("Done.")]

    agent = agents.Agent("shop", model=ScriptedModel([ModelStep.respond(respond)] * 3))
    asyncio.run(FastpacaSession("chat", fastpaca, family="qwen", **LIMITS).run(agent, "Go on."))
    assert "GIST" in instructions[-1] and chat.sent(8)["status"] == "changed"
