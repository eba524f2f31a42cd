"""What the guards of Pydantic AI and the Agents SDK do to stored texts with `trials=False`."""

from contextlib import suppress

import agents
import pytest
import test_guards
from fastpaca._adapters.guards import WITHHELD
from guarded_apps import AgentsSdk, BlockedError, PydanticAI
from pydantic_ai import messages as m
from pydantic_ai.capabilities import ProcessHistory
from support import assistant, user
from test_guards import texts
from test_guards_oracle import Turn

pytestmark = pytest.mark.asyncio
chat = test_guards.chat
world = test_guards.world
OPTIONS = {"trials": False, "redact_guarded": True}
BLOCKING = [(PydanticAI, "before_model_request blocks"), (AgentsSdk, "input blocks")]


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


@pytest.mark.parametrize(
    ("change", "is_kept"),
    [
        (lambda parts: parts[::-1], True),
        (lambda parts: [parts[-1], m.UserPromptPart("Be brief.")], True),
        (lambda parts: [m.UserPromptPart("A summary."), parts[-1]], False),
    ],
    ids=["reordered", "reminder", "summary"],
)
async def test_a_processor_that_moves_or_summarises_prompts_destroys_none(fastpaca, chat, world, change, is_kept):
    class Changing(PydanticAI):
        def capability(self):
            return ProcessHistory(lambda messages: [*messages[:-1], m.ModelRequest(change(messages[-1].parts))])

    chat.append(user("Hello."), assistant("Hi."), user("My order is 4711."), user("Where is it?"))
    await Changing(world, "processor masks", fastpaca, **OPTIONS).run(None)
    assert not any(event.get("erased") for event in chat.events())
    assert (texts(chat)[2:4] == ["My order is 4711.", "Where is it?"]) == is_kept


@pytest.mark.parametrize(("kind", "guard"), BLOCKING)
@pytest.mark.parametrize("waiting", [["secret1"], ["Thanks.", "secret1"]])
async def test_a_block_removes_a_waiting_message_only_if_that_is_alone(
    fastpaca, chat, world, caplog, kind, guard, waiting
):
    chat.append(user("Hello."), assistant("Hi."), *map(user, waiting))
    with pytest.raises(kind.ERRORS):
        await (await kind(world, guard, fastpaca, **OPTIONS).reply(None)).wait()
    if len(waiting) == 1:
        assert texts(chat) == ["Hello.", "Hi."] and "secret" not in log_of(chat)
    else:
        assert texts(chat) == ["Hello.", "Hi.", *waiting] and "events [3, 4]" in caplog.text


@pytest.mark.parametrize(("kind", "guard"), BLOCKING)
async def test_a_blocked_input_takes_no_waiting_message_with_it(fastpaca, chat, world, kind, guard):
    chat.append(user("Hello."), assistant("Hi."), user("Thanks."))
    with pytest.raises(kind.ERRORS):
        await kind(world, guard, fastpaca, **OPTIONS).run("secret1")
    assert "Thanks." in texts(chat)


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
    chat.append(user("Hello."), assistant("secret1"))
    world.on_guard = lambda: chat.append(user("Thanks."), if_replying="proceed")
    with pytest.raises(agents.InputGuardrailTripwireTriggered):
        await AgentsSdk(world, "input blocks", fastpaca, **OPTIONS).run(None)
    assert "Thanks." in log_of(chat)


@pytest.mark.parametrize(
    ("action", "results", "errors", "in_transcript", "in_log"),
    [
        ("masks", ["secret1"], [], False, False),
        ("masks", ["secret1" + " stock" * 9_000], [], False, True),
        ("blocks", ["secret1"], [BlockedError], False, False),
        ("blocks", ["secret1" + " stock" * 9_000], [BlockedError], False, True),
        ("blocks", ["secret1", "Paid."], [BlockedError], False, True),
        ("blocks", ["secret1"], [], True, True),
    ],
    ids=["masked", "masked in part", "blocked", "blocked in part", "one of two", "unlisted error"],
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
