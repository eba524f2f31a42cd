"""An application that remembers across chats, for the plain loop and each adapter, with the providers' real SDKs.

The model searches if the user says "Search: WORDS", and fetches a page for "Fetch". It never repeats an excerpt.
"""

import asyncio
import json
import uuid

import agents
import anthropic
import httpx2
import openai
import pydantic_ai
from fastpaca._data.formats import read_response
from fastpaca.langchain import FastpacaMiddleware
from fastpaca.langgraph import FastpacaSaver
from fastpaca.openai_agents import FastpacaSession, recall_others_tool
from fastpaca.pydantic_ai import FastpacaHistory
from google import genai
from langchain.agents import create_agent
from langchain.chat_models import init_chat_model
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from prompts import MODELS
from provider import Provider, Says
from pydantic_ai.models.anthropic import AnthropicModel
from pydantic_ai.providers.anthropic import AnthropicProvider
from support import user
from tool_calls import calls_in, result_messages, tool_definition

THINKING = {"type": "adaptive"}
OUTPUT_TOKENS = 500


def provider():
    def script(prompt):
        last = prompt.blocks[-1]
        said = last.content if last.kind == "text" and last.role == "user" else ""
        calls = [("fetch", {"crate": "page"})] * said.endswith("Fetch")
        if said.rpartition("\n")[2].startswith("Search: "):
            calls = [("recall_other_chats", {"query": said.rpartition("Search: ")[2]})]
        return Says(uuid.uuid4().hex[:8], "" if calls else "Done.", calls)

    return Provider(script)


class App:
    """One adapter for all users. `page` is what the tool `fetch` returns."""

    model = "claude-sonnet-5-5"
    page = "Nothing."

    def __init__(self, fp, url, *, streams=False, hooks=(), **options):
        self.fp = fp
        self.url = url
        self.streams = streams
        self.hooks = list(hooks)
        self.options = {"context_tokens": 20_000} | options
        # Whatever the framework has kept of the runs.
        self.kept = []
        self.build()

    def build(self):
        pass

    def run_async(self, run):
        asyncio.run(run())

    def fetch(self, crate: str) -> str:
        """Fetches a page."""
        return self.page

    def ask(self, text, id="now", user="ana"):
        self.run(text, id, user and {"user": user})


class Loop(App):
    def run(self, text, id, others):
        format = MODELS[self.model].format
        options = self.options | ({"others": others} if others else {})
        chat = self.fp.conversation(id, format, model=self.model, output_tokens=OUTPUT_TOKENS, **options)
        tools = [chat.recall_others_tool(), tool_definition(format, "fetch", "Fetches a page.")]

        def call(request):
            request |= {"model": self.model, "tools": tools}
            if format == "gemini-interactions":
                with genai.Client(api_key="none", vertexai=False, http_options={"base_url": self.url}) as google:
                    return google.interactions.create(**request)
            request["max_tokens"] = OUTPUT_TOKENS
            if format == "anthropic":
                claude = anthropic.Anthropic(base_url=self.url, api_key="none")
                return claude.messages.create(thinking=THINKING, stream=self.streams, **request)
            route = {"openai-chat": "completions", "openai-responses": "responses"}.get(format, format)
            return httpx2.post(f"{self.url}/{route}", json=request, trust_env=False).raise_for_status().json()

        def respond():
            if not self.streams:
                messages = read_response(chat.complete(call, tools=tools), format)[0]
                return [each if isinstance(each, dict) else each.to_dict() for each in messages]
            return chat.reply(lambda: call(chat.request(tools=tools))).wait()["messages"]

        def result(arguments):
            return self.page if "crate" in json.loads(arguments) else chat.recall_others(arguments)

        chat.append(user(text), format="openai-chat")
        while calls := calls_in(respond()):
            chat.append(result_messages(format, {id: result(arguments) for id, arguments in calls}))


class LangChain(App):
    def saver(self):
        return None

    def chat_model(self):
        options = {"base_url": self.url, "api_key": "none", "max_tokens": OUTPUT_TOKENS, "thinking": THINKING}
        return init_chat_model(f"anthropic:{self.model}", **options)

    def build(self):
        self.history = FastpacaMiddleware(self.fp, **self.options)
        self.agent = create_agent(
            self.chat_model(),
            [self.history.recall_others_tool(), self.fetch],
            middleware=[self.history, *self.hooks],
            checkpointer=self.saver(),
        )

    def run(self, text, id, others):
        config = {"configurable": {"thread_id": id} | ({"others": others} if others else {})}
        try:
            if self.streams:
                self.history.reply(self.agent, {"messages": [text]}, config).wait()
            else:
                self.kept.append(self.agent.invoke({"messages": [text]}, config))
        finally:
            if isinstance(saver := self.agent.checkpointer, InMemorySaver):
                self.kept.append([saver.storage, saver.writes, saver.blobs])


class LangChainWithSaver(LangChain):
    def saver(self):
        return FastpacaSaver(self.history)


class LangChainWithOwnSaver(LangChain):
    def saver(self):
        return InMemorySaver()


class OwnGraph(LangChain):
    def build(self):
        self.history = FastpacaMiddleware(self.fp, **self.options)
        tools = [self.history.recall_others_tool(), self.fetch]
        model = self.chat_model().bind_tools(tools)
        builder = StateGraph(MessagesState).add_node(ToolNode(tools, wrap_tool_call=self.history.wrap_tool_call))
        builder.add_node("ask", lambda state: {"messages": [self.history.invoke(model, state["messages"])]})
        builder.add_edge(START, "ask").add_edge("tools", "ask").add_conditional_edges("ask", tools_condition)
        self.agent = builder.compile(InMemorySaver())


class PydanticAI(App):
    def build(self):
        self.history = FastpacaHistory(self.fp, others=lambda ctx: ctx.deps, **self.options)

    def run(self, text, id, others):
        async def run():
            history = self.history if others else FastpacaHistory(self.fp, **self.options)
            async with anthropic.AsyncAnthropic(base_url=self.url, api_key="none") as client:
                settings = {"max_tokens": OUTPUT_TOKENS, "anthropic_thinking": THINKING}
                model = AnthropicModel(
                    self.model, provider=AnthropicProvider(anthropic_client=client), settings=settings
                )
                tools = [history.recall_others_tool(), self.fetch]
                agent = pydantic_ai.Agent(model, tools=tools, capabilities=[history, *self.hooks])
                if self.streams:
                    return await (await history.reply(agent, text, conversation_id=id, deps=others)).wait()
                self.kept.append((await agent.run(text, conversation_id=id, deps=others)).all_messages())

        self.run_async(run)


class Gateway(agents.OpenAIResponsesModel):
    """To Claude, which binds its reasoning to the request, but knows no IDs of calls and messages."""

    async def _fetch_response(self, system_instructions, input, *more, **options):
        input = [{k: v for k, v in item.items() if k != "id" or item["type"] == "reasoning"} for item in input]
        return await super()._fetch_response(system_instructions, input, *more, **options)


class AgentsSdk(App):
    def run(self, text, id, others):
        async def run():
            session = FastpacaSession(id, self.fp, **self.options, **{"others": others} if others else {})
            async with openai.AsyncOpenAI(base_url=self.url, api_key="none") as client:
                include = ["reasoning.encrypted_content"]
                agent = agents.Agent(
                    "chat",
                    model=Gateway(self.model, client),
                    model_settings=agents.ModelSettings(
                        max_tokens=OUTPUT_TOKENS, store=False, response_include=include
                    ),
                    tools=[recall_others_tool(), agents.function_tool(self.fetch)],
                )
                if self.streams:
                    return await (await session.reply(agent, text)).wait()
                result = await session.run(agent, text, **dict(self.hooks))
                self.kept.append([result.to_input_list(), result.to_state().to_string()])

        self.run_async(run)


def speaking(name):
    return type(f"Loop-{MODELS[name].format}", (Loop,), {"model": name})


APPS = [Loop, LangChain, LangChainWithSaver, PydanticAI, AgentsSdk]
OTHER_FORMATS = [
    speaking(name)
    for name in ["gpt-4.1", "gpt-5.6", "gemini-3-pro-preview", "gemini-3.8-flash", "us.anthropic.claude-opus-5-5-v1:0"]
]
