"""An application for each package and adapter, written as the manual shows, on the providers' real SDKs."""

import atexit
import base64
import json
import os
import subprocess
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import asdict
from functools import cached_property, partial
from pathlib import Path
from typing import Any

import agents
import anthropic
import fastpaca.openai_agents
import httpx2
import openai
import pydantic_ai
from anyio.from_thread import BlockingPortal, start_blocking_portal
from fastpaca import Conversation, Fastpaca
from fastpaca._data.formats import read_response
from fastpaca.langchain import FastpacaMiddleware
from fastpaca.pydantic_ai import FastpacaHistory
from google import genai
from langchain.agents import create_agent
from langchain.chat_models import init_chat_model
from langchain_core.messages import HumanMessage, SystemMessage
from langchain_core.tools import StructuredTool
from langgraph._internal._queue import SyncQueue  # type: ignore[attr-defined]
from prompts import MODELS
from protocols import Json
from pydantic_ai.models.anthropic import AnthropicModel
from pydantic_ai.models.openai import OpenAIChatModel, OpenAIResponsesModel
from pydantic_ai.providers.anthropic import AnthropicProvider
from pydantic_ai.providers.openai import OpenAIProvider
from tool_calls import calls_in, result_messages, tool_definition, user_message
from turns import BLOCKING_TOOL, OUTPUT_TOKENS, SUMMARISER, Application, Turn

# No framework may report to its maker.
os.environ.update(LANGSMITH_TRACING="false", PYDANTIC_AI_NO_BANNER="1")
agents.set_tracing_disabled(True)
# For TCP keepalive, the oldest langchain-openai would give OpenAI's SDK a transport of another HTTP library.
os.environ["LANGCHAIN_OPENAI_TCP_KEEPALIVE"] = "0"

CLAUDES = ["claude-sonnet-5-5", "claude-sonnet-4-6", "claude-sonnet-4-5"]
GPTS = ["gpt-5.6", "gpt-5.5", "gpt-4.1"]
GATEWAY = "anthropic/claude-sonnet-4.6"
GEMINI = "gemini-3.8-flash"
PIXEL = "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mP8z8BQDwAEhQGAhKmMIQAAAABJRU5ErkJggg=="
ENCRYPTED: Any = ["reasoning.encrypted_content"]


def format_of(model: str) -> Any:
    return MODELS[model].format


def google_client(url: str) -> genai.Client:
    return genai.Client(api_key="none", vertexai=False, http_options={"base_url": url})


def picture(name: str) -> str:
    """A PNG of one pixel. Readers ignore the name at its end."""
    return base64.b64encode(base64.b64decode(PIXEL) + name.encode()).decode()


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


def function_of(turn: Turn, tool: str) -> Any:
    def blocking(crate: str) -> str:
        return turn.run_tool(crate)

    async def asynchronous(crate: str) -> str:
        return await turn.run_tool_async(crate)

    return blocking if tool == BLOCKING_TOOL else asynchronous


class InPython:
    can_stream = True

    def __init__(self, fp: Fastpaca, url: str) -> None:
        self.fp = fp
        self.url = url
        self.resources = ExitStack()
        self.anthropic = anthropic.Anthropic(base_url=url, api_key="none")
        self.async_anthropic = anthropic.AsyncAnthropic(base_url=url, api_key="none")
        self.openai = openai.OpenAI(base_url=url, api_key="none")
        self.async_openai = openai.AsyncOpenAI(base_url=url, api_key="none")

    def close(self) -> None:
        self.resources.close()

    @cached_property
    def loop(self) -> BlockingPortal:
        """As in a web server, the event loop outlives each turn."""
        return self.resources.enter_context(start_blocking_portal())

    @cached_property
    def google(self) -> genai.Client:
        return self.resources.enter_context(google_client(self.url))

    def stream(self, turn: Turn, reply: Any, reply_blocking: Any, *arguments: Any, **options: Any) -> None:
        """Runs a turn with an adapter's asynchronous or blocking method for replies."""
        options["reply_options"] = {"if_replying": "stop"} if turn.depot_port else None

        async def run() -> None:
            await (await reply(*arguments, **options)).wait()

        if turn.blocks:
            reply_blocking(*arguments, **options).wait()
        else:
            self.loop.call(run)

    def async_client(self, turn: Turn) -> openai.AsyncOpenAI:
        """An adapter's blocking method runs each turn in a new event loop, which needs its own connections."""
        return openai.AsyncOpenAI(base_url=self.url, api_key="none") if turn.blocks else self.async_openai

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
    models: tuple[str, ...] = (*CLAUDES, *GPTS, GATEWAY)

    def run(self, turn: Turn) -> None:
        setup = turn.setup
        format = format_of(turn.setup.model)
        chat = self.fp.conversation(
            turn.chat, format, model=setup.model, output_tokens=OUTPUT_TOKENS, **self.options(turn)
        )
        tools = [tool_definition(format, name, description) | mark for name, description, mark in tools_of(turn)]
        tools += [chat.recall_tool()] if setup.recalls else []
        instructions = marked(turn, setup.instructions, setup.instructions_ttl)

        def call(request: Json) -> Any:
            request |= {"model": setup.model, "tools": tools, "stream": turn.streams}
            if format == "anthropic":
                return self.anthropic.messages.create(
                    max_tokens=OUTPUT_TOKENS, thinking=thinking(setup.model), **request
                )
            if format == "openai-responses":
                return self.openai.responses.create(
                    max_output_tokens=OUTPUT_TOKENS, store=False, include=ENCRYPTED, **request
                )
            if format == "gemini-interactions":
                config: Any = {"max_output_tokens": OUTPUT_TOKENS, "thinking_summaries": "auto"}
                return self.google.interactions.create(generation_config=config, **request)
            request |= {"stream_options": {"include_usage": True}} if turn.streams else {}
            return self.openai.chat.completions.create(max_completion_tokens=OUTPUT_TOKENS, **request)

        def respond() -> list[Json]:
            """Stores the model's response, and returns its messages."""
            if turn.streams:
                outcome = chat.reply(lambda: call(chat.request(instructions, tools=tools))).wait()
                return outcome["messages"] if outcome["status"] == "completed" else []
            messages, _ = read_response(chat.complete(call, instructions, tools=tools), format)
            return [message.to_dict() for message in messages]

        if turn.image:
            image = {"type": "image_url", "image_url": {"url": f"data:image/png;base64,{turn.image}"}}
            chat.append({"role": "user", "content": [{"type": "text", "text": turn.text}, image]}, format="openai-chat")
        elif not turn.regenerates:
            chat.append(user_message(format, marked(turn, turn.text, turn.ttl)))
        while calls := calls_in(respond()):
            chat.append(result_messages(format, run_tools(turn, chat, calls)))


class Http(InPython):
    """The Python package without an SDK, for the families of models that no other application calls."""

    can_stream = False
    models = tuple(name for name in MODELS if name not in (*CLAUDES[1:], *GPTS[1:], GATEWAY, GEMINI, SUMMARISER))

    def run(self, turn: Turn) -> None:
        setup = turn.setup
        format = format_of(setup.model)
        options: Json = self.options(turn) | {"model": setup.model, "output_tokens": OUTPUT_TOKENS}
        chat = self.fp.conversation(turn.chat, format, **options)
        tools = [tool_definition(format, *tool) for tool in setup.tools.items()] + [chat.recall_tool()]
        route = {"anthropic": "messages", "openai-chat": "completions", "openai-responses": "responses"}.get(format)

        def call(request: Json) -> Json:
            request |= {"model": setup.model, "tools": tools, "max_tokens": OUTPUT_TOKENS}
            return dict(self.http.post(f"{self.url}/{route or format}", json=request).raise_for_status().json())

        if not turn.regenerates:
            chat.append({"role": "user", "content": turn.text}, format="openai-chat")
        while calls := calls_in(read_response(chat.complete(call, setup.instructions, tools=tools), format)[0]):
            chat.append(result_messages(format, run_tools(turn, chat, calls)))

    @cached_property
    def http(self) -> httpx2.Client:
        return httpx2.Client(trust_env=False, timeout=120)


def run_tools(turn: Turn, chat: Conversation[Any], calls: list[tuple[str, str]]) -> dict[str, str]:
    inputs = {id: json.loads(arguments) for id, arguments in calls}
    return {id: turn.run_tool(each["crate"]) if "crate" in each else chat.recall(each) for id, each in inputs.items()}


class LangChain(InPython):
    models = tuple(CLAUDES)

    def run(self, turn: Turn) -> None:
        def tool(name: str, description: str, extras: Json) -> StructuredTool:
            coroutine = None if name == BLOCKING_TOOL else function_of(turn, name)
            blocking = function_of(turn, BLOCKING_TOOL)
            return StructuredTool.from_function(blocking, coroutine, name, description, extras=extras)

        setup = turn.setup
        history = FastpacaMiddleware(self.fp, **self.options(turn))
        tools = [tool(*each) for each in tools_of(turn)]
        agent = create_agent(
            self.model(setup.model),
            tools + ([history.recall_tool()] if setup.recalls else []),
            system_prompt=SystemMessage(marked(turn, setup.instructions, setup.instructions_ttl)),
            middleware=[history],
        )
        image = {"type": "image", "base64": turn.image, "mime_type": "image/png"}
        message = HumanMessage([{"type": "text", "text": turn.text}, image]) if turn.image else turn.text
        config = {"configurable": {"thread_id": turn.chat}}
        if turn.depot_port:
            return self.stream(turn, history.areply, history.reply, agent, {"messages": [message]}, config)
        # Parallel tools store their results in the order in which they finish, which a seed could not replay.
        # The oldest LangGraph waits for a stream on one of the run's threads, and deadlocks if there is no other.
        threads = 2 if turn.streams and not hasattr(SyncQueue, "waiter") else 1
        arguments: Any = {"messages": [message]}, config | {"max_concurrency": threads}
        if turn.streams:
            history.reply(agent, *arguments).wait()
        else:
            agent.invoke(*arguments)

    def model(self, name: str) -> Any:
        options: Json = {"base_url": self.url, "api_key": "none", "max_tokens": OUTPUT_TOKENS}
        if format_of(name) == "anthropic":
            return init_chat_model(f"anthropic:{name}", thinking=thinking(name), **options)
        if format_of(name) == "openai-responses":
            options |= {"use_responses_api": True, "store": False, "include": ENCRYPTED}
        return init_chat_model(f"openai:{name}", stream_usage=True, **options)


class PydanticAI(InPython):
    models = (*CLAUDES, *GPTS)

    def run(self, turn: Turn) -> None:
        setup = turn.setup
        history = FastpacaHistory(self.fp, **self.options(turn))
        tools = [pydantic_ai.Tool(function_of(turn, n), name=n, description=d) for n, d in setup.tools.items()]
        agent = pydantic_ai.Agent(
            self.model(turn),
            instructions=setup.instructions,
            tools=tools + ([history.recall_tool()] if setup.recalls else []),
            capabilities=[history],
        )

        prompt: Any = turn.text
        if turn.image:
            prompt = [turn.text, pydantic_ai.BinaryContent(base64.b64decode(turn.image), media_type="image/png")]

        if turn.streams:
            self.stream(turn, history.reply, history.reply_sync, agent, prompt, conversation_id=turn.chat)
        else:
            self.loop.call(partial(agent.run, prompt, conversation_id=turn.chat))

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
        return model(setup.model, provider=OpenAIProvider(openai_client=self.async_client(turn)), settings=settings)


class OpenAIAgents(InPython):
    models = tuple(GPTS)

    def run(self, turn: Turn) -> None:
        setup = turn.setup
        session = fastpaca.openai_agents.FastpacaSession(turn.chat, self.fp, **self.options(turn))
        tools: Any = [
            agents.function_tool(function_of(turn, n), name_override=n, description_override=d)
            for n, d in setup.tools.items()
        ]
        model = (
            agents.OpenAIChatCompletionsModel
            if format_of(setup.model) == "openai-chat"
            else agents.OpenAIResponsesModel
        )
        agent = agents.Agent(
            "warehouse",
            instructions=setup.instructions,
            model=model(setup.model, self.async_client(turn)),
            model_settings=agents.ModelSettings(
                max_tokens=OUTPUT_TOKENS, store=False, response_include=ENCRYPTED, include_usage=True
            ),
            tools=tools + ([fastpaca.openai_agents.recall_tool()] if setup.recalls else []),
        )

        input: Any = turn.text
        if turn.image:
            image = {"type": "input_image", "image_url": f"data:image/png;base64,{turn.image}", "detail": "auto"}
            input = [{"role": "user", "content": [{"type": "input_text", "text": turn.text}, image]}]

        if turn.streams:
            self.stream(turn, session.reply, session.reply_sync, agent, input, max_turns=50)
        else:
            self.loop.call(partial(session.run, agent, input, max_turns=50))


class NodeProcess:
    """Runs `applications.js`, in a directory in which Node finds the package and the SDKs."""

    def __init__(self, directory: Path) -> None:
        self.process = subprocess.Popen(
            ["node", "applications.js"], cwd=directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        assert self.process.stdout
        self.url = self.process.stdout.readline().strip()
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def close(self) -> None:
        self.process.communicate()

    def ask(self, **body: Json) -> Json:
        with self.opener.open(self.url, json.dumps(body).encode(), timeout=120) as response:
            return dict(json.load(response))


# Loading the SDKs takes longer than most chats, so the next application reuses the process of a closed one.
idle_processes: list[NodeProcess] = []


@atexit.register
def close_idle_processes() -> None:
    for node in idle_processes:
        node.close()


class TypeScript:
    name = "typescript"
    can_stream = True
    models: tuple[str, ...] = Python.models
    directory: Path

    def __init__(self, fp: Fastpaca, url: str) -> None:
        self.node = idle_processes.pop() if idle_processes else NodeProcess(self.directory)
        self.node.ask(application={"name": self.name, "url": fp.url, "key": fp.key, "baseURL": url})

    def close(self) -> None:
        # A background job, such as a summary, must not reach the next application's provider.
        if self.node.ask()["hasJobs"]:
            self.node.close()
        else:
            idle_processes.append(self.node)

    def run(self, turn: Turn) -> None:
        model = turn.setup.model
        more = {"format": format_of(model), "thinking": thinking(model), "output_tokens": OUTPUT_TOKENS}
        outcome = self.node.ask(turn=asdict(turn) | asdict(turn.setup) | more)
        turn.ran.extend(outcome["ran"])
        if error := outcome.get("error"):
            raise RuntimeError(error)

    def is_summarising(self) -> bool:
        return bool(self.node.ask()["isSummarising"])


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
