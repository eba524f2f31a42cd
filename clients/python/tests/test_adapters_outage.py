"""One outage costs a run one wait, and only results are retried after that."""

import asyncio
import re
import time
from contextlib import suppress
from typing import TypedDict

import pytest
import test_guards
from fastpaca import ATTEMPTS_MAX, Refused
from fastpaca._http.outage import Retries
from fastpaca.langgraph import FastpacaSaver
from guarded_apps import APPS, LangChainWithSaver
from langgraph.graph import START, StateGraph
from support import until
from test_guards import texts
from test_guards_oracle import UNAVAILABLE, Turn

pytestmark = pytest.mark.asyncio
chat = test_guards.chat
world = test_guards.world
# How long results are retried here.
PATIENCE = 1.5


@pytest.fixture(autouse=True)
def short_patience(monkeypatch):
    # `IDLE_SECONDS` is also the server's timeout, so it stays.
    for module in ("_reply", "_endpoints"):
        monkeypatch.setattr(f"fastpaca.{module}.RESTART_SECONDS", PATIENCE - 30)
    monkeypatch.setattr("fastpaca._http.transport.pause", lambda attempt: 0.05)


@pytest.fixture
def client(async_fastpaca, proxy):
    async_fastpaca.url = proxy.url
    return async_fastpaca


class Away:
    """The proxy's fault. It rejects writes, and records when."""

    def __init__(self):
        self.times = []
        self.is_on = False

    def begin(self):
        self.is_on = True

    def __call__(self, request):
        if self.is_on and not request.startswith("GET"):
            self.times.append(time.monotonic())
            return UNAVAILABLE

    def attempts_after(self, moment):
        return sum(at > moment for at in self.times)


@pytest.fixture
def result_failures(monkeypatch):
    """The times at which storing a result has failed, since the last successful write.

    The wait ends at most `PATIENCE` after the first of them. The proxy cannot tell when that is: LangGraph writes in
    the background, so the outage may first hit the checkpoint of the run's input, which does not begin the wait.
    """

    def record_failure(retries, rounds):
        if retries._is_result:
            times.append(time.monotonic())
        return gives_up(retries, rounds)

    def forget_failures(retries):
        times.clear()
        note_written(retries)

    times = []
    gives_up, note_written = Retries.gives_up, Retries.note_written
    monkeypatch.setattr(Retries, "gives_up", record_failure)
    monkeypatch.setattr(Retries, "note_written", forget_failures)
    return times


def is_saving(loop):
    """Whether LangGraph still has a background task that writes to its checkpointer."""
    return any(re.search("put_writes|after_previous", repr(task.get_coro())) for task in asyncio.all_tasks(loop))


def paying(world):
    world.turn = Turn("Pay.", [("Wait.", {"k0": "Card secret1"})], "Done.", [], "run", None, 0)


async def test_the_saver_waits_once_for_all_steps_and_the_next_run_waits_again(client, proxy, result_failures):
    class State(TypedDict):
        count: int

    def step(state):
        if state["count"] == 1:
            away.begin()
        return {"count": state["count"] + 1}

    builder = StateGraph(State).add_sequence([(f"step{at}", step) for at in range(6)]).add_edge(START, "step0")
    graph = builder.compile(FastpacaSaver(client))
    for _ in range(2):
        away = proxy.fault = Away()
        result_failures.clear()
        began = time.monotonic()
        with pytest.raises(Refused):
            await graph.ainvoke({"count": 0}, {"configurable": {"thread_id": "chat"}})
        assert time.monotonic() - began >= PATIENCE
        # Only the ordinary attempts of the input's checkpoint may precede the first attempt of a result.
        assert sum(at <= result_failures[0] for at in away.times) <= ATTEMPTS_MAX + 1
        # Each of six steps has a checkpoint and its task's writes.
        assert away.attempts_after(result_failures[0] + PATIENCE) <= 14


@pytest.mark.parametrize("kind", APPS)
async def test_the_writes_after_a_result_that_has_given_up_get_one_attempt(client, proxy, world, result_failures, kind):
    away = proxy.fault = Away()
    paying(world)
    world.on_payment = away.begin
    began = time.monotonic()
    with pytest.raises(Refused):
        await kind(world, kind.GUARDS[0], client).run("Pay.")
    assert time.monotonic() - began >= PATIENCE
    assert away.attempts_after(result_failures[0] + PATIENCE) <= ATTEMPTS_MAX


@pytest.mark.parametrize("kind", APPS)
async def test_a_cancelled_run_still_waits_for_the_server_with_its_result(
    client, proxy, chat, world, monkeypatch, kind
):
    # The server returns after a number of attempts, which may take longer than `PATIENCE` on a busy machine.
    monkeypatch.setattr("fastpaca._reply.RESTART_SECONDS", 0)
    away = proxy.fault = Away()
    paying(world)
    world.on_payment = away.begin
    running = asyncio.create_task(kind(world, kind.GUARDS[0], client).run("Pay."))
    for count in (2, 2 + ATTEMPTS_MAX):
        while len(away.times) < count:
            await asyncio.sleep(0.01)
        running.cancel()
    away.is_on = False
    with suppress(asyncio.CancelledError, Refused):
        await running
    # LangGraph does not wait for its tasks after a second cancellation.
    await asyncio.to_thread(until, lambda: "Card secret1" in str(texts(chat)))


@pytest.mark.parametrize("kind", [LangChainWithSaver, *APPS[2:]])
async def test_a_cancelled_run_without_a_result_does_not_wait(client, proxy, world, kind):
    async def pay(key: str) -> str:
        """Pays."""
        # The finished tasks are results, so the saver must have stored them before the outage begins.
        if kind is LangChainWithSaver:
            await asyncio.to_thread(until, lambda: not is_saving(loop))
        away.begin()
        running.cancel()
        await asyncio.Event().wait()

    away = proxy.fault = Away()
    paying(world)
    world.pay = pay
    loop = asyncio.get_running_loop()
    running = asyncio.create_task(kind(world, kind.GUARDS[0], client).run("Pay."))
    with pytest.raises((asyncio.CancelledError, Refused)):
        await running
    assert len(away.times) <= 4
