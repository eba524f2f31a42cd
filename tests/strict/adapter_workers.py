"""The workers of `worker.py`, with the Python adapters: `adapter_workers.py KIND PROVIDER_URL`."""

import sys
from collections.abc import Callable
from functools import partial
from typing import Any

import agents
import anthropic
import openai
import pydantic_ai
from fastpaca import Fastpaca
from fastpaca.langchain import FastpacaMiddleware
from fastpaca.langgraph import FastpacaSaver
from fastpaca.openai_agents import FastpacaSession
from fastpaca.pydantic_ai import FastpacaHistory
from langchain.agents import create_agent
from langchain_anthropic import ChatAnthropic
from overhead import reduce_overhead
from prompts import MODELS
from protocols import Json
from pydantic_ai.models.anthropic import AnthropicModel
from pydantic_ai.models.openai import OpenAIChatModel, OpenAIResponsesModel
from pydantic_ai.providers.anthropic import AnthropicProvider
from pydantic_ai.providers.openai import OpenAIProvider
from worker import CONTEXT_TOKENS, OUTPUT_TOKENS, SECONDS, Handler, run_tool, supervise

OPTIONS: Any = {"idle_seconds": SECONDS}


def tool_of(url: str) -> Callable[[str], str]:
    def look_up(crate: str) -> str:
        """Describes a crate."""
        return run_tool(url, crate)

    return look_up


def with_langchain(fp: Fastpaca, url: str, *, saves: bool = False) -> Handler:
    history = FastpacaMiddleware(fp, context_tokens=CONTEXT_TOKENS)
    saver = FastpacaSaver(history) if saves else None
    options: Any = {"base_url": url, "api_key": "none", "max_tokens": OUTPUT_TOKENS, "thinking": {"type": "adaptive"}}

    def answer(due: Json) -> None:
        model = ChatAnthropic(model=due["metadata"]["model"], **options)
        agent = create_agent(model, [tool_of(url)], middleware=[history], checkpointer=saver)
        history.reply(agent, None, {"configurable": {"thread_id": due["id"]}}, reply_options=OPTIONS).wait()

    return answer


def with_pydantic_ai(fp: Fastpaca, url: str) -> Handler:
    history = FastpacaHistory(fp, context_tokens=CONTEXT_TOKENS)

    def model_of(name: str) -> Any:
        settings: Any = {"max_tokens": OUTPUT_TOKENS}
        if MODELS[name].format == "anthropic":
            claude = AnthropicProvider(anthropic_client=anthropic.AsyncAnthropic(base_url=url, api_key="none"))
            settings["anthropic_thinking"] = {"type": "adaptive"}
            return AnthropicModel(name, provider=claude, settings=settings)
        gpt = OpenAIProvider(openai_client=openai.AsyncOpenAI(base_url=url, api_key="none"))
        kind = OpenAIChatModel if MODELS[name].format == "openai-chat" else OpenAIResponsesModel
        return kind(name, provider=gpt, settings=settings)

    def answer(due: Json) -> None:
        agent = pydantic_ai.Agent(model_of(due["metadata"]["model"]), tools=[tool_of(url)], capabilities=[history])
        history.reply_sync(agent, conversation_id=due["id"], reply_options=OPTIONS).wait()

    return answer


def with_agents_sdk(fp: Fastpaca, url: str) -> Handler:
    settings = agents.ModelSettings(
        max_tokens=OUTPUT_TOKENS, store=False, response_include=["reasoning.encrypted_content"]
    )
    tool = agents.function_tool(tool_of(url))

    def answer(due: Json) -> None:
        name = due["metadata"]["model"]
        kind = (
            agents.OpenAIChatCompletionsModel if MODELS[name].format == "openai-chat" else agents.OpenAIResponsesModel
        )
        model = kind(name, openai.AsyncOpenAI(base_url=url, api_key="none"))
        agent = agents.Agent("warehouse", model=model, model_settings=settings, tools=[tool])
        session = FastpacaSession(due["id"], fp, context_tokens=CONTEXT_TOKENS)
        session.reply_sync(agent, [], reply_options=OPTIONS).wait()

    return answer


KINDS: dict[str, Callable[[Fastpaca, str], Handler]] = {
    "langchain": with_langchain,
    "langgraph": partial(with_langchain, saves=True),
    "pydantic-ai": with_pydantic_ai,
    "openai-agents": with_agents_sdk,
}

if __name__ == "__main__":
    # The other frameworks' telemetry is off in the test's environment.
    agents.set_tracing_disabled(True)
    reduce_overhead()
    supervise(KINDS[sys.argv[1]], sys.argv[2])
