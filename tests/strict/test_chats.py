"""Whole chats through every client, against the strict provider.

`SEEDS=N` runs N of each, and `FASTPACA_SEED=N` replays one.
Without these, the long chat ends once it has had each change.
"""

import os

import pytest
from applications import APPLICATIONS, Http
from chats import Chat
from fastpaca import Fastpaca
from record import BACKUP, KEY, SETUPS, command

SEEDS = (
    [os.environ["FASTPACA_SEED"]]
    if "FASTPACA_SEED" in os.environ
    else [str(n + 1) for n in range(int(os.environ.get("SEEDS", 1)))]
)
IS_LONG_RUN = "SEEDS" in os.environ or "FASTPACA_SEED" in os.environ

pytestmark = [
    pytest.mark.usefixtures("typescript"),
    # The provider has older models on purpose.
    pytest.mark.filterwarnings("ignore:.*is deprecated"),
]


@pytest.fixture(scope="module", params=SEEDS)
def seed(request):
    return request.param


@pytest.fixture(params=APPLICATIONS)
def client(request):
    return request.param


@pytest.fixture
def fp():
    with Fastpaca.embedded() as fp:
        yield fp


@pytest.fixture(scope="module")
def upgraded(seed):
    """A server with the release's chats, which each seed continues in its own way."""
    with Fastpaca.embedded(api_key=KEY) as fp:
        command(fp, "restore", "--from-backup", BACKUP)
        yield fp


def assert_no_faults(chat):
    report = "\n".join([f"Replay with FASTPACA_SEED={chat.seed}.", *map(": ".join, chat.faults[:20])])
    if chat.faults:
        pytest.fail(report, pytrace=False)


def test_a_long_chat_is_accepted_cached_and_recalled_through_every_change(fp, client, seed):
    def has_shown_all():
        counts = chat.counts
        return counts["extensions"] > 50 and counts["overflows"] and chat.script.recalled and chat.cached_share() > 0.5

    def is_enough():
        return not IS_LONG_RUN and chat.counts["rounds of changes"] > 1 and has_shown_all()

    with Chat(fp, client, seed, APPLICATIONS[client]) as chat:
        chat.run(200, changes=True, is_enough=is_enough)
    assert has_shown_all(), (chat.counts, chat.faults)
    assert_no_faults(chat)


def test_a_chat_without_a_cut_keeps_all_its_reasoning(fp, client, seed):
    with Chat(fp, client, seed, APPLICATIONS[client]) as chat:
        chat.change(context_tokens=200_000)
        chat.run(30, changes=False)
    assert not chat.faults and not any(chat.lost_reasoning(call.prompt) for call in chat.calls)
    assert sum(block.kind == "reasoning" for block in chat.calls[-1].prompt.blocks) > 1


def test_every_request_after_an_edit_is_accepted(fp, client, seed):
    with Chat(fp, client, seed, APPLICATIONS[client]) as chat:
        chat.change(context_tokens=200_000)
        chat.ask()
        for action in [chat.edit, chat.edit, chat.switch, chat.edit, chat.regenerate, chat.edit]:
            action()
            chat.ask()
    assert chat.counts["edits"] == 4
    assert_no_faults(chat)


def test_a_chat_is_accepted_by_every_family_of_models_in_turn(fp, seed):
    with Chat(fp, "http", seed, Http) as chat:
        for model in chat.random.sample(Http.models * 2, 2 * len(Http.models)):
            chat.change(model=model)
            first_call = f"call {len(chat.calls)} "
            chat.run(12, changes=False)
            chat.edit()
            # Only a model's first bill shows by how much its tokenizer exceeds the estimate.
            unknowable = ("no room for the output", first_call)
            chat.faults = [(kind, at) for kind, at in chat.faults if (kind, at[: len(first_call)]) != unknowable]
    assert_no_faults(chat)


@pytest.mark.parametrize("kind", SETUPS)
def test_a_chat_of_the_last_release_continues(upgraded, client, seed, kind):
    with Chat(upgraded, f"{client}-{kind}", seed, APPLICATIONS[client]) as chat:
        chat.change(**SETUPS[kind])
        chat.ask()
        chat.change(**SETUPS[kind] | {"recalls": True})
        chat.run(4, changes=False)
    assert not chat.faults
