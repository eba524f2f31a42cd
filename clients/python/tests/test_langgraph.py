"""The checkpointer. Its oracles are LangGraph's conformance suite and LangGraph's own saver."""

import asyncio
import base64
import operator
import os
import random
import subprocess
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Annotated, TypedDict

import pytest
from fastpaca import Fastpaca, Refused, _server
from fastpaca.langchain import FastpacaMiddleware
from fastpaca.langgraph import FastpacaSaver, _entries
from langchain.agents import create_agent
from langchain.agents.middleware import HumanInTheLoopMiddleware
from langchain_core.messages import AIMessage, AIMessageChunk, HumanMessage, RemoveMessage, convert_to_messages
from langchain_shop import OutageError, Scripted, Shop, brief, calls, fail
from langgraph.channels import EphemeralValue, UntrackedValue
from langgraph.channels.delta import DeltaChannel
from langgraph.checkpoint.conformance import checkpointer_test, validate
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.checkpoint.serde.encrypted import EncryptedSerializer
from langgraph.graph import START, StateGraph, add_messages
from langgraph.types import Command, Send, interrupt
from support import until

SECRET = "X1234567"
APPROVE = Command(resume={"decisions": [{"type": "approve"}]})


class Agent(Shop):
    def start(self, fp):
        super().start(fp)
        self.saver = self.agent.checkpointer = FastpacaSaver(self.history)

    def states(self):
        return list(self.agent.get_state_history(self.config))


def stored(fp, id="chat"):
    """The data of all entries, as the server has it."""
    http = fp._inner._http
    entries = {}
    page = {"has_more": True, "cursor": None}

    def read(**query):
        return asyncio.run(http.json("GET", f"/v1/conversations/{id}/checkpoints", **query))

    while page["has_more"]:
        page = read(cursor=page["cursor"])
        entries |= {entry["key"]: entry.get("data") for entry in page["entries"]}
    while lazy := [key for key, data in entries.items() if data is None]:
        entries |= {entry["key"]: entry["data"] for entry in read(keys=",".join(lazy[:500]))["entries"]}
    return b"".join(map(base64.b64decode, entries.values()))


def test_the_conformance_suite_passes_with_all_capabilities(fp):
    @checkpointer_test(name="FastpacaSaver")
    async def saver():
        yield FastpacaSaver(getattr(fp, "inner", fp), prefix=f"{uuid.uuid4()}/")

    report = getattr(fp, "run", asyncio.run)(validate(saver))
    assert [failure for result in report.results.values() for failure in result.failures] == []
    assert all(result.detected and result.passed and result.tests_passed for result in report.results.values())


def add_all(messages, writes):
    return add_messages(messages, [message for write in writes for message in write])


def transcript_channel():
    # With an older langgraph-checkpoint, the module exists, but its own imports fail.
    return pytest.importorskip("langgraph.channels.transcript", exc_type=ImportError).TranscriptChannel(list)


CHANNELS = {
    "list": lambda: add_messages,
    "delta": lambda: DeltaChannel(add_all, snapshot_frequency=5),
    "transcript": transcript_channel,
}


def workflow(channel):
    """Has parallel tasks that get the messages, a subgraph that pauses, and values of several sizes."""
    messages = Annotated[list, CHANNELS[channel]()]
    State = TypedDict("State", {"messages": messages, "notes": Annotated[list, operator.add], "draft": str})  # noqa: UP013
    Review = TypedDict("Review", {"draft": str})  # noqa: UP013

    def plan(state):
        turn = len(state["notes"])
        return {"messages": [AIMessage(f"plan {turn}", id=f"plan-{turn}")], "draft": "word " * (turn % 3 * 40)}

    def work(task):
        return {"notes": [f"{task['number']} saw {[message.text for message in task['messages']]}"]}

    review = StateGraph(Review).add_sequence([("ask", lambda state: {"draft": interrupt(state["draft"])})])
    graph = StateGraph(State).add_node(plan).add_node(work)
    graph.add_node("review", review.add_edge(START, "ask").compile())
    graph.add_conditional_edges("plan", lambda s: [Send("work", {"number": n, **s}) for n in range(2)], ["work"])
    return graph.add_edge(START, "plan").add_edge("work", "review")


def summary(state):
    return state.values, state.next, [pause.value for pause in state.interrupts], state.metadata["step"]


@pytest.mark.parametrize("channel", CHANNELS)
@pytest.mark.parametrize("seed", range(int(os.environ.get("SEEDS", "1"))))
def test_random_runs_on_several_workers_equal_those_with_langgraphs_saver(fastpaca, monkeypatch, channel, seed):
    # New workers then begin with a head, whose age varies.
    monkeypatch.setattr(_entries, "TAIL_BYTES_MIN", 0)
    rng = random.Random(seed)
    builder = workflow(channel)
    oracle = builder.compile(InMemorySaver())
    workers = [builder.compile(FastpacaSaver(fastpaca)) for _ in range(2)]
    config = {"configurable": {"thread_id": "graph"}}
    for step in range(16):
        graph = rng.choice([*workers, builder.compile(FastpacaSaver(fastpaca))])
        action = rng.choice(["ask", "ask", "ask", "edit", "remove", "travel"])
        position = rng.random()
        durability = rng.choice(["sync", "async", "exit"])
        for each in (oracle, graph):
            state = each.get_state(config)
            messages = state.values.get("messages", [])
            id = messages[int(position * len(messages))].id if messages else None
            if state.interrupts and position < 0.7:
                each.invoke(Command(resume=f"draft {step}"), config, durability=durability)
            elif action == "ask" or not messages:
                each.invoke({"messages": [HumanMessage("yes", id=f"user-{step}")]}, config, durability=durability)
            elif action == "travel":
                history = list(each.get_state_history(config))
                each.invoke(None, history[int(position * len(history))].config, durability=durability)
            else:
                change = RemoveMessage(id) if action == "remove" else HumanMessage(f"edit {step}", id=id)
                each.update_state(config, {"messages": [change]}, as_node="review")
        assert summary(graph.get_state(config)) == summary(oracle.get_state(config)), step

    expected = list(map(summary, oracle.get_state_history(config)))
    graph = workers[0]
    copy = {"configurable": {"thread_id": "copy"}}
    graph.checkpointer.copy_thread("graph", "copy")
    for thread in (config, copy):
        assert list(map(summary, workers[1].get_state_history(thread))) == expected

    before = len(stored(fastpaca, "graph"))
    graph.checkpointer.prune(["graph"])
    assert len(stored(fastpaca, "graph")) < before * 2 / 3
    assert summary(workers[1].get_state(config)) == expected[0]
    question = {"messages": [HumanMessage("more", id="last")]}
    assert workers[1].invoke(question, config)["messages"] == oracle.invoke(question, config)["messages"]


def test_a_thread_that_was_moved_here_from_another_saver_resumes(fastpaca):
    builder = workflow("list")
    config = {"configurable": {"thread_id": "chat"}}
    theirs = builder.compile(InMemorySaver())
    ours = builder.compile(FastpacaSaver(fastpaca))
    theirs.invoke({"messages": [HumanMessage("Hello", id="1")]}, config)
    for saved in theirs.checkpointer.list(config):
        parent = saved.parent_config or {"configurable": saved.config["configurable"] | {"checkpoint_id": None}}
        ours.checkpointer.put(parent, saved.checkpoint, saved.metadata, {})
    assert ours.invoke(Command(resume="yes"), config) == theirs.invoke(Command(resume="yes"), config)


def test_a_state_larger_than_a_request_is_stored_once_and_pruning_removes_old_ones(fastpaca):
    State = TypedDict("State", {"file": bytes, "count": int})  # noqa: UP013
    builder = StateGraph(State).add_sequence([(name, lambda state: {"count": 1}) for name in "abc"])
    builder.add_edge(START, "a")
    graph = builder.compile(FastpacaSaver(fastpaca))
    config = {"configurable": {"thread_id": "chat"}}
    file = random.randbytes(9 << 20)
    graph.invoke({"count": 0}, config)
    graph.update_state(config, {"file": file})
    graph.invoke({"count": 0}, config)
    assert builder.compile(FastpacaSaver(fastpaca)).get_state(config).values["file"] == file
    assert len(stored(fastpaca)) < 10 << 20
    graph.update_state(config, {"file": b""})
    graph.checkpointer.prune(["chat"])
    assert len(stored(fastpaca)) < 1_000


def test_an_agent_reads_back_what_it_had_and_its_checkpoints_have_no_stored_message(fastpaca):
    shop = Agent(fastpaca, limits={"token_budget": 5_000, "expires_in_seconds": 600})
    shop.will(calls("look_up", "notify"), "First reply.").ask("First question.")
    messages = shop.will("Second reply.").ask("Second question.")
    states = shop.states()
    shop.start(fastpaca)
    assert shop.states() == states and states[0].values["messages"] == messages

    data = stored(fastpaca)
    assert [text for text in (b"question.", b"bob@example.com", b"First reply") if text in data] == []
    conversation = fastpaca.get("chat")
    assert (conversation["token_budget"], conversation["expires_in_seconds"]) == (5_000, 600)
    assert sorted(shop.stored()) == sorted(map(brief, messages))

    fastpaca.conversation("chat").update(metadata={"user": "ana"})
    shop.saver.copy_thread("chat", "copy")
    assert fastpaca.get("copy")["metadata"] == {"user": "ana"}
    fastpaca.erase("chat")
    assert shop.states() == []
    shop.config["configurable"]["thread_id"] = "copy"
    shop.ask("Third question.")
    assert shop.seen() == [*map(brief, messages), "Third question."]


def test_a_saver_without_the_middlewares_settings_is_rejected(fastpaca):
    with pytest.raises(ValueError, match=r"FastpacaSaver\(middleware\)"):
        Shop(fastpaca, checkpointer=FastpacaSaver(fastpaca)).ask("Hello")


INPUTS = {
    "text": lambda text: text,
    "pair": lambda text: ("user", text),
    "dictionary": lambda text: {"role": "user", "content": [{"type": "text", "text": text}]},
    "message": HumanMessage,
    "with ID": lambda text: HumanMessage(text, id="question"),
}


@pytest.mark.parametrize("durability", ["async", "exit"])
@pytest.mark.parametrize("form", INPUTS)
def test_a_redaction_reaches_every_checkpoint(fastpaca, form, durability):
    shop = Agent(fastpaca, padding=f" {SECRET}")
    call = {"id": "c0", "name": "pay", "args": f'{{"note": "{SECRET}"}}', "index": 0}
    shop.will([AIMessageChunk("", tool_call_chunks=[call])], f"Noted {SECRET}.")
    shop.agent.invoke({"messages": [INPUTS[form](f"I am {SECRET}")]}, shop.config, durability=durability)
    other = Agent(fastpaca)
    assert convert_to_messages(other.states()[0].values["messages"])[0].text == f"I am {SECRET}"

    for seq in range(1, 5):
        fastpaca.conversation("chat").redact(seq)
    assert SECRET.encode() not in stored(fastpaca)
    for worker in (shop, other, Agent(fastpaca)):
        assert SECRET not in str(list(worker.saver.list(worker.config)))
    assert [message.text for message in shop.ask("Go on.")] == [*["erased"] * 4, "Go on.", "Done."]
    assert SECRET not in str(shop.model.inputs[-1]) and SECRET.encode() not in stored(fastpaca)


def test_a_run_in_progress_brings_back_neither_a_redacted_message_nor_an_erased_conversation(fastpaca):
    shop = Agent(fastpaca)
    shop.during["pay"] = lambda: fastpaca.conversation("chat").redact(1)
    shop.will(calls("pay")).ask(f"I am {SECRET}")
    assert SECRET.encode() not in stored(fastpaca) and SECRET not in str(shop.states())

    def start_over(state):
        fastpaca.erase("graph")
        fastpaca.put("graph")

    State = TypedDict("State", {"name": str})  # noqa: UP013
    graph = StateGraph(State).add_node(start_over).add_edge(START, "start_over").compile(FastpacaSaver(fastpaca))
    with pytest.raises(Refused, match="erased"):
        graph.invoke({"name": SECRET}, {"configurable": {"thread_id": "graph"}}, durability="sync")
    assert stored(fastpaca, "graph") == b""


def test_a_redacted_call_does_not_run_when_its_checkpoint_is_resumed(fastpaca):
    shop = Agent(fastpaca)
    shop.during["pay"] = fail
    with pytest.raises(OutageError):
        shop.will(calls("pay")).ask("Pay.")
    fastpaca.conversation("chat").redact(2)
    shop.agent.invoke(None, shop.config)
    assert shop.ran == ["pay"]


def test_a_wipe_leaves_nothing_of_redacted_pruned_erased_or_expired_checkpoints(tmp_path):
    words = ["redacted", "pruned", "erased", "expired", "kept"]
    with Fastpaca.embedded(tmp_path, erase_within_ms=1_000) as fp:
        State = TypedDict("State", {"word": str})  # noqa: UP013
        graph = StateGraph(State).add_node("a", lambda state: {}).add_edge(START, "a").compile(FastpacaSaver(fp))
        for word in words[1:]:
            graph.invoke({"word": word + SECRET}, {"configurable": {"thread_id": word}})
        graph.invoke({"word": "new"}, {"configurable": {"thread_id": "pruned"}})
        graph.checkpointer.prune(["pruned"])
        Agent(fp).will("redacted" + SECRET).ask("Hello")
        fp.conversation("chat").redact(2)
        fp.erase("erased")
        fp.put("expired", expires_in_seconds=1)

        def on_disk():
            try:
                files = b"".join(file.read_bytes() for file in tmp_path.rglob("*") if file.is_file())
            except FileNotFoundError:
                return words
            return [word for word in words if (word + SECRET).encode() in files]

        until(lambda: on_disk() == ["kept"])


RESUME = """
import sys
from test_langgraph import APPROVE, Fastpaca, approving
shop = approving(Fastpaca(sys.argv[1], sys.argv[2], trust_env=False))
print(shop.agent.get_state(shop.config).interrupts[0].value["action_requests"][0]["name"])
shop.agent.invoke(APPROVE, shop.config)
print(*shop.ran, *shop.stored(), sep="\\n")
"""


def approving(fp):
    return Agent(fp, HumanInTheLoopMiddleware({"pay": True}))


def test_an_approval_resumes_in_another_process_after_its_node_was_killed(tmp_path):
    with Fastpaca.embedded(tmp_path) as fp:
        shop = approving(fp)
        shop.will(calls("pay")).ask("Pay the bill.")
        assert shop.ran == []
        node = _server.running[tmp_path.resolve()].process
        node.kill()
        node.wait()
        with Fastpaca.embedded(tmp_path) as restarted:
            command = [sys.executable, "-c", RESUME, restarted.url, restarted.key]
            output = subprocess.run(command, cwd=Path(__file__).parent, stdout=subprocess.PIPE, text=True, check=True)
    assert output.stdout.splitlines() == ["pay", "pay", "Pay the bill.", "c0:pay", "c0=paid 1", "Done."]


def test_storage_grows_with_the_steps_and_a_warm_worker_reads_only_what_is_new(fastpaca, proxy):
    """`STEPS=500` checks the figure in the guide."""
    steps = int(os.environ.get("STEPS", "50"))
    rng = random.Random(1)

    def read() -> str:
        """Reads a page."""
        return rng.randbytes(1_024).hex()

    history = FastpacaMiddleware(fastpaca, context_tokens=20_000)
    model = Scripted(script=[calls("read", first_id=step) for step in range(steps)], inputs=[])
    agent = create_agent(model, [read], middleware=[history], checkpointer=FastpacaSaver(history))
    config = {"configurable": {"thread_id": "chat"}}
    assert len(agent.invoke({"messages": ["Read."]}, config)["messages"]) == 2 * steps + 2
    log = len(str(list(fastpaca.events("chat"))))
    checkpoints = len(stored(fastpaca))
    print(f"{log} bytes of events, {checkpoints} bytes of checkpoints")
    assert log + checkpoints <= steps * 8_000

    fastpaca.url = proxy.url
    agent.get_state(config)
    assert 0 < len(proxy.received) < 5_000


def test_a_turn_with_a_tool_takes_at_most_21_requests(fastpaca, proxy, monkeypatch):
    """The writes of each of its six tasks take one, unless they arrive during another request."""
    monkeypatch.setattr("fastpaca._reply.HEARTBEAT_SECONDS", 20)
    shop = Agent(fastpaca)
    requests = []
    proxy.fault = requests.append
    fastpaca.url = proxy.url
    for turn in range(3):
        requests.clear()
        shop.will(calls("look_up", first_id=turn), f"Reply {turn}.")
        shop.agent.invoke({"messages": [f"Question {turn}."]}, shop.config, durability="sync")
    assert len(requests) <= 21, requests
    data = stored(fastpaca)
    assert b"Question" not in data and b"Reply 1" not in data


def test_writes_wait_only_for_a_request_in_flight_and_fail_alone(fastpaca, monkeypatch):
    graph = StateGraph(Counter).add_node("work", lambda state: {}).add_edge(START, "work")
    graph = graph.compile(saver := FastpacaSaver(fastpaca))
    graph.invoke({"count": 0}, thread := {"configurable": {"thread_id": "chat"}})
    config = graph.get_state(thread).config
    mirror = saver._thread("chat")
    with monkeypatch.context() as patch:
        patch.setattr(mirror._unlocked, "until", lambda *_: pytest.fail("the writes have waited"))
        saver.put_writes(config, [("count", 1)], "alone")

    with ThreadPoolExecutor() as pool:
        with mirror._lock:
            good = pool.submit(saver.put_writes, config, [("count", 2)], "good")
            bad = pool.submit(saver.put_writes, config, [("count", object())], "bad")
            until(lambda: len(mirror._waiting) == 2)
        mirror._unlocked.notify()
    assert good.exception() is None and isinstance(bad.exception(), TypeError)
    writes = FastpacaSaver(fastpaca).get_tuple(thread).pending_writes
    assert writes == [("alone", "count", 1), ("good", "count", 2)]


class Counter(TypedDict):
    count: int


def test_a_new_worker_reads_the_latest_state_and_not_the_history(fastpaca, proxy):
    builder = StateGraph(Counter).add_node("work", lambda state: {"count": state["count"] + 1}).add_edge(START, "work")
    builder.add_conditional_edges("work", lambda state: "work" if state["count"] % 100 else "__end__")
    config = {"configurable": {"thread_id": "chat"}}
    builder.compile(FastpacaSaver(fastpaca)).invoke({"count": 0}, config)
    assert len(stored(fastpaca)) > 40_000

    fastpaca.url = proxy.url
    graph = builder.compile(FastpacaSaver(fastpaca))
    assert graph.get_state(config).values == {"count": 100}
    assert len(proxy.received) < 22_000
    assert len(list(graph.get_state_history(config))) == 102


def test_a_head_returns_no_redacted_message_and_serves_a_new_subagent(fastpaca, proxy, monkeypatch):
    monkeypatch.setattr(_entries, "TAIL_BYTES_MIN", 0)
    shop = Agent(fastpaca)
    for text in (f"I am {SECRET}", "Second.", "Third."):
        shop.ask(text)
    requests = []
    proxy.fault = requests.append
    fastpaca.url = proxy.url
    assert len(Agent(fastpaca).will(calls("delegate")).ask("Ask them.")) == 10
    assert not [request for request in requests if request.startswith("GET") and request.endswith("/checkpoints")]

    fastpaca.conversation("chat").redact(1)
    assert Agent(fastpaca).ask("Go on.")[0].text == "erased"


@pytest.mark.parametrize("kind", [dict, list])
def test_a_growing_collection_of_files_stores_each_once(fastpaca, kind):
    State = TypedDict("State", {"files": Annotated[kind, operator.or_ if kind is dict else operator.add]})  # noqa: UP013
    builder = StateGraph(State).add_node("look", lambda state: {}).add_edge(START, "look")
    config = {"configurable": {"thread_id": "chat"}}
    files = {f"{number}.png": random.randbytes(20_000) for number in range(8)}
    for name, file in files.items():
        added = {name: file} if kind is dict else [file]
        state = builder.compile(FastpacaSaver(fastpaca)).invoke({"files": added}, config)
    assert state["files"] == (files if kind is dict else list(files.values()))
    assert len(stored(fastpaca)) < 8 * 20_000 * 1.2


def test_deleting_a_thread_erases_its_messages_and_pruning_does_not(fastpaca):
    shop = Agent(fastpaca)
    shop.ask("First.")
    shop.saver.prune(["chat"], strategy="delete")
    assert shop.stored() == ["First.", "Done."]

    kept = {"metadata": {"title": "Shop"}, "token_budget": 50_000, "expires_in_seconds": 3_600}
    fastpaca.conversation("chat").update(**kept)
    shop.saver.delete_thread("chat")
    shop.saver.delete_thread("unknown")
    shop.ask("Second.")
    assert shop.seen() == ["Second."] and len(list(fastpaca.events("chat"))) == 2
    assert [listed["id"] for listed in fastpaca.conversations()] == ["chat"]
    assert kept.items() <= fastpaca.get("chat").items() and fastpaca.get("chat")["policy"]["strategy"] == "auto"

    fastpaca.delete("chat")
    shop.saver.delete_thread("chat")
    assert (fastpaca.get("chat")["status"], list(fastpaca.events("chat")), shop.states()) == ("tombstoned", [], [])


@pytest.mark.parametrize("how", ["invoke", "by checkpoint", "reply"])
def test_an_approval_for_a_deleted_thread_is_rejected(fastpaca, how):
    shop = approving(fastpaca).will(calls("pay"))
    shop.ask("Pay.")
    config = shop.agent.get_state(shop.config).config if how == "by checkpoint" else shop.config
    shop.saver.delete_thread("chat")
    with pytest.raises(Refused, match=r"moved_on.*thread was deleted"):
        shop.history.reply(shop.agent, APPROVE, config) if how == "reply" else shop.agent.invoke(APPROVE, config)
    assert len(shop.model.inputs) == 1

    # The rejected approval does not apply to the next call either.
    shop.will(calls("pay")).ask("Pay now.")
    assert shop.ran == [] and shop.stored() == ["Pay now.", "c0:pay"]


@pytest.mark.parametrize("channel", ["list", "delta"])
def test_after_pruning_and_redacting_no_checkpoint_has_the_text(fastpaca, channel):
    """A subgraph and an approval have copies of it, which a redaction does not reach."""
    State = TypedDict("State", {"messages": Annotated[list, CHANNELS[channel]()]})  # noqa: UP013
    subgraph = StateGraph(Counter).add_node("check", lambda state: {}).add_edge(START, "check").compile()

    def check(state):
        text = state["messages"][-1].text
        subgraph.invoke({"count": text})
        interrupt(text)

    history = FastpacaMiddleware(fastpaca)
    agent = create_agent(Scripted(script=[], inputs=[]), middleware=[history])
    builder = StateGraph(State).add_sequence([check, ("agent", agent)]).add_edge(START, "check")
    graph = builder.compile(FastpacaSaver(history))
    config = {"configurable": {"thread_id": "chat"}}
    graph.invoke({"messages": [HumanMessage(f"I am {SECRET}", id="1")]}, config)
    graph.invoke(Command(resume=SECRET), config)
    graph.invoke({"messages": [HumanMessage("Thanks.", id="2")]}, config)

    graph.checkpointer.prune(["chat"])
    fastpaca.conversation("chat").redact(1)
    assert SECRET.encode() not in stored(fastpaca)
    assert len(list(graph.get_state_history(config))) == 1
    messages = graph.invoke(Command(resume="yes"), config)["messages"]
    assert [message.text for message in messages] == ["erased", "Done.", "Thanks.", "Done."]


@pytest.mark.parametrize("snapshot_frequency", [1, 2, 1_000])
@pytest.mark.parametrize("prunes", [False, True], ids=["head", "prune"])
@pytest.mark.parametrize("node", ["reply", "__input__"])
def test_a_delta_channel_survives_updates_of_another_channel(fastpaca, monkeypatch, snapshot_frequency, prunes, node):
    """LangGraph 1.2.0 does not name the `DeltaChannel`s in the checkpoint of an update."""

    class State(TypedDict):
        text: str
        messages: Annotated[list, DeltaChannel(add_all, snapshot_frequency=snapshot_frequency)]

    monkeypatch.setattr(_entries, "TAIL_BYTES_MIN", 0)
    builder = StateGraph(State).add_node("reply", lambda state: {"messages": [AIMessage("Hi", id=str(uuid.uuid4()))]})
    graph = builder.add_edge(START, "reply").compile(FastpacaSaver(fastpaca))
    config = {"configurable": {"thread_id": "chat"}}
    for turn in range(1, 5):
        graph.invoke({"text": "Input"}, config)
        for _ in range(2):
            graph.update_state(config, {"text": os.urandom(100).hex()}, node)
            if prunes:
                graph.checkpointer.prune(["chat"])
                # An update of the input leaves `text` as it is.
                assert (b"Input" in stored(fastpaca)) == (node == "__input__")
            assert len(builder.compile(FastpacaSaver(fastpaca)).get_state(config).values["messages"]) == turn


@pytest.mark.parametrize("earlier", ["list", "delta"])
@pytest.mark.parametrize("steps", range(1, 7))
@pytest.mark.parametrize("node", ["__copy__", "__end__"])
def test_a_delta_channel_survives_an_update_that_writes_nothing(fastpaca, earlier, steps, node):
    """The thread may have begun with a plain list. The steps pass the channel's first write and its first snapshot."""

    def build(channel):
        builder = StateGraph(TypedDict("State", {"messages": Annotated[list, CHANNELS[channel]()]}))
        nodes = [(str(at), lambda state, at=at: {"messages": [AIMessage("Hi", id=str(at))]}) for at in range(7)]
        return builder.add_sequence(nodes).add_edge(START, "0").compile(saver)

    config, saver = {"configurable": {"thread_id": "chat"}}, FastpacaSaver(fastpaca)
    build(earlier).invoke({"messages": []}, config, interrupt_before=[str(steps)])
    (graph := build("delta")).update_state(config, None, node)
    for _ in range(2):
        saver.prune(["chat"])
        assert len(graph.get_state(config).values["messages"]) == steps


def test_a_prune_after_an_update_keeps_no_transient_value(fastpaca):
    class State(TypedDict):
        text: str
        draft: Annotated[str, EphemeralValue]
        token: Annotated[str, UntrackedValue]

    steps = [("write", lambda state: {"draft": f"Secret {state['text']}"}), ("send", lambda state: {})]
    graph = StateGraph(State).add_sequence(steps).add_edge(START, "write").compile(FastpacaSaver(fastpaca))
    config = {"configurable": {"thread_id": "chat"}}
    graph.invoke({"text": "one"}, config)
    graph.update_state(config, {"token": "Secret"}, "send")
    graph.checkpointer.prune(["chat"])
    assert b"Secret" not in stored(fastpaca)
    graph.invoke({"text": "two"}, config)
    before = next(state for state in graph.get_state_history(config) if state.next == ("write",))
    graph.update_state(before.config, {"text": "edited"}, START)
    graph.checkpointer.prune(["chat"])
    assert b"Secret" not in stored(fastpaca)


def test_a_prune_after_an_update_of_a_paused_step_keeps_no_transient_value(fastpaca):
    def ask(state):
        until(lambda: b"Secret two" in stored(fastpaca))
        interrupt("?")

    builder = StateGraph(TypedDict("State", {"text": str, "draft": Annotated[str, EphemeralValue]}))
    builder.add_sequence([(name, lambda state, name=name: {"draft": f"Secret {name}"}) for name in ("one", "two")])
    graph = builder.add_node(ask).add_edge(START, "one").add_edge("one", "ask").compile(FastpacaSaver(fastpaca))
    config = {"configurable": {"thread_id": "chat"}}
    graph.invoke({"text": "Hi"}, config, durability="sync")
    graph.update_state(config, {"text": "Edited"}, "ask")
    graph.checkpointer.prune(["chat"])
    assert b"Secret" not in stored(fastpaca)


def test_a_prune_reveals_no_write_that_an_earlier_one_hides(fastpaca):
    builder = StateGraph(TypedDict("State", {"text": str, "messages": Annotated[list, DeltaChannel(add_all)]}))
    builder.add_node("reply", lambda state: {"messages": [AIMessage("Hi", id="1")]}).add_edge(START, "reply")
    graph = builder.compile(FastpacaSaver(fastpaca))
    config = {"configurable": {"thread_id": "chat"}}
    graph.invoke({"text": "Hi"}, config)
    start = graph.get_state(config).config
    live = graph.update_state(start, {"text": "One"}, "reply")
    graph.update_state(start, {"messages": [AIMessage("Abandoned", id="2")]}, "reply")
    graph.update_state(live, {"text": "Two"}, "reply")
    graph.checkpointer.prune(["chat"])
    assert [message.text for message in graph.get_state(config).values["messages"]] == ["Hi"]


def test_a_delta_channel_that_begins_after_a_prune_is_read_from_the_head(fastpaca, monkeypatch):
    class State(TypedDict):
        text: str
        messages: Annotated[list, DeltaChannel(add_all)]

    monkeypatch.setattr(_entries, "TAIL_BYTES_MIN", 0)
    builder = StateGraph(State).add_node("reply", lambda state: {}).add_edge(START, "reply")
    graph = builder.compile(FastpacaSaver(fastpaca))
    config = {"configurable": {"thread_id": "chat"}}
    graph.invoke({"text": "Hi"}, config)
    graph.checkpointer.prune(["chat"])
    for turn in range(3):
        graph.invoke({"messages": [HumanMessage("Hi", id=str(turn))]}, config)
    new = FastpacaSaver(fastpaca)
    assert len(builder.compile(new).get_state(config).values["messages"]) == 3
    assert new._thread("chat")._mirror.entries.is_partial


def test_the_saver_alone_merges_the_metadata_of_a_run(fastpaca):
    builder = StateGraph(Counter).add_node("work", lambda state: {}).add_edge(START, "work")
    graph = builder.compile(FastpacaSaver(fastpaca, metadata={"app": "shop"}))
    for metadata in ({"user": "42"}, {"title": "Lamps"}):
        graph.invoke({"count": 0}, {"configurable": {"thread_id": "chat", "conversation_metadata": metadata}})
    assert fastpaca.get("chat")["metadata"] == {"app": "shop", "user": "42", "title": "Lamps"}


def test_a_serialiser_that_would_leave_the_messages_in_clear_is_rejected(fastpaca):
    with pytest.raises(ValueError, match="in clear"):
        FastpacaSaver(FastpacaMiddleware(fastpaca), serde=EncryptedSerializer(cipher=None))


def test_an_asynchronous_client_serves_the_subagent_of_a_blocking_tool(async_fastpaca):
    shop = Agent(async_fastpaca).will(calls("delegate"))
    asyncio.run(shop.agent.ainvoke({"messages": ["Ask them."]}, shop.config))
    assert shop.seen()[-1] == "c0=Internal notes."
    with pytest.raises(TypeError, match="blocking calls"):
        shop.ask("Again.")


def test_another_clients_edits_outlast_a_change_of_the_state(fastpaca):
    agent = Agent(fastpaca)
    chat = fastpaca.conversation("chat", "openai-chat")
    first = agent.will("Hi.").ask("Hello.")[-1]
    call = agent.will(calls("look_up"), "Found.").ask(f"I am {SECRET}.")[-2].tool_call_id
    chat.edit(5, {"role": "tool", "tool_call_id": call, "content": "eve@example.com"})
    chat.edit(3, {"role": "user", "content": "I am Eve."})
    agent.will("Yes.").ask("Sure?")
    before = agent.stored()
    for reply in ("Hey.", "Ho."):
        agent.will("Bye.").ask(AIMessage(reply, id=first.id), "Thanks.")
        assert agent.seen()[2:8] == agent.stored()[2:8] == before[2:]
        assert chat.request()["messages"][1]["content"] == [{"type": "text", "text": reply}]
    assert "I am Eve." in str(before) and "eve@example.com" in str(before)
