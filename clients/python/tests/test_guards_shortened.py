"""A result that the window shortens meets the guards whole, and loses nothing that they have not objected to."""

from contextlib import nullcontext

import pytest
import test_guards
from guarded_apps import BlockedError, PydanticAI
from pydantic_ai import ModelRequest
from pydantic_ai.capabilities import Hooks, ProcessHistory
from support import user
from test_guards import texts
from test_guards_once import MASKS
from test_guards_oracle import Turn
from test_guards_verdicts import last_request

pytestmark = pytest.mark.asyncio
chat = test_guards.chat
world = test_guards.world

SMALL = {"token_budget": 4000, "policy": "auto", "redact_guarded": True}


def pays(world, call, head="", middle=""):
    result = f"{head} {'word ' * 3000}{middle} in the middle {'word ' * 3000}"
    world.turn = Turn("Pay.", [("Wait.", {call: result})], "Done.", [], "run", None, 0)


def transcript(chat):
    return str(list(chat.events(include_taken_back=False)))


def log(chat):
    return str(list(chat.events()))


@pytest.mark.parametrize(("call", "is_down"), [("k0", False), ("k1", False), ("k1", True)])
@pytest.mark.parametrize(("kind", "guard"), MASKS[:2] + MASKS[3:6])
async def test_a_mask_of_a_shortened_result_loses_none_of_the_rest(fastpaca, chat, world, kind, guard, is_down, call):
    def time_out():
        if world.paid() and is_down:
            world.on_guard = lambda: None
            raise TimeoutError

    app = kind(world, guard, fastpaca, redact_guarded=True, token_budget=4000, policy="auto")
    result = f"secret1 {'word ' * 3000}secret2 in the middle {'word ' * 3000}"
    world.turn = Turn("Pay.", [("Wait.", {call: result})], "Done.", [], "run", None, 0)
    world.on_guard = time_out
    with pytest.raises(TimeoutError) if is_down else nullcontext():
        await app.run("Pay.")
    await app.run("Well?")
    requests = world.requests.read_text()
    assert "*** word" in requests and "secret" not in requests and "in the middle" not in requests
    assert "*** in the middle" in str(list(chat.events(include_taken_back=False)))
    # After a failed run, a hook may have changed the result only for having seen it before.
    assert "secret" not in (transcript(chat) if is_down else log(chat))


async def test_a_shortened_result_is_wrapped_once(fastpaca, chat, world):
    app = PydanticAI(world, "processor masks", fastpaca, token_budget=4000, policy="auto")
    app.guard = lambda text: f"<data>{text}</data>" if "word" in text else text
    world.turn = Turn("Pay.", [("Wait.", {"k0": "word " * 6000})], "Done.", [], "run", None, 0)
    await app.run("Pay.")
    assert last_request(world).count("<data>") == str(texts(chat)).count("<data>") == 1


@pytest.mark.parametrize(("action", "call"), [("masks", "k1"), ("blocks", "k0")])
@pytest.mark.parametrize("hook", ["processor", "before_model_request", "in_place"])
async def test_a_larger_window_shows_no_middle_that_a_guard_objects_to(fastpaca, chat, world, hook, action, call):
    app = PydanticAI(world, f"{hook} {action}", fastpaca, **SMALL)
    pays(world, call, middle="secret2")
    with pytest.raises(BlockedError) if action == "blocks" else nullcontext():
        await app.run("Pay.")
    chat.update(token_budget=100_000)
    await PydanticAI(world, f"{hook} {action}", fastpaca, redact_guarded=True).run("Well?")
    assert ("*** in the middle" in last_request(world)) == (action == "masks")
    assert "secret" not in world.requests.read_text() + log(chat) and world.paid() == {call: 1}


async def test_a_mask_of_one_tools_content_leaves_the_shortened_content_of_another_alone(fastpaca, chat, world):
    app = PydanticAI(world, "in_place masks", fastpaca, **SMALL)
    pays(world, "k1")
    world.turn.rounds[0][1]["k3"] = "Card secret3"
    await app.run("Pay.")
    assert "in the middle" in transcript(chat) and str(texts(chat)).count("Card ***") == 1 and "secret" not in log(chat)


async def test_a_hook_that_changes_an_older_shortened_result_destroys_none_of_it(fastpaca, chat, world):
    def hide_older(ctx, request):
        for part in (part for message in request.messages[:-1] for part in message.parts):
            if part.part_kind == "tool-return":
                part.content = part.content.replace("Head", "***")
        return request

    class App(PydanticAI):
        def others(self):
            return [Hooks(before_model_request=hide_older)]

    pays(world, "k0", "Head")
    world.turn.rounds.append(("Wait.", {"k2": "Paid."}))
    await App(world, "in_place masks", fastpaca, **SMALL).run("Pay.")
    assert "Head" not in last_request(world) + transcript(chat) and "in the middle" in log(chat)


@pytest.mark.parametrize("call", ["k0", "k1"])
async def test_a_result_is_shortened_after_a_hook_that_also_changes_the_history(fastpaca, chat, world, call):
    class App(PydanticAI):
        def others(self):
            return [ProcessHistory(lambda messages: [ModelRequest.user_text_prompt("Be brief."), *messages])]

    app = App(world, "processor masks", fastpaca, **SMALL)
    pays(world, call, "secret1", "secret2")
    await app.run("Pay.")
    assert "Be brief." in last_request(world) and "*** word" in last_request(world)
    assert "in the middle" not in last_request(world) and "*** in the middle" in transcript(chat)


async def test_a_shortened_message_is_joined_and_masked_whole(fastpaca, chat, world):
    app = PydanticAI(world, "in_place masks", fastpaca, **SMALL)
    fastpaca.put("chat", token_budget=4000, policy={"strategy": "auto"})
    chat.append(user(f"{'word ' * 3000}secret1 in the middle {'word ' * 3000}"), user("Hi."))
    await app.run(None)
    assert "*** in the middle" in transcript(chat) and "secret" not in log(chat) + world.requests.read_text()
