"""What the manuals of 0.3.0 and 0.4.0 tell a program to do, in chats whose messages have got new seqs since.

Their examples run in `test_released_manuals.py`, but only on new chats, where the seqs have no gaps.
"""

import pytest


def user(text):
    return {"role": "user", "content": text}


def assistant(text):
    return {"role": "assistant", "content": text}


TRIP = [user("Plan a day."), assistant("Where?"), user("In Rome."), assistant("The Forum.")]
LATER = [user("And then?"), assistant("Lunch.")]


@pytest.fixture(params=["append", "edit", "switch", "sync"])
def chat(request, fastpaca):
    """`TRIP` and `LATER`. The parameter says how the third message has got its seq."""
    chat = fastpaca.conversation("trip", format="openai-chat")
    chat.append(*TRIP[:2], user("In Rom.") if request.param in ("edit", "sync") else TRIP[2], TRIP[3])
    if request.param == "edit":
        chat.edit(3, TRIP[2])
    elif request.param == "switch":
        chat.append(user("In Oslo."), rewind_to=2)
        chat.switch(3)
    elif request.param == "sync":
        chat.sync(TRIP, rewind=True)
    chat.append(*LATER)
    return chat


def seqs(chat):
    return [event["seq"] for event in chat.events(include_taken_back=False)]


def test_regenerate_a_reply_and_go_back(chat):
    *_, question, reply = seqs(chat)
    chat.rewind(question, if_version=chat.get()["version"])
    assert chat.messages() == [*TRIP, LATER[0]]
    chat.switch(reply)
    assert chat.messages() == TRIP + LATER


@pytest.mark.parametrize("release", ["0.3.0", "0.4.0"])
def test_edit_a_user_message_and_show_the_versions(chat, release):
    _, before, old, *_ = seqs(chat)
    chat.append(user("In Milan."), rewind_to=old - 1 if release == "0.3.0" else before, if_replying="stop")
    assert chat.messages() == [*TRIP[:2], user("In Milan.")]
    *_, last = chat.events(include_taken_back=False, versions=True)
    chat.switch(next(seq for seq in last["versions"] if "In Rome." in str([*chat.events(branch=seq)][2])))
    assert chat.messages() == TRIP + LATER


def test_edit_in_place(chat):
    chat.edit(seqs(chat)[2], user("In Milan."))
    assert chat.messages() == [*TRIP[:2], user("In Milan."), TRIP[3], *LATER]


def test_poll_the_transcript(chat):
    first, *_, cursor = seqs(chat)
    chat.edit(first, user("Plan a week."))
    chat.append(user("Thanks."))
    polled = chat.events(include_taken_back=False, cursor=cursor, format="openai-chat")
    assert [event["message"] for event in polled] == [user("Plan a week."), user("Thanks.")]


def test_a_second_tab_goes_on_with_old_seqs(chat):
    first, _, _, fourth, *_ = seqs(chat)
    chat.edit(first, user("Plan a week."))
    older = chat.events(include_taken_back=False, order="desc", cursor=fourth, format="openai-chat")
    assert [event["message"] for event in older] == [TRIP[2], TRIP[1], user("Plan a week.")]
    chat.rewind(fourth)
    assert chat.messages() == [user("Plan a week."), *TRIP[1:]]


def test_fork_and_redact(chat):
    assert chat.fork("fork", seqs(chat)[3]).messages() == TRIP
    chat.redact(seqs(chat)[2])
    assert "In Rome." not in str([*chat.events()])
