"""Messages that await a reply are one input of the next run, and share the fate of input."""

from contextlib import suppress

import agents
import pytest
import test_guards
from fastpaca import Refused
from fastpaca._adapters.guards import WITHHELD
from guarded_apps import AgentsSdk, BlockedError, LangChain, LangChainWithSaver, PydanticAI
from pydantic_ai import messages as m
from pydantic_ai.capabilities import Hooks, ProcessHistory
from support import assistant, user
from test_guards import texts
from test_guards_once import fail_once
from test_guards_oracle import Turn

pytestmark = pytest.mark.asyncio
chat = test_guards.chat
world = test_guards.world
OPTIONS = {"redact_guarded": True}
BLOCKING = [
    (LangChain, "before_agent blocks"),
    (PydanticAI, "before_model_request blocks"),
    (AgentsSdk, "input blocks"),
]


class Rebuilding(PydanticAI):
    def capability(self):
        def process(messages):
            parts = [m.UserPromptPart(self.guard(part.content)) for part in messages[-1].parts]
            return [*messages[:-1], m.ModelRequest(parts)]

        return ProcessHistory(process)


def log_of(chat):
    return str(list(chat.events()))


@pytest.mark.parametrize(
    ("kind", "guard", "prompt"),
    [
        (LangChainWithSaver, "before_model masks", None),
        (AgentsSdk, "callback masks", "Bye."),
        (PydanticAI, "processor masks", None),
        (PydanticAI, "processor masks", "Bye."),
        (PydanticAI, "in_place masks", None),
        (Rebuilding, "processor masks", None),
    ],
)
async def test_a_mask_edits_the_waiting_messages(fastpaca, chat, world, kind, guard, prompt):
    chat.append(user("Hello."), assistant("Hi."))
    chat.append(user("One secret1"), user("Two"), user("Three secret2"))
    await kind(world, guard, fastpaca, **OPTIONS).run(prompt)
    assert texts(chat) == ["Hello.", "Hi.", "One ***", "Two", "Three ***", *[prompt] * bool(prompt), "Done."]
    assert "secret" not in log_of(chat) + world.requests.read_text()
    assert all(text in world.requests.read_text() for text in ("One ***", "Two", "Three ***"))


@pytest.mark.parametrize(
    ("kind", "guard"),
    [(LangChain, "before_model masks"), (AgentsSdk, "callback masks"), (PydanticAI, "processor masks")],
)
@pytest.mark.parametrize("prompt", [None, "Bye."])
@pytest.mark.parametrize("count", [2, 4])
async def test_a_mask_edits_waiting_messages_outside_the_window(fastpaca, world, kind, guard, prompt, count):
    app = kind(world, guard, fastpaca, token_budget=1_000, **OPTIONS)
    await app.run("Hello.")
    chat = fastpaca.conversation("chat", "openai-chat")
    before = texts(chat)
    chat.append(*(user(f"{at} secret{at}" + " stock" * 600) for at in range(count)))
    await app.run(prompt)
    masked = [f"{at} ***" + " stock" * 600 for at in range(count)]
    assert texts(chat) == [*before, *masked, *[prompt] * bool(prompt), "Done."]
    assert "secret" not in log_of(chat) + world.requests.read_text()
    if kind is PydanticAI:
        assert world.requests.read_text().count("stock") == 600


@pytest.mark.parametrize("guard", ["before_model_request blocks", "processor blocks"])
async def test_a_guard_gets_the_waiting_messages_outside_the_window_and_the_model_does_not(fastpaca, world, guard):
    app = PydanticAI(world, guard, fastpaca, policy={"strategy": "last_n", "config": {"limit": 2}})
    await app.run("Hello.")
    seen = []
    app.finds = lambda value: seen.append(str(value))
    fastpaca.conversation("chat", "openai-chat").append(user("One."), user("Two."), user("Three."))
    await app.run(None)
    assert "One.\nTwo.\nThree." in seen
    assert [world.requests.read_text().count(text) for text in ("One.", "Two.", "Three.")] == [0, 1, 1]


@pytest.mark.parametrize("kind", [LangChain, PydanticAI, AgentsSdk])
async def test_an_oversized_waiting_message_raises_and_is_stored_once(fastpaca, world, kind):
    app = kind(world, kind.GUARDS[0], fastpaca, token_budget=100)
    await app.run("Hello.")
    chat = fastpaca.conversation("chat", "openai-chat")
    chat.append(user("stock " * 500))
    before = texts(chat), world.requests.read_text()
    with pytest.raises(Refused, match="over_budget"):
        await app.run(None)
    assert (texts(chat), world.requests.read_text()) == before


@pytest.mark.parametrize(
    "change",
    [
        lambda parts: parts[::-1],
        lambda parts: [parts[-1], m.UserPromptPart("Be brief.")],
        lambda parts: [m.UserPromptPart("A summary."), parts[-1]],
    ],
    ids=["reordered", "reminder", "summary"],
)
async def test_a_processor_that_moves_or_summarises_prompts_destroys_none(fastpaca, chat, world, change):
    class Changing(PydanticAI):
        def capability(self):
            return ProcessHistory(lambda messages: [*messages[:-1], m.ModelRequest(change(messages[-1].parts))])

    chat.append(user("Hello."), assistant("Hi."), user("My order is 4711."), user("Where is it?"))
    await Changing(world, "processor masks", fastpaca, **OPTIONS).run(None)
    assert not any(event.get("erased") for event in chat.events())
    assert texts(chat)[2:4] == ["My order is 4711.", "Where is it?"]


@pytest.mark.parametrize(("kind", "guard"), BLOCKING)
@pytest.mark.parametrize(("waiting", "input"), [(["secret1"], None), (["secret1", "Hi!"], None), (["Hi!"], "secret1")])
async def test_a_block_removes_all_waiting_messages_and_destroys_only_a_single_text(
    fastpaca, chat, world, caplog, kind, guard, waiting, input
):
    chat.append(user("Hello."), assistant("Hi."), *map(user, waiting))
    with pytest.raises(kind.ERRORS):
        await kind(world, guard, fastpaca, **OPTIONS).run(input)
    # The Agents SDK stores a run's own input before its guardrails have run.
    assert texts(chat) == ["Hello.", "Hi.", *[input] * bool(input and kind is AgentsSdk)]
    is_alone = waiting == ["secret1"]
    assert all((text in log_of(chat)) == ("keeps the text" in caplog.text) != is_alone for text in waiting)


@pytest.mark.parametrize(("kind", "guard"), BLOCKING)
async def test_a_guard_of_the_newest_message_gets_all_waiting_messages_once(fastpaca, chat, world, kind, guard):
    app = kind(world, guard, fastpaca)
    seen = []
    app.finds = lambda value: seen.append(str(value))
    chat.append(user("One."), user("Two."))
    await app.run(None)
    assert {"One.\nTwo." in text.replace("\\n", "\n") for text in seen} == {True}
    assert texts(chat) == ["One.", "Two.", "Done."]


@pytest.mark.parametrize("kind", [LangChain, PydanticAI, AgentsSdk])
async def test_the_option_of_the_last_release_names_its_upgrade_step(fastpaca, world, kind):
    with pytest.raises(TypeError, match=r"`trials` no longer exists: remove it, and list .* in `guard_errors`"):
        kind(world, kind.GUARDS[0], fastpaca, trials=False)


@pytest.mark.parametrize("shares_guardrail", [False, True])
async def test_the_tripwire_of_another_agent_takes_no_waiting_message(fastpaca, chat, world, shares_guardrail):
    async def instructions(context, agent):
        other = agent.clone(instructions=None) if shares_guardrail else AgentsSdk(world, "input blocks").agent
        await agents.Runner.run(other, "secret1")

    chat.append(user("Hello."), assistant("Hi."), user("Thanks."))
    app = AgentsSdk(world, "input blocks", fastpaca, **OPTIONS)
    app.agent.instructions = instructions
    with pytest.raises(agents.InputGuardrailTripwireTriggered):
        await app.run(None)
    assert texts(chat) == ["Hello.", "Hi.", "Thanks."]


async def test_a_tripwire_destroys_no_message_that_has_arrived_since_the_guardrail_got_its_input(fastpaca, chat, world):
    chat.append(user("Hello."), assistant("Hi."), user("secret1"))
    world.on_guard = lambda: chat.append(user("Thanks."), if_replying="proceed")
    with pytest.raises(agents.InputGuardrailTripwireTriggered):
        await AgentsSdk(world, "input blocks", fastpaca, **OPTIONS).run(None)
    assert texts(chat) == ["Hello.", "Hi.", "Thanks."]


@pytest.mark.parametrize(
    ("action", "results", "errors", "in_transcript", "in_log"),
    [
        ("masks", ["secret1"], [], False, False),
        ("masks", ["secret1" + " stock" * 9_000], [], False, False),
        ("blocks", ["secret1"], [BlockedError], False, False),
        ("blocks", ["secret1" + " stock" * 9_000], [BlockedError], False, False),
        ("blocks", ["secret1", "Paid."], [BlockedError], False, True),
        ("blocks", ["secret1"], [], True, True),
    ],
    ids=["masked", "long and masked", "blocked", "long and blocked", "one of two", "unlisted error"],
)
async def test_a_result_is_destroyed_only_if_a_hook_has_objected_to_all_of_it(
    fastpaca, world, caplog, action, results, errors, in_transcript, in_log
):
    paid = {f"k{2 * at}": result for at, result in enumerate(results)}
    world.turn = Turn("Pay.", [("Wait.", paid)], "Done.", [], "run", None, 0)
    limits = {"context_tokens": 3_000, "output_tokens": 100, "token_budget": 3_000}
    app = PydanticAI(world, f"processor {action}", fastpaca, guard_errors=errors, **OPTIONS, **limits)
    with suppress(BlockedError):
        await app.run("Pay.")
    chat = fastpaca.conversation("chat")
    assert ("secret1" in str(texts(chat)), "secret1" in log_of(chat)) == (in_transcript, in_log)
    assert (WITHHELD in str(texts(chat))) == bool(errors)
    assert ("keeps the text" in caplog.text or "guard_errors" in caplog.text) == in_log


async def test_a_message_that_a_rewind_makes_wait_again_is_not_late(fastpaca, chat, world):
    chat.append(user("Help!"))
    app = PydanticAI(world, "before_run blocks", fastpaca)
    await app.run("One.")
    history = await app.store.messages("chat")
    async with app.agent.run_stream(message_history=history[:-1], conversation_id="chat") as run:
        await run.get_output()
    assert texts(chat) == ["Help!", "One.", "Done."] and world.requests.read_text().count("Help!") == 2


@pytest.mark.parametrize("earlier", [[], ["Unanswered."]])
async def test_the_hooks_of_a_request_find_all_waiting_messages_in_the_prompt(fastpaca, chat, world, earlier):
    class App(PydanticAI):
        def others(self):
            return [Hooks(before_model_request=lambda ctx, request: prompts.append(ctx.prompt) or request)]

    prompts = []
    app = App(world, "in_place masks", fastpaca)
    for text in earlier:
        fail_once(world)
        with pytest.raises(ConnectionError):
            await app.run(text)
    chat.append(user("One."), user("Two."))
    await app.run(None)
    assert prompts == [*earlier, "One.\nTwo."] and texts(chat) == [*earlier, "One.", "Two.", "Done."]
