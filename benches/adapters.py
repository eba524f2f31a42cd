"""The cost of an agent's turn through each Python adapter, against the same framework with its own durable store.

    python=$(.ci/install/frameworks); $python -m pip install langgraph-checkpoint-sqlite
    PYTHONPATH=clients/python $python benches/adapters.py target/release/fastpaca

In a turn, the model calls one tool and then replies. It is scripted, so nothing hides the cost of the store. Both sides
give it the whole history, and keep that in a file on disk. The frameworks get their cheapest durable setup: SQLite in
the same process, through `SqliteSaver`, `SQLiteSession`, and the table of Pydantic AI's example of a chat application.

`--earlier FOLDER` adds the package of another release, such as `clients/python` of its checkout. Each side has a
process of its own, and they take turns.
"""

import argparse
import asyncio
import json
import multiprocessing
import os
import random
import sqlite3
import statistics
import sys
import tempfile
import time
import uuid
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from itertools import islice, product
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
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

# Takes the user's message, and returns the number of messages that the model got last.
Turn = Callable[[str], int]
# The framework, the length of the history before the first turn, and whether replies are streamed.
Case = tuple[str, int, bool]

CONTEXT_TOKENS = 10_000_000
INSTRUCTIONS = "Be brief."
TURNS = 11
responses: list[httpx2.Response] = []
words = random.Random(0)
loop = asyncio.new_event_loop()
# In the process of a side: the chat that is being measured.
current: list[Turn] = []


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


async def read(starting: Awaitable[AsyncIterable[Any]]) -> None:
    async for _ in await starting:
        pass


def plain(url: str | None, file: str, history: list[Past], streams: bool) -> Turn:
    """No framework, and so no tool."""
    client = Fastpaca(url)
    roles = ["user", "assistant"] * 2
    old = [
        {"role": role, "content": content}
        for asked, _, result, reply in history
        for role, content in zip(roles, [asked, result, asked, reply], strict=True)
    ]
    database = sqlite3.connect(file)
    database.execute("CREATE TABLE messages (id INTEGER PRIMARY KEY, message TEXT)")
    seen: list[int] = []

    def store(*messages: dict[str, str]) -> None:
        with database:
            database.executemany("INSERT INTO messages (message) VALUES (?)", [[json.dumps(each)] for each in messages])

    def model(request: Any) -> Any:
        seen.append(len(request["messages"]))
        reply = {"role": "assistant", "content": text(900)}
        return {"choices": [{"index": 0, "delta" if streams else "message": reply, "finish_reason": "stop"}]}

    def own_turn(asked: str) -> int:
        store({"role": "user", "content": asked})
        stored = [json.loads(row) for (row,) in database.execute("SELECT message FROM messages ORDER BY id")]
        model({"messages": [{"role": "system", "content": INSTRUCTIONS}, *stored]})
        store({"role": "assistant", "content": text(900)})
        return seen[-1]

    def conversation() -> Any:
        """A web application makes a handle for each request."""
        return client.conversation(Path(file).name, "openai-chat", context_tokens=CONTEXT_TOKENS)

    def turn(asked: str) -> int:
        chat = conversation()
        chat.append({"role": "user", "content": asked})
        if streams:
            list(chat.reply(lambda: [model(chat.request(INSTRUCTIONS))]))
        else:
            chat.complete(model, instructions=INSTRUCTIONS)
        return seen[-1]

    for first in range(0, len(old), 1_000):
        (conversation().append if url else store)(*old[first : first + 1_000])
    return turn if url else own_turn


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


def langchain_turns(
    store: dict[str, Any], thread: str, history: list[Past], streams: bool = False, **options: Any
) -> Turn:
    """`store` has the agent's middleware and checkpointer, and `options` go to `invoke`. Turn one stores `history`."""
    model = LangChainModel()
    agent = create_agent(model, [look_up], system_prompt=INSTRUCTIONS, **store)
    unsaved: list[Any] = []
    for asked, call, result, reply in history:
        unsaved += [HumanMessage(asked), langchain_calling(call)]
        unsaved += [ToolMessage(result, tool_call_id=call), AIMessage(reply)]

    def turn(asked: str) -> int:
        run: Any = {"messages": [*unsaved, HumanMessage(asked)]}, {"configurable": {"thread_id": thread}}
        if not streams:
            agent.invoke(*run, **options)
        elif "middleware" in store:
            list(store["middleware"][0].reply(agent, *run))
        else:
            list(agent.stream(*run, stream_mode="messages"))
        unsaved.clear()
        return model.seen

    return turn


def langchain(url: str | None, file: str, history: list[Past], streams: bool) -> Turn:
    store: dict[str, Any] = {"checkpointer": SqliteSaver(sqlite3.connect(file, check_same_thread=False))}
    if url:
        store = {"middleware": [FastpacaMiddleware(Fastpaca(url), context_tokens=CONTEXT_TOKENS)]}
    return langchain_turns(store, Path(file).name, history, streams)


def openai_agents(url: str | None, file: str, history: list[Past], streams: bool) -> Turn:
    seen: list[int] = []

    class Model(agents.Model):
        async def get_response(self, system_instructions: Any, input: Any, *more: Any, **options: Any) -> Any:
            seen.append(len(input))
            said = agents.testing.assistant_message(text(900)) if "output" in input[-1] else calling(uuid.uuid4().hex)
            return agents.ModelResponse([said], agents.Usage(), None)

        async def stream_response(self, *arguments: Any, **options: Any) -> AsyncIterator[Any]:
            output = (await self.get_response(*arguments, **options)).output
            # Without its input, since this model would copy that.
            async for event in agents.testing.ScriptedModel([output]).stream_response(
                None, [], *arguments[2:], **options
            ):
                yield event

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

    async def own_stream(asked: str) -> AsyncIterable[Any]:
        return agents.Runner.run_streamed(agent, asked, session=own).stream_events()

    def turn(asked: str) -> int:
        if streams:
            loop.run_until_complete(read(session().reply(agent, asked) if url else own_stream(asked)))
        else:
            loop.run_until_complete(
                session().run(agent, asked) if url else agents.Runner.run(agent, asked, session=own)
            )
        return seen[-1]

    return turn


def pydantic(url: str | None, file: str, history: list[Past], streams: bool) -> Turn:
    seen: list[int] = []

    async def respond(messages: list[m.ModelMessage], info: object) -> m.ModelResponse:
        seen.append(len(messages))
        is_result = isinstance(messages[-1].parts[-1], m.ToolReturnPart)
        # Without a usage, the model would count the words of the whole history.
        usage = pydantic_ai.RequestUsage(output_tokens=200)
        return m.ModelResponse([m.TextPart(text(900)) if is_result else calling(uuid.uuid4().hex)], usage=usage)

    async def stream(messages: list[m.ModelMessage], info: object) -> AsyncIterator[Any]:
        part: Any = (await respond(messages, info)).parts[0]
        is_text = isinstance(part, m.TextPart)
        yield part.content if is_text else {0: DeltaToolCall("look_up", '{"order": 7}', tool_call_id=part.tool_call_id)}

    async def show(context: object, events: AsyncIterable[Any]) -> None:
        async for _ in events:
            pass

    def calling(call: str) -> m.ToolCallPart:
        return m.ToolCallPart("look_up", {"order": 7}, call)

    stores = [FastpacaHistory(AsyncFastpaca(url), context_tokens=CONTEXT_TOKENS)] if url else []
    model = FunctionModel(respond, stream_function=stream)
    agent = pydantic_ai.Agent(model, instructions=INSTRUCTIONS, tools=[look_up], capabilities=stores)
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
            run: Any = {"conversation_id": Path(file).name, "message_history": unsaved}
            loop.run_until_complete(read(stores[0].reply(agent, asked, **run)) if streams else agent.run(asked, **run))
            unsaved.clear()
            return seen[-1]
        rows = database.execute("SELECT list FROM messages ORDER BY id")
        stored = [message for (row,) in rows for message in adapter.validate_json(row)]
        result = loop.run_until_complete(
            agent.run(asked, message_history=stored, event_stream_handler=show if streams else None)
        )
        with database:
            database.execute("INSERT INTO messages (list) VALUES (?)", [result.new_messages_json()])
        return seen[-1]

    return turn


FRAMEWORKS = {
    "Plain Python": plain,
    "LangChain": langchain,
    "OpenAI Agents SDK": openai_agents,
    "Pydantic AI": pydantic,
}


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


def prepare(name: str, url: str | None, file: str, history: list[Past], streams: bool) -> None:
    current[:] = [FRAMEWORKS[name](url, file, history, streams)]


def measure_current(pid: int) -> Cost:
    return measure(current[0], pid)


def start_side(package: str | None) -> ProcessPoolExecutor:
    """A process that imports `fastpaca` from this folder. It inherits the search path at its first job."""
    path = sys.path.copy()
    sys.path[:0] = [package] if package else []
    side = ProcessPoolExecutor(1, multiprocessing.get_context("spawn"))
    side.submit(note_responses)
    sys.path[:] = path
    return side


def play(sides: list[ProcessPoolExecutor], case: Case, data: str, port: int, pid: int) -> list[list[Cost]]:
    """The first side has the framework's own store, the second this package, and the others earlier ones."""
    name, messages, streams = case
    history = list(islice(past(), messages // 4))
    for side in sides:
        url = None if side is sides[0] else f"http://127.0.0.1:{port}"
        side.submit(prepare, name, url, f"{data}/{uuid.uuid4()}", history, streams).result()
    # The first turns import the history, and read it once.
    return [[side.submit(measure_current, pid).result() for side in sides] for _ in range(2 + TURNS)][2:]


def report(case: Case, rounds: list[list[Cost]]) -> None:
    name, messages, streams = case
    if any(len({cost.messages for cost in costs}) > 1 for costs in rounds):
        raise RuntimeError(f"the models of {name} got different histories")
    medians = [Cost(*map(statistics.median_low, zip(*side, strict=True))) for side in zip(*rounds, strict=True)]
    own, ours, *_ = medians
    # A turn that lasts longer than a second also sends heartbeats.
    requests = min(costs[1].requests for costs in rounds)
    cells = [f"{name}, streamed" if streams else name, f"{messages:,}"]
    cells += [f"{cpu:.1f} ms" for cpu in (own.cpu, ours.cpu, ours.server_cpu)]
    # The machine's speed drifts, so only turns of one round are compared.
    others = [0, *range(2, len(medians))]
    cells += [f"{statistics.median(costs[1].cpu / costs[at].cpu for costs in rounds):.2f}" for at in others]
    print("|", " | ".join([*cells, str(requests), f"{ours.kilobytes:,.0f} KB"]), "|", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("server", help="the program `fastpaca`")
    parser.add_argument("--messages", type=int, nargs="+", default=[20, 1_000], help="lengths of the history")
    parser.add_argument("--frameworks", nargs="+", choices=FRAMEWORKS, default=FRAMEWORKS)
    parser.add_argument("--earlier", nargs="+", default=[], metavar="FOLDER", help="packages of other releases")
    parser.add_argument("--chats", type=int, default=1, help=f"for each row, with {TURNS} turns each")
    given = parser.parse_args()
    os.environ.update(LANGSMITH_TRACING="false", OPENAI_AGENTS_DISABLE_TRACING="1", PYDANTIC_AI_NO_BANNER="1")
    with ExitStack() as stack:
        # Not the system's temporary directory, which may be in memory.
        data = stack.enter_context(tempfile.TemporaryDirectory(dir=Path(__file__).parent.parent / "target"))
        command = ["env", f"FASTPACA_DATA_DIR={data}/fastpaca", "FASTPACA_LISTEN=127.0.0.1:0", given.server, "serve"]
        port, pid = stack.enter_context(serving(command))
        sides = [stack.enter_context(start_side(package)) for package in (None, None, *given.earlier)]
        ratios = [f"CPU against {other}" for other in ("the own store", *given.earlier)]
        heads = ["", "Messages", "Own store", "Fastpaca", "of the server", *ratios, "Requests", "Downloaded"]
        print("|", " | ".join(heads), "|\n" + "| --- " * len(heads) + "|")
        for case in product(given.frameworks, given.messages, (False, True)):
            report(case, [costs for _ in range(given.chats) for costs in play(sides, case, data, port, pid)])


if __name__ == "__main__":
    main()
