"""A stand-in for a model, so that the example runs without a key. It responds inside this process."""

import asyncio
import json
import re
from collections.abc import AsyncIterator
from typing import Any

import httpx2
from openai import AsyncOpenAI

REPLY = """This is a **scripted** reply to a request of {count} messages. It is slow, so that you can try these:

- Reload the page, or open it in a second tab. The reply continues.
- Stop it, regenerate it, or edit your message. Then step through the versions.
- Start a new chat, and ask a question about this one. Then erase this one.

For a real model, start the example with `--model`."""
SECONDS_PER_WORD = 0.12


def event(delta: dict[str, Any], finish_reason: str | None = None) -> bytes:
    choice = {"index": 0, "delta": delta, "finish_reason": finish_reason}
    return f"data: {json.dumps({'choices': [choice]})}\n\n".encode()


async def stream(text: str) -> AsyncIterator[bytes]:
    for word in re.findall(r"\S+\s*", text):
        yield event({"content": word})
        await asyncio.sleep(SECONDS_PER_WORD)
    yield event({}, "stop")


def reply_to(body: dict[str, Any]) -> bytes | AsyncIterator[bytes]:
    """Searches the other chats for any question, and quotes the user's best hit."""
    last = body["messages"][-1]
    content = last["content"]
    text = content if isinstance(content, str) else " ".join(part.get("text", "") for part in content)
    if last["role"] == "user" and text.endswith("?") and "tools" in body:
        function = {"name": "recall_other_chats", "arguments": json.dumps({"query": text})}
        call = {"index": 0, "id": f"call-{len(body['messages'])}", "function": function}
        return event({"tool_calls": [call]}, "tool_calls")
    if last["role"] == "tool" and (said := re.search(r"^\[user\] (.+)", text, re.MULTILINE)):
        return stream(f"In another chat, you said:\n\n> {said[1]}")
    return stream(REPLY.format(count=len(body["messages"])))


def respond(request: httpx2.Request) -> httpx2.Response:
    body = json.loads(request.content)
    if body.get("stream"):
        return httpx2.Response(200, content=reply_to(body))
    # Only titles limit their output. An empty one leaves the first message as the title.
    text = "" if "max_completion_tokens" in body else "A scripted summary."
    return httpx2.Response(200, json={"choices": [{"message": {"role": "assistant", "content": text}}]})


def client() -> AsyncOpenAI:
    return AsyncOpenAI(api_key="none", http_client=httpx2.AsyncClient(transport=httpx2.MockTransport(respond)))
