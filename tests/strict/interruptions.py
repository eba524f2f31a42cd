"""A seeded chat whose user interrupts the agent, and whose tools return late.

Each episode has two turns. The first is interrupted while its model writes or its tools run. The seed decides how, when
the run learns of that, and at which moment of the second turn the tools return. Whatever it decides:

- The provider accepts every request, and no tool runs twice.
- No result is in the transcript without its call.
- An asynchronous tool is cancelled as soon as its run learns of the interruption.
- If a blocking tool's call stays in the transcript, later requests contain its result.
"""

import json
import re
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from typing import Any

from applications import APPLICATIONS
from chats import Chat, until
from depot import SECONDS_MAX, Depot, WaitingTool
from fastpaca import AsyncReply, Fastpaca
from prompts import Rejected
from provider import Call
from turns import BLOCKING_TOOL, TOOLS, Turn

CANCELLABLE_TOOL = "look_up"
# When the first turn's tools return, relative to the second turn.
MOMENTS = ["before", "first call", "tool", "last call", "after"]
CANCEL_SECONDS_MAX = 20

# The replies of the Python package whose agent is running. `watching_agents` keeps the set up to date.
running: set[AsyncReply] = set()


def watching_agents(read: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps `AsyncReply._read`, because no public method shows that the agent of a stopped reply has ended."""

    async def watched(reply: AsyncReply, stream: Any) -> None:
        running.add(reply)
        try:
            await read(reply, stream)
        finally:
            running.remove(reply)

    return watched


@dataclass
class Interrupted:
    """The first turn of an episode, at the moment of its interruption."""

    turn: Turn
    # The tools' names, by crate.
    names: dict[str, str]
    # Done once the application knows that the reply has ended.
    run: Future[None]
    # Set to let the provider finish a response that it has begun.
    may_respond: threading.Event
    tools: list[WaitingTool] = field(default_factory=list)
    replies: set[AsyncReply] = field(default_factory=set)


class InterruptedChat(Chat):
    def __init__(self, fp: Fastpaca, client: str, seed: str, model: str) -> None:
        super().__init__(fp, f"{client}-{seed}", seed, APPLICATIONS[client])
        self.client = client
        self.situation = ""
        self.depot = Depot()
        self.background = ThreadPoolExecutor()
        tools = TOOLS | {BLOCKING_TOOL: "Moves a crate."}
        self.change(model=model, context_tokens=200_000, tools=tools, recalls=False, summarises=False)

    def __exit__(self, *exception: object) -> None:
        self.depot.close()
        self.background.shutdown(wait=False)
        super().__exit__(*exception)

    def play(self) -> None:
        """Plays one episode for each kind of interruption."""
        kinds = [self.stop_reply, self.write_again, self.edit_question, self.rewind_question, self.erase]
        for interrupt, moment in zip(self.random.sample(kinds, 5), self.random.sample(MOMENTS, 5), strict=True):
            self.episode(interrupt, moment)
            if self.faults:
                return

    def stop_reply(self) -> None:
        self.fp.conversation(self.id).stop()

    def write_again(self) -> None:
        """Leaves it to the second turn's message to stop the reply."""

    def edit_question(self) -> None:
        """Edits the user message in place, which replaces the later messages with copies."""
        seq, turn = self.questions()[-1]
        message = {"role": "user", "content": f"{turn.text} Corrected."}
        self.fp.conversation(self.id).edit(seq, message, if_replying="stop")

    def rewind_question(self) -> None:
        self.fp.conversation(self.id).rewind(self.questions()[-1][0] - 1, if_replying="stop")

    def erase(self) -> None:
        self.fp.conversation(self.id).erase()
        self.fp.put(self.id)

    def episode(self, interrupt: Callable[[], None], moment: str) -> None:
        if interrupt == self.write_again and moment == "before":
            moment = "first call"
        # The TypeScript package long-polls its reply, so it always learns of the interruption.
        learns = self.random.random() < 0.6 or self.client == "ai-sdk"
        first = self.begin_first_turn()
        self.situation = f"{interrupt.__name__}, {first.names}, returning at {moment!r}, {learns=}"
        interrupt()

        def reach(now: str) -> None:
            if now == moment:
                if learns:
                    self.let_run_learn(first)
                self.let_tools_return(first)

        reach("before")
        self.second_turn(reach)
        reach("after")
        [*_, last] = self.ask_plainly(streams=True)
        self.check_results(first.turn)
        if interrupt not in (self.rewind_question, self.erase):
            self.check_late_results(first, last, learns)

    def plan_turn(self, names: dict[str, str]) -> Turn:
        """Plans a turn with one round of slow tools. `names` has the tools' names, by crate."""
        script = self.script
        calls = [(name, {"crate": crate}) for crate, name in names.items()]
        script.plan = [script.says(8, calls), script.says(20, [])]
        id = script.name("question")
        results = {crate: f"{crate} is in stock." for crate in names}
        turn = Turn(self.id, self.setup, id, f"{id} Go on.", None, True, False, results)
        self.turns[id] = replace(turn, depot_port=self.depot.port, blocks=self.random.random() < 0.3)
        return self.turns[id]

    def begin_first_turn(self) -> Interrupted:
        """Returns once the model is in the middle of its response, or all of that response's tools are running."""
        tools = self.random.choices([BLOCKING_TOOL, CANCELLABLE_TOOL], [3, 2], k=self.random.choice([1, 2, 2, 3]))
        names = {self.script.name("crate"): tool for tool in tools}
        turn = self.plan_turn(names)
        may_respond = threading.Event()
        is_writing = threading.Event()

        def pause() -> None:
            is_writing.set()
            may_respond.wait(SECONDS_MAX)

        if pauses := self.random.random() < 0.15:
            self.script.plan[0].midway = pause
        first = Interrupted(turn, names, self.background.submit(self.application.run, turn), may_respond)
        if pauses:
            assert is_writing.wait(SECONDS_MAX), self.provider.calls[-1].outcome
        else:
            first.tools = [self.depot.next_tool() for _ in names]
        first.replies = set(running)
        return first

    def second_turn(self, reach: Callable[[str], None]) -> None:
        """Runs a turn with one slow tool, and calls `reach` at each of its moments."""
        turn = self.plan_turn({self.script.name("crate"): BLOCKING_TOOL})
        first_call, last_call = self.script.plan
        first_call.midway = lambda: reach("first call")
        last_call.midway = lambda: reach("last call")
        run = self.background.submit(self.take, turn)
        until(lambda: run.done() or self.depot.has_tool())
        if not run.done():
            tool = self.depot.next_tool()
            reach("tool")
            tool.finish()
        run.result()

    def let_run_learn(self, first: Interrupted) -> None:
        """Sends an empty chunk in place of a heartbeat, and checks that the asynchronous tools are cancelled."""
        for reply in first.replies:
            reply._add("")
        until(first.run.done)
        if self.client == "langchain" and first.turn.blocks:
            return  # A blocking run of LangChain has only blocking tools.
        for tool in first.tools:
            if first.names[tool.crate] == CANCELLABLE_TOOL and not tool.is_cancelled(CANCEL_SECONDS_MAX):
                self.fault("not cancelled", tool.crate)

    def let_tools_return(self, first: Interrupted) -> None:
        first.may_respond.set()
        for tool in first.tools:
            tool.finish()
        until(lambda: not first.replies & running)

    def fault(self, kind: str, detail: str) -> None:
        super().fault(kind, f"{detail} ({self.situation})")

    def check(self, call: Call, turn: Turn) -> None:
        if isinstance(call.outcome, Rejected):
            order = [f"{block.role} {block.kind} {block.id}".strip() for block in call.prompt.blocks[-16:]]
            self.fault(call.outcome.rule, f"{call.outcome} The request ends with {order}")

    def check_results(self, turn: Turn) -> None:
        if len(set(turn.ran)) < len(turn.ran):
            self.fault("a tool ran twice", str(turn.ran))
        calls = set[str]()
        for event in self.transcript():
            ids = set(re.findall(r"(?:call|toolu)_reply\w+", json.dumps(event["parts"])))
            if event["role"] == "assistant":
                calls |= ids
            elif ids - calls:
                self.fault("a result without its call", str(event["parts"]))

    def check_late_results(self, first: Interrupted, last: Call, has_learnt: bool) -> None:
        # The AI SDK has no blocking tools. The Agents SDK can cancel a tool only with its whole run.
        has_cancelled = has_learnt and CANCELLABLE_TOOL in first.names.values()
        if self.client == "ai-sdk" or (self.client == "openai-agents" and has_cancelled):
            return
        for tool in first.tools:
            if first.names[tool.crate] == BLOCKING_TOOL:
                self.counts["late results"] += 1
                if first.turn.results[tool.crate] not in json.dumps(last.request):
                    self.fault("a late result is missing", tool.crate)
