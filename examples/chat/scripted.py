"""A stand-in for a model, so that the example runs without a key. It responds inside this process."""

import asyncio
import json
import re
from collections.abc import AsyncIterator

import httpx2
from openai import AsyncOpenAI

REPLY = """This is a **scripted** reply to a request of {count} messages. It is slow, so that you can try these:

- Reload the page, or open it in a second tab. The reply continues.
- Stop it, regenerate it, or edit your message. Then step through the versions.

For a real model, start the example with `--model`."""
SECONDS_PER_WORD = 0.12


async def stream(text: str) -> AsyncIterator[bytes]:
    def event(content: str, finish_reason: str | None = None) -> bytes:
        choice = {"index": 0, "delta": {"content": content}, "finish_reason": finish_reason}
        return f"data: {json.dumps({'choices': [choice]})}\n\n".encode()

    for word in re.findall(r"\S+\s*", text):
        yield event(word)
        await asyncio.sleep(SECONDS_PER_WORD)
    yield event("", "stop")


def respond(request: httpx2.Request) -> httpx2.Response:
    body = json.loads(request.content)
    if body.get("stream"):
        return httpx2.Response(200, content=stream(REPLY.format(count=len(body["messages"]))))
    # Only titles limit their output. An empty one leaves the first message as the title.
    text = "" if "max_completion_tokens" in body else "A scripted summary."
    return httpx2.Response(200, json={"choices": [{"message": {"role": "assistant", "content": text}}]})


def client() -> AsyncOpenAI:
    return AsyncOpenAI(api_key="none", http_client=httpx2.AsyncClient(transport=httpx2.MockTransport(respond)))
