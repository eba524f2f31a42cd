"""Type-checked, and never run. Strict mypy also fails if a line with `type: ignore` has no error."""

from typing import assert_type

import anthropic
import openai
from fastpaca import AsyncFastpaca, Fastpaca
from google import genai


def misspelled(fp: Fastpaca) -> None:
    chat = fp.conversation("chat", token_budgets=1)  # type: ignore[call-overload]
    chat = fp.conversation("chat", token_budget=1)
    chat.append({}, if_replaying="stop")  # type: ignore[call-arg]
    chat.sync([], rewind=True)["apended"]  # type: ignore[misc]
    chat.request(tool=[], context_tokens=1)  # type: ignore[call-arg]
    chat.window(budget=1)  # type: ignore[call-arg]
    chat.reply([], idle=5).wait()  # type: ignore[call-arg]


def responses(fp: Fastpaca, claude: anthropic.Anthropic, gpt: openai.OpenAI) -> None:
    message = claude.messages.create(model="m", max_tokens=1, **fp.conversation("chat", "anthropic").request())
    assert_type(message, anthropic.types.Message)
    completion = gpt.chat.completions.create(model="m", **fp.conversation("chat", "openai-chat").request())
    assert_type(completion, openai.types.chat.ChatCompletion)


def interactions(fp: Fastpaca, google: genai.Client) -> None:
    request = fp.conversation("chat", "gemini-interactions").request()
    google.interactions.create(model="m", **request)
    request["contents"]  # type: ignore[typeddict-item]


async def asynchronous(fp: AsyncFastpaca, gpt: openai.AsyncOpenAI) -> None:
    response = await gpt.responses.create(model="m", **await fp.conversation("chat", "openai-responses").request())
    assert_type(response, openai.types.responses.Response)
