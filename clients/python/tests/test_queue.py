"""Messages that wait for a turn to end."""

import threading

import pytest
from fastpaca import Refused
from support import assistant, until, user


def contents(chat):
    return [message["content"] for message in chat.messages()]


def test_a_queued_message_joins_after_the_reply_and_one_worker_claims_its_turn(fp):
    chat = fp.conversation("chat", "openai-chat")
    go_on = threading.Event()
    chat.append(user("Hello"))

    def words():
        yield "Hi"
        go_on.wait(60)

    reply = chat.reply(words, format="text")
    first, second = (chat.append(user(text), if_replying="queue")["queued"] for text in ("one", "two"))
    chat.withdraw(second)
    assert [(each["queued"], each["message"]) for each in chat.queued()] == [(first, user("one"))]
    until(lambda: reply.waiting == 1)
    go_on.set()
    version = reply.wait()["due_version"]
    assert [due["version"] for due in fp.conversations(queue="due", consistency="linearizable")] == [version]

    chat.reply(["Yes"], format="text", if_version=version).wait()
    with pytest.raises(Refused, match="conflict"):
        chat.reply(["Again"], format="text", if_version=version)
    with pytest.raises(Refused, match="joined"):
        chat.withdraw(first)
    assert contents(chat) == ["Hello", "Hi", "one", "Yes"]


def test_a_writer_takes_queued_messages_between_rounds(fastpaca):
    chat = fastpaca.conversation("chat", "openai-chat")
    chat.append(user("Hello"))

    def rounds():
        yield "First"
        chat.append(user("one"), if_replying="queue")
        chat.append(assistant("First"))
        assert chat.take_queued() == [3]
        yield "Second"

    assert "due_version" not in chat.reply(rounds, format="text").wait()
    assert contents(chat) == ["Hello", "First", "one", "Second"]
