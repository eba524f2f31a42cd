"""The option `time_zone` of a handle."""

import re
from datetime import datetime, timezone

import pytest
from fastpaca._data import times
from support import LAST_N, assistant, model_output, user, user_input

LINE = r"\[Sent \w+ \d{4}-\d\d-\d\d \d\d:\d\d \+05:30\]\n"


def test_all_unknown_zones_count_as_utc_with_one_warning(fastpaca, caplog):
    zones = ["Etc/Unknown", "Berlin", "Europe", "", "../UTC", "\0", "a/" * 2_000 + "a", 1, {}]
    for zone in zones:
        fastpaca.conversation("chat", time_zone=zone).append(user("Hello"))
    assert [event["created_at"][-6:] for event in fastpaca.events("chat")] == ["+00:00"] * len(zones)
    (warning,) = caplog.messages
    assert "'Etc/Unknown' is unknown" in warning


@pytest.mark.parametrize(
    ("own", "stored"),
    [
        ({"created_at": "2027-03-27T03:00:05.25Z"}, "2027-03-26T20:00:05.250000-07:00"),
        ({"created_at": "2027-03-27T03:00:05+00:00"}, "2027-03-26T20:00:05-07:00"),
        ({"created_at": "2027-03-27 03:00"}, "2027-03-26T20:00:00-07:00"),
        ({"created_at": "2027-03-27T03:00+00:00", "metadata": {"window": {"timed": True}}}, "2027-03-27T03:00+00:00"),
        ({"created_at": "soon"}, "soon"),
        ({"created_at": 1e30}, 1e30),
    ],
)
def test_a_date_in_utc_is_converted_unless_the_message_is_timed_already(fastpaca, own, stored):
    chat = fastpaca.conversation("chat", "openai-chat", time_zone="America/Los_Angeles")
    chat.append(user("Tomorrow?") | own)
    assert [event["created_at"] for event in chat.events()] == [stored]


def test_only_the_model_reads_the_time_of_a_user_message(fp):
    messages = [
        user("Tomorrow?"),
        assistant([{"type": "tool_use", "id": "t", "name": "trains", "input": {}}]),
        user([{"type": "tool_result", "tool_use_id": "t", "content": "None"}]),
    ]
    chat = fp.conversation("chat", "anthropic", time_zone="Asia/Calcutta", policy=LAST_N)
    assert chat.append(messages[0])["seq"] == 1
    chat.append(messages[1:])
    first, *rest = chat.request()["messages"]
    assert re.fullmatch(LINE + r"Tomorrow\?", first["content"]) and rest == messages[1:]
    assert chat.messages() == messages and messages[0] == user("Tomorrow?")
    assert ["created_at" in event for event in chat.events()] == [True, False, False]


def test_of_geminis_steps_only_the_users_input_is_timed(fastpaca):
    chat = fastpaca.conversation("chat", "gemini-interactions", time_zone="Asia/Kolkata")
    chat.append(user_input("Today?"), model_output("No."), user_input("Tomorrow?"))
    assert ["created_at" in event for event in chat.events()] == [True, False, True]
    assert re.match(LINE, chat.request()["input"][-1]["content"][0]["text"])


def test_a_sync_dates_only_its_new_last_message(fastpaca):
    messages = [user("Old"), assistant("Yes"), user("New")]
    fastpaca.conversation("chat", "openai-chat", time_zone="Asia/Kolkata").sync(messages)
    abroad = fastpaca.conversation("chat", "openai-chat", time_zone="Asia/Tokyo")
    assert abroad.sync(messages)["appended"] == []
    abroad.sync([*messages, assistant("Yes"), user("Newer")])
    assert [event.get("created_at", "")[-6:] for event in abroad.events()] == ["", "", "+05:30", "", "+09:00"]


@pytest.mark.parametrize(
    ("created_at", "expected"),
    [
        (datetime(2027, 3, 28, 0, 59, tzinfo=timezone.utc), "Sunday 2027-03-28 01:59 +01:00"),
        (datetime(2027, 3, 28, 1, 0, tzinfo=timezone.utc), "Sunday 2027-03-28 03:00 +02:00"),
        ("2027-03-26T23:59:59.9999-03:30", "Friday 2027-03-26 23:59 -03:30"),
        ("2027-03-26 10:00:00+01", "Friday 2027-03-26 10:00 +01:00"),
        ("2027-03-26T10:00+0100[Europe/Berlin]", "Friday 2027-03-26 10:00 +01:00"),
        ("2027-03-26T10:00:00Z", "Friday 2027-03-26 11:00 +01:00"),
        ("2027-03-26", "Friday 2027-03-26 00:00 +00:00"),
        (1873180801, "Friday 2029-05-11 10:00 +02:00"),
        (1873180801250, "Friday 2029-05-11 10:00 +02:00"),
    ],
)
def test_adapters_write_the_same_line_as_the_server(fastpaca, created_at, expected):
    chat = fastpaca.conversation("chat", "openai-chat", time_zone="Europe/Berlin")
    chat.append(user("Hello") | {"created_at": created_at})
    assert times.line_of(chat.window()["messages"][0]) == f"[Sent {expected}]"
    assert chat.request()["messages"] == [user(f"[Sent {expected}]\nHello")]


@pytest.mark.parametrize("zone", [None, "Asia/Kolkata"])
def test_a_summary_is_asked_for_dates_only_if_it_reads_times(fastpaca, zone):
    def summarise(prompt):
        prompts.append(prompt)
        return "Trains."

    prompts = []
    chat = fastpaca.conversation("chat", "openai-chat", summarise, token_budget=1_000, time_zone=zone)
    chat.append([user("Can I travel? " * 20), assistant("Yes.")] * 12)
    chat.summarise()
    assert ('"tomorrow"' in prompts[0]) == (zone is not None)


def test_a_clash_with_the_applications_metadata_is_explained(fastpaca):
    with pytest.raises(ValueError, match="rename your own key `window`"):
        fastpaca.conversation("chat", time_zone="UTC").append(user("Hello") | {"metadata": {"window": "main"}})
