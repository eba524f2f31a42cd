"""One agent for each adapter, all with the same tool and the same scripted model.

The model looks up as many pages as the test asks for. `inputs` has what it was given, as (role, text) pairs.
As a program, this file sends one user message: agents_under_test.py FRAMEWORK TEXT
"""

import asyncio
import json
import sys
import uuid

from fastpaca import Fastpaca

INSTRUCTIONS = "Be brief."


def look_up(page: int, words: int) -> str:
    """Returns a page."""
    return f"page-{page}:" + " stock" * words


class Script:
    def __init__(self):
        self.inputs = []
        self.raw = []

    def ask(self, prompt, pages=0, words=30, recalls=None):
        self.calls = [("look_up", {"page": page, "words": words}) for page in range(pages)]
        self.calls += [("recall_conversation", recalls)] if recalls else []
        return self.run(prompt)

    def step(self, raw, seen):
        """The ID, tool and arguments of the next tool call, if any."""
        self.raw = raw
        self.inputs = [*self.inputs, seen]
        return (uuid.uuid4().hex, *self.calls.pop(0)) if self.calls else None


class LangChain(Script):
    def __init__(
        self, fp, checkpointer=None, asynchronous=False, recalls=False, model="scripted", served_by=None, **settings
    ):
        from fastpaca.langchain import FastpacaMiddleware
        from langchain.agents import create_agent
        from langchain_core.language_models import BaseChatModel
        from langchain_core.messages import AIMessage
        from langchain_core.outputs import ChatGeneration, ChatResult

        super().__init__()
        script = self
        self.asynchronous = asynchronous

        class Model(BaseChatModel):
            model: str
            _llm_type = property(lambda self: "scripted")

            def bind_tools(self, tools, **options):
                return self

            def _generate(self, messages, *more, **options):
                seen = []
                for message in messages:
                    if message.type == "tool":
                        seen.append(("result", f"{message.tool_call_id} {message.text}"))
                    elif calls := getattr(message, "tool_calls", None):
                        seen += [("call", call["id"]) for call in calls]
                    else:
                        seen.append(({"human": "user", "ai": "assistant"}.get(message.type, "system"), message.text))
                content = [
                    {"type": "thinking", "thinking": "Hm.", "signature": "c2ln"},
                    {"type": "text", "text": "Done."},
                ]
                reply = AIMessage(content, response_metadata={"model_provider": "anthropic", "model_name": served_by})
                if call := script.step(messages, seen):
                    reply = AIMessage("", tool_calls=[{"id": call[0], "name": call[1], "args": call[2]}])
                return ChatResult(generations=[ChatGeneration(message=reply)])

        middleware = [FastpacaMiddleware(fp, **settings)]
        tools = [look_up] + [middleware[0].recall_tool()] * recalls
        self.config = {"configurable": {"thread_id": "chat"}}
        self.agent = create_agent(
            Model(model=model), tools, system_prompt=INSTRUCTIONS, middleware=middleware, checkpointer=checkpointer
        )

    def run(self, prompt):
        input = {"messages": [{"role": "user", "content": prompt}]}
        if self.asynchronous:
            return asyncio.run(self.agent.ainvoke(input, self.config))
        return self.agent.invoke(input, self.config)


class OpenAIAgents(Script):
    def __init__(self, fp, streamed=False, recalls=False, **settings):
        from agents import Agent, function_tool
        from agents.testing import ModelStep, ScriptedModel, assistant_message, function_call
        from fastpaca.openai_agents import FastpacaSession, recall_tool

        super().__init__()

        def respond(request):
            seen = [("system", request.system_instructions)]
            for item in request.input:
                assert not any(name.startswith("_") for name in item)
                if item.get("type") == "function_call":
                    seen.append(("call", item["call_id"]))
                elif item.get("type") == "function_call_output":
                    seen.append(("result", f"{item['call_id']} {item['output']}"))
                else:
                    content = item["content"]
                    seen.append(
                        (
                            item["role"],
                            content
                            if isinstance(content, str)
                            else "\n".join(part.get("text", "") for part in content),
                        )
                    )
            call = self.step(request.input, seen)
            return [function_call(call[1], call[2], call_id=call[0]) if call else assistant_message("Done.")]

        self.session = FastpacaSession("chat", fp, **settings)
        self.streamed = streamed
        model = ScriptedModel([ModelStep.respond(respond)] * 100)
        tools = [function_tool(look_up)] + [recall_tool()] * recalls
        self.agent = Agent("shop", instructions=INSTRUCTIONS, model=model, tools=tools)

    def run(self, prompt):
        from agents import Runner

        async def run():
            options = {"session": self.session, "run_config": self.session.run_config(), "max_turns": 100}
            if not self.streamed:
                return await Runner.run(self.agent, prompt, **options)
            return [event async for event in Runner.run_streamed(self.agent, prompt, **options).stream_events()]

        return asyncio.run(run())


class PydanticAI(Script):
    def __init__(self, fp, recalls=False, model="scripted", served_by=None, **settings):
        from fastpaca.pydantic_ai import FastpacaHistory
        from pydantic_ai import Agent, ModelResponse, TextPart, ThinkingPart, ToolCallPart
        from pydantic_ai.models.function import FunctionModel
        from pydantic_ai.models.wrapper import WrapperModel

        super().__init__()
        roles = {"system-prompt": "system", "user-prompt": "user", "text": "assistant"}

        def respond(messages, info):
            seen = []
            for part in (part for message in messages for part in message.parts):
                if part.part_kind == "tool-call":
                    seen.append(("call", part.tool_call_id))
                elif part.part_kind == "tool-return":
                    seen.append(("result", f"{part.tool_call_id} {part.content}"))
                elif part.part_kind in roles:
                    seen.append((roles[part.part_kind], str(part.content)))
            if call := self.step(messages, seen):
                return ModelResponse([ToolCallPart(call[1], call[2], call[0])])
            return ModelResponse([ThinkingPart("Hm.", signature="c2ln"), TextPart("Done.")], provider_name="anthropic")

        class Gateway(WrapperModel):
            model_name = model

        served = FunctionModel(respond, model_name=served_by or model)
        capabilities = [FastpacaHistory(fp, **settings)]
        tools = [look_up] + [capabilities[0].recall_tool()] * recalls
        self.agent = Agent(
            Gateway(served) if served_by else served, system_prompt=INSTRUCTIONS, tools=tools, capabilities=capabilities
        )

    def run(self, prompt):
        return asyncio.run(self.agent.run(prompt, conversation_id="chat"))


if __name__ == "__main__":
    agent = globals()[sys.argv[1]](Fastpaca())
    agent.ask(sys.argv[2])
    print(json.dumps(agent.inputs[-1]))
