"""A LangChain agent whose model follows a script, and which records what its model and its tools were given."""

import asyncio
import inspect
import json
import re

from fastpaca.langchain import FastpacaMiddleware
from langchain.agents import create_agent
from langchain.agents.middleware import HumanInTheLoopMiddleware
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessageChunk
from langchain_core.messages.utils import message_chunk_to_message
from langchain_core.outputs import ChatGeneration, ChatGenerationChunk, ChatResult

# The options for one approval per call. The oldest LangChain has only batched approvals.
HAS_MODES = "interrupt_mode" in inspect.signature(HumanInTheLoopMiddleware).parameters
PER_CALL = {"interrupt_mode": "per_call"} if HAS_MODES else {}


class OutageError(Exception):
    pass


def calls(*names, text="", first_id=0):
    """A response that calls tools. Like some providers, it restarts the call numbers in each response."""
    chunks = [{"id": f"c{first_id + at}", "name": name, "args": "{}", "index": at} for at, name in enumerate(names)]
    return [text, AIMessageChunk("", tool_call_chunks=chunks)]


def fail():
    raise OutageError


def brief(message):
    """A message as one line."""
    if message.type == "tool":
        return f"{message.tool_call_id}={message.text}"
    named = [f"{call['id']}:{call['name']}{json.dumps(call['args'])}" for call in getattr(message, "tool_calls", [])]
    return " ".join([message.text, *named]).replace("{}", "").strip()


class Scripted(BaseChatModel):
    """Each response is a text, or a list of texts, chunks and functions to call in between."""

    script: list
    inputs: list
    _llm_type = property(lambda self: "scripted")

    def bind_tools(self, tools, **options):
        return self

    def pieces(self, messages):
        self.inputs.append(messages)
        response = self.script.pop(0) if self.script else "Done."
        for piece in [response] if isinstance(response, str) else response:
            words = re.findall(r"\S+ ?", piece) if isinstance(piece, str) else None
            yield from [piece] if words is None else map(AIMessageChunk, words)

    def _stream(self, messages, *more, **options):
        for piece in self.pieces(messages):
            if callable(piece):
                piece()
            else:
                yield ChatGenerationChunk(message=piece.model_copy())

    async def _astream(self, messages, *more, **options):
        for piece in self.pieces(messages):
            if not callable(piece):
                yield ChatGenerationChunk(message=piece.model_copy())
            elif asyncio.iscoroutine(waiting := piece()):
                await waiting

    def _generate(self, messages, *more, **options):
        whole = sum((chunk.message for chunk in self._stream(messages)), AIMessageChunk(""))
        return ChatResult(generations=[ChatGeneration(message=message_chunk_to_message(whole))])


class Shop:
    def __init__(self, fp, *guards, checkpointer=None, thread="chat", padding="", limits=None, **options):
        self.model = Scripted(script=[], inputs=[])
        self.ran = []
        self.during = {}
        self.config = {"configurable": {"thread_id": thread}}
        self.guards = guards
        self.checkpointer = checkpointer
        self.options = options
        self.padding = padding
        self.limits = limits or {"token_budget": 100_000}
        self.start(fp)

    def start(self, fp):
        """Rebuilds the agent, as a restarted process does. Without `fp`, it has only LangGraph's own store."""

        def run(name, result):
            self.ran.append(name)
            self.during.get(name, lambda: None)()
            return result + self.padding

        def pay(amount: int = 1) -> str:
            """Pays."""
            return run("pay", f"paid {amount}")

        def look_up() -> str:
            """Finds an address."""
            return run("look_up", "bob@example.com")

        def notify() -> str:
            """Notifies."""
            return run("notify", "sent")

        def delegate() -> str:
            """Asks a subagent."""
            subagent = create_agent(Scripted(script=["Internal notes."], inputs=[]), middleware=history)
            return run("delegate", subagent.invoke({"messages": ["Internal task."]})["messages"][-1].text)

        self.history = fp and FastpacaMiddleware(fp, **self.limits)
        history = [self.history] if fp else []
        tools = [pay, look_up, notify, delegate]
        self.agent = create_agent(
            self.model, tools, middleware=[*history, *self.guards], checkpointer=self.checkpointer, **self.options
        )

    def will(self, *script):
        self.model.script[:] = script
        return self

    def ask(self, *messages):
        return self.agent.invoke({"messages": list(messages)}, self.config)["messages"]

    def reply(self, *messages, **options):
        return self.history.reply(self.agent, {"messages": list(messages)}, self.config, **options)

    def seen(self):
        """The model's last input."""
        return [brief(message) for message in self.model.inputs[-1]]

    def stored(self):
        return [brief(message) for message in self.history.messages(self.config["configurable"]["thread_id"])]
