"""`work` with each adapter's reply. A worker is lost here by hanging without heartbeats."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from fastpaca import Refused
from guarded_apps import AgentsSdk, LangChain, LangChainWithSaver, PydanticAI
from langchain.agents import middleware as hooks
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from support import assistant, until, user
from test_guards import texts

pytestmark = pytest.mark.asyncio
GUARDED = [
    (LangChain, "before_model blocks"),
    (LangChainWithSaver, "before_agent blocks"),
    (PydanticAI, "before_model_request blocks"),
    (AgentsSdk, "input blocks"),
]
UNGUARDED = [
    (LangChain, "wrap_tool_call masks"),
    (LangChainWithSaver, "wrap_tool_call masks"),
    (PydanticAI, "after_tool_execute masks"),
    (AgentsSdk, "tool blocks"),
]


class World:
    """A model that asks for each payment once, in a round of its own."""

    def __init__(self, *keys, hangs_at=None):
        self.keys = keys
        self.hangs_at = hangs_at
        self.paid = []
        self.results = []
        self.caught = set()
        self.on_guard = self.on_model = lambda: None

    def respond(self, request, results):
        self.on_model()
        self.results.append(results)
        key = next((key for key in self.keys if key not in results), None)
        return ("Paying.", {key: key}) if key else ("Done.", {})

    async def pay(self, key: str) -> str:
        """Pays."""
        self.paid.append(key)
        if key == self.hangs_at:
            await asyncio.Future()
        return f"paid {key}"


class OwnGraph(LangChainWithSaver):
    """No middleware is around the tools of this graph."""

    def build(self, options):
        async def call_model(state, config):
            return {"messages": [await self.store.ainvoke(self.model, state["messages"], config)]}

        super().build(options)
        graph = StateGraph(MessagesState).add_node(call_model).add_node(ToolNode([self.world.pay]))
        graph.add_edge(START, "call_model").add_conditional_edges("call_model", tools_condition)
        self.agent = graph.add_edge("tools", "call_model").compile(self.agent.checkpointer)


class OwnedByRun(PydanticAI):
    def build(self, options):
        super().build(options | {"owned_by": lambda ctx: {"user": "42"}})


@asynccontextmanager
async def working(client, *apps):
    """Yields the errors of the handlers. At the end, all workers are gone."""
    errors = []

    async def handler(due):
        try:
            await (await next(app for app in apps if app.id == due["id"]).reply(None)).wait()
        except Exception as error:
            errors.append(error)

    others = asyncio.all_tasks()
    work = asyncio.create_task(client.work(handler, tool_seconds=5))
    try:
        yield errors
    finally:
        work.cancel()
        await asyncio.wait([work])
        for task in asyncio.all_tasks() - others:
            task.cancel()


async def eventually(condition):
    await asyncio.to_thread(until, condition, 0.1)


def state(client, id="chat"):
    return next(row for row in client.conversations(prefix=id) if row["id"] == id).get("queue")


def ask(client, text, id="chat"):
    chat = client.conversation(id, "openai-chat")
    chat.append(user(text), due=True)
    return chat


async def test_a_lost_turn_continues_from_its_rounds_and_runs_no_tool_again(fastpaca, async_fastpaca, monkeypatch):
    monkeypatch.setattr("fastpaca._reply.HEARTBEAT_SECONDS", 60)
    kinds = [*GUARDED, *UNGUARDED, (OwnGraph, "before_model masks"), (OwnedByRun, "processor masks")]
    apps = [
        kind(World("k0", "k2", hangs_at="k2"), guard, async_fastpaca, f"chat-{at}")
        for at, (kind, guard) in enumerate(kinds)
    ]
    chats = [fastpaca.conversation(app.id, "openai-chat") for app in apps]
    for app, chat in zip(apps, chats, strict=True):
        await app.reply("Pay.", attempts=2, idle_seconds=5)
        await eventually(lambda app=app: app.world.paid == ["k0", "k2"])
        chat.append(user("Thanks."), if_replying="queue")
    async with working(async_fastpaca, *apps) as errors:
        await eventually(lambda: errors or all(texts(chat)[-3:] == ["Done.", "Thanks.", "Done."] for chat in chats))
    assert errors == []
    for app, chat in zip(apps, chats, strict=True):
        results = app.world.results[2]
        assert app.world.paid == ["k0", "k2"] and results["k0"] == "paid k0" and "nterrupted" in results["k2"]
        assert [event["role"] for event in chat.events()].count("tool") == 2
        assert texts(chat).count("Pay.") == 1 and state(fastpaca, app.id) is None


async def test_a_lost_workers_checkpoint_may_be_ahead_of_the_log_or_behind_it(fastpaca, async_fastpaca, monkeypatch):
    class Hanging(LangChainWithSaver):
        def others(self):
            async def hang_once(state, runtime):
                if len(self.world.results) == 1:
                    await asyncio.Future()

            return [hooks.after_agent(hang_once)]

    monkeypatch.setattr("fastpaca._reply.HEARTBEAT_SECONDS", 60)
    ahead = Hanging(World(), "wrap_tool_call masks", async_fastpaca, "ahead")
    await ahead.reply("Hello.", attempts=2, idle_seconds=5)
    behind = LangChainWithSaver(World(), "wrap_tool_call masks", async_fastpaca, "behind")
    await behind.run("Hi.")
    dying = Hanging(World(), "wrap_tool_call masks", async_fastpaca, "behind")
    dying.agent.checkpointer = None
    await dying.reply("Hello.", attempts=2, idle_seconds=5)
    chats = [fastpaca.conversation(id) for id in ("ahead", "behind")]
    async with working(async_fastpaca, ahead, behind) as errors:
        await eventually(lambda: errors or all(texts(chat)[-2:] == ["Hello.", "Done."] for chat in chats))
    for app in (ahead, behind):
        await app.run("Bye.")
    assert errors == [] and len(ahead.world.results) == 3
    assert texts(chats[0]) == ["Hello.", "Done.", "Bye.", "Done."] == texts(chats[1])[2:]


async def test_a_worker_calls_no_model_for_a_finished_or_stopped_turn(fastpaca, async_fastpaca, monkeypatch):
    monkeypatch.setattr("fastpaca._reply.HEARTBEAT_SECONDS", 60)
    world = World()
    answered = PydanticAI(world, "processor masks", async_fastpaca, "answered")
    fastpaca.conversation("answered", "openai-chat").append(user("Hello."), assistant("Hi."))
    await async_fastpaca.conversation("answered").reply(asyncio.Event().wait, attempts=2, idle_seconds=5)

    class Late(LangChain):
        async def reply(self, text):
            fastpaca.conversation(self.id).stop()
            return await super().reply(text)

    ask(fastpaca, "Hello.")
    async with working(async_fastpaca, answered, Late(world, "wrap_tool_call masks", async_fastpaca)) as errors:
        await eventually(lambda: len(errors) == 2)
    assert [error.code for error in errors] == ["moved_on"] * 2 and world.results == []
    assert state(fastpaca) is None and state(fastpaca, "answered") is None


@pytest.mark.parametrize(("kind", "guard"), GUARDED)
async def test_a_listed_error_ends_the_turn_and_another_fails_it(fastpaca, async_fastpaca, kind, guard):
    apps = [kind(World(), guard, async_fastpaca, id) for id in ("blocked", "broken")]
    apps[1].world.on_guard = lambda: 1 / 0
    blocked, broken = ask(fastpaca, "secret1", "blocked"), ask(fastpaca, "Hello.", "broken")
    async with working(async_fastpaca, *apps) as errors:
        await eventually(lambda: len(errors) == 2)
    assert sorted(isinstance(error, kind.ERRORS) for error in errors) == [False, True]
    assert (state(fastpaca, "blocked"), texts(blocked)) == (None, [])
    assert (state(fastpaca, "broken"), texts(broken)) == ("failed", ["Hello."])


@pytest.mark.parametrize(("kind", "guard"), [GUARDED[0], GUARDED[1], (PydanticAI, "before_run blocks")])
async def test_a_message_that_is_too_late_for_the_hooks_is_due_without_a_loss(fastpaca, async_fastpaca, kind, guard):
    class Interrupted(World):
        async def pay(self, key: str) -> str:
            """Pays."""
            fastpaca.conversation("chat", "openai-chat").append(user("Blue."), if_replying="proceed")
            return await super().pay(key)

    app = kind(Interrupted("k0"), guard, async_fastpaca)
    with pytest.raises(Refused, match="hooks have not seen"):
        await (await app.reply("Pay.", attempts=1)).wait()
    (row,) = fastpaca.conversations(queue="due")
    assert not row.get("losses")
    async with working(async_fastpaca, app) as errors:
        await eventually(lambda: errors or texts(fastpaca.conversation("chat"))[-1] == "Done.")
    assert errors == [] and app.world.paid == ["k0"] and state(fastpaca) is None


async def test_an_approval_outlasts_the_lease_of_work(fastpaca, async_fastpaca):
    class Asking(LangChainWithSaver):
        def others(self):
            return [hooks.HumanInTheLoopMiddleware({"pay": True})]

    app = Asking(World("k0"), "wrap_tool_call masks", async_fastpaca)
    chat = ask(fastpaca, "Pay.")
    async with working(async_fastpaca, app) as errors:
        await eventually(lambda: errors or len(texts(chat)) > 1)
    # A lease that starts later shows when the approval's lease would have expired.
    call = {"index": 0, "id": "c1", "type": "function", "function": {"name": "pay", "arguments": "{}"}}
    chunk = {"choices": [{"index": 0, "delta": {"tool_calls": [call]}, "finish_reason": "tool_calls"}]}
    ask(fastpaca, "Pay.", "leased").reply([chunk], attempts=2, tool_seconds=6).wait()
    await eventually(lambda: state(fastpaca, "leased") == "due")
    assert errors == [] and state(fastpaca) is None and app.world.paid == []


@pytest.mark.parametrize(("kind", "guard"), UNGUARDED)
async def test_a_turn_that_opts_in_takes_no_more_requests(fastpaca, async_fastpaca, proxy, monkeypatch, kind, guard):
    async def count(id, due, **options):
        fastpaca.conversation(id, "openai-chat").append(user("Pay."), due=due)
        requests = []
        proxy.fault = requests.append
        await (await kind(World("k0"), guard, async_fastpaca, id).reply(None, **options)).wait()
        # How many requests carry the text and the checkpoints depends on timing.
        return sum("/checkpoints" not in request and "/chunks" not in request for request in requests)

    monkeypatch.setattr("fastpaca._reply.HEARTBEAT_SECONDS", 60)
    async_fastpaca.url = proxy.url
    assert await count("opted", True, attempts=3) <= await count("plain", False)
