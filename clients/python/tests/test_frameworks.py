"""What is special about each framework."""

import asyncio
import base64
import json
import random

import pytest
from agents_under_test import LangChain, OpenAIAgents, PydanticAI
from fastpaca.openai_agents import FastpacaSession
from fastpaca.pydantic_ai import FastpacaHistory
from langgraph.checkpoint.memory import InMemorySaver
from pydantic_ai import (
    Agent,
    BinaryContent,
    DeferredToolRequests,
    DeferredToolResults,
    ModelResponse,
    ModelRetry,
    TextPart,
    Tool,
    ToolCallPart,
    UploadedFile,
)
from pydantic_ai.capabilities import Capability
from pydantic_ai.models.function import FunctionModel
from pydantic_ai.models.test import TestModel as AnyModel

IMAGE = b"\x89PNG\r\n\x1a\n" + random.Random(1).randbytes(30_000)
BASE64 = base64.b64encode(IMAGE).decode()


@pytest.fixture
def chat(fastpaca):
    return fastpaca.conversation("chat")


def user_texts(chat):
    return [message["parts"][0]["text"] for message in chat.messages() if message["role"] == "user"]


@pytest.mark.parametrize(
    ("framework", "image"),
    [
        (LangChain, {"type": "image_url", "image_url": {"url": f"data:image/png;base64,{BASE64}"}}),
        (LangChain, {"type": "image", "base64": BASE64, "mime_type": "image/png"}),
        (PydanticAI, BinaryContent(IMAGE, media_type="image/png")),
    ],
    ids=["langchain-url", "langchain", "pydantic-ai"],
)
def test_images_are_stored_once_and_signatures_come_back(fastpaca, chat, framework, image):
    agent = framework(fastpaca)
    agent.ask([image])
    agent.ask("And now?")
    assert len(BASE64) < len(json.dumps(list(chat.events()))) < 1.2 * len(BASE64)
    assert BASE64 in str(chat.request(format="openai-chat"))
    if framework is LangChain:
        assert agent.raw[1].content == [image] and agent.raw[2].content[0]["signature"] == "c2ln"
    else:
        assert agent.raw[0].parts[1].content[0].data == IMAGE and agent.raw[1].parts[0].signature == "c2ln"


@pytest.mark.parametrize(
    ("framework", "file"),
    [
        (LangChain, {"type": "file", "file_id": "file-abc"}),
        (OpenAIAgents, {"role": "user", "content": [{"type": "input_file", "file_id": "file-abc"}]}),
        (PydanticAI, UploadedFile("file-abc", "openai")),
    ],
    ids=["langchain", "agents", "pydantic-ai"],
)
def test_a_message_that_only_names_an_uploaded_file_reaches_the_model(fastpaca, framework, file):
    agent = framework(fastpaca)
    for prompt in ([file], "And now?"):
        agent.ask(prompt)
        assert "file-abc" in repr(agent.raw)


@pytest.mark.parametrize("framework", [LangChain, PydanticAI])
@pytest.mark.parametrize(
    "named", [{}, {"model": "claude-sonnet-5-5"}, {"served_by": "claude-sonnet-5-5"}, {"family": "claude"}], ids=str
)
def test_reasoning_is_dropped_once_the_messages_before_it_change(fastpaca, framework, named):
    agent = framework(fastpaca, **named, policy={"strategy": "last_n", "config": {"limit": 3}})
    for prompt, is_kept in [("A", False), ("B", True), ("C", False)]:
        agent.ask(prompt)
        assert ("c2ln" in str(agent.raw)) == is_kept
    assert agent.inputs[-1][1:] == [("user", "B"), ("assistant", "Done."), ("user", "C")]


@pytest.mark.parametrize(("framework", "name"), [(LangChain, "langchain"), (PydanticAI, "pydantic_ai")])
def test_reasoning_with_the_receipt_of_an_earlier_release_is_not_sent(fastpaca, chat, framework, name):
    agent = framework(fastpaca, model="unknown", context_tokens=9_000)
    agent.ask("A")
    old = list(chat.events())[1]
    chat.append(old | {"metadata": {name: old["metadata"][name] | {"receipt": {"prefix": "00"}}}}, rewind_to=1)
    agent = framework(fastpaca, model="claude-sonnet-5-5", context_tokens=9_000)
    for prompt, count in [("B", 0), ("C", 1)]:
        agent.ask(prompt)
        assert str(agent.raw).count("c2ln") == count


def test_langchain_travels_in_time(fastpaca, chat):
    script = LangChain(fastpaca, InMemorySaver())
    agent = script.agent
    checkpoints = []
    for prompt in "ABC":
        script.ask(prompt)
        checkpoints.append(agent.get_state(script.config).config)

    agent.invoke({"messages": ["D"]}, checkpoints[0])
    assert user_texts(chat) == ["A", "D"] and "'B'" not in str(script.inputs[-1])
    agent.invoke({"messages": ["E"]}, checkpoints[1])
    assert user_texts(chat) == ["A", "B", "E"]

    # Regenerating resumes at the model's node.
    before = next(state for state in agent.get_state_history(script.config) if state.next == ("model",))
    agent.invoke(None, before.config)
    assert script.inputs[-1][-1] == ("user", "E") and len(chat.messages()) == 6

    edited = before.values["messages"][-1].model_copy(update={"content": "F"})
    agent.invoke(None, agent.update_state(before.config, {"messages": [edited]}))
    assert user_texts(chat) == ["A", "B", "F"] and len(chat.messages()) == 6


def test_langchain_stores_a_repeated_history_once(fastpaca, chat):
    script = LangChain(fastpaca)
    history = script.ask("A", pages=1)["messages"]
    script.agent.invoke({"messages": [("system", "Be kind."), *history, "B"]}, script.config)
    assert len(list(chat.events())) == 6 and script.inputs[-1][0] == ("system", "Be brief.\n\nBe kind.")
    with pytest.raises(ValueError, match="thread_id"):
        script.agent.invoke({"messages": ["C"]})


def test_a_checkpointer_does_not_refill_an_erased_conversation(fastpaca, chat):
    script = LangChain(fastpaca, InMemorySaver())
    script.ask("X1234567")
    chat.erase()
    fastpaca.put("chat")
    script.ask("B")
    script.ask("C")
    assert user_texts(chat) == ["B", "C"] and "X1234567" not in str(script.raw)


def test_a_session_returns_items_as_they_were_sent(fastpaca, chat):
    session = OpenAIAgents(fastpaca).session
    text = {"type": "output_text", "text": "Seven.", "annotations": []}
    items = [
        {"role": "user", "content": [{"type": "input_image", "image_url": f"data:image/png;base64,{BASE64}"}]},
        {"type": "reasoning", "id": "rs_1", "summary": [], "encrypted_content": "c2ln"},
        {"type": "function_call", "id": "same", "call_id": "c", "name": "look_up", "arguments": "{}"},
        {"type": "function_call_output", "call_id": "c", "output": [{"type": "input_text", "text": "7"}]},
        {"type": "message", "id": "same", "role": "assistant", "content": [text], "provider_data": {"model": "m"}},
    ]
    asyncio.run(session.add_items(items))
    chat.note("rating", 5)
    assert asyncio.run(session.get_items()) == items and asyncio.run(session.get_items(2)) == items[-2:]
    assert asyncio.run(session.pop_item()) == items[-1]


def test_pydantic_ai_resumes_after_an_approval_and_a_retry(fastpaca, chat):
    agent = Agent(AnyModel(), output_type=[str, DeferredToolRequests], capabilities=[FastpacaHistory(fastpaca)])
    complaints = ["Say more."]

    @agent.tool_plain(requires_approval=True)
    def refund() -> str:
        return "refunded"

    @agent.tool_plain
    def check() -> str:
        return "checked"

    @agent.output_validator
    def validate(output):
        if isinstance(output, str) and complaints:
            raise ModelRetry(complaints.pop())
        return output

    async def run():
        first = await agent.run("Refund me.", conversation_id="chat")
        approvals = DeferredToolResults(approvals={first.output.approvals[0].tool_call_id: True})
        return await agent.run(message_history=first.all_messages(), deferred_tool_results=approvals)

    assert "refunded" in asyncio.run(run()).output
    roles = [event["role"] for event in chat.events()]
    assert roles == ["user", "assistant", "tool", "tool", "assistant", "system", "assistant"]


def test_pydantic_ai_streams_and_adopts_an_existing_history(fastpaca, chat):
    model = AnyModel(custom_output_text="Seven.")
    agent = Agent(model, instructions="Be brief.", capabilities=[FastpacaHistory(fastpaca)])

    async def run():
        history = (await Agent(model).run("A")).all_messages()
        for prompt in "BC":
            async with agent.run_stream(prompt, message_history=history, conversation_id="chat") as stream:
                await stream.get_output()
            history = stream.all_messages()

    asyncio.run(run())
    assert user_texts(chat) == ["A", "B", "C"] and len(chat.messages()) == 6
    assert [part.content for part in model.last_model_request_parameters.instruction_parts] == ["Be brief."]


@pytest.mark.parametrize("load", ["search_tools", "load_capability"])
def test_pydantic_ai_keeps_what_the_model_has_loaded(fastpaca, load):
    arguments = {"search_tools": {"queries": ["refund"]}, "load_capability": {"id": "billing"}, "refund": {}}

    def refund() -> str:
        """Refunds the order."""
        return "refunded"

    def respond(messages, info):
        assert messages[0].parts[0].content == "Be brief."
        said = next(
            part.content for part in messages[-1].parts[::-1] if part.part_kind in ("user-prompt", "tool-return")
        )
        return ModelResponse([ToolCallPart(said, arguments[said]) if str(said) in arguments else TextPart(str(said))])

    tools = [Tool(refund, defer_loading=True)] * (load == "search_tools")
    billing = [Capability(id="billing", description="Billing", tools=[refund], defer_loading=True)] * (not tools)
    model = FunctionModel(respond, profile={"supported_native_tools": frozenset()})
    agent = Agent(model, system_prompt="Be brief.", tools=tools, capabilities=[FastpacaHistory(fastpaca), *billing])
    outputs = [asyncio.run(agent.run(text, conversation_id="chat")).output for text in (load, "Hello.", "refund")]
    assert outputs[-1] == "refunded"


def test_a_guests_copy_has_no_id_whose_reasoning_is_missing(fastpaca, chat):
    text = {"type": "output_text", "text": "Seven.", "annotations": []}
    reply = {"type": "message", "id": "msg_1", "role": "assistant", "content": [text]}
    reasoning = {"type": "reasoning", "id": "rs_1", "summary": [], "encrypted_content": "c2ln"}
    asyncio.run(FastpacaSession("chat", fastpaca).add_items([{"role": "user", "content": "Count."}, reasoning, reply]))
    for id, view, ids in [("guest", {}, [None, None]), ("colleague", {"see": "all"}, [None, "rs_1", "msg_1"])]:
        fastpaca.conversation(id).continue_shared("chat", **chat.fingerprint(), **view)
        for limit in (None, 10):
            assert [item.get("id") for item in asyncio.run(FastpacaSession(id, fastpaca).get_items(limit))] == ids
