"""An application for each package and adapter, written as the manual shows, on the providers' real SDKs."""

import asyncio
import json
import os
import subprocess
import urllib.request
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path
from typing import Any

import agents
import anthropic
import fastpaca.openai_agents
import openai
import pydantic_ai
from fastpaca import Fastpaca
from fastpaca.langchain import FastpacaMiddleware
from fastpaca.pydantic_ai import FastpacaHistory
from langchain.agents import create_agent
from langchain.chat_models import init_chat_model
from langchain_core.messages import SystemMessage
from langchain_core.tools import StructuredTool
from prompts import MODELS
from protocols import Json
from pydantic_ai.models.anthropic import AnthropicModel
from pydantic_ai.models.openai import OpenAIChatModel, OpenAIResponsesModel
from pydantic_ai.providers.anthropic import AnthropicProvider
from pydantic_ai.providers.openai import OpenAIProvider
from turns import OUTPUT_TOKENS, SUMMARISER, Application, Turn

# No framework may report to its maker.
os.environ.update(LANGSMITH_TRACING="false", PYDANTIC_AI_NO_BANNER="1")
agents.set_tracing_disabled(True)

CLAUDES = ["claude-sonnet-5-5", "claude-sonnet-4-6", "claude-sonnet-4-5"]
GPTS = ["gpt-5.6", "gpt-5.5", "gpt-4.1"]
GATEWAY = "anthropic/claude-sonnet-4.6"
SCHEMA = {"type": "object", "properties": {"crate": {"type": "string"}}, "required": ["crate"]}
ENCRYPTED: Any = ["reasoning.encrypted_content"]


def format_of(model: str) -> Any:
    return "anthropic" if model in CLAUDES else "openai-responses" if MODELS[model].thinking else "openai-chat"


def thinking(model: str) -> Any:
    return {"type": "enabled", "budget_tokens": 1_024} if MODELS[model].thinking == "manual" else {"type": "adaptive"}


def mark(turn: Turn, ttl: str | None) -> Json:
    return {"cache_control": {"type": "ephemeral", "ttl": ttl}} if ttl and "claude" in turn.setup.model else {}


def marked(turn: Turn, text: str, ttl: str | None) -> Any:
    return [{"type": "text", "text": text, **mark(turn, ttl)}] if mark(turn, ttl) else text


def tools_of(turn: Turn) -> list[tuple[str, str, Json]]:
    """The name, description and breakpoint of each."""
    return [
        (*tool, mark(turn, turn.setup.tools_ttl if at < 2 else None))
        for at, tool in enumerate(turn.setup.tools.items())
    ]


class InPython:
    def __init__(self, fp: Fastpaca, url: str) -> None:
        self.fp = fp
        self.url = url
        self.runner = asyncio.Runner()
        self.anthropic = anthropic.Anthropic(base_url=url, api_key="none")
        self.async_anthropic = anthropic.AsyncAnthropic(base_url=url, api_key="none")
        self.openai = openai.OpenAI(base_url=url, api_key="none")
        self.async_openai = openai.AsyncOpenAI(base_url=url, api_key="none")

    def close(self) -> None:
        self.runner.close()

    def summarise(self, prompt: str) -> str:
        messages: Any = [{"role": "user", "content": prompt}]
        response = self.anthropic.messages.create(model=SUMMARISER, max_tokens=4_000, messages=messages)
        return "".join(block.text for block in response.content if block.type == "text")

    def options(self, turn: Turn) -> Json:
        summarise = self.summarise if turn.setup.summarises else None
        return {"context_tokens": turn.setup.context_tokens, "summarise": summarise}

    def is_summarising(self) -> bool:
        return bool(self.fp._summarising)


class Python(InPython):
    models = (*CLAUDES, *GPTS, GATEWAY)

    def run(self, turn: Turn) -> None:
        setup = turn.setup
        format = format_of(turn.setup.model)
        chat = self.fp.conversation(
            turn.chat, format, model=setup.model, output_tokens=OUTPUT_TOKENS, **self.options(turn)
        )
        tools = [self.tool(format, *tool) for tool in tools_of(turn)] + ([chat.recall_tool()] if setup.recalls else [])
        instructions = marked(turn, setup.instructions, setup.instructions_ttl)

        def call() -> Any:
            request = chat.request(instructions, tools=tools) | {"model": setup.model, "tools": tools}
            request["stream"] = turn.streams
            if format == "anthropic":
                return self.anthropic.messages.create(
                    max_tokens=OUTPUT_TOKENS, thinking=thinking(setup.model), **request
                )
            if format == "openai-responses":
                return self.openai.responses.create(
                    max_output_tokens=OUTPUT_TOKENS, store=False, include=ENCRYPTED, **request
                )
            request |= {"stream_options": {"include_usage": True}} if turn.streams else {}
            return self.openai.chat.completions.create(max_completion_tokens=OUTPUT_TOKENS, **request)

        def respond() -> list[Json]:
            """Stores the model's response, and returns its messages."""
            if turn.streams:
                outcome = chat.reply(call).wait()
                return outcome["messages"] if outcome["status"] == "completed" else []
            try:
                response = call()
            except (anthropic.APIError, openai.APIError) as error:
                if not chat.report_overflow(error):
                    raise
                response = call()
            if format == "anthropic":
                chat.append(response)
                return [response.to_dict()]
            messages = response.output if format == "openai-responses" else [response.choices[0].message]
            chat.append(messages, usage=response.usage)
            return [message.to_dict() for message in messages]

        if not turn.regenerates:
            chat.append({"role": "user", "content": marked(turn, turn.text, turn.ttl)})
        while calls := self.calls(respond()):
            results = {
                id: turn.results[input["crate"]] if "crate" in input else chat.recall(input) for id, input in calls
            }
            chat.append(self.results(format, results))

    def tool(self, format: str, name: str, description: str, mark: Json) -> Json:
        if format == "anthropic":
            return {"name": name, "description": description, "input_schema": SCHEMA, **mark}
        function = {"name": name, "description": description, "parameters": SCHEMA}
        return {"type": "function", **mark} | ({"function": function} if format == "openai-chat" else function)

    def calls(self, messages: list[Json]) -> list[tuple[str, Json]]:
        blocks = [block for m in messages if isinstance(m.get("content"), list) for block in m["content"]]
        return [
            *((block["id"], block["input"]) for block in blocks if block["type"] == "tool_use"),
            *((item["call_id"], json.loads(item["arguments"])) for item in messages if "call_id" in item),
            *((c["id"], json.loads(c["function"]["arguments"])) for m in messages for c in m.get("tool_calls") or []),
        ]

    def results(self, format: str, results: dict[str, str]) -> list[Json]:
        if format == "openai-chat":
            return [{"role": "tool", "tool_call_id": id, "content": text} for id, text in results.items()]
        if format == "openai-responses":
            return [{"type": "function_call_output", "call_id": id, "output": text} for id, text in results.items()]
        blocks = [{"type": "tool_result", "tool_use_id": id, "content": text} for id, text in results.items()]
        return [{"role": "user", "content": blocks}]


class LangChain(InPython):
    models = tuple(CLAUDES)

    def run(self, turn: Turn) -> None:
        def look_up(crate: str) -> str:
            return turn.results[crate]

        setup = turn.setup
        history = FastpacaMiddleware(self.fp, **self.options(turn))
        tools = [StructuredTool.from_function(look_up, name=n, description=d, extras=m) for n, d, m in tools_of(turn)]
        agent = create_agent(
            init_chat_model(
                f"anthropic:{setup.model}",
                base_url=self.url,
                api_key="none",
                max_tokens=OUTPUT_TOKENS,
                thinking=thinking(setup.model),
            ),
            tools + ([history.recall_tool()] if setup.recalls else []),
            system_prompt=SystemMessage(marked(turn, setup.instructions, setup.instructions_ttl)),
            middleware=[history],
        )
        arguments: Any = {"messages": [turn.text]}, {"configurable": {"thread_id": turn.chat}}
        if turn.streams:
            history.reply(agent, *arguments).wait()
        else:
            agent.invoke(*arguments)


class PydanticAI(InPython):
    models = (*CLAUDES, *GPTS)

    def run(self, turn: Turn) -> None:
        async def look_up(crate: str) -> str:
            return turn.results[crate]

        setup = turn.setup
        history = FastpacaHistory(self.fp, **self.options(turn))
        tools = [pydantic_ai.Tool(look_up, name=name, description=text) for name, text in setup.tools.items()]
        agent = pydantic_ai.Agent(
            self.model(turn),
            instructions=setup.instructions,
            tools=tools + ([history.recall_tool()] if setup.recalls else []),
            capabilities=[history],
        )

        async def stream() -> None:
            await (await history.reply(agent, turn.text, conversation_id=turn.chat)).wait()

        self.runner.run(stream() if turn.streams else agent.run(turn.text, conversation_id=turn.chat))

    def model(self, turn: Turn) -> Any:
        setup = turn.setup
        format = format_of(turn.setup.model)
        settings: Any = {"max_tokens": OUTPUT_TOKENS}
        if format == "anthropic":
            own = {
                "anthropic_cache_tool_definitions": setup.tools_ttl,
                "anthropic_cache_instructions": setup.instructions_ttl,
            }
            settings |= {"anthropic_thinking": thinking(setup.model)} | {name: ttl for name, ttl in own.items() if ttl}
            return AnthropicModel(
                setup.model, provider=AnthropicProvider(anthropic_client=self.async_anthropic), settings=settings
            )
        model = OpenAIChatModel if format == "openai-chat" else OpenAIResponsesModel
        return model(setup.model, provider=OpenAIProvider(openai_client=self.async_openai), settings=settings)


class OpenAIAgents(InPython):
    models = tuple(GPTS)

    def run(self, turn: Turn) -> None:
        async def look_up(crate: str) -> str:
            return turn.results[crate]

        setup = turn.setup
        session = fastpaca.openai_agents.FastpacaSession(turn.chat, self.fp, **self.options(turn))
        tools: Any = [
            agents.function_tool(look_up, name_override=n, description_override=d) for n, d in setup.tools.items()
        ]
        model = (
            agents.OpenAIChatCompletionsModel
            if format_of(setup.model) == "openai-chat"
            else agents.OpenAIResponsesModel
        )
        agent = agents.Agent(
            "warehouse",
            instructions=setup.instructions,
            model=model(setup.model, self.async_openai),
            model_settings=agents.ModelSettings(
                max_tokens=OUTPUT_TOKENS, store=False, response_include=ENCRYPTED, include_usage=True
            ),
            tools=tools + ([fastpaca.openai_agents.recall_tool()] if setup.recalls else []),
        )

        async def stream() -> None:
            await (await session.reply(agent, turn.text, max_turns=50)).wait()

        self.runner.run(stream() if turn.streams else session.run(agent, turn.text, max_turns=50))


class TypeScript:
    """Calls `applications.js`, in a directory in which Node finds the package and the SDKs."""

    name = "typescript"
    models: tuple[str, ...] = Python.models
    directory: Path

    def __init__(self, fp: Fastpaca, url: str) -> None:
        command = ["node", "applications.js", self.name, fp.url, str(fp.key), url]
        self.process = subprocess.Popen(
            command, cwd=self.directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        assert self.process.stdout
        self.url = self.process.stdout.readline().strip()
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def close(self) -> None:
        self.process.communicate()

    def ask(self, body: Json | None) -> Json:
        with self.opener.open(self.url, json.dumps(body).encode(), timeout=120) as response:
            return dict(json.load(response))

    def run(self, turn: Turn) -> None:
        model = turn.setup.model
        more = {"format": format_of(model), "thinking": thinking(model), "output_tokens": OUTPUT_TOKENS}
        if error := self.ask(asdict(turn) | asdict(turn.setup) | more).get("error"):
            raise RuntimeError(error)

    def is_summarising(self) -> bool:
        return bool(self.ask(None)["isSummarising"])


class AISDK(TypeScript):
    name = "ai-sdk"
    models = (*CLAUDES, *GPTS)


APPLICATIONS: dict[str, Callable[[Fastpaca, str], Application]] = {
    "python": Python,
    "langchain": LangChain,
    "pydantic-ai": PydanticAI,
    "openai-agents": OpenAIAgents,
    "typescript": TypeScript,
    "ai-sdk": AISDK,
}
