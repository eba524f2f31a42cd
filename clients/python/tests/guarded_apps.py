"""One application for each framework, with a guard at any of its hooks. Without a client, it has its own store.

A guard looks only at what is new, since one that checks the whole history would hide a text that was stored in clear.
"""

import json
import re
from dataclasses import replace
from itertools import takewhile

import agents
import pydantic_ai
from agents.testing import ModelStep, ScriptedModel, assistant_message, function_call
from fastpaca.langchain import FastpacaMiddleware
from fastpaca.langgraph import FastpacaSaver
from fastpaca.openai_agents import FastpacaSession
from fastpaca.pydantic_ai import FastpacaHistory
from langchain.agents import create_agent
from langchain.agents import middleware as hooks
from langchain_core.messages import AIMessage, AIMessageChunk
from langchain_shop import Scripted
from langgraph.checkpoint.memory import InMemorySaver
from pydantic_ai.capabilities import Hooks, ProcessHistory
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

SECRET = r"secret\d+"


class BlockedError(Exception):
    pass


class App:
    """`world` has the model's `respond`, the tool `pay`, and `caught`: the words that the guard has found."""

    def __init__(self, world, guard, fp=None, id="chat", **options):
        self.world = world
        self.hook, _, self.action = guard.partition(" ")
        self.fp = fp
        self.id = id
        self.build({"token_budget": 100_000, "guard_errors": [BlockedError]} | options)

    def others(self):
        """Hooks that come before the guard."""
        return []

    def finds(self, value):
        self.world.on_guard()
        self.world.caught.update(found := re.findall(SECRET, str(value)))
        return bool(found)

    def guard(self, text):
        if self.finds(text) and self.action == "blocks":
            raise BlockedError
        return re.sub(SECRET, "***", text) if isinstance(text, str) else text


class LangChain(App):
    GUARDS = (
        *(
            f"{hook} {action}"
            for hook in ("before_agent", "before_model")
            for action in ("masks", "blocks", "declines")
        ),
        *(
            f"{hook} {action}"
            for hook in ("after_model", "after_agent")
            for action in ("masks", "blocks", "overwrites")
        ),
        "wrap_tool_call masks",
        "PIIMiddleware redact",
        "PIIMiddleware block",
    )
    ERRORS = (BlockedError, hooks.PIIDetectionError)
    has_saver = False

    def build(self, options):
        world = self.world

        class Model(Scripted):
            def pieces(self, messages):
                text, calls = world.respond(messages, {r.tool_call_id: r.text for r in messages if r.type == "tool"})
                yield AIMessageChunk(text)
                for at, (id, key) in enumerate(calls.items()):
                    call = {"id": id, "name": "pay", "args": json.dumps({"key": key}), "index": at}
                    yield AIMessageChunk("", tool_call_chunks=[call])

        self.store = self.fp and FastpacaMiddleware(self.fp, **options)
        saver = (FastpacaSaver(self.store) if self.has_saver else None) if self.fp else InMemorySaver()
        middleware = [*[self.store] * bool(self.fp), *self.others(), self.middleware()]
        self.model = Model(script=[], inputs=[])
        self.agent = create_agent(self.model, [world.pay], middleware=middleware, checkpointer=saver)
        self.config = {"configurable": {"thread_id": self.id}}

    def middleware(self):
        def on_state(state, runtime):
            new = list(takewhile(lambda x: x.type != "ai", reversed(state["messages"]))) or state["messages"][-1:]
            if self.action == "declines":
                return {"messages": [AIMessage("No.")], "jump_to": "end"} if self.finds([x.text for x in new]) else None
            if self.action == "overwrites":
                new[0].content = self.guard(new[0].text)
                return None
            return {"messages": [each.model_copy(update={"content": self.guard(each.content)}) for each in new]}

        async def on_result(request, handler):
            result = await handler(request)
            return result.model_copy(update={"content": self.guard(result.text)})

        def detect(text):
            self.finds(text)
            found = re.finditer(SECRET, text)
            return [{"type": "secret", "value": x[0], "start": x.start(), "end": x.end()} for x in found]

        if self.hook == "PIIMiddleware":
            everywhere = {"apply_to_output": True, "apply_to_tool_results": True}
            return hooks.PIIMiddleware("secret", detector=detect, strategy=self.action, **everywhere)
        if self.hook == "wrap_tool_call":
            return hooks.wrap_tool_call(on_result)
        return getattr(hooks, self.hook)(can_jump_to=["end"])(on_state)

    async def run(self, text):
        async for _ in self.agent.astream({"messages": [text] * bool(text)}, self.config, stream_mode="messages"):
            pass

    async def reply(self, text, **options):
        return await self.store.areply(self.agent, text and {"messages": [text]}, self.config, **options)

    async def retry(self, text):
        await self.agent.ainvoke(None if self.has_saver else {"messages": [text]}, self.config)

    async def own_history(self):
        return (await self.agent.aget_state(self.config)).values["messages"]


class LangChainWithSaver(LangChain):
    has_saver = True


class PydanticAI(App):
    GUARDS = (
        *(
            f"{hook} {action}"
            for hook in ("processor", "before_model_request", "in_place", "after_model_request", "after_tool_execute")
            for action in ("masks", "blocks")
        ),
        *(f"{hook} blocks" for hook in ("before_run", "run", "run_event_stream", "after_run")),
        "after_run masks",
        "after_node_run masks",
    )
    ERRORS = (BlockedError,)

    def build(self, options):
        async def stream(messages, _):
            results = {
                p.tool_call_id: str(p.content) for x in messages for p in x.parts if p.part_kind == "tool-return"
            }
            text, calls = self.world.respond(messages, results)
            yield text
            for at, (id, key) in enumerate(calls.items(), 1):
                yield {at: DeltaToolCall("pay", json.dumps({"key": key}), tool_call_id=id)}

        async def pay(key: str):
            # Every other result is in a wrapper, with its secret in the content for the model.
            result = await self.world.pay(key)
            return pydantic_ai.ToolReturn(f"paid {key}", content=result) if int(key[1:]) % 2 else result

        self.store = self.fp and FastpacaHistory(self.fp, **options)
        self.history = []
        capabilities = [*self.others(), self.capability(), *[self.store] * bool(self.fp)]
        self.agent = pydantic_ai.Agent(FunctionModel(stream_function=stream), tools=[pay], capabilities=capabilities)

    def guarded(self, message):
        parts = [replace(p, content=self.guard(p.content)) if hasattr(p, "content") else p for p in message.parts]
        return replace(message, parts=parts)

    def overwrite(self, message):
        for part in message.parts:
            if hasattr(part, "content"):
                part.content = self.guard(part.content)

    def capability(self):
        def process(messages):
            start = max((at + 1 for at, message in enumerate(messages) if message.kind == "response"), default=0)
            return [*messages[:start], *map(self.guarded, messages[start:])]

        async def before_model_request(ctx, request):
            ctx.messages[:] = process(ctx.messages)
            request.messages = process(request.messages)
            return request

        async def in_place(ctx, request):
            for message in takewhile(lambda x: x.kind == "request", reversed(request.messages)):
                self.overwrite(message)
            return request

        async def after_model_request(ctx, *, request_context, response):
            return self.guarded(response)

        async def after_tool_execute(ctx, *, result, **_):
            return (
                self.guard(result) if isinstance(result, str) else replace(result, content=self.guard(result.content))
            )

        async def after_node_run(ctx, *, node, result):
            if pydantic_ai.Agent.is_call_tools_node(node) and pydantic_ai.Agent.is_model_request_node(result):
                self.overwrite(result.request)
            return result

        async def before_run(ctx):
            self.guard(ctx.prompt)

        async def run(ctx, *, handler):
            self.guard(ctx.prompt)
            result = await handler()
            self.guard(result.output)
            return result

        async def after_run(ctx, *, result):
            for message in result.new_messages()[1 if self.action == "masks" else -1 :]:
                self.overwrite(message)
            return result

        async def run_event_stream(ctx, *, stream):
            async for event in stream:
                self.guard(getattr(getattr(event, "part", None), "content", None))
                yield event

        if self.hook == "processor":
            return ProcessHistory(process)
        return Hooks(**{"before_model_request" if self.hook == "in_place" else self.hook: locals()[self.hook]})

    async def run(self, text):
        options = {"conversation_id": self.id, "message_history": None if self.fp else self.history}
        async with self.agent.run_stream_events(text, **options) as events:
            self.history = [event async for event in events][-1].result.all_messages()

    retry = run

    async def reply(self, text, **options):
        return await self.store.reply(self.agent, text, conversation_id=self.id, reply_options=options)

    async def own_history(self):
        return self.history


class AgentsSdk(App):
    GUARDS = ("input blocks", "callback masks", "output blocks", "result blocks", "tool blocks")
    ERRORS = (agents.InputGuardrailTripwireTriggered, agents.OutputGuardrailTripwireTriggered)

    def build(self, options):
        def respond(request):
            results = {item["call_id"]: item["output"] for item in request.input if "output" in item}
            text, calls = self.world.respond(request.input, results)
            return [assistant_message(text), *(function_call("pay", {"key": k}, call_id=id) for id, k in calls.items())]

        def check(context, agent, value):
            if isinstance(value, list):
                value = list(takewhile(lambda item: item.get("role") == "user", reversed(value)))
            return agents.GuardrailFunctionOutput(None, self.finds(value))

        def check_result(data):
            verdict = agents.ToolGuardrailFunctionOutput
            return verdict.reject_content("***") if self.finds(data.output) else verdict.allow()

        def combine(history, new):
            return history + [item | {"content": self.guard(item["content"])} for item in new]

        guards = [agents.tool_output_guardrail(check_result)] * (self.hook == "tool")
        self.agent = agents.Agent(
            "shop",
            model=ScriptedModel([ModelStep.respond(respond)] * 100),
            tools=[agents.function_tool(self.world.pay, tool_output_guardrails=guards)],
            input_guardrails=[agents.input_guardrail(check, run_in_parallel=False)] * (self.hook == "input"),
            output_guardrails=[agents.output_guardrail(check)] * (self.hook in ("output", "result")),
            tool_use_behavior="stop_on_first_tool" if self.hook == "result" else "run_llm_again",
        )
        self.config = {"run_config": {"session_input_callback": combine if self.hook == "callback" else None}}
        self.session = FastpacaSession(self.id, self.fp, **options) if self.fp else agents.SQLiteSession(self.id)

    async def run(self, text):
        if self.fp:
            await self.session.run(self.agent, text or [], **self.config)
        else:
            await agents.Runner.run(self.agent, text, session=self.session, **self.config)

    retry = run

    async def reply(self, text, **options):
        return await self.session.reply(self.agent, text or [], reply_options=options, **self.config)

    async def own_history(self):
        return await self.session.get_items()


APPS = [LangChain, LangChainWithSaver, PydanticAI, AgentsSdk]
