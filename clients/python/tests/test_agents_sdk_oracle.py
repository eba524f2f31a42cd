"""Plays random scenarios with `SQLiteSession` and with `FastpacaSession`, and compares what everybody saw.

`SEEDS=200` plays more of them, and `FASTPACA_SEED=17` one.
`WithSQLite` spells out the differences that the guide names.
"""

import asyncio
import itertools
import os
import random
import re
from contextlib import suppress

import pytest
from agents import (
    Agent,
    AgentsException,
    GuardrailFunctionOutput,
    RunHooks,
    Runner,
    RunState,
    SQLiteSession,
    ToolGuardrailFunctionOutput,
    UserError,
    function_tool,
    handoff,
    input_guardrail,
    output_guardrail,
    tool_input_guardrail,
    tool_output_guardrail,
)
from agents.extensions.handoff_filters import remove_all_tools
from agents.run import ModelInputData
from agents.testing import ModelStep, ScriptedModel, assistant_message, function_call
from fastpaca import AsyncFastpaca, Refused
from fastpaca.openai_agents import FastpacaSession
from fastpaca.openai_agents._items import INTERRUPTED
from openai.types.responses import ResponseReasoningItem
from support import PADDING, assert_window_of, unpadded

SEEDS = [int(os.environ["FASTPACA_SEED"])] if "FASTPACA_SEED" in os.environ else range(int(os.environ.get("SEEDS", 2)))
TOOLS = ["look", "look", "pay", "pay", "fail", "crash", "hang", "leak", "banned", "ask_clerk", "transfer_to_expert"]


def last_turn(history, new):
    return history[max((at for at, item in enumerate(history) if item.get("role") == "user"), default=0) :] + new


def with_reminder(call):
    return ModelInputData([*call.model_data.input, {"role": "developer", "content": "Be kind."}], "Filtered.")


CONFIGS = [
    {},
    {},
    {"session_settings": {"limit": 3}},
    {"session_settings": {"limit": 6}},
    {"session_input_callback": last_turn},
    {"call_model_input_filter": with_reminder},
    {"nest_handoff_history": True},
]


def scenario(seed):
    choose = random.Random(seed)

    def response():
        tools = choose.sample(TOOLS, choose.choice([1, 1, 2]))
        # A handoff ends the round, and a round ends in only one way.
        if "transfer_to_expert" in tools or {"crash", "hang", "ask_clerk"} & set(tools[:-1]):
            tools = tools[-1:]
        return {"reasons": choose.random() < 0.3, "text": choose.choice(["", "", "Yes."]), "tools": tools}

    def step():
        end = choose.choice(
            [{"text": "Yes."}] * 4 + [{"text": "Bad."}, {"error": True}, {"error": True}, {"hang": True}]
        )
        return {
            "before": choose.choice([None, None, None, "restart", "restart", "rewind"]),
            # If no approval is open, or with "ask", the user sends `text`.
            "action": choose.choice(["ask", "approve", "approve", "reject", "approve one", "approve again"]),
            "text": choose.choice(["Yes.", "Yes.", "Yes.", "More?", "More?", "Bad."]),
            "way": choose.choice(["run", "stream", "reply"]),
            "config": choose.choice(CONFIGS),
            "responses": [response() for _ in range(choose.choice([0, 1, 1, 2]))] + [end],
        }

    return {
        "reuses_call_ids": choose.random() < 0.3,
        "final_output": choose.choice(["plain", "plain", "guarded", "from a tool"]),
        "reasoning_ids": choose.choice([None, "omit"]),
        "handoff_filter": choose.choice([None, remove_all_tools]),
        "steps": [step() for _ in range(7)],
    }


class Application(RunHooks):
    """The agents, and a user who plays a scenario. `seen` has all that the models, the tools and the user saw."""

    def __init__(self, plan):
        self.plan = plan
        self.seen = []
        self.numbers = itertools.count()
        self.paused = self.resumed = None
        self.restart()

    def restart(self):
        def tool(name, result="ok", **options):
            async def run():
                self.seen.append(("tool", name))
                # Which of the other tools get to run must not depend on timing.
                while name in ("hang", "crash") and self.running:
                    await asyncio.sleep(0.002)
                if name == "hang":
                    await self.hang()
                if isinstance(result, Exception):
                    raise result
                return result + self.plan.get("padding", "")

            return function_tool(run, name_override=name, **options)

        def is_bad(text):
            return GuardrailFunctionOutput(None, tripwire_triggered=text == "Bad.")

        def rejects(data):
            return ToolGuardrailFunctionOutput.reject_content("Withheld.")

        def model(respond):
            return ScriptedModel([ModelStep.respond(respond)] * 50)

        tools = [
            tool("look"),
            tool("pay", "paid", needs_approval=True),
            tool("fail", ValueError("no")),
            tool("crash", ValueError("no"), failure_error_function=None),
            tool("hang"),
            tool("leak", "secret", tool_output_guardrails=[tool_output_guardrail(rejects)]),
            tool("banned", tool_input_guardrails=[tool_input_guardrail(rejects)]),
        ]
        clerk = Agent("clerk", model=model(self.respond_as_clerk), tools=[tool("file", needs_approval=True)])
        tools.append(clerk.as_tool("ask_clerk", "Files something."))
        common = {"model": model(self.respond), "tools": tools}
        if self.plan["final_output"] == "guarded":
            common["output_guardrails"] = [output_guardrail(lambda _, agent, output: is_bad(output))]
        if self.plan["final_output"] == "from a tool":
            common["tool_use_behavior"] = {"stop_at_tool_names": ["look"]}
        expert = Agent("expert", **common)
        expert.handoffs = [handoff(expert, input_filter=self.plan["handoff_filter"])]
        guard = input_guardrail(lambda *_: is_bad(self.text), run_in_parallel=False)
        self.agent = Agent("shop", handoffs=expert.handoffs, input_guardrails=[guard], **common)

    async def hang(self):
        self.hangs.set()
        await asyncio.Event().wait()

    async def on_tool_end(self, context, agent, tool, result):
        self.running.discard(tool.name)

    async def respond(self, request):
        self.seen.append(("model", request.system_instructions, comparable(request.input)))
        response = self.responses.pop(0) if self.responses else {"text": "Yes."}
        if response.get("error"):
            raise ConnectionError
        if response.get("hang"):
            await self.hang()
        output = [assistant_message(response["text"], item_id="msg_1")] if response["text"] else []
        if response.get("reasons"):
            output.insert(0, ResponseReasoningItem(id=f"rs_{next(self.numbers)}", type="reasoning", summary=[]))
        self.running = {"look", "fail", "leak"} & set(response.get("tools", []))
        for name in response.get("tools", []):
            arguments = {"input": "Yes."} if name == "ask_clerk" else {}
            output.append(function_call(name, arguments, call_id=f"c{next(self.numbers):03}"))
        return output

    def respond_as_clerk(self, request):
        self.seen.append(("clerk", request.input))
        has_filed = any("output" in item for item in request.input)
        return [assistant_message("Filed.") if has_filed else function_call("file", {}, call_id="c000")]

    async def play(self):
        for step in self.plan["steps"]:
            self.text = step["text"]
            self.responses = list(step["responses"])
            self.hangs = asyncio.Event()
            if step["before"] == "restart":
                self.restart()
            if step["before"] == "rewind":
                # With the same text, the next run regenerates. With another, it edits.
                while (item := await self.session.pop_item()) and item.get("role") != "user":
                    pass
                self.paused = self.resumed = None
            await self.take(step)
        # The tools of one round run concurrently.
        rounds = itertools.groupby(self.seen, lambda seen: seen[0] in ("tool", "clerk"))
        return [seen for are_tools, group in rounds for seen in (sorted(group, key=order) if are_tools else group)]

    async def take(self, step):
        saved = self.resumed if step["action"] == "approve again" else None if step["action"] == "ask" else self.paused
        self.is_outdated = saved is not None and saved is not self.paused
        input = step["text"]
        if saved is not None:
            try:
                input = await RunState.from_json(self.agent, saved)
                self.text = None
            except UserError:  # The SDK cannot restore every state whose history has one of its call IDs.
                return self.seen.append(("user", "cannot resume", ""))
            for asked in input.get_interruptions()[: 1 if step["action"] == "approve one" else None]:
                (input.reject if step["action"] == "reject" else input.approve)(asked)
        elif self.plan["reuses_call_ids"]:
            self.numbers = itertools.count()

        self.shown = ""
        config = step["config"] | {"reasoning_item_id_policy": self.plan["reasoning_ids"]}
        running = asyncio.create_task(self.run(step["way"], input, run_config=config, hooks=self))
        hanging = asyncio.create_task(self.hangs.wait())
        await asyncio.wait([running, hanging], return_when=asyncio.FIRST_COMPLETED)
        hanging.cancel()
        pause = None
        outcome = "stopped"
        if self.hangs.is_set():
            await self.stop(running)
        else:
            try:
                result = running.result()
                pause = (result.interruptions and result.to_state().to_json()) or None
                outcome = result.final_output
            except (AgentsException, ConnectionError) as error:
                outcome = type(error).__name__
            except Refused as rejection:
                outcome = rejection.code
        await self.after_run(outcome)
        if self.is_outdated:
            pause = self.paused
        elif saved is None:
            # A user message makes the open approval outdated, but an old tab may still send it.
            saved = None if self.plan["reuses_call_ids"] else self.paused
        self.paused = pause
        self.resumed = saved or (None if self.plan["reuses_call_ids"] else self.resumed)
        if step["way"] == "reply" and self.plan["final_output"] == "guarded" and outcome not in ("Yes.", None):
            self.shown = "(a reply shows nothing that the output guardrail has not accepted)"
        self.seen.append(("user", outcome, self.shown))

    async def stop(self, running):
        running.cancel()
        with suppress(asyncio.CancelledError):
            await running

    async def after_run(self, outcome):
        pass

    async def show(self, result):
        async for event in result.stream_events():
            if event.type == "raw_response_event" and event.data.type == "response.output_text.delta":
                self.shown += event.data.delta
        return result


def order(seen):
    return seen if seen[0] == "tool" else ("clerk", len(seen[1]))


def comparable(items):
    """Ignores the order of one round's results, and that of the fields in a handoff's nested history."""
    items = [{"content": words(item)} if "<CONVERSATION HISTORY>" in str(item) else item for item in items]
    rounds = itertools.groupby(items, lambda item: "output" in item)
    return [item for are_results, run in rounds for item in sorted(run, key=lambda i: are_results and i["call_id"])]


def words(item):
    return sorted(re.findall(r"\w+", item["content"]))


class WithFastpaca(Application):
    def __init__(self, plan, server):
        self.server = server
        self.clients = []
        super().__init__(plan)

    def restart(self):
        super().restart()
        self.clients.append(AsyncFastpaca(self.server.url, self.server.key, trust_env=False))
        self.session = FastpacaSession(self.plan["id"], self.clients[-1], **self.plan["limits"])

    async def play(self):
        try:
            return await super().play()
        finally:
            for client in self.clients:
                await client.close()

    async def run(self, way, input, **options):
        self.reply = None
        results = []
        if way == "run":
            return await self.session.run(self.agent, input, **options)
        if way == "stream":
            async with self.session.run_streamed(self.agent, input, **options) as result:
                return await self.show(result)
        self.reply = await self.session.reply(self.agent, input, on_result=results.append, **options)
        async for text in self.reply:
            self.shown += text
        return results and results[0]

    async def stop(self, running):
        if self.reply is None:
            return await super().stop(running)
        await self.reply.stop()
        await running


class WithSQLite(Application):
    def __init__(self, plan):
        super().__init__(plan)
        self.session = SQLiteSession("chat")
        self.unanswered = None
        self.response = []
        self.results = None

    async def run(self, way, input, **options):
        stored = await self.session.get_items()
        self.results = None
        self.response = []
        self.round_start = len(stored)
        if self.is_outdated:
            raise Refused(409, {"error": "moved_on"})
        if isinstance(input, str):
            input = await self.prepare(input, stored, options["run_config"])
        options.update(session=self.session)
        if way == "run":
            return await Runner.run(self.agent, input, **options)
        result = Runner.run_streamed(self.agent, input, **options)
        try:
            return await self.show(result)
        finally:
            await asyncio.wait([result.run_loop_task])

    async def prepare(self, text, stored, config):
        start = max((at for at, item in enumerate(stored) if item.get("role") == "user"), default=0)
        turn = stored[start:]
        # A call without a result gets one.
        newest = {item["call_id"]: item for item in turn if "call_id" in item}
        calls = [call for call, item in newest.items() if "output" not in item]
        await self.session.add_items([result_item(call, INTERRUPTED) for call in calls])
        # A user message that still lacks its reply is not stored again.
        output = turn[-1].get("output") if turn else None
        may_be_final = self.plan["final_output"] == "from a tool" and output != INTERRUPTED
        is_open = len(turn) == 1 or calls or (output and not may_be_final)
        is_visible = len(turn) + len(calls) <= config.get("session_settings", {}).get("limit", 1_000)
        return [] if is_open and is_visible and turn[0]["content"] == text else text

    async def on_llm_end(self, context, agent, response):
        self.response = response.to_input_items()
        self.results = None
        self.round_start = len(await self.session.get_items())

    async def on_llm_start(self, *_):
        self.results = None

    async def on_tool_start(self, *_):
        self.results = self.results or []

    async def on_tool_end(self, context, agent, tool, result):
        await super().on_tool_end(context, agent, tool, result)
        self.results = [*(self.results or []), result_item(context.tool_call_id, result)]

    async def after_run(self, outcome):
        # A round that was cut short after one of its tools started is stored, with the results that it had.
        if self.results is not None and outcome in ("stopped", "UserError"):
            saved = (await self.session.get_items())[self.round_start :]
            for _ in saved:
                await self.session.pop_item()
            others = [item for item in saved if "output" in item and item not in self.results]
            await self.session.add_items(self.response + self.results + others)


def result_item(call, output):
    return {"type": "function_call_output", "call_id": call, "output": output}


def brief(seen):
    if seen is None or seen[0] != "model":
        return seen
    return [
        " ".join(str(item[key]) for key in ("role", "name", "call_id", "output") if key in item) for item in seen[2]
    ]


@pytest.mark.parametrize("seed", SEEDS)
def test_a_scenario_is_the_same_as_with_sqlite(fastpaca_server, monkeypatch, seed):
    monkeypatch.setattr("fastpaca._reply.HEARTBEAT_SECONDS", 0.05)
    plan = scenario(seed) | {"id": f"agents-oracle-{seed}", "limits": {"token_budget": 1_000_000}}
    expected = asyncio.run(WithSQLite(plan).play())
    actual = asyncio.run(WithFastpaca(plan, fastpaca_server).play())
    fastpaca_server.erase(plan["id"])
    for at, (seen, right) in enumerate(itertools.zip_longest(actual, expected)):
        step = sum(kind == "user" for kind, *_ in expected[:at])
        assert seen == right, (
            f"FASTPACA_SEED={seed} differs in step {step}:\n{brief(seen)}\n{brief(right)}\n{plan['steps'][step]}"
        )


@pytest.mark.parametrize("seed", SEEDS if {"FASTPACA_SEED", "SEEDS"} & set(os.environ) else [2])
def test_a_small_context_only_takes_old_items_from_the_model(fastpaca_server, monkeypatch, seed):
    monkeypatch.setattr("fastpaca._reply.HEARTBEAT_SECONDS", 0.05)
    limits = {"context_tokens": 600, "output_tokens": 50}
    plan = scenario(seed) | {"id": f"agents-small-{seed}", "limits": limits, "padding": PADDING}
    # A nested history is one new message, which has whatever the window had.
    for step in plan["steps"]:
        step["config"] = {} if "nest_handoff_history" in step["config"] else step["config"]
    expected = asyncio.run(WithSQLite(plan).play())
    actual = asyncio.run(WithFastpaca(plan, fastpaca_server).play())
    fastpaca_server.erase(plan["id"])
    for seen, whole in zip(actual, expected, strict=True):
        if whole[0] == "model":
            items, shown = ([sorted(item.items()) for item in call[2]] for call in (whole, seen))
            assert_window_of(items, shown, [item for item in items if ("role", "user") in item][-1:])
        else:
            assert unpadded(seen) == unpadded(whole)
    assert seed != 2 or actual != expected
