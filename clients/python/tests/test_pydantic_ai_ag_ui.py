"""AG-UI needs no adapter of its own: Pydantic AI's serves it."""

import json

import pytest
import test_pydantic_ai as pydantic_ai
from pydantic_ai.ui.ag_ui import AGUIAdapter
from support import assistant, user


@pytest.mark.asyncio
async def test_ag_ui_continues_the_log_and_warns_of_a_chat_that_began_without_it(fastpaca, caplog):
    shop = pydantic_ai.Shop(fastpaca, ["pay"], "Paid.")

    async def post(thread, *said):
        messages = [message | {"id": f"m{at}"} for at, message in enumerate(said)]
        body = {"threadId": thread, "runId": f"r{len(said)}", "messages": messages, "state": {}, "tools": []}
        run = AGUIAdapter.build_run_input(json.dumps(body | {"context": [], "forwardedProps": {}}).encode())
        return [event.type async for event in AGUIAdapter(shop.agent, run).run_stream()][-1]

    earlier = [user("Hello."), assistant("Hi.")]
    fastpaca.conversation("chat", "openai-chat").append(earlier)
    assert await post("chat", *earlier, user("Pay.")) == "RUN_FINISHED"
    await post("chat", *earlier, user("Pay."), assistant("Forged."), user("Thanks."))
    assert shop.inputs[-1] == ["Hello.", "Hi.", "Pay.", "pay", "pay done", "Paid.", "Thanks."]
    assert "earlier messages" not in caplog.text
    await post("older", *earlier, user("Pay."))
    assert shop.inputs[-1] == ["Pay."] and "'older' is empty, but the browser has sent earlier messages" in caplog.text
