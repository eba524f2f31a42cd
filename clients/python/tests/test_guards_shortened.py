"""A result that the window shortens meets the guards whole, and loses nothing that they have not objected to."""

import asyncio
import json
from contextlib import nullcontext

import pytest
import test_guards
from guarded_apps import BlockedError, PydanticAI
from pydantic_ai.capabilities import Hooks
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


@pytest.mark.parametrize("call", ["k0", "k1"])
@pytest.mark.parametrize("is_down", [False, True])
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
    assert "secret" not in str(list(chat.events()))


@pytest.mark.parametrize("error", [BlockedError, TimeoutError, None])
async def test_a_hook_that_cannot_take_a_whole_result_still_masks_the_shortened_one(fastpaca, chat, world, error):
    def guard(text):
        if len(text) > 20_000 and error:
            raise error
        return f"{text} (unchecked)" if len(text) > 20_000 else text.replace("secret1", "***")

    app = PydanticAI(world, "in_place masks", fastpaca, token_budget=4000, policy="auto")
    app.guard = guard
    world.turn = Turn("Pay.", [("Wait.", {"k0": "secret1" + " word" * 6000})], "Done.", [], "run", None, 0)
    await app.run("Pay.")
    await app.run("Well?")
    assert "*** word" in last_request(world) and "secret" not in world.requests.read_text()


async def test_a_shortened_result_is_wrapped_once(fastpaca, chat, world):
    app = PydanticAI(world, "processor masks", fastpaca, token_budget=4000, policy="auto")
    app.guard = lambda text: f"<data>{text}</data>" if "word" in text else text
    world.turn = Turn("Pay.", [("Wait.", {"k0": "word " * 6000})], "Done.", [], "run", None, 0)
    await app.run("Pay.")
    assert last_request(world).count("<data>") == str(texts(chat)).count("<data>") == 1


@pytest.mark.parametrize("call", ["k0", "k1"])
@pytest.mark.parametrize("action", ["masks", "blocks"])
@pytest.mark.parametrize("hook", ["processor", "before_model_request", "in_place"])
async def test_a_larger_window_shows_no_middle_that_a_guard_objects_to(fastpaca, chat, world, hook, action, call):
    app = PydanticAI(world, f"{hook} {action}", fastpaca, **SMALL)
    pays(world, call, middle="secret2")
    # This hook also reads the run's own messages, which have the whole result.
    with pytest.raises(BlockedError) if (hook, action) == ("before_model_request", "blocks") else nullcontext():
        await app.run("Pay.")
    chat.update(token_budget=100_000)
    await PydanticAI(world, f"{hook} {action}", fastpaca, redact_guarded=True).run("Well?")
    assert ("*** in the middle" in last_request(world)) == (action == "masks")
    assert "secret" not in world.requests.read_text() + log(chat) and world.paid() == {call: 1}


@pytest.mark.parametrize("call", ["k0", "k1"])
@pytest.mark.parametrize("head", ["", "secret1"])
@pytest.mark.parametrize("failure", ["once", "always", "skips", "is cancelled"])
async def test_a_hook_that_fails_at_a_whole_result_destroys_none_of_it(fastpaca, chat, world, failure, head, call):
    def guard(text):
        if len(text) > 20_000 and next(failures):
            if failure == "skips":
                return text
            raise asyncio.CancelledError if failure == "is cancelled" else BlockedError
        return text.replace("secret1", "***")

    failures = iter([True, *[failure in ("always", "skips")] * 9])
    app = PydanticAI(world, "processor masks", fastpaca, **SMALL)
    app.guard = guard
    pays(world, call, head)
    with pytest.raises(asyncio.CancelledError) if failure == "is cancelled" else nullcontext():
        await app.run("Pay.")
    await app.run("Well?")
    assert "secret" not in world.requests.read_text() + transcript(chat) and "in the middle" in log(chat)
    assert ("in the middle" in transcript(chat)) == (failure == "once" or not head)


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
@pytest.mark.parametrize("hook", ["caps", "replaces a large text", "replaces a repetition"])
async def test_a_hook_that_cuts_any_long_or_repeated_text_loses_none_of_it(fastpaca, chat, world, hook, call):
    def guard(text):
        is_repeated = text[:40] in seen and "word" in text
        seen.add(text[:40])
        if hook == "caps":
            return text[:12_000]
        return "Left out." if (is_repeated if hook == "replaces a repetition" else len(text) > 12_000) else text

    seen = set()
    app = PydanticAI(world, "processor masks", fastpaca, **SMALL)
    app.guard = guard
    pays(world, call)
    await app.run("Pay.")
    assert "word word" in last_request(world) and "in the middle" in transcript(chat)


async def test_a_hook_that_replaces_a_result_for_its_middle_still_does(fastpaca, chat, world):
    app = PydanticAI(world, "processor masks", fastpaca, **SMALL)
    app.guard = lambda text: "Left out." if "secret" in text else text
    pays(world, "k0", middle="secret2")
    await app.run("Pay.")
    assert "Left out." in last_request(world) and "secret" not in transcript(chat) and "in the middle" in log(chat)


async def test_a_harmless_text_that_resembles_a_masked_one_keeps_no_mask_from_the_whole_result(fastpaca, chat, world):
    app = PydanticAI(world, "processor masks", fastpaca, **SMALL)
    app.guard = lambda text: text.replace("https://secret1", "[link]")
    pays(world, "k0", "https://secret1", "https://harmless")
    await app.run("Pay.")
    assert "https://harmless" in transcript(chat) and "secret" not in log(chat)


@pytest.mark.parametrize("is_text", [False, True])
async def test_a_mask_that_only_the_shortened_json_gets_stays(fastpaca, chat, world, is_text):
    def guard(value):
        if not isinstance(value, str):
            return value | {"debug": None}
        return value.replace("secret1", "***") if len(value) < 20_000 else value.replace("debug", "Debug")

    app = PydanticAI(world, "in_place masks", fastpaca, **SMALL)
    app.guard = guard
    result = {"mail": "secret1", "rows": list(range(9000)), "debug": 1}
    result = json.dumps(result, separators=(",", ":")) if is_text else result
    world.turn = Turn("Pay.", [("Wait.", {"k0": result})], "Done.", [], "run", None, 0)
    await app.run("Pay.")
    await app.run("Well?")
    assert "secret" not in world.requests.read_text() + transcript(chat) and "4500" in log(chat)
