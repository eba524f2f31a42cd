"""The middleware's `invoke` and `save` in hand-built graphs, compared with the same graphs without Fastpaca."""

import functools
import inspect
import operator
import os
import random
from contextlib import suppress
from typing import Annotated, ClassVar, TypedDict

import pytest
from fastpaca.langchain import FastpacaMiddleware
from fastpaca.langgraph import FastpacaSaver
from langchain.agents import create_agent
from langchain.chat_models import init_chat_model
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessage, HumanMessage, RemoveMessage, SystemMessage, ToolMessage
from langchain_core.outputs import ChatGeneration, ChatResult
from langchain_core.runnables import ConfigurableField
from langchain_core.utils.function_calling import convert_to_openai_tool
from langchain_shop import OutageError, Scripted, brief, calls
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.func import entrypoint, task
from langgraph.graph import END, START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode
from langgraph.types import Command, interrupt
from support import user

SYSTEM = SystemMessage("Be brief.")
SEEDS = [int(os.environ["FASTPACA_SEED"])] if "FASTPACA_SEED" in os.environ else range(int(os.environ.get("SEEDS", 4)))
# Each conversion of a method builds several Pydantic classes, and the nodes bind their tools for every call.
schema_of = functools.cache(convert_to_openai_tool)


class Model(BaseChatModel):
    """Calls each tool that the user message names, with signatures like those of Claude and Gemini."""

    requests: list
    _llm_type = "scripted"

    def bind_tools(self, tools):
        return self.bind(
            tools=[schema_of(tool) if inspect.ismethod(tool) else convert_to_openai_tool(tool) for tool in tools]
        )

    def _generate(self, messages, stop=None, run_manager=None, tools=()):
        offered = [tool["function"]["name"] for tool in tools]
        self.requests.append((offered, messages))
        number = len(self.requests)
        words = messages[-1].text.split() if messages[-1].type == "human" else []
        if "fail" in words:
            raise OutageError
        named = [word for word in words if word in offered]
        calls = [{"id": f"c{number}-{at}", "name": name, "args": {"query": "visa"}} for at, name in enumerate(named)]
        content = [{"type": "thinking", "thinking": "Hm.", "signature": "c2ln"}, {"type": "text", "text": f"a{number}"}]
        signatures = {"__gemini_function_call_thought_signatures__": {call["id"]: "c2ln" for call in calls}}
        reply = AIMessage(content, tool_calls=calls, additional_kwargs=signatures)
        return ChatResult(generations=[ChatGeneration(message=reply)])


class StateWithoutIds(TypedDict):
    messages: Annotated[list, operator.add]


def chain(*nodes, state=MessagesState):
    return StateGraph(state).add_sequence([(f"n{at}", node) for at, node in enumerate(nodes)]).add_edge(START, "n0")


class App:
    """The parts of a graph. Without a client, they call the model directly."""

    def __init__(self, fp, **options):
        self.history = fp and FastpacaMiddleware(fp, context_tokens=8_000, output_tokens=500, **options)
        self.tools = [self.look, self.pay, self.delegate]
        self.model = Model(requests=[])
        self.config = {"configurable": {"thread_id": "chat"}}
        self.saver = FastpacaSaver(self.history) if fp else InMemorySaver()

    def look(self) -> str:
        """Calls a model."""
        return self.call(["Look."]).text

    def pay(self) -> str:
        """Waits for an approval."""
        return interrupt("Pay?")

    def delegate(self) -> str:
        """Runs a graph and an agent."""
        agent = create_agent(self.model, middleware=[self.history] if self.history else [])
        return chain(self.ask, agent).compile().invoke({"messages": ["Private."]})["messages"][-1].text

    def call(self, messages, **options):
        model = self.model.bind_tools(self.tools)
        if self.history:
            return self.history.invoke(model, messages, **options)
        return model.invoke(options.get("send", messages))

    def save(self, state):
        if self.history:
            self.history.save(state)

    def ask(self, state):
        return {"messages": [self.call([SYSTEM, *state["messages"]])]}

    def route(self, state):
        self.call(state["messages"], send=[*state["messages"], HumanMessage("Which team?")], save=False)

    def retrieve(self, state):
        return {"messages": [self.call(state["messages"], send=[*state["messages"], HumanMessage("Context.")])]}

    def revise(self, state):
        critique = HumanMessage("Shorter.")
        return {"messages": [critique, self.call([*state["messages"], critique])]}

    def try_twice(self, state):
        self.retrieve(state)
        return self.retrieve(state)

    def refuse(self, state):
        self.route(state)
        refusal = AIMessage("Refused.")
        self.save([*state["messages"], refusal])
        return {"messages": [refusal]}

    def greet(self, state):
        return {"messages": [AIMessage("Welcome.")]}

    def loop(self, run_tools=None, ask=None):
        builder = chain(ask or self.ask).add_node("act", run_tools or ToolNode(self.tools)).add_edge("act", "n0")
        return builder.add_conditional_edges("n0", lambda state: "act" if state["messages"][-1].tool_calls else END)

    def use(self, builder):
        self.graph = builder.compile(self.saver)
        return self

    def say(self, *texts, config=None):
        for text in texts:
            result = self.graph.invoke(text and {"messages": [HumanMessage(text)]}, config or self.config)
            while "__interrupt__" in result:
                result = self.graph.invoke(Command(resume="paid"), self.config)
        return result["messages"]

    def state(self):
        return self.graph.get_state(self.config).values["messages"]

    def seen(self):
        return [message.text for message in self.model.requests[-1][1]]

    def stored(self):
        return list(map(brief, self.history.messages("chat")))

    def requests(self):
        return [
            (tools, [(each.type, brief(each), each.content, each.additional_kwargs) for each in messages])
            for tools, messages in self.model.requests
        ]


@pytest.fixture
def compare(fastpaca, caplog):
    """Plays a story, which returns the final messages, with and without Fastpaca."""

    def compare(story):
        plain, ours = App(None), App(fastpaca)
        expected = list(map(brief, story(plain)))
        assert list(map(brief, story(ours))) == expected
        assert ours.requests() == plain.requests()
        assert ours.stored() == expected
        assert "dropped" not in caplog.text

    return compare


@pytest.mark.parametrize("seed", SEEDS)
def test_a_random_graph_sends_the_same_requests(compare, seed):
    def story(app):
        dice = random.Random(seed)
        app.saver = dice.choice([app.saver, InMemorySaver()])
        others = [app.route, app.retrieve, app.revise, app.try_twice, app.refuse, app.greet]
        nodes = [*dice.sample(others, dice.randrange(2)), app.loop().compile(), *dice.sample(others, dice.randrange(3))]
        app.use(app.loop() if seed % 3 == 0 else chain(*nodes, app.save)).say("Hello.")
        for turn in range(6):
            text = f"u{turn} {dice.choice(['', 'look', 'pay', 'delegate'])}"
            action = dice.choice(["say", "say", "regenerate", "fork", "edit"])
            past = list(app.graph.get_state_history(app.config))
            if action == "regenerate":
                app.say(None, config=dice.choice([each.config for each in past if each.next == ("n0",)]))
            elif action == "fork":
                app.say(text, config=dice.choice([each.config for each in past if not each.next]))
            else:
                if action == "edit":
                    old = dice.choice([message for message in app.state() if message.type == "human"])
                    app.graph.update_state(app.config, {"messages": [HumanMessage(f"e{turn}", id=old.id)]})
                app.say(text)
        return app.state()

    compare(story)


@pytest.mark.parametrize("state", [MessagesState, StateWithoutIds])
@pytest.mark.parametrize("names", ["route ask", "try_twice revise", "refuse", "greet save", "greet ask"])
def test_nodes_that_add_or_discard_messages(compare, state, names):
    def story(app):
        nodes = [getattr(app, name) for name in names.split()]
        return app.use(chain(*nodes, state=state)).say("Yes.", "Yes.", "No.")

    compare(story)


@pytest.mark.parametrize("name", ["ask", "greet"])
def test_a_history_that_the_application_keeps(compare, name):
    def story(app):
        graph = chain(getattr(app, name), app.save).compile()
        messages = []
        for text in ("Yes.", "Yes.", "No."):
            given = [{"role": message.type, "content": message.content} for message in messages]
            messages = graph.invoke({"messages": [*given, text]}, app.config)["messages"]
        # The dictionaries have lost the signatures, which the log still has.
        for _, sent in app.model.requests:
            for message in sent:
                message.additional_kwargs = {}
        return messages

    compare(story)


def test_the_functional_api(compare):
    def story(app):
        call = task(lambda messages: app.call(messages), name="call")

        @entrypoint(checkpointer=app.saver)
        def chat(input, *, previous):
            messages = (previous["messages"] if previous else []) + input["messages"]
            while (reply := call(messages).result()).tool_calls:
                messages += [reply, ToolMessage(app.delegate(), tool_call_id=reply.tool_calls[0]["id"])]
            return {"messages": [*messages, reply]}

        app.graph = chat
        app.say("Yes.", "Yes.", "delegate")
        with suppress(OutageError):
            app.say("fail")
        return app.say("No.")

    compare(story)


def test_a_subagent_in_a_hand_written_tool_node_is_not_stored(compare):
    def story(app):
        def run_tool(state):
            return {"messages": [ToolMessage(app.delegate(), tool_call_id=state["messages"][-1].tool_calls[0]["id"])]}

        return app.use(app.loop(run_tool)).say("delegate", "Thanks.")

    compare(story)


def test_a_long_chat_is_fitted_and_stays_searchable(fastpaca):
    app = App(fastpaca)
    app.use(chain(app.ask)).say("My visa expires in May.", *[f"{turn}" + " word" * 2_000 for turn in range(5)])
    assert len(" ".join(app.seen()).split()) < 7_500 and app.seen()[-1].startswith("4 word")
    assert len(app.stored()) == 12
    assert [found["id"] for found in fastpaca.search("visa")["conversations"]] == ["chat"]


def test_dropped_messages_cause_one_warning_whose_remedy_works(fastpaca, caplog):
    app = App(fastpaca)
    first = app.use(chain(app.ask)).say("Secret.", "Two.")[0]
    app.graph.update_state(app.config, {"messages": [RemoveMessage(first.id)]})
    app.say("Three.", "Four.")
    assert "Secret." in app.seen() and caplog.text.count("has dropped") == 1
    fastpaca.conversation("chat").remove(first.id)
    app.say("Five.")
    assert "Secret." not in app.seen() and "Two." in app.seen()


def test_only_the_model_reads_excerpts_of_other_chats(fastpaca, caplog):
    ana = {"user": "ana"}
    fastpaca.conversation("old", others=ana).append(user("My visa expires in May."))
    app = App(fastpaca)
    app.tools = [app.history.recall_others_tool()]
    app.config["configurable"] |= {"owned_by": ana, "others": ana}
    state = app.use(app.loop()).say("recall_other_chats")
    assert "in May" in app.seen()[-1] and "in May" not in str(state) and "excerpt" not in caplog.text
    app.config["configurable"]["others"] = None
    app.say("Thanks.")
    assert app.requests()[-1][0] == []


@pytest.mark.asyncio
async def test_a_reply_streams_the_saved_calls_of_any_node(async_fastpaca):
    app = App(async_fastpaca)
    model = Scripted(script=["Sales.", calls("look"), "Sales.", "We have twelve."], inputs=[])

    def look() -> str:
        """Counts."""
        return "12"

    async def ask(state, config):
        await app.history.ainvoke(model, state["messages"], save=False)
        return {"messages": [await app.history.ainvoke(model, state["messages"], config)]}

    async with async_fastpaca:
        app.use(app.loop(ToolNode([look]), ask))
        reply = await app.history.areply(app.graph, {"messages": ["Stock?"]}, app.config)
        assert "".join([text async for text in reply]) == "We have twelve."
        await reply.wait()
        assert list(map(brief, await app.history.amessages("chat"))) == [
            "Stock?",
            "c0:look",
            "c0=12",
            "We have twelve.",
        ]


def test_a_wrapped_tool_node_runs_a_tool_once(fastpaca):
    app = App(fastpaca)
    app.use(app.loop(ToolNode(app.tools, wrap_tool_call=app.history.wrap_tool_call))).say("look")
    app.say(None, config=next(each.config for each in app.graph.get_state_history(app.config) if each.next == ("act",)))
    assert sum(messages[-1].text == "Look." for _, messages in app.model.requests) == 1
    assert app.stored() == list(map(brief, app.state()))


@pytest.mark.parametrize("concurrency", [1, 2])
def test_parallel_nodes_are_rejected(fastpaca, concurrency):
    app = App(fastpaca)
    app.config["max_concurrency"] = concurrency
    with pytest.raises(ValueError, match="parallel"):
        app.use(chain(app.ask).add_node("other", app.ask).add_edge(START, "other")).say("Hello.")


class Failing(Model):
    """Fails on every first attempt."""

    failures: list

    def _generate(self, *arguments, **options):
        self.failures.append(OutageError())
        if len(self.failures) % 2:
            raise self.failures[-1]
        return super()._generate(*arguments, **options)


def ask_twice(app, model, config=None):
    """Asks in two runs that share no state, so that only the window can bring the first turn into the second."""
    graph = chain(lambda state: {"messages": [app.history.invoke(model, state["messages"])]}).compile()
    for text in ("One.", "Two."):
        graph.invoke({"messages": [text]}, {"configurable": {"thread_id": "chat", **(config or {})}})


def test_a_model_keeps_its_retries(fastpaca):
    app = App(fastpaca)
    app.model = Failing(requests=[], failures=[])
    ask_twice(app, app.model.bind_tools([app.look]).with_retry(wait_exponential_jitter=False))
    assert app.seen() == ["One.", "a1", "Two."] and app.model.requests[-1][0] == ["look"]
    assert len(app.model.failures) == 4


@pytest.mark.parametrize("kind", ["alternatives", "fields", "init_chat_model"])
def test_the_config_selects_a_configurable_model(fastpaca, monkeypatch, kind):
    app = App(fastpaca)
    other = Model(requests=[])
    if kind == "alternatives":
        model = other.configurable_alternatives(ConfigurableField("model"), chosen=app.model)
    elif kind == "fields":
        model = Named(requests=[]).configurable_fields(model=ConfigurableField("model"))
        monkeypatch.setattr(Named, "models", {"chosen": app.model})
    else:
        helper = "langchain.chat_models.base._init_chat_model_helper"
        monkeypatch.setattr(helper, lambda model, **_: {"chosen": app.model}[model])
        model = init_chat_model()
    ask_twice(app, model.bind(tools=[schema_of(app.look)]), {"model": "chosen"})
    assert app.seen() == ["One.", "a1", "Two."] and app.model.requests[-1][0] == ["look"] and not other.requests


class Named(Model):
    """Passes each call on to the model with its name."""

    model: str = "default"
    models: ClassVar[dict] = {}

    def _generate(self, *arguments, **options):
        return self.models[self.model]._generate(*arguments, **options)


def test_mistakes_name_their_cause(fastpaca):
    app = App(fastpaca)
    with pytest.raises(TypeError, match="chain"):
        app.history.invoke(app.model | str, ["Hello."])
    with pytest.raises(TypeError, match="own window"):
        app.history.invoke(app.model.with_fallbacks([app.model]), ["Hello."])
    with pytest.raises(RuntimeError, match="running graph"):
        app.call(["Hello."])
    with pytest.raises(ValueError, match="thread_id"):
        chain(app.ask).compile().invoke({"messages": ["Hello."]})
    assert not list(fastpaca.conversations())
