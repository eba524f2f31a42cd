"""The cost of an agent's turn through each Python adapter, against the same framework with its own durable store.

    python=$(.ci/install/frameworks); $python -m pip install langgraph-checkpoint-sqlite
    PYTHONPATH=clients/python $python benches/adapters.py target/release/fastpaca

In a turn, the model calls one tool and then replies. It is scripted, so nothing hides the cost of the store. Both sides
give it the whole history, and keep that in a file on disk. The frameworks get their cheapest durable setup: SQLite in
the same process, through `SqliteSaver`, `SQLiteSession`, and the table of Pydantic AI's example of a chat application.
"""

import argparse
import asyncio
import os
import random
import sqlite3
import statistics
import tempfile
import time
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

import agents
import agents.testing
import httpx2
import pydantic_ai
from application import TEXT, serving
from fastpaca import AsyncFastpaca, Fastpaca
from fastpaca.langchain import FastpacaMiddleware
from fastpaca.openai_agents import FastpacaSession
from fastpaca.pydantic_ai import FastpacaHistory
from langchain.agents import create_agent
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessage, BaseMessage, HumanMessage, ToolMessage
from langchain_core.outputs import ChatGeneration, ChatResult
from langgraph.checkpoint.sqlite import SqliteSaver  # type: ignore[import-not-found, unused-ignore]
from pydantic_ai import messages as m
from pydantic_ai.models.function import FunctionModel

# Takes the user's message, and returns the number of messages that the model got last.
Turn = Callable[[str], int]

CONTEXT_TOKENS = 10_000_000
INSTRUCTIONS = "Be brief."
TURNS = 11
responses: list[httpx2.Response] = []
words = random.Random(0)
loop = asyncio.new_event_loop()


class Past(NamedTuple):
    """A turn of the history, which has four messages."""

    asked: str
    call: str
    result: str
    reply: str


def text(size: int) -> str:
    return " ".join(words.choices(TEXT.split(), k=size // 3))[:size]


def past() -> Iterator[Past]:
    while True:
        yield Past(text(300), uuid.uuid4().hex, text(900), text(900))


def look_up(order: int) -> str:
    """Returns the state of an order."""
    return text(900)


def langchain_calling(call: str) -> AIMessage:
    return AIMessage("", tool_calls=[{"id": call, "name": "look_up", "args": {"order": 7}}])


class LangChainModel(BaseChatModel):
    # How many messages it got last.
    seen: int = 0

    @property
    def _llm_type(self) -> str:
        return "scripted"

    def bind_tools(self, *tools: Any, **options: Any) -> Any:
        return self

    def _generate(self, messages: list[BaseMessage], *more: Any, **options: Any) -> ChatResult:
        self.seen = len(messages)
        reply = AIMessage(text(900)) if messages[-1].type == "tool" else langchain_calling(uuid.uuid4().hex)
        return ChatResult(generations=[ChatGeneration(message=reply)])


def langchain_turns(store: dict[str, Any], thread: str, history: list[Past], **options: Any) -> Turn:
    """`store` has the agent's middleware and checkpointer, and `options` go to `invoke`. Turn one stores `history`."""
    model = LangChainModel()
    agent = create_agent(model, [look_up], system_prompt=INSTRUCTIONS, **store)
    unsaved: list[Any] = []
    for asked, call, result, reply in history:
        unsaved += [HumanMessage(asked), langchain_calling(call)]
        unsaved += [ToolMessage(result, tool_call_id=call), AIMessage(reply)]

    def turn(asked: str) -> int:
        agent.invoke({"messages": [*unsaved, HumanMessage(asked)]}, {"configurable": {"thread_id": thread}}, **options)
        unsaved.clear()
        return model.seen

    return turn


def langchain(url: str | None, file: str, history: list[Past]) -> Turn:
    store: dict[str, Any] = {"checkpointer": SqliteSaver(sqlite3.connect(file, check_same_thread=False))}
    if url:
        store = {"middleware": [FastpacaMiddleware(Fastpaca(url), context_tokens=CONTEXT_TOKENS)]}
    return langchain_turns(store, Path(file).name, history)


def openai_agents(url: str | None, file: str, history: list[Past]) -> Turn:
    seen: list[int] = []

    class Model(agents.Model):
        async def get_response(self, system_instructions: Any, input: Any, *more: Any, **options: Any) -> Any:
            seen.append(len(input))
            said = agents.testing.assistant_message(text(900)) if "output" in input[-1] else calling(uuid.uuid4().hex)
            return agents.ModelResponse([said], agents.Usage(), None)

        def stream_response(self, *arguments: Any, **options: Any) -> AsyncIterator[Any]:
            raise NotImplementedError

    def calling(call: str) -> Any:
        return agents.testing.function_call("look_up", {"order": 7}, call_id=call)

    agent = agents.Agent("shop", instructions=INSTRUCTIONS, model=Model(), tools=[agents.function_tool(look_up)])
    id = Path(file).name
    client = AsyncFastpaca(url)
    own = agents.SQLiteSession(id, file)
    items: list[Any] = []
    for asked, call, result, reply in history:
        items += [{"role": "user", "content": asked}, calling(call).model_dump(exclude_unset=True)]
        items += [{"type": "function_call_output", "call_id": call, "output": result}]
        items += [agents.testing.assistant_message(reply).model_dump(exclude_unset=True)]

    def session() -> FastpacaSession:
        """A web application makes one for each request."""
        return FastpacaSession(id, client, context_tokens=CONTEXT_TOKENS)

    loop.run_until_complete((session() if url else own).add_items(items))

    def turn(asked: str) -> int:
        loop.run_until_complete(session().run(agent, asked) if url else agents.Runner.run(agent, asked, session=own))
        return seen[-1]

    return turn


def pydantic(url: str | None, file: str, history: list[Past]) -> Turn:
    seen: list[int] = []

    async def respond(messages: list[m.ModelMessage], info: object) -> m.ModelResponse:
        seen.append(len(messages))
        is_result = isinstance(messages[-1].parts[-1], m.ToolReturnPart)
        # Without a usage, the model would count the words of the whole history.
        usage = pydantic_ai.RequestUsage(output_tokens=200)
        return m.ModelResponse([m.TextPart(text(900)) if is_result else calling(uuid.uuid4().hex)], usage=usage)

    def calling(call: str) -> m.ToolCallPart:
        return m.ToolCallPart("look_up", {"order": 7}, call)

    stores = [FastpacaHistory(AsyncFastpaca(url), context_tokens=CONTEXT_TOKENS)] if url else []
    agent = pydantic_ai.Agent(FunctionModel(respond), instructions=INSTRUCTIONS, tools=[look_up], capabilities=stores)
    database = sqlite3.connect(file)
    adapter = m.ModelMessagesTypeAdapter
    database.execute("CREATE TABLE messages (id INTEGER PRIMARY KEY, list TEXT)")
    unsaved: list[m.ModelMessage] = []
    for asked, call, result, reply in history:
        unsaved += [m.ModelRequest([m.UserPromptPart(asked)]), m.ModelResponse([calling(call)])]
        unsaved += [m.ModelRequest([m.ToolReturnPart("look_up", result, call)]), m.ModelResponse([m.TextPart(reply)])]
        database.execute("INSERT INTO messages (list) VALUES (?)", [adapter.dump_json(unsaved[-4:])])

    def turn(asked: str) -> int:
        if url:
            loop.run_until_complete(agent.run(asked, conversation_id=Path(file).name, message_history=unsaved))
            unsaved.clear()
            return seen[-1]
        rows = database.execute("SELECT list FROM messages ORDER BY id")
        stored = [message for (row,) in rows for message in adapter.validate_json(row)]
        result = loop.run_until_complete(agent.run(asked, message_history=stored))
        with database:
            database.execute("INSERT INTO messages (list) VALUES (?)", [result.new_messages_json()])
        return seen[-1]

    return turn


FRAMEWORKS = {"LangChain": langchain, "OpenAI Agents SDK": openai_agents, "Pydantic AI": pydantic}


class Cost(NamedTuple):
    """Of one turn. Times are milliseconds of CPU."""

    cpu: float
    server_cpu: float
    requests: int
    kilobytes: float
    messages: int


def note_responses() -> None:
    create = httpx2.Response.__init__

    def noting(response: httpx2.Response, *arguments: Any, **options: Any) -> None:
        responses.append(response)
        create(response, *arguments, **options)

    httpx2.Response.__init__ = noting  # type: ignore[assignment]


def measure(turn: Turn, pid: int, *, is_database: bool = False) -> Cost:
    """`pid` is the server's process. Fastpaca counts only if the turn has sent it a request."""
    # What `clock_getcpuclockid` returns on Linux.
    server_clock = (~pid << 3) | 2
    responses.clear()
    client = time.process_time()
    server = time.clock_gettime(server_clock)
    messages = turn(text(300))
    client = time.process_time() - client
    server = time.clock_gettime(server_clock) - server
    downloaded = sum(response.num_bytes_downloaded for response in responses)
    server = server if responses or is_database else 0
    return Cost((client + server) * 1e3, server * 1e3, len(responses), downloaded / 1e3, messages)


def compare(name: str, messages: int, data: str, port: int, pid: int) -> None:
    history = list(islice(past(), messages // 4))
    sides = [FRAMEWORKS[name](url, f"{data}/{uuid.uuid4()}", history) for url in (None, f"http://127.0.0.1:{port}")]
    # The first turns import the history, and read it once.
    rounds = [[measure(side, pid) for side in sides] for _ in range(2 + TURNS)][2:]
    if any(own.messages != ours.messages for own, ours in rounds):
        raise RuntimeError(f"the models of {name} got different histories")
    own, ours = (Cost(*map(statistics.median_low, zip(*side, strict=True))) for side in zip(*rounds, strict=True))
    # A turn that lasts longer than a second also sends heartbeats.
    requests = min(cost.requests for _, cost in rounds)
    times = f"{own.cpu:.1f} ms | {ours.cpu:.1f} ms | {ours.server_cpu:.1f} ms | {ours.cpu / own.cpu:.2f}"
    print(f"| {name} | {messages:,} | {times} | {requests} | {ours.kilobytes:,.0f} KB |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("server", help="the program `fastpaca`")
    parser.add_argument("--messages", type=int, nargs="+", default=[100, 1_000], help="lengths of the history")
    parser.add_argument("--frameworks", nargs="+", choices=FRAMEWORKS, default=FRAMEWORKS)
    given = parser.parse_args()
    os.environ.update(LANGSMITH_TRACING="false", OPENAI_AGENTS_DISABLE_TRACING="1", PYDANTIC_AI_NO_BANNER="1")
    note_responses()
    with ExitStack() as stack:
        # Not the system's temporary directory, which may be in memory.
        data = stack.enter_context(tempfile.TemporaryDirectory(dir=Path(__file__).parent.parent / "target"))
        command = ["env", f"FASTPACA_DATA_DIR={data}/fastpaca", "FASTPACA_LISTEN=127.0.0.1:0", given.server, "serve"]
        port, pid = stack.enter_context(serving(command))
        print("| | Messages | Own store | Fastpaca | of the server | CPU, relative | Requests | Downloaded |")
        print("| --- | --- | --- | --- | --- | --- | --- | --- |")
        for name in given.frameworks:
            for messages in given.messages:
                compare(name, messages, data, port, pid)


if __name__ == "__main__":
    main()
