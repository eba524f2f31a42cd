"""With `time_zone`, the model reads when each user message was sent, and nothing that is stored contains that line."""

import asyncio
import itertools
import re
from datetime import datetime, timedelta, timezone

import agents
import agents_under_test as scripted
import pytest
import remembering_apps as apps
from fastpaca.langchain import FastpacaMiddleware
from fastpaca.langgraph import FastpacaSaver
from langchain.agents.middleware import PIIMiddleware
from langchain_shop import Shop
from support import PHOTO, assistant, user

ADAPTERS = [scripted.LangChain, scripted.OpenAIAgents, scripted.PydanticAI]
FRIDAY = "[Sent Friday 2027-03-26 10:00 +01:00]"
SATURDAY = "[Sent Saturday 2027-03-27 10:00 +01:00]"
FRIDAY_IN_UTC = "[Sent Friday 2027-03-26 09:00 +00:00]"
# Summer time has begun.
SUNDAY = "[Sent Sunday 2027-03-28 11:00 +02:00]"


@pytest.fixture
def next_day(monkeypatch):
    """Stops the package's clock on a Friday. Each call advances it by a day."""

    class Clock(datetime):
        @classmethod
        def now(cls, zone):
            return (cls(2027, 3, 26, 9, tzinfo=timezone.utc) + timedelta(days=len(days))).astimezone(zone)

    days = []
    monkeypatch.setattr("fastpaca._data.times.datetime", Clock)
    return lambda: days.append(1)


def user_texts(agent):
    return [text for role, text in agent.inputs[-1] if role == "user"]


@pytest.mark.parametrize("streams", [False, True])
@pytest.mark.parametrize("kind", [apps.LangChainWithOwnSaver, apps.OwnGraph, apps.PydanticAI, apps.AgentsSdk])
def test_only_the_model_reads_the_times(fastpaca, next_day, kind, streams):
    with apps.provider() as model:
        app = kind(fastpaca, model.url, streams=streams, time_zone="Europe/Berlin")
        for text in ("Yes", "Fetch", "Yes"):
            app.ask(text, user=None)
            next_day()
    prompts = [call.prompt for call in model.calls]
    said = [block.content for block in prompts[-1].blocks if (block.role, block.kind) == ("user", "text")]
    assert said == [f"{FRIDAY}\nYes", f"{SATURDAY}\nFetch", f"{SUNDAY}\nYes"]
    # No request was rejected, and each extends the previous one, as the prompt cache requires.
    contents = [[block.content for block in prompt.blocks] for prompt in prompts]
    assert len(contents) == 4 and all(old == new[: len(old)] for old, new in itertools.pairwise(contents))
    assert "[Sent" not in str([app.kept, list(fastpaca.conversation("now").events())])


@pytest.mark.parametrize("options", [{}, {"time_zone": "Europe/Berlin"}], ids=str)
@pytest.mark.parametrize("kind", ADAPTERS)
def test_the_messages_of_other_writers_keep_their_own_times(fastpaca, next_day, kind, options):
    def sent(message, day):
        return message | {"created_at": f"2027-03-{day}T10:00:00+01:00", "metadata": {"window": {"timed": True}}}

    earlier = [sent(user("Yes"), 26), assistant("A"), user("Yes"), assistant("B"), sent(PHOTO, 27), assistant("C")]
    fastpaca.conversation("chat", "openai-chat").append(earlier)
    next_day()
    next_day()
    agent = kind(fastpaca, **options)
    agent.ask("Yes")
    lines = ["".join(re.findall(r"\[Sent .*?\]", text)) for text in user_texts(agent)]
    assert lines == [FRIDAY, "", SATURDAY, SUNDAY if options else ""]


@pytest.mark.parametrize("kind", ADAPTERS)
def test_an_unknown_zone_counts_as_utc(fastpaca, next_day, kind, caplog):
    agent = kind(fastpaca, time_zone="Europe/Atlantis")
    agent.ask("A")
    assert user_texts(agent) == [f"{FRIDAY_IN_UTC}\nA"] and caplog.text.count("Atlantis") == 1


def test_pydantic_ai_takes_the_zone_of_each_run(fastpaca, next_day):
    zone = "Europe/Atlantis"
    agent = scripted.PydanticAI(fastpaca, time_zone=lambda ctx: zone)
    agent.ask("A")
    for zone in ("Europe/Berlin", None):
        agent.ask(str(zone))
    assert user_texts(agent) == [f"{FRIDAY_IN_UTC}\nA", f"{FRIDAY}\nEurope/Berlin", "None"]


def test_langchain_takes_the_zone_of_each_run_and_keeps_times_through_edits(fastpaca, next_day):
    limits = {"time_zone": "UTC"}
    saver = FastpacaSaver(FastpacaMiddleware(fastpaca, **limits))
    shop = Shop(fastpaca, PIIMiddleware("email"), checkpointer=saver, limits=limits)
    shop.config["configurable"]["time_zone"] = "Europe/Berlin"
    for text in ("A", "noor@example.org"):
        first = shop.ask(text)[0]
        next_day()
    shop.ask(first.model_copy(update={"content": "B"}), "C")
    assert shop.seen()[::2] == [f"{FRIDAY}\nB", f"{SATURDAY}\n[REDACTED_EMAIL]", f"{SUNDAY}\nC"]
    assert "[Sent" not in str(list(saver.list(shop.config)))


def test_langchain_uses_utc_for_the_unknown_zone_of_a_run(fastpaca, next_day):
    shop = Shop(fastpaca, limits={"time_zone": "Europe/Berlin"})
    shop.config["configurable"]["time_zone"] = "Etc/Unknown"
    shop.ask("A")
    assert shop.seen() == [f"{FRIDAY_IN_UTC}\nA"]


def test_langchain_leaves_the_key_to_the_application_without_the_option(fastpaca):
    shop = Shop(fastpaca)
    shop.config["configurable"]["time_zone"] = "Pacific Time"
    shop.ask("A")
    assert shop.seen() == ["A"]


def test_a_history_that_is_sent_again_keeps_its_times(fastpaca, next_day):
    shop = Shop(fastpaca, limits={"time_zone": "Europe/Berlin"})
    history = [user("Old"), assistant("Done."), user("A")]
    shop.ask(*history)
    next_day()
    shop.ask(*history, assistant("Done."), user("B"))
    assert shop.seen()[::2] == ["Old", f"{FRIDAY}\nA", f"{SATURDAY}\nB"]


def test_a_filter_of_the_agents_sdk_neither_sees_nor_moves_the_times(fastpaca, next_day):
    def trim_and_mask(call):
        items = call.model_data.input[-3:]
        assert "[Sent" not in str(items)
        return agents.run.ModelInputData([user("***") if item == user("PIN") else item for item in items], None)

    async def run(text):
        config = agent.session.run_config(call_model_input_filter=trim_and_mask)
        async for _ in agents.Runner.run_streamed(
            agent.agent, text, session=agent.session, run_config=config
        ).stream_events():
            pass

    agent = scripted.OpenAIAgents(fastpaca, time_zone="Europe/Berlin")
    agent.calls = []
    for text in ("Yes", "Yes", "PIN"):
        asyncio.run(run(text))
        next_day()
    assert user_texts(agent) == [f"{SATURDAY}\nYes", f"{SUNDAY}\n***"]
    assert "[Sent" not in str(list(fastpaca.conversation("chat").events()))
