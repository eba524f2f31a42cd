"""Tool results that a provider rejects as the application has them, but accepts in a request from Fastpaca."""

import base64

import httpx
import pytest
from fastpaca import Fastpaca
from provider import Provider, Says

PNG = "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNkYPhfDwAChwGA60e6kgAAAABJRU5ErkJggg=="
ROWS = "".join(f"order-{row},2026-03-01,7.50\n" for row in range(2_000))
OF_MCP = [
    {"type": "text", "text": "Two files.", "annotations": {"priority": 1}},
    {"type": "image", "data": PNG, "mimeType": "image/png"},
    {"type": "resource_link", "uri": "file:///tides.csv", "name": "tides"},
]
TEXT_FILE = {"type": "document", "mime_type": "text/plain", "data": base64.b64encode(b"At noon.").decode()}


def of_claude(content, *, by_code=False, **more):
    call = {"type": "tool_use", "id": "a", "name": "look_up", "input": {}}
    code = {"type": "server_tool_use", "id": "s", "name": "code_execution", "input": {"code": "look_up()"}}
    caller = {"type": "code_execution_20260120", "tool_id": "s"}
    return [
        {"role": "user", "content": "Well?"},
        {"role": "assistant", "content": [code, call | {"caller": caller}] if by_code else [call]},
        {"role": "user", "content": [{"type": "tool_result", "tool_use_id": "a", "content": content, **more}]},
    ]


def of_gemini(result):
    return [
        {"type": "user_input", "content": [{"type": "text", "text": "Well?"}]},
        {"type": "thought", "signature": "gemini"},
        {"type": "function_call", "id": "a", "name": "look_up", "arguments": {}},
        {"type": "function_result", "call_id": "a", "name": "look_up", "result": result},
    ]


@pytest.fixture(scope="module")
def fp():
    with Fastpaca.embedded() as fp:
        yield fp


@pytest.mark.parametrize(
    ("model", "messages", "error", "kept"),
    [
        ("claude-haiku-4-5", of_claude(ROWS, by_code=True, cache_control={"type": "ephemeral"}), "cache_control", ROWS),
        ("claude-haiku-4-5", of_claude(OF_MCP), "Extra inputs", "tides.csv"),
        ("gemini-3.8-flash", of_gemini({"order": {"$ref": "#/Order"}}), "referenced name", "#/Order"),
        ("gemini-3.8-flash", of_gemini([TEXT_FILE]), "Unsupported mime_type", "At noon."),
        ("gemini-2.5-flash", of_gemini([{"type": "image", "mime_type": "image/png", "data": PNG}]), "Multimodal", PNG),
    ],
    ids=["for_code", "mcp", "ref", "text_file", "picture"],
)
def test_a_result_reaches_the_provider(fp, request, model, messages, error, kept):
    is_claude = "claude" in model
    format = "anthropic" if is_claude else "gemini-interactions"
    chat = fp.conversation(request.node.callspec.id, format, model=model, context_tokens=10_000)
    chat.append(*messages)
    with Provider(lambda prompt: Says("reply", "Yes.")) as provider:
        provider.contexts[model] = 10_000
        url = f"{provider.url}/{'messages' if is_claude else 'interactions'}"
        as_it_is = {"messages": messages} if is_claude else {"input": messages, "store": False}
        assert error in httpx.post(url, json={"model": model, **as_it_is}).text
        response = httpx.post(url, json={"model": model, **chat.request()})
        assert response.status_code == 200, response.text
        assert any(kept in block.content for block in provider.calls[-1].prompt.blocks)
