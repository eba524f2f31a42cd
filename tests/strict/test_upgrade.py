"""Receipts do not cover how a message is rendered. A chat continues after a release has corrected its rendering."""

import base64

import httpx2
import pytest
from fastpaca import Fastpaca
from prompts import Bill
from provider import Provider, Says

MODEL = "claude-sonnet-5-5"
TEXT = {"type": "text", "text": "Sum this up."}
CSV = "data:text/csv;base64," + base64.b64encode("商品名,在庫数\nりんご,12\n".encode("shift_jis")).decode()
ATTACHED = {"name": "stock.csv", "contentType": "text/csv", "url": CSV}
# A user message, and its content in a request of release 0.5.0.
CORRECTED = {
    "encoding": (
        {"parts": [TEXT, {"type": "file", "mediaType": "text/csv", "url": CSV}]},
        [TEXT, {"type": "text", "text": "[file]\n\ufffd\ufffd\ufffdi"}],
    ),
    "attachment": ({"parts": [TEXT], "experimental_attachments": [ATTACHED]}, [TEXT]),
}


@pytest.mark.parametrize("name", CORRECTED)
def test_bound_reasoning_from_before_a_correction_costs_one_recovery(name):
    message, as_released = CORRECTED[name]
    with (
        Fastpaca.embedded() as fp,
        Provider(lambda _: Says(f"r{len(provider.calls)}", "Done.")) as provider,
        httpx2.Client(base_url=provider.url, trust_env=False) as http,
    ):

        def call(request):
            if not provider.calls:
                request["messages"][0]["content"] = as_released
            return http.post("/messages", json=request | {"model": MODEL, "max_tokens": 500}).raise_for_status().json()

        chat = fp.conversation("chat", "anthropic", model=MODEL, context_tokens=200_000)
        chat.append({"id": "first", "role": "user", **message}, format="ai-sdk")
        accepted = []
        for turn in range(6):
            before = len(provider.calls)
            chat.complete(call)
            accepted.append([isinstance(each.outcome, Bill) for each in provider.calls[before:]])
            chat.append({"role": "user", "content": f"Question {turn}"})

    assert accepted[0] == [True] and not accepted[1][0] and accepted[2:] == [[True]] * 4
    blocks = provider.calls[-1].prompt.blocks
    assert any("在庫数" in block.content for block in blocks) and any(block.kind == "reasoning" for block in blocks)
